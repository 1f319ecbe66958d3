//! The window of in-flight appends to one follower.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::types::Index;

/// Appends sent and not acknowledged, oldest first, bounded by count and by payload bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inflights {
    /// Last index and payload bytes of each append.
    window: VecDeque<(Index, u64)>,
    bytes: u64,
    count_max: usize,
    /// The limit of `bytes`, or 0 for no limit. The last append may exceed it, or a large entry
    /// could never be sent.
    bytes_max: u64,
}

impl Inflights {
    /// Creates an empty window. A `bytes_max` of 0 means no byte limit.
    pub fn new(count_max: usize, bytes_max: u64) -> Inflights {
        Inflights { window: VecDeque::new(), bytes: 0, count_max, bytes_max }
    }

    /// Number of appends in flight.
    pub fn count(&self) -> usize {
        self.window.len()
    }

    /// Payload bytes of all appends in the window.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether either limit is reached, so that no more entries may be sent.
    pub fn is_full(&self) -> bool {
        self.window.len() >= self.count_max || (self.bytes_max != 0 && self.bytes >= self.bytes_max)
    }

    /// Records an append that ends at `last` and has `bytes` of payload.
    ///
    /// # Panics
    /// If the window is full: the sender must check first.
    pub(crate) fn add(&mut self, last: Index, bytes: u64) {
        assert!(!self.is_full(), "append up to {last} exceeds a full window of {}", self.count());
        let before = self.window.back().map(|(before, _)| *before);
        assert!(before < Some(last), "an append up to {last} follows one up to {before:?}");

        self.window.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Frees every append that ends at or before `acked`.
    pub(crate) fn free_to(&mut self, acked: Index) {
        while let Some(&(last, bytes)) = self.window.front() {
            if last > acked {
                break;
            }
            self.bytes -= bytes;
            self.window.pop_front();
        }

        let bytes = self.bytes;
        assert!(bytes == 0 || !self.window.is_empty(), "{bytes} bytes of no append");
    }

    /// Clears the window and its byte count.
    pub(crate) fn reset(&mut self) {
        self.window.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_and_reset_free_inflight_bytes() {
        let mut window = Inflights::new(3, 10);
        window.add(Index(1), 4);
        window.add(Index(2), 7);
        assert!(window.is_full());

        window.free_to(Index(1));
        assert!(!window.is_full());
        window.add(Index(3), 3);
        assert!(window.is_full());

        window.reset();
        for i in 4..6 {
            window.add(Index(i), 1);
            assert!(!window.is_full());
        }
        window.add(Index(6), 1);
        assert!(window.is_full(), "count");
        assert_eq!(window.count(), 3);
    }

    #[test]
    fn a_single_append_may_exceed_the_byte_limit() {
        let mut window = Inflights::new(3, 10);
        window.add(Index(1), 1000);
        assert!(window.is_full());

        window.free_to(Index(1));
        assert!(!window.is_full());
    }
}
