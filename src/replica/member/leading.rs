//! What a leader puts into the log: the writes, the verdicts, the checkpoints, the upgrade, and the
//! time for a service that is to be woken.

use std::time::Duration;

use bytes::Bytes;
use norn_raft::{NodeId, RawNode};

use super::Member;
use super::batch::{Batch, Decisions};
use super::io::Output;
use super::protocol::{PeerMessage, Poll, Report, Saving};
use super::replicated::NO_VERSION;
use super::reports::{DIGESTS_MAX, Members, Presence, Reports};
use crate::error::Difference;

/// A leader proposes nothing more while this many bytes are not applied. It is below the limit at
/// which Raft would drop a batch.
const UNAPPLIED_BYTES_MAX: u64 = 32 << 20;
/// Ticks between two polls while nothing is to be decided.
const IDLE_POLL_TICKS: u64 = 5;
/// Ticks after which the log gets the time while a wake is pending. A restart of all members goes
/// on from there, and so delays the wake by no more than this.
const TIME_RECORD_TICKS: u32 = 100;
/// Ticks for which a member refuses calls after it has heard of a dispute. They outlast an
/// election.
const DISPUTE_TICKS: u64 = 30;

/// The state of a leader in one term, once it has applied the entries of earlier terms.
pub(super) struct Leading {
    pub(super) reports: Reports,
    /// The version of the last batch that was proposed.
    version: u32,
    /// Whether a tick, a report or a snapshot may have changed what is to be decided.
    pub(super) has_news: bool,
    /// The last ticks with a verdict on results, and with a batch. Neither is needed more often.
    judged_at: Option<u64>,
    proposed_at: Option<u64>,
    /// Whether a checkpoint is proposed and not applied.
    pub(super) awaits_checkpoint: bool,
    has_named_dispute: bool,
}

impl<T> Member<T> {
    pub(super) fn begin_leading_if_due(&mut self) {
        if self.leading.is_some() || !has_applied_earlier_terms(self.raft()) {
            return;
        }

        let decided_position = self.summary.state_verdict.map_or(0, |verdict| verdict.position);
        self.leading = Some(Leading {
            reports: Reports::new(self.unverified.first, decided_position, self.tick),
            version: self.summary.version,
            has_news: true,
            judged_at: None,
            proposed_at: None,
            awaits_checkpoint: false,
            has_named_dispute: false,
        });
    }

    /// A poll also has the group's time, without which a member that has restarted would not know
    /// for how long the group was idle.
    pub(super) fn poll_members(&mut self, now: Duration) {
        let raft = self.replica.raft();
        let Some(leading) = self.leading.as_mut().filter(|_| leads(raft, self.leadership)) else {
            return;
        };
        leading.has_news = true;

        let first_result = leading.reports.undecided;
        let turn = leading.reports.turn();
        let is_disputed = leading.reports.is_disputed();

        let is_active = first_result < self.unverified.end()
            || turn.is_some()
            || self.tick <= self.checkpoints.applied_at() + IDLE_POLL_TICKS;
        if !is_active && !self.tick.is_multiple_of(IDLE_POLL_TICKS) {
            return;
        }

        let time = self.clock.read(raft.term(), now);
        let poll =
            Poll { term: raft.term(), tick: self.tick, time, first_result, turn, is_disputed };

        let others = raft.progress().map(|(id, _)| id).filter(|id| *id != raft.id());
        self.outputs.extend(others.map(|id| Output::Send(id, PeerMessage::Poll(poll))));
    }

    pub(super) fn on_poll(&mut self, from: NodeId, poll: Poll) {
        if poll.term != self.raft().term() {
            return;
        }

        self.announced_time = Some((poll.term, poll.time));
        self.note_dispute(poll.is_disputed);

        // A turn that this member has finished must not count for the next checkpoint.
        self.checkpoints.has_turn =
            poll.turn == Some(self.identity.member.id) && self.saving() == Saving::Waiting;

        let report = self.report(poll.tick, poll.first_result);
        self.outputs.push(Output::Send(from, PeerMessage::Report(Box::new(report))));
    }

    pub(super) fn on_report(&mut self, from: NodeId, report: Report) {
        let term = self.raft().term();

        if let Some(leading) = self.leading.as_mut().filter(|_| report.term == term) {
            leading.reports.add(from, report);
            leading.has_news = true;
        }
    }

    fn report(&self, tick: u64, first_result: u64) -> Report {
        let confirmed = self.summary.state_verdict.map_or(0, |verdict| verdict.position);

        Report {
            term: self.raft().term(),
            tick,
            versions: self.program.numbers().collect(),
            is_witness: self.restored_position <= confirmed,
            results: self.unverified.part(first_result, DIGESTS_MAX),
            state: self.checkpoints.saved,
            saving: self.saving(),
            finished_checkpoint: self.checkpoints.finished,
            wanted_checkpoint: self.wanted_checkpoint(),
        }
    }

    fn members(&self) -> Members {
        let (own_id, tick) = (self.identity.member.id, self.tick);
        let changes = self.changes.as_ref().expect("this member leads");

        let all = self.raft().progress().map(|(id, progress)| Presence {
            id,
            is_voter: !progress.is_learner,
            is_down: id != own_id && changes.is_down(id, tick),
        });
        Members { tick, own_id, all: all.collect() }
    }

    pub(super) fn propose(&mut self, now: Duration) {
        let can_propose = |raft: &RawNode| {
            raft.leader_transferee().is_none() && raft.uncommitted_bytes() < UNAPPLIED_BYTES_MAX
        };
        if !can_propose(self.raft()) {
            return;
        }
        let Some(mut leading) = self.leading.take() else { return };

        let time = self.clock.read(self.replica.raft().term(), now);
        let version_before = leading.version;

        let mut decisions = Decisions::default();
        let mut is_needed = false;
        if std::mem::take(&mut leading.has_news) {
            decisions = self.decide(&mut leading);
            self.watch_dispute(&mut leading);

            is_needed = !decisions.is_empty()
                || leading.version != version_before
                || (self.is_time_needed(time) && leading.proposed_at != Some(self.tick));
        }

        while can_propose(self.raft())
            && let Some(mut writes) = self.outgoing.take_batch().or(is_needed.then(Vec::new))
        {
            // The write itself stays, so that its refusal is remembered like any other result.
            let version = self.program.version(leading.version).expect("the leader has it");
            for write in &mut writes {
                if (version.check_command)(&write.command).is_err() {
                    write.command = Bytes::new();
                }
            }
            self.expiry.add_releases(&mut writes);

            let batch = Batch {
                time,
                clients_max: self.settings.clients_max,
                writes,
                version: leading.version,
                decisions: std::mem::take(&mut decisions),
                format: Default::default(),
            };

            // Raft drops it only at a leader that has been removed. Its clients try again.
            let _ = self.replica.raft_mut().propose(batch.encode());
            leading.proposed_at = Some(self.tick);
            is_needed = false;
        }
        self.leading = Some(leading);
    }

    fn decide(&mut self, leading: &mut Leading) -> Decisions {
        let members = self.members();
        let turn_ticks = self.turn_ticks();
        let reports = &mut leading.reports;

        reports.forget_others(&members);
        reports.add(members.own_id, self.report(self.tick, reports.undecided));

        reports.pass_turn(&members, turn_ticks);
        self.checkpoints.has_turn = reports.turn() == Some(members.own_id);

        let mut decisions = Decisions::default();
        if leading.judged_at != Some(self.tick) {
            decisions.results = reports.decide_results(&self.unverified, &members);
            leading.judged_at = (!decisions.results.is_empty()).then_some(self.tick);
        }
        decisions.state =
            self.checkpoints.saved.and_then(|own| reports.decide_state(own, &members, turn_ticks));

        // A member that is being added has not been asked.
        let knows_members = self.raft().pending_conf_index() <= self.raft().applied();
        let upgrade = reports.common_version(&members).filter(|common| *common > leading.version);
        let upgrade = upgrade.filter(|_| knows_members);

        // After the snapshot of an upgrade, no member needs the earlier version any more.
        decisions.is_checkpoint = match (leading.version, upgrade) {
            (NO_VERSION, _) => false,
            (_, Some(_)) => true,
            (_, None) => !leading.awaits_checkpoint && self.is_checkpoint_due(reports, &members),
        };
        leading.awaits_checkpoint |= decisions.is_checkpoint;

        leading.version = match leading.version {
            NO_VERSION => self.program.newest().number,
            version => upgrade.unwrap_or(version),
        };
        decisions
    }

    fn note_dispute(&mut self, is_disputed: bool) {
        self.disputed_until = if is_disputed { self.tick + DISPUTE_TICKS } else { 0 };
    }

    fn watch_dispute(&mut self, leading: &mut Leading) {
        let is_disputed = leading.reports.is_disputed();
        self.note_dispute(is_disputed);
        leading.has_named_dispute &= is_disputed;

        if !is_disputed || leading.has_named_dispute || !self.replica.has_state() {
            return;
        }
        leading.has_named_dispute = true;

        let state = self.replica.state();
        let of_result =
            leading.reports.all_results().find_map(|other| state.find_difference(other));
        let of_state = Difference::State(self.raft().storage().own_snapshot().index);
        self.outputs.push(Output::Disputed(of_result.unwrap_or(of_state)));
    }

    fn is_time_needed(&self, time: Duration) -> bool {
        let recorded_until = self.summary.time + self.settings.heartbeat * TIME_RECORD_TICKS;

        self.summary.wake_at.is_some_and(|wake_at| time >= wake_at.min(recorded_until))
    }
}

/// Whether the member still leads the term for which it has last sent its requests.
fn leads(raft: &RawNode, (term, _): (norn_raft::Term, NodeId)) -> bool {
    raft.is_leader() && raft.term() == term
}

/// The time and the version must not fall, so a leader must first apply the earlier batches.
fn has_applied_earlier_terms(raft: &RawNode) -> bool {
    raft.is_leader() && raft.term_at(raft.applied()) == Some(raft.term())
}
