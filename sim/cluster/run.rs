//! One seed from start to finish: a fault phase, a recovery phase, and the final checks.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use norn_server::runtime::simulated::{self as world, Clock};

use super::events::pass;
use super::fault::{self, Strike};
use super::luck::Norns;
use super::state::State;
use super::{afterwards, clients, library, members, prober, proxy, recordings, watchers};
use crate::checking::promises::convergence::{self, Standing};
use crate::checking::promises::linearizable::Effort;
use crate::checking::promises::{lease, watch};
use crate::checking::verdict::{self, Record};
use crate::planning::options::Options;
use crate::planning::profile::Profile;
use crate::rng::Rng;
use crate::running::panics;
use crate::running::run::LEASES_END_US;
use crate::tracing::history::Failure;

/// How long a healed cluster may take until every member serves and all are equal.
const CONVERGENCE_US: u64 = 60_000_000;
/// A quiet period afterwards, to check that nothing else happens.
const QUIET_US: u64 = 1_500_000;
/// The wall clocks begin here (2023-11-14), in seconds since 1970.
const WALL: u64 = 1_700_000_000;

pub struct Report {
    pub state: Rc<State>,
    pub effort: Effort,
    pub simulated_us: u64,
}

/// Runs a seed, in a process that ran none before.
pub fn run(options: Options, keeps_records: bool) -> Report {
    let seed = options.seed;
    // Create the runtime first: it seeds this thread's hash maps, which is impossible once one
    // exists.
    let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
    let state = State::begin(options, keeps_records);
    let (inner, mut effort, mut simulated_us) = (Rc::clone(&state), Effort::default(), 0);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        panics::watched(|| {
            runtime.block_on(async {
                live(&inner).await;
                State::now_us()
            })
        })
    }));
    match outcome {
        Ok(at) => simulated_us = at,
        Err(_) => state.fail(Failure::new("A member never panics.", panics::take())),
    }
    // Leftover tasks must not run, not even their destructors.
    std::mem::forget(runtime);
    if !state.has_failed()
        && let Err(failure) = recordings::check(&state)
    {
        state.fail(failure);
    }
    state.files.take();
    if !state.has_failed() {
        let open: Vec<usize> = state.open.borrow().iter().copied().flatten().collect();
        let record = Record {
            ops: &state.ops.borrow(),
            spans: &state.spans.borrow(),
            visits: &[],
            open: &open,
            raft: &state.raft.borrow(),
            times: &state.times.borrow(),
            // Clocks that drift also jump.
            drift_ppm: (state.options.drift_ppm == 0).then_some(0),
            quiet_revision: state.quiet_revision.get(),
        };
        if let Err(failure) = verdict::judge(&record, &mut effort) {
            state.fail(failure);
        }
    }
    Report { state, effort, simulated_us }
}

async fn live(state: &Rc<State>) {
    let options = &state.options;
    let mut rng = Rng::new(options.seed ^ 0x436c_7573_7465);
    let norns = Norns::new(Rc::clone(state), &mut rng);
    world::begin(Box::new(norns));
    let mut clocks = rng.fork(3);
    let (strikes, drawn) = fault::draw(options, &mut rng.fork(1), &mut rng.fork(2));
    state.counts.borrow_mut().faults = drawn;
    let machines = options.machines() + options.clients + options.watchers + 1;
    for host in 0..machines {
        let ppm =
            clocks.below(2 * options.drift_ppm + 1).cast_signed() - options.drift_ppm.cast_signed();
        let shown = Duration::from_millis(1 + clocks.below(3_600_000));
        let wall = Duration::from_secs(WALL);
        // Clients keep real time, by which their guarantees are checked.
        let ppm = if host < options.machines() { ppm } else { 0 };
        world::add_machine(Clock::new(shown, ppm, wall));
    }
    spawn_local(members::take_turns(Rc::clone(state)));
    for host in 0..options.nodes {
        members::start(state, host);
    }
    let mut host = options.machines();
    for number in 0..options.clients {
        let rng = rng.fork(4);
        if options.less.keeps_client(number) {
            clients::start(host, number, rng);
        }
        host += 1;
    }
    for number in 0..options.watchers {
        let rng = rng.fork(5);
        if options.less.keeps_watcher(number) {
            watchers::start(host, number, rng);
        }
        host += 1;
    }
    let is_library = options.profile == Profile::Client;
    let mut crashes = rng.fork(6);
    prober::start(host, rng.fork(7));
    let wall = Duration::from_secs(WALL);
    let visitor = world::add_machine(Clock::new(Duration::from_millis(1), 0, wall));
    for _ in 0..if is_library { library::HOLDERS } else { 0 } {
        let host = world::add_machine(Clock::new(Duration::from_millis(1), 0, wall));
        library::hold(host, rng.fork(8));
    }
    if options.setting.has_proxy {
        proxy::start(state, world::add_machine(Clock::new(Duration::from_millis(1), 0, wall)));
    }
    safety(state, &mut crashes, strikes).await;
    if state.has_failed() || options.profile == Profile::Ruin {
        return;
    }
    if afterwards::is_given_up(state) {
        afterwards::in_new_clusters(state, &mut crashes, visitor).await;
    }
    if !state.is_over.get() {
        recover(state, &mut crashes, visitor).await;
        afterwards::in_new_clusters(state, &mut crashes, visitor).await;
    }
}

/// Runs the fault phase.
async fn safety(state: &Rc<State>, rng: &mut Rng, strikes: Vec<(u64, Strike)>) {
    for (at, strike) in strikes {
        pass(state, rng, at).await;
        if state.has_failed() {
            return;
        }
        members::strike(state, rng, strike);
    }
    pass(state, rng, state.options.safety_us).await;
}

async fn recover(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    let from = State::now_us();
    members::heal(state, rng);
    loop {
        pass(state, rng, State::now_us() + 500_000).await;
        if state.has_failed() {
            return;
        }
        let members = state.members.borrow();
        let standing = Standing {
            waited_us: State::now_us() - from,
            // A learner serves no writes.
            members: members
                .iter()
                .filter(|m| m.is_member)
                .map(|m| {
                    let stays = m.asked_to_end != Some(m.incarnation);
                    (stays && (m.served || m.is_learner), m.place)
                })
                .collect(),
        };
        drop(members);
        if standing.is_converged() && !state.is_operator_busy() {
            break;
        }
        if let Err(failure) = convergence::check(&standing, CONVERGENCE_US) {
            return state.fail(failure);
        }
    }
    afterwards::in_the_same_cluster(state, rng, visitor).await;
    leases_end(state, rng).await;
    state.quiet_revision.set(Some(state.raft.borrow().model.revision));
    // Watchers get the rest of the convergence bound; the final check reports what one still
    // misses. A watcher whose machine vanished silently notices only when it requests progress in
    // the quiet period, and then reconnects.
    let has_time = || State::now_us() < from + CONVERGENCE_US && !state.has_failed();
    loop {
        while !are_told(state) && has_time() {
            pass(state, rng, State::now_us() + 500_000).await;
        }
        pass(state, rng, State::now_us() + QUIET_US).await;
        if are_told(state) || !has_time() {
            return;
        }
    }
}

/// Waits for all leases to expire, now that nobody renews them.
async fn leases_end(state: &Rc<State>, rng: &mut Rng) {
    let from = State::now_us();
    while has_leases(state) && !state.has_failed() {
        let waited_us = State::now_us() - from;
        if waited_us >= LEASES_END_US
            && let Err(failure) = lease::all_gone(&state.raft.borrow().model.lives, waited_us)
        {
            return state.fail(failure);
        }
        pass(state, rng, State::now_us() + 1_000_000).await;
    }
}

fn has_leases(state: &State) -> bool {
    let raft = state.raft.borrow();
    raft.lost_at.is_none() && !raft.model.leases.is_empty()
}

/// Whether every watcher has received every event.
fn are_told(state: &State) -> bool {
    let (raft, spans) = (state.raft.borrow(), state.spans.borrow());
    let until = state.quiet_revision.get();
    let mut open = state.open.borrow().clone().into_iter();
    raft.lost_at.is_some()
        || open
            .all(|span| span.is_some_and(|at| watch::check(&spans[at], &raft.model, until).is_ok()))
}
