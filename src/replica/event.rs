//! The outputs of a replica.

use bytes::Bytes;
use norn_raft::{Index, Message, NodeId};

use crate::error::TransferError;

/// An output of [`Replica::poll`](crate::Replica::poll). The state that it depends on is durable,
/// so it is safe to act on.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<T> {
    /// A message for the [`Replica::step`](crate::Replica::step) of the member `to`. The network
    /// may lose, delay or duplicate it.
    Send(Message),
    /// A command was applied. That happens on every member, and again after a restart, but not for
    /// the commands that a snapshot covers.
    Applied {
        /// Its position in the log.
        index: Index,
        /// The command, as it was proposed.
        command: Bytes,
        /// What the state machine has returned.
        output: T,
    },
    /// The state now has every command that was committed before this
    /// [`Replica::read`](crate::Replica::read).
    Readable(u64),
    /// A membership change was applied.
    MembersChanged,
    /// The leader's snapshot has replaced the state, and perhaps the members.
    SnapshotInstalled(Index),
    /// A follower has not caught up by a snapshot. The leader tries again.
    TransferFailed {
        /// The follower.
        to: NodeId,
        /// The cause.
        error: TransferError,
    },
}
