//! What the user gives to a simulation.

use std::fmt::Debug;

use norn_replica::Service;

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

pub(crate) type Generator<S, T> = Box<dyn Fn(&mut Random, &S) -> T>;

pub(crate) struct Workload<S: Service> {
    pub(crate) commands: Generator<S, S::Command>,
    pub(crate) queries: Option<Generator<S, S::Query>>,
    pub(crate) invariants: Vec<Invariant<S>>,
}

pub(crate) struct Invariant<S> {
    pub(crate) sentence: &'static str,
    pub(crate) holds: Box<dyn Fn(&S) -> bool>,
}
