//! Linearizable reads with ReadIndex. Each waits until the leader has confirmed its leadership, and
//! then until its commit index at that time is applied here.
//!
//! One read-index round serves all reads that were registered before it began. Later reads form the
//! next round.

pub(crate) mod long;
pub(crate) mod stream;

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_raft::{Index, RawNode};

use crate::answer::ReadKind;
use crate::auth::Credentials;
use crate::names::Token;
use crate::turn::Turn;
use crate::{Error, Time};

/// Time after which an unanswered round is retried with a new id.
const RETRY_MS: u64 = 500;

/// How long a read on the leader may wait for the commit index to be applied. Only lease reads wait
/// this way.
const APPLY_WAIT_MS: u64 = 1_000;

/// A pending read. `kind` is what it does when released.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) token: Token,
    pub(crate) started: Time,
    pub(crate) by: Credentials,
    pub(crate) kind: ReadKind,
}

impl Read {
    /// A read for the current caller.
    pub(crate) fn new(turn: &Turn, token: Token, kind: ReadKind) -> Read {
        Read { token, started: turn.now, by: turn.asker.clone(), kind }
    }
}

#[derive(Debug)]
struct Round {
    /// Contexts of all requests sent for this round. A response to any of them confirms it.
    contexts: Vec<Bytes>,
    started: Time,
    ask_again_at: Time,
    reads: Vec<Read>,
}

#[derive(Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<Read>,
    round: Option<Round>,
    /// Reads that are confirmed, by the index that must be applied first.
    confirmed: BTreeMap<Index, Vec<Read>>,
    /// Reads on the leader that need no round, by the committed index that must be applied first.
    behind: BTreeMap<Index, Vec<Read>>,
}

impl Reads {
    pub(crate) fn len(&self) -> usize {
        let indexed = self.confirmed.values().chain(self.behind.values());
        let asked = self.round.as_ref().map_or(0, |round| round.reads.len());
        self.waiting.len() + asked + indexed.map(Vec::len).sum::<usize>()
    }

    pub(crate) fn add(&mut self, read: Read) {
        self.waiting.push(read);
    }

    /// Whether to request a round: a new one, or a retry of the current one. `is_needed` forces a
    /// new one even without a read. The caller must then register a new context with
    /// [`Reads::asked`].
    pub(crate) fn wants_round(&self, now: Time, is_needed: bool) -> bool {
        match &self.round {
            Some(round) => now >= round.ask_again_at,
            None => !self.waiting.is_empty() || is_needed,
        }
    }

    /// Whether the current round has had no response for [`RETRY_MS`].
    fn is_round_late(&self, now: Time) -> bool {
        self.round.as_ref().is_some_and(|round| now.since(round.started) >= RETRY_MS)
    }

    pub(crate) fn asked(&mut self, context: Bytes, now: Time) {
        let ask_again_at = now + RETRY_MS;
        match &mut self.round {
            Some(round) => {
                assert!(!round.contexts.contains(&context), "{context:?} is asked for twice");
                round.contexts.push(context);
                round.ask_again_at = ask_again_at;
            }
            None => {
                self.round = Some(Round {
                    contexts: vec![context],
                    started: now,
                    ask_again_at,
                    reads: std::mem::take(&mut self.waiting),
                });
            }
        }
    }

    /// Makes the current round due for an immediate retry: an entry of the new term was committed,
    /// so the leader can now respond.
    pub(crate) fn ask_again(&mut self) {
        if let Some(round) = &mut self.round {
            round.ask_again_at = Time::default();
        }
    }

    pub(crate) fn confirmed(&mut self, context: &Bytes, index: Index) {
        if self.round.as_ref().is_some_and(|round| round.contexts.contains(context)) {
            let round = self.round.take().expect("checked above");
            self.confirmed.entry(index).or_default().extend(round.reads);
        }
    }

    /// Adds a read that needs no confirmation, only that `index` is applied.
    pub(crate) fn wait_applied(&mut self, index: Index, read: Read) {
        self.behind.entry(index).or_default().push(read);
    }

    /// Removes and returns the reads whose index is applied.
    pub(crate) fn take_released(&mut self, applied: Index) -> Vec<Read> {
        let mut released = Vec::new();
        for reads in [&mut self.confirmed, &mut self.behind] {
            while let Some(entry) = reads.first_entry() {
                if *entry.key() > applied {
                    break;
                }
                released.extend(entry.remove());
            }
        }
        released
    }

    /// Removes and returns the reads on the leader that waited too long for their index.
    pub(crate) fn take_behind(&mut self, now: Time) -> Vec<Token> {
        let is_late = |read: &mut Read| now.since(read.started) >= APPLY_WAIT_MS;
        let late = self.behind.values_mut().flat_map(|reads| reads.extract_if(.., is_late));
        let late = late.map(|read| read.token).collect();
        self.behind.retain(|_, reads| !reads.is_empty());
        late
    }

    /// Abandons the current round, whose result can no longer be trusted. Returns its calls.
    pub(crate) fn leader_changed(&mut self) -> Vec<Token> {
        let round = self.round.take();
        round.into_iter().flat_map(|round| round.reads).map(|read| read.token).collect()
    }

    /// Abandons the current round if it has timed out. Returns its calls.
    pub(crate) fn take_expired(&mut self, now: Time, timeout_ms: u64) -> Vec<Token> {
        if self.round.as_ref().is_none_or(|round| now.since(round.started) < timeout_ms) {
            return Vec::new();
        }
        self.leader_changed()
    }

    pub(crate) fn forget(&mut self, token: Token) {
        let round = self.round.iter_mut().map(|round| &mut round.reads);
        let waiting = std::iter::once(&mut self.waiting);
        let indexed = self.confirmed.values_mut().chain(self.behind.values_mut());
        for reads in round.chain(waiting).chain(indexed) {
            reads.retain(|read| read.token != token);
        }
    }

    /// Time when the oldest unconfirmed read began.
    pub(crate) fn oldest(&self) -> Option<Time> {
        let round = self.round.iter().flat_map(|round| &round.reads);
        round.chain(&self.waiting).map(|read| read.started).min()
    }

    /// Requests a read index from the leader if a round is due. `is_needed` forces one even without
    /// a read.
    pub(crate) fn ask(&mut self, turn: &mut Turn, raft: &mut RawNode, is_needed: bool) {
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
        self.asked(context.clone(), turn.now);
        raft.read_index(context);
    }

    /// Fails the reads that have timed out.
    pub(crate) fn expire(&mut self, turn: &mut Turn) {
        for token in self.take_expired(turn.now, turn.config.request_timeout_ms()) {
            turn.counters.read_indexes_failed += 1;
            turn.reply(token, Err(Error::Timeout));
        }
        for token in self.take_behind(turn.now) {
            turn.reply(token, Err(Error::TimeoutWaitAppliedIndex));
        }
        if self.oldest().is_some_and(|started| turn.now.since(started) > 1_000) {
            turn.counters.read_indexes_slow += 1;
        }
    }
}

norn_words::fields! { Read { token, started, by, kind } }
norn_words::fields! { Round { contexts, started, ask_again_at, reads } }
norn_words::fields! { Reads { waiting, round, confirmed, behind } }
