//! Disks that are slow, full or failing, and crashes, also during the next start.

use norn_node::{Host, Node, NodeEvent, NodeInput};
use norn_raft::Index;
use norn_storage::DiskQueue;

use super::FaultyCluster;
use crate::components::node::test_cluster::{NodeOutputs, complete_writes};

/// A probe takes as long as several other steps.
const PROBE_PERMILLE: u64 = 400;
/// Most batches are shorter.
const BATCH_OPERATIONS_MAX: u64 = 10;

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

    /// Completes one of the batches that wait, at any member.
    pub(super) fn complete_write(&mut self) {
        let queues = self.running().flat_map(|id| [(id, DiskQueue::Log), (id, DiskQueue::Bulk)]);
        let waiting: Vec<_> =
            queues.filter(|(id, queue)| self.cluster.disks[id].waiting(*queue) > 0).collect();
        if waiting.is_empty() {
            return;
        }

        // The states within a batch are the shortest, so a probe looks at one of them.
        let (member, queue) = *self.rng.pick(&waiting);
        if self.rng.chance_permille(PROBE_PERMILLE) {
            self.begin_batch(member, queue);
            self.probe_power_loss(member);
        }

        self.complete_next(member, queue);
        self.cluster.input(member, NodeInput::Wake);
    }

    /// Completes the first batch that waits in a queue. Returns whether there was one.
    fn complete_next(&self, member: u64, queue: DiskQueue) -> bool {
        let disk = &self.cluster.disks[&member];
        let syncs_before = disk.syncs();
        let Some(batch) = disk.complete_next(queue) else { return false };

        self.steps.describe(|| {
            let (node, syncs) = (self.numbers.of(member) + 1, disk.syncs() - syncs_before);
            format!("disk of n{node} completes {queue:?} batch {}, with {syncs} syncs", batch.0)
        });
        true
    }

    /// Runs the first few operations that wait in a queue.
    fn begin_batch(&mut self, member: u64, queue: DiskQueue) {
        for _ in 0..self.rng.below(BATCH_OPERATIONS_MAX) {
            self.cluster.disks[&member].step(queue);
        }
    }

    /// Starts a member on a copy of its disk that has lost power. The member itself runs on, so a
    /// case can try many more power losses than it could survive.
    pub(super) fn probe_power_loss(&mut self, member: u64) {
        if self.damaged.contains(&member) || self.is_removed(member) {
            return;
        }
        self.record("probe power loss", member);

        let mut disk = self.cluster.disks[&member].snapshot_image();
        disk.crash(self.rng.next());

        let reader = disk.reader();
        let config = self.cluster.configs[&member].clone();
        let opened = Node::open(&mut disk, reader, config, self.cluster.now);
        let node = opened.expect("a member starts after a power loss");

        // The first turn replays the committed entries.
        let mut host = Host::new(node, disk);
        host.run_turn(self.cluster.now, [NodeInput::Wake], &mut NodeOutputs::default());

        let raft = host.node().raft();
        let indexes = (raft.first_index().0 - 1..=raft.last_index().0).map(Index);
        assert!(indexes.filter_map(|index| raft.term_at(index)).is_sorted(), "a term falls");

        self.compare_with_peers(host.node());
    }

    /// A snapshot leaves the files in a state that the next append already changes.
    pub(super) fn probe_installed_snapshots(&mut self) {
        let is_install = |event: &mut NodeEvent| matches!(event, NodeEvent::Log { text, .. } if *text == "applied snapshot");

        for member in self.running().collect::<Vec<_>>() {
            let events = &mut self.cluster.nodes.get_mut(&member).expect("it runs").outputs.events;

            if events.extract_if(.., is_install).count() > 0 {
                self.probe_power_loss(member);
            }
        }
    }

    /// Completes one write of each queue that is not slow. Returns whether there was any.
    pub(super) fn complete_fast_writes(&mut self) -> bool {
        let mut has_completed = false;

        for (member, queue) in &self.fast_queues {
            let is_running = self.cluster.nodes.contains_key(member);

            if is_running && self.complete_next(*member, *queue) {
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
        self.begin_batch(member, DiskQueue::Bulk);

        let disk = &self.cluster.disks[&member];
        let free_bytes_max = *self.rng.pick(&[0, 300, 5_000]);
        let bytes = self.rng.between(0, free_bytes_max);
        disk.limit_bytes(Some(disk.used_bytes() + bytes));

        // Otherwise a write fails before the next measurement.
        if self.rng.chance_permille(300) {
            self.cluster.input(member, NodeInput::FreeSpace { bytes });
        }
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
    pub(in crate::components::node) fn crash(&mut self, member: u64) {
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
        self.cluster.delayed_turns.remove(&member);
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
        let reader = disk.reader();
        let config = self.cluster.configs[&member].clone();
        _ = Node::open(&mut disk, reader, config, self.cluster.now);

        self.lose_volatile_state(member);
    }
}
