//! Calls that end early: they were cancelled, or their deadline has passed.
//!
//! The error determines whether the client retries a write: etcd's client does after "deadline
//! exceeded". So that error is only used for requests that have had no effect and never will:
//! reads, and proposals never submitted to a leader.

use super::Node;
use crate::Error;
use crate::calls::EndedCall;
use crate::ids::CallId;

impl Node {
    /// Ends a cancelled call without a response.
    pub(super) fn cancel_call(&mut self, call_id: CallId) {
        self.remove_waiter(call_id);
        self.calls.ended.push(EndedCall { call_id, wants_reply: false });
    }

    /// Removes a call from every queue in which it may wait, except from the proposals.
    fn remove_waiter(&mut self, call_id: CallId) {
        self.calls.awaiting_token.cancel(call_id);
        self.calls.prefetch.cancel(call_id);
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
            let position = ended.binary_search_by_key(&call_id, |call| call.call_id).ok()?;
            Some(ended[position])
        };

        // A proposal that is still queued has had no effect, and is withdrawn.
        let has_ended = |call_id| find(call_id).is_some();
        let proposals = self.calls.proposals.remove_queued(has_ended);
        let changes = self.membership.changes.remove_queued(has_ended);
        let mut errors: Vec<(CallId, Error)> = proposals
            .into_iter()
            .chain(changes)
            .filter(|call_id| find(*call_id).is_some_and(|call| call.wants_reply))
            .map(|call_id| (call_id, Error::DeadlineExceeded))
            .collect();

        if ended.iter().any(|call| call.wants_reply) {
            self.collect_timeout_errors(&find, &mut errors);
            errors.sort_unstable_by_key(|(call_id, _)| *call_id);

            for EndedCall { call_id, .. } in ended.iter().filter(|call| call.wants_reply) {
                let error = match errors.binary_search_by_key(call_id, |(call_id, _)| *call_id) {
                    Ok(position) => errors[position].1.clone(),
                    Err(_) => Error::DeadlineExceeded,
                };
                self.remove_waiter(*call_id);
                self.turn.reply(*call_id, Err(error));
            }
        }

        // Keep the allocation for the next turn.
        ended.clear();
        self.calls.ended = ended;
    }

    /// Adds to `errors` the error of each timed-out call whose outcome is unknown, and detaches
    /// those calls from their proposals. `find` looks up a call among those that have ended.
    fn collect_timeout_errors(
        &mut self,
        find: &impl Fn(CallId) -> Option<EndedCall>,
        errors: &mut Vec<(CallId, Error)>,
    ) {
        let Node { turn, log, state, liveness, calls, .. } = self;
        let wants_reply = |call_id: &CallId| find(*call_id).is_some_and(|call| call.wants_reply);

        let mut accepted = calls.proposals.detach_callers(wants_reply);
        let changes = self.membership.changes.submitted_calls();
        accepted.extend(changes.filter(|(call_id, _)| wants_reply(call_id)));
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
