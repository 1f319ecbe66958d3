//! Detects a stalled disk: one that neither completes nor fails a write.
//!
//! The node's thread never waits for the disk, so a leader with such a disk keeps sending
//! heartbeats, and its followers commit without it. But it applies nothing, and so serves nothing:
//! above all no lease renewals. It must notice that by itself, and transfer the leadership.
//!
//! Time is counted in ticks, so that a pause of the whole process does not count.

use std::cmp::Reverse;

use norn_raft::{Index, NodeId, RawNode};
use norn_storage::BatchId;

use crate::failover::{Failover, Reason};
use crate::liveness::PeerLiveness;
use crate::log::Log;
use crate::turn::Turn;

/// Election timeouts between two attempts to transfer the leadership. Raft gives an attempt up
/// after one, and takes no proposals until then.
const TRANSFER_RETRY_TIMEOUTS: u32 = 3;
/// Election timeouts after which requests are rejected instead of queued. Shorter stalls are common
/// with network disks, and end before a client's deadline.
const REJECT_AFTER_TIMEOUTS: u32 = 3;
/// Election timeouts between two log lines about one stall.
const LOG_EVERY_TIMEOUTS: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    /// The WAL write that was in flight at the last tick, and for how many ticks it has been.
    write: Option<BatchId>,
    write_ticks: u32,
    /// The applied index at the last tick, and the ticks for which committed entries have waited
    /// without any progress. They are durable on a quorum, so other disks are ahead of this one.
    applied: Index,
    apply_ticks: u32,
}

impl StallDetector {
    /// Counts a tick, logs a stall, and transfers the leadership if it lasts.
    pub(crate) fn tick(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        contact: &PeerLiveness,
        failover: &mut Failover,
        applied: Index,
    ) {
        let timeout = turn.config.election_ticks.max(1);
        let before = self.ticks();
        let write = log.work.log_batch();
        let is_same_write = write.is_some() && write == self.write;
        self.write_ticks = if is_same_write { self.write_ticks.saturating_add(1) } else { 0 };
        let is_waiting = applied == self.applied
            && applied < log.raft.committed()
            && log.work.install.is_none()
            && log.work.in_flight().next().is_some();
        self.apply_ticks = if is_waiting { self.apply_ticks.saturating_add(1) } else { 0 };
        (self.write, self.applied) = (write, applied);

        let is_due = |ticks: u32, every: u32| {
            ticks
                .checked_sub(timeout)
                .is_some_and(|late| late.is_multiple_of(timeout.saturating_mul(every)))
        };
        let took = |ticks: u32| ("took", format!("{}ms", u64::from(ticks) * turn.config.tick_ms));
        if is_due(self.ticks(), LOG_EVERY_TIMEOUTS) {
            let config = &turn.config;
            let dir = if self.write_ticks > 0 { &config.wal_dir } else { &config.rev_dir };
            let fields = vec![took(self.ticks()), ("dir", dir.to_string())];
            turn.warn("disk is stalled: a write or fdatasync has not returned", fields);
        } else if before >= timeout && self.ticks() < timeout {
            let fields = vec![took(before)];
            turn.info("disk stall has ended", fields);
        }
        if is_due(self.apply_ticks, TRANSFER_RETRY_TIMEOUTS) {
            transfer_leadership(turn, &mut log.raft, contact, failover);
        }
    }

    /// Ticks for which the disk has made no progress.
    pub(crate) fn ticks(&self) -> u32 {
        self.write_ticks.max(self.apply_ticks)
    }

    /// Whether lease renewals may be waiting for the disk. One tick is not enough to tell: on a
    /// busy leader an entry often waits across a tick.
    pub(crate) fn delays_renewals(&self) -> bool {
        self.apply_ticks > 1
    }

    /// Whether requests that need the log are to be rejected, so that clients try another member.
    pub(crate) fn rejects_requests(&self, turn: &Turn) -> bool {
        self.apply_ticks >= turn.config.election_ticks.saturating_mul(REJECT_AFTER_TIMEOUTS)
    }
}

/// The eligible voter that has acknowledged most, other than this member.
pub(crate) fn best_successor(
    raft: &RawNode,
    is_eligible: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let others = raft.progress().filter(|(id, progress)| *id != raft.id() && !progress.is_learner);
    let eligible = others.filter(|(id, _)| is_eligible(*id));
    most_advanced(raft.id(), eligible.map(|(id, progress)| (id, progress.matched)))
}

/// The voter with the highest matched index. Among equals it is the next ID after `own`, in a
/// cycle: with a fixed order, two degraded members would pass the leadership back and forth.
pub(crate) fn most_advanced(
    own: NodeId,
    voters: impl Iterator<Item = (NodeId, Index)>,
) -> Option<NodeId> {
    let best = voters.max_by_key(|(id, matched)| (*matched, Reverse(id.0.wrapping_sub(own.0))));
    best.map(|(id, _)| id)
}

fn transfer_leadership(
    turn: &mut Turn,
    raft: &mut RawNode,
    contact: &PeerLiveness,
    failover: &mut Failover,
) {
    if !raft.is_leader() {
        return;
    }
    let Some(target) = best_successor(raft, |id| !contact.is_lost(id)) else { return };
    failover.on_resigning(turn, Reason::DiskStalled);
    let fields = vec![
        ("local-member-id", raft.id().to_string()),
        ("transferee-member-id", target.to_string()),
    ];
    turn.warn("transferring the leadership, because the disk is stalled", fields);
    raft.transfer_leader(target);
}

norn_words::fields! { StallDetector { write, write_ticks, applied, apply_ticks } }
