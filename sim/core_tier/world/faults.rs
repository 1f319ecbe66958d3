//! Injecting faults, and healing them.

use norn_harness::fault::Fault;
use norn_harness::fault_log::{ClusterFault, MachineFault, OPEN_ENDED};
use norn_harness::network::Network;
use norn_harness::record::EventKind;
use norn_harness::rng::{Rng, mix};

use norn_node::NodeInput;

use super::{ScheduledEvent, World};
use crate::checkers::invariants::versions::NEWEST;
use crate::machine::CrashPoint;

/// One in this many pauses hangs the disk instead of the process.
const PAUSES_PER_HANG: u64 = 4;
/// Of this many partitions, one only resets connections, and two reject them.
const PARTITION_STYLES: u64 = 6;

impl World {
    /// Records a fault that begins now, and that no event of the trace shows.
    pub(super) fn log_fault(&mut self, node: usize, fault: MachineFault, for_us: u64) {
        self.trace.faults.add(node, fault, self.now, for_us);
    }

    /// A short fault does not end a longer one that it overlaps.
    pub(super) fn limit_disk(&mut self, node: usize, bytes: u64, for_us: u64) {
        self.members[node].disk.inner.limit_bytes(Some(bytes));
        self.log_fault(node, MachineFault::FullDisk, for_us);

        let until = self.full.entry(node).or_default();
        *until = (*until).max(self.now + for_us);
        self.schedule(for_us, ScheduledEvent::FreeDiskSpace { node });

        // The first scrub may begin a rewrite, and the second meets it while it waits for space.
        for thirds in [1, 2] {
            self.schedule(for_us / 3 * thirds, ScheduledEvent::Scrub { node });
        }
    }

    pub(super) fn free_disk(&mut self, node: usize) {
        self.full.remove(&node);
        self.trace.faults.end(node, MachineFault::FullDisk, self.now);
        self.members[node].disk.inner.limit_bytes(None);
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        let kind = EventKind::Fault { kind: fault.kind(), node: fault.node() };
        self.trace.record_with_detail(self.now, kind, || format!("{fault:?}"));

        if let Fault::FailSync { node, .. }
        | Fault::Rot { node, .. }
        | Fault::Unreadable { node, .. }
        | Fault::Stray { node, .. } = fault
        {
            self.log_fault(self.fault_target(node), MachineFault::BadDisk, OPEN_ENDED);
        }

        match fault {
            Fault::Crash { node, power, in_batches, sends, down_us, boot_syncs } => {
                let point = CrashPoint { batches: in_batches, power, sends, down_us };
                self.inject_crash(self.fault_target(node), point, boot_syncs);
            }
            Fault::Blackout { power, down_us } => self.inject_blackout(power, down_us),
            Fault::Partition { draw, for_us } => self.inject_partition(draw, for_us),
            Fault::Pause { node, for_us } => self.pause_or_hang(self.fault_target(node), for_us),
            Fault::FailSync { node, nth } => {
                let node = self.fault_target(node);
                if self.members[node].host.is_some() {
                    self.members[node].disk.inner.fail_sync(nth);
                    self.members[node].may_fail = true;
                }
            }
            Fault::Rot { node, draw, down_us } => {
                self.corrupt_disk(self.fault_target(node), draw, down_us);
            }
            Fault::Unreadable { node, nth, at_start, down_us } => {
                self.inject_read_error(self.fault_target(node), nth, at_start, down_us);
            }
            Fault::Stray { node, nth, draw } => {
                self.misdirect_write(self.fault_target(node), nth, draw);
            }
            Fault::Upgrade { node, down_us } => {
                self.members[node].version = NEWEST;
                if self.members[node].host.is_some() {
                    self.crash(node, false, down_us);
                }
            }
            Fault::Full { node, room_bytes, for_us } => {
                self.inject_full_disk(self.fault_target(node), room_bytes, for_us);
            }
            Fault::Transfer { node } => {
                self.trace.faults.add_to_cluster(ClusterFault::LeadershipTransfer, self.now, 0);
                self.turn(self.fault_target(node), NodeInput::TransferLeadership);
            }
        }
    }

    /// Crashes a running member: at once, or after the batches that `point` waits for.
    fn inject_crash(&mut self, node: usize, point: CrashPoint, boot_syncs: u64) {
        if self.members[node].host.is_none() {
            return;
        }

        self.members[node].boot_syncs = boot_syncs;
        if point.batches == 0 {
            self.crash(node, point.power, point.down_us);
        } else {
            self.members[node].crash_in = Some(point);
        }
    }

    fn inject_blackout(&mut self, power: bool, down_us: u64) {
        for node in 0..self.members.len() {
            if self.members[node].host.is_some() {
                self.crash(node, power, down_us + node as u64 * 1_000);
            }
        }
    }

    fn inject_full_disk(&mut self, node: usize, room_bytes: u64, for_us: u64) {
        let used_bytes = self.members[node].disk.inner.used_bytes();
        self.limit_disk(node, used_bytes + room_bytes, for_us);
        self.counts.full_disks += 1;

        // A server polls, so the write that fails may come first.
        if room_bytes % 2 == 1 {
            self.measured_us = Some(self.now);
            self.turn(node, NodeInput::FreeSpace { bytes: room_bytes });
        }
    }

    fn inject_partition(&mut self, draw: u64, for_us: u64) {
        let leader = self.leader();
        let mut rng = Rng::new(draw);
        let links = Network::draw_partition(&mut rng, self.members.len(), leader);

        // A firewall may reject instead of dropping. If the links then stay up, only the
        // connections were reset, as by a proxy that restarts.
        let style = mix(draw) % PARTITION_STYLES;
        if style <= 2 {
            for (from, to) in &links {
                self.report_down(*to, *from);
            }
        }
        if style != 0 {
            self.partition(links, for_us);
        }
    }

    /// Pauses a process or, occasionally, hangs only its disk, for twice as long.
    fn pause_or_hang(&mut self, node: usize, for_us: u64) {
        if mix(for_us).is_multiple_of(PAUSES_PER_HANG) {
            self.hang_disk(node, 2 * for_us);
        } else {
            self.pause(node, for_us);
        }
    }

    /// The disk's writes neither complete nor fail, while the process keeps running.
    pub(super) fn hang_disk(&mut self, node: usize, for_us: u64) {
        self.trace.record_with_detail(self.now, EventKind::Log { node }, || {
            format!("disk hangs for {for_us} us")
        });
        self.hung.insert(node, self.now + for_us);
        self.log_fault(node, MachineFault::HungDisk, for_us);
    }

    /// Tells `observer` that its connections from `peer` were reset, and a new one refused.
    pub(super) fn report_down(&mut self, observer: usize, peer: usize) {
        let latency_us = self.options.latency_us;
        let delay = latency_us + mix(self.now + observer as u64) % (4 * latency_us + 1);
        let input = NodeInput::PeerDown { peer: self.members[peer].id };
        let incarnation = self.members[observer].incarnation;
        self.schedule(delay, ScheduledEvent::Input { node: observer, incarnation, input });
    }

    /// Pauses a member and queues its inputs. After the pause, client calls may be handled before
    /// peer messages, because they use different connections.
    pub(super) fn pause(&mut self, node: usize, for_us: u64) {
        self.trace.record(self.now, EventKind::Pause { node, for_us });
        self.members[node].paused_until = self.now + for_us;
        self.members[node].calls_first = for_us.is_multiple_of(2);
        self.schedule(for_us, ScheduledEvent::Resume { node });
    }

    pub(super) fn resume(&mut self, node: usize) {
        if self.members[node].paused_until > self.now {
            return;
        }

        let peers = (0..self.members.len()).filter(|at| *at != node && self.members[*at].is_member);
        let mut inputs: Vec<_> = peers.map(|peer| self.accepts_segments(peer)).collect();
        let member = &mut self.members[node];
        inputs.extend(member.take_held_inputs());

        if std::mem::take(&mut member.calls_first) {
            member.is_waking = true;
            self.renew_lease_after_pause(node);

            let is_call = |input: &mut NodeInput| matches!(input, NodeInput::Call { .. });
            let calls = inputs.extract_if(.., is_call).collect();
            self.turns(node, calls);

            // Peer messages follow one by one.
            for input in inputs {
                self.turn(node, input);
            }
            self.members[node].is_waking = false;
            return;
        }
        self.turns(node, inputs);
    }

    pub(super) fn partition(&mut self, links: Vec<(usize, usize)>, for_us: u64) {
        for &(from, to) in &links {
            self.trace.record(self.now, EventKind::Cut { from, to });
            let peer = self.members[to].id;
            self.deliver_input_later(from, NodeInput::PeerActive { peer, is_active: false });
        }

        self.network.cut(links);
        self.counts.partitions += 1;

        // The count lets `RestoreLinks` see whether a later partition has superseded this one.
        self.partitions += 1;
        self.schedule(for_us, ScheduledEvent::RestoreLinks { count: self.partitions });
    }

    /// Ends all faults. From now on, the cluster has to recover.
    pub(crate) fn heal(&mut self) {
        self.is_healed = true;
        self.lagging = None;
        self.stalled = None;
        self.hung.clear();
        self.losing_appends.clear();
        self.trace.record(self.now, EventKind::Heal);

        self.partitions += 1;
        self.network.heal();
        self.restore_links();

        for node in 0..self.members.len() {
            self.heal_machine(node);
        }

        if self.options.quota_bytes > 0 {
            self.raise_quotas();
        }
    }

    fn heal_machine(&mut self, node: usize) {
        self.members[node].crash_in = None;
        self.members[node].paused_until = 0;

        self.free_disk(node);
        self.members[node].disk.inner.clear_media_faults();
        self.members[node].disk_armed = [false; 2];
        self.schedule_disk_completions(node);

        self.schedule(0, ScheduledEvent::Resume { node });
        self.schedule(1, ScheduledEvent::Start { node });
    }

    /// Pauses the leader once more, after the cluster has recovered and the clients have finished.
    /// If it wrongly renews leases because it does not know that it was deposed, no later renewal
    /// or election masks that.
    pub(crate) fn final_leader_pause(&mut self) {
        let for_us = self.options.last_pause_us;
        let Some(node) = self.leader().filter(|_| for_us > 0) else { return };

        // An even duration makes the member handle client calls first.
        self.pause(node, for_us & !1);
        self.run_until(self.now + for_us + 1);
    }

    /// Raises the quota of all members, which requires a restart.
    fn raise_quotas(&mut self) {
        for node in 0..self.members.len() {
            if self.members[node].host.is_some() {
                self.crash(node, false, 1_000);
            }
        }
    }
}
