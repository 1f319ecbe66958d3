//! The members follow from the log alone, whatever the flags of the member that applies it.
//! docs/reference/guarantees.md, Durability and consistency.

use std::collections::BTreeMap;

use norn_node::{Node, Reader};

use crate::event_log::history::CheckResult;

#[derive(Default)]
pub(super) struct Monitor {
    /// By applied index: the ID of each member, and whether it is a learner.
    members: BTreeMap<u64, Vec<(u64, bool)>>,
}

impl Monitor {
    /// Compares the node's members with the first list that was recorded for its applied index. At
    /// index 0, no entry has decided them yet.
    pub(super) fn check<R: Reader>(&mut self, node: &Node<R>) -> CheckResult {
        let own = || node.members().iter().map(|member| (member.id, member.is_learner));
        let first = self.members.entry(node.applied()).or_insert_with(|| own().collect());
        demand!(
            node.applied() == 0 || own().eq(first.iter().copied()),
            "The same log gives the same members.",
            "index {}: {:x?}, and elsewhere {first:x?}",
            node.applied(),
            own().collect::<Vec<_>>()
        );
        Ok(())
    }
}
