//! Measures this member's disk: whether it is full, stalled or slow.
//!
//! The node never waits for its disk, so a member keeps exchanging heartbeats whatever the disk
//! does. Slow is relative to the quorum, so a cluster that is slow as a whole is healthy. A stall
//! is judged by the member's own writes, because nothing may commit without it. It is counted in
//! ticks, so that a pause of the whole process does not count.

use norn_raft::{Index, RawNode};
use norn_storage::BatchId;
use serde::{Deserialize, Serialize};

use crate::Time;
use crate::log::{Log, writes};
use crate::turn::Turn;

/// Time after which the spare WAL segment is preallocated again, which shows whether the disk is
/// still full. Each attempt takes the remaining space for a moment, so the pause grows with the
/// time for which the disk has been full.
const SPACE_RETRY_MS_MIN: u64 = 2 * writes::RETRY_MS;
const SPACE_RETRY_MS_MAX: u64 = 10_000;
const SPACE_RETRY_DIVISOR: u64 = 4;
/// Election timeouts from which a background write counts as a stall. No client waits for one, and
/// it may sync tens of megabytes.
const BULK_STALL_TIMEOUTS: u32 = 5;
/// Ticks within which the leader learns of a follower's stall that began together with its own: one
/// for the phase of their ticks, and two for a heartbeat and its response.
const REPORT_DELAY_TICKS: u32 = 3;
/// Election timeouts after which a WAL write has outlasted the timeout of its requests, so that the
/// disk is of no use even if the write returns.
const REQUEST_TIMEOUTS: u32 = 7;
/// Election timeouts between two log lines about one stall.
const LOG_EVERY_TIMEOUTS: u32 = 10;
/// A write is slow if it takes this many times as long as the other members need to commit the
/// entry, plus half a heartbeat interval. Equal disks differ by a factor of two at most, when one
/// of them must first finish the previous write.
const SLOW_FACTOR: u64 = 4;
/// The disk is slow if this many writes in a row are slow, and take this many election timeouts.
const SLOW_WRITES_MIN: u32 = 3;
const SLOW_FOR_TIMEOUTS: u64 = 2;
/// Election timeouts without a write after which the slow ones are forgotten.
const SLOW_EXPIRY_TIMEOUTS: u64 = 3;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct DiskMonitor {
    /// Since when the disk is full, and when the spare WAL segment is preallocated again.
    full: Option<(Time, Time)>,
    /// When a write last failed for lack of space that no optional file was to blame for.
    no_space_at: Option<Time>,
    /// Whether the WAL has waited for space ever since `no_space_at`, as of the last tick.
    is_wal_waiting: bool,
    wal: WriteTimer,
    /// Until when a WAL write that was too slow for an election is remembered.
    slow_write_until: Time,
    bulk: WriteTimer,
    /// The ticks of `bulk` once they count as a stall, and 0 before.
    bulk_stall_ticks: u32,
    /// The applied index at the last tick, and for how many ticks it has waited for the disk.
    applied: Index,
    blocked_ticks: u32,
    last_index: Index,
    timed: Option<TimedWrite>,
    slow_writes: SlowWrites,
}

/// The entry whose write is being timed.
#[derive(Debug, Serialize, Deserialize)]
struct TimedWrite {
    index: Index,
    appended_at: Time,
    committed_at: Option<Time>,
}

/// The current run of slow writes.
#[derive(Debug, Default, Serialize, Deserialize)]
struct SlowWrites {
    count: u32,
    /// Their total duration.
    took_ms: u64,
    last_ended_at: Time,
}

/// The batch of a queue that was in flight at the last tick, and for how many ticks it has been.
#[derive(Debug, Default, Serialize, Deserialize)]
struct WriteTimer {
    batch: Option<BatchId>,
    ticks: u32,
}

impl WriteTimer {
    fn tick(&mut self, batch: Option<BatchId>) {
        let is_same = batch.is_some() && batch == self.batch;
        *self = WriteTimer { batch, ticks: if is_same { self.ticks.saturating_add(1) } else { 0 } };
    }
}

impl DiskMonitor {
    pub(crate) fn on_no_space(&mut self, turn: &Turn) {
        self.defer_spare(turn, SPACE_RETRY_MS_MIN);
        self.no_space_at = Some(turn.now);
        self.is_wal_waiting = true;
    }

    /// Records that a write has failed, and that its retry gets the space of the spare WAL segment.
    /// This makes `is_full` true, but does not affect `lacks_space`.
    pub(crate) fn on_spare_released(&mut self, turn: &Turn) {
        self.defer_spare(turn, SPACE_RETRY_MS_MIN);
    }

    /// Records that an export or the garbage collector has filled the disk with a temporary copy.
    /// This makes `is_full` true, and postpones the spare WAL segment for the longest pause. It
    /// does not affect `lacks_space`, which is about required writes: the copy's space will be
    /// freed.
    pub(crate) fn on_no_space_for_copy(&mut self, turn: &Turn) {
        self.defer_spare(turn, SPACE_RETRY_MS_MAX);
    }

    /// Marks the disk as full, and postpones the preallocation of the spare WAL segment by at least
    /// `ms_min`. The longer the disk has been full, the longer the pause.
    fn defer_spare(&mut self, turn: &Turn, ms_min: u64) {
        let now = turn.now;
        let (since, retry_at) = match self.full {
            Some(full) if self.is_full(turn) => full,
            _ => (now, now),
        };

        let backoff_ms = (now.since(since) / SPACE_RETRY_DIVISOR).clamp(ms_min, SPACE_RETRY_MS_MAX);
        self.full = Some((since, retry_at.max(now + backoff_ms)));
    }

    pub(crate) fn on_space_freed(&mut self) {
        self.full = None;
        self.no_space_at = None;
        self.is_wal_waiting = false;
    }

    /// Whether the disk was full so recently that no optional file, such as the spare WAL segment,
    /// may be created.
    pub(crate) fn is_low_on_space(&self, turn: &Turn) -> bool {
        self.full.is_some_and(|(_, retry_at)| turn.now < retry_at)
    }

    /// Whether any write, even of an optional file, has recently found the disk full. That lasts
    /// until the next attempt to preallocate the spare WAL segment has had time to fail.
    pub(super) fn is_full(&self, turn: &Turn) -> bool {
        self.full.is_some_and(|(_, retry_at)| turn.now < retry_at + turn.config.election_ms())
    }

    /// Whether a required write has recently failed for lack of space, and no optional file could
    /// be given up to make room. This stays true while the write is being retried.
    pub(crate) fn lacks_space(&self, turn: &Turn) -> bool {
        // A retry can take any time to fail. If the member served clients meanwhile, it would
        // accept writes that it cannot apply, and that they cannot retry elsewhere.
        if self.is_wal_waiting {
            return true;
        }

        let window_ms = writes::RETRY_MS + 3 * turn.config.tick_ms;
        self.no_space_at.is_some_and(|failed_at| turn.now.since(failed_at) < window_ms)
    }

    /// Whether the disk has made no progress for an election timeout. That is at least two ticks,
    /// because a healthy write may span one.
    pub(super) fn is_stalled(&self, turn: &Turn) -> bool {
        self.stall_ticks() >= turn.config.election_ticks.max(2)
    }

    /// Whether a leader acts on its stall. Unless the others have committed without it, it first
    /// waits for their reports: they may share its storage.
    pub(super) fn is_stalled_as_leader(&self, turn: &Turn) -> bool {
        let timeout = turn.config.election_ticks.max(2);
        self.blocked_ticks >= timeout || self.stall_ticks() >= timeout + REPORT_DELAY_TICKS
    }

    pub(super) fn has_timed_out(&self, turn: &Turn) -> bool {
        self.wal.ticks >= turn.config.election_ticks.saturating_mul(REQUEST_TIMEOUTS)
    }

    /// Whether a recent WAL write was too slow for an election, which takes two writes in a row:
    /// the candidate's, and then a voter's.
    pub(super) fn has_slow_writes(&self, turn: &Turn) -> bool {
        turn.now < self.slow_write_until
    }

    /// Whether the member could not persist a vote now.
    pub(super) fn is_blocked(&self, turn: &Turn) -> bool {
        self.blocked_ticks > 1 || self.wal.ticks >= turn.config.election_ticks.max(2)
    }

    pub(super) fn is_slow(&self, turn: &Turn) -> bool {
        let SlowWrites { count, took_ms, .. } = self.slow_writes;
        let timeout_ms = turn.config.election_ms();
        count >= SLOW_WRITES_MIN && took_ms >= SLOW_FOR_TIMEOUTS * timeout_ms
    }

    /// Ticks for which committed entries have waited for the disk, without any progress. One tick
    /// means nothing: on a busy member an entry often waits across a tick.
    pub(crate) fn blocked_ticks(&self) -> u32 {
        self.blocked_ticks
    }

    /// Ticks for which the disk has made no progress, even if no other disk has.
    pub(crate) fn stall_ticks(&self) -> u32 {
        self.wal.ticks.max(self.bulk_stall_ticks).max(self.blocked_ticks)
    }

    /// Counts the ticks for which writes and committed entries have waited for the disk, forgets
    /// old slow writes, and logs a stall.
    pub(super) fn tick(&mut self, turn: &mut Turn, log: &Log, applied: Index) {
        let before = self.stall_ticks();

        self.is_wal_waiting &= log.work.wal_waits_for_space();
        self.wal.tick(log.work.log_batch());
        self.bulk.tick(log.work.bulk_batch());
        let bulk_min = turn.config.election_ticks.saturating_mul(BULK_STALL_TIMEOUTS);
        self.bulk_stall_ticks = if self.bulk.ticks >= bulk_min { self.bulk.ticks } else { 0 };

        // Applying is blocked if it has made no progress on committed entries while a write is in
        // flight or waits for space.
        let is_blocked = applied == self.applied
            && applied < log.raft.committed()
            && log.work.install.is_none()
            && !log.work.is_idle();
        self.blocked_ticks = if is_blocked { self.blocked_ticks.saturating_add(1) } else { 0 };
        self.applied = applied;

        let expiry_ms = SLOW_EXPIRY_TIMEOUTS * turn.config.election_ms();
        if self.wal.ticks >= (turn.config.election_ticks / 2).max(2) {
            self.slow_write_until = turn.now + expiry_ms;
        }
        if self.timed.is_none() && turn.now.since(self.slow_writes.last_ended_at) > expiry_ms {
            self.slow_writes = SlowWrites::default();
        }

        self.log_stall(turn, before);
    }

    /// Logs a stall when it reaches an election timeout, at intervals after that, and at its end.
    /// `ticks_before` is the length of the stall at the previous tick.
    fn log_stall(&self, turn: &mut Turn, ticks_before: u32) {
        let ticks = self.stall_ticks();
        let timeout = turn.config.election_ticks.max(1);
        let took = |ticks: u32| ("took", format!("{}ms", u64::from(ticks) * turn.config.tick_ms));
        let interval = timeout.saturating_mul(LOG_EVERY_TIMEOUTS);

        let is_due = |late: u32| ticks_before < timeout || late.is_multiple_of(interval);
        if ticks.checked_sub(timeout).is_some_and(is_due) {
            let config = &turn.config;
            let dir = if self.wal.ticks > 0 { &config.wal_dir } else { &config.rev_dir };
            let fields = vec![took(ticks), ("dir", dir.to_string())];
            turn.warn("disk is stalled: a write or fdatasync has not returned", fields);
        } else if ticks_before >= timeout && ticks < timeout {
            let fields = vec![took(ticks_before)];
            turn.info("disk stall has ended", fields);
        }
    }

    /// Times the writes of entries, one at a time. Called at the end of every turn.
    pub(crate) fn time_writes(&mut self, turn: &Turn, raft: &RawNode) {
        // Stop timing the entry if a new leader has truncated it.
        self.timed.take_if(|timed| timed.index > raft.last_index());
        if let Some(timed) = &mut self.timed
            && timed.index <= raft.committed()
        {
            timed.committed_at.get_or_insert(turn.now);
        }

        // Once the entry is durable here, compare the write with the time that the quorum took.
        if let Some(timed) = self.timed.take_if(|timed| timed.index < raft.first_unstable()) {
            let own_ms = turn.now.since(timed.appended_at);
            let quorum_ms = timed.committed_at.unwrap_or(turn.now).since(timed.appended_at);
            let is_slow = own_ms > SLOW_FACTOR * quorum_ms + turn.config.tick_ms / 2;

            self.slow_writes = if is_slow {
                SlowWrites {
                    count: self.slow_writes.count.saturating_add(1),
                    took_ms: self.slow_writes.took_ms + own_ms,
                    last_ended_at: turn.now,
                }
            } else {
                SlowWrites::default()
            };
        }

        // Time the newest entry next, if this turn has appended it.
        let index = raft.last_index();
        if self.last_index < index && self.timed.is_none() {
            self.timed = Some(TimedWrite { index, appended_at: turn.now, committed_at: None });
        }
        self.last_index = index;
    }
}
