//! Members that manage themselves (`--initial-cluster-state=auto` and `join`), in a world of their
//! own that resembles Kubernetes: pods with volumes and names, and a controller that disrupts them.
//!
//! ```text
//!   controller ── restarts, wipes, resizes ──> pods <── lookups ── dns
//!                                               │
//!                        monitors <── every decision      operator: once the faults have ended
//! ```
//!
//! A second world has the same pods, but no controller. Its operator has [`accidents`].

mod accidents;
mod controller;
mod deployment;
mod dns;
mod environment;
mod monitors;
mod operator;

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::sleep;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_harness::small_runs::{SmallRuns, Steps};
use norn_node::Method;
use norn_proto::etcdserverpb as pb;

use self::deployment::{Deployment, Write, deployment};
use self::environment::SeededEnvironment;
use super::{standalone, traced};
use crate::run_plan::options::Options;
use crate::run_plan::reductions::{ACCIDENTS, CLUSTER, COMPONENTS, CONTROLLER};
use crate::workload;

/// One seed in so many has these worlds too. They cost less than its cluster, and no other part
/// reaches the conditions of a bootstrap or a recovery.
const SEED_INTERVAL: u64 = 2;
const NO_PANIC: &str = "A member never panics.";
/// Typical pause between two writes, in microseconds.
const WRITE_PAUSE_US: u64 = 60_000;

/// With `--less off=cluster,components`, every seed has this world and nothing else.
fn is_part_of(options: &Options) -> bool {
    let is_alone = [CLUSTER, COMPONENTS].iter().all(|part| options.less.off.contains(part));
    is_alone || options.less.small_run.is_some() || options.seed.is_multiple_of(SEED_INTERVAL)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum World {
    Controller,
    Accidents,
}

/// Runs the worlds of a seed. Call it outside of a simulation.
pub(super) fn run_all(options: &Options, runs: &mut SmallRuns) {
    let worlds = [
        (World::Controller, CONTROLLER, options.rng_for("auto")),
        (World::Accidents, ACCIDENTS, options.rng_for("accidents")),
    ];

    for (kind, part, rng) in worlds {
        if !is_part_of(options) || !options.less.keeps_small_runs(part) {
            runs.skip(1);
            continue;
        }

        runs.run(part, NO_PANIC, |steps| {
            standalone::run_world(options, || simulate(kind, rng.clone(), steps))
                .map_err(|message| Failure::new(NO_PANIC, message))?
        });
    }
}

async fn simulate(kind: World, mut rng: Rng, steps: &Steps) -> CheckResult {
    let deployment = Deployment::begin(rng.fork(1), steps.clone());
    let is_monitored = kind == World::Controller;
    traced::begin(SeededEnvironment::new(Rc::clone(&deployment), &mut rng, is_monitored), steps);
    spawn_local(Rc::clone(&deployment).supervise());

    let run = async {
        if kind == World::Controller {
            return run_controller(&deployment, &mut rng).await;
        }

        // DNS and the disks work, so that each accident has one right outcome.
        deployment.is_healed.set(true);
        if let Err(Failure { invariant, detail, .. }) = accidents::run(&deployment, &mut rng).await
        {
            deployment.fail(invariant, detail);
        }
    };
    tokio::select! {
        biased;
        () = deployment.failed.notified() => {}
        () = run => {}
    }

    deployment.failure.take().map_or(Ok(()), Err)
}

async fn run_controller(deployment: &Rc<Deployment>, rng: &mut Rng) {
    controller::install(deployment, rng).await;

    let installations = deployment.installations.borrow().len();
    for installation in 0..installations {
        spawn_local(write_keys(installation, rng.fork(2)));
    }
    controller::run(deployment, rng).await;

    for installation in 0..installations {
        operator::converge(deployment, installation).await;
    }
}

/// Writes new keys to any pod of an installation, and records which cluster has acknowledged each.
async fn write_keys(installation: usize, mut rng: Rng) {
    let deployment = deployment();
    for number in 0..=u64::MAX {
        sleep(Duration::from_micros(rng.heavy_tailed(WRITE_PAUSE_US))).await;
        let pods = deployment.hosts(|pod| pod.installation == installation && pod.status.is_some());
        if pods.is_empty() {
            continue;
        }

        let host = *rng.pick(&pods);
        let deployment = Rc::clone(&deployment);
        spawn_local(async move {
            let put = workload::put(&format!("k{number}").into(), &"v".into(), 0);
            let response = operator::call::<pb::PutResponse>(host, Method::Put, &put).await;
            if let Some(header) = response.and_then(|response| response.header) {
                let cluster = header.cluster_id;
                let (index_max, _) = deployment.newest_members.borrow()[&cluster];
                deployment.acknowledged.borrow_mut().push(Write {
                    cluster,
                    key: put.key,
                    revision: header.revision,
                    index_max,
                });
            }
        });
    }
}
