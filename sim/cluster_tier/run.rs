//! One seed from start to finish: a fault phase, a recovery phase, and the final checks.

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::panics;
use norn_harness::rng::Rng;
use norn_harness::small_runs::{RecordedRun, SmallRuns};
use norn_server::platform::runtime::simulated::{self as world, Clock};

use super::environment::SeededEnvironment;
use super::events::{DrivenCluster, run_until};
use super::fault::{self, ClusterFault};
use super::state::{State, WALL_CLOCK_START, add_exact_machine};
use super::{
    auto, clients, disaster_recovery, library, members, prober, proxy, quiet_log, recordings,
    scenarios, watchers,
};
use crate::checkers::invariants::linearizable::SearchStats;
use crate::checkers::invariants::watch;
use crate::checkers::verdict::{self, RunHistory};
use crate::driver::recovery::{self, CONVERGENCE_US};
use crate::driver::rules::ArmedRules;
use crate::driver::{every_call, idle, operator, outage, overlap};
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::run_plan::rules;

/// A quiet period at the end, to check that nothing else happens.
const QUIET_US: u64 = 1_500_000;

/// The component runs of a seed. They build on this tier's members, so its caller provides them.
pub(crate) type ComponentRuns = fn(&Options, &mut SmallRuns);

pub(crate) struct Report {
    pub state: Rc<State>,
    pub(crate) effort: SearchStats,
    pub(crate) simulated_us: u64,
    /// The small simulation that has failed, or that was asked for.
    pub(crate) small_run: Option<RecordedRun>,
}

/// Runs a seed, in a process that ran none before.
pub(crate) fn run(options: Options, components: ComponentRuns, keeps_records: bool) -> Report {
    let seed = options.seed;
    // Create the runtime first: it seeds this thread's hash maps, which is impossible once one
    // exists.
    let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
    let _knobs = options.randomize_knobs();
    let state = State::begin(options, keeps_records);

    let has_cluster = state.options.has_cluster();
    let outcome = panics::catch(|| {
        runtime.block_on(async {
            if has_cluster {
                simulate(&state).await;
            }
            State::now_us()
        })
    });
    let mut simulated_us = 0;
    match outcome {
        Ok(end_us) => simulated_us = end_us,
        Err(message) => {
            state.fail(Failure::new("A member never panics.", message));
            state.end_turn();
        }
    }

    // Leftover tasks must not run, not even their destructors.
    std::mem::forget(runtime);

    // These checks do not need the cluster's runtime.
    if has_cluster {
        check_unless_failed(&state, || recordings::check(&state));
    }
    state.files.take();

    let mut effort = SearchStats::default();
    check_unless_failed(&state, || check_history(&state, &mut effort));

    let small_run = run_small_simulations(&state, components);
    Report { state, effort, simulated_us, small_run }
}

/// Runs the small simulations, unless the cluster has failed. Each has a runtime of its own.
fn run_small_simulations(state: &State, components: ComponentRuns) -> Option<RecordedRun> {
    if state.has_failed() {
        return None;
    }

    let less = &state.options.less;
    let mut runs = SmallRuns::new(less.small_run, less.steps.as_deref());

    // tokio seeds each thread from a counter of the process, and that decides in which order tasks
    // wake. So only another process repeats a world of whole servers exactly.
    if state.trace.borrow().records.is_some() {
        runs.record_all();
    }

    components(&state.options, &mut runs);
    auto::run_all(&state.options, &mut runs);
    state.trace.borrow_mut().fold(runs.hash);

    let mut recorded = runs.finish()?;
    state.failure.replace(recorded.failure.take());
    Some(recorded)
}

/// Runs a check and records its failure. After the first failure of a run, no check is run.
fn check_unless_failed(state: &State, check: impl FnOnce() -> CheckResult) {
    if state.has_failed() {
        return;
    }
    if let Err(failure) = check() {
        state.fail(failure);
    }
}

/// Checks everything that clients and watchers have seen in the run.
fn check_history(state: &State, effort: &mut SearchStats) -> CheckResult {
    let open: Vec<usize> = state.open.borrow().iter().copied().flatten().collect();
    let history = RunHistory {
        ops: &state.ops.borrow(),
        spans: &state.spans.borrow(),
        open: &open,
        raft: &state.raft.borrow(),
        times: &state.times.borrow(),
        // Clocks that drift also jump.
        drift_ppm: (state.options.drift_ppm == 0).then_some(0),
        quiet_revision: state.quiet_revision.get(),
    };
    verdict::check_run(&history, &state.without_previous.borrow(), effort)
}

/// Sets up the machines, and runs the cluster through its faults and its recovery. Each part gets
/// a fork of the seed's RNG, so that an extra draw in one does not change the others.
async fn simulate(state: &Rc<State>) {
    let options = &state.options;
    let mut rng = Rng::new(options.seed ^ 0x436c_7573_7465);
    let environment = SeededEnvironment::new(Rc::clone(state), &mut rng);
    world::begin(Box::new(environment));

    let mut clocks = rng.fork(3);
    let (faults, drawn) = fault::draw(options, &mut rng.fork(1), &mut rng.fork(2));
    let (rules, rule_count) = rules::draw(options, drawn);
    state.rules.replace(ArmedRules::new(rules));
    state.counts.borrow_mut().faults = drawn + rule_count;

    add_machines(options, &mut clocks);
    spawn_local(members::run_slow_turns(Rc::clone(state)));
    for host in 0..options.nodes {
        members::start(state, host);
    }
    let prober_host = start_clients_and_watchers(options, &mut rng);

    let mut crashes = rng.fork(6);
    prober::start(prober_host);
    operator::start(&mut DrivenCluster { state, rng: &mut crashes });

    let client_host = add_exact_machine();
    state.scenario_host.set(client_host);
    if options.profile == Profile::Client {
        for _ in 0..library::HOLDERS {
            let host = add_exact_machine();
            library::start_lock_holder(host, rng.fork(8));
        }
    }
    if options.setting.has_proxy {
        spawn_local(proxy::run(Rc::clone(state), add_exact_machine()));
    }

    run_fault_phase(state, &mut crashes, faults).await;
    if state.has_failed() || options.profile == Profile::Ruin {
        return;
    }

    if disaster_recovery::is_cluster_abandoned(state) {
        disaster_recovery::run(state, &mut crashes, client_host).await;
    }
    if !state.is_over.get() {
        run_recovery_phase(state, &mut crashes).await;
        disaster_recovery::run(state, &mut crashes, client_host).await;
    }
}

/// Adds a machine with its own clock for each member, client and watcher, and for the prober.
fn add_machines(options: &Options, rng: &mut Rng) {
    let machines = options.machines() + options.clients + options.watchers + 1;
    for host in 0..machines {
        let drawn_ppm =
            rng.below(2 * options.drift_ppm + 1).cast_signed() - options.drift_ppm.cast_signed();
        let offset = Duration::from_millis(1 + rng.below(3_600_000));

        // Clients keep real time, by which their guarantees are checked.
        let ppm = if host < options.machines() { drawn_ppm } else { 0 };
        // Without drift, the wall clocks agree, so that every member must accept a valid JWT.
        let correction = if options.drift_ppm == 0 { offset } else { Duration::ZERO };
        world::add_machine(Clock::new(offset, ppm, WALL_CLOCK_START.saturating_sub(correction)));
    }
}

/// Starts the clients and watchers on the machines after those of the members. Returns the next
/// free machine.
///
/// A reduced run also forks an RNG for those that it leaves out, so that the others keep theirs.
fn start_clients_and_watchers(options: &Options, rng: &mut Rng) -> usize {
    let mut host = options.machines();
    for number in 0..options.clients {
        let client_rng = rng.fork(4);
        if options.less.keeps_client(number) {
            clients::start(host, number, client_rng);
        }
        host += 1;
    }

    for number in 0..options.watchers {
        let watcher_rng = rng.fork(5);
        if options.less.keeps_watcher(number) {
            watchers::start(host, number, watcher_rng);
        }
        host += 1;
    }
    host
}

/// Injects each fault at its time. A run with an overlap leaves the faults to that driver.
async fn run_fault_phase(state: &Rc<State>, rng: &mut Rng, faults: Vec<(u64, ClusterFault)>) {
    if let Some(pair) = state.options.overlap() {
        state.drawn_faults.replace(faults);
        if let Err(failure) = overlap::run(&mut DrivenCluster { state, rng }, pair).await {
            state.fail(failure);
        }
        return;
    }

    for (at_us, fault) in faults {
        run_until(state, rng, at_us).await;
        if state.has_failed() {
            return;
        }
        members::inject(state, rng, fault);
    }
    run_until(state, rng, state.options.safety_us).await;
}

/// Ends all faults, and checks liveness: the cluster serves and converges, and the watchers catch
/// up.
async fn run_recovery_phase(state: &Rc<State>, rng: &mut Rng) {
    let from = State::now_us();
    members::heal(state, rng);
    if let Err(failure) = run_drills(state, rng, from).await {
        return state.fail(failure);
    }

    state.quiet_revision.set(Some(state.raft.borrow().model.revision));
    wait_for_watchers(state, rng).await;

    // Each member's whole state is compared in its next turn.
    state.raft.borrow_mut().compare_states_again();
    run_until(state, rng, State::now_us() + 1_000 * state.options.tick_ms).await;

    // A watcher may have reconnected during that tick.
    if !are_watchers_caught_up(state) {
        wait_for_watchers(state, rng).await;
    }
}

/// Runs the checks that need a healthy cluster. The faults ended at `healed_us`.
async fn run_drills(state: &Rc<State>, rng: &mut Rng, healed_us: u64) -> CheckResult {
    let mut cluster = DrivenCluster { state, rng };
    recovery::wait_until_served(&mut cluster).await?;

    let had_scenario = state.is_scenario_running.get();
    if had_scenario {
        scenarios::wait_until_none_runs(state, &mut cluster).await;
        outage::converge(&mut cluster).await?;
    }

    let had_faults = idle::run_episodes(&mut cluster).await? || had_scenario;
    let last_fault_us = if had_faults { State::now_us() } else { healed_us };
    outage::run_all(&mut cluster, last_fault_us).await?;
    if state.options.goes_back {
        recovery::wait_for_newest_version(&mut cluster).await?;
    }

    every_call::run(&mut cluster).await?;
    scenarios::run_alone(state, &mut cluster).await?;

    if state.options.overlap().is_none() {
        quiet_log::check_log(state, cluster.rng).await;
    }
    idle::check_files(&mut cluster).await?;
    if state.options.waits_for_expiry() {
        recovery::wait_for_leases_to_expire(&mut cluster).await?;
    }
    Ok(())
}

/// Watchers get as long as the members had; the final check reports what one still misses. A
/// watcher whose machine vanished silently notices only when it requests progress in the quiet
/// period, and then reconnects.
async fn wait_for_watchers(state: &Rc<State>, rng: &mut Rng) {
    let from = State::now_us();
    let has_time = || State::now_us() < from + CONVERGENCE_US && !state.has_failed();
    loop {
        while !are_watchers_caught_up(state) && has_time() {
            run_until(state, rng, State::now_us() + 500_000).await;
        }
        let quiet_us = if state.options.overlap().is_some() { 0 } else { QUIET_US };
        run_until(state, rng, State::now_us() + quiet_us).await;
        if are_watchers_caught_up(state) || !has_time() {
            break;
        }
    }
}

/// Whether every watcher has received every event.
fn are_watchers_caught_up(state: &State) -> bool {
    let raft = state.raft.borrow();
    let spans = state.spans.borrow();
    let until = state.quiet_revision.get();
    let is_caught_up = |at: usize| {
        let has_previous = !state.without_previous.borrow().contains(&at);
        let expectation = watch::Expectation { until, has_previous };
        watch::check_now(&spans[at], &raft.model, expectation).is_ok()
    };

    // A watcher that the run leaves out never opens a watch.
    let open = state.open.borrow();
    let mut kept = (0..open.len()).filter(|number| state.options.less.keeps_watcher(*number));

    raft.lost_at.is_some() || kept.all(|number| open[number].is_some_and(is_caught_up))
}
