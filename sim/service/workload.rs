//! What the user gives to a simulation, for one version of a service.

use std::fmt::Debug;
use std::time::Duration;

use norn_replica::Service;
use norn_replica::member::State;

use crate::random::Random;

/// A service that a simulation can compare and print. The state, `Output` and `Answer` need `Debug`
/// and `PartialEq`, and `Command` and `Query` need `Debug`. Every such service has this trait.
pub trait Testable:
    Service<Command: Debug, Output: Debug + PartialEq, Query: Debug, Answer: Debug + PartialEq>
    + Debug
    + PartialEq
{
}

impl<S> Testable for S where
    S: Service<Command: Debug, Output: Debug + PartialEq, Query: Debug, Answer: Debug + PartialEq>
        + Debug
        + PartialEq
{
}

/// One command and what it has done.
#[non_exhaustive]
pub struct Transition<'a, S: Service> {
    /// The state that the command has found, after any [wake](Service::wake) that was due.
    pub before: &'a S,
    /// The command.
    pub command: &'a S::Command,
    /// What `apply` has returned.
    pub output: &'a S::Output,
    /// The state that the command has left.
    pub after: &'a S,
    /// The time that `apply` was given.
    pub now: Duration,
}

pub(crate) type Generator<S, T> = Box<dyn Fn(&mut Random, &S) -> T>;
type FirstState<S> = Box<dyn Fn(&mut Random) -> S>;

/// Sentences, each with its condition.
type Invariants<F> = Vec<(&'static str, Box<F>)>;
type OfState<S> = dyn Fn(&S) -> bool;
type OfCommand<S> = dyn Fn(&Transition<S>) -> bool;
type OfWake<S> = dyn Fn(&S, &S, Duration) -> bool;
type OfUpgrade<S> = dyn Fn(&dyn State, &S) -> bool;

pub(crate) struct Workload<S: Service> {
    pub(crate) commands: Generator<S, S::Command>,
    pub(crate) queries: Option<Generator<S, S::Query>>,
    pub(crate) first_state: Option<FirstState<S>>,
    pub(crate) invariants: Invariants<OfState<S>>,
    pub(crate) command_invariants: Invariants<OfCommand<S>>,
    pub(crate) wake_invariants: Invariants<OfWake<S>>,
    pub(crate) upgrade_invariants: Invariants<OfUpgrade<S>>,
}

impl<S: Service> Workload<S> {
    pub(crate) fn new(commands: Generator<S, S::Command>) -> Workload<S> {
        Workload {
            commands,
            queries: None,
            first_state: None,
            invariants: Vec::new(),
            command_invariants: Vec::new(),
            wake_invariants: Vec::new(),
            upgrade_invariants: Vec::new(),
        }
    }
}

/// # Panics
/// The state has another type.
pub(crate) fn typed<S: Service>(state: &dyn State) -> &S {
    let state: &dyn std::any::Any = state;

    state.downcast_ref().unwrap_or_else(|| {
        panic!("the state of this version is no `{}`", std::any::type_name::<S>())
    })
}
