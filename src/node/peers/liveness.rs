//! Peer liveness: which members are connected, which one leads, and whether this member has
//! stalled.

use std::collections::BTreeMap;

use norn_raft::{NodeId, RawNode, Role};
use serde::{Deserialize, Serialize};

use crate::input::NodeEvent;
use crate::members::{Member, Members, quorum};
use crate::turn::Turn;
use crate::versions::{SERVER_VERSION, parse_version};
use crate::{Error, Time};

/// Number of missed ticks after which a leader must reconfirm its leadership, as in etcd.
const STALL_TICKS: u64 = 3;

/// What this member knows about its peers, apart from the membership.
pub(crate) struct PeerLiveness {
    pub(crate) next_tick: Time,
    pub(crate) last_tick: Time,
    /// Whether the ticks before the first election were already fast-forwarded.
    pub(crate) ticks_advanced: bool,
    /// The request id from when this member noticed a stall. Only a ReadIndex round with a higher
    /// id shows that it still leads, or still reaches the leader. `None` if no stall is unresolved.
    pub(crate) stall_barrier: Option<u64>,
    pub(crate) confirmation: Confirmation,
    pub(crate) last_leader: NodeId,
    pub(crate) leader_elected_at: Option<Time>,
    pub(crate) peers: BTreeMap<NodeId, PeerInfo>,
}

/// The leader's proof, from ReadIndex rounds, that it had no successor at some recent time.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Confirmation {
    /// A request id and the time when it was drawn. A round with a higher id began later.
    requested: Option<(u64, Time)>,
    /// No successor was elected before this time.
    confirmed_at: Option<Time>,
}

impl Confirmation {
    /// Makes the next ReadIndex round count as a confirmation.
    pub(crate) fn request(&mut self, turn: &mut Turn) {
        self.requested.get_or_insert_with(|| (turn.ids.next(), turn.now));
    }

    /// Whether a lease may be renewed without another round. A successor extends all leases by an
    /// election timeout. Half of that is left as a margin for clock drift.
    pub(crate) fn is_recent(&self, turn: &Turn) -> bool {
        let valid_ms = turn.config.election_ms() / 2;
        self.confirmed_at.is_some_and(|confirmed_at| turn.now.since(confirmed_at) < valid_ms)
    }
}

/// What is known about one peer.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PeerInfo {
    pub(crate) active_since: Option<Time>,
    pub(crate) version: Option<(u64, u64)>,
    /// Whether the connection was lost and nothing has been received from the peer since.
    pub(crate) is_lost: bool,
    /// When its last message arrived.
    pub(crate) heard_at: Option<Time>,
    /// Whether it ran Norn when it was last connected. `None` if it has not been connected.
    pub(crate) runs_norn: Option<bool>,
}

impl PeerLiveness {
    pub(crate) fn new(now: Time, tick_ms: u64) -> PeerLiveness {
        PeerLiveness {
            next_tick: now + tick_ms,
            last_tick: now,
            ticks_advanced: false,
            stall_barrier: None,
            confirmation: Confirmation::default(),
            last_leader: NodeId::NONE,
            leader_elected_at: None,
            peers: BTreeMap::new(),
        }
    }

    /// Ticks raft if a tick is due. Returns whether it did. After a stall of this process, it also
    /// sets the stall barrier.
    pub(crate) fn tick(&mut self, turn: &mut Turn, raft: &mut RawNode, members: &Members) -> bool {
        let tick_ms = turn.config.tick_ms;
        if turn.now < self.next_tick {
            return false;
        }

        if self.was_stalled(turn) {
            self.stall_barrier = Some(turn.ids.next());
        }
        let took = turn.now.since(self.last_tick);
        if took > 2 * tick_ms && raft.is_leader() && members.len() > 1 {
            turn.counters.heartbeats_late += 1;
            turn.warn(
                "leader failed to send out heartbeat on time; took too long, leader is overloaded \
                 likely from slow disk",
                vec![
                    ("heartbeat-interval", format!("{tick_ms}ms")),
                    ("expected-duration", format!("{}ms", 2 * tick_ms)),
                    ("exceeded-duration", format!("{}ms", took - 2 * tick_ms)),
                ],
            );
        }

        raft.tick();
        self.last_tick = turn.now;

        // After a stall one tick is enough: the time lost says nothing about the leader's health.
        self.next_tick = (self.next_tick + tick_ms).max(turn.now + 1);
        if self.next_tick.since(turn.now) > tick_ms {
            self.next_tick = turn.now + tick_ms;
        }

        assert!(self.next_tick > turn.now, "the next tick must be in the future");
        true
    }

    /// Shortens the wait for the first election by fast-forwarding all but `left` ticks of the
    /// election timeout. Only the first call has an effect.
    pub(crate) fn advance_ticks(&mut self, turn: &Turn, raft: &mut RawNode, left: u32) {
        let was_advanced = std::mem::replace(&mut self.ticks_advanced, true);
        if was_advanced || !turn.config.tick_advance {
            return;
        }

        for _ in left..turn.config.election_ticks {
            raft.tick();
        }
    }

    pub(crate) fn was_stalled(&self, turn: &Turn) -> bool {
        turn.now.since(self.last_tick) > STALL_TICKS * turn.config.tick_ms
    }

    /// Handles the confirmation of the ReadIndex round with this id, which clears an older stall
    /// barrier.
    pub(crate) fn on_read_index_confirmed(&mut self, id: u64) {
        self.stall_barrier = self.stall_barrier.filter(|barrier| *barrier > id);

        let requested = self.confirmation.requested.take_if(|(before, _)| *before < id);
        if let Some((_, requested_at)) = requested {
            self.confirmation.confirmed_at = Some(requested_at);
        }
    }

    /// Records the current leader. Returns whether it changed.
    pub(crate) fn update_leader(&mut self, turn: &mut Turn, leader: NodeId, role: Role) -> bool {
        if leader == self.last_leader {
            return false;
        }

        if !leader.is_none() {
            turn.counters.leader_changes += 1;
        }
        self.last_leader = leader;
        if role == Role::Leader {
            self.leader_elected_at = Some(turn.now);
        }

        turn.emit(NodeEvent::LeaderChanged { leader });
        true
    }

    pub(crate) fn set_peer_active(&mut self, now: Time, id: NodeId, is_active: bool) {
        let peer = self.peers.entry(id).or_default();
        peer.active_since = is_active.then(|| peer.active_since.unwrap_or(now));
        peer.is_lost = !is_active;

        if !is_active {
            // The confirmation no longer holds: the peer may take this member for dead, and elect
            // another leader at once.
            self.confirmation = Confirmation::default();
        }
    }

    /// Whether the connection to a peer was lost, and nothing has been received from it since.
    pub(crate) fn is_lost(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.is_lost)
    }

    /// Whether a peer ran Norn when it was last connected. `None` if it has not been connected.
    pub(crate) fn runs_norn(&self, id: NodeId) -> Option<bool> {
        self.peers.get(&id)?.runs_norn
    }

    /// Whether a peer is connected, or has responded to one of the last few heartbeats in another
    /// way. It can reach this member even if its own URL leads elsewhere.
    pub(crate) fn shows_life(&self, turn: &Turn, id: NodeId) -> bool {
        self.active_since(id).is_some() || self.has_heard(turn, id, turn.config.election_ms() / 2)
    }

    /// Whether a message from the peer has arrived within this time, and its connection has not
    /// been lost since.
    pub(crate) fn has_heard(&self, turn: &Turn, id: NodeId, within_ms: u64) -> bool {
        let Some(peer) = self.peers.get(&id) else { return false };

        !peer.is_lost && peer.heard_at.is_some_and(|heard_at| turn.now.since(heard_at) < within_ms)
    }

    /// Whether proposals can be submitted to raft now, to be appended or forwarded to the leader.
    ///
    /// After a stall, a member queues its proposals until the leader has responded. The other
    /// members may have closed their connections to it, or elected another leader. A proposal lost
    /// that way cannot be retried, because it could be applied twice.
    pub(crate) fn can_propose(&self, raft: &RawNode) -> bool {
        let is_confirmed = self.stall_barrier.is_none();
        !raft.leader().is_none()
            && raft.leader_transferee().is_none()
            && is_confirmed
            && self.reaches_leader(raft)
    }

    /// Whether a proposal can reach the leader. A leader that was killed still counts as the leader
    /// until the next election, but the connection to it is lost.
    fn reaches_leader(&self, raft: &RawNode) -> bool {
        let leader = raft.leader();
        leader == raft.id() || !self.is_lost(leader)
    }

    /// The version that the member `own` advertises to its peers. Its host reports it like a peer's
    /// if it is below [`SERVER_VERSION`].
    pub(crate) fn own_version(&self, own: NodeId) -> Option<(u64, u64)> {
        let highest = parse_version(SERVER_VERSION);
        self.peers.get(&own).and_then(|peer| peer.version).or(highest).min(highest)
    }

    fn active_since(&self, id: NodeId) -> Option<Time> {
        self.peers.get(&id)?.active_since
    }

    /// Whether the member has been connected for at least `for_ms`.
    pub(crate) fn is_connected(&self, now: Time, id: NodeId, for_ms: u64) -> bool {
        self.active_since(id).is_some_and(|since| now.since(since) >= for_ms)
    }

    /// The error for a request that was submitted to a leader at `started` and has timed out. It
    /// blames an election that this member won soon after, or else a connection that was lost.
    pub(crate) fn timeout_cause(
        &self,
        turn: &Turn,
        raft: &RawNode,
        members: &Members,
        started: Time,
    ) -> Error {
        let window = 2 * turn.config.election_ms();
        if let Some(elected) = self.leader_elected_at
            && started < elected
            && elected.since(started) < window
        {
            return Error::TimeoutDueToLeaderFail;
        }

        let connected = |id| self.active_since(id).is_some_and(|since| since <= started);
        let own = raft.id();
        let leader = raft.leader();
        let is_cut_off = if leader == own {
            let voters = members.voters().map(Member::node_id);
            let reached = voters.filter(|id| *id == own || connected(*id)).count();
            reached < quorum(members.voters().count())
        } else {
            !leader.is_none() && !connected(leader)
        };
        if is_cut_off { Error::TimeoutDueToConnectionLost } else { Error::Timeout }
    }
}
