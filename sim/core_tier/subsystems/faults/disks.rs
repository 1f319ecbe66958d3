//! Disks that are slow, full or failing, and crashes, also during the next start.

use norn_node::{Node, NodeInput};
use norn_storage::DiskQueue;

use super::FaultyCluster;
use crate::core_tier::subsystems::test_cluster::complete_writes;

impl FaultyCluster<'_> {
    /// Makes the writes of one queue, or of both, wait for [`FaultyCluster::complete_write`].
    pub(super) fn slow_down_disk(&mut self, member: u64) {
        self.record("slow disk", member);
        self.cluster.disks[&member].defer(true);

        match *self.rng.pick(&[None, Some(DiskQueue::Log), Some(DiskQueue::Bulk)]) {
            Some(queue) => self.fast_queues.insert(member, queue),
            None => self.fast_queues.remove(&member),
        };
    }

    pub(super) fn complete_write(&mut self, member: u64) {
        let disk = &self.cluster.disks[&member];
        let queues = [DiskQueue::Log, DiskQueue::Bulk];
        let waiting: Vec<_> = queues.into_iter().filter(|queue| disk.waiting(*queue) > 0).collect();

        if !waiting.is_empty() {
            disk.complete_next(*self.rng.pick(&waiting));
        }
        self.cluster.input(member, NodeInput::Wake);
    }

    /// Completes one write of each queue that is not slow. Returns whether there was any.
    pub(super) fn complete_fast_writes(&mut self) -> bool {
        let mut has_completed = false;

        for (member, queue) in &self.fast_queues {
            let is_running = self.cluster.nodes.contains_key(member);

            if is_running && self.cluster.disks[member].complete_next(*queue).is_some() {
                self.cluster.input(*member, NodeInput::Wake);
                has_completed = true;
            }
        }
        has_completed
    }

    /// Leaves room for nothing, for a record, or for a small file. The member stops if it then
    /// cannot install a snapshot.
    pub(super) fn fill_disk(&mut self, member: u64) {
        self.record("fill disk", member);
        self.allow_failure(member);

        let disk = &self.cluster.disks[&member];
        let free_bytes_max = *self.rng.pick(&[0, 300, 5_000]);
        disk.limit_bytes(Some(disk.used_bytes() + self.rng.between(0, free_bytes_max)));
    }

    /// Makes one of the next operations fail, which must stop the member.
    pub(super) fn fail_disk(&mut self, member: u64) {
        self.record("fail disk", member);
        self.allow_failure(member);
        self.failing_disks.insert(member);

        let disk = &self.cluster.disks[&member];
        match self.rng.below(3) {
            0 => disk.fail_sync(self.rng.between(1, 4)),
            1 => disk.fail_op(self.rng.between(1, 12)),
            _ => disk.fail_read(self.rng.between(1, 3)),
        }
    }

    fn allow_failure(&mut self, member: u64) {
        self.cluster.nodes.get_mut(&member).expect("it runs").outputs.may_fail = true;
    }

    /// Makes all disks work. A failure that is planned must not happen later, and only a crash
    /// cancels it.
    pub(super) fn heal_disks(&mut self) {
        for member in self.failing_disks.clone() {
            self.crash(member);
        }

        for disk in self.cluster.disks.values() {
            disk.limit_bytes(None);
            complete_writes(disk);
            disk.defer(false);
        }
        self.fast_queues.clear();
    }

    /// Restarts the members that have stopped for an error of their disk.
    pub(super) fn restart_failed_members(&mut self) {
        for member in self.running().collect::<Vec<_>>() {
            if self.cluster.node(member).has_failed() {
                self.crash(member);
            }
        }
    }

    /// Ends a member's process, and starts it again unless it has been removed.
    pub(in crate::core_tier::subsystems) fn crash(&mut self, member: u64) {
        self.record("crash", member);

        let is_removed = self.is_removed(member);
        self.end_process(member);
        self.lose_volatile_state(member);

        // The peers of a process that has ended see its connections close.
        if self.rng.chance_permille(500) {
            for peer in self.running().collect::<Vec<_>>() {
                self.cluster.input(peer, NodeInput::PeerDown { peer: member });
            }
        }

        if is_removed {
            return self.members.retain(|id| *id != member);
        }

        self.cluster.disks[&member].defer(false);
        self.fast_queues.remove(&member);
        while self.rng.chance_permille(300) {
            self.interrupt_start(member);
        }

        self.cluster.disks[&member].limit_bytes(None);
        self.cluster.start(member);
        self.report_connections(member, true);
    }

    pub(super) fn end_process(&mut self, member: u64) {
        // A transfer reads the files of its sender.
        self.cluster.finish_transfers();

        self.cluster.nodes.remove(&member);
        self.failing_disks.remove(&member);
        *self.incarnations.entry(member).or_default() += 1;
    }

    /// After a kill, the page cache keeps the unsynced writes, which a later power loss may undo.
    fn lose_volatile_state(&mut self, member: u64) {
        let disk = self.cluster.disks.get_mut(&member).expect("every member has a disk");

        if self.rng.chance_permille(300) {
            disk.kill(self.rng.next());
        } else {
            disk.crash(self.rng.next());
        }
    }

    /// Starts a member on a full disk, or until one of its fsyncs, and crashes it again.
    fn interrupt_start(&mut self, member: u64) {
        self.record("interrupt start", member);

        let mut disk = self.cluster.disks[&member].clone();
        if self.rng.chance_permille(400) {
            disk.limit_bytes(Some(disk.used_bytes().saturating_sub(self.rng.below(2) * 1_000)));
        } else {
            disk.freeze_at_sync(self.rng.between(1, 8));
        }

        // Whether this start fails does not matter. The next one must succeed.
        let reader = disk.clone();
        let config = self.cluster.configs[&member].clone();
        _ = Node::open(&mut disk, reader, config, self.cluster.now);

        self.lose_volatile_state(member);
    }
}
