//! Grows the receive windows with the bandwidth-delay product.
//!
//! The bytes that arrive between a PING and its acknowledgement were in flight during one round
//! trip. If they are a large part of the window, it is the window that limits the client.

use super::{Backpressure, Connection, write_control_frame, write_window_update};
use crate::{frame, settings};

/// Payload of the PING that measures a round trip.
pub(super) const SAMPLE_PING: [u8; 8] = *b"sampling";
/// Upper limits of the windows. Half of the first is in flight at least: 80 MB/s at a round-trip
/// time of 200 ms. The second holds two of the largest requests.
const CONNECTION_WINDOW_MAX: u32 = 32 << 20;
const STREAM_WINDOW_MAX: u32 = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct WindowGrowth {
    window_max: u32,
    /// Whether a PING is in flight.
    is_sampling: bool,
    /// Bytes received since that PING, or else since the last acknowledgement.
    bytes: u32,
}

impl Connection {
    /// Lets the connection's window grow up to this size while it is not throttled. The windows of
    /// streams follow. By default none grows.
    pub fn allow_window(&mut self, bytes: usize) {
        self.growth.window_max = bytes.min(CONNECTION_WINDOW_MAX as usize) as u32;
    }

    fn may_grow(&self) -> bool {
        self.limits.connection_window < self.growth.window_max
            && self.backpressure == Backpressure::Off
    }

    pub(super) fn sample_data(&mut self, bytes: u32) {
        self.growth.bytes = self.growth.bytes.saturating_add(bytes);
        let is_due = self.growth.bytes >= self.limits.connection_window / 2;
        if is_due && !self.growth.is_sampling && self.may_grow() {
            self.growth.is_sampling = true;
            self.growth.bytes = 0;
            write_control_frame(&mut self.output, frame::PING, 0, &SAMPLE_PING);
        }
    }

    pub(super) fn finish_sample(&mut self) {
        let sample = self.growth.bytes;
        let before = self.limits.connection_window;
        let was_sampling = std::mem::take(&mut self.growth.is_sampling);
        if !was_sampling || sample < before / 4 || !self.may_grow() {
            self.growth.bytes = 0;
            return;
        }

        let window = sample.saturating_mul(4).max(2 * before).min(self.growth.window_max);
        self.limits.connection_window = window;
        self.recv_window.grow(window - before);
        write_window_update(&mut self.output, 0, window - before);

        if let more @ 1.. = window.min(STREAM_WINDOW_MAX).saturating_sub(self.limits.stream_window)
        {
            self.limits.stream_window += more;
            for stream in self.streams.values_mut() {
                stream.receiving.grow(more);
            }
            self.send_setting(settings::INITIAL_WINDOW_SIZE, self.limits.stream_window);
        }
    }
}
