//! The trait of a typed state machine, and the encoding of its values.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A state that a group of members keeps, with the commands that change it and the queries that
/// read it. It begins as [`Default::default`], and a snapshot is its serialized form.
///
/// Values are stored with the names of their fields and variants. So a later version of a program
/// can add a variant, or a field with `#[serde(default)]`, but cannot rename one.
pub trait Service: Default + Serialize + DeserializeOwned + Send + 'static {
    /// A change. It is stored in the log, and applied again after a restart.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command.
    type Output: Serialize + DeserializeOwned;
    /// A request that changes nothing.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// Executes a command, exactly once on each member. The result may depend only on the state and
    /// the arguments: not on a clock, random numbers or the order of a hash map. Validate the
    /// command here, and never panic, because every member would panic again at each start.
    ///
    /// `now` is the time for which the group has run. It never falls, and it advances no faster
    /// than the leader's monotonic clock, so a lease never ends early. The time of day has no
    /// effect on it.
    fn apply(&mut self, command: Self::Command, now: Duration) -> Self::Output;

    /// Answers a query. The state includes every command that had completed when it was sent.
    fn query(&self, query: Self::Query) -> Self::Answer;
}

/// Encodes a value of a [`Service`], as MessagePack.
///
/// # Errors
/// The value's `Serialize` has failed.
pub fn encode_value(value: &impl Serialize) -> Result<Vec<u8>, EncodeError> {
    rmp_serde::to_vec_named(value)
}

/// Decodes the result of [`encode_value`].
///
/// # Errors
/// The bytes are those of another type, or nest too deeply.
pub fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(NESTING_MAX);

    T::deserialize(&mut deserializer)
}

/// Deeper values could overflow the stack.
const NESTING_MAX: usize = 128;

/// Why a value cannot be encoded.
pub type EncodeError = rmp_serde::encode::Error;
/// Why a value cannot be decoded.
pub type DecodeError = rmp_serde::decode::Error;
