//! The limit by which a log entry that adds a learner is judged.
//!
//! etcd applies such an entry with the value that `--max-learners` has at that time, so a replay
//! after a change of the flag can produce other members, and with them another quorum. Norn writes
//! the proposer's limit into the entry, where etcd ignores it.
//!
//! Entries of etcd and of earlier builds have no limit. For those, later records show the outcome:
//! no client learns the ID of a rejected learner, so no other record names it. The exception is a
//! voter with the same URLs that is added in the same second, and so gets the same ID.

use std::collections::BTreeSet;

use norn_raft::{ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, Index, codec};
use serde::{Deserialize, Serialize};

use super::{ChangeContext, Member, Members, go_json};
use crate::command::published_attributes;

/// The context of an entry that adds a learner.
#[derive(Serialize, Deserialize)]
struct LearnerContext {
    #[serde(flatten)]
    change: ChangeContext,
    #[serde(rename = "maxLearners")]
    learners_max: usize,
}

pub(crate) fn context_with_limit(change: ChangeContext, learners_max: usize) -> String {
    go_json(&LearnerContext { change, learners_max })
}

/// The limit that an entry carries, or `None` if it adds a learner without one. Other kinds of
/// change are not limited, which `usize::MAX` expresses.
pub(crate) fn limit_in_entry(change: &ConfChange) -> Option<usize> {
    if change.kind != ConfChangeKind::AddLearnerNode {
        return Some(usize::MAX);
    }
    let context: LearnerContext = serde_json::from_slice(&change.context).ok()?;
    Some(context.learners_max)
}

/// What a member's records show about the entries that carry no limit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LearnerEvidence {
    /// IDs that have been learners.
    accepted: BTreeSet<u64>,
    /// IDs that an entry adds as voters. Their membership does not show that they were learners.
    added_as_voters: BTreeSet<u64>,
    /// The voters when this member joined. It has not received their entries yet.
    voters_at_join: BTreeSet<u64>,
    /// Up to this entry, every learner that is not in `accepted` was rejected.
    complete_until: Index,
}

impl LearnerEvidence {
    /// The evidence of a member that joins a cluster with these members.
    pub(crate) fn at_join(members: &[Member]) -> LearnerEvidence {
        LearnerEvidence {
            accepted: members.iter().map(|member| member.id).collect(),
            voters_at_join: members
                .iter()
                .filter(|member| !member.is_learner)
                .map(|member| member.id)
                .collect(),
            ..LearnerEvidence::default()
        }
    }

    /// Whether an entry that adds `id` as a voter must be applied as a promotion. This happens if
    /// the other members rejected a learner and then added a voter with the same ID, while this
    /// member accepted the learner on the evidence of [`Self::at_join`].
    pub(crate) fn promotes(&self, members: &Members, id: u64) -> bool {
        self.voters_at_join.contains(&id)
            && members.member(id).is_some_and(|member| member.is_learner)
    }

    /// Finds the IDs that the entries prove to have been accepted as learners.
    pub(crate) fn from_entries(entries: &[Entry]) -> LearnerEvidence {
        let changes = || {
            let changes = entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
            changes.filter_map(|entry| codec::decode_conf_change(entry.data.clone()).ok())
        };
        // If every change carries its limit, no evidence is needed, and no request is decoded.
        if changes().all(|change| limit_in_entry(&change).is_some()) {
            return LearnerEvidence::default();
        }

        let mut evidence = LearnerEvidence::default();
        // A promotion proves that the ID was a learner. IDs that were added as voters are noted
        // first, so that `add_members` below does not take them for learners.
        for change in changes().filter(|change| change.kind == ConfChangeKind::AddNode) {
            if ChangeContext::read(&change.context).is_ok_and(|context| context.is_promote) {
                evidence.accepted.insert(change.node_id.0);
            } else {
                evidence.added_as_voters.insert(change.node_id.0);
            }
        }

        // An ID was a member if another change names it, or if it has published its attributes.
        let changed = changes().filter(|change| change.kind != ConfChangeKind::AddLearnerNode);
        let requests = entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
        let started =
            requests.filter_map(|entry| published_attributes(&entry.data)).map(|(id, ..)| id);
        evidence.add_members(changed.map(|change| change.node_id.0).chain(started));

        evidence
    }

    /// Adds the learners of a checkpoint at the entry `index`. The entries given to `from_entries`
    /// must reach that index: all other learners up to it then count as rejected.
    pub(crate) fn add_checkpoint(&mut self, index: Index, members: &ConfState) {
        self.add_learners(members.learners.iter().map(|id| id.0));
        self.complete_until = index;
    }

    pub(crate) fn add_learners(&mut self, ids: impl Iterator<Item = u64>) {
        self.accepted.extend(ids);
    }

    /// Counts these members as accepted learners, except those that were added as voters. The
    /// entries given to `from_entries` must reach the point at which they were members.
    pub(crate) fn add_members(&mut self, ids: impl Iterator<Item = u64>) {
        self.accepted.extend(ids.filter(|id| !self.added_as_voters.contains(id)));
    }

    /// Whether only the store records the outcome of one of these entries.
    pub(crate) fn is_incomplete(&self, entries: &[Entry]) -> bool {
        entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange).any(|entry| {
            let change = codec::decode_conf_change(entry.data.clone());
            change.is_ok_and(|change| self.limit(entry.index, &change).is_none())
        })
    }

    /// A limit that gives the change in the entry `index` the outcome that it has on the other
    /// members. `usize::MAX` accepts the learner, and 0 rejects it. `None` if no record shows the
    /// outcome.
    pub(crate) fn limit(&self, index: Index, change: &ConfChange) -> Option<usize> {
        if let Some(limit) = limit_in_entry(change) {
            Some(limit)
        } else if self.accepted.contains(&change.node_id.0) {
            Some(usize::MAX)
        } else if index <= self.complete_until {
            Some(0)
        } else {
            None
        }
    }
}
