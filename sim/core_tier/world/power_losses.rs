//! Checks what a power loss would leave now, on copies of a member's disk. A real one rarely meets
//! the writes that are rare, and few of the ways to tear them are harmful.

use std::mem::discriminant;

use norn_harness::disk::SimDisk;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::{Rng, mix};
use norn_node::{Node, Time};
use norn_storage::{Disk as _, DiskBatch, DiskOp};

use super::World;
use crate::checkers::invariants::state;
use crate::run_plan::focus::Focus;

/// The share of first occurrences of a kind of write that are checked, in thousandths, and the
/// number of copies.
const CHECKED: (u64, u64) = (100, 1);
const CHECKED_WITH_FOCUS: (u64, u64) = (1_000, 3);
/// A retry meets what the failed write has left, so there are many more ways to tear it.
const CHECKED_RETRIES: (u64, u64) = (1_000, 16);

/// The kinds of operations in a batch, and the kinds of their files.
fn shape(batch: &DiskBatch) -> u64 {
    use std::hash::{DefaultHasher, Hash as _, Hasher as _};

    let mut kinds = 0;
    for op in batch.ops.iter().filter(|op| !matches!(op, DiskOp::Write { .. })) {
        let name_parts = op.file().and_then(|file| file.base().rsplit_once('.'));
        let suffix = name_parts.map(|(_, suffix)| suffix);

        let mut hasher = DefaultHasher::new();
        (discriminant(op), suffix).hash(&mut hasher);
        kinds |= 1 << (hasher.finish() % 64);
    }
    kinds
}

impl World {
    /// Call it after a turn that has submitted a batch. The more often a kind of batch has
    /// occurred, the less likely is a check.
    pub(super) fn check_power_losses(&mut self, node: usize) -> CheckResult {
        let Some(running) = self.checked_node(node) else { return Ok(()) };
        let kind = running.writes_in_flight().fold(0, |kind, batch| kind | shape(batch));
        let lacks_space = running.lacks_disk_space();

        let seen = self.write_kinds.entry((kind, lacks_space)).or_default();
        *seen += 1;

        let (permille, copies) = match self.focus {
            _ if lacks_space => CHECKED_RETRIES,
            Focus::Storage => CHECKED_WITH_FOCUS,
            _ => CHECKED,
        };

        let mut rng = Rng::new(self.options.seed ^ mix(self.counts.events));
        if rng.below(1_000 * *seen * *seen) >= permille {
            return Ok(());
        }

        let running = self.checked_node(node).expect("it was found above");
        for _ in 0..copies {
            self.check_copy(node, running, rng.next())?;
        }
        Ok(())
    }

    /// Checks the disks of all members. A member that never restarts would otherwise never read
    /// what its checkpoints, compactions and collections have left.
    pub(crate) fn check_disks(&self) -> CheckResult {
        for node in 0..self.members.len() {
            if let Some(running) = self.checked_node(node) {
                self.check_copy(node, running, mix(self.options.seed ^ self.now))?;
            }
        }
        Ok(())
    }

    /// The node of a running member whose disk has no injected damage.
    pub(super) fn checked_node(&self, node: usize) -> Option<&Node> {
        let member = &self.members[node];
        let is_checked = member.is_member && !member.is_rotten && !member.may_fail;

        member.host.as_ref().map(|host| host.node()).filter(|_| is_checked)
    }

    /// Cuts the power of a copy of a member's disk. `seed` decides which of the writes in flight
    /// survive.
    pub(super) fn copy_after_power_loss(&self, node: usize, running: &Node, seed: u64) -> SimDisk {
        let mut disk = self.members[node].disk.inner.snapshot_image();
        disk.defer(true);
        for batch in running.writes_in_flight() {
            disk.submit(batch.clone());
        }

        disk.crash(seed);
        disk.defer(false);
        SimDisk::wrapping(disk)
    }

    /// Opens a copy of a member's disk that has lost power.
    fn check_copy(&self, node: usize, running: &Node, seed: u64) -> CheckResult {
        let member = &self.members[node];
        let disk = self.copy_after_power_loss(node, running, seed);
        let opened =
            Node::open(&mut disk.clone(), disk.reader(), member.config.clone(), Time::from_ms(1));

        let problem = match opened {
            Ok(copy) => {
                state::check_data(node, &copy, &self.raft.model, copy.applied())?;
                self.find_loss(running, &copy)
            }
            Err(error) => Some(error.to_string()),
        };

        let Some(problem) = problem else { return Ok(()) };
        let detail = format!("a copy of n{}: {problem}", node + 1);
        Err(Failure::new("A power loss at any time keeps all that is durable.", detail))
    }

    fn find_loss(&self, running: &Node, copy: &Node) -> Option<String> {
        let durable = running.raft().storage();
        let found = copy.raft().storage();
        let before = durable.hard_state();
        let after = found.hard_state();

        let has_vote = after.term > before.term
            || (after.term == before.term && (before.vote.is_none() || before.vote == after.vote));
        let has_log = found.last_index() >= before.commit.min(durable.last_index())
            && copy.raft().committed().0 >= running.durable_commit();

        let current = copy.store().current();
        let revision = self.raft.model.at_index.get(&copy.applied()).map(|(revision, _)| *revision);
        let has_store = revision.is_none_or(|revision| revision == current);

        if has_vote && has_log && has_store {
            return None;
        }

        let status = copy.raft().status();
        let problem = format!(
            "{before:?} was durable; it has {status:?}, revision {current} for {revision:?}"
        );
        Some(problem)
    }
}
