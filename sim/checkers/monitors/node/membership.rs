//! The members follow from the log alone, whatever the flags of the member that applies it.
//! docs/reference/guarantees.md, Durability and consistency.

use std::collections::BTreeMap;

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_node::Node;
use norn_raft::{Index, Term};

#[derive(Default)]
pub(super) struct Monitor {
    /// By applied index: the ID of each member, and whether it is a learner.
    members: BTreeMap<u64, Vec<(u64, bool)>>,
}

impl Monitor {
    /// Compares the node's members with the first list that was recorded for its applied index. At
    /// index 0, no entry has decided them yet.
    pub(super) fn check(&mut self, node: &Node) -> CheckResult {
        let own = || node.members().iter().map(|member| (member.id, member.is_learner));
        let first = self.members.entry(node.applied()).or_insert_with(|| own().collect());
        demand!(
            node.applied() == 0 || own().eq(first.iter().copied()),
            "The same log gives the same members.",
            "index {}: {:x?}, and elsewhere {first:x?}",
            node.applied(),
            own().collect::<Vec<_>>()
        );
        check_raft_agrees(node)
    }
}

/// Raft has the voters and the learners of the applied entries. It is ahead of them only while it
/// has a snapshot that is not installed yet, and during the bootstrap, whose entries have term 1.
fn check_raft_agrees(node: &Node) -> CheckResult {
    let raft = node.raft();
    let is_level = raft.term_at(Index(node.applied())).is_some_and(|term| term > Term(1));
    if !is_level || node.has_failed() {
        return Ok(());
    }

    let of_raft = raft.conf_state();
    let of_members = node.members().conf_state();
    demand!(
        (&of_raft.voters, &of_raft.learners) == (&of_members.voters, &of_members.learners),
        "Raft has the members that were applied.",
        "index {}: raft has {of_raft:?}, and the members are {of_members:?}",
        node.applied()
    );
    Ok(())
}
