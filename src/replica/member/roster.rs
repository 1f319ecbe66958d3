//! The members and their addresses, as this member has applied them. This is a copy, because a job
//! may have the state.

use std::collections::{BTreeMap, BTreeSet};

use norn_raft::{NodeId, RawNode};

use super::protocol::{Group, MemberStatus, Peer};
use super::replicated::Records;

pub(super) struct Roster {
    pub(super) members: Vec<MemberStatus>,
    pub(super) removed: BTreeSet<NodeId>,
    /// Senders that are not listed. A member that lags must be able to respond to a new leader.
    unlisted: BTreeMap<NodeId, String>,
}

/// More unlisted senders than this are earlier members, or a fault of the network.
const UNLISTED_MAX: usize = 64;

impl Roster {
    pub(super) fn new(group: &Group, raft: &RawNode, records: &Records) -> Roster {
        let first = &group.first_member;

        let describe = |(id, progress): (NodeId, &norn_raft::Progress)| MemberStatus {
            id: id.0,
            address: records.addresses.get(&id).unwrap_or(&first.address).clone(),
            is_voter: !progress.is_learner,
        };
        let mut members: Vec<MemberStatus> = raft.progress().map(describe).collect();
        members.sort_by(|one, other| one.address.cmp(&other.address));

        Roster { members, removed: records.removed.clone(), unlisted: BTreeMap::new() }
    }

    /// Takes the members of `newer`, and keeps the addresses of senders.
    pub(super) fn update(&mut self, newer: Roster) {
        self.members = newer.members;
        self.removed = newer.removed;
    }

    pub(super) fn member(&self, id: NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.id == id.0)
    }

    pub(super) fn address_of(&self, id: NodeId) -> Option<&str> {
        let listed = self.member(id).map(|member| &member.address);

        listed.or_else(|| self.unlisted.get(&id)).map(String::as_str)
    }

    pub(super) fn note_sender(&mut self, sender: &Peer) {
        if self.address_of(sender.id).is_some() {
            return;
        }

        if self.unlisted.len() == UNLISTED_MAX {
            self.unlisted.clear();
        }
        self.unlisted.insert(sender.id, sender.address.clone());
    }
}
