//! One service that executes each committed command once. Every member and every response is
//! compared with it.
//!
//! A position is a number of batches. The order of the batches is the order in which the calls take
//! effect, so linearizability needs no search.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_replica::Bytes;
use norn_replica::member::{Batch, Refusal, Write, WriteId, decode_value, encode_value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::difference;
use crate::workload::{Invariant, Testable};

pub(crate) const ENCODABLE: &str = "Every value is the same after it is serialized and read again.";
const RESTORABLE: &str = "A snapshot restores an equal state.";
const DETERMINISTIC: &str = "A command's effect depends only on the state, the command and `now`.";
const SAME_BATCHES: &str = "All members apply the same commands in the same order.";
const EXACTLY_ONCE: &str = "A command is applied exactly once, and its client gets that output.";
const SAME_STATES: &str = "Members that have applied the same commands have the same state.";
const FRESH_QUERIES: &str = "A query sees every command that was committed before it.";
const PURE_QUERIES: &str = "A query's answer depends only on the state and the query.";

const NONDETERMINISM_HINT: &str = "Look for a clock, random numbers, a static variable, or a loop \
                                   over a HashMap or a HashSet.";

pub(crate) struct Model<'a, S: Testable> {
    invariants: &'a [Invariant<S>],
    /// The state of a member that has never restarted.
    state: S,
    /// The state at each position, as a member has it that has restored a snapshot.
    states: Vec<S>,
    batches: Vec<Bytes>,
    executed: Vec<Executed<S>>,
    /// Where each write is in `executed`.
    by_write: BTreeMap<WriteId, usize>,
    /// The writes whose commands their clients have sent again as new ones.
    ruled_out: BTreeSet<WriteId>,
}

struct Executed<S: Testable> {
    command: Bytes,
    time: Duration,
    output: S::Output,
}

impl<'a, S: Testable> Model<'a, S> {
    pub(crate) fn new(invariants: &'a [Invariant<S>]) -> Model<'a, S> {
        Model {
            invariants,
            state: S::default(),
            states: vec![S::default()],
            batches: Vec::new(),
            executed: Vec::new(),
            by_write: BTreeMap::new(),
            ruled_out: BTreeSet::new(),
        }
    }

    pub(crate) fn state(&self) -> &S {
        &self.state
    }

    pub(crate) fn position(&self) -> u64 {
        self.batches.len() as u64
    }

    pub(crate) fn check_first_state(&self) -> CheckResult {
        if self.state != self.states[0] {
            let difference = difference::describe(&self.state, &self.states[0]);
            let detail = format!("`Default::default` has given two states: {difference}");
            return Err(Failure::new(SAME_STATES, detail));
        }

        self.check_invariants(|| "Before the first command".to_owned())
    }

    /// Checks a batch that a member has applied. Returns it if no member has applied it before.
    pub(crate) fn on_applied(
        &mut self,
        position: u64,
        encoded: Bytes,
        results: &[Result<Bytes, Refusal>],
    ) -> Result<Option<Batch>, Failure> {
        if position != self.position() + 1 {
            let is_known = self.batches.get(position as usize - 1) == Some(&encoded);
            let detail = || format!("the member has applied another batch at position {position}");
            return if is_known { Ok(None) } else { Err(Failure::new(SAME_BATCHES, detail())) };
        }

        let batch = Batch::decode(&encoded).expect("the member has decoded it");
        let mut copy = None;

        for (write, result) in batch.writes.iter().zip(results) {
            let is_skipped = *result == Err(Refusal::Forgotten);

            if !is_skipped && !self.by_write.contains_key(&write.id) {
                copy = Some(self.execute(write, batch.time, copy)?);
                self.check_is_not_ruled_out(write)?;
            }
        }

        self.batches.push(encoded);
        self.states.push(copy.map_or_else(|| self.restored_state(), Ok)?);
        Ok(Some(batch))
    }

    /// Notes that a client takes a write for one that is never executed.
    pub(crate) fn rule_out(&mut self, write: &Write) -> CheckResult {
        self.ruled_out.insert(write.id);

        self.check_is_not_ruled_out(write)
    }

    fn check_is_not_ruled_out(&self, write: &Write) -> CheckResult {
        if self.ruled_out.contains(&write.id) && self.by_write.contains_key(&write.id) {
            let command = decode_command::<S>(&write.command);
            let detail = format!("{command:?} is executed, but its only attempt was refused");
            return Err(Failure::new(EXACTLY_ONCE, detail));
        }
        Ok(())
    }

    /// Executes a command on the state and on a restored `copy` of it. Returns a new copy.
    fn execute(&mut self, write: &Write, time: Duration, copy: Option<S>) -> Result<S, Failure> {
        let command = || decode_command::<S>(&write.command);
        let mut copy = copy.map_or_else(|| self.restored_state(), Ok)?;

        let output = self.state.apply(command(), time);
        let other_output = copy.apply(command(), time);

        if output != other_output {
            return Err(nondeterminism::<S>(&write.command, "outputs", &other_output, &output));
        }
        if self.state != copy {
            return Err(nondeterminism::<S>(&write.command, "states", &copy, &self.state));
        }

        self.by_write.insert(write.id, self.executed.len());
        self.executed.push(Executed { command: write.command.clone(), time, output });

        self.check_invariants(|| format!("After {:?} at {time:?}", command()))?;
        self.restored_state()
    }

    fn restored_state(&self) -> Result<S, Failure> {
        let failure = |problem: String| {
            let last = self.executed.last().map(|last| decode_command::<S>(&last.command));
            let moment = last.map_or("At first".to_owned(), |command| format!("After {command:?}"));

            Failure::new(RESTORABLE, format!("{moment}, {problem}"))
        };

        let restored: S = round_trip(&self.state)
            .map_err(|error| failure(format!("the state cannot be saved and restored: {error}")))?;

        if restored != self.state {
            let difference = difference::describe(&restored, &self.state);
            return Err(failure(format!(
                "the restored state is another: {difference}\nLook for `#[serde(skip)]`, or for \
                 `Some(None)` or `Some(())`, which are stored like `None`."
            )));
        }
        Ok(restored)
    }

    fn check_invariants(&self, moment: impl Fn() -> String) -> CheckResult {
        match self.invariants.iter().find(|invariant| !(invariant.holds)(&self.state)) {
            Some(violated) => {
                let detail = format!("{}, the state is {:?}", moment(), self.state);
                Err(Failure::new(violated.sentence, detail))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn check_state(&self, state: &S, position: u64) -> CheckResult {
        let Some(expected) = self.states.get(position as usize) else {
            let detail = format!("the member is at position {position}, which none has applied");
            return Err(Failure::new(SAME_BATCHES, detail));
        };

        if state != expected {
            let difference = difference::describe(state, expected);
            let detail = format!("at position {position}: {difference}\n{NONDETERMINISM_HINT}");
            return Err(Failure::new(SAME_STATES, detail));
        }
        Ok(())
    }

    /// Checks the response to a write, and returns its output.
    pub(crate) fn check_output(&self, write: &Write, value: &[u8]) -> Result<S::Output, Failure> {
        let command = || decode_command::<S>(&write.command);
        let Some(executed) = self.by_write.get(&write.id).map(|at| &self.executed[*at]) else {
            let detail = format!("{:?} has an output, but is in no committed batch", command());
            return Err(Failure::new(EXACTLY_ONCE, detail));
        };

        let output: S::Output = decode_result(value)?;
        if output != executed.output {
            let difference = difference::describe(&output, &executed.output);
            check_encodable(&executed.output)?;

            let detail = format!("the output of {:?} is another: {difference}", command());
            return Err(Failure::new(EXACTLY_ONCE, format!("{detail}\n{NONDETERMINISM_HINT}")));
        }
        Ok(output)
    }

    /// Checks a member's answer from `position`, to a query that has reached it when the group was
    /// at `oldest_position`. Returns the answer.
    pub(crate) fn check_answer(
        &self,
        query: &[u8],
        value: &[u8],
        position: u64,
        oldest_position: u64,
    ) -> Result<S::Answer, Failure> {
        let decoded = || decode_value::<S::Query>(query).expect("the client has checked it");

        if position < oldest_position {
            let detail = format!(
                "{:?} was answered from position {position}, but the group had reached \
                 {oldest_position}",
                decoded()
            );
            return Err(Failure::new(FRESH_QUERIES, detail));
        }

        let answer: S::Answer = decode_result(value)?;
        let expected = self.answer_at(query, position);

        if answer != expected {
            let difference = difference::describe(&answer, &expected);
            check_encodable(&expected)?;

            let detail = format!("{:?} has two answers in equal states: {difference}", decoded());
            return Err(Failure::new(PURE_QUERIES, format!("{detail}\n{NONDETERMINISM_HINT}")));
        }
        Ok(answer)
    }

    pub(crate) fn answer_at(&self, query: &[u8], position: u64) -> S::Answer {
        let query = decode_value(query).expect("the client has checked it");

        self.states[position as usize].query(query)
    }

    /// Executes all commands again, as a member does that restarts much later.
    pub(crate) fn check_replay(&self) -> CheckResult {
        let mut state = S::default();

        for Executed { command, time, output } in &self.executed {
            let replayed = state.apply(decode_command::<S>(command), *time);

            if replayed != *output {
                let what = "outputs a second apart";
                return Err(nondeterminism::<S>(command, what, &replayed, output));
            }
        }

        if state != self.state {
            let difference = difference::describe(&state, &self.state);
            let detail = format!("a second later, the commands give another state: {difference}");
            return Err(Failure::new(DETERMINISTIC, format!("{detail}\n{NONDETERMINISM_HINT}")));
        }
        Ok(())
    }
}

fn decode_command<S: Testable>(command: &[u8]) -> S::Command {
    decode_value(command).expect("the client has checked it")
}

fn nondeterminism<S: Testable>(
    command: &[u8],
    what: &str,
    actual: &impl std::fmt::Debug,
    expected: &impl std::fmt::Debug,
) -> Failure {
    let command = decode_command::<S>(command);
    let difference = difference::describe(actual, expected);

    let detail = format!("In equal states, {command:?} has given two {what}: {difference}");
    Failure::new(DETERMINISTIC, format!("{detail}\n{NONDETERMINISM_HINT}"))
}

fn decode_result<T: DeserializeOwned>(value: &[u8]) -> Result<T, Failure> {
    decode_value(value)
        .map_err(|error| Failure::new(ENCODABLE, format!("a result cannot be read: {error}")))
}

fn round_trip<T: Serialize + DeserializeOwned>(value: &T) -> Result<T, Box<dyn std::error::Error>> {
    Ok(decode_value(&encode_value(value)?)?)
}

/// Compares the printed forms, because a command and a query need no `PartialEq`.
pub(crate) fn check_encodable<T>(value: &T) -> CheckResult
where
    T: Serialize + DeserializeOwned + std::fmt::Debug,
{
    let problem = match round_trip(value) {
        Ok(copy) if difference::Sorted::of(&copy) == difference::Sorted::of(value) => return Ok(()),
        Ok(copy) => difference::describe(&copy, value),
        Err(error) => error.to_string(),
    };

    Err(Failure::new(ENCODABLE, format!("{value:?} does not arrive as it was sent: {problem}")))
}
