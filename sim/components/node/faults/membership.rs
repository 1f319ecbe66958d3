//! Members that are added, promoted and removed during the other faults.

use norn_node::{Config, Member, Method, NodeEvent, Start};
use norn_proto::etcdserverpb as pb;

use super::FaultyCluster;

/// More members would make a case slower, and not different.
const ADDITIONS_MAX: usize = 2;

/// The changes that a case has requested.
#[derive(Default)]
pub(super) struct RequestedChanges {
    additions: usize,
    /// A removed member stops at once, so the others may learn of its removal only by an election.
    /// They can hold one as long as they are a majority of the initial members.
    removals_left: u64,
}

impl RequestedChanges {
    pub(super) fn for_size(size: u64) -> RequestedChanges {
        RequestedChanges { removals_left: (size - 1) / 2, ..RequestedChanges::default() }
    }
}

impl FaultyCluster<'_> {
    /// Asks `member` to add a member, to promote a learner, or to remove one. As in etcd, such a
    /// call has no timeout, so it may never get a response.
    pub(super) fn change_membership(&mut self, member: u64) {
        let other = *self.rng.pick(&self.members);
        let members = self.cluster.node(member).members();
        let learner = members.iter().find(|member| member.is_learner).map(|learner| learner.id);

        match (self.rng.below(3), learner) {
            (0, _) if self.changes.removals_left > 0 => {
                self.changes.removals_left -= 1;
                self.record("remove", other);

                let request = pb::MemberRemoveRequest { id: other };
                self.call(member, Method::MemberRemove, &request);
            }
            (1, Some(id)) => {
                self.record("promote", id);

                let request = pb::MemberPromoteRequest { id };
                self.call(member, Method::MemberPromote, &request);
            }
            _ if self.changes.additions < ADDITIONS_MAX => {
                self.changes.additions += 1;
                self.record("add a member at", member);

                let request = pb::MemberAddRequest {
                    peer_ur_ls: vec![format!("http://added-{}:2380", self.changes.additions)],
                    is_learner: self.rng.chance_permille(500),
                };
                self.call(member, Method::MemberAdd, &request);
            }
            _ => {}
        }
    }

    /// Whether any running member has applied the removal of this one.
    pub(super) fn is_removed(&self, member: u64) -> bool {
        self.running().any(|id| self.cluster.node(id).members().is_removed(member))
    }

    /// Starts the members that were added, and stops those that know of their removal.
    pub(super) fn follow_membership(&mut self) {
        if self.changes.additions > 0 {
            self.start_added_members();
        }

        for member in self.running().collect::<Vec<_>>() {
            let events = &self.cluster.nodes[&member].outputs.events;

            if events.iter().any(|event| matches!(event, NodeEvent::Removed)) {
                self.stop(member);
            }
        }
    }

    /// A removed member may never learn of its removal, so an operator stops it in the end.
    pub(super) fn stop_removed_members(&mut self) {
        for member in self.running().collect::<Vec<_>>() {
            if self.is_removed(member) {
                self.stop(member);
            }
        }
    }

    fn stop(&mut self, member: u64) {
        self.record("stop", member);

        self.end_process(member);
        self.members.retain(|id| *id != member);
    }

    fn start_added_members(&mut self) {
        while let Some((added, config)) = self.find_added_member() {
            self.members.push(added);
            self.record("join", added);

            self.cluster.add(added, config);
            self.report_connections(added, true);
        }
    }

    /// A member that has never run, and its configuration.
    fn find_added_member(&self) -> Option<(u64, Config)> {
        self.running().map(|id| self.cluster.node(id)).find_map(|node| {
            let is_new = |member: &&Member| !self.cluster.disks.contains_key(&member.id);
            let added = node.members().iter().find(is_new)?;

            let mut config = node.config().clone();
            config.name = format!("n{}", self.cluster.disks.len() + 1);
            config.peer_urls.clone_from(&added.peer_urls);
            config.seed = added.id;
            config.start = Start::Join {
                cluster_id: node.cluster_id(),
                member_id: added.id,
                members: Vec::new(),
            };
            Some((added.id, config))
        })
    }
}
