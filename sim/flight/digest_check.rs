//! Checks for members whose recordings have only digests of their state.

use std::collections::BTreeMap;

use norn_flight::NodeStatus;
use norn_harness::failure::{CheckResult, Failure};
use norn_raft::Role;

#[derive(Default)]
pub(super) struct DigestCheck {
    /// Leader by term.
    leaders: BTreeMap<u64, usize>,
    /// By applied index: the revision after it, and the first member that reported it.
    revisions: BTreeMap<u64, (i64, usize)>,
    last: BTreeMap<usize, NodeStatus>,
}

impl DigestCheck {
    pub(super) fn on_start(&mut self, node: usize) {
        self.last.remove(&node);
    }

    pub(super) fn observe(&mut self, node: usize, now: &NodeStatus) -> CheckResult {
        self.check_single_leader(node, now)?;
        self.check_monotonic(node, now)?;
        self.check_revision(node, now)
    }

    fn check_single_leader(&mut self, node: usize, now: &NodeStatus) -> CheckResult {
        if now.role == Role::Leader as u8 {
            let first = *self.leaders.entry(now.term).or_insert(node);
            if first != node {
                let detail = format!("term {}: n{} and n{}", now.term, first + 1, node + 1);
                return Err(Failure::new("A term has at most one leader.", detail));
            }
        }
        Ok(())
    }

    fn check_monotonic(&mut self, node: usize, now: &NodeStatus) -> CheckResult {
        let before = self.last.insert(node, *now).unwrap_or_default();
        if now.term < before.term || now.commit < before.commit || now.applied < before.applied {
            let detail = format!("n{}: {before:?}, then {now:?}", node + 1);
            return Err(Failure::new(
                "Term, commit index and applied index never decrease.",
                detail,
            ));
        }
        Ok(())
    }

    fn check_revision(&mut self, node: usize, now: &NodeStatus) -> CheckResult {
        let index = now.applied;
        let (revision, first) = *self.revisions.entry(index).or_insert((now.revision, node));

        if revision != now.revision {
            let other = now.revision;
            let detail =
                format!("index {index}: {revision} on n{}, {other} on n{}", first + 1, node + 1);
            return Err(Failure::new("The same log gives the same revision.", detail));
        }
        Ok(())
    }
}
