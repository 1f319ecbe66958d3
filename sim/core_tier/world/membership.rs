//! Tracks the membership, and starts and stops the machines of members that join and leave.

use norn_harness::record::EventKind;
use norn_harness::rng::Rng;

use norn_node::{NodeInput, Start};

use super::{ScheduledEvent, World, members};
use crate::checkers::invariants::versions::NEWEST;

/// Largest number of members.
const MEMBERS_MAX: usize = 6;
/// Maximum number of additions in one run. Each needs a new machine.
const ADDED_MAX: usize = 12;

/// Interval at which to recheck whether a machine may be switched off.
const RETIRE_RETRY_US: u64 = 500_000;

/// The membership, as the member with the highest applied index knows it.
pub(super) struct Membership {
    rng: Rng,
    applied: u64,
    cluster_id: u64,
    members: Vec<norn_node::Member>,
}

impl Membership {
    pub(super) fn new(rng: Rng) -> Membership {
        Membership { rng, applied: 0, cluster_id: 0, members: Vec::new() }
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(super) fn is_learner(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id && member.is_learner)
    }

    /// How a machine with an empty disk starts. Returns `None` if it no longer belongs to the
    /// cluster.
    pub(super) fn join(&self, id: u64) -> Option<Start> {
        let cluster_id = self.cluster_id;
        let members = self.members.clone();
        self.has(id).then_some(Start::Join { cluster_id, member_id: id, members })
    }
}

impl World {
    /// Adds a machine, unless the cluster is large enough.
    pub(super) fn new_machine(&mut self) -> Option<usize> {
        let number = self.members.len();
        if self.membership.members.len() >= MEMBERS_MAX || number >= self.options.nodes + ADDED_MAX
        {
            return None;
        }
        self.members.push(members::empty_machine(&self.options, number, &mut self.membership.rng));
        Some(number)
    }

    /// Records a membership change that a member has applied.
    pub(super) fn on_members_changed(&mut self, node: usize) {
        let Some(host) = &self.members[node].host else { return };
        let applied = host.node().applied();
        let known = &mut self.membership;
        if applied <= known.applied {
            return;
        }

        known.applied = applied;
        known.cluster_id = host.node().cluster_id();
        known.members = host.node().members().iter().cloned().collect();

        self.start_added_members();
        self.retire_removed_members();
    }

    /// Schedules the first start of each machine that has become a member.
    fn start_added_members(&mut self) {
        for member in self.membership.members.clone() {
            let url = member.peer_urls.first().cloned().unwrap_or_default();
            let Some(node) = (0..self.members.len()).find(|node| members::peer_url(*node) == url)
            else {
                continue;
            };
            let machine = &mut self.members[node];
            if machine.is_member || machine.is_retired {
                continue;
            }

            machine.id = member.id;
            machine.is_member = true;
            self.by_id.insert(member.id, node);
            self.counts.joins += 1;

            let after_us = self.membership.rng.heavy_tailed(200_000);
            self.schedule(after_us, ScheduledEvent::Start { node });
        }
    }

    /// Schedules the shutdown of each machine that is no longer a member.
    fn retire_removed_members(&mut self) {
        for node in 0..self.members.len() {
            let machine = &mut self.members[node];
            if !machine.is_member || self.membership.has(machine.id) {
                continue;
            }

            machine.is_member = false;
            machine.is_retired = true;
            machine.is_leaving = true;
            self.counts.leaves += 1;

            let after_us = self.membership.rng.heavy_tailed(400_000);
            self.schedule(after_us, ScheduledEvent::Retire { node });
        }
    }

    /// Permanently switches off the machine of a removed member, once a majority has durably
    /// applied the removal. If the removed member was the leader and stopped earlier, no other
    /// member might know of the removal, and all would wait for it. etcd assumes that one second is
    /// enough.
    pub(super) fn retire(&mut self, node: usize) {
        if !self.members[node].is_leaving {
            return;
        }

        let knows = |other: usize| {
            let host = self.members[other].host.as_ref();
            host.is_some_and(|host| {
                let id = self.members[node].id;
                host.node().members().is_removed(id) && host.node().is_membership_durable()
            })
        };
        let voters: Vec<usize> =
            self.current_members().filter(|(_, votes)| *votes).map(|(other, _)| other).collect();
        if voters.iter().filter(|other| knows(**other)).count() <= voters.len() / 2 {
            return self.schedule(RETIRE_RETRY_US, ScheduledEvent::Retire { node });
        }

        self.members[node].is_leaving = false;
        if self.members[node].host.is_some() {
            self.trace.record(self.now, EventKind::Retire { node });
            self.on_process_exit(node);
        }
        self.by_id.remove(&self.members[node].id);
    }

    /// The first member that believes it is the leader.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |member: &crate::core_tier::member::Member| {
            member.host.as_ref().is_some_and(|host| host.node().is_leader())
        };
        self.members.iter().position(leads)
    }

    /// Whether a member rejects a message because its sender was removed. The rejection informs the
    /// sender of its removal.
    pub(super) fn rejects_removed_sender(&mut self, from: usize, to: usize) -> bool {
        let id = self.members[from].id;
        let knows = |node: &norn_node::Node| node.members().is_removed(id);
        let refused = self.members[to].host.as_ref().is_some_and(|host| knows(host.node()));
        if refused && self.members[from].is_retired {
            self.schedule(1_000, ScheduledEvent::Retire { node: from });
        }
        refused
    }

    /// The member that a fault targets. `drawn` is any number.
    pub(super) fn fault_target(&self, drawn: usize) -> usize {
        let members: Vec<usize> =
            (0..self.members.len()).filter(|slot| self.members[*slot].is_member).collect();
        if members.is_empty() { drawn } else { members[drawn % members.len()] }
    }

    /// Notifies the other members that a newly started member is connected. Returns the
    /// corresponding inputs for that member.
    pub(super) fn connect_peers(&mut self, node: usize) -> Vec<NodeInput> {
        let own = self.members[node].id;
        let mut inputs = Vec::new();
        for other in (0..self.members.len()).filter(|other| *other != node) {
            if !self.members[other].is_member {
                continue;
            }

            let peer = self.members[other].id;
            let version = Some(self.members[other].version);
            inputs.push(NodeInput::PeerVersion { peer, version });
            inputs.push(self.accepts_segments(other));

            let is_reachable =
                self.members[other].host.is_some() && !self.network.is_cut(node, other);
            if !is_reachable {
                continue;
            }

            inputs.push(NodeInput::PeerActive { peer, is_active: true });
            self.deliver_input_later(other, NodeInput::PeerActive { peer: own, is_active: true });
            self.deliver_input_later(other, self.accepts_segments(node));
            if !self.members[node].is_founder || self.options.is_heterogeneous {
                let version = Some(self.members[node].version);
                self.deliver_input_later(other, NodeInput::PeerVersion { peer: own, version });
            }
        }
        inputs
    }

    /// What the peers of `node` learn from its streams. A member of an older version stands for
    /// etcd, which accepts snapshots only in its own format.
    pub(super) fn accepts_segments(&self, node: usize) -> NodeInput {
        let member = &self.members[node];
        NodeInput::PeerAcceptsSegments { peer: member.id, accepts: member.version == NEWEST }
    }
}
