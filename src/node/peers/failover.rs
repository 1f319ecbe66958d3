//! Elections that do not wait for the election timeout, and the reasons for leader changes.
//!
//! A follower whose leader seems to be down forgets it, which lets it vote, and starts a pre-vote.
//! Members that still hear from the leader ignore the request, so only a majority can replace it.
//! `docs/internals/failover.md` explains why this is safe if the leader is in fact running.

use norn_raft::{Message, MessageKind, NodeId, RawNode, Role, Term};
use serde::{Deserialize, Serialize};

use crate::Time;
use crate::members::quorum;
use crate::peers::liveness::PeerLiveness;
use crate::turn::Turn;

/// Voters start their pre-votes one after the other, this many per heartbeat interval. That
/// interval is at least one round trip, and within a data center a hundred round trips.
const SLOTS_PER_TICK: u64 = 5;
/// Election timeouts for which an event counts as the reason for the next leader change.
const REASON_VALID_TIMEOUTS: u64 = 3;

/// Why the leader changed, as far as this member can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reason {
    Startup,
    ElectionTimeout,
    LeaderDown,
    Transfer,
    DiskStalled,
    DiskSlow,
    AppendsLost,
    DiskFull,
    Contradicted,
}

/// The names of the reasons in logs and metrics, in the order of [`Reason`].
const REASON_NAMES: [&str; 9] = [
    "startup",
    "election-timeout",
    "leader-down",
    "transfer",
    "disk-stalled",
    "disk-slow",
    "appends-lost",
    "disk-full",
    "contradicted",
];

/// The pre-votes of a member whose leader seems to be down.
#[derive(Debug, Serialize, Deserialize)]
struct EarlyElection {
    term: Term,
    leader: NodeId,
    next_attempt: Time,
    /// Delay after the next attempt. One attempt is not enough: a voter ignores the request until
    /// it has noticed by itself that the leader is down.
    backoff_ms: u64,
    /// When the attempts end, and raft's election timeout takes over.
    ends: Time,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Failover {
    election: Option<EarlyElection>,
    /// The likely reason for the next leader change, and when it arose.
    reason: Option<(Reason, Time)>,
    /// The term of the last known leader.
    leader_term: Term,
    /// When this member, as a learner, last received a message from its leader.
    learner_heard_at: Option<Time>,
    /// Leader changes by [`Reason`].
    #[serde(skip)]
    counts: [u64; REASON_NAMES.len()],
}

impl Failover {
    /// Handles evidence that the process of `peer` has ended. If that peer is the leader, a voter
    /// forgets it and schedules pre-votes. `campaigns_last` is true if this member is unhealthy.
    pub(crate) fn on_peer_down(
        &mut self,
        turn: &mut Turn,
        raft: &mut RawNode,
        liveness: &PeerLiveness,
        campaigns_last: bool,
        peer: NodeId,
    ) {
        if raft.role() != Role::Follower || peer.is_none() || raft.leader() != peer {
            return;
        }

        self.reason = Some((Reason::LeaderDown, turn.now));
        let voters = raft.conf_state().voters;
        if !voters.contains(&raft.id()) || !reaches_quorum(raft, liveness, peer) {
            return;
        }

        turn.warn(
            "the leader closed its connections and accepts no new ones; starting a pre-vote",
            vec![("local-member-id", raft.id().to_string()), ("leader-id", peer.to_string())],
        );
        raft.forget_leader();

        // The voters campaign in order of their ids, and an unhealthy one after all others.
        let is_ahead = |id: &&NodeId| **id < raft.id() && **id != peer && !liveness.is_lost(**id);
        let slots = voters.len() as u64;
        let rank =
            if campaigns_last { slots } else { voters.iter().filter(is_ahead).count() as u64 };
        let slot_ms = turn.config.tick_ms.div_ceil(SLOTS_PER_TICK);
        self.election = Some(EarlyElection {
            term: raft.term(),
            leader: peer,
            next_attempt: turn.now + rank * slot_ms,
            backoff_ms: slots * slot_ms,
            ends: turn.now + turn.config.election_ms(),
        });
    }

    /// Notes competing pre-votes and signs of a leadership transfer in a peer's message, before
    /// raft handles it.
    pub(crate) fn observe(&mut self, turn: &Turn, raft: &mut RawNode, message: &Message) {
        if message.from == raft.leader() {
            let is_learner = raft.membership().learners.contains(&raft.id());
            self.learner_heard_at = is_learner.then_some(turn.now);
        }

        let is_transfer = match message.kind {
            MessageKind::PreVote => {
                self.on_pre_vote(turn, raft, message);
                return;
            }
            MessageKind::TimeoutNow => true,
            // Only the vote requests of a transfer have a context.
            MessageKind::Vote => !message.context.is_empty(),
            _ => false,
        };
        if is_transfer && self.recent_reason(turn).is_none() {
            self.reason = Some((Reason::Transfer, turn.now));
        }
    }

    /// Keeps two members from winning their pre-votes together, which would split the vote. The
    /// one with the longer log goes on, or else the one with the lower ID.
    fn on_pre_vote(&mut self, turn: &Turn, raft: &mut RawNode, request: &Message) {
        let Some(election) = &mut self.election else { return };
        if !election.is_open(turn, raft) || request.term <= election.term {
            return;
        }

        let last = raft.last_index();
        let own = (raft.term_at(last).unwrap_or_default(), last);
        let theirs = (request.log_term, request.index);
        if theirs < own {
            return;
        }

        election.next_attempt = election.next_attempt.max(turn.now + turn.config.tick_ms);
        if theirs > own || request.from < raft.id() {
            raft.abandon_pre_campaign();
        }
    }

    /// Starts a pre-vote if one is due.
    pub(crate) fn campaign(&mut self, turn: &Turn, raft: &mut RawNode, liveness: &PeerLiveness) {
        self.election.take_if(|election| {
            !election.is_open(turn, raft) || !reaches_quorum(raft, liveness, election.leader)
        });

        if let Some(election) = &mut self.election
            && election.next_attempt <= turn.now
        {
            election.next_attempt = turn.now + election.backoff_ms;
            election.backoff_ms *= 2;
            raft.pre_campaign();
        }
    }

    /// When the next pre-vote is due.
    pub(crate) fn due(&self, turn: &Turn) -> Option<Time> {
        if turn.is_failed {
            return None;
        }
        self.election.as_ref().map(|election| election.next_attempt)
    }

    pub(crate) fn on_resigning(&mut self, turn: &Turn, reason: Reason) {
        self.reason = Some((reason, turn.now));
    }

    /// Logs and counts a new leader. Returns false if contact with the same leader was regained.
    pub(crate) fn on_leader_known(&mut self, turn: &mut Turn, leader: NodeId, term: Term) -> bool {
        // A learner gets no vote requests. But if the last leader was active just now, no election
        // timeout has expired, so the change was a transfer.
        let is_recent = |heard_at: Time| turn.now.since(heard_at) < turn.config.election_ms() / 2;
        let was_leader_active = self.learner_heard_at.take().is_some_and(is_recent);
        let transfer = was_leader_active.then_some(Reason::Transfer);
        let reason = self.recent_reason(turn).or(transfer);
        self.reason = None;

        let reason = match std::mem::replace(&mut self.leader_term, term) {
            before if before == term => return false,
            // Term 0 means that no leader was known since the start.
            Term(0) => Reason::Startup,
            _ => reason.unwrap_or(Reason::ElectionTimeout),
        };

        self.counts[reason as usize] += 1;
        let fields = vec![
            ("leader-id", leader.to_string()),
            ("term", term.to_string()),
            ("reason", REASON_NAMES[reason as usize].to_owned()),
        ];
        turn.info("new leader", fields);
        true
    }

    /// The recorded reason for the next leader change, unless it is too old to explain one.
    fn recent_reason(&self, turn: &Turn) -> Option<Reason> {
        let (reason, arose_at) = self.reason?;
        let timeout_ms = turn.config.election_ms();
        let valid_ms = match reason {
            // This reason ends two ticks before the election timeout, when another voter's timeout
            // may expire: that one began with the last heartbeat, and is counted in whole ticks.
            Reason::LeaderDown => timeout_ms.saturating_sub(2 * turn.config.tick_ms),
            _ => REASON_VALID_TIMEOUTS * timeout_ms,
        };
        (turn.now.since(arose_at) <= valid_ms).then_some(reason)
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASON_NAMES.into_iter().zip(self.counts)
    }
}

/// Moves the election timeout to the end of its normal range, so that the wait is never longer than
/// it may be in etcd.
pub(crate) fn campaign_last(turn: &Turn, raft: &mut RawNode) {
    let ticks = turn.config.election_ticks.max(1);
    // Add jitter, so that several unhealthy members do not campaign at the same time.
    let random = norn_words::mix64(turn.config.seed ^ raft.id().0 ^ raft.term().0);
    let jitter = random as u32 % (ticks / 4 + 1);
    raft.set_randomized_election_timeout(ticks.saturating_mul(2) - 1 - jitter);
}

/// Whether a quorum without the leader is still connected. If not, the fault is more likely in this
/// member's network, or in a proxy that all members share.
fn reaches_quorum(raft: &RawNode, liveness: &PeerLiveness, leader: NodeId) -> bool {
    let voters = &raft.membership().voters.incoming;
    let reached = voters.iter().filter(|id| **id != leader && !liveness.is_lost(**id)).count();

    reached >= quorum(voters.len())
}

impl EarlyElection {
    /// Whether the leader is still missing, and no real election has begun.
    fn is_open(&self, turn: &Turn, raft: &RawNode) -> bool {
        raft.leader().is_none() && raft.term() == self.term && turn.now < self.ends
    }
}
