//! Linearizable reads with ReadIndex. Each waits until the leader has confirmed its leadership, and
//! then until its commit index at that time is applied here.
//!
//! One read-index round serves all reads that were registered before it began. Later reads form the
//! next round.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_raft::{Index, RawNode};
use serde::{Deserialize, Serialize};

use crate::auth::Credentials;
use crate::ids::CallId;
use crate::turn::Turn;
use crate::turn::dispatch::ReadKind;
use crate::{Error, Time};

/// Time after which an unanswered round is retried with a new id.
const RETRY_MS: u64 = 500;

/// How long a read on the leader may wait for the commit index to be applied. Only lease reads wait
/// this way.
const APPLY_WAIT_MS: u64 = 1_000;

/// Age of an unconfirmed read from which the metrics count a read index as slow.
const SLOW_READ_MS: u64 = 1_000;

/// A pending read. `kind` is what it does when released.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PendingRead {
    pub(crate) call_id: CallId,
    pub(crate) started: Time,
    pub(crate) credentials: Credentials,
    pub(crate) kind: ReadKind,
}

impl PendingRead {
    /// A read for the current caller.
    pub(crate) fn new(turn: &Turn, call_id: CallId, kind: ReadKind) -> PendingRead {
        PendingRead { call_id, started: turn.now, credentials: turn.credentials.clone(), kind }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct ReadIndexRound {
    /// Contexts of all requests sent for this round. A response to any of them confirms it.
    contexts: Vec<Bytes>,
    started: Time,
    retry_at: Time,
    reads: Vec<PendingRead>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadQueue {
    /// Reads that wait for the next round.
    waiting: Vec<PendingRead>,
    round: Option<ReadIndexRound>,
    /// Reads that are confirmed, by the index that must be applied first.
    confirmed: BTreeMap<Index, Vec<PendingRead>>,
    /// Reads on the leader that need no round, by the committed index that must be applied first.
    awaiting_apply: BTreeMap<Index, Vec<PendingRead>>,
}

impl ReadQueue {
    pub(crate) fn len(&self) -> usize {
        let indexed = self.confirmed.values().chain(self.awaiting_apply.values());
        let in_round = self.round.as_ref().map_or(0, |round| round.reads.len());
        self.waiting.len() + in_round + indexed.map(Vec::len).sum::<usize>()
    }

    pub(crate) fn add(&mut self, read: PendingRead) {
        self.waiting.push(read);
    }

    /// Whether to request a new round, or to retry the current one. `is_needed` forces a new round
    /// even without a read. The caller must then register a new context with
    /// [`ReadQueue::register_request`].
    pub(crate) fn wants_round(&self, now: Time, is_needed: bool) -> bool {
        match &self.round {
            Some(round) => now >= round.retry_at,
            None => !self.waiting.is_empty() || is_needed,
        }
    }

    /// Whether the current round has had no response for [`RETRY_MS`].
    fn is_round_late(&self, now: Time) -> bool {
        self.round.as_ref().is_some_and(|round| now.since(round.started) >= RETRY_MS)
    }

    /// Adds a retry's context to the current round, or starts a round with all waiting reads.
    pub(crate) fn register_request(&mut self, context: Bytes, now: Time) {
        let retry_at = now + RETRY_MS;
        match &mut self.round {
            Some(round) => {
                assert!(!round.contexts.contains(&context), "{context:?} was requested twice");
                round.contexts.push(context);
                round.retry_at = retry_at;
            }
            None => {
                self.round = Some(ReadIndexRound {
                    contexts: vec![context],
                    started: now,
                    retry_at,
                    reads: std::mem::take(&mut self.waiting),
                });
            }
        }
    }

    /// Makes the current round due for an immediate retry: an entry of the new term was committed,
    /// so the leader can now respond.
    pub(crate) fn retry_now(&mut self) {
        if let Some(round) = &mut self.round {
            round.retry_at = Time::default();
        }
    }

    /// Ends the current round if `context` belongs to it. Its reads then wait until `index` is
    /// applied.
    pub(crate) fn confirm_round(&mut self, context: &Bytes, index: Index) {
        sometimes!(
            "a read index arrives for an earlier round",
            self.round.as_ref().is_some_and(|round| !round.contexts.contains(context))
        );
        if let Some(round) = self.round.take_if(|round| round.contexts.contains(context)) {
            self.confirmed.entry(index).or_default().extend(round.reads);
        }
    }

    /// Adds a read that needs no confirmation, only that `index` is applied.
    pub(crate) fn wait_applied(&mut self, index: Index, read: PendingRead) {
        self.awaiting_apply.entry(index).or_default().push(read);
    }

    /// Removes and returns the reads whose index is applied.
    pub(crate) fn take_released(&mut self, applied: Index) -> Vec<PendingRead> {
        let mut released = Vec::new();
        for reads in [&mut self.confirmed, &mut self.awaiting_apply] {
            while let Some(entry) = reads.first_entry() {
                if *entry.key() > applied {
                    sometimes!("a confirmed read waits for its index to be applied");
                    break;
                }
                released.extend(entry.remove());
            }
        }
        released
    }

    /// Removes and returns the reads on the leader that waited too long for their index.
    pub(crate) fn take_apply_timeouts(&mut self, now: Time) -> Vec<CallId> {
        let is_late = |read: &mut PendingRead| now.since(read.started) >= APPLY_WAIT_MS;
        let late = self.awaiting_apply.values_mut().flat_map(|reads| reads.extract_if(.., is_late));
        let late = late.map(|read| read.call_id).collect();

        self.awaiting_apply.retain(|_, reads| !reads.is_empty());
        late
    }

    /// Abandons the current round, whose result can no longer be trusted. Returns its calls.
    pub(crate) fn abort_round(&mut self) -> Vec<CallId> {
        let Some(round) = self.round.take() else { return Vec::new() };
        round.reads.into_iter().map(|read| read.call_id).collect()
    }

    /// Removes and returns the calls whose read index is confirmed, but not applied.
    pub(crate) fn take_confirmed(&mut self) -> Vec<CallId> {
        std::mem::take(&mut self.confirmed)
            .into_values()
            .flatten()
            .map(|read| read.call_id)
            .collect()
    }

    /// Abandons the current round if it has timed out. Returns its calls.
    pub(crate) fn take_expired(&mut self, now: Time, timeout_ms: u64) -> Vec<CallId> {
        if self.round.as_ref().is_none_or(|round| now.since(round.started) < timeout_ms) {
            return Vec::new();
        }
        self.abort_round()
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        let round = self.round.iter_mut().map(|round| &mut round.reads);
        let waiting = std::iter::once(&mut self.waiting);
        let indexed = self.confirmed.values_mut().chain(self.awaiting_apply.values_mut());
        for reads in round.chain(waiting).chain(indexed) {
            reads.retain(|read| read.call_id != call_id);
        }
    }

    /// Time when the oldest unconfirmed read began.
    pub(crate) fn oldest_start_time(&self) -> Option<Time> {
        let round = self.round.iter().flat_map(|round| &round.reads);
        round.chain(&self.waiting).map(|read| read.started).min()
    }

    /// Requests a read index from the leader if a round is due. `is_needed` forces a round even
    /// without a read.
    pub(crate) fn request_read_index(
        &mut self,
        turn: &mut Turn,
        raft: &mut RawNode,
        is_needed: bool,
    ) {
        if !self.wants_round(turn.now, is_needed) {
            return;
        }

        if self.is_round_late(turn.now) {
            turn.warn(
                "waiting for ReadIndex response took too long, retrying",
                vec![("retry-timeout", format!("{RETRY_MS}ms"))],
            );
        }

        let context = Bytes::copy_from_slice(&turn.ids.next().to_be_bytes());
        self.register_request(context.clone(), turn.now);
        raft.read_index(context);
    }

    /// Fails the reads that have timed out.
    pub(crate) fn expire(&mut self, turn: &mut Turn) {
        for call_id in self.take_expired(turn.now, turn.config.request_timeout_ms()) {
            turn.counters.read_indexes_failed += 1;
            turn.reply(call_id, Err(Error::Timeout));
        }

        for call_id in self.take_apply_timeouts(turn.now) {
            turn.reply(call_id, Err(Error::TimeoutWaitAppliedIndex));
        }

        if self.oldest_start_time().is_some_and(|started| turn.now.since(started) > SLOW_READ_MS) {
            turn.counters.read_indexes_slow += 1;
        }
    }
}
