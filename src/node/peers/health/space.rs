//! Decides whether this member is out of space, which may raise NOSPACE.
//!
//! A write is durable once it is in the WAL, whose space is preallocated. So a full disk does not
//! stop a member at once: what the store cannot write stays in memory. The member is out of space
//! when that memory is about to run out, or the space that is free or preallocated. The unwritten
//! data counts against that space: no deletion frees anything before it is written.
//!
//! A file system that copies on write needs new space for every write, even to delete a file. There
//! only the free space counts, and a whole WAL segment of it is kept in reserve.

use serde::{Deserialize, Serialize};

use crate::Time;
use crate::log::Log;
use crate::state::State;
use crate::turn::Turn;

/// The fraction of a WAL segment that stays for the alarm's own entry, the writes that are in
/// flight until it is applied, and an operator's deletions: 8 MB.
const RESERVE_DIVISOR: u64 = 8;
/// Time for which a measurement of the free space counts. The server measures every 2 s.
const MEASUREMENT_VALID_MS: u64 = 5_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SpaceMonitor {
    measurement: Option<Measurement>,
    is_out: bool,
    is_low: bool,
    pub(crate) copies_on_write: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Measurement {
    taken_at: Time,
    /// Bytes that were free or preallocated, and not needed for unwritten data.
    usable: u64,
    store_bytes: u64,
}

impl SpaceMonitor {
    /// Records a measurement of `free` bytes, on which the next estimates are based.
    pub(crate) fn on_free_space(&mut self, turn: &Turn, log: &Log, state: &State, free: u64) {
        // The space of a file that awaits its removal is neither free nor preallocated, so this
        // measurement would be too low. The previous one stays valid instead.
        if log.work.is_removing() {
            if let Some(last) = &mut self.measurement {
                last.taken_at = turn.now;
            }
            return;
        }

        let usable = match self.copies_on_write {
            true => free.saturating_sub(turn.config.wal_segment_bytes),
            false => free.saturating_add(log.wal.preallocated_bytes()),
        };
        let usable = usable.saturating_sub(state.backend.unwritten_bytes() as u64);
        let store_bytes = state.backend.log.size_in_use();
        self.measurement = Some(Measurement { taken_at: turn.now, usable, store_bytes });
    }

    pub(crate) fn is_out(&self) -> bool {
        self.is_out
    }

    /// Whether less than one WAL segment is left. etcd would exit when it needs the next.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low
    }

    /// Updates the estimate. `lacks_space` is true if a required write has just failed. Returns
    /// whether the member has run out of space since the last call.
    pub(crate) fn update(
        &mut self,
        turn: &Turn,
        log: &Log,
        state: &State,
        lacks_space: bool,
    ) -> bool {
        // A snapshot is about to replace the store, so the store's growth no longer shows how much
        // was written since the measurement.
        if log.work.install.is_some() {
            self.measurement = None;
        }

        let reserve = turn.config.wal_segment_bytes / RESERVE_DIVISOR;
        // A write that fails is found too late for the alarm's entry, so the space is estimated.
        // The margin keeps a spare segment that is being preallocated from ending the alarm.
        // Without a measurement, the space counts as unlimited.
        let usable = self.usable_bytes(turn, state).unwrap_or(u64::MAX);
        let is_below = |limit, was_below| usable < limit + if was_below { reserve } else { 0 };
        // After a restart, only the alarm shows that the member was out of space.
        let is_used_up = is_below(reserve, self.is_out || state.alarms.has_no_space());
        self.is_low = is_below(turn.config.wal_segment_bytes, self.is_low);

        // Another process may have taken the space since the measurement. So a failed write also
        // counts if the memory or the WAL's preallocated space is nearly used up.
        let is_at_limit = || {
            let unwritten = state.backend.unwritten_bytes();
            // Act at three quarters of the limit: at the limit nothing is applied, not even the
            // alarm.
            unwritten >= turn.config.limits.unwritten_bytes / 4 * 3
                || self.copies_on_write
                || log.wal.preallocated_bytes() < reserve + unwritten as u64
                || log.work.wal_waits_for_space()
        };
        let was_out = self.is_out;
        self.is_out = is_used_up || (lacks_space && is_at_limit());

        self.is_out && !was_out
    }

    /// Estimates the usable bytes from the last measurement. `None` if there is no recent one.
    fn usable_bytes(&self, turn: &Turn, state: &State) -> Option<u64> {
        let last = self.measurement?;
        if turn.now.since(last.taken_at) >= MEASUREMENT_VALID_MS {
            return None;
        }

        // The store's growth counts twice, because the same data was also written to the WAL.
        let growth = state.backend.log.size_in_use().saturating_sub(last.store_bytes);
        Some(last.usable.saturating_sub(2 * growth))
    }
}
