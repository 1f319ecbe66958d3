//! Requests whose outcome depends on stored values that are not in the page cache: comparisons of
//! values or leases, and puts that keep either. They wait while the disk prefetches those values,
//! before they are proposed, so that applying them does not delay other writes.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyRange, Values};
use norn_proto::etcdserverpb as pb;

use crate::auth::Credentials;
use crate::command::Command;
use crate::ids::CallId;
use crate::input::Method;
use crate::state::State;
use crate::turn::Turn;
use crate::{Error, Reader, Time};

/// Number of keys of one comparison that are prefetched. Few compare more than one.
const KEYS_MAX: Knob<usize> = Knob::new(1_000, 1..=8);
/// Number of retries in consecutive turns, before the backoff begins. On an idle member, the next
/// turn is the one that the completed prefetch causes.
const IMMEDIATE_RETRIES: u32 = 3;
/// Time for which applying waits for a prefetch. It then blocks, because a comparison of more than
/// the page cache holds would never find all of its values there.
const APPLY_WAIT_MS_MAX: Knob<u64> = Knob::new(500, 1..=50);

#[derive(Debug)]
pub(crate) struct ColdCall {
    pub(crate) call_id: CallId,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    pub(crate) credentials: Credentials,
    pub(crate) retries: Retries,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Retries {
    since: Time,
    count: u32,
    next_at: Time,
}

#[derive(Debug, Default)]
pub(crate) struct ColdCalls {
    waiting: Vec<ColdCall>,
    /// Since when the next committed entry has waited for its values.
    apply_waits_since: Option<Time>,
}

impl ColdCalls {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.apply_waits_since.is_none()
    }

    /// Holds the current call for a retry. `earlier` are its retries so far.
    pub(crate) fn hold(
        &mut self,
        turn: &Turn,
        (call_id, method, body): (CallId, Method, Bytes),
        earlier: Option<Retries>,
    ) -> Result<(), Error> {
        let (since, count) = earlier.map_or((turn.now, 0), |r| (r.since, r.count + 1));
        let waited = turn.now.since(since);
        if waited >= turn.config.request_timeout_ms() {
            return Err(Error::DeadlineExceeded);
        }
        if self.waiting.len() >= turn.config.limits.held_proposals {
            return Err(Error::TooManyRequests);
        }
        let backoff = if count < IMMEDIATE_RETRIES { 0 } else { 1 + waited / 8 };
        let retries = Retries { since, count, next_at: turn.now + backoff };
        let credentials = turn.credentials.clone();
        self.waiting.push(ColdCall { call_id, method, body, credentials, retries });
        Ok(())
    }

    pub(crate) fn take_due(&mut self, now: Time) -> Vec<ColdCall> {
        self.waiting.extract_if(.., |call| call.retries.next_at <= now).collect()
    }

    /// When a call or an entry is to be retried.
    pub(crate) fn due(&self, now: Time) -> Option<Time> {
        let calls = self.waiting.iter().map(|call| call.retries.next_at);
        calls.chain(self.apply_waits_since).min().map(|at| at.max(now + 1))
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.waiting.retain(|call| call.call_id != call_id);
    }

    /// Forgets the entry that waited. Called before each attempt to apply entries.
    pub(crate) fn take_apply_wait(&mut self) -> Option<Time> {
        self.apply_waits_since.take()
    }

    /// Whether a committed command must wait for its values. `since` is when it first had to.
    pub(crate) fn delays_apply<R: Reader>(
        &mut self,
        (now, since): (Time, Option<Time>),
        state: &State<R>,
        command: &Command,
    ) -> Result<bool, Error> {
        let since = since.unwrap_or(now);
        let must_wait = now.since(since) < APPLY_WAIT_MS_MAX.get()
            && match command {
                Command::Put(r) => put_would_block(state, r)?,
                Command::Txn(r) => txn_would_block(state, r)?,
                _ => false,
            };
        self.apply_waits_since = must_wait.then_some(since);
        Ok(must_wait)
    }
}

/// Whether a put needs a value that is not in the page cache. If so, it is prefetched.
pub(crate) fn put_would_block<R: Reader>(
    state: &State<R>,
    r: &pb::PutRequest,
) -> Result<bool, Error> {
    Ok((r.ignore_value || r.ignore_lease) && would_block(state, &KeyRange::Key(r.key.clone()))?)
}

/// Like [`put_would_block`], for both branches of a transaction.
pub(crate) fn txn_would_block<R: Reader>(
    state: &State<R>,
    r: &pb::TxnRequest,
) -> Result<bool, Error> {
    use pb::compare::CompareTarget::{Lease, Value};
    use pb::request_op::Request;
    // No short circuit, so that all values are prefetched in parallel.
    let mut has_missed = false;
    for compare in r.compare.iter().filter(|c| [Value as i32, Lease as i32].contains(&c.target)) {
        let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        has_missed |= would_block(state, &range)?;
    }
    for op in r.success.iter().chain(&r.failure) {
        has_missed |= match &op.request {
            Some(Request::RequestPut(put)) => put_would_block(state, put)?,
            Some(Request::RequestTxn(txn)) => txn_would_block(state, txn)?,
            _ => false,
        };
    }
    Ok(has_missed)
}

fn would_block<R: Reader>(state: &State<R>, range: &KeyRange) -> Result<bool, Error> {
    let mut revisions = Vec::new();
    state.store.index().visit_versions(range, i64::MAX, |at| {
        revisions.push(at.modified);
        if revisions.len() < KEYS_MAX.get() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    let mut has_missed = false;
    for revision in revisions {
        let value = state.backend.try_read(revision);
        has_missed |= value.map_err(|error| Error::Storage(error.to_string()))?.is_none();
    }
    Ok(has_missed)
}
