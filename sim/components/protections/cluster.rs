//! The servers of an episode, with a supervisor that restarts them, and a client.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use madsim::time::{sleep, timeout};
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_node::{AuthCall, Config, Method, Node};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Environment, Host};
use prost::Message;

use crate::cluster_tier::channel::{CallError, Channel, Rpc};
use crate::cluster_tier::standalone::{DISK_US, LINK_US, RESEND_US};
use crate::cluster_tier::state::add_exact_machine;
use crate::cluster_tier::{members, standalone, traced};
use crate::components::protocols::Check;
use crate::workload;

pub(super) const ROOT: &str = "root";
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for an election, a few comparisons, and a second attempt at a repair.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Log lines that a failure shows.
const WARNINGS_SHOWN: usize = 15;

/// How much of its log a member keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    All,
    /// A member that misses a few writes needs a snapshot.
    Little,
}

#[derive(Default)]
pub(super) struct Observations {
    /// The member that has led last.
    pub(super) leader: Host,
    leader_term: u64,
    pub(super) member_ids: Vec<u64>,
    pub(super) cluster_id: u64,
    lines: Vec<(Host, String)>,
}

/// What the supervisor shares with the episode.
struct Processes {
    flags: Vec<Vec<String>>,
    /// The machines whose process has exited, until they are restarted.
    exited: Vec<Host>,
}

pub(super) struct Cluster {
    pub(super) rng: Rng,
    pub(super) steps: Steps,
    pub(super) observations: Rc<RefCell<Observations>>,
    processes: Arc<Mutex<Processes>>,
    /// Whether calls log in as root first.
    pub(super) logs_in: bool,
}

impl Cluster {
    /// Begins a world with these machines, none of which runs yet.
    pub(super) fn begin(mut rng: Rng, steps: Steps, size: usize, retention: Retention) -> Cluster {
        let observations = Observations { member_ids: vec![0; size], ..Observations::default() };
        let observations = Rc::new(RefCell::new(observations));

        let machines =
            Machines { rng: rng.fork(1), retention, observations: Rc::clone(&observations) };
        traced::begin(machines, &steps);

        let flags_of = |_| {
            let mut flags = standalone::flags(add_exact_machine(), 0..size);
            flags.push("--bcrypt-cost=4".to_owned());
            if retention == Retention::Little {
                flags.extend(
                    ["--snapshot-count=5", "--snapshot-catchup-entries=2"].map(String::from),
                );
            }
            flags
        };
        let processes = Processes { flags: (0..size).map(flags_of).collect(), exited: Vec::new() };
        let processes = Arc::new(Mutex::new(processes));
        spawn_local(supervise(Arc::clone(&processes), steps.clone()));

        Cluster { rng, steps, observations, processes, logs_in: false }
    }

    pub(super) fn add_flag(&self, host: Host, flag: &str) {
        lock(&self.processes).flags[host].push(flag.to_owned());
    }

    pub(super) fn start(&self, host: Host) {
        if !world::is_running(host) {
            start(host, &self.processes, &self.steps);
        }
    }

    pub(super) fn kill(&mut self, host: Host, kind: CrashKind) {
        lock(&self.processes).exited.retain(|other| *other != host);
        traced::kill(host, kind, self.rng.next(), &self.steps);
    }

    /// Ends a process, with or without a loss of power.
    pub(super) fn crash(&mut self, host: Host) {
        let kind = *self.rng.pick(&[CrashKind::Process, CrashKind::Power]);
        self.kill(host, kind);
    }

    /// Waits for a drawn time of less than `limit_ms`.
    pub(super) async fn wait_below(&mut self, limit_ms: u64) {
        sleep(Duration::from_millis(self.rng.below(limit_ms))).await;
    }

    /// Whether the next step takes place. A shrunk case leaves some out.
    pub(super) fn keeps_next_step(&mut self) -> bool {
        self.steps.keeps_next(self.rng.state())
    }

    pub(super) fn has_logged(&self, host: Host, text: &str) -> bool {
        let lines = &self.observations.borrow().lines;
        lines.iter().any(|(from, line)| *from == host && line.contains(text))
    }

    /// A failure, with the members' last warnings.
    pub(super) fn failure(&self, problem: &str) -> String {
        let observations = self.observations.borrow();
        let lines =
            observations.lines.iter().filter(|(_, line)| !line.contains(r#""level":"info""#));

        let shown: Vec<String> =
            lines.map(|(host, line)| format!("n{}: {line}", host + 1)).collect();
        format!("{problem}\n{}", shown[shown.len().saturating_sub(WARNINGS_SHOWN)..].concat())
    }

    pub(super) async fn call<R: Message + Default>(
        &self,
        host: Host,
        method: Method,
        request: &impl Message,
    ) -> Result<R, CallError> {
        let call = async {
            let mut channel = Channel::open(host, CALL_TIMEOUT).await?;

            if self.logs_in {
                let login = pb::AuthenticateRequest { name: ROOT.into(), password: ROOT.into() };
                let rpc = Rpc::of(Method::Auth(AuthCall::Authenticate));
                let response: pb::AuthenticateResponse = channel.request(rpc, &login).await?;
                channel = channel.with_token(Some(&response.token));
            }
            channel.request(Rpc::of(method), request).await
        };

        timeout(CALL_TIMEOUT, call).await.unwrap_or(Err(CallError::Silence))
    }

    /// Repeats `attempt` until it has a result. The error names `goal`.
    pub(super) async fn until<T>(
        &self,
        goal: &str,
        mut attempt: impl AsyncFnMut() -> Option<T>,
    ) -> Result<T, String> {
        let deadline = world::now() + RECOVERY_TIMEOUT;

        while world::now() < deadline {
            if let Some(result) = attempt().await {
                return Ok(result);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(self.failure(&format!("it does not happen that {goal}")))
    }

    /// Writes a key through a member, as soon as that serves.
    pub(super) async fn put(&self, host: Host, key: &str, value: &str) -> Check {
        let put = workload::put(&key.to_owned().into(), &value.to_owned().into(), 0);
        let goal = format!("n{} takes a write", host + 1);

        self.until(&goal, async || self.call(host, Method::Put, &put).await.ok()).await
    }

    /// Reads a key from a member. `None` if it does not serve, and empty without that key.
    pub(super) async fn get(&self, host: Host, key: &str) -> Option<Bytes> {
        let range = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
        let mut response: pb::RangeResponse = self.call(host, Method::Range, &range).await.ok()?;

        Some(response.kvs.pop().unwrap_or_default().value)
    }

    /// Adds the user `root` with its role.
    pub(super) async fn add_root(&self, host: Host) -> Check {
        let (name, role) = (ROOT.to_owned(), ROOT.to_owned());
        let user = pb::AuthUserAddRequest {
            name: name.clone(),
            password: ROOT.into(),
            ..Default::default()
        };
        let grant = pb::AuthUserGrantRoleRequest { user: name, role };

        let add = async || {
            // An attempt without a response may have added the user.
            let _ = self.call::<()>(host, Method::Auth(AuthCall::UserAdd), &user).await;
            self.call(host, Method::Auth(AuthCall::UserGrantRole), &grant).await.ok()
        };
        self.until("root is added", add).await
    }
}

fn lock(processes: &Mutex<Processes>) -> std::sync::MutexGuard<'_, Processes> {
    processes.lock().expect("no panic while it is locked")
}

fn start(host: Host, processes: &Arc<Mutex<Processes>>, steps: &Steps) {
    let flags = lock(processes).flags[host].clone();
    let processes = Arc::clone(processes);

    steps.start(host);
    world::start(host, &format!("n{host}"), move || async move {
        members::run_nornd(flags).await.expect("the flags are valid");
        lock(&processes).exited.push(host);
    });
}

/// Restarts the members that exit, which a simulated one does instead of starting over.
async fn supervise(processes: Arc<Mutex<Processes>>, steps: Steps) {
    loop {
        sleep(POLL_INTERVAL).await;

        let exited = std::mem::take(&mut lock(&processes).exited);
        for host in exited {
            traced::kill(host, CrashKind::Process, 0, &steps);
            start(host, &processes, &steps);
        }
    }
}

struct Machines {
    rng: Rng,
    retention: Retention,
    observations: Rc<RefCell<Observations>>,
}

impl Environment for Machines {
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
        match self.retention {
            Retention::All => Config { wal_segment_bytes: 64 << 10, wals_max: 1_000, ..config },
            Retention::Little => Config {
                wal_segment_bytes: 4 << 10,
                wal_spare_pieces: 1,
                wals_max: 1,
                memory_entries: 2,
                checkpoint_interval_ms: 0,
                ..config
            },
        }
    }

    fn on_turn(&mut self, host: Host, node: &Node) {
        let mut observations = self.observations.borrow_mut();
        observations.member_ids[host] = node.id();
        observations.cluster_id = node.cluster_id();

        let term = node.raft().term().0;
        if node.is_leader() && term > observations.leader_term {
            observations.leader = host;
            observations.leader_term = term;
        }
    }

    fn on_log_line(&mut self, host: Host, line: &str) {
        self.observations.borrow_mut().lines.push((host, format!("{}\n", line.trim_end())));
    }

    // No episode corrupts a connection, or fails a sync.
    fn on_disk_failure(&mut self, _: Host) {}
    fn on_data_sent(&mut self, _: Host, _: Host, _: &[u8]) {}
    fn on_data_corrupted(&mut self, _: Host, _: Host) {}
    fn on_corruption_accepted(&mut self, _: Host, _: Host) {}
    fn on_messages(&mut self, _: Host, _: &[norn_raft::Message]) {}
}
