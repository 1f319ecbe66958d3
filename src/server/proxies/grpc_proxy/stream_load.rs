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
/// Bytes that a watch may still get while it leaves. They cover a compaction during the move.
const LEAVING_BYTES_MAX: Knob<usize> = Knob::new(64 << 10, 100..=4_000);

/// What becomes of a watch after a response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Stay,
    /// It must be reopened on its own stream, and gets responses meanwhile.
    Leave,
    /// It must get no more responses from this stream.
    Cancel,
}

#[derive(Default)]
pub(crate) struct StreamLoad {
    period_end: Option<Instant>,
    stream_bytes: usize,
    /// The bytes of each watch in this period.
    watch_bytes: BTreeMap<i64, usize>,
    /// The bytes of each watch since it was told to leave.
    leaving_bytes: BTreeMap<i64, usize>,
}

impl StreamLoad {
    /// Counts a response with events.
    pub(crate) fn count(&mut self, watch_id: i64, bytes: usize, now: Instant) -> Verdict {
        if self.period_end.is_none_or(|end| now >= end) {
            self.period_end = Some(now + PERIOD);
            self.stream_bytes = 0;
            self.watch_bytes.clear();
        }
        self.stream_bytes += bytes;

        if let Some(leaving_bytes) = self.leaving_bytes.get_mut(&watch_id) {
            *leaving_bytes += bytes;
            let is_over = *leaving_bytes > LEAVING_BYTES_MAX.get();
            return if is_over { Verdict::Cancel } else { Verdict::Leave };
        }

        let watch_bytes = self.watch_bytes.entry(watch_id).or_default();
        *watch_bytes += bytes;
        if self.stream_bytes <= STREAM_BYTES_MAX.get() || *watch_bytes <= WATCH_BYTES_MAX.get() {
            return Verdict::Stay;
        }

        self.leaving_bytes.insert(watch_id, 0);
        Verdict::Leave
    }

    pub(crate) fn remove(&mut self, watch_id: i64) {
        self.watch_bytes.remove(&watch_id);
        self.leaving_bytes.remove(&watch_id);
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

        assert_eq!(load.count(1, 40_000, start), Verdict::Stay);
        assert_eq!(load.count(1, 40_000, later), Verdict::Stay);
        assert_eq!(load.count(2, 40_000, later), Verdict::Leave);
        assert_eq!(load.count(3, 100, later), Verdict::Stay);

        assert_eq!(load.count(2, 40_000, later), Verdict::Leave);
        assert_eq!(load.count(2, 40_000, later + PERIOD), Verdict::Cancel);
    }
}
