//! Decides whether this member is out of space, which may raise NOSPACE.
//!
//! A write is durable once it is in the WAL, whose space is preallocated. So a full disk does not
//! stop a member at once: what the store cannot write stays in memory. The member is out of space
//! when the WAL or that memory is about to run out.

use crate::log::Log;
use crate::state::State;
use crate::turn::Turn;
use crate::{Reader, Time};

/// The fraction of a WAL segment that stays for the alarm's own entry, the writes that are in
/// flight until it is applied, and an operator's deletions: 8 MB.
const RESERVE_DIVISOR: u64 = 8;
/// Time for which a measurement of the free space counts. The server measures every 2 s.
const MEASUREMENT_VALID_MS: u64 = 5_000;

#[derive(Debug, Default, norn_words::Codec)]
pub(crate) struct SpaceMonitor {
    measurement: Option<Measurement>,
    is_out: bool,
}

#[derive(Clone, Copy, Debug, norn_words::Codec)]
struct Measurement {
    at: Time,
    /// Bytes that were free or preallocated.
    usable: u64,
    store_bytes: u64,
}

impl SpaceMonitor {
    pub(crate) fn on_free_space<R: Reader>(
        &mut self,
        now: Time,
        log: &Log,
        state: &State<R>,
        free: u64,
    ) {
        let usable = free.saturating_add(log.wal.preallocated_bytes());
        let store_bytes = state.backend.log.size_on_disk();
        self.measurement = Some(Measurement { at: now, usable, store_bytes });
    }

    pub(crate) fn is_out(&self) -> bool {
        self.is_out
    }

    /// `lacks_space`: a required write has just failed. Returns whether the member has run out of
    /// space since the last call.
    pub(crate) fn update<R: Reader>(
        &mut self,
        turn: &Turn,
        log: &Log,
        state: &State<R>,
        lacks_space: bool,
    ) -> bool {
        let reserve = turn.config.wal_segment_bytes / RESERVE_DIVISOR;
        let has_reserve = log.wal.preallocated_bytes() >= reserve;
        let is_out = if lacks_space {
            // At its limit nothing is applied any more, not even the alarm.
            let unwritten_max = turn.config.limits.unwritten_bytes / 4 * 3;
            !has_reserve
                || log.work.wal_waits_for_space()
                || state.backend.unwritten_bytes() >= unwritten_max
        } else {
            // The next write that fails may be the WAL's, and no alarm could follow it.
            !has_reserve && self.usable_bytes(turn, state).is_some_and(|bytes| bytes < reserve)
        };
        !std::mem::replace(&mut self.is_out, is_out) && is_out
    }

    fn usable_bytes<R: Reader>(&self, turn: &Turn, state: &State<R>) -> Option<u64> {
        let last = self.measurement.filter(|it| turn.now.since(it.at) < MEASUREMENT_VALID_MS)?;
        // Whatever the store has gained since, the WAL has too.
        let growth = state.backend.log.size_on_disk().saturating_sub(last.store_bytes);
        Some(last.usable.saturating_sub(2 * growth))
    }
}
