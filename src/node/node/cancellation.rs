//! Calls that end early: they were cancelled, or their deadline has passed.
//!
//! The error determines whether the client retries a write: etcd's client does after "deadline
//! exceeded". So that error is only used for requests that have had no effect and never will:
//! reads, and proposals never submitted to a leader.

use super::Node;
use crate::calls::EndedCall;
use crate::ids::CallId;
use crate::{Error, Reader};

impl<R: Reader> Node<R> {
    /// Ends a cancelled call without a response.
    pub(super) fn cancel_call(&mut self, token: CallId) {
        self.remove_waiter(token);
        self.calls.ended.push((token, false));
    }

    fn remove_waiter(&mut self, token: CallId) {
        self.calls.awaiting_token.cancel(token);
        self.calls.cold.cancel(token);
        self.reads.cancel(token);
        self.calls.hashes.cancel(token);
        self.tasks.reclaim.cancel(token);
        self.calls.transfers.cancel(token);
        self.membership.changes.cancel(token);
        self.tasks.compaction.cancel(token);
        self.leases.cancel(token);
    }

    /// Finishes the calls that ended in this turn: withdraws their queued proposals and responds to
    /// those that timed out. They are handled together because proposals are not indexed by call.
    pub(super) fn finish_ended_calls(&mut self) {
        if self.calls.ended.is_empty() {
            return;
        }
        let mut ended = std::mem::take(&mut self.calls.ended);
        ended.sort_unstable();
        let find = |token: CallId| {
            let at = ended.binary_search_by_key(&token, |(token, _)| *token).ok()?;
            Some(ended[at])
        };
        let held = self.calls.proposals.remove_queued(|token| find(token).is_some());
        let changes = &mut self.membership.changes;
        let held = held.into_iter().chain(changes.remove_queued(|token| find(token).is_some()));
        let never_accepted =
            held.filter(|token| find(*token).is_some_and(|(_, wants_reply)| wants_reply));
        let mut errors: Vec<(CallId, Error)> =
            never_accepted.map(|token| (token, Error::DeadlineExceeded)).collect();
        if ended.iter().any(|(_, wants_reply)| *wants_reply) {
            self.collect_timeout_errors(&find, &mut errors);
            errors.sort_unstable_by_key(|(token, _)| *token);
            for (token, _) in ended.iter().filter(|(_, wants_reply)| *wants_reply) {
                let found = errors.binary_search_by_key(token, |(token, _)| *token);
                let error = found.map_or(Error::DeadlineExceeded, |at| errors[at].1.clone());
                self.remove_waiter(*token);
                self.turn.reply(*token, Err(error));
            }
        }
        ended.clear();
        self.calls.ended = ended;
    }

    /// Collects the errors for requests whose outcome is unknown.
    fn collect_timeout_errors(
        &mut self,
        find: &impl Fn(CallId) -> Option<EndedCall>,
        errors: &mut Vec<(CallId, Error)>,
    ) {
        let Node { turn, log, state, liveness, calls, .. } = self;
        let wants_reply = |token: &CallId| find(*token).is_some_and(|(_, wants_reply)| wants_reply);
        let mut accepted = calls.proposals.detach_callers(wants_reply);
        accepted.extend(
            self.membership.changes.submitted_calls().filter(|(token, _)| wants_reply(token)),
        );
        for (token, started) in accepted {
            let error = liveness.timeout_cause(turn, &log.raft, &state.members, started);
            errors.push((token, error));
        }
        let compactions = self.tasks.compaction.callers().filter(wants_reply);
        errors.extend(compactions.map(|token| (token, Error::Timeout)));
        let transfers = calls.transfers.callers().filter(wants_reply);
        errors.extend(transfers.map(|token| (token, Error::TransferTimeout)));
    }
}
