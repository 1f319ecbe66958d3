//! What a host gives to a member, and what it gets back.

use bytes::Bytes;
use norn_raft::{Index, NodeId};

use super::job::FinishedJob;
use super::protocol::{Peer, PeerMessage, Request, Response, WriteId};
use super::sessions::WriteResult;
use crate::error::{Difference, TransferError};

pub enum Input<T> {
    /// `T` comes back with the request's one response.
    Request(T, Request),
    /// A message from a member of the same group.
    Message(Peer, PeerMessage),
    /// A member of another group, at this address, has taken this member for one of its own.
    OtherGroup(String),
    /// Bytes of a large message have moved between this member and another.
    Transfer,
    Finished(Box<FinishedJob>),
    /// The member is to stop, after it has handed its leadership over.
    Stop,
}

#[derive(Debug)]
pub enum Output<T> {
    /// A message for another member. The network may lose, delay or duplicate it.
    Send(NodeId, PeerMessage),
    Respond(T, Response),
    /// A [`Batch`](super::Batch) was applied, and these are the results of its writes.
    Applied {
        position: u64,
        batch: Bytes,
        results: Vec<(WriteId, WriteResult)>,
    },
    LeaderChanged,
    MembersChanged,
    /// The member has applied the upgrade to this version.
    Upgraded(u32),
    /// Members differ without a majority, so the group serves no call until more have voted.
    Disputed(Difference),
    SnapshotSaved(Index),
    /// The state cannot be saved for this reason, so the log stays.
    SnapshotFailed(String),
    /// The snapshot and the log do not give the serving state, which the member now saves itself.
    ReplayFailed(String),
    SnapshotInstalled(Index),
    TransferFailed(NodeId, TransferError),
    /// A write of the log has hung for an election timeout, or has completed after that.
    DiskStalled(bool),
    /// The leader hands over, because requests of other members wait for its job.
    HeldUpByJob,
    /// The host must stop the member.
    Stop(Stop),
}

/// Why a member stops although nothing has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    Requested,
    /// It has created an empty group in the place of a member whose group is at this address.
    GroupExists(String),
}
