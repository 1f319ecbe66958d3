//! The state machine of one HTTP/2 connection: decodes requests and encodes responses.

mod backpressure;
mod requests;
mod responses;
mod window_growth;

use std::collections::VecDeque;

use norn_knobs::Knob;

use crate::Time;
use crate::frame::{self, FrameDecoder, FrameHead};
use crate::hpack::{Decoder, Encoder};
use crate::keepalive::{Keepalive, KeepaliveAction, KeepaliveConfig};
use crate::output::Output;
use crate::reason::{Http2Error, Reason};
use crate::settings;
use crate::stream::{FrameAction, State, Streams};
use crate::window::{self, RecvWindow, SendWindow};

pub use self::backpressure::{Backpressure, MemoryUsage};
pub use self::requests::Inbound;
pub use self::responses::Field;

/// DATA frames are only produced while the send buffer is below this size, so that a small response
/// does not queue after much of a large one.
const OUTPUT_BYTES_MAX: Knob<usize> = Knob::new(64 << 10, 16..=512);
/// Backpressure: input is not read while the send buffer exceeds this size. Only a client that
/// sends without reading gets here. It would fill the memory with PING and SETTINGS
/// acknowledgements.
const BACKPRESSURE_BYTES: usize = 1 << 20;
/// Flood protection: number of frames that a client may send within [`FLOOD_WINDOW`] without
/// getting a response. DATA frames that carry or end a request do not count, and neither do the
/// frames that open and cancel a call: without a leader, a client may cancel any number of calls.
const FLOOD_FRAMES_MAX: u32 = 100_000;
/// Interval after which the frame count is reset. Otherwise an idle client that pings every few
/// seconds would reach the limit within weeks.
const FLOOD_WINDOW: Time = Time::from_secs(60);
/// Limit on buffered response data and on unread request data, for callers that do not limit them
/// themselves. A client that never reads would fill the memory.
const BUFFERED_BYTES_MAX: usize = 1 << 30;
/// Number of locally reset streams to remember. Frames in flight for them would otherwise be
/// treated as errors.
const RESET_STREAMS_MAX: usize = 1_000;
/// Time for the client to acknowledge the PING after the first GOAWAY. grpc-go's server waits as
/// long.
const GOAWAY_ACK_TIMEOUT: Time = Time::from_secs(5);
/// Payload of the PING that follows the first GOAWAY.
const SHUTDOWN_PING: [u8; 8] = *b"leaving.";
/// Payload of a keepalive PING.
const KEEPALIVE_PING: [u8; 8] = *b"\0\0\0\0\0\0\0\0";
/// GOAWAY debug data that makes grpc-go clients ping less often.
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";

/// Limits of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of concurrent streams.
    pub streams_max: u32,
    /// Receive window of each stream, in bytes.
    pub stream_window: u32,
    /// Receive window of the connection, in bytes. At least the initial window of the RFC.
    pub connection_window: u32,
    /// Maximum size of a request's header list.
    pub header_bytes_max: u32,
    /// Keepalive intervals and the ping enforcement policy.
    pub keepalive: KeepaliveConfig,
}

/// A stream event that a task may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamEvent {
    /// Data or the end of the request arrived after [`Connection::read_data`] had found none.
    Readable(u32),
    /// The stream has send capacity again after [`Connection::has_send_capacity`] had found none,
    /// or is [flushed](Connection::is_flushed).
    Writable(u32),
    /// The stream closed before the client had sent everything: the client cancelled it, or the
    /// server responded early.
    Reset(u32),
}

/// The server side of an HTTP/2 connection. It performs no I/O: the caller passes received bytes to
/// [`receive`](Self::receive) and writes [`output`](Self::output).
#[derive(Debug)]
pub struct Connection {
    limits: Limits,
    frame_decoder: FrameDecoder,
    decoder: Decoder,
    /// Whether the client's SETTINGS frame has arrived. It must be the first frame.
    has_client_settings: bool,
    /// A header block that is waiting for CONTINUATION frames.
    block: Option<requests::PartialHeaderBlock>,
    streams: Streams,
    /// The highest stream id that the client has used.
    last_stream: u32,
    /// Streams that we reset before the client had sent everything, oldest first.
    reset_streams: VecDeque<u32>,
    /// New streams that `next_request` has not returned yet.
    requests: VecDeque<u32>,
    recv_window: RecvWindow,
    growth: window_growth::WindowGrowth,
    /// Memory of the open streams, without their data.
    stream_bytes: usize,
    /// Bytes of request data that handlers have not read.
    unread_bytes: usize,
    /// The part of `unread_bytes` that no longer counts against `recv_window`.
    released_early: usize,
    backpressure: Backpressure,
    /// Number of our SETTINGS frames that the client has not acknowledged.
    unacknowledged_settings: u32,
    data_bytes: u64,
    transferred_bytes: u64,

    encoder: Encoder,
    send_window: SendWindow,
    /// Initial send window of new streams.
    client_window: u32,
    /// Streams with something to send, in round-robin order.
    queue: VecDeque<u32>,
    /// Streams whose data is blocked by the connection's send window.
    blocked: Vec<u32>,
    /// Streams whose handler waits for connection-level send capacity.
    awaiting_capacity: Vec<u32>,
    /// Bytes of response data that are buffered in streams.
    buffered_bytes: usize,
    /// The part of `buffered_bytes` that belongs to complete responses.
    finished_bytes: usize,
    output: Output,

    events: Vec<StreamEvent>,
    keepalive: Keepalive,
    /// Frames received since the last response and since `unanswered_since`.
    unanswered: u32,
    unanswered_since: Time,
    go_away_state: GoAwayState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GoAwayState {
    NotSent,
    /// The first GOAWAY was sent. The client has until this time to acknowledge it.
    Announced {
        until: Time,
    },
    /// The final GOAWAY was sent: new streams are ignored, open ones continue.
    Draining,
    /// The connection has failed. No more input is read.
    Failed,
}

impl Connection {
    /// Creates a connection and queues the server's SETTINGS frame.
    ///
    /// Panics if `limits.connection_window` is below the initial window of the RFC.
    pub fn new(limits: Limits, now: Time) -> Connection {
        assert!(
            limits.connection_window >= window::INITIAL_BYTES,
            "a window can only grow, and {} bytes are below the initial window size",
            limits.connection_window
        );

        let mut output = Output::default();
        let mut ours = vec![
            (settings::INITIAL_WINDOW_SIZE, limits.stream_window),
            (settings::MAX_HEADER_LIST_SIZE, limits.header_bytes_max),
        ];
        if limits.streams_max < u32::MAX {
            ours.push((settings::MAX_CONCURRENT_STREAMS, limits.streams_max));
        }
        write_control_frame(&mut output, frame::SETTINGS, 0, &settings::write(&ours));
        let more = limits.connection_window - window::INITIAL_BYTES;
        write_window_update(&mut output, 0, more);

        Connection {
            limits,
            frame_decoder: FrameDecoder::default(),
            decoder: Decoder::default(),
            has_client_settings: false,
            block: None,
            streams: Streams::default(),
            last_stream: 0,
            reset_streams: VecDeque::new(),
            requests: VecDeque::new(),
            recv_window: RecvWindow::new(limits.connection_window),
            growth: Default::default(),
            stream_bytes: 0,
            unread_bytes: 0,
            released_early: 0,
            backpressure: Backpressure::Off,
            unacknowledged_settings: 1,
            data_bytes: 0,
            transferred_bytes: 0,
            encoder: Encoder::default(),
            send_window: SendWindow::new(window::INITIAL_BYTES),
            client_window: window::INITIAL_BYTES,
            queue: VecDeque::new(),
            blocked: Vec::new(),
            awaiting_capacity: Vec::new(),
            buffered_bytes: 0,
            finished_bytes: 0,
            output,
            events: Vec::new(),
            keepalive: Keepalive::new(limits.keepalive, now),
            unanswered: 0,
            unanswered_since: now,
            go_away_state: GoAwayState::NotSent,
        }
    }

    /// Processes bytes from the client. They need not end at a frame boundary.
    pub fn receive(&mut self, mut bytes: &[u8], now: Time) {
        self.keepalive.on_receive(now);
        let mut frame_decoder = std::mem::take(&mut self.frame_decoder);
        while self.go_away_state != GoAwayState::Failed {
            let done = match frame_decoder.next(&mut bytes) {
                Ok(None) => break,
                Ok(Some((head, payload))) => self.handle_frame(head, payload, now),
                Err(fault) => Err(fault),
            };
            match done {
                Ok(()) => {}
                Err(Http2Error::Stream(stream, reason)) => self.reset(stream, reason),
                Err(Http2Error::Connection(reason)) => self.fail(reason, b""),
            }
        }
        self.frame_decoder = frame_decoder;
    }

    fn handle_frame(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        now: Time,
    ) -> Result<(), Http2Error> {
        let protocol_error = Err(Http2Error::Connection(Reason::ProtocolError));
        if !self.has_client_settings {
            // RFC, section 3.4.
            if head.kind != frame::SETTINGS || head.has_flag(frame::ACK) {
                return protocol_error;
            }
            self.has_client_settings = true;
        }
        if self.block.is_some() && head.kind != frame::CONTINUATION {
            // RFC, section 6.10: the frames of a header block must be contiguous.
            return protocol_error;
        }

        if self.counts_as_flood(head, payload) {
            if now.saturating_sub(self.unanswered_since) > FLOOD_WINDOW {
                self.unanswered = 0;
                self.unanswered_since = now;
            }
            self.unanswered += 1;
            if self.unanswered > FLOOD_FRAMES_MAX {
                return Err(Http2Error::Connection(Reason::EnhanceYourCalm));
            }
        }

        match head.kind {
            frame::DATA => self.handle_data(head, payload),
            frame::HEADERS => self.handle_headers(head, payload),
            frame::CONTINUATION => self.handle_continuation(head, payload),
            frame::PRIORITY => self.handle_priority(head, payload),
            frame::RST_STREAM => self.handle_rst_stream(head, payload),
            frame::SETTINGS => self.handle_settings(head, payload),
            frame::PING => self.handle_ping(head, payload, now),
            frame::WINDOW_UPDATE => self.handle_window_update(head, payload),
            // The client closes the connection once it has all responses.
            frame::GOAWAY if head.stream == 0 => Ok(()),
            // Clients cannot push (RFC, section 8.4).
            frame::GOAWAY | frame::PUSH_PROMISE => protocol_error,
            // RFC, section 4.1: unknown frame types are ignored.
            _ => Ok(()),
        }
    }

    /// Whether a frame counts towards [`FLOOD_FRAMES_MAX`]. The HEADERS frame of a request counts
    /// until its stream is cancelled.
    fn counts_as_flood(&self, head: FrameHead, payload: &[u8]) -> bool {
        match head.kind {
            frame::DATA if !payload.is_empty() => false,
            frame::DATA if head.has_flag(frame::END_STREAM) => {
                !matches!(self.stream_state(head.stream), State::Open)
            }
            frame::RST_STREAM => !self.is_open(head.stream),
            _ => true,
        }
    }

    /// Records that a frame is sent on a stream.
    fn on_send(&mut self) {
        self.keepalive.on_send();
        self.unanswered = 0;
    }

    fn stream_state(&self, stream: u32) -> State {
        match self.streams.get(&stream) {
            Some(open) if open.is_read => State::HalfClosed,
            Some(_) => State::Open,
            // Client-initiated streams have odd ids (RFC, section 5.1.1).
            None if stream > self.last_stream || stream.is_multiple_of(2) => State::Idle,
            None if self.reset_streams.contains(&stream) => State::LocallyReset,
            None => State::Closed,
        }
    }

    /// Whether the frame should be processed, given the state of its stream.
    fn accepts(&self, head: FrameHead) -> Result<bool, Http2Error> {
        match self.stream_state(head.stream).action_for(head.kind) {
            FrameAction::Accept => Ok(true),
            FrameAction::Ignore => Ok(false),
            FrameAction::EndStream(reason) => Err(Http2Error::Stream(head.stream, reason)),
            FrameAction::EndConnection(reason) => Err(Http2Error::Connection(reason)),
        }
    }

    fn handle_priority(&self, head: FrameHead, payload: &[u8]) -> Result<(), Http2Error> {
        // RFC, section 6.3. Streams are served round-robin, regardless of priority.
        match payload {
            _ if head.stream == 0 => Err(Http2Error::Connection(Reason::ProtocolError)),
            [a, b, c, d, _] if requests::is_self_dependency(head.stream, [*a, *b, *c, *d]) => {
                Err(Http2Error::Stream(head.stream, Reason::ProtocolError))
            }
            [_, _, _, _, _] => Ok(()),
            _ => Err(Http2Error::Stream(head.stream, Reason::FrameSizeError)),
        }
    }

    fn handle_settings(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Http2Error> {
        if head.stream != 0 {
            return Err(Http2Error::Connection(Reason::ProtocolError));
        }
        if head.has_flag(frame::ACK) {
            self.unacknowledged_settings = self.unacknowledged_settings.saturating_sub(1);
            self.release_unread();
            return match payload {
                [] => Ok(()),
                _ => Err(Http2Error::Connection(Reason::FrameSizeError)),
            };
        }

        for (setting, value) in settings::read(payload)? {
            match setting {
                settings::HEADER_TABLE_SIZE => self.encoder.limit_table(value),
                settings::INITIAL_WINDOW_SIZE => self.resize_windows(value)?,
                _ => {}
            }
        }

        write_control_frame(&mut self.output, frame::SETTINGS, frame::ACK, &[]);
        // gRPC's C core applies its larger windows only when they are acknowledged.
        self.fill_output();
        Ok(())
    }

    fn handle_ping(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        now: Time,
    ) -> Result<(), Http2Error> {
        let content: [u8; 8] = match payload.try_into() {
            _ if head.stream != 0 => return Err(Http2Error::Connection(Reason::ProtocolError)),
            Err(_) => return Err(Http2Error::Connection(Reason::FrameSizeError)),
            Ok(content) => content,
        };

        if head.has_flag(frame::ACK) {
            if content == SHUTDOWN_PING
                && matches!(self.go_away_state, GoAwayState::Announced { .. })
            {
                self.send_final_go_away();
            } else if content == window_growth::SAMPLE_PING {
                self.finish_sample();
            }
            return Ok(());
        }

        if !self.keepalive.allows_ping(now, !self.streams.is_empty()) {
            self.fail(Reason::EnhanceYourCalm, TOO_MANY_PINGS);
            return Ok(());
        }
        write_control_frame(&mut self.output, frame::PING, frame::ACK, &content);
        Ok(())
    }

    /// Starts a graceful shutdown (RFC, section 6.8). The first GOAWAY has the highest possible
    /// stream id, because requests may be in flight.
    pub fn graceful_shutdown(&mut self, now: Time) {
        if self.go_away_state == GoAwayState::NotSent {
            self.go_away_state =
                GoAwayState::Announced { until: now.saturating_add(GOAWAY_ACK_TIMEOUT) };
            self.go_away(window::BYTES_MAX, Reason::NoError, b"graceful_stop");
            write_control_frame(&mut self.output, frame::PING, 0, &SHUTDOWN_PING);
        }
    }

    fn send_final_go_away(&mut self) {
        self.go_away_state = GoAwayState::Draining;
        self.go_away(self.last_stream, Reason::NoError, b"");
    }

    /// Fails the connection: sends GOAWAY and resets all streams.
    fn fail(&mut self, reason: Reason, debug_data: &[u8]) {
        self.go_away(self.last_stream, reason, debug_data);
        self.go_away_state = GoAwayState::Failed;
        for stream in self.open_streams().collect::<Vec<_>>() {
            self.remove_stream(stream);
            self.events.push(StreamEvent::Reset(stream));
        }
    }

    /// Whether the client violated the protocol or a limit. The connection should then be closed at
    /// once, even if the client does not read the GOAWAY.
    pub fn has_failed(&self) -> bool {
        self.go_away_state == GoAwayState::Failed
    }

    fn go_away(&mut self, last: u32, reason: Reason, debug_data: &[u8]) {
        let last = last.to_be_bytes();
        let reason = (reason as u32).to_be_bytes();
        write_control_frame(
            &mut self.output,
            frame::GOAWAY,
            0,
            &[&last[..], &reason, debug_data].concat(),
        );
    }

    /// Whether the connection is to be closed once all output is written.
    pub fn should_close(&self) -> bool {
        match self.go_away_state {
            GoAwayState::NotSent | GoAwayState::Announced { .. } => false,
            GoAwayState::Draining => self.streams.is_empty(),
            GoAwayState::Failed => true,
        }
    }

    /// Handles keepalive and shutdown timers. Returns the next deadline, or `None` if the keepalive
    /// timed out.
    pub fn handle_timeout(&mut self, now: Time) -> Option<Time> {
        let next = match self.keepalive.handle_timeout(now) {
            KeepaliveAction::Lost => return None,
            KeepaliveAction::Later(next) => next,
            KeepaliveAction::Ping(next) => {
                write_control_frame(&mut self.output, frame::PING, 0, &KEEPALIVE_PING);
                next
            }
        };

        match self.go_away_state {
            GoAwayState::Announced { until } if until <= now => self.send_final_go_away(),
            GoAwayState::Announced { until } => return Some(next.min(until)),
            _ => {}
        }
        Some(next)
    }

    /// Whether the caller should read more bytes from the client.
    pub fn wants_input(&self) -> bool {
        self.go_away_state != GoAwayState::Failed && self.output.len() < BACKPRESSURE_BYTES
    }

    /// The send buffer. Report written bytes with [`Connection::advance_output`].
    pub fn output(&self) -> &Output {
        &self.output
    }

    /// Drops `count` written bytes from the send buffer, and refills it from streams with pending
    /// data.
    pub fn advance_output(&mut self, count: usize) {
        self.output.advance(count);
        self.transferred_bytes += count as u64;
        self.fill_output();
    }

    /// Drains the stream events since the last call.
    pub fn drain_events(&mut self) -> std::vec::Drain<'_, StreamEvent> {
        self.events.drain(..)
    }

    /// Ids of the open streams.
    pub fn open_streams(&self) -> impl Iterator<Item = u32> {
        self.streams.keys().copied()
    }
}

/// Writes a control frame on stream 0.
fn write_control_frame(output: &mut Output, kind: u8, flags: u8, payload: &[u8]) {
    FrameHead { len: payload.len(), kind, flags, stream: 0 }.write(&mut output.tail);
    output.tail.extend_from_slice(payload);
}

fn write_window_update(output: &mut Output, stream: u32, bytes: u32) {
    FrameHead { len: 4, kind: frame::WINDOW_UPDATE, flags: 0, stream }.write(&mut output.tail);
    output.tail.extend_from_slice(&bytes.to_be_bytes());
}
