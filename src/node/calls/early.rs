//! Early calls: their auth token comes from a log entry that this member has not applied yet,
//! because the client got it from a member that is further ahead.

use bytes::Bytes;
use norn_raft::Index;

use crate::auth::{Credentials, log_index};
use crate::input::Method;
use crate::names::Token;
use crate::state::State;
use crate::turn::Turn;
use crate::{Error, Reader, Time};

/// A call whose auth token comes from the entry `index`.
#[derive(Debug)]
pub(crate) struct Early {
    pub(crate) token: Token,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    pub(crate) by: Credentials,
    pub(crate) index: Index,
    deadline: Time,
}

#[derive(Debug, Default)]
pub(crate) struct EarlyCalls {
    waiting: Vec<Early>,
}

impl EarlyCalls {
    /// Defers the call if it is early. Returns whether it was deferred.
    pub(crate) fn keep<R: Reader>(
        &mut self,
        turn: &Turn,
        state: &State<R>,
        token: Token,
        method: Method,
        body: &Bytes,
    ) -> Result<bool, Error> {
        let Credentials::Token(text) = &turn.asker else { return Ok(false) };
        let Some(index) = log_index(text).filter(|index| *index > state.applied) else {
            return Ok(false);
        };
        if !state.auth.is_enabled() {
            return Ok(false);
        }
        if self.waiting.len() >= turn.config.limits.held_proposals {
            return Err(Error::TooManyRequests);
        }
        let deadline = turn.now + turn.config.request_timeout_ms();
        let (body, by) = (body.clone(), turn.asker.clone());
        self.waiting.push(Early { token, method, body, by, index, deadline });
        Ok(true)
    }

    /// Removes and returns the calls whose entry is applied or whose deadline has passed.
    pub(crate) fn take_due(&mut self, now: Time, applied: Index) -> Vec<Early> {
        let due = |early: &mut Early| early.index <= applied || early.deadline <= now;
        self.waiting.extract_if(.., due).collect()
    }

    pub(crate) fn forget(&mut self, token: Token) {
        self.waiting.retain(|early| early.token != token);
    }
}

norn_words::fields! { EarlyCalls { waiting } }
norn_words::fields! { Early { token, method, body, by, index, deadline } }
