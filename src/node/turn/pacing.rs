//! Pacing of background work. It runs in steps, with a pause after each while clients are active,
//! so that it takes only a small share of the thread and the disk.

use serde::{Deserialize, Serialize};

use crate::Time;
use crate::turn::Turn;

/// The longest pause after a long turn. No step takes this long, unless the process was suspended
/// or the disk has stalled.
const PAUSE_AFTER_TURN_MS_MAX: u64 = 100;

/// Paces one background task.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Pacer {
    /// When the last step ran.
    stepped_at: Time,
    /// Until when the thread belongs to the clients, after a step that took long.
    paused_until: Time,
}

impl Pacer {
    pub(crate) fn record_step(&mut self, now: Time) {
        self.stepped_at = now;
    }

    /// Records how long a turn has taken. If it had a step, the clients get as much time before the
    /// next one. Otherwise a step that outlasts its pause would be part of every turn.
    pub(crate) fn record_turn(&mut self, began: Time, took_ms: u64) {
        if self.stepped_at == began {
            let ended = began + took_ms;
            self.paused_until = ended + took_ms.min(PAUSE_AFTER_TURN_MS_MAX);
        }
    }

    /// When the next step may run. `pause_ms` counts from the start of the last step.
    pub(crate) fn due(self, turn: &Turn, pause_ms: u64) -> Time {
        if !turn.has_recent_requests() {
            return turn.now;
        }

        (self.stepped_at + pause_ms).max(self.paused_until).max(turn.now)
    }

    /// Like [`Pacer::due`], for a snapshot that someone waits for. The pause is proportional to the
    /// load: a request waits for at most one step in any case, so pauses only protect throughput.
    pub(crate) fn due_by_load(self, turn: &Turn, pause_ms: u64) -> Time {
        (self.stepped_at + turn.request_rate.scale(turn.now, pause_ms)).max(turn.now)
    }
}
