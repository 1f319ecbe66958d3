//! Requests whose outcome depends on stored values that are not in the page cache: comparisons of
//! values or leases, and puts that keep either. They wait while the disk prefetches those values,
//! before they are proposed, so that applying them does not delay other writes.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyRange, Values};
use norn_proto::etcdserverpb as pb;

use crate::auth::Credentials;
use crate::backend::ReadView;
use crate::command::Command;
use crate::config::Config;
use crate::ids::CallId;
use crate::method::Method;
use crate::{Error, Time};

/// Number of keys of one comparison that are prefetched. Few compare more than one.
const KEYS_MAX: Knob<usize> = Knob::new(1_000, 1..=8);
/// Number of retries in consecutive turns, before the backoff begins. On an idle member, the next
/// turn is the one that the completed prefetch causes.
const IMMEDIATE_RETRIES: u32 = 3;
/// Time for which applying waits for a prefetch. It then blocks, because a comparison of more than
/// the page cache holds would never find all of its values there.
const APPLY_WAIT_MS_MAX: Knob<u64> = Knob::new(500, 1..=50);

/// A call that is dispatched again once its values may be in the page cache.
#[derive(Debug)]
pub(crate) struct WaitingCall {
    pub(crate) call_id: CallId,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    pub(crate) credentials: Credentials,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Retries {
    /// When the call was first held.
    since: Time,
    count: u32,
    next_at: Time,
}

/// The calls, and the committed entry, that wait for a prefetch.
#[derive(Debug, Default)]
pub(crate) struct PrefetchWaits {
    waiting: Vec<(WaitingCall, Retries)>,
    /// Since when the next committed entry has waited for its values.
    apply_waits_since: Option<Time>,
}

impl PrefetchWaits {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.apply_waits_since.is_none()
    }

    /// Holds a call for a retry. `earlier` are its retries so far. Fails if the call has waited for
    /// the request timeout, or if too many calls wait.
    pub(crate) fn hold(
        &mut self,
        config: &Config,
        now: Time,
        call: WaitingCall,
        earlier: Option<Retries>,
    ) -> Result<(), Error> {
        let since = earlier.map_or(now, |retries| retries.since);
        let count = earlier.map_or(0, |retries| retries.count + 1);

        let waited = now.since(since);
        if waited >= config.request_timeout_ms() {
            return Err(Error::DeadlineExceeded);
        }
        if self.waiting.len() >= config.limits.held_proposals {
            return Err(Error::TooManyRequests);
        }

        let backoff = if count < IMMEDIATE_RETRIES { 0 } else { 1 + waited / 8 };
        let retries = Retries { since, count, next_at: now + backoff };
        self.waiting.push((call, retries));
        Ok(())
    }

    pub(crate) fn take_due(&mut self, now: Time) -> Vec<(WaitingCall, Retries)> {
        self.waiting.extract_if(.., |(_, retries)| retries.next_at <= now).collect()
    }

    /// When a call or an entry is to be retried.
    pub(crate) fn due(&self, now: Time) -> Option<Time> {
        let calls = self.waiting.iter().map(|(_, retries)| retries.next_at);
        calls.chain(self.apply_waits_since).min().map(|due| due.max(now + 1))
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.waiting.retain(|(call, _)| call.call_id != call_id);
    }

    /// Clears the wait of the next committed entry, and returns when that wait began. Called before
    /// each attempt to apply entries.
    pub(crate) fn take_apply_wait(&mut self) -> Option<Time> {
        self.apply_waits_since.take()
    }

    /// Prefetches the values that a committed command needs, and records and returns whether the
    /// command must wait for them. `since` is when the command began to wait.
    pub(crate) fn delays_apply(
        &mut self,
        now: Time,
        since: Option<Time>,
        view: &ReadView<'_>,
        command: &Command,
    ) -> Result<bool, Error> {
        let since = since.unwrap_or(now);
        let must_wait = now.since(since) < APPLY_WAIT_MS_MAX.get()
            && match command {
                Command::Put(put) => put_would_block(view, put)?,
                Command::Txn(txn) => txn_would_block(view, txn)?,
                _ => false,
            };

        self.apply_waits_since = must_wait.then_some(since);
        Ok(must_wait)
    }
}

/// Whether a put needs a value that is not in the page cache. If so, it is prefetched.
pub(crate) fn put_would_block(view: &ReadView<'_>, put: &pb::PutRequest) -> Result<bool, Error> {
    let needs_old_value = put.ignore_value || put.ignore_lease;
    Ok(needs_old_value && would_block(view, &KeyRange::Key(put.key.clone()))?)
}

/// Like [`put_would_block`], for both branches of a transaction.
pub(crate) fn txn_would_block(view: &ReadView<'_>, txn: &pb::TxnRequest) -> Result<bool, Error> {
    use pb::compare::CompareTarget::{Lease, Value};
    use pb::request_op::Request;

    // No short circuit, so that all values are prefetched in parallel.
    let mut has_missed = false;
    let needs_value =
        |compare: &&pb::Compare| [Value as i32, Lease as i32].contains(&compare.target);
    for compare in txn.compare.iter().filter(needs_value) {
        let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        has_missed |= would_block(view, &range)?;
    }
    for op in txn.success.iter().chain(&txn.failure) {
        has_missed |= match &op.request {
            Some(Request::RequestPut(put)) => put_would_block(view, put)?,
            Some(Request::RequestTxn(nested)) => txn_would_block(view, nested)?,
            _ => false,
        };
    }

    Ok(has_missed)
}

/// Whether a value of the range is not in the page cache. Such values are prefetched.
fn would_block(view: &ReadView<'_>, range: &KeyRange) -> Result<bool, Error> {
    let mut revisions = Vec::new();
    // Reading at `i64::MAX` yields the newest version of each key.
    view.store.index().visit_versions(range, i64::MAX, |meta| {
        revisions.push(meta.modified);
        if revisions.len() < KEYS_MAX.get() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });

    let mut has_missed = false;
    for revision in revisions {
        let value =
            view.values.try_read(revision).map_err(|error| Error::Storage(error.to_string()))?;
        has_missed |= value.is_none();
    }
    Ok(has_missed)
}
