//! Calls that end early: they were cancelled, or their deadline has passed.
//!
//! The error determines whether the client retries a write: etcd's client does after "deadline
//! exceeded". So that error is only used for requests that have had no effect and never will:
//! reads, and proposals never submitted to a leader.

use super::Node;
use crate::calls::Ended;
use crate::names::Token;
use crate::{Error, Reader};

impl<R: Reader> Node<R> {
    /// Ends a cancelled call without a response.
    pub(super) fn forget(&mut self, token: Token) {
        self.stop_waiting(token);
        self.calls.ended.push((token, false));
    }

    fn stop_waiting(&mut self, token: Token) {
        self.calls.early.forget(token);
        self.reads.forget(token);
        self.calls.hashes.forget(token);
        self.upkeep.reclaim.forget(token);
        self.calls.transfers.forget(token);
        self.membership.changes.forget(token);
        self.upkeep.compaction.forget(token);
        self.leases.forget(token);
    }

    /// Finishes the calls that ended in this turn: withdraws their queued proposals and responds to
    /// those that timed out. They are handled together because proposals are not indexed by call.
    pub(super) fn end_calls(&mut self) {
        if self.calls.ended.is_empty() {
            return;
        }
        let mut ended = std::mem::take(&mut self.calls.ended);
        ended.sort_unstable();
        let find = |token: Token| {
            let at = ended.binary_search_by_key(&token, |(token, _)| *token).ok()?;
            Some(ended[at])
        };
        let held = self.calls.proposals.take_back(|token| find(token).is_some());
        let changes = &mut self.membership.changes;
        let held = held.into_iter().chain(changes.take_back(|token| find(token).is_some()));
        let never_accepted =
            held.filter(|token| find(*token).is_some_and(|(_, is_asked)| is_asked));
        let mut words: Vec<(Token, Error)> =
            never_accepted.map(|token| (token, Error::DeadlineExceeded)).collect();
        if ended.iter().any(|(_, is_asked)| *is_asked) {
            self.explain(&find, &mut words);
            words.sort_unstable_by_key(|(token, _)| *token);
            for (token, _) in ended.iter().filter(|(_, is_asked)| *is_asked) {
                let word = words.binary_search_by_key(token, |(token, _)| *token);
                let error = word.map_or(Error::DeadlineExceeded, |at| words[at].1.clone());
                self.stop_waiting(*token);
                self.turn.reply(*token, Err(error));
            }
        }
        ended.clear();
        self.calls.ended = ended;
    }

    /// Collects the errors for requests whose outcome is unknown.
    fn explain(&mut self, find: &impl Fn(Token) -> Option<Ended>, words: &mut Vec<(Token, Error)>) {
        let Node { turn, log, state, contact, calls, .. } = self;
        let is_asked = |token: &Token| find(*token).is_some_and(|(_, is_asked)| is_asked);
        let mut accepted = calls.proposals.abandon(is_asked);
        accepted.extend(self.membership.changes.asked().filter(|(token, _)| is_asked(token)));
        for (token, started) in accepted {
            let error = contact.timeout_cause(turn, &log.raft, &state.members, started);
            words.push((token, error));
        }
        let compactions = self.upkeep.compaction.callers().filter(is_asked);
        words.extend(compactions.map(|token| (token, Error::Timeout)));
        let transfers = calls.transfers.callers().filter(is_asked);
        words.extend(transfers.map(|token| (token, Error::TransferTimeout)));
    }
}
