//! What a connection holds in memory, and how it slows down its client.
//!
//! It cannot stop reading, because the WINDOW_UPDATE frames that would free its responses are
//! behind the client's requests. So it lowers the initial window of streams: the client may send
//! little on each until the handler asks for more. The limit on streams never drops, because gRPC's
//! C core then fails calls that it has already started.

use super::{BUFFERED_BYTES_MAX, Connection, write_control_frame, write_window_update};
use crate::frame::{self, PAYLOAD_BYTES_MAX};
use crate::{settings, window};

/// Receive window of each stream while the connection is throttled. Reads and lease renewals fit,
/// and it costs no more than the stream itself.
const THROTTLED_WINDOW: u32 = 2 << 10;
/// Unread data of a stream beyond which a client has ignored the throttle: two frames that it had
/// prepared before.
pub(super) const THROTTLED_UNREAD_MAX: usize = 2 * PAYLOAD_BYTES_MAX;
/// Estimated memory of an open stream and its handler, without headers and data.
const STREAM_BYTES: usize = 2 << 10;

/// How hard a connection slows down its client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backpressure {
    /// The limits of the connection apply.
    #[default]
    Off,
    /// The client is told to send little on each stream until its handler reads it.
    Throttle,
    /// As before, but new streams are refused.
    Refuse,
}

/// The memory of a connection, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Open streams, with their decoded headers and their unread data.
    pub streams: usize,
    /// The part of `streams` that is unread data.
    pub unread: usize,
    /// Unsent responses, up to one frame per stream. Their producers account for larger ones, which
    /// the connection does not copy.
    pub unsent: usize,
    /// The part of `unsent` that belongs to responses that go on, such as those of watches.
    pub streaming: usize,
    /// Number of open streams.
    pub stream_count: usize,
}

/// The memory that a stream with these headers counts for.
pub(super) fn stream_bytes(head: &crate::RequestHead) -> usize {
    STREAM_BYTES + head.bytes
}

impl Connection {
    /// The memory that the connection holds for its client.
    pub fn memory_usage(&self) -> MemoryUsage {
        let block = self.block.as_ref().map_or(0, |block| block.bytes.len());
        let copied = self.buffered_bytes.min(self.streams.len() * PAYLOAD_BYTES_MAX);
        let streaming = copied.saturating_sub(self.finished_bytes);
        MemoryUsage {
            streams: self.stream_bytes + block + self.unread_bytes,
            unread: self.unread_bytes,
            unsent: copied + self.output.len(),
            streaming,
            stream_count: self.streams.len(),
        }
    }

    /// Whether the client has yet to end a request. The time for this grows with the streams.
    pub fn has_incomplete_request(&self) -> bool {
        self.streams.values().any(|stream| !stream.is_read)
    }

    /// Bytes of requests and responses that were transferred so far. Pings do not count.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Bytes of requests that were received, and of output that was written. Unlike
    /// [`data_bytes`](Self::data_bytes), it does not count responses that only wait in the output.
    pub fn transferred_bytes(&self) -> u64 {
        self.transferred_bytes
    }

    /// The current limits. They only grow.
    pub fn limits(&self) -> &super::Limits {
        &self.limits
    }

    /// The level that was last set.
    pub fn backpressure(&self) -> Backpressure {
        self.backpressure
    }

    /// Changes the backpressure, and tells the client.
    pub fn set_backpressure(&mut self, level: Backpressure) {
        let was_off = std::mem::replace(&mut self.backpressure, level) == Backpressure::Off;
        let is_off = level == Backpressure::Off;
        if was_off != is_off {
            self.send_setting(settings::INITIAL_WINDOW_SIZE, self.announced_stream_window());
        }
        if was_off && !is_off {
            // Consumed bytes that were not announced could exceed the smaller window.
            for (id, stream) in self.streams.iter_mut().filter(|(_, stream)| !stream.is_read) {
                if let Some(bytes) = stream.receiving.release_from(0, 1) {
                    write_window_update(&mut self.output, *id, bytes);
                }
            }
        }
        self.release_unread();
    }

    /// Lets the client open this many concurrent streams. A lower number has no effect.
    pub fn raise_stream_limit(&mut self, streams: u32) {
        // Some clients read it as a signed number.
        let streams = streams.min(window::BYTES_MAX);
        if streams > self.limits.streams_max {
            self.limits.streams_max = streams;
            self.send_setting(settings::MAX_CONCURRENT_STREAMS, streams);
        }
    }

    /// Lets the client send `bytes` more on a stream, whatever its window is, because the handler
    /// will read them.
    pub fn release_ahead(&mut self, id: u32, bytes: usize) {
        let threshold = self.stream_update_bytes();
        let bytes = bytes.try_into().unwrap_or(u32::MAX);
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.is_read)
            && let Some(bytes) = stream.receiving.release_ahead(bytes, threshold)
        {
            write_window_update(&mut self.output, id, bytes);
        }
    }

    /// Lets the client have `bytes` in flight beyond the connection's window, because their memory
    /// is reserved. Otherwise large requests would keep the window full, and small ones would wait.
    pub fn reserve_window(&mut self, bytes: usize) {
        let more = bytes.saturating_sub(self.recv_window.ahead()).try_into().unwrap_or(u32::MAX);
        let threshold = self.limits.connection_window / 2;
        if let Some(bytes) = self.recv_window.release_ahead(more, threshold) {
            write_window_update(&mut self.output, 0, bytes);
        }
    }

    pub(super) fn send_setting(&mut self, setting: u16, value: u32) {
        let payload = settings::write(&[(setting, value)]);
        write_control_frame(&mut self.output, frame::SETTINGS, 0, &payload);
        self.unacknowledged_settings = self.unacknowledged_settings.saturating_add(1);
    }

    fn announced_stream_window(&self) -> u32 {
        match self.backpressure {
            Backpressure::Off => self.limits.stream_window,
            _ => self.limits.stream_window.min(THROTTLED_WINDOW),
        }
    }

    /// Consumed bytes of a stream from which its window is updated.
    pub(super) fn stream_update_bytes(&self) -> u32 {
        self.announced_stream_window() / 2
    }

    /// Whether the client has acknowledged the smaller windows of its streams.
    pub(super) fn has_small_windows(&self) -> bool {
        self.backpressure != Backpressure::Off && self.unacknowledged_settings == 0
    }

    /// Returns the connection's capacity for all unread data, so that a stream that is not read
    /// blocks no other. A client that has not acknowledged the throttle gets none.
    pub(super) fn release_unread(&mut self) {
        let may_release = self.backpressure == Backpressure::Off || self.has_small_windows();
        if may_release && self.unread_bytes < BUFFERED_BYTES_MAX {
            let bytes = self.unread_bytes - self.released_early;
            self.released_early = self.unread_bytes;
            self.release_capacity(bytes as u32);
        }
    }

    /// Records that unread data was read or dropped.
    pub(super) fn consume_unread(&mut self, bytes: usize) {
        self.unread_bytes -= bytes;
        let early = bytes.min(self.released_early);
        self.released_early -= early;
        self.release_capacity((bytes - early) as u32);
    }
}
