//! Runs a schedule on one system.

use std::panic::{AssertUnwindSafe, catch_unwind};

use norn_tests::Server;

use crate::members::{Members, System};
use crate::problem::Problem;
use crate::run::Run;
use crate::schedule::{Action, Episode, Schedule};
use crate::verdict::Step;
use crate::{faults, overlap, procedures};

pub(crate) struct Outcome {
    pub steps: Vec<Step>,
    pub violations: Vec<Problem>,
    /// The episode in which the run could not continue, and why.
    pub abort: Option<(usize, Problem)>,
    /// The stopped servers, for their logs.
    pub servers: Vec<Server>,
}

/// The calling thread drives the schedule and may block. The load and the proxies run on one other
/// thread.
pub(crate) fn execute(schedule: &Schedule, system: &System, can_mount: bool) -> Outcome {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build().expect("a runtime");
    let members = Members::new(system.clone(), schedule.settings, can_mount);
    let mut run = runtime.block_on(async { Run::new(members) });
    let result =
        catch_unwind(AssertUnwindSafe(|| runtime.block_on(all_episodes(&mut run, schedule))));
    let result = result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        Err(Problem::Aborted(text.or(panic.downcast_ref::<String>().cloned()).unwrap_or_default()))
    });
    let mut servers = Vec::new();
    run.members.cluster.servers.iter_mut().for_each(Server::kill);
    let mut violations = run.take_violations();
    servers.append(&mut run.members.cluster.servers);
    let abort = result.map(|found| violations.extend(found)).err();
    Outcome { steps: run.steps, violations, abort: abort.map(|why| (run.episode, why)), servers }
}

async fn all_episodes(run: &mut Run, schedule: &Schedule) -> Result<Vec<Problem>, Problem> {
    run.bootstrap(schedule.members).await?;
    for episode in &schedule.episodes {
        one_episode(run, episode).await?;
    }
    run.check_final_state().await
}

/// A lease is abandoned just before each fault, so that the fault delays its expiry.
async fn one_episode(run: &mut Run, episode: &Episode) -> Result<(), Problem> {
    run.begin_episode(episode.load).await?;
    tokio::time::sleep(episode.lead_in).await;
    let mut bad_disks = None;
    if let Some(fault) = episode.disk {
        run.grant_lease(false).await?;
        bad_disks = Some(faults::begin_disk_fault(run, fault).await?);
    }
    if let Some(action) = episode.action {
        run.grant_lease(false).await?;
        act(run, action).await?;
    }
    if let Some(disks) = bad_disks {
        faults::end_disk_fault(run, disks).await?;
    }
    run.end_episode().await
}

async fn act(run: &mut Run, action: Action) -> Result<(), Problem> {
    match action {
        Action::Kill { targets, down, resets } => faults::kill(run, targets, down, resets).await,
        Action::Pause(targets, length) => faults::pause(run, targets, length).await,
        Action::Partition(targets, length) => faults::partition(run, targets, length).await,
        Action::RestartProxies(targets, down) => faults::restart_proxies(run, targets, down).await,
        Action::Overlap(fault, handicap) => overlap::run(run, fault, handicap).await,
        Action::Restart(target) => procedures::restart(run, target).await,
        Action::Damage { target, seed } => procedures::damage(run, target, seed).await,
        Action::RollingRestart(settings) => procedures::rolling_restart(run, settings).await,
        Action::Grow(learners) => procedures::grow(run, learners).await,
        Action::Replace(target) => procedures::replace(run, target).await,
        Action::Restore => procedures::restore(run).await,
    }
}
