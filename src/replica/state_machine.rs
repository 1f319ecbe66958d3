//! The state that a replica keeps, as bytes.

use bytes::Bytes;
use norn_raft::ConfChange;

use crate::error::RestoreError;

/// The state that is replicated. It begins as [`Default::default`].
pub trait StateMachine: Default {
    /// The result of a command.
    type Output;

    /// Applies a committed command. Every member must get the same state from the same commands, so
    /// use no clock, randomness or hash order. It must not panic either: the command is in the log,
    /// so every member would panic again at each start.
    fn apply(&mut self, command: &[u8]) -> Self::Output;

    /// Sees a committed membership change, such as to keep the addresses in its context. The rules
    /// of [`StateMachine::apply`] hold here too.
    fn on_change(&mut self, _change: &ConfChange) {}

    /// Encodes everything that later commands depend on.
    fn save(&self) -> Bytes;

    /// Decodes the result of [`StateMachine::save`], which may be that of another member.
    fn restore(snapshot: &[u8]) -> Result<Self, RestoreError>;
}
