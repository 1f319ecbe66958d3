//! Calls whose auth token names a log entry that this member has not applied yet.
//!
//! Either the client got the token from a member that is further ahead, or from a log that a
//! restore has replaced. A read index tells them apart: a valid token's entry was committed before
//! the call arrived. A client that times out before its rejection never logs in again.

use bytes::Bytes;
use norn_raft::Index;
use serde::{Deserialize, Serialize};

use crate::auth::{Credentials, log_index};
use crate::ids::CallId;
use crate::method::Method;
use crate::state::State;
use crate::turn::Turn;
use crate::{Error, Time};

/// A call whose auth token comes from the entry `index`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CallAwaitingToken {
    pub(crate) call_id: CallId,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    pub(crate) credentials: Credentials,
    pub(crate) index: Index,
    deadline: Time,
    /// A request id drawn at the call's arrival, which orders the call among the ReadIndex rounds.
    /// `None` once a round with a higher id has shown that `index` is committed.
    unconfirmed_since: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct CallsAwaitingToken {
    waiting: Vec<CallAwaitingToken>,
}

impl CallsAwaitingToken {
    /// Defers the call if its token is not known yet. Returns whether it was deferred.
    pub(crate) fn defer_if_token_is_unknown(
        &mut self,
        turn: &mut Turn,
        state: &State,
        call_id: CallId,
        method: Method,
        body: &Bytes,
    ) -> Result<bool, Error> {
        let Credentials::Token(token) = &turn.credentials else { return Ok(false) };
        let Some(index) = log_index(token).filter(|index| *index > state.applied) else {
            return Ok(false);
        };
        if !state.auth.is_enabled() {
            return Ok(false);
        }

        if self.waiting.len() >= turn.config.limits.held_proposals {
            return Err(Error::TooManyRequests);
        }

        self.waiting.push(CallAwaitingToken {
            call_id,
            method,
            body: body.clone(),
            credentials: turn.credentials.clone(),
            index,
            deadline: turn.now + turn.config.request_timeout_ms(),
            unconfirmed_since: Some(turn.ids.next()),
        });
        Ok(true)
    }

    pub(crate) fn needs_read_index(&self) -> bool {
        self.waiting.iter().any(|call| call.unconfirmed_since.is_some())
    }

    /// Rejects the calls from before the ReadIndex round `id` whose entry is beyond `committed`.
    /// The other calls from before that round are marked as confirmed, and wait on.
    pub(crate) fn on_read_index_confirmed(&mut self, turn: &mut Turn, id: u64, committed: Index) {
        self.waiting.retain_mut(|call| {
            let is_decided = call.unconfirmed_since.take_if(|since| *since < id).is_some();
            let is_invalid = is_decided && call.index > committed;
            if is_invalid {
                turn.reply(call.call_id, Err(Error::InvalidAuthToken));
            }
            !is_invalid
        });
    }

    /// Removes and returns the calls whose entry is applied or whose deadline has passed.
    pub(crate) fn take_due(&mut self, now: Time, applied: Index) -> Vec<CallAwaitingToken> {
        let is_due = |call: &mut CallAwaitingToken| call.index <= applied || call.deadline <= now;
        self.waiting.extract_if(.., is_due).collect()
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.waiting.retain(|call| call.call_id != call_id);
    }
}
