//! Proposals that were given to a leader that was lost. Most of them are lost, too. Their callers
//! are told as soon as that is likely, and do not wait for the whole request timeout.

use crate::Time;
use crate::turn::Turn;

/// The proposals that an earlier leader was given. Request ids grow, so the last id is enough to
/// find them.
#[derive(Debug, Default)]
pub(crate) struct Orphaned {
    /// The term in which raft took the last proposal, and the proposal's id. (0, 0): none yet.
    last_given: (u64, u64),
    /// Id of the last proposal that was given in an earlier term. 0: all of these have ended.
    until: u64,
    /// Time since when this member applies entries of the present leader. `None`: it does not yet.
    since: Option<Time>,
}

impl Orphaned {
    /// Records that raft took proposals up to this id.
    pub(super) fn given(&mut self, term: u64, id: u64) {
        self.enter(term);
        let (_, last_id) = self.last_given;
        debug_assert!(last_id < id, "request {id:x} is given after {last_id:x}");
        self.last_given = (term, id);
    }

    fn enter(&mut self, term: u64) {
        let (last_term, last_id) = self.last_given;
        assert!(last_term <= term, "term {term} follows term {last_term}");
        if last_term < term {
            self.until = last_id;
            self.since = None;
            self.last_given = (term, last_id);
        }
    }

    /// Id up to which all proposals are lost that are still pending. `None`: none are.
    ///
    /// The new leader's first entry comes after everything that the log kept of earlier terms. A
    /// proposal that is missing then may still come, because an old leader that still runs forwards
    /// what it holds. This takes milliseconds, and an election timeout is allowed for it.
    pub(super) fn take_lost(&mut self, turn: &Turn, term: u64, applied_term: u64) -> Option<u64> {
        self.enter(term);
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

norn_words::fields! { Orphaned { last_given, until, since } }
