//! Client calls that this member has not yet responded to.

mod awaiting_token;
mod forwarded;
mod hashes;
pub(crate) mod key_limits;
pub(crate) mod keys;
mod proposals;
pub(crate) mod quota;
pub(crate) mod responses;
pub(crate) mod state_hash;
pub(crate) mod status;
mod transfers;
pub(crate) mod watches;

use crate::ids::CallId;
use crate::large_reads::PrefetchWaits;

pub(crate) use awaiting_token::CallsAwaitingToken;
pub(crate) use forwarded::ForwardedProposals;
pub(crate) use forwarded::can_append;
pub(crate) use hashes::HashQueue;
pub(crate) use proposals::{
    PROPOSAL_BYTES, Proposal, Proposals, bind_to_term, has_room_for, is_applying_change,
};
pub(crate) use transfers::LeaderTransfers;

/// A call that ended since the last turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndedCall {
    pub(crate) call_id: CallId,
    /// Whether its caller still waits for a response, as after a timeout.
    pub(crate) wants_reply: bool,
}

/// Pending calls.
#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) proposals: Proposals,
    pub(crate) forwarded: ForwardedProposals,
    pub(crate) hashes: HashQueue,
    pub(crate) awaiting_token: CallsAwaitingToken,
    pub(crate) prefetch: PrefetchWaits,
    /// Calls that were cancelled or timed out since the last turn.
    pub(crate) ended: Vec<EndedCall>,
    pub(crate) transfers: LeaderTransfers,
    pub(crate) key_limits: key_limits::KeyLimits,
}
