//! The followers that a leader tells about each commit at once, because they have requests. The
//! others learn of it with the next entry or heartbeat, which saves half of a write's messages.

use std::collections::BTreeMap;

use norn_raft::{NodeId, RawNode};

/// A follower repeats its message in each tick, and its clock may be slower.
const SUBSCRIPTION_TICKS: u64 = 3;

/// For each follower, the tick at which its subscription ends.
#[derive(Default)]
pub(super) struct Subscribers(BTreeMap<NodeId, u64>);

impl Subscribers {
    pub(super) fn add(&mut self, raft: &mut RawNode, follower: NodeId, tick: u64) {
        self.0.insert(follower, tick + SUBSCRIPTION_TICKS);

        raft.defer_commits(follower, false);
    }

    pub(super) fn expire(&mut self, raft: &mut RawNode, tick: u64) {
        self.0.retain(|_, ends_at| tick < *ends_at);

        let members = raft.progress().map(|(id, _)| id);
        let others: Vec<NodeId> = members.filter(|id| !self.0.contains_key(id)).collect();

        for follower in others {
            raft.defer_commits(follower, true);
        }
    }
}
