//! Runs the small simulations of a seed, each of which is a series of random steps.
//!
//! They are numbered, so that a case can name one of them, and the steps of it that are kept. A run
//! records its events only when it is repeated for a report, so a passing seed is no slower.

use std::cell::RefCell;
use std::rc::Rc;

use norn_raft::Message;

use crate::failure::{CheckResult, Failure};
use crate::panics;
use crate::record::{EventKind, NodeStatus, TraceRecord, describe_message, details_of};
use crate::rng::mix;
use crate::trace::Trace;

/// The time between two events in the trace. Most small simulations have no time of their own.
const EVENT_US: u64 = 100;

/// The small simulations of one seed.
pub struct SmallRuns<'a> {
    /// The only run that takes place, and the steps of it that are kept.
    only: Option<usize>,
    kept_steps: Option<&'a [usize]>,
    count: usize,
    pub hash: u64,
    /// The run that has failed, or that was asked for.
    pub recorded: Option<RecordedRun>,
}

pub struct RecordedRun {
    pub number: usize,
    pub name: &'static str,
    pub nodes: usize,
    /// The number of its steps, whether or not they were kept.
    pub steps: usize,
    pub records: Vec<TraceRecord>,
    pub failure: Option<Failure>,
}

impl<'a> SmallRuns<'a> {
    pub fn new(only: Option<usize>, kept_steps: Option<&'a [usize]>) -> SmallRuns<'a> {
        SmallRuns { only, kept_steps, count: 0, hash: 0, recorded: None }
    }

    /// Runs the next simulation, unless an earlier one has failed. A panic violates `invariant`.
    /// `simulate` may be called again, and must then do the same.
    pub fn run(
        &mut self,
        name: &'static str,
        invariant: &'static str,
        simulate: impl Fn(&Steps) -> CheckResult,
    ) {
        let number = self.count;
        self.count += 1;
        if self.recorded.is_some() || self.only.is_some_and(|only| only != number) {
            return;
        }

        let run = |log: Log| {
            let steps = Steps(Rc::new(RefCell::new(log)));
            let result = panics::catch(|| simulate(&steps));
            let result = result.unwrap_or_else(|message| Err(Failure::new(invariant, message)));

            (steps.0.take(), result.err())
        };

        let (whole, failure) = run(Log::default());
        if failure.is_none() && self.only.is_none() {
            self.hash = mix(self.hash ^ whole.hash);
            return;
        }

        let (log, failure) = run(Log {
            trace: Some(Trace::new(true)),
            kept: self.kept_steps.map(<[usize]>::to_vec),
            rng_states: whole.rng_states,
            ..Log::default()
        });
        self.hash = mix(self.hash ^ log.hash);

        let mut trace = log.trace.expect("this run was recorded");
        if failure.is_some() {
            trace.record_violation(log.now_us + EVENT_US);
        }

        let records = trace.records.unwrap_or_default();
        let steps = log.step_count;
        self.recorded =
            Some(RecordedRun { number, name, nodes: log.nodes, steps, records, failure });
    }
}

#[derive(Default)]
struct Log {
    hash: u64,
    step_count: usize,
    /// The state of the simulation's RNG before each step of the whole run.
    rng_states: Vec<u64>,
    kept: Option<Vec<usize>>,
    trace: Option<Trace>,
    now_us: u64,
    nodes: usize,
    /// The messages that were sent. The position of each is its ID.
    sent: Vec<Message>,
}

impl Log {
    fn record(&mut self, event: EventKind, detail: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            self.now_us += EVENT_US;
            trace.record_with_detail(self.now_us, event, detail);
        }
    }
}

/// What a small simulation does. Clones refer to the same run. Members are numbered from 0.
#[derive(Clone)]
pub struct Steps(Rc<RefCell<Log>>);

impl Steps {
    /// Begins a step that shrinking may leave out. Returns whether it takes place. `rng_state` is
    /// then set to that of the whole run, so that the step draws what it drew there.
    pub fn keeps_next(&self, rng_state: &mut u64) -> bool {
        let log = &mut *self.0.borrow_mut();
        let number = log.step_count;
        log.step_count += 1;

        if number == log.rng_states.len() {
            log.rng_states.push(*rng_state);
        }
        *rng_state = log.rng_states[number];

        log.kept.as_ref().is_none_or(|kept| kept.contains(&number))
    }

    /// Records an action or an observation, with a number such as a revision.
    pub fn record(&self, name: &str, detail: u64) {
        self.fold(mix(name.len() as u64) ^ detail);
        self.0.borrow_mut().record(EventKind::Step, || format!("{name} {detail}"));
    }

    /// Records an action of one member, or of none.
    pub fn record_action(&self, name: &str, node: Option<usize>) {
        self.fold(mix(name.len() as u64) ^ node.map_or(u64::MAX, |node| node as u64));

        let text = || node.map_or(name.to_owned(), |node| format!("{name} (n{})", node + 1));
        self.0.borrow_mut().record(EventKind::Step, text);
    }

    /// Adds to the hash by which two runs of a seed are compared.
    pub fn fold(&self, word: u64) {
        let log = &mut *self.0.borrow_mut();
        log.hash = mix(log.hash ^ word);
    }

    pub fn is_recorded(&self) -> bool {
        self.0.borrow().trace.is_some()
    }

    pub fn start(&self, node: usize) {
        let log = &mut *self.0.borrow_mut();
        log.nodes = log.nodes.max(node + 1);
        log.record(EventKind::Start { node, life: 0 }, String::new);
    }

    pub fn crash(&self, node: usize) {
        self.0.borrow_mut().record(EventKind::Crash { node, power: true }, String::new);
    }

    pub fn send(&self, from: usize, to: usize, message: &Message) {
        let log = &mut *self.0.borrow_mut();
        let Some(trace) = &mut log.trace else { return };
        trace.add_outputs([describe_message(message)].into_iter());

        let id = log.sent.len() as u64;
        log.sent.push(message.clone());
        log.record(EventKind::sent(id, from, to, message, 1), || details_of(message));
    }

    pub fn arrive(&self, to: usize, message: &Message) {
        let log = &mut *self.0.borrow_mut();

        if let Some(id) = log.sent.iter().rposition(|sent| sent == message) {
            log.record(EventKind::Arrive { id: id as u64, to }, String::new);
        }
    }

    /// Until [`Steps::end_turn`], a failure is attributed to this member and these inputs.
    pub fn begin_turn(&self, node: usize, inputs: impl Iterator<Item = String>) {
        if let Some(trace) = &mut self.0.borrow_mut().trace {
            trace.begin_turn(node, inputs);
        }
    }

    /// `status` is that of the member after its turn.
    pub fn end_turn(&self, node: usize, status: impl FnOnce() -> NodeStatus) {
        let log = &mut *self.0.borrow_mut();

        if let Some(trace) = &mut log.trace {
            trace.end_turn();
            trace.record_status(log.now_us, node, status());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    /// Runs two simulations of ten steps. The second one fails at its end.
    fn run(only: Option<usize>, kept_steps: Option<&[usize]>) -> RecordedRun {
        let mut runs = SmallRuns::new(only, kept_steps);

        for number in 0..2 {
            runs.run("draws", "Only the first one passes.", |steps| {
                let mut rng = Rng::new(number);
                for _ in 0..10 {
                    if steps.keeps_next(rng.state()) {
                        steps.record("draw", rng.next());
                    }
                }

                assert_eq!(number, 0);
                Ok(())
            });
        }
        runs.recorded.unwrap()
    }

    #[test]
    fn kept_steps_draw_what_they_drew_in_the_whole_run() {
        let whole = run(None, None);
        assert_eq!((whole.number, whole.steps, whole.records.len()), (1, 10, 10));
        assert_eq!(whole.failure.unwrap().invariant, "Only the first one passes.");

        let reduced = run(Some(1), Some(&[3, 7])).records;
        let draws: Vec<_> = reduced.iter().map(|record| &record.more).collect();
        assert_eq!(draws, [&whole.records[3].more, &whole.records[7].more]);

        assert!(run(Some(0), None).failure.is_none());
    }
}
