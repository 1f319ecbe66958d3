//! One version of a service with its workload, behind a trait without its types. So one run can
//! have two versions.

use std::any::Any;
use std::fmt::Debug;
use std::time::Duration;

use norn_harness::failure::Failure;
use norn_replica::Bytes;
use norn_replica::member::{DecodeError, Program, State, decode_value, encode_value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::difference;
use crate::random::Random;
use crate::workload::{Testable, Transition, Workload, typed};

pub(crate) const ENCODABLE: &str = "Every value is the same after it is serialized and read again.";
pub(crate) const DETERMINISTIC: &str =
    "A command's effect depends only on the state, the command and `now`.";
pub(crate) const NONDETERMINISM_HINT: &str =
    "Look for a clock, random numbers, a static variable, or a loop over a HashMap or a HashSet.";

/// An encoded command or query, and its printed form.
pub(crate) type Drawn = Result<(Bytes, String), Failure>;

/// The type of an encoded value.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Command,
    Output,
    Query,
    Answer,
}

pub(crate) trait Subject {
    fn program(&self) -> Program;

    fn draw_first_state(&self, random: &mut Random) -> Option<Box<dyn State>>;
    fn has_first_state(&self) -> bool;
    fn draw_command(&self, random: &mut Random, state: &dyn State) -> Drawn;
    fn draw_query(&self, random: &mut Random, state: &dyn State) -> Option<Drawn>;

    fn show(&self, kind: Kind, value: &[u8]) -> Result<String, DecodeError>;
    fn show_state(&self, state: &dyn State) -> String;

    /// Where two states differ, if they do.
    fn compare(&self, actual: &dyn State, expected: &dyn State) -> Option<String>;
    /// The same for two outputs or answers.
    fn compare_results(&self, kind: Kind, actual: &[u8], expected: &[u8]) -> Option<String>;

    /// Applies a command to two states that equal `before`, and returns its output.
    fn execute_twice(
        &self,
        before: &dyn State,
        states: [&mut dyn State; 2],
        command: &[u8],
        now: Duration,
    ) -> Result<Bytes, Failure>;

    fn answer(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, Failure>;

    /// The sentence of the first invariant that does not hold.
    fn find_violated(&self, state: &dyn State) -> Option<&'static str>;
    fn find_violated_by_wake(
        &self,
        before: &dyn State,
        after: &dyn State,
        now: Duration,
    ) -> Option<&'static str>;
    fn find_violated_by_upgrade(&self, old: &dyn State, new: &dyn State) -> Option<&'static str>;
}

impl<S: Testable> Subject for Workload<S> {
    fn program(&self) -> Program {
        Program::of::<S>()
    }

    fn draw_first_state(&self, random: &mut Random) -> Option<Box<dyn State>> {
        Some(Box::new(self.first_state.as_ref()?(random)))
    }

    fn has_first_state(&self) -> bool {
        self.first_state.is_some()
    }

    fn draw_command(&self, random: &mut Random, state: &dyn State) -> Drawn {
        to_drawn(&(self.commands)(random, typed(state)))
    }

    fn draw_query(&self, random: &mut Random, state: &dyn State) -> Option<Drawn> {
        Some(to_drawn(&self.queries.as_ref()?(random, typed(state))))
    }

    fn show(&self, kind: Kind, value: &[u8]) -> Result<String, DecodeError> {
        Ok(match kind {
            Kind::Command => format!("{:?}", decode_value::<S::Command>(value)?),
            Kind::Output => format!("{:?}", decode_value::<S::Output>(value)?),
            Kind::Query => format!("{:?}", decode_value::<S::Query>(value)?),
            Kind::Answer => format!("{:?}", decode_value::<S::Answer>(value)?),
        })
    }

    fn show_state(&self, state: &dyn State) -> String {
        format!("{:?}", typed::<S>(state))
    }

    fn compare(&self, actual: &dyn State, expected: &dyn State) -> Option<String> {
        compare(typed::<S>(actual), typed::<S>(expected))
    }

    fn compare_results(&self, kind: Kind, actual: &[u8], expected: &[u8]) -> Option<String> {
        match kind {
            _ if actual == expected => None,
            Kind::Output => compare_encoded::<S::Output>(actual, expected),
            Kind::Answer => compare_encoded::<S::Answer>(actual, expected),
            Kind::Command | Kind::Query => unreachable!("a request is no result"),
        }
    }

    fn execute_twice(
        &self,
        before: &dyn State,
        states: [&mut dyn State; 2],
        command: &[u8],
        now: Duration,
    ) -> Result<Bytes, Failure> {
        let decode = || decode_value::<S::Command>(command).expect("the leader has checked it");
        let [state, copy] = states.map(|state| {
            (state as &mut dyn Any).downcast_mut::<S>().expect("a version has one type")
        });

        let output = state.apply(decode(), now);
        let other_output = copy.apply(decode(), now);

        let of_outputs = compare(&other_output, &output).map(|text| ("outputs", text));
        if let Some((what, text)) = of_outputs.or_else(|| Some(("states", compare(copy, state)?))) {
            let detail = format!("In equal states, {:?} has given two {what}: {text}", decode());
            return Err(Failure::new(DETERMINISTIC, format!("{detail}\n{NONDETERMINISM_HINT}")));
        }

        let (before, command) = (typed::<S>(before), &decode());
        let transition = Transition { before, command, output: &output, after: state, now };

        let violated = self.command_invariants.iter().find(|(_, holds)| !holds(&transition));
        if let Some((sentence, _)) = violated {
            let detail = format!(
                "At {now:?}, {command:?} has returned {output:?}.\nbefore: {before:?}\nafter:  {state:?}"
            );
            return Err(Failure::new(sentence, detail));
        }
        encode_result(&output)
    }

    fn answer(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, Failure> {
        let query = decode_value(query).expect("the caller has checked it");

        encode_result(&typed::<S>(state).query(query))
    }

    fn find_violated(&self, state: &dyn State) -> Option<&'static str> {
        Some(self.invariants.iter().find(|(_, holds)| !holds(typed(state)))?.0)
    }

    fn find_violated_by_wake(
        &self,
        before: &dyn State,
        after: &dyn State,
        now: Duration,
    ) -> Option<&'static str> {
        let mut invariants = self.wake_invariants.iter();

        Some(invariants.find(|(_, holds)| !holds(typed(before), typed(after), now))?.0)
    }

    fn find_violated_by_upgrade(&self, old: &dyn State, new: &dyn State) -> Option<&'static str> {
        Some(self.upgrade_invariants.iter().find(|(_, holds)| !holds(old, typed(new)))?.0)
    }
}

fn compare<T: Debug + PartialEq>(actual: &T, expected: &T) -> Option<String> {
    (actual != expected).then(|| difference::describe(actual, expected))
}

fn compare_encoded<T>(actual: &[u8], expected: &[u8]) -> Option<String>
where
    T: Serialize + DeserializeOwned + Debug + PartialEq,
{
    let decode = |value| decode_value::<T>(value).map_err(|error| error.to_string());

    match (decode(actual), decode(expected)) {
        (Ok(actual), Ok(expected)) => compare(&actual, &expected),
        (Err(error), _) | (_, Err(error)) => Some(format!("it cannot be read: {error}")),
    }
}

/// Compares the printed forms, because a command and a query need no `PartialEq`.
fn to_drawn<T: Serialize + DeserializeOwned + Debug>(value: &T) -> Drawn {
    let is_equal = |copy: &T| difference::Sorted::of(copy) == difference::Sorted::of(value);

    Ok((encode_checked(value, is_equal)?, format!("{value:?}")))
}

fn encode_result<T>(value: &T) -> Result<Bytes, Failure>
where
    T: Serialize + DeserializeOwned + Debug + PartialEq,
{
    encode_checked(value, |copy| copy == value)
}

fn encode_checked<T: Serialize + DeserializeOwned + Debug>(
    value: &T,
    is_equal: impl Fn(&T) -> bool,
) -> Result<Bytes, Failure> {
    let failure = |problem: String| {
        Failure::new(ENCODABLE, format!("{value:?} does not arrive as it was sent: {problem}"))
    };

    let encoded = encode_value(value).map_err(|error| failure(error.to_string()))?;
    let copy = decode_value(&encoded).map_err(|error| failure(error.to_string()))?;

    if !is_equal(&copy) {
        return Err(failure(difference::describe(&copy, value)));
    }
    Ok(encoded.into())
}
