//! Keeps a long replay from delaying the other watchers of its stream.
//!
//! A stream's responses are sent in order, so a new event waits for all history that is queued. A
//! replay therefore queues only a limited number of bytes, called a quantum, and the next only when
//! the client has reached it. The steps also alternate between the oldest cursor and the newest
//! group of cursors, so that a short replay does not wait for the end of a long one.
//!
//! A compaction must not cancel a replay only because it was paced. So it gets a [`Grace`].

use serde::{Deserialize, Serialize};

use crate::Time;

/// The largest quantum of a stream with a synced watcher. Sending two quanta takes a third of a
/// second at 50 Mbit/s.
const LIVE_QUANTUM_BYTES: usize = 1 << 20;
/// Any other quantum is this fraction of what the stream may hold, so that a compaction rarely
/// overtakes the replay, and a watcher that is created later does not wait for a full stream.
const QUANTUM_DIVISOR: usize = 8;
/// Cursors that are closer than this many revisions form a group, which is fed oldest first.
pub(super) const GROUP_GAP_REVISIONS: i64 = 16;
/// Maximum number of catch-up steps in a [`Grace`]. They send at least 16 MiB, and delay the
/// compaction by milliseconds.
const GRACE_STEPS_MAX: usize = 64;

/// Lets a stream fill itself from history that is compacted, but not removed yet. The grace ends
/// when the stream is full, but not while a pause of the server excuses its lag.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Grace {
    /// The compacted revision before the grace began.
    pub(super) compacted: i64,
    pub(super) steps_left: usize,
    pub(super) excused_until: Time,
}

impl Grace {
    pub(super) fn new(compacted: i64, excused_until: Time) -> Grace {
        Grace { compacted, steps_left: GRACE_STEPS_MAX, excused_until }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ReplayPacer {
    /// Bytes of history that were sent in this quantum.
    bytes: usize,
    /// Responses that the client must consume before the next quantum.
    responses_ahead: usize,
    pub(super) prefers_newest: bool,
}

/// The bytes of history that a stream may queue before its replay pauses.
pub(super) fn quantum_bytes(stream_bytes_max: usize, has_synced_watcher: bool) -> usize {
    let bytes = (stream_bytes_max / QUANTUM_DIVISOR).max(1);
    if has_synced_watcher { bytes.min(LIVE_QUANTUM_BYTES) } else { bytes }
}

impl ReplayPacer {
    pub(super) fn is_paused(&self) -> bool {
        self.responses_ahead > 0
    }

    /// Counts the history that a step has sent. After a full quantum, the replay pauses until the
    /// client has consumed the `in_flight` responses that preceded the step.
    pub(super) fn record_step(&mut self, bytes: usize, in_flight: usize, quantum: usize) {
        self.bytes += bytes;
        if self.bytes >= quantum {
            self.bytes = 0;
            self.responses_ahead = in_flight;
        }
    }

    pub(super) fn record_consumed(&mut self, count: usize) {
        self.responses_ahead = self.responses_ahead.saturating_sub(count);
    }
}
