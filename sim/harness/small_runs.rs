//! Runs the small simulations of a seed, each of which is a series of random steps.
//!
//! They are numbered, so that a case can name one of them, and the steps of it that are kept. A run
//! records its events only when it is repeated for a report, so a passing seed is no slower.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use norn_raft::Message;

use crate::failure::{CheckResult, Failure};
use crate::panics;
use crate::record::{EventKind, NodeStatus, TraceRecord, describe_message, details_of};
use crate::recording::{Recording, Setup};
use crate::rng::mix;
use crate::trace::Trace;

/// The time between two events in the trace of a simulation that has no clock.
const EVENT_US: u64 = 100;

/// The small simulations of one seed.
pub struct SmallRuns<'a> {
    /// The only run that takes place, and the steps of it that are kept.
    only: Option<usize>,
    kept_steps: Option<&'a [usize]>,
    count: usize,
    records_all: bool,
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

impl RecordedRun {
    /// `hash` and `failure` are those of the seed's whole run.
    pub fn into_recording(self, hash: u64, failure: Option<&Failure>) -> Recording {
        let RecordedRun { name, nodes, records, .. } = self;
        let options = format!("the small simulation of {name}");
        let setup = Setup { nodes, machines: nodes, options, ..Setup::default() };

        Recording::new(setup, hash, failure, records)
    }
}

impl<'a> SmallRuns<'a> {
    pub fn new(only: Option<usize>, kept_steps: Option<&'a [usize]>) -> SmallRuns<'a> {
        SmallRuns { only, kept_steps, count: 0, records_all: false, hash: 0, recorded: None }
    }

    /// Records every simulation as it runs. This is slower, but gives the events of a failure also
    /// if a second run in the same process would differ.
    pub fn record_all(&mut self) {
        self.records_all = true;
    }

    /// Leaves out the next simulations, so that the later ones keep their numbers.
    pub fn skip(&mut self, count: usize) {
        self.count += count;
    }

    /// Runs the next simulation, unless an earlier one has failed. A panic violates `invariant`.
    /// `simulate` may be called again, and should then do the same.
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
            let steps = Steps(Arc::new(Mutex::new(log)));
            let result = panics::catch(|| simulate(&steps));
            let result = result.unwrap_or_else(|message| Err(Failure::new(invariant, message)));

            let log = std::mem::take(&mut *steps.log());
            (log, result.err())
        };

        let is_reduced = self.kept_steps.is_some();
        let is_recorded = !is_reduced && (self.records_all || self.only.is_some());
        let trace = is_recorded.then(|| Trace::new(true));
        let (whole, whole_failure) = run(Log { trace, ..Log::default() });
        let whole_hash = whole.hash;

        if whole_failure.is_none() && self.only.is_none() {
            self.hash = mix(self.hash ^ whole_hash);
            return;
        }

        let (mut log, failure) = if is_recorded {
            (whole, None)
        } else {
            run(Log {
                trace: Some(Trace::new(true)),
                kept: self.kept_steps.map(<[usize]>::to_vec),
                rng_states: whole.rng_states,
                ..Log::default()
            })
        };
        self.hash = mix(self.hash ^ if is_reduced { log.hash } else { whole_hash });

        // The first verdict counts, even if the simulation has not repeated itself exactly.
        let invariant_of = |failure: &Option<Failure>| failure.as_ref().map(|it| it.invariant);
        let is_valid = is_reduced || invariant_of(&failure) == invariant_of(&whole_failure);
        let failure = if is_valid { failure } else { whole_failure };

        let mut trace = log.trace.take().expect("this run was recorded");
        if failure.is_some() {
            trace.record_violation(log.now_us + EVENT_US);
        }

        let records = trace.records.unwrap_or_default();
        let steps = log.step_count;
        self.recorded =
            Some(RecordedRun { number, name, nodes: log.nodes, steps, records, failure });
    }

    /// Returns the run that has failed, or that was asked for.
    ///
    /// # Panics
    /// No simulation has the number that was asked for.
    pub fn finish(self) -> Option<RecordedRun> {
        assert!(
            self.only.is_none_or(|only| only < self.count),
            "the small simulations have the numbers 0 to {}",
            self.count.saturating_sub(1)
        );

        self.recorded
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
    clock: Option<fn() -> u64>,
    is_timed: bool,
    has_ended: bool,
    nodes: usize,
    /// The messages that were sent. The position of each is its ID.
    sent: Vec<Message>,
}

impl Log {
    fn record(&mut self, event: EventKind, detail: impl FnOnce() -> String) {
        let Some(trace) = self.trace.as_mut().filter(|_| !self.has_ended) else { return };

        let step_us = if self.is_timed { 1 } else { EVENT_US };

        // The clock reads 0 once its simulation has ended.
        self.now_us = self.clock.map_or(self.now_us + step_us, |clock| clock().max(self.now_us));
        trace.record_with_detail(self.now_us, event, detail);
    }
}

/// What a small simulation does. Clones refer to the same run, also on another thread. Members are
/// numbered from 0.
#[derive(Clone)]
pub struct Steps(Arc<Mutex<Log>>);

impl Steps {
    /// A panic is a result of the run, whose events are still needed.
    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the events the time of the simulation's own clock, in microseconds.
    pub fn use_clock(&self, clock: fn() -> u64) {
        self.log().clock = Some(clock);
    }

    /// Gives the next events the time of a simulation that advances its clock in steps. They are a
    /// microsecond apart, so that they keep their order.
    pub fn set_time(&self, now_us: u64) {
        let log = &mut *self.log();

        log.now_us = log.now_us.max(now_us);
        log.is_timed = true;
    }

    /// Ends the trace, in a simulation that cannot stop at the moment of its failure.
    pub fn end(&self) {
        self.log().has_ended = true;
    }

    /// Begins a step that shrinking may leave out. Returns whether it takes place. `rng_state` is
    /// then set to that of the whole run, so that the step draws what it drew there.
    pub fn keeps_next(&self, rng_state: &mut u64) -> bool {
        let log = &mut *self.log();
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
        self.record_with(name, detail, String::new);
    }

    /// The same with a `suffix`, which only a recorded run computes.
    pub fn record_with(&self, name: &str, detail: u64, suffix: impl FnOnce() -> String) {
        self.fold(mix(name.len() as u64) ^ detail);
        self.log().record(EventKind::Step, || format!("{name} {detail}{}", suffix()));
    }

    /// Records what follows from other steps, and so does not count for the hash.
    pub fn describe(&self, text: impl FnOnce() -> String) {
        self.log().record(EventKind::Step, text);
    }

    /// Records an action of one member, or of none.
    pub fn record_action(&self, name: &str, node: Option<usize>) {
        self.fold(mix(name.len() as u64) ^ node.map_or(u64::MAX, |node| node as u64));

        let text = || node.map_or(name.to_owned(), |node| format!("{name} (n{})", node + 1));
        self.log().record(EventKind::Step, text);
    }

    /// Records an action or an observation that needs a sentence.
    pub fn note(&self, text: String) {
        let now_us = self.log().clock.map_or(0, |clock| clock());
        let fold_byte = |sum: u64, byte| sum.wrapping_mul(131).wrapping_add(u64::from(byte));
        self.fold(text.bytes().fold(now_us, fold_byte));

        self.log().record(EventKind::Step, || text);
    }

    /// Adds to the hash by which two runs of a seed are compared.
    pub fn fold(&self, word: u64) {
        let log = &mut *self.log();
        log.hash = mix(log.hash ^ word);
    }

    pub fn is_recorded(&self) -> bool {
        self.log().trace.is_some()
    }

    pub fn start(&self, node: usize) {
        let log = &mut *self.log();
        log.nodes = log.nodes.max(node + 1);
        log.record(EventKind::Start { node, life: 0 }, String::new);
    }

    pub fn crash(&self, node: usize) {
        self.log().record(EventKind::Crash { node, power: true }, String::new);
    }

    /// Records the end of a member's process, on a machine that keeps its power.
    pub fn kill(&self, node: usize) {
        self.log().record(EventKind::Crash { node, power: false }, String::new);
    }

    pub fn log_line(&self, node: usize, line: &str) {
        self.log().record(EventKind::Log { node }, || line.trim_end().to_owned());
    }

    pub fn send(&self, from: usize, to: usize, message: &Message) {
        let log = &mut *self.log();
        let Some(trace) = &mut log.trace else { return };
        trace.add_outputs([describe_message(message)].into_iter());

        let id = log.sent.len() as u64;
        log.sent.push(message.clone());
        log.record(EventKind::sent(id, from, to, message, 1), || details_of(message));
    }

    pub fn arrive(&self, to: usize, message: &Message) {
        let log = &mut *self.log();

        if let Some(id) = log.sent.iter().rposition(|sent| sent == message) {
            log.record(EventKind::Arrive { id: id as u64, to }, String::new);
        }
    }

    /// Until [`Steps::end_turn`], a failure is attributed to this member and these inputs.
    pub fn begin_turn(&self, node: usize, inputs: impl Iterator<Item = String>) {
        if let Some(trace) = &mut self.log().trace {
            trace.begin_turn(node, inputs);
        }
    }

    /// `status` is that of the member after its turn.
    pub fn end_turn(&self, node: usize, status: impl FnOnce() -> NodeStatus) {
        let log = &mut *self.log();

        let Some(trace) = &mut log.trace else { return };
        trace.end_turn();

        if !log.has_ended {
            log.now_us = log.clock.map_or(log.now_us, |clock| clock());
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

    #[test]
    fn failure_that_does_not_repeat_is_reported() {
        let has_run = std::cell::Cell::new(false);
        let mut runs = SmallRuns::new(None, None);
        runs.skip(4);

        runs.run("once", "It fails only once.", |_| {
            assert!(has_run.replace(true));
            Ok(())
        });

        let recorded = runs.recorded.unwrap();
        assert_eq!(recorded.number, 4);
        assert_eq!(recorded.failure.unwrap().invariant, "It fails only once.");
    }

    #[test]
    fn recorded_run_is_the_first_one_if_all_are_recorded() {
        let count = std::cell::Cell::new(0);
        let mut runs = SmallRuns::new(None, None);
        runs.record_all();

        runs.run("counts", "It always fails.", |steps| {
            steps.record("run", count.replace(count.get() + 1));
            Err(Failure::new("It always fails.", ""))
        });

        assert_eq!(runs.recorded.unwrap().records[0].more, "run 0");
    }

    #[test]
    fn events_follow_the_time_that_is_set() {
        let mut runs = SmallRuns::new(Some(0), None);

        runs.run("stepped", "It passes.", |steps| {
            steps.set_time(5_000);
            steps.record_with("response", 11, || ": the content".to_owned());
            steps.describe(|| "a write completes".to_owned());
            Ok(())
        });

        let records = runs.recorded.unwrap().records;
        let shown: Vec<_> = records.iter().map(|record| (record.at, &*record.more)).collect();
        assert_eq!(shown, [(5_001, "response 11: the content"), (5_002, "a write completes")]);
    }

    #[test]
    fn trace_has_the_times_of_the_clock_and_nothing_after_its_end() {
        let mut runs = SmallRuns::new(Some(0), None);

        runs.run("timed", "It passes.", |steps| {
            steps.use_clock(|| 7_000);
            steps.note("before".to_owned());
            steps.end();
            steps.note("after".to_owned());
            Ok(())
        });

        let expected = TraceRecord { at: 7_000, what: EventKind::Step, more: "before".to_owned() };
        assert_eq!(runs.recorded.unwrap().records, [expected]);
    }
}
