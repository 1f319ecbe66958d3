//! A client of the workloads. It decides what to send, where and when, and retries as etcd's Go
//! client does. The tier carries its requests.

use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_harness::trace::Trace;

use crate::event_log::history::{Op, OpRequest, Outcome};
use crate::run_plan::options::Options;
use crate::workload;
use crate::workload::retries::{self, AttemptError};

/// One call in this many has a deadline longer than the server's own request timeout, so that the
/// server's error reaches the client.
const LONG_DEADLINE_ONE_IN: u64 = 8;
const LONG_DEADLINE_US: u64 = 12_000_000;
/// Extra think time once the clients have used up their operations.
const SLOW_THINK_US: u64 = 400_000;

pub(crate) struct Client {
    workload: workload::Client,
    rng: Rng,
    /// Failed attempts of the current operation that have reached a member.
    attempts: usize,
}

/// Why an attempt has no successful response.
pub(crate) enum AttemptEnd {
    /// There is no connection.
    Unreachable,
    /// The server guarantees that it did not process the request.
    #[cfg_attr(not(madsim), allow(dead_code))]
    Unprocessed,
    Failed(AttemptError),
}

impl Client {
    pub(crate) fn new(number: usize, options: &Options, mut rng: Rng) -> Client {
        Client { workload: workload::Client::new(number, options, rng.fork(1)), rng, attempts: 0 }
    }

    pub(crate) fn first_pause_us(&mut self, options: &Options) -> u64 {
        self.rng.below(options.unreduced().safety_us / 6)
    }

    /// The time until the next operation. `ops`: the length of the history.
    pub(crate) fn pause_us(&mut self, options: &Options, ops: usize) -> u64 {
        self.workload.think_us(options) + if ops > options.ops_max { SLOW_THINK_US } else { 0 }
    }

    /// The machine for the next operation. `None`: the client has finished.
    pub(crate) fn choose_endpoint(&mut self, options: &Options, all: &[usize]) -> Option<usize> {
        let endpoint = all[self.workload.choose_node(all.len()) % all.len()];
        (!options.less.has_reached_op_limit(self.workload.next_number(options))).then_some(endpoint)
    }

    /// The next request and its timeout, unless the run is reduced to others. `drawn` is raised
    /// beyond the request's number.
    pub(crate) fn draw(
        &mut self,
        options: &Options,
        drawn: &mut usize,
    ) -> Option<(OpRequest, u64)> {
        let number = self.workload.next_number(options);
        *drawn = (*drawn).max(number + 1);
        self.attempts = 0;
        let timeout_us = match self.rng.below(LONG_DEADLINE_ONE_IN) {
            0 => LONG_DEADLINE_US,
            _ => self.rng.between(options.deadline_us / 2, options.deadline_us),
        };
        let request = self.workload.next_request(options);
        options.less.keeps_op(number).then_some((request, timeout_us))
    }

    /// The machine for the next attempt and the backoff before it, if there is another attempt.
    pub(crate) fn retry(
        &mut self,
        options: &Options,
        op: &Op,
        end: &AttemptEnd,
        endpoints: &[usize],
    ) -> Option<(usize, u64)> {
        let backoff_us = match end {
            AttemptEnd::Unreachable => retries::BACKOFF_US,
            AttemptEnd::Failed(error) if !retries::should_retry(&op.ask, error) => return None,
            _ if self.attempts + 1 >= retries::ATTEMPTS_MAX => return None,
            _ => {
                self.attempts += 1;
                retries::backoff_us(self.attempts, options.nodes)
            }
        };
        let next = endpoints.iter().find(|node| **node > op.node).unwrap_or(&endpoints[0]);
        Some((if self.workload.sticks_to.is_some() { op.node } else { *next }, backoff_us))
    }

    /// Ends the operation that has the index `at` with the outcome of its last attempt.
    pub(crate) fn complete(
        &mut self,
        at: usize,
        op: &mut Op,
        outcome: Outcome,
        now_us: u64,
        event_number: u64,
        trace: &mut Trace,
    ) {
        let outcome = retries::final_outcome(self.attempts + 1, &op.ask, outcome);
        let (end, revision) = outcome.end();
        let response = EventKind::Answer { op: at, client: op.client, end, revision };
        trace.record_with_detail(now_us, response, || format!("{outcome:?}"));
        self.workload.observe(&op.ask, &outcome);
        op.outcome = outcome;
        op.returned = Some((now_us, event_number));
    }

    /// The highest revision in any of its responses.
    pub(crate) fn revision_seen(&self) -> i64 {
        self.workload.revision_seen
    }
}
