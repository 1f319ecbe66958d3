//! Detects a leader that sends heartbeats but is degraded: its disk is much slower than its peers',
//! or its appends are lost. It then resigns.
//!
//! Both checks compare this member with the others, so a cluster that is slow as a whole keeps its
//! leader. A disk that hangs completely is detected by `stall`.
//!
//! A large proposal that is lost on its way to the leader blocks its follower's stream, and either
//! member's link may be at fault. So when a connected voter falls silent, the leader sends a large
//! probe to the others, which echo it. If the leader's link is at fault, that blocks their streams
//! too. It then loses its quorum, steps down as any leader does, and nominates a successor.

use std::collections::BTreeMap;

use norn_raft::{Index, Message, MessageKind, NodeId, ProgressState, RawNode, Term};

use crate::Time;
use crate::failover::{Failover, Reason};
use crate::liveness::PeerLiveness;
use crate::log::Log;
use crate::members::quorum;
use crate::outbox::reports_busy;
use crate::stall::{best_successor, most_advanced};
use crate::turn::Turn;

/// A write is slow if it takes this many times as long as the other members need to commit the
/// entry, plus half a heartbeat interval. Equal disks differ by a factor of two at most, when one
/// of them must first finish the previous write.
const SLOW_FACTOR: u64 = 4;
/// The disk is slow if this many writes in a row are slow, for this many election timeouts.
const SLOW_WRITES_MIN: u32 = 3;
const SLOW_FOR_TIMEOUTS: u64 = 2;
/// Each resignation doubles the time until the next, up to this many times. If the cause affects
/// every leader, leader changes thus become rare.
const DOUBLINGS_MAX: u32 = 6;
/// Election timeouts without a resignation after which that backoff is reset. It is longer than
/// the time that the other members of a large cluster lead for at their longest backoff.
const BACKOFF_RESET_TIMEOUTS: u64 = 1_000;
/// Size of a probe: more than a jumbo frame.
const PROBE_BYTES: usize = 10 << 10;
/// Ticks without a response from a voter after which the others are probed.
const PROBE_AFTER_TICKS: u32 = 3;
/// Election timeouts after a lost probe within which raft notices that the quorum is gone.
const PROBE_VALID_TIMEOUTS: u64 = 3;

/// Probes of which none was echoed yet.
#[derive(Debug)]
struct Probe {
    sent: Time,
    /// The voter whose silence caused them. It got none, so it still receives messages.
    silent_voter: NodeId,
}

/// An entry whose write is being timed.
#[derive(Debug)]
struct TimedWrite {
    index: Index,
    appended: Time,
    committed: Option<Time>,
}

/// What the leader knows about the replication to one voter.
#[derive(Debug)]
struct Replication {
    matched: Index,
    /// Ticks since the last heartbeat response.
    silent_ticks: u32,
    /// Ticks since the last response to a heartbeat or an append, or since the term began.
    idle_ticks: u32,
    /// Ticks for which the voter has lacked entries and has shown no sign of receiving any.
    starved_ticks: u32,
}

/// Measurements of one term as the leader.
#[derive(Debug, Default)]
struct Measurements {
    term: Term,
    last_index: Index,
    write: Option<TimedWrite>,
    /// When the current run of slow writes began, and its length.
    slow_writes: Option<(Time, u32)>,
    voters: BTreeMap<NodeId, Replication>,
    probe: Option<Probe>,
}

#[derive(Debug, Default)]
pub(crate) struct DegradationDetector {
    measured: Measurements,
    doublings: u32,
    resigned_at: Time,
    /// On a follower: whether part of an append has arrived since the last heartbeat response.
    is_receiving: bool,
}

impl DegradationDetector {
    pub(crate) fn on_partial_append(&mut self) {
        self.is_receiving = true;
    }

    /// Follower: marks a heartbeat response if an acknowledgement is delayed by the link or by this
    /// member, so that the leader does not take its appends for lost. etcd ignores the field. Its
    /// followers send no heartbeat responses while they write.
    pub(crate) fn mark_if_busy(
        &mut self,
        turn: &Turn,
        log: &Log,
        applied: Index,
        response: &mut Message,
    ) {
        let is_busy = std::mem::take(&mut self.is_receiving)
            || log.raft.first_unstable() <= log.raft.last_index()
            || log.work.log_batch().is_some()
            || log.work.install.is_some()
            || log.is_apply_backlog_full(turn, applied);
        if is_busy {
            response.index = log.raft.last_index().next();
        }
    }

    /// Leader: inspects a peer's message.
    pub(crate) fn observe(&mut self, message: &Message) {
        let Some(voter) = self.measured.voters.get_mut(&message.from) else { return };
        if matches!(message.kind, MessageKind::AppResp | MessageKind::HeartbeatResp) {
            voter.idle_ticks = 0;
        }
        if message.kind == MessageKind::HeartbeatResp && message.term == self.measured.term {
            voter.silent_ticks = 0;
            if message.context.len() == PROBE_BYTES {
                self.measured.probe = None;
            }
            if reports_busy(message) {
                voter.starved_ticks = 0;
            }
        }
    }

    /// Times the leader's writes, one at a time. Called at the end of every turn.
    pub(crate) fn time_writes(&mut self, turn: &Turn, raft: &RawNode) {
        if !raft.is_leader() {
            return;
        }
        if self.measured.term != raft.term() {
            self.measured = Measurements { term: raft.term(), ..Measurements::default() };
        }
        let Measurements { last_index, write, slow_writes, .. } = &mut self.measured;
        if let Some(write) = write.as_mut().filter(|write| write.index <= raft.committed()) {
            write.committed.get_or_insert(turn.now);
        }
        if let Some(done) = write.take_if(|write| write.index < raft.first_unstable()) {
            let own_ms = turn.now.since(done.appended);
            let quorum_ms = done.committed.unwrap_or(turn.now).since(done.appended);
            let is_slow = own_ms > SLOW_FACTOR * quorum_ms + turn.config.tick_ms / 2;
            let (since, count) = slow_writes.unwrap_or((done.appended, 0));
            *slow_writes = is_slow.then_some((since, count.saturating_add(1)));
        }
        let index = raft.last_index();
        if std::mem::replace(last_index, index) < index && write.is_none() {
            *write = Some(TimedWrite { index, appended: turn.now, committed: None });
        }
    }

    /// Resigns if this member is a degraded leader.
    pub(crate) fn tick(
        &mut self,
        turn: &mut Turn,
        raft: &mut RawNode,
        liveness: &PeerLiveness,
        failover: &mut Failover,
    ) {
        if self.measured.term != raft.term() {
            return;
        }
        if !raft.is_leader() {
            return self.nominate_successor(turn, raft, liveness, failover);
        }
        if turn.now.since(self.resigned_at) > BACKOFF_RESET_TIMEOUTS * turn.config.election_ms() {
            self.doublings = 0;
        }
        self.measured.track_voters(raft);
        self.probe(turn, raft, liveness);
        let (reason, text) = if self.are_appends_lost(turn) {
            (Reason::AppendsLost, "stepping down, because heartbeats arrive but appends do not")
        } else if self.is_disk_slow(turn) && raft.leader_transferee().is_none() {
            (
                Reason::DiskSlow,
                "transferring the leadership, because the disk is slower than peers'",
            )
        } else {
            return;
        };
        let is_responsive = |id| self.measured.voters.get(&id).is_some_and(|v| v.responds(turn));
        let Some(successor) = best_successor(raft, |id| is_responsive(id) && !liveness.is_lost(id))
        else {
            return;
        };
        let fields = vec![
            ("local-member-id", raft.id().to_string()),
            ("transferee-member-id", successor.to_string()),
        ];
        turn.warn(text, fields);
        self.record_resignation(turn, failover, reason);
        match reason {
            // A transfer would wait for the successor to catch up, which it cannot.
            Reason::AppendsLost => raft.step_down_for(successor),
            _ => raft.transfer_leader(successor),
        }
    }

    fn record_resignation(&mut self, turn: &Turn, failover: &mut Failover, reason: Reason) {
        failover.on_resigning(turn, reason);
        self.measured.slow_writes = None;
        (self.doublings, self.resigned_at) = (DOUBLINGS_MAX.min(self.doublings + 1), turn.now);
    }

    /// Probes the voters that respond, if another has just fallen silent.
    fn probe(&mut self, turn: &Turn, raft: &mut RawNode, liveness: &PeerLiveness) {
        // A lost probe ends the leadership, so it has the backoff of a resignation.
        let backoff_ms = turn.config.election_ms() << self.doublings;
        let is_backing_off = self.doublings > 0 && turn.now.since(self.resigned_at) < backoff_ms;
        if is_backing_off || !self.measured.can_others_elect(liveness) {
            return;
        }
        let silent =
            self.measured.connected(liveness).find(|v| v.1.idle_ticks == PROBE_AFTER_TICKS);
        let Some((silent_voter, _)) = silent else { return };
        for (id, _) in self.measured.voters.iter().filter(|(_, voter)| voter.idle_ticks <= 1) {
            raft.send_padded_heartbeat(*id, PROBE_BYTES);
            self.measured.probe = Some(Probe { sent: turn.now, silent_voter });
        }
    }

    /// Runs once after this member has stepped down. If it has lost its quorum, the voters may
    /// still receive its messages, and would wait for another election timeout.
    fn nominate_successor(
        &mut self,
        turn: &mut Turn,
        raft: &mut RawNode,
        liveness: &PeerLiveness,
        failover: &mut Failover,
    ) {
        let measured = std::mem::take(&mut self.measured);
        let is_heard = |voter: &&Replication| voter.idle_ticks < turn.config.election_ticks / 2;
        let heard = measured.voters.values().filter(is_heard).count();
        if heard + 1 >= quorum(measured.voters.len() + 1) || !measured.can_others_elect(liveness) {
            return;
        }
        let valid_ms = PROBE_VALID_TIMEOUTS * turn.config.election_ms();
        let lost = measured.probe.as_ref().filter(|probe| turn.now.since(probe.sent) <= valid_ms);
        let connected = measured.connected(liveness).map(|(id, voter)| (id, voter.matched));
        if let Some(probe) = lost {
            let fields = vec![
                ("local-member-id", raft.id().to_string()),
                ("transferee-member-id", probe.silent_voter.to_string()),
            ];
            turn.warn("stepped down, because large messages to or from all peers are lost", fields);
            self.record_resignation(turn, failover, Reason::AppendsLost);
            raft.nominate(probe.silent_voter);
        } else if let Some(id) = most_advanced(raft.id(), connected) {
            raft.nominate(id);
        }
    }

    /// Whether this leader cannot commit for want of voters that receive its appends, while enough
    /// voters are running to elect another.
    fn are_appends_lost(&self, turn: &Turn) -> bool {
        let timeout = turn.config.election_ticks.saturating_mul(1 << self.doublings);
        let needed = quorum(self.measured.voters.len() + 1);
        let running = || self.measured.voters.values().filter(|voter| voter.responds(turn));
        let supplied = running().filter(|voter| voter.starved_ticks <= timeout).count();
        running().count() >= needed && supplied + 1 < needed
    }

    fn is_disk_slow(&self, turn: &Turn) -> bool {
        let for_ms = (SLOW_FOR_TIMEOUTS * turn.config.election_ms()) << self.doublings;
        self.measured.slow_writes.is_some_and(|(since, count)| {
            count >= SLOW_WRITES_MIN && turn.now.since(since) >= for_ms
        })
    }
}

impl Measurements {
    fn connected(&self, liveness: &PeerLiveness) -> impl Iterator<Item = (NodeId, &Replication)> {
        self.voters.iter().map(|(id, voter)| (*id, voter)).filter(|(id, _)| !liveness.is_lost(*id))
    }

    /// Whether the other voters that are connected are a quorum.
    fn can_others_elect(&self, liveness: &PeerLiveness) -> bool {
        self.connected(liveness).count() >= quorum(self.voters.len() + 1)
    }

    /// Counts a tick for each other voter.
    fn track_voters(&mut self, raft: &RawNode) {
        let mut before = std::mem::take(&mut self.voters);
        for (id, progress) in raft.progress().filter(|(id, p)| *id != raft.id() && !p.is_learner) {
            let matched = progress.matched;
            let new =
                Replication { matched, silent_ticks: u32::MAX, idle_ticks: 0, starved_ticks: 0 };
            let old = before.remove(&id).unwrap_or(new);
            let is_starved = matched == old.matched
                && matched < raft.last_index()
                && progress.state != ProgressState::Snapshot
                // A member that was away needs time to receive its first append.
                && old.silent_ticks < raft.config().election_ticks;
            let starved_ticks = if is_starved { old.starved_ticks.saturating_add(1) } else { 0 };
            let silent_ticks = old.silent_ticks.saturating_add(1);
            let idle_ticks = old.idle_ticks.saturating_add(1);
            self.voters
                .insert(id, Replication { matched, silent_ticks, idle_ticks, starved_ticks });
        }
    }
}

impl Replication {
    fn responds(&self, turn: &Turn) -> bool {
        self.silent_ticks <= turn.config.election_ticks.div_ceil(2)
    }
}

norn_words::fields! { TimedWrite { index, appended, committed } }
norn_words::fields! { Probe { sent, silent_voter } }
norn_words::fields! { Replication { matched, silent_ticks, idle_ticks, starved_ticks } }
norn_words::fields! { Measurements { term, last_index, write, slow_writes, voters, probe } }
norn_words::fields! { DegradationDetector { measured, doublings, resigned_at, is_receiving } }
