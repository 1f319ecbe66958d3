//! The trait of a typed state machine.

#[doc(hidden)]
pub(crate) mod program;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::program::{Conversion, State, Version, downcast, versions_of};

/// A state that a group of members keeps, with the commands that change it and the queries that
/// read it. It begins as [`Default::default`], and a snapshot is its serialized form.
pub trait Service: Default + Serialize + DeserializeOwned + Send + 'static {
    /// A change. It is stored in the log, and applied again for a snapshot and after a restart.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Output: Serialize + DeserializeOwned;
    /// A request that changes nothing.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// Raise this, and implement [`Service::upgrade`], whenever the state's type, the commands or
    /// their effects change.
    const VERSION: u32 = 1;

    /// Executes a command. The result may depend only on the state and the arguments: not on a
    /// clock, random numbers or the order of a hash map. Validate the command here, and never
    /// panic, because every member would panic again at each start.
    ///
    /// `now` is the time for which the group has run. It never falls, and it advances no faster
    /// than the leader's monotonic clock, so a lease never ends early. The time of day has no
    /// effect on it.
    fn apply(&mut self, command: Self::Command, now: Duration) -> Self::Output;

    /// Answers a query. The state includes every command that had completed when it was sent.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// The time at which [`Service::wake`] is due. It is asked for after all commands, so it should
    /// be quick.
    fn next_wake(&self) -> Option<Duration> {
        None
    }

    /// Runs once `now` has reached [`Service::next_wake`]: within a heartbeat, and before any
    /// command with such a time. The rules of [`Service::apply`] hold here too.
    fn wake(&mut self, _now: Duration) {}

    /// The previous version, which this program runs until all members have this one.
    fn upgrade() -> Option<Upgrade<Self>> {
        None
    }
}

/// The previous version of the service `S`, and the conversion of its state.
pub struct Upgrade<S> {
    pub(crate) previous: Vec<Version>,
    pub(crate) convert: Conversion,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Upgrade<S> {
    /// `convert` gets the last state of the previous version, and the group's time. The rules of
    /// [`Service::apply`] hold for it.
    pub fn new<P: Service>(convert: fn(P, Duration) -> S) -> Upgrade<S> {
        const { assert!(P::VERSION < S::VERSION, "an upgrade must raise `Service::VERSION`") };

        let convert = move |state: Box<dyn State>, now| -> Box<dyn State> {
            Box::new(convert(downcast(state), now))
        };
        Upgrade { previous: versions_of::<P>(), convert: Arc::new(convert), service: PhantomData }
    }
}
