//! Proposals submitted to a leader that was then lost. Most of them are lost too. Their callers get
//! an error as soon as that is likely, instead of waiting for the request timeout.

use crate::Time;
use crate::turn::Turn;

/// Tracks the proposals submitted to an earlier leader. Request ids increase, so the last id
/// identifies them.
#[derive(Debug, Default)]
pub(crate) struct OrphanedProposals {
    /// The term in which raft accepted the last proposal, and that proposal's id. (0, 0) before the
    /// first.
    last_submitted: (u64, u64),
    /// Id of the last proposal submitted in an earlier term. 0 if all of those have ended.
    until: u64,
    /// When this member began to apply entries of the current leader. `None` if it has not yet.
    since: Option<Time>,
}

impl OrphanedProposals {
    /// Records that raft accepted proposals up to this id.
    pub(super) fn record_submitted(&mut self, term: u64, id: u64) {
        self.advance_term(term);
        let (_, last_id) = self.last_submitted;
        debug_assert!(last_id < id, "request {id:x} is submitted after {last_id:x}");
        self.last_submitted = (term, id);
    }

    fn advance_term(&mut self, term: u64) {
        let (last_term, last_id) = self.last_submitted;
        assert!(last_term <= term, "term {term} follows term {last_term}");
        if last_term < term {
            self.until = last_id;
            self.since = None;
            self.last_submitted = (term, last_id);
        }
    }

    /// Returns the id up to which all pending proposals are lost, if any are.
    ///
    /// The new leader's first entry follows everything that the log kept from earlier terms. A
    /// proposal that is missing by then may still arrive, because an old leader that is still
    /// running forwards what it has queued. That takes milliseconds, and one election timeout is
    /// allowed for it.
    pub(super) fn take_lost(&mut self, turn: &Turn, term: u64, applied_term: u64) -> Option<u64> {
        self.advance_term(term);
        if self.until == 0 || applied_term != term {
            return None;
        }
        let since = *self.since.get_or_insert(turn.now);
        if turn.now.since(since) < turn.config.election_ms() {
            return None;
        }
        Some(std::mem::take(&mut self.until))
    }
}

norn_words::fields! { OrphanedProposals { last_submitted, until, since } }
