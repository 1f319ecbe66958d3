//! Runs a schedule on one system.

use std::panic::{AssertUnwindSafe, catch_unwind};

use norn_tests::Server;

use crate::chaos::auto::JoinKill;
use crate::chaos::members::{Members, System};
use crate::chaos::problem::Problem;
use crate::chaos::run::Run;
use crate::chaos::schedule::{Action, Episode, Schedule};
use crate::chaos::verdict::Step;
use crate::chaos::{auto, corruption, faults, overlap, procedures};

pub(crate) struct Outcome {
    pub steps: Vec<Step>,
    pub violations: Vec<Problem>,
    /// The episode in which the run could not continue, and why.
    pub abort: Option<(usize, Problem)>,
    /// Lines about what the clients and the faults have done.
    pub summary: Vec<String>,
    /// Lines that help to understand a failure.
    pub details: Vec<String>,
    /// The stopped servers, for their logs.
    pub servers: Vec<Server>,
}

/// The calling thread drives the schedule and may block. The load and the proxies run on other
/// threads.
pub(crate) fn execute(schedule: &Schedule, system: &System, can_mount: bool) -> Outcome {
    // Stalls are measured on the thread that has the proxies and the probe, so there is only one.
    let threads = if schedule.profile.is_timed() { 1 } else { 2 };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(threads).enable_all().build().expect("a runtime");

    let members = Members::new(system.clone(), schedule, can_mount);
    let mut run = runtime.block_on(async { Run::new(members, schedule.profile) });
    let result =
        catch_unwind(AssertUnwindSafe(|| runtime.block_on(all_episodes(&mut run, schedule))));
    let result = result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        Err(Problem::Aborted(text.or(panic.downcast_ref::<String>().cloned()).unwrap_or_default()))
    });

    run.members.cluster.servers.iter_mut().for_each(Server::kill);
    let mut violations = run.take_violations();
    let servers = std::mem::take(&mut run.members.cluster.servers);
    let mut abort = None;
    match result {
        Ok(found) => violations.extend(found),
        Err(problem) => abort = Some((run.episode, problem)),
    }

    let mut summary = run.summary;
    summary.extend(run.repairs.lines());
    Outcome { steps: run.steps, violations, abort, summary, details: run.details, servers }
}

async fn all_episodes(run: &mut Run, schedule: &Schedule) -> Result<Vec<Problem>, Problem> {
    run.bootstrap(schedule.members).await?;
    if let Some(preload) = schedule.preload {
        run.first_revision = preload.store(&run.members.server(0).client()).await;
    }
    if let Some(workload) = &schedule.workload {
        run.start_clients(workload.clone());
    }

    for episode in &schedule.episodes {
        one_episode(run, episode).await?;
    }
    run.check_final_state().await
}

async fn one_episode(run: &mut Run, episode: &Episode) -> Result<(), Problem> {
    run.begin_episode(episode.load).await?;
    tokio::time::sleep(episode.lead_in).await;
    let mut bad_disks = None;
    if let Some(fault) = episode.disk {
        run.begin_fault().await?;
        bad_disks = Some(faults::begin_disk_fault(run, fault).await?);
    }
    if let Some(action) = episode.action {
        run.begin_fault().await?;
        act(run, action, &episode.join_kills).await?;
    }
    if let Some(disks) = bad_disks {
        faults::end_disk_fault(run, disks).await?;
    }
    run.end_episode().await
}

async fn act(run: &mut Run, action: Action, join_kills: &[JoinKill]) -> Result<(), Problem> {
    match action {
        Action::Kill { targets, down, resets } => faults::kill(run, targets, down, resets).await,
        Action::Pause(targets, length) => faults::pause(run, targets, length).await,
        Action::Partition(targets, length) => faults::partition(run, targets, length).await,
        Action::RestartProxies(targets, down) => faults::restart_proxies(run, targets, down).await,
        Action::Overlap(fault, degradation) => overlap::run(run, fault, degradation).await,
        Action::Restart(target) => procedures::restart(run, target).await,
        Action::Damage { target, seed } => procedures::damage(run, target, seed).await,
        Action::RollingRestart(settings) => procedures::rolling_restart(run, settings).await,
        Action::Grow(learners) => procedures::grow(run, learners).await,
        Action::Replace(target, role) => procedures::replace(run, target, role).await,
        Action::Restore => procedures::restore(run).await,
        Action::AutoGrow(members) => auto::grow(run, members, join_kills).await,
        Action::AutoWipe(member) => auto::wipe(run, member, join_kills).await,
        Action::Corrupt { seed, marker_file } => corruption::round(run, seed, marker_file).await,
    }
}
