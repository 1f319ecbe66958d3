//! The faults, and their end.

use norn_harness::fault::FaultKind;
use norn_harness::network::Network;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;

use super::machines::Input;
use super::{Event, Phase, World};
use crate::plan::{Fault, HEARTBEAT_US};

/// How much a skewed clock is too fast, in parts per million.
const CLOCK_RATES_PPM: [i64; 5] = [-500_000, -50_000, 50_000, 300_000, 1_000_000];

impl World<'_> {
    pub(super) fn inject(&mut self, fault: Fault, mut rng: Rng) {
        let running: Vec<usize> = self.running_nodes().collect();
        if running.is_empty() {
            return;
        }

        let any = *rng.pick(&running);
        let node = self.leader().filter(|_| rng.chance_permille(500)).unwrap_or(any);

        // Most faults either end before an election, or outlast one.
        let usual_us = *rng.pick(&[3, 25]) * HEARTBEAT_US;
        let for_us = rng.heavy_tailed(usual_us);

        match fault {
            Fault::Kill => self.crash(node, false, for_us),
            Fault::PowerLoss => self.crash(node, true, for_us),
            Fault::PowerLossInWrite => {
                self.record_fault(FaultKind::PowerLossInBatch, Some(node), "is imminent");
                self.machines[node].disk.freeze_at_sync(rng.between(1, 6));
            }
            Fault::Blackout => {
                self.record_fault(FaultKind::Blackout, None, "");

                for node in running {
                    self.crash(node, true, rng.heavy_tailed(3 * HEARTBEAT_US));
                }
            }
            Fault::FailedSync => {
                self.record_fault(FaultKind::FailSync, Some(node), "is imminent");
                self.machines[node].disk.fail_sync(rng.between(1, 6));
                self.machines[node].has_failing_disk = true;
            }
            Fault::FullDisk => {
                self.record_fault(FaultKind::Full, Some(node), "");

                let machine = &mut self.machines[node];
                machine.disk.limit_bytes(Some(machine.disk.used_bytes() + rng.below(2_000)));
                machine.has_failing_disk = true;
            }
            Fault::Partition => self.partition(&mut rng, for_us),
            Fault::Pause => self.pause(node, for_us),
            Fault::DiskStall => self.stall_disk(node, for_us),
            Fault::SlowCall => {
                self.slow_down_call(node, for_us);

                // A snapshot may then arrive while committed entries still wait for the call.
                if rng.chance_permille(500) {
                    self.schedule(for_us / 4, Event::Isolate { node, for_us: for_us / 2 });
                }
            }
            Fault::ClockSkew => {
                let ppm = *rng.pick(&CLOCK_RATES_PPM);

                self.record_fault(FaultKind::Drift, Some(node), &format!("{:+}%", ppm / 10_000));
                self.set_clock_rate(node, ppm);
            }
            Fault::Stop => self.request_stop(node),
            Fault::Stranger => {
                self.record_fault(FaultKind::Nonsense, Some(node), "and another group");
                self.deliver(node, Input::Stranger);
            }
        }
    }

    pub(super) fn stall_disk(&mut self, node: usize, for_us: u64) {
        self.record_fault(FaultKind::Pause, Some(node), "in its disk");
        self.machines[node].disk_stalled_until_us = self.now_us + for_us;
    }

    pub(super) fn slow_down_call(&mut self, node: usize, for_us: u64) {
        self.record_fault(FaultKind::Pause, Some(node), "in its next command or query");
        self.machines[node].slow_call_us = for_us;
    }

    pub(super) fn request_stop(&mut self, node: usize) {
        self.record_fault(FaultKind::Transfer, Some(node), "before it stops");
        self.deliver(node, Input::Stop);
    }

    pub(super) fn record_fault(&mut self, kind: FaultKind, node: Option<usize>, detail: &str) {
        let place = || node.map_or(String::new(), |node| format!("of n{} ", node + 1));

        self.record_with_detail(EventKind::Fault { kind, node }, || place() + detail);
    }

    /// The running member that leads the latest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let term_led_by = |node: usize| {
            let raft = self.machines[node].member()?.raft();
            raft.is_leader().then(|| (raft.term(), node))
        };

        self.running_nodes().filter_map(term_led_by).max().map(|(_, node)| node)
    }

    fn partition(&mut self, rng: &mut Rng, for_us: u64) {
        let used = self.running_nodes().chain(self.member_nodes()).max().unwrap_or_default() + 1;
        let links = Network::draw_partition(rng, used, self.leader());

        self.cut(links, for_us);
    }

    pub(super) fn isolate(&mut self, node: usize, for_us: u64) {
        if self.phase == Phase::Faults {
            let others = self.running_nodes().filter(|other| *other != node);

            self.cut(others.flat_map(|other| [(node, other), (other, node)]).collect(), for_us);
        }
    }

    fn cut(&mut self, links: Vec<(usize, usize)>, for_us: u64) {
        self.record_fault(FaultKind::Partition, None, "");
        for (from, to) in &links {
            self.record(EventKind::Cut { from: *from, to: *to });
        }

        self.network.cut(links);
        self.schedule(for_us, Event::Mend);
    }

    pub(super) fn mend(&mut self) {
        self.network.restore_links();
        self.record(EventKind::Mend);
    }

    fn pause(&mut self, node: usize, for_us: u64) {
        self.record_fault(FaultKind::Pause, Some(node), "");
        self.record(EventKind::Pause { node, for_us: self.scaled(for_us) });

        let process = self.machines[node].process.as_mut().expect("faults hit running members");
        process.paused_until_us = self.now_us + for_us;
        process.next_turn_us = None;
        self.wake(node, self.now_us);
    }

    fn set_clock_rate(&mut self, node: usize, ppm: i64) {
        self.machines[node].set_clock_rate(self.now_us, ppm);
        self.group_time.on_clock_rate(ppm);

        // The member's next tick has moved.
        self.wake(node, self.now_us);
    }

    pub(super) fn heal(&mut self) {
        self.mend();
        self.network.heal();
        self.record(EventKind::Heal);

        for node in 0..self.machines.len() {
            let machine = &mut self.machines[node];
            machine.disk_stalled_until_us = 0;
            machine.slow_call_us = 0;
            machine.disk.cancel_sync_failure();
            machine.disk.limit_bytes(None);
            machine.disk.freeze_at_sync(u64::from(u32::MAX));

            if let Some(process) = &mut machine.process {
                process.paused_until_us = 0;
            }

            self.set_clock_rate(node, 0);
            self.schedule(0, Event::Start { node });
        }
    }
}
