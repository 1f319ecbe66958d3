//! Draws the delays of the pods' machines, and passes what they do to the monitors.

use std::rc::Rc;
use std::time::Duration;

use norn_harness::rng::{Rng, mix};
use norn_node::{Config, Node, NodeInput};
use norn_raft::{EntryKind, Index, Message};
use norn_server::platform::runtime::simulated::{Environment, Host};
use norn_server::serve::ProcessExit;

use super::deployment::{Deployment, Progress, Status};
use super::dns::Dns;
use super::monitors::Monitors;

/// Typical latencies, in microseconds. One machine in four has the slow disk.
const LINK_US: [u64; 3] = [200, 200, 20_000];
const DISK_US: u64 = 1_000;
const SLOW_DISK_US: u64 = 60_000;
const RESEND_US: u64 = 100_000;
/// Small files, which are cheap to simulate.
const SEGMENT_BYTES: u64 = 64 << 10;

/// Log messages of the steps towards voting. The controller aims at the moments after them.
const PROGRESS: [&str; 8] = [
    "generated a member ID",
    "starting local member",
    "became leader",
    "removed member",
    "added member",
    "promoted a learner",
    "saved database snapshot",
    "starting over",
];

pub(super) struct SeededEnvironment {
    deployment: Rc<Deployment>,
    rng: Rng,
    link_us: u64,
    /// Selects the machines with slow disks.
    salt: u64,
    dns: Dns,
    /// `None` in the world of accidents, whose operator changes what they rely on.
    monitors: Option<Monitors>,
}

impl SeededEnvironment {
    pub(super) fn new(
        deployment: Rc<Deployment>,
        rng: &mut Rng,
        is_monitored: bool,
    ) -> SeededEnvironment {
        SeededEnvironment {
            monitors: is_monitored.then(|| Monitors::new(Rc::clone(&deployment))),
            deployment,
            link_us: *rng.pick(&LINK_US),
            salt: rng.next(),
            dns: Dns::new(rng.fork(3)),
            rng: rng.fork(4),
        }
    }

    fn update_volume(&self, host: Host, node: &Node) {
        let mut volumes = self.deployment.volumes.borrow_mut();
        let volume = &mut volumes[self.deployment.pods.borrow()[host].volume];
        let durable = node.raft().first_unstable().prev().0;

        volume.identity = Some((node.cluster_id(), node.id()));
        volume.is_used |= node.applied_term() > 1;
        volume.last_index = volume.last_index.max(durable);
        volume.committed_index = volume.committed_index.max(durable.min(node.applied()));
    }
}

impl Environment for SeededEnvironment {
    fn link_delay(&mut self, _: Host, _: Host) -> Duration {
        let is_fast = self.deployment.is_healed.get() && self.monitors.is_some();
        let typical = if is_fast { LINK_US[0] } else { self.link_us };
        let delay = Duration::from_micros(self.rng.heavy_tailed(typical));

        delay.min(self.deployment.link_delay_max.get())
    }

    fn resolve(&mut self, from: Host, name: &str) -> (Duration, Option<Host>) {
        let (delay, record) = self.dns.resolve(&self.deployment, from, name);
        if let (Some(monitors), Some(to)) = (&mut self.monitors, record) {
            monitors.on_lookup(from, name, to);
        }
        (delay, record)
    }

    fn resend_delay(&mut self) -> Duration {
        Duration::from_micros(self.rng.heavy_tailed(RESEND_US))
    }

    fn disk_delay(&mut self, host: Host) -> Duration {
        let is_slow = mix(self.salt ^ host as u64).is_multiple_of(4);
        let is_slow = is_slow && !self.deployment.is_healed.get();
        Duration::from_micros(self.rng.heavy_tailed(if is_slow { SLOW_DISK_US } else { DISK_US }))
    }

    fn seed(&mut self, _: Host) -> u64 {
        self.rng.next()
    }

    fn adjust_config(&mut self, config: Config) -> Config {
        Config {
            wal_segment_bytes: SEGMENT_BYTES,
            wal_spare_pieces: 2,
            revlog_segment_bytes: SEGMENT_BYTES,
            ..config
        }
    }

    fn on_inputs(&mut self, host: Host, inputs: &[NodeInput]) {
        if let Some(monitors) = &mut self.monitors {
            for input in inputs {
                monitors.on_input(host, input);
            }
        }
    }

    fn on_turn(&mut self, host: Host, node: &Node) {
        if let Some(monitors) = &mut self.monitors {
            monitors.on_turn(host, node);
        }
        self.update_volume(host, node);

        let raft = node.raft();
        let mut unapplied = (node.applied() + 1..).map_while(|index| raft.entry(Index(index)));
        self.deployment.pods.borrow_mut()[host].status = Some(Status {
            cluster: node.cluster_id(),
            id: node.id(),
            revision: node.store().current(),
            is_leader: node.is_leader(),
            has_leader: node.has_leader()
                && !raft.is_learner()
                && node.members().member(node.id()).is_some(),
            has_leaders_entries: node.log_origin().is_none(),
            has_pending_change: unapplied.any(|entry| entry.kind != EntryKind::Normal),
            members: node.members().clone(),
        });

        let mut newest = self.deployment.newest_members.borrow_mut();
        let (applied, members) = newest.entry(node.cluster_id()).or_default();
        if node.applied() > *applied {
            *applied = node.applied();
            *members = node.members().clone();
        }
    }

    fn on_log_line(&mut self, host: Host, line: &str) {
        let fields: serde_json::Value = serde_json::from_str(line).expect("the log is JSON");
        let field = |name: &str| fields[name].as_str().unwrap_or_default();

        let step = PROGRESS.into_iter().find(|step| field("msg").contains(step));
        if step.is_some() || field("msg") == "waiting to serve" || field("level") == "fatal" {
            let details = ["msg", "local-member-id", "member-id", "reason", "error"].map(field);
            self.deployment.note(host, details.join(" "));
        }
        if let Some(step) = step {
            self.deployment.last_progress.set(Progress { host, step });
            self.deployment.progressed.notify_waiters();
        }

        // With `new`, a member cannot tell a stranger that awaits its URL from its own cluster.
        let has_strangers = self.deployment.pods.borrow().iter().any(|pod| pod.installation != 0);
        let is_misled = has_strangers && field("error").contains("it must join that cluster");
        if is_misled || field("msg").contains("starting over") {
            self.deployment.pods.borrow_mut()[host].may_fail = true;
        }
        if field("msg").contains("is superseded") {
            self.deployment.pods.borrow_mut()[host].is_superseded = true;
        }

        if let Some(monitors) = &mut self.monitors
            && field("msg").contains("generated a member ID")
        {
            let id = u64::from_str_radix(field("local-member-id"), 16).expect("a member ID");
            monitors.on_generated(host, id);
        }
    }

    fn on_disk_failure(&mut self, host: Host) {
        let incarnation = self.deployment.pods.borrow()[host].incarnation;
        self.deployment.on_exit(host, incarnation, ProcessExit::Code(1));
    }

    // Connections are not corrupted here.
    fn on_data_sent(&mut self, _: Host, _: Host, _: &[u8]) {}
    fn on_data_corrupted(&mut self, _: Host, _: Host) {}
    fn on_corruption_accepted(&mut self, _: Host, _: Host) {}
    fn on_messages(&mut self, _: Host, _: &[Message]) {}
}
