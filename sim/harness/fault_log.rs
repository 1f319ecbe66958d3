//! The faults of a run: what each has affected, and until when. An error is accepted only if a
//! fault, a limit or a concurrent call explains it.
//!
//! A question is always about a window that ends now, so only the latest end of each kind is kept.

use crate::disruption::Disruption;
use crate::fault::FaultKind;
use crate::record::{EventKind, NodeStatus};

/// The duration of a fault that lasts until [`FaultLog::end`] is called.
pub const OPEN_ENDED: u64 = u64::MAX;

/// What a fault does to one machine.
#[derive(Clone, Copy, Debug)]
pub enum MachineFault {
    /// Its process is stopping, is not running, or has not found a leader since its start.
    Down,
    /// Its process is paused or slow, or its messages are late.
    Stalled,
    HungDisk,
    FullDisk,
    /// Its files are damaged, or their reads or syncs fail.
    BadDisk,
    /// Its clock jumps.
    Clock,
}

/// A fault that is not confined to one machine, or a call that disturbs the cluster like one.
#[derive(Clone, Copy, Debug)]
pub enum ClusterFault {
    Partition,
    /// Connections are reset, slow or narrow.
    BadLinks,
    /// Any message or disk write may be lost or late.
    Noise,
    ProxyRestart,
    LeadershipTransfer,
}

#[derive(Clone, Copy, Debug, Default)]
struct Machine {
    /// By [`MachineFault`]: when the last one has ended or will end.
    until_us: [Option<u64>; 6],
    is_starting: bool,
    /// The last turn in which it has led.
    led_at_us: Option<u64>,
    /// The term and the leader that it knows.
    leadership: (u64, u64),
}

#[derive(Debug, Default)]
pub struct FaultLog {
    machines: Vec<Machine>,
    /// By [`ClusterFault`]: when the last one has ended or will end.
    until_us: [Option<u64>; 5],
    /// When a member has last seen the term or the leader change. That is not a fault itself.
    election_at_us: Option<u64>,
}

impl FaultLog {
    pub fn add(&mut self, machine: usize, fault: MachineFault, now_us: u64, for_us: u64) {
        extend(&mut self.machine(machine).until_us[fault as usize], now_us, for_us);
    }

    pub fn end(&mut self, machine: usize, fault: MachineFault, now_us: u64) {
        shorten(&mut self.machine(machine).until_us[fault as usize], now_us);
    }

    /// Records the early end of a disruption, unless an event of the trace shows it.
    pub fn end_disruption(&mut self, machine: usize, how: Disruption, now_us: u64) {
        let fault = match how {
            Disruption::Pause | Disruption::Lag | Disruption::LoseAppends => MachineFault::Stalled,
            Disruption::HangDisk | Disruption::HangBackgroundWrites => MachineFault::HungDisk,
            Disruption::FillDisk => MachineFault::FullDisk,
            _ => return,
        };

        self.end(machine, fault, now_us);
    }

    pub fn add_to_cluster(&mut self, fault: ClusterFault, now_us: u64, for_us: u64) {
        extend(&mut self.until_us[fault as usize], now_us, for_us);
    }

    pub fn end_in_cluster(&mut self, fault: ClusterFault, now_us: u64) {
        shorten(&mut self.until_us[fault as usize], now_us);
    }

    /// Records the fault that an event of the trace shows, if any. The tiers add the others.
    pub fn on_event(&mut self, now_us: u64, event: &EventKind) {
        match *event {
            EventKind::Crash { node, .. }
            | EventKind::End { node }
            | EventKind::Failed { node }
            | EventKind::StartCut { node } => self.on_stop_requested(node, now_us),
            EventKind::Start { node, .. } => {
                self.add(node, MachineFault::Down, now_us, OPEN_ENDED);
                self.machine(node).is_starting = true;
            }
            EventKind::Pause { node, for_us } => {
                self.add(node, MachineFault::Stalled, now_us, for_us);
            }
            EventKind::Cut { .. } => {
                self.add_to_cluster(ClusterFault::Partition, now_us, OPEN_ENDED);
            }
            EventKind::Mend => self.end_in_cluster(ClusterFault::Partition, now_us),
            EventKind::Fault {
                kind: FaultKind::Partition | FaultKind::Sever | FaultKind::Nonsense,
                ..
            } => self.add_to_cluster(ClusterFault::BadLinks, now_us, 0),
            EventKind::Heal => self.heal(now_us),
            _ => {}
        }
    }

    /// Records that a process has ended, or is about to. It is down until it has started again.
    pub fn on_stop_requested(&mut self, machine: usize, now_us: u64) {
        self.add(machine, MachineFault::Down, now_us, OPEN_ENDED);
        self.machine(machine).is_starting = false;
    }

    /// Records a member's state after a turn.
    pub fn on_turn(&mut self, now_us: u64, node: usize, status: &NodeStatus) {
        let machine = self.machine(node);
        if status.leader == status.id {
            machine.led_at_us = Some(now_us);
        }

        if machine.is_starting && status.leader != 0 {
            machine.is_starting = false;
            shorten(&mut machine.until_us[MachineFault::Down as usize], now_us);
        }

        // A member that starts only learns the result of an earlier election.
        let (term, leader) =
            std::mem::replace(&mut machine.leadership, (status.term, status.leader));
        if status.term > term || (!machine.is_starting && status.leader != leader) {
            self.election_at_us = Some(now_us);
        }
    }

    /// Ends the faults that the end of the fault phase ends.
    fn heal(&mut self, now_us: u64) {
        self.end_in_cluster(ClusterFault::Noise, now_us);
        self.end_in_cluster(ClusterFault::BadLinks, now_us);

        for machine in 0..self.machines.len() {
            self.end(machine, MachineFault::FullDisk, now_us);
        }
    }

    /// Whether a machine has had this fault at any time from `since_us` on.
    pub fn had(&self, machine: usize, fault: MachineFault, since_us: u64) -> bool {
        self.machines
            .get(machine)
            .is_some_and(|machine| machine.until_us[fault as usize] >= Some(since_us))
    }

    pub fn any_had(&self, fault: MachineFault, since_us: u64) -> bool {
        (0..self.machines.len()).any(|machine| self.had(machine, fault, since_us))
    }

    pub fn cluster_had(&self, fault: ClusterFault, since_us: u64) -> bool {
        self.until_us[fault as usize] >= Some(since_us)
    }

    /// When the last fault that can keep a machine from serving has ended, or will end.
    pub fn impaired_until(&self, machine: usize) -> Option<u64> {
        use MachineFault::{Clock, Down, FullDisk, HungDisk, Stalled};

        let until_us = &self.machines.get(machine)?.until_us;
        [Down, Stalled, HungDisk, FullDisk, Clock]
            .map(|fault| until_us[fault as usize])
            .into_iter()
            .max()?
    }

    /// When the last fault of the network has ended, or will end.
    pub fn network_impaired_until(&self) -> Option<u64> {
        use ClusterFault::{BadLinks, Noise, Partition};

        [Partition, BadLinks, Noise].map(|fault| self.until_us[fault as usize]).into_iter().max()?
    }

    pub fn has_led(&self, machine: usize, since_us: u64) -> bool {
        self.machines.get(machine).is_some_and(|machine| machine.led_at_us >= Some(since_us))
    }

    pub fn had_election(&self, since_us: u64) -> bool {
        self.election_at_us >= Some(since_us)
    }

    fn machine(&mut self, machine: usize) -> &mut Machine {
        if self.machines.len() <= machine {
            self.machines.resize(machine + 1, Machine::default());
        }

        &mut self.machines[machine]
    }
}

/// A short fault does not end a longer one that it overlaps.
fn extend(until_us: &mut Option<u64>, now_us: u64, for_us: u64) {
    *until_us = (*until_us).max(Some(now_us.saturating_add(for_us)));
}

fn shorten(until_us: &mut Option<u64>, now_us: u64) {
    *until_us = until_us.map(|until_us| until_us.min(now_us));
}
