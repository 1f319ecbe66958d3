//! Elections, votes, leader leases and leadership transfer (thesis sections 3.4, 3.10, 6.2, 9.6).

use std::fmt;

use bytes::Bytes;
use norn_knobs::sometimes;

use crate::message::{Message, MessageKind};
use crate::quorum::VoteResult;
use crate::raft::Raft;
use crate::sink::{LogLevel, note};
use crate::types::{Index, NodeId, Role, Term};

/// Context of a vote request during a leadership transfer. The leader asked for this election, so
/// voters ignore its lease.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Campaign {
    PreElection,
    Election,
    Transfer,
}

impl Raft {
    /// Counts a tick on a node that is not the leader, and campaigns if the election timeout
    /// expires.
    pub(crate) fn tick_election(&mut self) {
        self.election_elapsed += 1;
        if self.is_promotable() && self.election_elapsed >= self.randomized_election_ticks {
            self.election_elapsed = 0;
            self.on_hup();
        }
    }

    /// Whether this node may become leader. It may not while a snapshot is pending.
    fn is_promotable(&self) -> bool {
        self.is_voter() && !self.log.has_unstable_snapshot()
    }

    /// Whether this node is a voter of the membership that it has applied.
    pub(crate) fn is_voter(&self) -> bool {
        self.is_known_voter(self.id)
    }

    /// Starts an election if this node may, with a pre-vote if that is configured.
    pub(crate) fn on_hup(&mut self) {
        let kind = if self.config.pre_vote { Campaign::PreElection } else { Campaign::Election };
        self.hup(kind);
    }

    pub(crate) fn pre_campaign(&mut self) {
        self.hup(Campaign::PreElection);
    }

    /// Campaigns, unless this node leads already, may not lead, or has yet to apply a committed
    /// membership change. The name is that of etcd's `MsgHup`.
    fn hup(&mut self, kind: Campaign) {
        if self.role == Role::Leader {
            note!(self.sink, Debug, "{} ignoring MsgHup because already leader", self.id);
            return;
        }
        if !self.is_promotable() {
            note!(self.sink, Warn, "{} is unpromotable and can not campaign", self.id);
            return;
        }

        // With a committed but unapplied membership change, we could count votes in an outdated
        // configuration.
        if self.log.has_unapplied_conf_change() {
            sometimes!("a campaign waits for an unapplied membership change");
            note!(
                self.sink,
                Warn,
                "{} cannot campaign at term {} since there are still pending configuration changes \
                 to apply",
                self.id,
                self.term
            );
            return;
        }

        note!(self.sink, Info, "{} is starting a new election at term {}", self.id, self.term);
        self.campaign(kind);
    }

    /// Becomes a candidate or pre-candidate, and requests the votes of all voters. A pre-vote asks
    /// about the next term without entering it.
    fn campaign(&mut self, kind: Campaign) {
        let (request, response, term) = if kind == Campaign::PreElection {
            self.become_pre_candidate();
            (MessageKind::PreVote, MessageKind::PreVoteResp, Term(self.term.0 + 1))
        } else {
            self.become_candidate();
            (MessageKind::Vote, MessageKind::VoteResp, self.term)
        };
        let context = if kind == Campaign::Transfer {
            Bytes::from_static(CAMPAIGN_TRANSFER)
        } else {
            Bytes::new()
        };

        let index = self.log.last_index();
        let log_term = self.log.last_term();
        for to in self.tracker.membership.voters.ids() {
            if to == self.id {
                // Our own vote counts only once it is durable, like any other vote.
                self.send(Message { term, ..Message::new(response, to) });
                continue;
            }

            note!(
                self.sink,
                Info,
                "{} [logterm: {log_term}, index: {index}] sent {} request to {to} at term {}",
                self.id,
                request.name(),
                self.term
            );
            let context = context.clone();
            self.send(Message { term, index, log_term, context, ..Message::new(request, to) });
        }
    }

    /// Whether the leader lease prevents voting: we have heard from a leader within the election
    /// timeout. A request that is part of a leadership transfer is exempt.
    pub(crate) fn is_lease_in_force(&self, request: &Message) -> bool {
        self.config.check_quorum
            && !self.leader.is_none()
            && self.election_elapsed < self.config.election_ticks
            && request.context != CAMPAIGN_TRANSFER
    }

    /// Grants or rejects a vote or pre-vote, and sends the response. Only a real vote is recorded.
    pub(crate) fn on_vote_request(&mut self, message: &Message) {
        let is_pre_vote = message.kind == MessageKind::PreVote;
        let response = if is_pre_vote { MessageKind::PreVoteResp } else { MessageKind::VoteResp };

        let can_vote = self.vote == message.from
            || (self.vote.is_none() && self.leader.is_none())
            // A pre-vote does not bind the voter.
            || (is_pre_vote && message.term > self.term);

        // Learners vote, too: a candidate may know of a learner's promotion, and need its vote,
        // before the learner knows.
        sometimes!(
            "a second candidate of one term is refused a vote",
            !is_pre_vote
                && !self.vote.is_none()
                && !can_vote
                && self.log.is_up_to_date(message.index, message.log_term)
        );
        sometimes!(
            "a vote is refused for a shorter log",
            can_vote
                && !is_pre_vote
                && message.log_term == self.log.last_term()
                && message.index < self.log.last_index()
        );
        sometimes!(
            "a vote is refused for a longer log of an older term",
            can_vote
                && !is_pre_vote
                && message.log_term < self.log.last_term()
                && message.index > self.log.last_index()
        );
        if can_vote && self.log.is_up_to_date(message.index, message.log_term) {
            self.log_vote(message, format_args!("cast {} for", message.kind.name()), None);

            // Respond with the request's term, or the candidate would discard the response as
            // stale. The term of a pre-vote is ahead of ours.
            self.send(Message { term: message.term, ..Message::new(response, message.from) });

            if !is_pre_vote {
                sometimes!("a learner grants a vote", self.is_learner);
                let from = message.from;
                let term = self.term;
                let previous = self.vote;
                let is_only_vote = previous.is_none() || previous == from;
                assert!(is_only_vote, "a vote for {from} in term {term} after one for {previous}");

                self.election_elapsed = 0;
                self.vote = from;
            }
        } else {
            self.log_vote(message, format_args!("rejected {} from", message.kind.name()), None);

            let term = self.term;
            let (commit, log_term) = self.commit_hint();
            let refusal = Message::new(response, message.from);
            self.send(Message { term, commit, log_term, reject: true, ..refusal });

            self.defer_campaign_for(message);
        }
    }

    /// Delays our next campaign if the candidate is not a voter in our membership, but its log is
    /// up to date. Our membership is then outdated, and the candidate needs time for another
    /// attempt.
    ///
    /// Without the delay, the two could compete forever:
    ///
    /// 1. We never request the candidate's vote, so it learns our term only from our rejection.
    /// 2. It waits for its election timeout, and campaigns in the next term.
    /// 3. If our timeout has expired first, we have voted for ourselves in that term, and reject it
    ///    again.
    ///
    /// So our next timeout is twice the minimum, which is longer than any randomized timeout. etcd
    /// does not do this.
    fn defer_campaign_for(&mut self, candidate: &Message) {
        if !self.is_known_voter(candidate.from)
            && self.log.is_up_to_date(candidate.index, candidate.log_term)
        {
            self.election_elapsed = 0;
            self.randomized_election_ticks = 2 * self.config.election_ticks;
        }
    }

    /// Whether `member` is a voter in the membership that this node has applied. Only such voters
    /// learn our term when we campaign.
    pub(crate) fn is_known_voter(&self, member: NodeId) -> bool {
        self.tracker.progress(member).is_some_and(|progress| !progress.is_learner)
    }

    /// The commit index and its term, which a non-voter adds to a vote rejection. Zeros on a voter.
    ///
    /// Without this hint, a group of two voters could deadlock:
    ///
    /// 1. The leader removes itself, or demotes itself to a learner, and commits the change.
    /// 2. The other voter does not learn of the commit, so it still needs the old leader's vote.
    /// 3. The old leader has the longer log, so it must reject. As a non-voter, it cannot lead.
    ///
    /// The hint lets the other voter apply the change and win alone. etcd neither sends nor reads
    /// the hint.
    fn commit_hint(&self) -> (Index, Term) {
        if self.is_voter() {
            return (Index::ZERO, Term(0));
        }

        let committed = self.log.committed();
        (committed, self.log.term_or_zero(committed))
    }

    /// Logs a decision about a vote. All such lines have the same form.
    pub(crate) fn log_vote(
        &mut self,
        message: &Message,
        decision: fmt::Arguments<'_>,
        lease_ticks_left: Option<u32>,
    ) {
        if !self.sink.accepts(LogLevel::Info) {
            return;
        }

        let mut line = format!(
            "{} [logterm: {}, index: {}, vote: {}] {decision} {} [logterm: {}, index: {}] at term {}",
            self.id,
            self.log.last_term(),
            self.log.last_index(),
            self.vote,
            message.from,
            message.log_term,
            message.index,
            self.term
        );
        if let Some(ticks) = lease_ticks_left {
            line += &format!(": lease is not expired (remaining ticks: {ticks})");
        }

        self.sink.push(LogLevel::Info, line);
    }

    /// Counts a vote for this candidate or pre-candidate, and acts on the outcome.
    pub(crate) fn on_vote_response(&mut self, message: &Message) {
        let name = message.kind.name();
        note!(
            self.sink,
            Info,
            "{} received {name}{} from {} at term {}",
            self.id,
            if message.reject { " rejection" } else { "" },
            message.from,
            self.term
        );

        // A non-voter adds its commit index: see `commit_hint`. If our log has the same entry at
        // that index, the entry is committed here too.
        sometimes!(
            "a commit hint has another term than the entry in the log",
            message.log_term != Term(0)
                && self.log.term(message.commit).is_ok_and(|own| own != message.log_term)
        );
        sometimes!("a commit hint is beyond the log", message.commit > self.log.last_index());
        if message.log_term != Term(0) && self.log.matches(message.commit, message.log_term) {
            self.log.commit_to(message.commit);
        }

        sometimes!(
            "a candidate is granted a vote by a non-voter",
            !message.reject && !self.is_known_voter(message.from)
        );
        self.tracker.record_vote(message.from, !message.reject);
        let (granted, rejected, result) = self.tracker.tally();
        note!(
            self.sink,
            Info,
            "{} has received {granted} {name} votes and {rejected} vote rejections",
            self.id
        );

        match result {
            VoteResult::Won if self.role == Role::PreCandidate => {
                self.campaign(Campaign::Election);
            }
            VoteResult::Won => {
                self.become_leader();
                self.broadcast_append();
            }
            VoteResult::Lost => self.become_follower(self.term, NodeId::NONE),
            VoteResult::Pending => {}
        }
    }

    /// Leader: steps down unless a quorum was heard from since the last call. Called once per
    /// election timeout.
    pub(crate) fn on_check_quorum(&mut self) {
        if !self.tracker.is_quorum_active() {
            note!(
                self.sink,
                Warn,
                "{} stepped down to follower since quorum is not active",
                self.id
            );
            self.become_follower(self.term, NodeId::NONE);
        }

        self.tracker.reset_activity(self.id);
    }

    /// Follower: forgets the leader, so that it may vote at once. Lease-based reads forbid this,
    /// because they rely on followers not voting during the lease.
    pub(crate) fn on_forget_leader(&mut self) {
        if self.uses_leases() {
            note!(self.sink, Error, "ignoring MsgForgetLeader due to ReadOnlyLeaseBased");
            return;
        }

        if !self.leader.is_none() {
            note!(
                self.sink,
                Info,
                "{} forgetting leader {} at term {}",
                self.id,
                self.leader,
                self.term
            );
            self.leader = NodeId::NONE;
        }
    }

    // ---- leadership transfer ----

    /// Follower: passes a transfer request on to the leader, or drops it if no leader is known.
    pub(crate) fn forward_transfer(&mut self, message: Message) {
        if self.leader.is_none() {
            note!(
                self.sink,
                Info,
                "{} no leader at term {}; dropping leader transfer msg",
                self.id,
                self.term
            );
            return;
        }

        // Keep `from`, which names the transferee. `send` fills in our own term.
        self.send(Message { to: self.leader, term: Term(0), ..message });
    }

    /// Leader: begins a transfer to the voter `to`, which is told to campaign once it has the whole
    /// log. A transfer to another voter is aborted, even if `to` is the leader itself.
    pub(crate) fn on_transfer_leader(&mut self, to: NodeId) {
        let Some(progress) = self.tracker.progress(to) else {
            return;
        };
        let is_learner = progress.is_learner;
        let matched = progress.matched;
        let id = self.id;
        let term = self.term;

        if is_learner {
            note!(self.sink, Debug, "{to} is learner. Ignored transferring leadership");
            return;
        }

        if !self.leader_transferee.is_none() {
            if self.leader_transferee == to {
                note!(
                    self.sink,
                    Info,
                    "{id} [term {term}] transfer leadership to {to} is in progress, ignores request to \
                     same node {to}"
                );
                return;
            }

            let old = self.leader_transferee;
            self.leader_transferee = NodeId::NONE;
            note!(
                self.sink,
                Info,
                "{id} [term {term}] abort previous transferring leadership to {old}"
            );
        }

        if to == id {
            note!(
                self.sink,
                Debug,
                "{to} is already leader. Ignored transferring leadership to self"
            );
            return;
        }

        note!(self.sink, Info, "{id} [term {term}] starts to transfer leadership to {to}");
        // The transferee has one election timeout to take over.
        self.election_elapsed = 0;
        self.leader_transferee = to;

        if matched == self.log.last_index() {
            self.send(Message::new(MessageKind::TimeoutNow, to));
            note!(
                self.sink,
                Info,
                "{id} sends MsgTimeoutNow to {to} immediately as {to} already has up-to-date log"
            );
        } else {
            self.send_append(to);
        }
    }

    /// Leader: tells the transferee to campaign if it has caught up.
    pub(crate) fn maybe_finish_transfer(&mut self, from: NodeId, matched: Index) {
        if from == self.leader_transferee && matched == self.log.last_index() {
            note!(
                self.sink,
                Info,
                "{} sent MsgTimeoutNow to {from} after received MsgAppResp",
                self.id
            );
            self.send(Message::new(MessageKind::TimeoutNow, from));
        }
    }

    /// Leader: tells `successor` to campaign with the log that it has, and steps down.
    pub(crate) fn step_down_for(&mut self, successor: NodeId) {
        if self.role == Role::Leader && successor != self.id && self.is_known_voter(successor) {
            self.send(Message::new(MessageKind::TimeoutNow, successor));
            self.become_follower(self.term, NodeId::NONE);
        }
    }

    pub(crate) fn on_timeout_now(&mut self, message: &Message) {
        note!(
            self.sink,
            Info,
            "{} [term {}] received MsgTimeoutNow from {} and starts an election to get leadership.",
            self.id,
            self.term,
            message.from
        );

        // Skip the pre-vote: the leader itself has asked for this election.
        self.hup(Campaign::Transfer);
    }
}
