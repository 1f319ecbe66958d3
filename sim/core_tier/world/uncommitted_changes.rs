//! Starts copies of a member's disk while its log ends with membership changes that it does not
//! know to be committed. A start must decide which of them count, and a log stays like that
//! only for milliseconds, so few crashes meet one.

use std::collections::BTreeSet;

use norn_harness::failure::CheckResult;
use norn_node::Node;
use norn_raft::{ConfChangeKind, Entry, EntryKind, Index, codec};

use super::World;
use crate::core_tier::disaster_recovery;
use crate::run_plan::focus::Focus;

/// Torn copies that a run starts, and how many of them come from one write.
const TORN_COPIES_MAX: usize = 48;
const TORN_COPIES_PER_WRITE: usize = 8;

/// What a run has checked so far.
#[derive(Default)]
pub(super) struct ChangeDrills {
    forced: BTreeSet<Situation>,
    torn_copies: usize,
}

/// The properties of an uncommitted change on which `--force-new-cluster` depends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Situation {
    is_removal: bool,
    is_about_itself: bool,
    has_one_peer: bool,
}

impl World {
    /// Call it after each turn of a member. `has_submitted` tells whether that began a write.
    pub(super) fn drill_uncommitted_changes(
        &mut self,
        node: usize,
        has_submitted: bool,
    ) -> CheckResult {
        // A failpoint of an overlap would hold the copies too, because they have the member's ID.
        let is_possible = self.raft.lost_at.is_none() && !self.members[node].disk.ignores_sync;
        if !is_possible || self.focus == Focus::Overlap {
            return Ok(());
        }

        if has_submitted {
            self.start_torn_copies(node)?;
        }
        self.force_new_cluster_in_new_situation(node)
    }

    /// A log with two changes proves the first one committed, even if the write of that commit
    /// index is torn.
    fn start_torn_copies(&mut self, node: usize) -> CheckResult {
        let Some(running) = self.checked_node(node) else { return Ok(()) };
        let commit = Index(running.durable_commit());
        let has_two_changes = changes(running, commit, running.raft().last_index()).count() >= 2;
        if !has_two_changes || self.change_drills.torn_copies >= TORN_COPIES_MAX {
            return Ok(());
        }

        let mut rng = self.options.rng_for("torn changes").fork(self.counts.events);
        for _ in 0..TORN_COPIES_PER_WRITE {
            let disk = self.copy_after_power_loss(node, running, rng.next());
            disaster_recovery::run_isolated(self.now, node, &self.members[node], disk)?;
        }

        self.change_drills.torn_copies += TORN_COPIES_PER_WRITE;
        Ok(())
    }

    fn force_new_cluster_in_new_situation(&mut self, node: usize) -> CheckResult {
        let Some(running) = self.checked_node(node) else { return Ok(()) };
        let is_new = |situation: &Situation| !self.change_drills.forced.contains(situation);
        let Some(situation) = situation(running).filter(is_new) else { return Ok(()) };

        let mut rng = self.options.rng_for("forced change").fork(self.counts.events);
        let disk = self.copy_after_power_loss(node, running, rng.next());
        let member = &self.members[node];
        disaster_recovery::force_new_cluster(&mut rng, self.now, node, member, disk, &self.raft)?;

        self.change_drills.forced.insert(situation);
        Ok(())
    }
}

/// Describes the last change that is durable, unless the durable commit index covers it.
fn situation(node: &Node) -> Option<Situation> {
    let log = node.raft().storage();
    let entry = changes(node, log.hard_state().commit, log.last_index()).last()?;
    let change = codec::decode_conf_change(entry.data.clone()).ok()?;

    Some(Situation {
        is_removal: change.kind == ConfChangeKind::RemoveNode,
        is_about_itself: change.node_id.0 == node.id(),
        has_one_peer: node.members().len() == 2,
    })
}

/// The membership changes after `commit` and up to `last`, without those of the bootstrap.
fn changes(node: &Node, commit: Index, last: Index) -> impl Iterator<Item = &Entry> {
    let raft = node.raft();
    let first = commit.next().max(raft.first_index());
    let entries = (first.0..=last.0).filter_map(|index| raft.entry(Index(index)));

    entries.filter(|entry| entry.kind == EntryKind::ConfChange && entry.term.0 > 1)
}
