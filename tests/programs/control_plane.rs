//! norn-check control-plane: runs a real Kubernetes control plane on three members, through
//! everyday operations and store faults.
//!
//! ```text
//! .ci/control-plane                            # finds the programs, and makes its own network
//! .ci/control-plane --nodes 600 --count 2000   # counts requests and CPU time
//! .ci/control-plane --server target/etcd-tools/etcd --ctl target/etcd-tools/etcdctl
//! ```
//!
//! | module | has |
//! |---|---|
//! | `machines` | three network namespaces |
//! | `kubeadm` | certificates and command lines, as kubeadm makes them |
//! | `programs` | a process with its log |
//! | `store` | the members, and how they join |
//! | `nodes` | nodes that exist only as objects |
//! | `features` | what users of a cluster do |
//! | `faults` | what happens to its store |
//! | `recovery` | the documented recovery from a continuous backup |
//! | `checker` | clients that must lose nothing meanwhile |
//! | `count` | the requests that the store gets |

mod api;
mod checker;
mod count;
mod faults;
mod features;
mod kubeadm;
mod machines;
mod nodes;
mod processes;
mod programs;
mod recovery;
mod store;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use norn_tests::command::nornctl_path;
use norn_tests::program;
use tokio::time::sleep;

use processes::ControlPlane;

/// Pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of initial steps that always run, because all others need them.
const SETUP_STEPS: usize = 3;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The directory with kube-apiserver and the others
    #[arg(long)]
    kubernetes: PathBuf,
    #[command(flatten)]
    server: program::ServerFlag,
    /// The command line client, if not the nornctl of the tests
    #[arg(long)]
    ctl: Option<PathBuf>,
    #[arg(long, default_value_t = 20)]
    nodes: usize,
    /// Number of rounds of all faults. 0: none
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// After the setup, only steps whose name contains this text run
    #[arg(long, default_value = "")]
    only: String,
    /// Pods whose requests are counted, instead of all other steps. 0: none
    #[arg(long, default_value_t = 0)]
    count: usize,
}

impl Options {
    fn store(&self) -> store::Programs {
        let ctl = self.ctl.clone().unwrap_or_else(|| nornctl_path().to_owned());
        store::Programs { server: self.server.path(), ctl }
    }
}

pub(crate) fn main(options: Options) -> ExitCode {
    let problems = program::runtime().block_on(run(options));
    program::report_problems(&problems)
}

async fn run(options: Options) -> Vec<String> {
    let nodes = options.nodes;
    let rounds = options.rounds;
    let only = options.only.clone();
    let count = options.count;

    let mut cluster = ControlPlane::prepare(options);
    let mut report = Report { only, ..Report::default() };
    if report.step(&mut cluster, "the apiserver is ready", ControlPlane::start).await.is_none() {
        println!("{}", cluster.log_tails());
        return report.problems;
    }

    let start_nodes =
        async |cluster: &mut ControlPlane| features::start_nodes(cluster, nodes).await;
    report.step(&mut cluster, "all nodes are ready", start_nodes).await;

    if count > 0 {
        count::run_all(&mut cluster, &mut report, count).await;
    } else {
        report.step(&mut cluster, "two members join", features::join_members).await;
        features::run_all(&mut cluster, &mut report).await;
        for _ in 0..rounds {
            faults::run_all(&mut cluster, &mut report).await;
        }
        if rounds > 0 {
            recovery::run_all(&mut cluster, &mut report).await;
        }
    }

    if !report.problems.is_empty() {
        println!("{}", cluster.log_tails());
    }
    println!(
        "norn-check control-plane: {} steps, {} problems",
        report.steps,
        report.problems.len()
    );
    report.problems
}

#[derive(Default)]
pub(crate) struct Report {
    only: String,
    steps: usize,
    problems: Vec<String>,
}

impl Report {
    /// Runs a step, and prints how long it took and how much CPU time the store used. A failed step
    /// is recorded as a problem, and later steps still run.
    pub(crate) async fn step<T>(
        &mut self,
        cluster: &mut ControlPlane,
        name: &str,
        action: impl AsyncFnOnce(&mut ControlPlane) -> Result<T, String>,
    ) -> Option<T> {
        if self.steps >= SETUP_STEPS && !name.contains(&self.only) {
            return None;
        }
        let start = Instant::now();
        let cpu = cluster.store.cpu();
        let done = action(cluster).await;
        let cpu = cluster.store.cpu().saturating_sub(cpu);
        let mark = if done.is_ok() { "ok" } else { "FAILED" };
        println!(
            "{mark:6} {:6.1} s, store's CPU time {:6.2} s: {name}",
            start.elapsed().as_secs_f64(),
            cpu.as_secs_f64()
        );
        self.steps += 1;
        done.map_err(|problem| self.problems.push(format!("{name}: {problem}"))).ok()
    }

    pub(crate) fn steps(&self) -> usize {
        self.steps
    }

    pub(crate) fn add(&mut self, step: &str, problems: Vec<String>) {
        self.problems.extend(problems.into_iter().map(|problem| format!("{step}: {problem}")));
    }
}

/// Retries `attempt` until it succeeds. After `limit`, returns its last error.
pub(crate) async fn wait_for<T>(
    what: &str,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Ok(found) => return Ok(found),
            Err(now) if start.elapsed() > limit => {
                return Err(format!("waited {limit:?} for {what}: {now}"));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
