//! Clients, each on its own machine, with one request at a time over real gRPC, like those of the
//! core tier.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_server::platform::runtime::simulated as world;
use norn_server::platform::runtime::time::Instant;

use super::channel::{CallError, Channel, Style};
use super::state::{State, state};
use super::{library, proxy};
use crate::event_log::history::{Op, OpRequest, Outcome};
use crate::event_log::record::EventKind;
use crate::rng::Rng;
use crate::run_plan::profile::Profile;
use crate::workload::{self, Client, retries};

/// Extra think time once the clients have used up their operations.
const SLOW_THINK_US: u64 = 400_000;

/// Shorter think times are skipped: madsim's timers have millisecond resolution.
const NO_THINK_US: u64 = 100;

/// Starts a client on its machine.
pub fn start(host: usize, number: usize, rng: Rng) {
    world::start(host, &format!("client {number}"), move || run(number, rng));
}

async fn pause(us: u64) {
    madsim::time::sleep(Duration::from_micros(us)).await;
}

/// At most one connection per machine, with the incarnation of the member that it leads to.
type Channels = BTreeMap<usize, (Channel, u64)>;

async fn run(number: usize, mut rng: Rng) {
    let state = state();
    let options = &state.options;
    let mut client = Client::new(number, options, rng.fork(1));
    let library =
        (options.profile == Profile::Client).then(|| library::new_client(&state, &mut rng));
    let mut channels = Channels::new();
    pause(rng.below(options.unreduced().safety_us.min(2_000_000))).await;
    while !state.is_healed.get() && !state.has_failed() {
        let node = state.pick_member(client.choose_node(options.machines()));
        if state.options.less.has_reached_op_limit(client.next_number(options)) {
            return;
        }
        let deadline = rng.between(options.deadline_us / 2, options.deadline_us);
        let within = Duration::from_micros(deadline);
        let proxy = proxy::host_for_client(&state, number);
        let place = proxy.unwrap_or(node);
        if library.is_some() || connect(&state, &mut channels, place, within).await.is_some() {
            let way = (library.as_ref(), proxy, &mut channels);
            run_op(&state, (number, &mut client), &mut rng, way, node, within).await;
        }
        let mut think = client.think_us(options);
        if state.ops.borrow().len() > options.ops_max {
            think += SLOW_THINK_US;
        }
        if think >= NO_THINK_US {
            pause(think).await;
        }
    }
}

async fn connect(
    state: &State,
    channels: &mut Channels,
    host: usize,
    within: Duration,
) -> Option<(Channel, u64)> {
    if let Some(reached) = channels.get(&host) {
        return Some(reached.clone());
    }
    let channel = Channel::open_in_style(host, within, Style::draw(state, host)).await.ok()?;
    let incarnation = state.members.borrow().get(host).map_or(0, |member| member.incarnation);
    channels.insert(host, (channel.clone(), incarnation));
    Some((channel, incarnation))
}

/// Runs one operation, retrying as etcd's client would.
async fn run_op(
    state: &State,
    (number, client): (usize, &mut Client),
    rng: &mut Rng,
    (library, proxy, channels): (Option<&norn_client::Client>, Option<usize>, &mut Channels),
    node: usize,
    within: Duration,
) {
    let ask_number = client.next_number(&state.options);
    let ask = client.next_request(&state.options);
    state.record_drawn_op(ask_number);
    if !state.options.less.keeps_op(ask_number) {
        return;
    }
    let called = state.timestamp();
    let at = state.ops.borrow().len();
    state
        .record_with_detail(EventKind::Ask { op: at, client: number, node }, || format!("{ask:?}"));
    state.ops.borrow_mut().push(Op {
        client: number,
        node,
        incarnation: 0,
        ask: ask.clone(),
        called,
        returned: None,
        outcome: Outcome::Unknown,
    });
    state.counts.borrow_mut().calls += 1;
    let tells_server = rng.chance_permille(500);
    let sticks = client.sticks_to.is_some();
    if library.is_some() || proxy.is_some() {
        // It is unknown which member responds, so per-member invariants cannot be checked.
        state.ops.borrow_mut()[at].incarnation = u64::MAX - at as u64;
    }
    let tries = RetryLoop {
        at,
        ask: &ask,
        node,
        proxy,
        sticks,
        timeout: within,
        sends_deadline: tells_server,
    };
    let outcome = match library {
        None => {
            let (made, result) = tries.run(state, channels).await;
            let outcome = workload::decode_outcome(&ask, result.map_err(|broken| broken.error()));
            retries::final_outcome(made, &ask, outcome)
        }
        Some(library) => library::run_op(library, &ask, within).await,
    };
    let (end, revision) = outcome.end();
    let response = EventKind::Answer { op: at, client: number, end, revision };
    state.record_with_detail(response, || format!("{outcome:?}"));
    client.observe(&ask, &outcome);
    let op = &mut state.ops.borrow_mut()[at];
    op.outcome = outcome;
    op.returned = Some(state.timestamp());
}

/// The attempts of one call.
struct RetryLoop<'a> {
    /// The operation's index in the history.
    at: usize,
    ask: &'a OpRequest,
    /// The member to try first. With `sticks`, the only one.
    node: usize,
    /// The proxy to call instead.
    proxy: Option<usize>,
    sticks: bool,
    timeout: Duration,
    sends_deadline: bool,
}

impl RetryLoop<'_> {
    /// Returns the number of attempts and the result of the last.
    async fn run(
        self,
        state: &State,
        channels: &mut Channels,
    ) -> (usize, Result<Bytes, CallError>) {
        let (began, mut node, mut made, mut turns) = (Instant::now(), self.node, 0, 0);
        let (method, body) = workload::encode(self.ask);
        let mut next = || {
            turns += 1;
            if self.sticks { self.node } else { state.pick_member(self.node + turns) }
        };
        loop {
            let left = self.timeout.saturating_sub(began.elapsed());
            let place = self.proxy.unwrap_or(node);
            let Some((channel, incarnation)) = connect(state, channels, place, left).await else {
                if began.elapsed() >= self.timeout {
                    return (made, Err(CallError::Silence));
                }
                pause(retries::BACKOFF_US).await;
                node = next();
                continue;
            };
            made += 1;
            if self.proxy.is_none() {
                let op = &mut state.ops.borrow_mut()[self.at];
                (op.node, op.incarnation) = (node, incarnation);
            }
            let left = self.timeout.saturating_sub(began.elapsed());
            let result = channel.call(method, body.clone(), left, self.sends_deadline).await;
            let Err(broken) = &result else { return (made, result) };
            if matches!(broken, CallError::Silence | CallError::Untouched) {
                channels.remove(&place);
            }
            let is_over = began.elapsed() >= self.timeout || made >= retries::ATTEMPTS_MAX;
            let repeats = matches!(broken, CallError::Untouched)
                || retries::should_retry(self.ask, &broken.to_attempt_error());
            if is_over || !repeats {
                return (made, result);
            }
            pause(retries::backoff_us(made, state.options.nodes).max(NO_THINK_US)).await;
            node = next();
        }
    }
}
