//! Pacing of background work. It runs in steps, with a pause after each while clients are active,
//! so that it takes only a small share of the thread and the disk.

use crate::Time;
use crate::turn::Turn;

/// Paces one background task.
#[derive(Clone, Copy, Debug, Default, norn_words::Codec)]
pub(crate) struct Pacer {
    /// When the last step ran.
    stepped_at: Time,
}

impl Pacer {
    pub(crate) fn record_step(&mut self, now: Time) {
        self.stepped_at = now;
    }

    /// When the next step may run.
    pub(crate) fn due(self, turn: &Turn, pause_ms: u64) -> Time {
        let pause_ms = if turn.has_recent_requests() { pause_ms } else { 0 };
        (self.stepped_at + pause_ms).max(turn.now)
    }

    /// Like [`Pacer::due`], for a snapshot that someone waits for. The pause is proportional to the
    /// load: a request waits for at most one step in any case, so pauses only protect throughput.
    pub(crate) fn due_by_load(self, turn: &Turn, pause_ms: u64) -> Time {
        (self.stepped_at + turn.request_rate.scale(turn.now, pause_ms)).max(turn.now)
    }
}
