//! Proposals: requests that go through the raft log. They are submitted in batches and fail at
//! their deadline.
//!
//! A proposal can only be appended in the term in which it was submitted. If an entry of a later
//! term is applied first, the proposal is lost for good, and is submitted again.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use norn_raft::{EntryKind, Message, ProposeError, RawNode, Term};
use serde::{Deserialize, Serialize};

use crate::auth::{AuthRequest, AuthStore, Caller};
use crate::command::{Command, CommandHeader};
use crate::ids::CallId;
use crate::log::Log;
use crate::peers::liveness::PeerLiveness;
use crate::state::State;
use crate::turn::Turn;
use crate::{Error, Time};

/// Maximum payload bytes in one proposal message; a single larger request is sent alone. A follower
/// forwards each message to its leader unchanged.
pub(crate) const PROPOSAL_BYTES: Knob<usize> = Knob::new(1 << 20, 100..=4_000);
/// Maximum bytes of submitted requests that are kept for a retry. A healthy cluster has a few
/// megabytes in flight. Requests beyond the limit fail if they are lost with their leader.
const RETAINED_BYTES_MAX: usize = 16 << 20;

/// Stamps this member's own forwarded requests with the current term. Raft, in etcd too, drops a
/// message of an earlier term, so a deposed leader cannot pass the requests on to its successor.
/// Membership changes are never retried, and stay unbound.
pub(crate) fn bind_to_term(proposal: &mut Message, raft: &RawNode) {
    let is_request = proposal.entries.iter().all(|entry| entry.kind == EntryKind::Normal);
    if proposal.from == raft.id() && proposal.to == raft.leader() && is_request {
        proposal.term = raft.term();
    }
}

/// Whether raft accepts a proposal of this many bytes, as far as its limit on uncommitted bytes is
/// concerned. Only a leader has uncommitted bytes.
pub(crate) fn has_room_for(raft: &RawNode, bytes: u64) -> bool {
    let uncommitted = raft.uncommitted_bytes();
    let limit = raft.config().uncommitted_bytes_max;

    // A limit of 0 means no limit, and with nothing uncommitted any size is accepted.
    uncommitted == 0 || limit == 0 || uncommitted + bytes <= limit
}

/// Whether a leader has committed its last membership change, and has not applied it yet. Raft
/// would refuse the next change. But a follower with a faster disk may have acknowledged the last
/// one, so the next one need not be concurrent with it, and must wait instead.
pub(crate) fn is_applying_change(raft: &RawNode) -> bool {
    let pending = raft.pending_conf_index();

    raft.is_leader() && raft.applied() < pending && pending <= raft.committed()
}

/// Proposals of this member's clients, and its own, until they are applied.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Proposals {
    /// Proposals that are not applied yet, by request id.
    pending: BTreeMap<u64, Proposal>,
    /// Deadline and request id of each proposal. Sorted, because all have the same timeout.
    deadlines: VecDeque<(Time, u64)>,
    /// Request ids and encoded requests to submit to raft as one batch at the end of the turn.
    /// Without a leader they stay queued.
    held: Vec<(u64, Bytes)>,
    /// Whether an internal proposal was queued since `held` was last submitted as a whole.
    has_held_internal: bool,
    /// No pending proposal was submitted before this term. `None` if none was submitted.
    oldest_term: Option<Term>,
    /// Total size of all [`Proposal::retained`].
    retained_bytes: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// The call that waits for the response. `None` for an internal proposal, or if the caller is
    /// gone.
    pub(crate) call_id: Option<CallId>,
    pub(crate) started: Time,
    /// Whether this is a physical compaction, which responds only when the removal is complete.
    pub(crate) is_physical: bool,
    /// The term in which it was submitted. `None` while it is queued.
    term: Option<Term>,
    /// The submitted request, if it may be retried.
    retained: Option<Bytes>,
}

impl Proposal {
    fn new(call_id: Option<CallId>, started: Time, is_physical: bool) -> Proposal {
        Proposal { call_id, started, is_physical, term: None, retained: None }
    }
}

impl Proposals {
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.pending.contains_key(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn queued_count(&self) -> usize {
        self.held.len()
    }

    /// The encoded requests that are queued, in the order in which they will be submitted.
    pub(crate) fn queued(&self) -> impl Iterator<Item = &Bytes> {
        self.held.iter().map(|(_, data)| data)
    }

    /// Whether a queued proposal may be internal.
    pub(crate) fn has_queued_internal(&self) -> bool {
        self.has_held_internal
    }

    /// Removes a proposal that was applied or has failed.
    pub(crate) fn take(&mut self, id: u64) -> Option<Proposal> {
        let proposal = self.pending.remove(&id)?;
        self.retained_bytes -= proposal.retained.as_ref().map_or(0, Bytes::len);
        Some(proposal)
    }

    /// Removes the queued proposals whose call satisfies `predicate`. Returns those calls.
    pub(crate) fn remove_queued(
        &mut self,
        mut predicate: impl FnMut(CallId) -> bool,
    ) -> Vec<CallId> {
        let mut callers = Vec::new();
        let pending = &mut self.pending;
        self.held.retain(|(id, _)| {
            let caller = pending.get(id).and_then(|proposal| proposal.call_id);
            let Some(caller) = caller.filter(|caller| predicate(*caller)) else { return true };

            pending.remove(id);
            callers.push(caller);
            false
        });
        callers
    }

    /// Removes the queued internal proposals whose command satisfies `predicate`.
    pub(crate) fn remove_queued_internal(&mut self, predicate: impl Fn(&Command) -> bool) {
        if !self.has_held_internal {
            return;
        }

        let pending = &mut self.pending;
        self.held.retain(|(id, data)| {
            let is_internal = pending.get(id).is_some_and(|proposal| proposal.call_id.is_none());
            let is_dropped = is_internal
                && Command::decode(data.clone()).is_ok_and(|(_, command)| predicate(&command));
            if is_dropped {
                pending.remove(id);
            }
            !is_dropped
        });
    }

    /// Detaches the calls that satisfy `predicate` from their proposals, which continue. Returns
    /// those calls with the start time of each proposal.
    pub(crate) fn detach_callers(
        &mut self,
        mut predicate: impl FnMut(&CallId) -> bool,
    ) -> Vec<(CallId, Time)> {
        let mut callers = Vec::new();
        for proposal in self.pending.values_mut() {
            if let Some(caller) = proposal.call_id.take_if(|caller| predicate(caller)) {
                callers.push((caller, proposal.started));
            }
        }
        callers
    }
}

impl Proposals {
    /// Sends a request through the log; its reply comes when it is applied here.
    pub(crate) fn propose(
        &mut self,
        turn: &mut Turn,
        log: &Log,
        state: &mut State,
        call_id: CallId,
        command: &Command,
    ) -> Result<(), Error> {
        let gap = log.raft.committed().since(state.applied);
        if gap > turn.config.limits.apply_gap || log.is_apply_backlog_full(turn, state.applied) {
            return Err(Error::TooManyRequests);
        }
        if self.held.len() >= turn.config.limits.held_proposals {
            return Err(Error::TooManyRequests);
        }

        // A client that is authenticating has no user yet.
        let is_authenticate = matches!(command, Command::Auth(AuthRequest::Authenticate(_)));
        let caller = if is_authenticate { Caller::default() } else { state.caller(turn)? };
        let id = turn.ids.next();
        let data = command.encode(&CommandHeader::new(id, caller));
        if data.len() > turn.config.request_bytes_max {
            return Err(Error::RequestTooLarge);
        }

        turn.journal.record_proposal(call_id, id);
        let is_physical = matches!(command, Command::Compaction(request) if request.physical);
        let proposal = Proposal::new(Some(call_id), turn.now, is_physical);
        self.enqueue(turn, id, data, proposal);
        Ok(())
    }

    /// Proposes an internal request. Returns the request id.
    pub(crate) fn propose_internal(
        &mut self,
        turn: &mut Turn,
        auth: &AuthStore,
        command: &Command,
    ) -> u64 {
        self.propose_extended(turn, auth, command, &[])
    }

    /// Like [`Self::propose_internal`], with encoded fields that follow the command in its entry.
    pub(crate) fn propose_extended(
        &mut self,
        turn: &mut Turn,
        auth: &AuthStore,
        command: &Command,
        fields: &[u8],
    ) -> u64 {
        let id = turn.ids.next();
        let caller =
            if auth.is_enabled() { Caller::root(auth.revision()) } else { Caller::default() };

        let data = [&command.encode(&CommandHeader::new(id, caller)), fields].concat();
        let is_physical = false;
        let proposal = Proposal::new(None, turn.now, is_physical);
        self.enqueue(turn, id, data.into(), proposal);
        self.has_held_internal = true;
        id
    }

    /// Registers a proposal with its deadline, and queues its encoded request for `flush`.
    fn enqueue(&mut self, turn: &Turn, id: u64, data: Bytes, proposal: Proposal) {
        let deadline = turn.now + turn.config.request_timeout_ms();
        let other = self.pending.insert(id, proposal);
        assert!(other.is_none(), "request id {id:x} is taken by {other:?}");
        let last = self.deadlines.back().map(|(last, _)| *last);
        assert!(last <= Some(deadline), "deadline {deadline:?} after {last:?}");

        self.deadlines.push_back((deadline, id));
        self.held.push((id, data));

        let held = self.queued_count();
        let pending = self.len();
        let deadlines = self.deadlines.len();
        assert!(held <= pending, "{held} of {pending} proposals wait for a leader");
        assert!(pending <= deadlines, "{deadlines} of {pending} proposals have a deadline");
    }

    /// Whether a proposal is queued, and raft has room for it.
    pub(crate) fn can_flush(&self, raft: &RawNode) -> bool {
        self.held.first().is_some_and(|(_, data)| has_room_for(raft, data.len() as u64))
    }

    /// Submits queued proposals to raft, which must be accepting proposals. Those for which it has
    /// no room stay queued, where they still count against their clients' memory.
    pub(crate) fn flush(&mut self, turn: &mut Turn, raft: &mut RawNode) {
        let queued = std::mem::take(&mut self.held);
        let has_leader = !raft.leader().is_none();
        assert!(
            has_leader,
            "{} proposals are submitted to raft, which would drop them",
            queued.len()
        );
        let mut rest = queued.into_iter().peekable();

        while rest.peek().is_some_and(|(_, data)| has_room_for(raft, data.len() as u64)) {
            // Fill one message. Its first proposal may exceed the size limit.
            let mut ids = Vec::new();
            let mut batch = Vec::new();
            let mut bytes = 0;
            let fits =
                |bytes: usize| bytes <= PROPOSAL_BYTES.get() && has_room_for(raft, bytes as u64);
            while let Some((id, data)) =
                rest.next_if(|(_, data)| batch.is_empty() || fits(bytes + data.len()))
            {
                bytes += data.len();
                self.record_submitted(id, raft.term(), &data);
                ids.push(id);
                batch.push(data);
            }

            assert!(
                bytes <= PROPOSAL_BYTES.get() || ids.len() == 1,
                "{bytes} bytes in one message"
            );
            if let Err(ProposeError(_)) = raft.propose_batch(batch) {
                for id in ids {
                    self.fail(turn, id, Error::ProposalDropped);
                }
            }
        }

        self.held.extend(rest);
        self.has_held_internal &= !self.held.is_empty();
    }

    /// Notes that a proposal was submitted in `term`, and keeps its request for a retry.
    fn record_submitted(&mut self, id: u64, term: Term, data: &Bytes) {
        let Some(proposal) = self.pending.get_mut(&id) else { return };
        debug_assert!(proposal.term.is_none(), "request {id:x} is submitted twice");
        debug_assert!(proposal.retained.is_none(), "the retained bytes of {id:x} count twice");

        proposal.term = Some(term);
        self.oldest_term.get_or_insert(term);

        // Only clients' requests are kept. An internal proposal, such as the revocation of an
        // expired lease, may be wrong under another leader.
        if proposal.call_id.is_some() && self.retained_bytes + data.len() <= RETAINED_BYTES_MAX {
            self.retained_bytes += data.len();
            proposal.retained = Some(data.clone());
        }
    }

    /// Retries or fails the proposals of terms before `term`, an entry of which is being applied.
    pub(crate) fn settle_earlier_terms(&mut self, turn: &mut Turn, term: Term) {
        if self.oldest_term.is_none_or(|oldest| oldest >= term) {
            return;
        }

        let capacity = turn.config.limits.held_proposals.saturating_sub(self.held.len());
        let mut retried = Vec::new();
        let mut failed = Vec::new();
        for (id, proposal) in &mut self.pending {
            if proposal.term.take_if(|submitted| *submitted < term).is_none() {
                continue;
            }

            let data = proposal.retained.take();
            self.retained_bytes -= data.as_ref().map_or(0, Bytes::len);

            let can_retry = proposal.call_id.is_some() && retried.len() < capacity;
            match data {
                Some(data) if can_retry => {
                    sometimes!("a proposal of an ended term is submitted again");
                    retried.push((*id, data));
                }
                _ => failed.push(*id),
            }
        }

        // The retried proposals are older than the queued ones, so they go first.
        self.held.splice(..0, retried);
        for id in failed {
            self.fail(turn, id, Error::TimeoutDueToLeaderFail);
        }

        self.oldest_term = self.pending.values().filter_map(|proposal| proposal.term).min();
    }

    /// Handles the installation of a snapshot that ends in `term`. The snapshot may include any
    /// submitted proposal, so none of them may be retried.
    pub(crate) fn on_snapshot(&mut self, turn: &mut Turn, term: Term) {
        sometimes!(
            "a snapshot may hold a proposal that could be retried",
            self.pending.values().any(|proposal| proposal.retained.is_some()
                && proposal.term.is_some_and(|submitted| submitted < term))
        );
        self.pending.values_mut().for_each(|proposal| proposal.retained = None);
        self.retained_bytes = 0;
        self.settle_earlier_terms(turn, term);
    }

    /// Ends a proposal with an error.
    fn fail(&mut self, turn: &mut Turn, id: u64, error: Error) {
        turn.counters.proposals_failed += 1;
        if let Some(proposal) = self.take(id)
            && let Some(call_id) = proposal.call_id
        {
            turn.reply(call_id, Err(error));
        }
    }

    /// Fails the proposals whose deadline has passed.
    pub(crate) fn expire(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        liveness: &PeerLiveness,
        state: &State,
    ) {
        // Pop the deadlines that have passed, and those of proposals that have ended.
        let mut late = Vec::new();
        while let Some((deadline, id)) = self.deadlines.front().copied() {
            let waits = deadline > turn.now;
            let is_known = self.contains(id);
            if waits && is_known {
                break;
            }

            self.deadlines.pop_front();
            if is_known {
                late.push(id);
            }
        }
        if late.is_empty() {
            return;
        }

        // A proposal that was never submitted to a leader has definitely not been applied, and now
        // never will be. It gets `DeadlineExceeded`, while the others get a timeout, whose outcome
        // is unknown.
        late.sort_unstable();
        let is_late = |(id, _): &mut (u64, Bytes)| late.binary_search(id).is_ok();
        let mut held: Vec<u64> = self.held.extract_if(.., is_late).map(|(id, _)| id).collect();
        held.sort_unstable();

        for id in late {
            let Some(proposal) = self.pending.get(&id) else { continue };
            let error = if held.binary_search(&id).is_ok() {
                sometimes!("a proposal expires before it is submitted");
                Error::DeadlineExceeded
            } else {
                liveness.timeout_cause(turn, raft, &state.members, proposal.started)
            };
            self.fail(turn, id, error);
        }
    }
}
