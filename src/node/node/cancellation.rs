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
    pub(super) fn cancel_call(&mut self, call_id: CallId) {
        self.remove_waiter(call_id);
        self.calls.ended.push((call_id, false));
    }

    fn remove_waiter(&mut self, call_id: CallId) {
        self.calls.awaiting_token.cancel(call_id);
        self.calls.cold.cancel(call_id);
        self.reads.cancel(call_id);
        self.calls.hashes.cancel(call_id);
        self.tasks.reclaim.cancel(call_id);
        self.calls.transfers.cancel(call_id);
        self.membership.changes.cancel(call_id);
        self.tasks.compaction.cancel(call_id);
        self.leases.cancel(call_id);
    }

    /// Finishes the calls that ended in this turn: withdraws their queued proposals and responds to
    /// those that timed out. They are handled together because proposals are not indexed by call.
    pub(super) fn finish_ended_calls(&mut self) {
        if self.calls.ended.is_empty() {
            return;
        }
        let mut ended = std::mem::take(&mut self.calls.ended);
        ended.sort_unstable();
        let find = |call_id: CallId| {
            let at = ended.binary_search_by_key(&call_id, |(call_id, _)| *call_id).ok()?;
            Some(ended[at])
        };
        let held = self.calls.proposals.remove_queued(|call_id| find(call_id).is_some());
        let changes = &mut self.membership.changes;
        let held = held.into_iter().chain(changes.remove_queued(|call_id| find(call_id).is_some()));
        let never_accepted =
            held.filter(|call_id| find(*call_id).is_some_and(|(_, wants_reply)| wants_reply));
        let mut errors: Vec<(CallId, Error)> =
            never_accepted.map(|call_id| (call_id, Error::DeadlineExceeded)).collect();
        if ended.iter().any(|(_, wants_reply)| *wants_reply) {
            self.collect_timeout_errors(&find, &mut errors);
            errors.sort_unstable_by_key(|(call_id, _)| *call_id);
            for (call_id, _) in ended.iter().filter(|(_, wants_reply)| *wants_reply) {
                let found = errors.binary_search_by_key(call_id, |(call_id, _)| *call_id);
                let error = found.map_or(Error::DeadlineExceeded, |at| errors[at].1.clone());
                self.remove_waiter(*call_id);
                self.turn.reply(*call_id, Err(error));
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
        let wants_reply =
            |call_id: &CallId| find(*call_id).is_some_and(|(_, wants_reply)| wants_reply);
        let mut accepted = calls.proposals.detach_callers(wants_reply);
        accepted.extend(
            self.membership.changes.submitted_calls().filter(|(call_id, _)| wants_reply(call_id)),
        );
        for (call_id, started) in accepted {
            let error = liveness.timeout_cause(turn, &log.raft, &state.members, started);
            errors.push((call_id, error));
        }
        let compactions = self.tasks.compaction.callers().filter(wants_reply);
        errors.extend(compactions.map(|call_id| (call_id, Error::Timeout)));
        let transfers = calls.transfers.callers().filter(wants_reply);
        errors.extend(transfers.map(|call_id| (call_id, Error::TransferTimeout)));
    }
}
