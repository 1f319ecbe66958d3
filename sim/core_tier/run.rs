//! A whole run: a fault phase, a recovery phase, and the final checks.

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::small_runs::{RecordedRun, SmallRuns};
use norn_harness::tally::EventCounts;

use crate::checkers::invariants::linearizable::SearchStats;
use crate::checkers::verdict::{self, RunHistory};
use crate::components;
use crate::core_tier::world::{Counts, World};
use crate::event_log::history::Outcome;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::KNOBS;

/// Time in which a recovered cluster must respond to all calls, however much work it has.
const RESPONSE_TIMEOUT_US: u64 = 300_000_000;

pub struct Report {
    pub options: Options,
    pub failure: Option<Failure>,
    pub trace_hash: u64,
    pub records: Option<Vec<norn_harness::record::TraceRecord>>,
    pub(crate) tally: EventCounts,
    pub(crate) simulated_us: u64,
    pub ops: usize,
    pub drawn: usize,
    pub(crate) unknown: usize,
    pub(crate) terms: usize,
    pub revision: i64,
    pub(crate) hashes_compared: u64,
    pub(crate) effort: SearchStats,
    /// Index from which on the log was not known, so that some checks had nothing to compare with.
    pub(crate) lost_at: Option<u64>,
    pub counts: Counts,
    /// The small simulation that has failed, or that was asked for. The cluster has then not run.
    pub(crate) small_run: Option<RecordedRun>,
}

/// Runs the simulation that the options describe. The same options always give the same report.
pub fn run(options: Options, keeps_records: bool) -> Report {
    let _knobs = options.randomize_knobs();
    let mut world = World::new(options, keeps_records);
    let mut effort = SearchStats::default();

    let small_run = run_small_simulations(&mut world);
    if world.options.has_cluster() && small_run.is_none() {
        run_cluster(&mut world, &mut effort);
    }

    let unknown = world.ops.iter().filter(|op| matches!(op.outcome, Outcome::Unknown)).count();
    Report {
        trace_hash: world.trace.hash,
        records: world.trace.records.take(),
        tally: world.trace.tally,
        simulated_us: world.now,
        ops: world.ops.len(),
        drawn: world.drawn,
        unknown,
        terms: world.raft.leader_count(),
        revision: world.raft.model.revision,
        hashes_compared: world.hashes.compared,
        effort,
        lost_at: world.raft.lost_at,
        counts: world.counts,
        failure: world.failure,
        options: world.options,
        small_run,
    }
}

fn run_small_simulations(world: &mut World) -> Option<RecordedRun> {
    let Options { seed, less, .. } = &world.options;
    if !world.options.has_components() {
        return None;
    }

    let mut runs = SmallRuns::new(less.small_run, less.steps.as_deref());
    components::raft::run_all(*seed, &mut runs);
    components::revision_log::run_all(*seed, &mut runs);
    components::node::run_all(*seed, !less.off.contains(&KNOBS), &mut runs);
    world.trace.fold(runs.hash);

    let mut recorded = runs.finish()?;
    world.failure = recorded.failure.take();
    Some(recorded)
}

fn run_cluster(world: &mut World, effort: &mut SearchStats) {
    world.run_fault_phase();
    if world.failure.is_none()
        && let Err(failure) = world.check_disaster_recovery()
    {
        world.fail(failure);
    }

    let recovers = world.options.profile != Profile::Ruin;
    if world.failure.is_none() && recovers {
        recover(world);
    }

    if world.failure.is_none()
        && let Err(failure) = check_history(world, recovers, effort)
    {
        world.fail(failure);
    }
}

/// Checks everything that clients and watchers have seen in the run.
fn check_history(world: &World, has_recovered: bool, effort: &mut SearchStats) -> CheckResult {
    // Only the watches that began before the cluster converged have had time to catch up.
    let mut open = world.open_watches();
    open.retain(|span| *span < world.quiet_spans);

    let history = RunHistory {
        ops: &world.ops,
        spans: &world.spans,
        open: &open,
        raft: &world.raft,
        times: &world.times,
        drift_ppm: Some(world.options.drift_ppm),
        quiet_revision: has_recovered.then_some(world.quiet_revision),
    };
    verdict::check_run(&history, &world.without_previous, effort)
}

/// Ends all faults, and checks liveness: the cluster serves, converges and responds to every call.
fn recover(world: &mut World) {
    world.heal();
    world.wait_until_served();
    check_disks(world);
    if world.failure.is_none() {
        world.run_drills();
    }
    if world.failure.is_none() {
        world.check_space_is_reclaimed();
    }
    if world.failure.is_some() {
        return;
    }

    if world.options.waits_for_expiry() {
        world.wait_for_leases_to_expire();
    }
    world.check_version_recovers();
    world.check_every_call();
    world.check_leftover_files();

    world.quiet_revision = world.raft.model.revision;
    world.quiet_spans = world.spans.len();
    world.compare_members();

    let last_token = world.last_token();
    let from = world.now;
    wait_for_watchers(world);

    // Some members do background work in tiny steps with pauses, and need more time.
    while let Err(failure) = world.check_all_responded(last_token) {
        if world.now - from > RESPONSE_TIMEOUT_US {
            return world.fail(failure);
        }
        world.run_until(world.now + 1_000_000);
        if world.failure.is_some() {
            return;
        }
    }

    world.compare_members();
    check_disks(world);
}

/// Runs until the watchers receive no more events from before the cluster converged.
fn wait_for_watchers(world: &mut World) {
    // A slow watcher needs up to a second for each response.
    let is_slow = world.options.slow_watcher_permille > 0 && world.options.watchers > 0;
    let wait_us = if is_slow { 3_000_000 } else { 1_000_000 };

    // Thousands of watchers on one stream take as long as their backlog is.
    loop {
        let began = world.now;
        world.run_until(began + wait_us);
        if world.failure.is_some() || !world.has_delivered_backlog_since(began) {
            break;
        }
    }
}

fn check_disks(world: &mut World) {
    if world.failure.is_none()
        && let Err(failure) = world.check_disks()
    {
        world.fail(failure);
    }
}
