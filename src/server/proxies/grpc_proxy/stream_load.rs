//! Finds the watches that are too busy to share a stream to a member.
//!
//! A member sends the responses of a stream in order, so on a slow link each one delays all that
//! follow. The member takes turns between streams.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_knobs::Knob;

use crate::platform::runtime::time::Instant;

/// Time for which bytes are counted.
const PERIOD: Duration = Duration::from_secs(1);
/// Bytes in a period from which a stream is busy.
const STREAM_BYTES_MAX: Knob<usize> = Knob::new(64 << 10, 100..=4_000);
/// Bytes in a period from which a watch leaves a busy stream. For fewer, a move would cost more
/// than the events do.
const WATCH_BYTES_MAX: Knob<usize> = Knob::new(4 << 10, 10..=400);

#[derive(Default)]
pub(crate) struct StreamLoad {
    period_end: Option<Instant>,
    stream_bytes: usize,
    /// The bytes of each watch in this period.
    watch_bytes: BTreeMap<i64, usize>,
}

impl StreamLoad {
    /// Counts a response with events, and returns whether its watch is busy.
    pub(crate) fn count(&mut self, watch_id: i64, bytes: usize, now: Instant) -> bool {
        if self.period_end.is_none_or(|end| now >= end) {
            self.period_end = Some(now + PERIOD);
            self.stream_bytes = 0;
            self.watch_bytes.clear();
        }
        self.stream_bytes += bytes;

        let watch_bytes = self.watch_bytes.entry(watch_id).or_default();
        *watch_bytes += bytes;

        self.stream_bytes > STREAM_BYTES_MAX.get() && *watch_bytes > WATCH_BYTES_MAX.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_watches_that_make_a_stream_busy_leave_it() {
        let mut load = StreamLoad::default();
        let start = Instant::now();
        let later = start + PERIOD;

        assert!(!load.count(1, 40_000, start));
        assert!(!load.count(1, 40_000, later));
        assert!(load.count(2, 40_000, later));
        assert!(!load.count(3, 100, later));
        assert!(!load.count(2, 40_000, later + PERIOD));
    }
}
