//! Carries the calls of the [clients](crate::driver::client). Each has its own machine, and uses
//! gRPC, the gateway or `norn-client`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_server::platform::runtime::simulated as world;
use norn_server::platform::runtime::time::Instant;

use super::channel::{CallError, Channel, Style};
use super::state::{State, state};
use super::{library, proxy};
use crate::driver::client::{AttemptEnd, Client};
use crate::event_log::history::{OpRequest, Outcome};
use crate::run_plan::profile::Profile;
use crate::workload;

/// Shorter think times are skipped: madsim's timers have millisecond resolution.
const NO_THINK_US: u64 = 100;

struct ClientMachine {
    state: Rc<State>,
    number: usize,
    role: Client,
    rng: Rng,
    library: Option<norn_client::Client>,
    /// At most one connection per machine, with the incarnation of the member that it leads to.
    channels: BTreeMap<usize, (Channel, u64)>,
}

/// Starts a client on its machine.
pub(super) fn start(host: usize, number: usize, mut rng: Rng) {
    world::start(host, &format!("client {number}"), move || {
        let state = state();
        let role = Client::new(number, &state.options, rng.fork(1));
        let is_library = state.options.profile == Profile::Client;
        let library = is_library.then(|| library::new_client(&state, &mut rng));
        ClientMachine { state, number, role, rng, library, channels: BTreeMap::new() }.run()
    });
}

async fn pause(us: u64) {
    madsim::time::sleep(Duration::from_micros(us)).await;
}

impl ClientMachine {
    async fn run(mut self) {
        let state = Rc::clone(&self.state);
        let options = &state.options;
        pause(self.role.first_pause_us(options)).await;

        while !state.is_healed.get() && !state.has_failed() {
            let Some(node) = self.role.choose_endpoint(options, &state.endpoints()) else { return };
            let host = proxy::host_for_client(&state, self.number).unwrap_or(node);
            let within = Duration::from_micros(options.deadline_us);
            if self.library.is_some() || self.connect(host, within).await.is_some() {
                let drawn = self.role.draw(options, &mut state.counts.borrow_mut().drawn);
                if let Some((ask, timeout_us)) = drawn {
                    self.run_op(node, ask, Duration::from_micros(timeout_us)).await;
                }
            }

            let think_us = self.role.pause_us(options, state.ops.borrow().len());
            if think_us >= NO_THINK_US {
                pause(think_us).await;
            }
        }
    }

    /// The connection to a machine, which is opened if necessary, and the incarnation that it leads
    /// to.
    async fn connect(&mut self, host: usize, within: Duration) -> Option<(Channel, u64)> {
        if !self.channels.contains_key(&host) {
            let style = Style::draw(&self.state, host);
            let channel = Channel::open_in_style(host, within, style).await.ok()?;
            let incarnation =
                self.state.members.borrow().get(host).map_or(0, |member| member.incarnation);
            self.channels.insert(host, (channel, incarnation));
        }
        self.channels.get(&host).cloned()
    }

    async fn run_op(&mut self, node: usize, ask: OpRequest, within: Duration) {
        let state = Rc::clone(&self.state);
        let client = self.number;
        let at = state.begin_op(client, node, ask.clone());
        state.record_with_detail(EventKind::Ask { op: at, client, node }, || format!("{ask:?}"));
        state.counts.borrow_mut().calls += 1;

        // Unless an attempt tells which member responds, per-member invariants cannot be checked.
        state.ops.borrow_mut()[at].incarnation = u64::MAX - at as u64;
        let outcome = match &self.library {
            None => self.make_attempts(at, &ask, within).await,
            Some(library) => library::run_op(library, &ask, within).await,
        };

        let op = &mut state.ops.borrow_mut()[at];
        let trace = &mut state.trace.borrow_mut();
        let (now_us, event_number) = state.timestamp();
        self.role.complete(at, op, outcome, now_us, event_number, trace);
    }

    /// Returns the outcome of the last attempt.
    async fn make_attempts(&mut self, at: usize, ask: &OpRequest, within: Duration) -> Outcome {
        let state = Rc::clone(&self.state);
        let began = Instant::now();
        let left = || within.saturating_sub(began.elapsed());
        let (method, body) = workload::encode(ask);
        let proxy = proxy::host_for_client(&state, self.number);
        let sends_deadline = self.rng.chance_permille(500);

        loop {
            let host = proxy.unwrap_or_else(|| state.ops.borrow()[at].node);
            let mut failure = (AttemptEnd::Unreachable, CallError::Silence);
            if let Some((channel, incarnation)) = self.connect(host, left()).await {
                if proxy.is_none() {
                    state.ops.borrow_mut()[at].incarnation = incarnation;
                }
                failure = match channel.call(method, body.clone(), left(), sends_deadline).await {
                    Ok(response) => return workload::decode_outcome(ask, Ok(response)),
                    Err(error) => (error.to_attempt_end(), error),
                };
            }

            let (end, error) = failure;
            if matches!(error, CallError::Silence | CallError::Untouched) {
                self.channels.remove(&host);
            }

            let retry = if left().is_zero() {
                None
            } else {
                self.role.retry(&state.options, &state.ops.borrow()[at], &end, &state.endpoints())
            };
            let Some((node, backoff_us)) = retry else {
                return workload::decode_outcome(ask, Err(error.error()));
            };
            state.ops.borrow_mut()[at].node = node;
            pause(backoff_us.max(NO_THINK_US)).await;
        }
    }
}
