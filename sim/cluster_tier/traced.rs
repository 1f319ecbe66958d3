//! Passes the events of whole servers to the trace of their small simulation.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_harness::small_runs::Steps;
use norn_node::{Config, Node, NodeInput, NodeOutput};
use norn_raft::Message;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Environment, Host};
use norn_storage::Completion;

use crate::event_log::of_node::{describe_inputs, status_of};

/// Begins a world. If the run is recorded, what its members do goes to `steps`.
pub(crate) fn begin(environment: impl Environment + 'static, steps: &Steps) {
    steps.use_clock(|| world::now().as_micros() as u64);

    if steps.is_recorded() {
        let hosts = BTreeMap::new();
        world::begin(Box::new(Traced { inner: environment, steps: steps.clone(), hosts }));
    } else {
        world::begin(Box::new(environment));
    }
}

/// Ends the process of a machine, if it has one.
pub(crate) fn kill(host: Host, kind: CrashKind, seed: u64, steps: &Steps) {
    if world::is_running(host) {
        match kind {
            CrashKind::Process => steps.kill(host),
            CrashKind::Power => steps.crash(host),
        }
    }

    world::kill(host, kind, seed);
}

struct Traced<E> {
    inner: E,
    steps: Steps,
    /// The machine on which each member ID has taken its last turn.
    hosts: BTreeMap<u64, Host>,
}

// A method that is not passed on would make the recorded run differ from the one that has failed.
#[deny(clippy::missing_trait_methods)]
impl<E: Environment> Environment for Traced<E> {
    fn on_inputs(&mut self, host: Host, inputs: &[NodeInput]) {
        for input in inputs {
            if let NodeInput::Message(message) | NodeInput::SnapshotReceived { message, .. } = input
            {
                self.steps.arrive(host, message);
            }
        }
        self.steps.begin_turn(host, describe_inputs(inputs));

        self.inner.on_inputs(host, inputs);
    }

    fn on_turn(&mut self, host: Host, node: &Node) {
        self.hosts.insert(node.id(), host);
        self.steps.end_turn(host, || status_of(node));

        self.inner.on_turn(host, node);
    }

    fn on_messages(&mut self, host: Host, messages: &[Message]) {
        for message in messages {
            if let Some(to) = self.hosts.get(&message.to.0) {
                self.steps.send(host, *to, message);
            }
        }

        self.inner.on_messages(host, messages);
    }

    fn on_log_line(&mut self, host: Host, line: &str) {
        self.steps.log_line(host, line);
        self.inner.on_log_line(host, line);
    }

    fn link_delay(&mut self, from: Host, to: Host) -> Duration {
        self.inner.link_delay(from, to)
    }

    fn link_rate(&mut self, from: Host, to: Host) -> Option<u64> {
        self.inner.link_rate(from, to)
    }

    fn link_buffer(&mut self, from: Host, to: Host) -> Option<usize> {
        self.inner.link_buffer(from, to)
    }

    fn resolve(&mut self, from: Host, name: &str) -> (Duration, Option<Host>) {
        self.inner.resolve(from, name)
    }

    fn reported_hash(&mut self, host: Host, hash: u32) -> u32 {
        self.inner.reported_hash(host, hash)
    }

    fn resend_delay(&mut self) -> Duration {
        self.inner.resend_delay()
    }

    fn disk_delay(&mut self, host: Host) -> Duration {
        self.inner.disk_delay(host)
    }

    fn on_disk_failure(&mut self, host: Host) {
        self.inner.on_disk_failure(host);
    }

    fn seed(&mut self, host: Host) -> u64 {
        self.inner.seed(host)
    }

    fn adjust_config(&mut self, config: Config) -> Config {
        self.inner.adjust_config(config)
    }

    fn on_data_sent(&mut self, from: Host, to: Host, data: &[u8]) {
        self.inner.on_data_sent(from, to, data);
    }

    fn on_data_corrupted(&mut self, from: Host, to: Host) {
        self.inner.on_data_corrupted(from, to);
    }

    fn on_corruption_accepted(&mut self, from: Host, to: Host) {
        self.inner.on_corruption_accepted(from, to);
    }

    fn on_output(&mut self, host: Host, output: &NodeOutput) {
        self.inner.on_output(host, output);
    }

    fn on_disk_completion(&mut self, host: Host, completion: &Completion) {
        self.inner.on_disk_completion(host, completion);
    }
}
