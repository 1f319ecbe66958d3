//! What a connection holds in memory, and how it slows down its client.
//!
//! It cannot stop reading, because the WINDOW_UPDATE frames that would free its responses are
//! behind the client's requests. So it lowers its settings: the client may open few more streams,
//! and send only one frame on each until the handler reads it.

use super::{Connection, write_control_frame, write_window_update};
use crate::frame::{self, PAYLOAD_BYTES_MAX};
use crate::{settings, window};

/// Receive window of each stream while the connection is throttled. Most requests fit.
pub(super) const THROTTLED_WINDOW: u32 = 16 << 10;
/// Number of streams that a throttled client may open beyond those it has, so that its watches
/// cannot keep it from making calls.
const SPARE_STREAMS: u32 = 64;
/// Estimated memory of an open stream and its handler, without headers and data.
const STREAM_BYTES: usize = 2 << 10;

/// How hard a connection slows down its client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Backpressure {
    /// The limits of the connection apply.
    #[default]
    Off,
    /// The client is told to open few more streams, and to send little on each. Unread requests do
    /// not block those of other streams.
    Throttle,
    /// As before, but new streams are refused.
    Refuse,
}

/// The memory of a connection, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUsage {
    /// Open streams, with their decoded headers and their unread data.
    pub streams: usize,
    /// The part of `streams` that is unread data.
    pub unread: usize,
    /// Unsent responses, up to one frame per stream. Their producers account for larger ones, which
    /// the connection does not copy.
    pub unsent: usize,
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
        MemoryUsage {
            streams: self.stream_bytes + block + self.unread_bytes,
            unread: self.unread_bytes,
            unsent: copied + self.output.len(),
        }
    }

    /// Bytes of requests and responses that were transferred so far. Pings do not count.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// The limits that the connection was created with.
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
            let (mut streams, mut window) = (self.limits.streams_max, self.limits.stream_window);
            if !is_off {
                streams = streams.min((self.streams.len() as u32).saturating_add(SPARE_STREAMS));
                window = window.min(THROTTLED_WINDOW);
            }
            let ours = settings::write(&[
                // Some clients read this as a signed number.
                (settings::MAX_CONCURRENT_STREAMS, streams.min(window::BYTES_MAX)),
                (settings::INITIAL_WINDOW_SIZE, window),
            ]);
            write_control_frame(&mut self.output, frame::SETTINGS, 0, &ours);
            self.unacknowledged_settings = self.unacknowledged_settings.saturating_add(1);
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

    /// Consumed bytes of a stream from which its window is updated.
    pub(super) fn stream_update_bytes(&self) -> u32 {
        match self.backpressure {
            Backpressure::Off => self.limits.stream_window / 2,
            _ => self.limits.stream_window.min(THROTTLED_WINDOW) / 2,
        }
    }

    /// Whether the client has acknowledged the smaller windows of its streams.
    pub(super) fn has_small_windows(&self) -> bool {
        self.backpressure != Backpressure::Off && self.unacknowledged_settings == 0
    }

    /// Returns the connection's capacity for all unread data, if the streams' windows limit it.
    pub(super) fn release_unread(&mut self) {
        if self.has_small_windows() {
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
