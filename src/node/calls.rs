//! Client calls that this member has not yet responded to.

mod early;
mod forwarded;
mod hashes;
pub(crate) mod keys;
mod orphaned;
mod proposals;
pub(crate) mod quota;
pub(crate) mod state_hash;
pub(crate) mod status;
mod transfers;
pub(crate) mod watches;

use crate::names::Token;

pub(crate) use early::EarlyCalls;
pub(crate) use forwarded::Forwarded;
pub(crate) use hashes::Hashes;
pub(crate) use proposals::{PROPOSAL_BYTES, Proposal, Proposals};
pub(crate) use transfers::Transfers;

/// A call that ended since the last turn, and whether its caller still waits for a response.
pub(crate) type Ended = (Token, bool);

/// Pending calls.
#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) proposals: Proposals,
    pub(crate) forwarded: Forwarded,
    pub(crate) hashes: Hashes,
    pub(crate) early: EarlyCalls,
    /// Calls that were cancelled or timed out since the last turn.
    pub(crate) ended: Vec<Ended>,
    pub(crate) transfers: Transfers,
}
