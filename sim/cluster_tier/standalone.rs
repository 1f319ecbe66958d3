//! Members with default flags, outside of a seed's checked cluster: for applications and component
//! runs. Their machines have seeded delays, and no faults of their own.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use norn_harness::panics;
use norn_harness::rng::Rng;
use norn_knobs::conditions;
use norn_node::{Config, Node, NodeInput};
use norn_raft::Message;
use norn_server::platform::runtime::net::address;
use norn_server::platform::runtime::simulated::{self as world, Environment, Host};
use tokio::sync::Notify;

use super::{channel, members};
use crate::run_plan::options::Options;

/// Typical network and disk latency within one data centre, in microseconds.
pub(crate) const LINK_US: u64 = 200;
pub(crate) const DISK_US: u64 = 1_000;
/// Typical retransmission delay for a message lost on a partitioned link, in microseconds.
pub(crate) const RESEND_US: u64 = 100_000;
/// Lines kept of each member's log. Later lines are dropped.
const LINES_MAX: usize = 10_000;
/// That of the main thread, which runs the seed's cluster.
const STACK_BYTES: usize = 8 << 20;

/// Runs a simulation beside the seed's own, which needs another thread. The error is the message
/// of a panic.
pub(crate) fn run_world<T: Send, F: Future<Output = T>>(
    options: &Options,
    simulate: impl FnOnce() -> F + Send,
) -> Result<T, String> {
    let run = || {
        let config = madsim::Config::default();
        let runtime = madsim::runtime::Runtime::with_seed_and_config(options.seed, config);
        let _knobs = options.randomize_knobs();
        let result = panics::catch(|| runtime.block_on(simulate()));
        // Leftover tasks must not run, not even their destructors.
        std::mem::forget(runtime);
        result
    };

    // Each thread records the conditions that it reaches for itself.
    let is_recording = conditions::is_recording();
    let run_and_record = || {
        if !is_recording {
            return (run(), BTreeSet::new());
        }

        let mut result = None;
        let reached = conditions::collect(|| result = Some(run()));
        (result.expect("it has run"), reached)
    };

    let (result, reached) = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, run_and_record).expect("a thread");
        thread.join().expect("panics are caught")
    });

    reached.into_iter().for_each(conditions::record);
    result
}

/// The flags of a member of a cluster on these machines.
pub(crate) fn flags(member: Host, machines: Range<Host>) -> Vec<String> {
    let url = |member: usize, port: u16| format!("http://{}:{port}", address(member));
    let all: Vec<String> = machines.map(|n| format!("n{n}={}", url(n, 2380))).collect();

    vec![
        format!("--name=n{member}"),
        format!("--data-dir=n{member}"),
        format!("--listen-client-urls={}", url(member, channel::CLIENT_PORT)),
        format!("--advertise-client-urls={}", url(member, channel::CLIENT_PORT)),
        format!("--listen-peer-urls={}", url(member, 2380)),
        format!("--initial-advertise-peer-urls={}", url(member, 2380)),
        format!("--initial-cluster={}", all.join(",")),
    ]
}

/// Starts a member of a cluster on these machines.
pub(crate) fn start_member(member: Host, machines: Range<Host>) {
    let args = flags(member, machines);

    world::start(member, &format!("n{member}"), move || async move {
        if let Err(refusal) = members::run_nornd(args).await {
            panic!("a member's flags were refused: {refusal}");
        }
    });
}

/// State of a member after its last turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberStatus {
    pub id: u64,
    pub term: u64,
    pub leader: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub standings: BTreeMap<Host, MemberStatus>,
    pub logs: BTreeMap<Host, Vec<String>>,
    /// Notified after each turn of the first member.
    pub turned: Rc<Notify>,
}

pub(crate) struct SeededEnvironment {
    rng: Rng,
    observations: Rc<RefCell<Observations>>,
}

impl SeededEnvironment {
    pub(crate) fn new(rng: Rng, seen: Rc<RefCell<Observations>>) -> SeededEnvironment {
        SeededEnvironment { rng, observations: seen }
    }
}

impl Environment for SeededEnvironment {
    fn link_delay(&mut self, _: Host, _: Host) -> Duration {
        Duration::from_micros(self.rng.heavy_tailed(LINK_US))
    }

    fn resend_delay(&mut self) -> Duration {
        Duration::from_micros(self.rng.heavy_tailed(RESEND_US))
    }

    fn disk_delay(&mut self, _: Host) -> Duration {
        Duration::from_micros(self.rng.heavy_tailed(DISK_US))
    }

    fn seed(&mut self, _: Host) -> u64 {
        self.rng.next()
    }

    fn adjust_config(&mut self, config: Config) -> Config {
        config
    }

    fn on_turn(&mut self, host: Host, node: &Node) {
        let id = node.id();
        let raft = node.raft();
        let standing = MemberStatus { id, term: raft.term().0, leader: raft.leader().0 };
        let mut seen = self.observations.borrow_mut();
        seen.standings.insert(host, standing);
        if host == 0 {
            seen.turned.notify_one();
        }
    }

    fn on_log_line(&mut self, host: Host, line: &str) {
        let mut seen = self.observations.borrow_mut();
        let log = seen.logs.entry(host).or_default();
        if log.len() < LINES_MAX {
            log.push(line.to_owned());
        }
    }

    // In this simulation, connections are not corrupted and disks do not fail.
    fn on_disk_failure(&mut self, _: Host) {}
    fn on_data_sent(&mut self, _: Host, _: Host, _: &[u8]) {}
    fn on_data_corrupted(&mut self, _: Host, _: Host) {}
    fn on_corruption_accepted(&mut self, _: Host, _: Host) {}
    fn on_inputs(&mut self, _: Host, _: &[NodeInput]) {}
    fn on_messages(&mut self, _: Host, _: &[Message]) {}
}
