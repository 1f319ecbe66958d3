//! A voter campaigns when its leader is silent and not before, and advances only with the votes of
//! a quorum. Thesis 3.4, 3.10 and 9.6.

use std::collections::BTreeSet;

use crate::failure::CheckResult;
use norn_raft::MessageKind::{
    Heartbeat, HeartbeatResp, PreVote, PreVoteResp, TimeoutNow, Vote, VoteResp,
};
use norn_raft::{Message, MessageKind, NodeId, Role, Term};

use super::{Moment, TICK_SLACK, Turn};

#[derive(Default)]
pub(super) struct Monitor {
    /// When the node last responded to a heartbeat of its present leader.
    heard: Option<Moment>,
    /// When the node last had a reason not to campaign.
    excused: Moment,
    grants: BTreeSet<(MessageKind, Term, NodeId)>,
    /// The terms for which a leader has told the node to campaign.
    transfers: BTreeSet<Term>,
}

impl Monitor {
    /// Whether the node follows a leader, and nothing in this turn may end that.
    pub(super) fn has_live_leader(&self, turn: &Turn<'_>) -> bool {
        let ticks = |heard: Moment| (turn.at.now_ms - heard.now_ms) / turn.tick_ms + TICK_SLACK;
        let deposes = |message: &Message| match message.kind {
            // Only the request of a leadership transfer has a context, and it is heeded even while
            // the leader is alive.
            Vote | PreVote => !message.context.is_empty(),
            kind => kind == TimeoutNow || message.term > turn.before.status.hard_state.term,
        };

        turn.raft.config().check_quorum
            && self.heard.is_some_and(|heard| ticks(heard) < turn.election_ticks())
            && !turn.traffic.may_campaign_early
            && !turn.traffic.received.iter().any(deposes)
    }

    /// Checks that a follower keeps a live leader, records when that leader was last heard, and
    /// checks the node's own campaigns.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.raft;
        let before = turn.before.status;
        let is_same_term = raft.term() == before.hard_state.term;
        demand!(
            !self.has_live_leader(turn) || (is_same_term && raft.role() == Role::Follower),
            "A follower stays with a leader that it hears from.",
            "heard at {:?}, now {:?}",
            self.heard,
            turn.at
        );

        if turn.traffic.may_campaign_early || !is_same_term || raft.leader() != before.leader {
            self.heard = None;
        } else if turn.sent(HeartbeatResp).any(|response| response.to == raft.leader())
            // Require the heartbeat too: a member that runs out of space sends a response without
            // one.
            && turn.received(Heartbeat).any(|heartbeat| heartbeat.term == raft.term())
        {
            self.heard = Some(turn.at);
        }

        check_membership_is_known(turn)?;
        self.check_progress(turn)?;
        self.check_timeout(turn)
    }

    /// Records the grants and transfer orders received, and checks that they justify each step
    /// towards leadership. A vote request with a context claims to be part of a transfer.
    fn check_progress(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.raft;
        let term = turn.raft.term();
        self.transfers.extend(turn.received(TimeoutNow).map(|order| Term(order.term.0 + 1)));
        let responses = turn.received(VoteResp).chain(turn.received(PreVoteResp));
        for grant in responses.filter(|response| !response.reject) {
            self.grants.insert((grant.kind, grant.term, grant.from));
        }

        for request in turn.sent(Vote) {
            demand!(
                request.context.is_empty() || self.transfers.contains(&request.term),
                "Only the target of a transfer may depose a healthy leader.",
                "{request:?}"
            );
        }

        let has_granted =
            |kind, term, id| id == raft.id() || self.grants.contains(&(kind, term, id));
        if term > turn.before.status.hard_state.term && raft.role() == Role::Candidate {
            demand!(
                turn.before.voters.contains(raft.id()) || turn.after.voters.contains(raft.id()),
                "Only a voter campaigns.",
                "{:?}",
                raft.membership()
            );

            // As in etcd, a late grant counts unless its term is past.
            let grants =
                || self.grants.iter().filter(|(_, grant_term, _)| grant_term.0 + 1 >= term.0);
            let has_pre_voted = |id| {
                grants().any(|(_, grant_term, _)| has_granted(PreVoteResp, *grant_term, id))
                    || id == raft.id()
            };
            demand!(
                !raft.config().pre_vote
                    || self.transfers.contains(&term)
                    || turn.quorum_value(has_pre_voted),
                "With --pre-vote, a pre-vote precedes every election.",
                "{:?}",
                self.grants
            );
        }

        demand!(
            !raft.is_leader()
                || turn.before.led_term() == Some(term)
                || turn.quorum_value(|id| has_granted(VoteResp, term, id)),
            "A leader has received the votes of a quorum.",
            "{:?}",
            self.grants
        );
        Ok(())
    }

    /// Fails if a voter that may campaign has neither heard anything nor campaigned for too long.
    fn check_timeout(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.raft;
        let voters = &turn.after.voters;
        let may_campaign = voters.contains(raft.id())
            && voters.incoming.len() > 1
            && raft.applied() == raft.committed()
            // These differ while a received snapshot is not durable yet.
            && raft.first_index() == raft.storage().first_index();
        let has_campaigned =
            raft.term() > turn.before.status.hard_state.term || turn.sent(PreVote).next().is_some();
        if raft.is_leader() || !may_campaign || has_campaigned || !turn.traffic.received.is_empty()
        {
            self.excused = turn.at;
        }

        demand!(
            turn.ticks_since(self.excused) <= 2 * turn.election_ticks(),
            "A voter that hears nothing campaigns within two election timeouts.",
            "since {:?}",
            self.excused
        );
        Ok(())
    }
}

/// A member that has not applied a membership would count the votes of the wrong voters.
fn check_membership_is_known(turn: &Turn<'_>) -> CheckResult {
    let before = turn.before.status;

    // A pre-candidate has begun its campaign in an earlier turn.
    let is_new_candidate = turn.raft.term() > before.hard_state.term
        && matches!(turn.raft.role(), Role::Candidate | Role::Leader)
        && before.role != Role::PreCandidate;
    let has_begun = is_new_candidate || turn.sent(PreVote).next().is_some();

    let pending = turn.before.pending_membership;
    demand!(
        !has_begun || pending.is_none() || pending != turn.after.pending_membership,
        "A member with an unapplied membership change or a pending snapshot does not campaign.",
        "index {pending:?} is pending"
    );
    Ok(())
}
