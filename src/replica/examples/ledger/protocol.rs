//! What clients and members send to each other.

use std::num::NonZeroU8;

use serde::{Deserialize, Serialize};

use crate::accounts::{Command, LedgerError, Query};

/// Identifies a request. A client draws the ID at random, and keeps it when it retries. With a new
/// ID, the retry would be a second command.
pub(crate) type RequestId = u64;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub id: RequestId,
    pub operation: Operation,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    Command(Command),
    Query(Query),
    /// Adds a member to the voters, or removes it. Raft reserves the ID 0.
    SetVoter {
        member: NonZeroU8,
        is_voter: bool,
    },
}

/// The outcome of a request. There is no variant for a lost proposal, because a member cannot know
/// that a proposal is lost: it may still be committed later. The client times out and retries.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Refused(LedgerError),
    /// The result of a query.
    Amount(u64),
}

impl From<Result<(), LedgerError>> for Response {
    fn from(result: Result<(), LedgerError>) -> Response {
        match result {
            Ok(()) => Response::Done,
            Err(error) => Response::Refused(error),
        }
    }
}
