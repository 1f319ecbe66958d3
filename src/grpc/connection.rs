//! The state machine of one HTTP/2 connection: decodes requests and encodes responses.

mod answers;
mod requests;

use std::collections::VecDeque;

use crate::Time;
use crate::frame::{self, Cutter, FrameHead};
use crate::hpack::{Decoder, Encoder};
use crate::keepalive::{Keepalive, Pulse, Rules};
use crate::output::Output;
use crate::reason::{Fault, Reason};
use crate::settings;
use crate::stream::{State, Streams, Verdict};
use crate::window::{self, Receiving, Sending};

pub use self::answers::Field;
pub use self::requests::Inbound;

/// DATA frames are only produced while the send buffer is below this size, so that a small response
/// does not queue after much of a large one.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Backpressure: input is not read while the send buffer exceeds this size. Only a client that
/// sends without reading gets here. It would fill the memory with PING and SETTINGS
/// acknowledgements.
const UNREAD_BYTES_MAX: usize = 1 << 20;
/// Flood protection: number of frames that a client may send within [`FLOOD_WINDOW`] without
/// getting a response. Non-empty DATA frames do not count. A client sends two for each call that it
/// cancels, and some have thousands of calls.
const UNANSWERED_MAX: u32 = 100_000;
/// Interval after which the frame count is reset. Otherwise an idle client that pings every few
/// seconds would reach the limit within weeks.
const UNANSWERED_WITHIN: Time = Time::from_secs(60);
/// Limit on buffered response data. No client requests a thousand 1 MiB responses at a time, and
/// one that never reads would fill the memory.
const WAITING_BYTES_MAX: usize = 1 << 30;
/// Number of locally reset streams to remember. Frames in flight for them would otherwise be
/// treated as errors.
const ABANDONED_MAX: usize = 1_000;
/// Time for the client to acknowledge the PING after the first GOAWAY. grpc-go's server waits as
/// long.
const LEAVE_PATIENCE: Time = Time::from_secs(5);
/// Payload of the PING that follows the first GOAWAY.
const LEAVE_PING: [u8; 8] = *b"leaving.";
/// Payload of a keepalive PING.
const PULSE_PING: [u8; 8] = *b"\0\0\0\0\0\0\0\0";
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
    pub keepalive: Rules,
}

/// A stream event that a task may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Data or the end of the request arrived after [`Connection::take`] had found none.
    Readable(u32),
    /// The stream has send capacity again after [`Connection::has_room`] had found none.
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
    cutter: Cutter,
    decoder: Decoder,
    /// Whether the client's SETTINGS frame has arrived. It must be the first frame.
    is_greeted: bool,
    /// A header block that is waiting for CONTINUATION frames.
    block: Option<requests::Block>,
    streams: Streams,
    /// The highest stream id that the client has used.
    last_stream: u32,
    /// Streams that we reset before the client had sent everything, oldest first.
    abandoned: VecDeque<u32>,
    /// New streams that `next_request` has not returned yet.
    requests: VecDeque<u32>,
    receiving: Receiving,

    encoder: Encoder,
    sending: Sending,
    /// Initial send window of new streams.
    client_window: u32,
    /// Streams with something to send, in round-robin order.
    queue: VecDeque<u32>,
    /// Streams whose data is blocked by the connection's send window.
    blocked: Vec<u32>,
    /// Streams whose handler waits for connection-level send capacity.
    thirsty: Vec<u32>,
    /// Bytes of response data that are buffered in streams.
    waiting_bytes: usize,
    output: Output,

    changes: Vec<Change>,
    keepalive: Keepalive,
    /// Frames received since the last response and since `unanswered_since`.
    unanswered: u32,
    unanswered_since: Time,
    leaving: Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaving {
    No,
    /// The first GOAWAY was sent. The client has until this time to acknowledge it.
    Announced {
        until: Time,
    },
    /// The final GOAWAY was sent: new streams are ignored, open ones continue.
    Last,
    /// The connection has failed. No more input is read.
    Over,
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
        control(&mut output, frame::SETTINGS, 0, &settings::write(&ours));
        let more = limits.connection_window - window::INITIAL_BYTES;
        window_update(&mut output, 0, more);
        Connection {
            limits,
            cutter: Cutter::default(),
            decoder: Decoder::default(),
            is_greeted: false,
            block: None,
            streams: Streams::default(),
            last_stream: 0,
            abandoned: VecDeque::new(),
            requests: VecDeque::new(),
            receiving: Receiving::new(limits.connection_window),
            encoder: Encoder::default(),
            sending: Sending::new(window::INITIAL_BYTES),
            client_window: window::INITIAL_BYTES,
            queue: VecDeque::new(),
            blocked: Vec::new(),
            thirsty: Vec::new(),
            waiting_bytes: 0,
            output,
            changes: Vec::new(),
            keepalive: Keepalive::new(limits.keepalive, now),
            unanswered: 0,
            unanswered_since: now,
            leaving: Leaving::No,
        }
    }

    /// Processes bytes from the client. They need not end at a frame boundary.
    pub fn receive(&mut self, mut bytes: &[u8], now: Time) {
        self.keepalive.hear(now);
        let mut cutter = std::mem::take(&mut self.cutter);
        while self.leaving != Leaving::Over {
            let done = match cutter.next(&mut bytes) {
                Ok(None) => break,
                Ok(Some((head, payload))) => self.frame(head, payload, now),
                Err(fault) => Err(fault),
            };
            match done {
                Ok(()) => {}
                Err(Fault::Stream(stream, reason)) => self.reset(stream, reason),
                Err(Fault::Connection(reason)) => self.fail(reason, b""),
            }
        }
        self.cutter = cutter;
    }

    fn frame(&mut self, head: FrameHead, payload: &[u8], now: Time) -> Result<(), Fault> {
        let protocol_error = Err(Fault::Connection(Reason::ProtocolError));
        if !self.is_greeted {
            // RFC, section 3.4.
            if head.kind != frame::SETTINGS || head.has(frame::ACK) {
                return protocol_error;
            }
            self.is_greeted = true;
        }
        if self.block.is_some() && head.kind != frame::CONTINUATION {
            // RFC, section 6.10: the frames of a header block must be contiguous.
            return protocol_error;
        }
        if head.kind != frame::DATA || payload.is_empty() {
            if now.saturating_sub(self.unanswered_since) > UNANSWERED_WITHIN {
                (self.unanswered, self.unanswered_since) = (0, now);
            }
            self.unanswered += 1;
            if self.unanswered > UNANSWERED_MAX {
                return Err(Fault::Connection(Reason::EnhanceYourCalm));
            }
        }
        match head.kind {
            frame::DATA => self.data(head, payload),
            frame::HEADERS => self.headers(head, payload),
            frame::CONTINUATION => self.continuation(head, payload),
            frame::PRIORITY => self.priority(head, payload),
            frame::RST_STREAM => self.withdrawn(head, payload),
            frame::SETTINGS => self.settings(head, payload),
            frame::PING => self.ping(head, payload, now),
            frame::WINDOW_UPDATE => self.window_update(head, payload),
            // The client closes the connection once it has all responses.
            frame::GOAWAY if head.stream == 0 => Ok(()),
            // Clients cannot push (RFC, section 8.4).
            frame::GOAWAY | frame::PUSH_PROMISE => protocol_error,
            // RFC, section 4.1: unknown frame types are ignored.
            _ => Ok(()),
        }
    }

    /// Records that a frame is sent on a stream.
    fn speak(&mut self) {
        self.keepalive.speak();
        self.unanswered = 0;
    }

    fn state(&self, stream: u32) -> State {
        match self.streams.get(&stream) {
            Some(open) if open.is_read => State::HalfClosed,
            Some(_) => State::Open,
            // Client-initiated streams have odd ids (RFC, section 5.1.1).
            None if stream > self.last_stream || stream.is_multiple_of(2) => State::Idle,
            None if self.abandoned.contains(&stream) => State::Abandoned,
            None => State::Closed,
        }
    }

    /// Whether the frame should be processed, given the state of its stream.
    fn accepts(&self, head: FrameHead) -> Result<bool, Fault> {
        match self.state(head.stream).judge(head.kind) {
            Verdict::Accept => Ok(true),
            Verdict::Ignore => Ok(false),
            Verdict::EndStream(reason) => Err(Fault::Stream(head.stream, reason)),
            Verdict::EndConnection(reason) => Err(Fault::Connection(reason)),
        }
    }

    fn priority(&self, head: FrameHead, payload: &[u8]) -> Result<(), Fault> {
        // RFC, section 6.3. Streams are served round-robin, regardless of priority.
        match payload {
            _ if head.stream == 0 => Err(Fault::Connection(Reason::ProtocolError)),
            [a, b, c, d, _] if requests::is_itself(head.stream, [*a, *b, *c, *d]) => {
                Err(Fault::Stream(head.stream, Reason::ProtocolError))
            }
            [_, _, _, _, _] => Ok(()),
            _ => Err(Fault::Stream(head.stream, Reason::FrameSizeError)),
        }
    }

    fn settings(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Fault> {
        if head.stream != 0 {
            return Err(Fault::Connection(Reason::ProtocolError));
        }
        if head.has(frame::ACK) {
            return match payload {
                [] => Ok(()),
                _ => Err(Fault::Connection(Reason::FrameSizeError)),
            };
        }
        for (setting, value) in settings::read(payload)? {
            match setting {
                settings::HEADER_TABLE_SIZE => self.encoder.limit_table(value),
                settings::INITIAL_WINDOW_SIZE => self.resize_windows(value)?,
                _ => {}
            }
        }
        control(&mut self.output, frame::SETTINGS, frame::ACK, &[]);
        Ok(())
    }

    fn ping(&mut self, head: FrameHead, payload: &[u8], now: Time) -> Result<(), Fault> {
        let content: [u8; 8] = match payload.try_into() {
            _ if head.stream != 0 => return Err(Fault::Connection(Reason::ProtocolError)),
            Err(_) => return Err(Fault::Connection(Reason::FrameSizeError)),
            Ok(content) => content,
        };
        if head.has(frame::ACK) {
            if content == LEAVE_PING && matches!(self.leaving, Leaving::Announced { .. }) {
                self.leave_at_last();
            }
            return Ok(());
        }
        if !self.keepalive.allows_ping(now, !self.streams.is_empty()) {
            self.fail(Reason::EnhanceYourCalm, TOO_MANY_PINGS);
            return Ok(());
        }
        control(&mut self.output, frame::PING, frame::ACK, &content);
        Ok(())
    }

    /// Starts a graceful shutdown (RFC, section 6.8). The first GOAWAY has the highest possible
    /// stream id, because requests may be in flight.
    pub fn leave(&mut self, now: Time) {
        if self.leaving == Leaving::No {
            self.leaving = Leaving::Announced { until: now.saturating_add(LEAVE_PATIENCE) };
            self.go_away(window::BYTES_MAX, Reason::NoError, b"graceful_stop");
            control(&mut self.output, frame::PING, 0, &LEAVE_PING);
        }
    }

    fn leave_at_last(&mut self) {
        self.leaving = Leaving::Last;
        self.go_away(self.last_stream, Reason::NoError, b"");
    }

    /// Fails the connection: sends GOAWAY and resets all streams.
    fn fail(&mut self, reason: Reason, words: &[u8]) {
        self.go_away(self.last_stream, reason, words);
        self.leaving = Leaving::Over;
        for stream in self.open_streams().collect::<Vec<_>>() {
            self.forget(stream);
            self.changes.push(Change::Reset(stream));
        }
    }

    /// Whether the client violated the protocol or a limit. The connection should then be closed at
    /// once, even if the client does not read the GOAWAY.
    pub fn has_failed(&self) -> bool {
        self.leaving == Leaving::Over
    }

    fn go_away(&mut self, last: u32, reason: Reason, words: &[u8]) {
        let (last, reason) = (last.to_be_bytes(), (reason as u32).to_be_bytes());
        control(&mut self.output, frame::GOAWAY, 0, &[&last[..], &reason, words].concat());
    }

    /// Whether the connection is to be closed once all output is written.
    pub fn is_over(&self) -> bool {
        match self.leaving {
            Leaving::No | Leaving::Announced { .. } => false,
            Leaving::Last => self.streams.is_empty(),
            Leaving::Over => true,
        }
    }

    /// Handles keepalive and shutdown timers. Returns the next deadline, or `None` if the keepalive
    /// timed out.
    pub fn look(&mut self, now: Time) -> Option<Time> {
        let next = match self.keepalive.look(now) {
            Pulse::Lost => return None,
            Pulse::Later(next) => next,
            Pulse::Ping(next) => {
                control(&mut self.output, frame::PING, 0, &PULSE_PING);
                next
            }
        };
        match self.leaving {
            Leaving::Announced { until } if until <= now => self.leave_at_last(),
            Leaving::Announced { until } => return Some(next.min(until)),
            _ => {}
        }
        Some(next)
    }

    /// Whether the caller should read more bytes from the client.
    pub fn wants_input(&self) -> bool {
        self.leaving != Leaving::Over && self.output.len() < UNREAD_BYTES_MAX
    }

    /// The send buffer. Report written bytes with [`wrote`](Self::wrote).
    pub fn output(&self) -> &Output {
        &self.output
    }

    /// Drops `count` written bytes from the send buffer, and refills it from streams with pending
    /// data.
    pub fn wrote(&mut self, count: usize) {
        self.output.advance(count);
        self.pump();
    }

    /// Drains the stream events since the last call.
    pub fn changes(&mut self) -> std::vec::Drain<'_, Change> {
        self.changes.drain(..)
    }

    /// Ids of the open streams.
    pub fn open_streams(&self) -> impl Iterator<Item = u32> {
        self.streams.keys().copied()
    }
}

/// Writes a control frame on stream 0.
fn control(output: &mut Output, kind: u8, flags: u8, payload: &[u8]) {
    FrameHead { len: payload.len(), kind, flags, stream: 0 }.write(&mut output.tail);
    output.tail.extend_from_slice(payload);
}

fn window_update(output: &mut Output, stream: u32, bytes: u32) {
    FrameHead { len: 4, kind: frame::WINDOW_UPDATE, flags: 0, stream }.write(&mut output.tail);
    output.tail.extend_from_slice(&bytes.to_be_bytes());
}
