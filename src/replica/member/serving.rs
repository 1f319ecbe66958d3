//! The decisions that end a member's service: a stalled disk, a slow job, another group, and a
//! request to stop.

use norn_raft::Index;

use super::Member;
use super::changes::Changes;
use super::io::{Output, Stop};
use super::protocol::Refusal;

/// Ticks after which a write of the log or a job counts as stalled: an election timeout.
const STALL_TICKS: u64 = 10;
/// Ticks for which a member that stops waits for its successor and for the last verdict.
const STOP_TICKS: u64 = 10;

/// What a member waits for before it stops.
pub(super) struct Stopping {
    /// The tick at which it stops in any case.
    deadline: u64,
    needs_successor: bool,
    /// The end of its log at the request, and the end of its results once it has applied that.
    /// Without a verdict on them, another program could replay them to other effects unnoticed.
    last_index: Index,
    results_end: Option<u64>,
}

impl<T> Member<T> {
    pub(super) fn watch_disk(&mut self) {
        let is_stalled = self.replica.ticks_in_write() >= STALL_TICKS;
        if std::mem::replace(&mut self.is_disk_stalled, is_stalled) != is_stalled {
            self.outputs.push(Output::DiskStalled(is_stalled));
        }
        if !self.is_held_up_by_disk() {
            return;
        }

        if self.raft().leader_transferee().is_none() {
            self.hand_over();
        }
        for token in self.pending.take_waiting() {
            self.respond(token, Err(Refusal::DiskStalled));
        }
    }

    /// A leader goes on proposing during a job, but only so much, and not before it has applied its
    /// first entry or the last change of the members.
    pub(super) fn watch_job(&mut self) {
        let is_slow = self.own_job_since.is_some_and(|since| since + STALL_TICKS <= self.tick);
        let has_waiting_change = self.changes.as_ref().is_some_and(Changes::has_waiting);
        let holds_up_others = has_waiting_change || !self.outgoing.is_empty();

        if is_slow
            && holds_up_others
            && self.raft().leader_transferee().is_none()
            && let Some(changes) = &self.changes
            && let Some(successor) =
                changes.hand_over(self.replica.raft_mut(), &self.tried_successors, self.tick)
        {
            self.tried_successors.push(successor);
            self.outputs.push(Output::HeldUpByJob);
        }
    }

    /// Whether a majority has stored what this member's disk has not. If all disks are slow, no
    /// other member would serve any better.
    pub(super) fn is_held_up_by_disk(&self) -> bool {
        let raft = self.raft();

        self.is_disk_stalled && raft.committed() > raft.storage().last_index()
    }

    /// A first member that has lost its directory may have created a second group. A stale name can
    /// bring the same message, so a group that has applied a command never stops for it.
    pub(super) fn on_other_group(&mut self, address: String) {
        let is_founder = self.identity.member == self.identity.group.first_member;
        let is_alone = self.roster.members.len() == 1 && self.roster.removed.is_empty();

        // After a start, the roster and the position are those of the snapshot.
        let raft = self.raft();
        let is_current = raft.is_leader() && raft.applied() == raft.last_index();

        if is_founder && is_alone && is_current && self.summary.changed_at == 0 {
            self.outputs.push(Output::Stop(Stop::GroupExists(address)));
        }
    }

    pub(super) fn begin_stop(&mut self) {
        let needs_successor = self.hand_over();
        let last_index = self.raft().last_index();

        let deadline = self.tick + STOP_TICKS;
        self.stopping.get_or_insert(Stopping {
            deadline,
            needs_successor,
            last_index,
            results_end: None,
        });
    }

    pub(super) fn stop_if_due(&mut self) {
        let raft = self.replica.raft();
        let Some(stopping) = &mut self.stopping else { return };

        if raft.applied() >= stopping.last_index {
            stopping.results_end.get_or_insert(self.unverified.end());
        }
        let is_verified = stopping.results_end.is_some_and(|end| end <= self.unverified.first);

        let has_successor = !raft.is_leader() && !raft.leader().is_none();
        let is_done = is_verified && (has_successor || !stopping.needs_successor);

        if is_done || self.tick >= stopping.deadline {
            self.outputs.push(Output::Stop(Stop::Requested));
        }
    }

    /// Begins to transfer the leadership. False if this member does not lead, or has no successor.
    fn hand_over(&mut self) -> bool {
        let raft = self.replica.raft_mut();

        self.changes
            .as_ref()
            .is_some_and(|changes| changes.hand_over(raft, &[], self.tick).is_some())
    }
}
