//! Disk corruption, and the operator's reaction when a member reports it.
//!
//! Only one disk per run is corrupted, and only in a cluster with at least three voters, so that
//! the others hold all acknowledged writes. The `ruin` profile has no such limit. A member is
//! replaced only if its WAL is damaged: see `repair.rs` for how it handles any other damage.

use norn_harness::record::EventKind;
use norn_harness::rng::{Rng, mix};

use norn_storage::{FileName, MisdirectedWrite};

use super::{ScheduledEvent, World};
use crate::driver::operator::Task;
use crate::machine::damage;
use crate::machine::member_files::sealed_files;
use crate::run_plan::profile::Profile;

const VOTERS_MIN: usize = 3;

impl World {
    pub(super) fn corrupt_disk(&mut self, node: usize, draw: u64, down_us: u64) {
        let member = &self.members[node];
        if let Err(failure) = damage::check_start_without_wal(&member.disk.inner, &member.config) {
            return self.fail(failure);
        }

        let is_ruin = self.options.profile == Profile::Ruin && member.host.is_some();
        if !is_ruin && !self.may_corrupt_disk(node) {
            return;
        }

        if damage::keeps_files(draw) && mix(draw).is_multiple_of(2) {
            // The running member only notices this damage in a scrub or a read.
            self.schedule(down_us, ScheduledEvent::Scrub { node });
        } else {
            self.crash(node, true, down_us);
        }

        let Some(damage) = damage::inflict(&self.members[node].disk.inner, draw) else { return };
        self.members[node].is_rotten = true;
        if damage.is_in_wal {
            self.damaged_wals.insert(node);
        }
        self.counts.flipped_bits += 1;
        self.trace.record_with_detail(self.now, EventKind::Log { node }, || damage.text);
    }

    /// Misdirects a write to the revision log. The intended location keeps its old data, and
    /// another file is corrupted. WAL writes are never misdirected, and the last WAL segment is
    /// never the target: a hole at its end looks like the result of a power loss. A hole at the end
    /// of the revision log is refilled from the WAL.
    pub(super) fn misdirect_write(&mut self, node: usize, nth: u64, draw: u64) {
        if !self.may_corrupt_disk(node) {
            return;
        }

        let mut rng = Rng::new(draw);
        let disk = &self.members[node].disk;
        let files = sealed_files(disk);
        if files.is_empty() {
            return;
        }

        let to = rng.pick(&files).clone();
        let sector = rng.next();
        if to.parent() == self.members[node].config.wal_dir {
            self.damaged_wals.insert(node);
        }
        disk.inner.misdirect_write(MisdirectedWrite {
            nth,
            dir: FileName::new("member/rev"),
            to,
            sector,
        });
        self.members[node].is_rotten = true;
    }

    /// Records that a write was misdirected.
    pub(super) fn record_misdirected_write(&mut self, node: usize) {
        if let Some(text) = self.members[node].disk.inner.take_misdirect_report() {
            self.counts.strays += 1;
            self.trace.record_with_detail(self.now, EventKind::Log { node }, || text);
        }
    }

    /// Whether this member's disk may be damaged: the other voters are a majority, and no other
    /// disk is damaged.
    fn may_corrupt_disk(&self, node: usize) -> bool {
        let voters = self.current_members().filter(|(_, votes)| *votes).count();
        let mut members = self.members.iter().enumerate();
        let is_only = members.all(|(other, member)| other == node || !member.is_rotten);
        voters >= VOTERS_MIN && is_only && self.members[node].host.is_some()
    }

    /// Has the operator replace a member that refuses to start.
    pub(super) fn replace_member(&mut self, node: usize) {
        let member = &mut self.members[node];
        if member.is_member && !member.is_replaced {
            member.is_replaced = true;
            self.schedule(0, ScheduledEvent::Operator(Task::Replace { node }));
        }
    }
}
