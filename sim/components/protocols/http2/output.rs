//! Checks everything that the server produces: frames, events and its accounting.

use std::collections::BTreeSet;
use std::io::IoSlice;

use norn_grpc::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, SETTINGS,
    WINDOW_UPDATE,
};
use norn_grpc::settings::{INITIAL_WINDOW_SIZE, MAX_CONCURRENT_STREAMS, MAX_HEADER_LIST_SIZE};
use norn_grpc::{Backpressure, StreamEvent};

use super::{Control, Ending, Episode, PAYLOAD_MAX, WINDOW_MAX, hpack};
use crate::components::protocols::Check;

/// Data is queued only while less than this is unwritten, apart from its own headers.
const UNWRITTEN_BYTES_MAX: usize = (64 << 10) + 3 * PAYLOAD_MAX;
/// A throttled client's stream window.
const THROTTLED_WINDOW: i64 = 2 << 10;
/// The most that a stream may be charged for, besides its headers and data.
const STREAM_BYTES_MAX: usize = 4 << 10;

struct Frame<'a> {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: &'a [u8],
}

fn big_endian(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |value, byte| value << 8 | u32::from(*byte))
}

/// Takes the first frame off `bytes` (RFC 9113, section 4.1).
fn split_frame<'a>(bytes: &mut &'a [u8]) -> Check<Frame<'a>> {
    let (head, rest) = bytes.split_at_checked(9).ok_or("an incomplete frame header")?;
    let len = big_endian(&head[..3]) as usize;
    require!(len <= PAYLOAD_MAX && len <= rest.len());

    *bytes = &rest[len..];
    Ok(Frame {
        kind: head[3],
        flags: head[4],
        stream: big_endian(&head[5..]),
        payload: &rest[..len],
    })
}

impl Episode<'_> {
    /// Checks the server's reaction to the last step.
    pub(super) fn observe(&mut self) -> Check {
        self.check_new_frames()?;
        self.check_connection_state()?;
        self.check_events()?;
        if self.has_failed {
            return Ok(());
        }

        self.check_receive_windows()?;
        self.check_progress()?;
        self.check_accounting()
    }

    /// Checks each frame that the last step has caused, and that no expected frame is missing.
    fn check_new_frames(&mut self) -> Check {
        let new = self.new_output()?;
        let mut rest = &new[..];
        while !rest.is_empty() {
            let queued_before = self.unwritten.len() - rest.len();
            let frame = split_frame(&mut rest)?;
            match frame.kind {
                DATA => {
                    require!(queued_before < UNWRITTEN_BYTES_MAX);
                    self.check_data(&frame)?;
                }
                HEADERS => self.check_headers(&frame, &mut rest)?,
                WINDOW_UPDATE => self.check_window_update(&frame)?,
                _ => self.check_control(&frame)?,
            }
        }

        require_eq!(self.expected.front(), None);
        Ok(())
    }

    /// Checks that the server and the model agree on the state of the connection and its streams.
    fn check_connection_state(&self) -> Check {
        require_eq!(self.server.has_failed(), self.has_failed);
        require_eq!(self.server.should_close(), self.should_close());

        require!(self.server.open_streams().eq(self.streams.keys().copied()));
        require!(self.streams.keys().all(|id| self.server.is_open(*id)));
        require!(!self.server.is_open(self.last_stream + 2));

        // A server with much unwritten output may stop reading.
        if self.has_failed || self.unwritten.len() < UNWRITTEN_BYTES_MAX {
            require_eq!(self.server.wants_input(), !self.has_failed);
        }
        Ok(())
    }

    /// Returns the bytes that the server has queued since the last call.
    fn new_output(&mut self) -> Check<Vec<u8>> {
        let output = self.server.output();
        let mut slices = vec![IoSlice::new(&[]); 16];
        while output.io_slices(&mut slices) == slices.len() {
            slices.resize(4 * slices.len(), IoSlice::new(&[]));
        }

        // The output must still begin with the bytes that were checked earlier.
        let mut old = &self.unwritten[..];
        let mut new = Vec::new();
        for slice in &slices {
            let (front, back) = slice.split_at(slice.len().min(old.len()));
            require!(old.starts_with(front));
            old = &old[front.len()..];
            new.extend_from_slice(back);
        }
        require!(old.is_empty());

        self.unwritten.extend_from_slice(&new);
        require_eq!(output.len(), self.unwritten.len());
        require_eq!(output.is_empty(), self.unwritten.is_empty());
        Ok(new)
    }

    fn check_control(&mut self, frame: &Frame<'_>) -> Check {
        let Frame { kind, flags, stream, payload } = *frame;
        let control = match (kind, flags, stream, payload.len()) {
            (RST_STREAM, 0, 1.., 4) => Control::Reset { stream, code: big_endian(payload) },
            (GOAWAY, 0, 0, 8..) => Control::GoAway {
                last: big_endian(&payload[..4]),
                code: big_endian(&payload[4..8]),
            },
            (PING, ACK, 0, 8) => Control::PingAck(payload.to_vec()),
            (PING, 0, 0, 8) => {
                self.timers.server_ping = payload.to_vec();
                Control::Ping
            }
            (SETTINGS, ACK, 0, 0) => Control::SettingsAck,
            (SETTINGS, 0, 0, len) if len % 6 == 0 => {
                self.check_settings(payload)?;
                Control::Settings
            }
            invalid => return Err(format!("invalid type, flags, stream or length: {invalid:?}")),
        };

        require_eq!(Some(control), self.expected.pop_front());
        Ok(())
    }

    fn check_settings(&mut self, payload: &[u8]) -> Check {
        // A setting is an id of two bytes and a value of four.
        let value = |id: u16| {
            let mut settings = payload.chunks(6);
            let setting = settings.find(|setting| big_endian(&setting[..2]) == u32::from(id))?;
            Some(big_endian(&setting[2..]))
        };

        let mut window = self.limits.stream_window.into();
        if self.backpressure != Backpressure::Off {
            window = THROTTLED_WINDOW.min(window);
        }
        require_eq!(value(INITIAL_WINDOW_SIZE).map(i64::from), Some(window));

        if let Some(announced) = value(MAX_CONCURRENT_STREAMS) {
            // Some clients read it as a signed number.
            require!(announced <= WINDOW_MAX as u32);
            self.announced_streams_max = announced;
        }
        let signed = |count: u32| count.min(WINDOW_MAX as u32);
        require_eq!(signed(self.announced_streams_max), signed(self.limits.streams_max));

        let is_first = !std::mem::replace(&mut self.has_server_settings, true);
        require!(!is_first || value(MAX_HEADER_LIST_SIZE) == Some(self.limits.header_bytes_max));

        self.unacknowledged.push_back(window);
        Ok(())
    }

    fn check_window_update(&mut self, frame: &Frame<'_>) -> Check {
        let increment = i64::from(big_endian(frame.payload));
        require!(frame.payload.len() == 4 && increment > 0 && frame.stream <= self.last_stream);
        match self.streams.get_mut(&frame.stream) {
            Some(stream) => stream.recv_window += increment,
            None if frame.stream == 0 => self.recv_window += increment,
            None => {}
        }
        Ok(())
    }

    fn check_data(&mut self, frame: &Frame<'_>) -> Check {
        let stream = self.streams.get_mut(&frame.stream).ok_or("data on a closed stream")?;
        let len = frame.payload.len() as i64;
        require!(stream.has_response && stream.unsent_headers.is_none());
        require!(len == 0 || len <= stream.send_window.min(self.send_window));
        require!(stream.unsent.starts_with(frame.payload));

        stream.unsent.drain(..frame.payload.len());
        stream.send_window -= len;
        self.send_window -= len;
        self.data_bytes += len as u64;
        self.timers.has_responded = true;

        if frame.flags != 0 {
            require_eq!((frame.flags, &stream.ending), (END_STREAM, &Some(Ending::EmptyData)));
            self.end_response(frame.stream)?;
        }
        Ok(())
    }

    fn check_headers(&mut self, first: &Frame<'_>, rest: &mut &[u8]) -> Check {
        // A header block continues in CONTINUATION frames, with no other frame in between.
        let mut block = first.payload.to_vec();
        let mut flags = first.flags & !END_STREAM;
        while flags != END_HEADERS {
            let next = split_frame(rest)?;
            require_eq!((flags, next.kind, next.stream), (0, CONTINUATION, first.stream));
            block.extend_from_slice(next.payload);
            flags = next.flags;
        }
        let fields = self.decoder.decode(&block).map_err(|error| format!("HPACK: {error}"))?;

        let stream = self.streams.get_mut(&first.stream).ok_or("headers on a closed stream")?;
        let ends = first.flags & END_STREAM != 0;
        match stream.unsent_headers.take() {
            Some(expected) => require_eq!((fields, ends), expected),
            None => require!(ends && stream.ending == Some(Ending::Trailers(fields))),
        }

        self.timers.has_responded = true;
        if ends { self.end_response(first.stream) } else { Ok(()) }
    }

    fn end_response(&mut self, id: u32) -> Check {
        let stream = self.streams.remove(&id).ok_or("a closed stream ends")?;
        require!(stream.unsent.is_empty());

        self.closed.insert(id, !stream.is_request_complete);
        if !stream.is_request_complete {
            // The server resets the rest of the request with NO_ERROR (RFC 9113, section 8.1).
            self.expected.push_front(Control::Reset { stream: id, code: 0 });
            self.expected_resets.insert(id);
        }
        Ok(())
    }

    /// Checks that handlers are woken only with a reason, and are notified of every reset once.
    fn check_events(&mut self) -> Check {
        let mut resets = BTreeSet::new();
        for event in self.server.drain_events() {
            match event {
                StreamEvent::Reset(id) => require!(resets.insert(id)),
                StreamEvent::Readable(id) => {
                    let Some(stream) = self.streams.get_mut(&id) else { continue };
                    require!(!stream.unread.is_empty() || stream.is_request_complete);
                    require!(std::mem::take(&mut stream.awaits_readable));
                }
                StreamEvent::Writable(id) => {
                    if let Some(stream) = self.streams.get_mut(&id) {
                        stream.awaits_writable = false;
                    }
                }
            }
        }

        require_eq!(resets, std::mem::take(&mut self.expected_resets));
        Ok(())
    }

    /// The server returns a stream's capacity only for data that it no longer holds, and the
    /// connection's at once, unless the client has yet to acknowledge a throttle.
    fn check_receive_windows(&self) -> Check {
        let stream_window = i64::from(self.limits.stream_window);
        let announced = self.unacknowledged.back().copied().unwrap_or(self.acknowledged_window);
        for stream in self.streams.values().filter(|stream| !stream.is_request_complete) {
            let withheld = stream_window - stream.recv_window - stream.unread.len() as i64;
            require!((0..announced / 2).contains(&withheld));
        }

        let unread = self.streams.values().map(|stream| stream.unread.len() as i64).sum::<i64>();
        let is_obedient = self.backpressure == Backpressure::Off || self.has_small_windows();
        let may_withhold = if is_obedient { 0 } else { unread };
        let connection_window = i64::from(self.limits.connection_window);
        let used = connection_window - self.recv_window;
        require!((0..connection_window / 2 + may_withhold).contains(&used));
        Ok(())
    }

    /// Checks that no handler and no response waits without a reason.
    fn check_progress(&self) -> Check {
        for stream in self.streams.values() {
            require!(stream.unsent_headers.is_none());
            let is_readable = !stream.unread.is_empty() || stream.is_request_complete;
            require!(!(stream.awaits_readable && is_readable));

            // Until the socket has taken all output, the server may hold back further data.
            if !self.unwritten.is_empty() {
                continue;
            }
            let is_blocked = stream.send_window.min(self.send_window) <= 0;
            require!(is_blocked || (stream.unsent.is_empty() && !stream.awaits_writable));
            require!(stream.ending.is_none() || !stream.unsent.is_empty());
        }
        Ok(())
    }

    /// Checks the memory usage that the server reports against what the model says it holds.
    fn check_accounting(&self) -> Check {
        let usage = self.server.memory_usage();
        let stream_count = self.streams.len();
        require_eq!(self.server.data_bytes(), self.data_bytes);

        let unread: usize = self.streams.values().map(|stream| stream.unread.len()).sum();
        require_eq!(usage.unread, unread);

        let headers = hpack::size(self.streams.values().flat_map(|stream| &stream.fields));
        let held = unread + headers + self.partial_block_bytes;
        require!((held..=held + stream_count * STREAM_BYTES_MAX).contains(&usage.streams));

        let unsent: usize = self.streams.values().map(|stream| stream.unsent.len()).sum();
        require_eq!(usage.unsent, self.unwritten.len() + unsent.min(stream_count * PAYLOAD_MAX));
        Ok(())
    }
}
