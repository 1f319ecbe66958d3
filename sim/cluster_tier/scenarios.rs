//! Scenarios: programs of an unusual client or of an operator, one at a time.
//!
//! A rule starts one during the faults. Its requests may fail then, but no data may be wrong, and
//! the member must release what the client leaves behind. Each also runs alone on the recovered
//! cluster, where its requests must succeed.

#[macro_use]
mod stop;

mod client_library;
mod contradiction;
mod latency;
mod long_idle;
mod metrics;
mod paused_member;
mod recorded_snapshots;
mod repair;
mod shared_connection;
mod slow_reader;
mod stalled_clients;
mod top;
mod unusual_requests;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use madsim::time::{sleep, timeout};
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_server::platform::runtime::simulated as world;
use prost::Message;

pub(super) use self::repair::can_repair;
use self::stop::Stop;
use super::channel::{CallError, Channel};
use super::channel_pool::REQUEST_TIMEOUT;
use super::state::{Event, Member, State, state};
use crate::driver::{Cluster, outage};
use crate::machine::CrashPoint;
use crate::run_plan::options::Options;
use crate::run_plan::reductions;
use crate::workload;

/// In the order in which they run alone. `long_idle` leaves the members with slow heartbeats.
static SCENARIOS: [Scenario; 12] = [
    paused_member::SCENARIO,
    client_library::SCENARIO,
    shared_connection::SCENARIO,
    slow_reader::SCENARIO,
    recorded_snapshots::SCENARIO,
    long_idle::SCENARIO,
    unusual_requests::SCENARIO,
    latency::SCENARIO,
    top::SCENARIO,
    stalled_clients::SCENARIO,
    repair::SCENARIO,
    contradiction::SCENARIO,
];

/// The default limit on in-flight responses per watch stream. A seed may choose fewer.
const DEFAULT_WATCH_RESPONSES: usize = 128;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Scenario {
    /// What a failed request violates, if the scenario runs alone.
    invariant: &'static str,
    /// Whether it runs alone on the recovered cluster.
    runs_alone: fn(&Options) -> bool,
    /// Whether a rule may start it.
    runs_in_rules: fn(&Options) -> bool,
    /// See [`has_default_limits`].
    needs_default_limits: bool,
    timeout: Duration,
    run: fn(Context) -> LocalBoxFuture<'static, Result<(), Stop>>,
}

fn possible_scenarios(options: &Options) -> impl Iterator<Item = &'static Scenario> {
    let is_off = options.less.off.contains(&reductions::SCENARIOS);
    let scenarios = if is_off { &[][..] } else { &SCENARIOS };

    scenarios
        .iter()
        .filter(|scenario| !scenario.needs_default_limits || has_default_limits(options))
}

struct Context {
    /// The machine of the member to use.
    member: usize,
    rng: Rng,
    /// Unique in the run. An earlier attempt may have left keys behind, and writes in flight.
    id: u64,
    is_alone: bool,
}

/// Starts the scenario of a rule, unless one is running. `draw` selects it.
pub(super) fn start_for_rule(state: &State, member: usize, draw: u64) {
    let options = &state.options;
    let allowed: Vec<_> =
        possible_scenarios(options).filter(|scenario| (scenario.runs_in_rules)(options)).collect();
    if !allowed.is_empty() && !state.is_scenario_running.get() {
        let mut rng = Rng::new(draw);
        start(state, rng.pick::<&Scenario>(&allowed), member, rng, false);
    }
}

/// Runs the seed's scenarios on the recovered cluster.
pub(super) async fn run_alone(state: &Rc<State>, cluster: &mut impl Cluster) -> CheckResult {
    let options = &state.options;
    let mut rng = state.options.rng_for("scenarios");
    for scenario in possible_scenarios(options).filter(|scenario| (scenario.runs_alone)(options)) {
        if state.counts.borrow().full_disks > 0 {
            cluster.run_for(outage::FREE_SPACE_DELAY_US).await;
        }
        wait_for_earlier_calls(state, cluster).await;
        if outage::converge(cluster).await?.is_none() {
            break;
        }

        start(state, scenario, *rng.pick(&state.running_voters()), rng.fork(0), true);
        wait_until_none_runs(state, cluster).await;
    }
    Ok(())
}

/// A member that has just become ready may still hold calls from the fault phase. They would
/// disturb a scenario, for example by raising an alarm.
async fn wait_for_earlier_calls(state: &State, cluster: &mut impl Cluster) {
    while state.calls_in_flight.get() > 0 && !state.has_failed() {
        cluster.run_for(POLL_INTERVAL.as_micros() as u64).await;
    }
}

pub(super) async fn wait_until_none_runs(state: &State, cluster: &mut impl Cluster) {
    while state.is_scenario_running.get() && !state.has_failed() {
        cluster.run_for(POLL_INTERVAL.as_micros() as u64).await;
    }
}

/// Runs a scenario on its own machine. A wrong result always fails the run. A missing one does so
/// only if the scenario runs alone, without faults.
fn start(state: &State, scenario: &'static Scenario, member: usize, rng: Rng, is_alone: bool) {
    state.record_with_detail(EventKind::Log { node: member }, || {
        format!("scenario: {}", scenario.invariant)
    });
    state.is_scenario_running.set(true);

    let (_, id) = state.timestamp();
    let exits = state.counts.borrow().ends;
    world::start(state.scenario_host.get(), "scenario", move || async move {
        let context = Context { member, rng, id, is_alone };
        let result = timeout(scenario.timeout, (scenario.run)(context)).await;
        let late = || Err(Stop::Failed(format!("no result within {:?}", scenario.timeout)));

        let state = self::state();
        let must_succeed = is_alone && !has_member_exited(&state, exits);
        match result.unwrap_or_else(|_| late()) {
            Err(Stop::Wrong(failure)) => state.fail(failure),
            Err(Stop::Unmet(failure)) if must_succeed => state.fail(failure),
            Err(Stop::Failed(detail)) if must_succeed => {
                state.fail(Failure::new(scenario.invariant, format!("n{}: {detail}", member + 1)));
            }
            _ => {}
        }
        state.push_event(Event::ScenarioEnded);
    });
}

/// A sync failure from the fault phase can end a member much later. `exits`: the earlier count.
fn has_member_exited(state: &State, exits: u64) -> bool {
    let is_exiting = |(host, member): (usize, &Member)| {
        member.may_end && member.place.is_none() && world::is_running(host)
    };
    state.counts.borrow().ends > exits || state.members.borrow().iter().enumerate().any(is_exiting)
}

/// Whether the members have default limits. With short timeouts they give up before they reconnect,
/// and with small buffers they are slow.
pub(super) fn has_default_limits(options: &Options) -> bool {
    let default = norn_node::Limits::default();
    let limits = options.limits;
    limits.request_ms == default.request_ms && limits.unapplied_bytes == default.unapplied_bytes
}

/// A voter that does not lead: `preferred`, if it is one.
fn find_follower(state: &State, preferred: usize) -> Result<usize, Stop> {
    let followers =
        state.running_voters().into_iter().filter(|voter| Some(*voter) != state.leader());
    followers.max_by_key(|host| *host == preferred).ok_or(Stop::Inconclusive)
}

/// Crashes a member. The run's own task does it, because the restart must outlive the scenario.
async fn crash(host: usize, power: bool, down_us: u64) {
    let point = CrashPoint { batches: 0, power, sends: false, down_us };
    state().push_event(Event::CrashPoint { host, point });
    sleep(Duration::from_millis(1)).await;
}

/// Connects once the member serves. One that has just started lets requests wait, and then handles
/// them in any order. One whose disk has just recovered rejects them until its next tick.
async fn open_when_serving(member: usize) -> Result<Channel, CallError> {
    sleep(Duration::from_millis(2 * state().options.tick_ms)).await;
    let channel = Channel::open(member, REQUEST_TIMEOUT).await?;
    channel.call(Method::Status, Bytes::new(), REQUEST_TIMEOUT, false).await?;
    Ok(channel)
}

async fn call(
    channel: &Channel,
    method: Method,
    request: impl Message,
) -> Result<Bytes, CallError> {
    channel.call(method, request.encode_to_vec().into(), REQUEST_TIMEOUT, false).await
}

/// Writes the probe key. `value` must be unique in the run.
async fn put_probe(channel: &Channel, value: &str) -> Result<(), CallError> {
    let put = workload::put(&"probe".into(), &value.to_owned().into(), 0);
    call(channel, Method::Put, put).await.map(drop)
}
