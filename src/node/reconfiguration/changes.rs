//! Membership changes: add, remove, update and promote. A change is proposed here and takes effect
//! when its entry is applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_proto::etcdserverpb as pb;
use norn_raft::{
    ConfChange, ConfChangeKind, ConfChangeV2, Index, Message, MessageKind, NodeId, RawNode, codec,
};
use norn_storage::revlog::Table;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::calls::{has_room_for, is_applying_change};
use crate::ids::CallId;
use crate::input::NodeEvent;
use crate::log::Log;
use crate::members::learner_limit::{LearnerEvidence, context_with_limit};
use crate::members::{ChangeContext, Member, Members, is_peer_url};
use crate::peers::liveness::PeerLiveness;
use crate::peers::outbox::Outbox;
use crate::reconfiguration::join::Replacement;
use crate::reconfiguration::strict_checks::{check_addition, check_promotion, check_removal};
use crate::reconfiguration::vacated_urls;
use crate::state::State;
use crate::turn::Turn;
use crate::turn::dispatch::{Dispatch, ReadKind};
use crate::turn::journal::JournalEvent;
use crate::{Error, Time};

/// Maximum number of changes queued for a leader. A cluster makes one at a time, so a few suffice.
const HELD_MAX: usize = 64;
/// The most that an encoded change takes besides its context.
const CHANGE_OVERHEAD_BYTES: u64 = 32;

/// Membership changes requested by this member's clients.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingChanges {
    /// Changes not yet submitted to a leader.
    held: Vec<QueuedChange>,
    /// Changes submitted to a leader, by request id: the call and its start time.
    proposed: BTreeMap<u64, (CallId, Time)>,
    evidence: LearnerEvidence,
    /// Number of replacements that were applied, other than in a replay.
    pub(crate) replacements: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct QueuedChange {
    call_id: CallId,
    started: Time,
    change: ConfChange,
}

impl PendingChanges {
    pub(crate) fn new(evidence: LearnerEvidence) -> PendingChanges {
        PendingChanges { held: Vec::new(), proposed: BTreeMap::new(), evidence, replacements: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.held.len() + self.proposed.len()
    }

    /// Drops a cancelled call. A change that was already submitted may still be applied.
    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.held.retain(|queued| queued.call_id != call_id);
        self.proposed.retain(|_, (other, _)| *other != call_id);
    }

    /// Removes the queued changes whose call satisfies `predicate`. Returns those calls.
    pub(crate) fn remove_queued(&mut self, predicate: impl Fn(CallId) -> bool) -> Vec<CallId> {
        let removed = self.held.extract_if(.., |queued| predicate(queued.call_id));
        removed.map(|queued| queued.call_id).collect()
    }

    /// The calls of submitted changes, with their start times.
    pub(crate) fn submitted_calls(&self) -> impl Iterator<Item = (CallId, Time)> + '_ {
        self.proposed.values().copied()
    }

    /// Checks the addition of a member, and queues it. `is_current` is true if the call has passed
    /// a ReadIndex barrier.
    pub(crate) fn add(
        &mut self,
        turn: &mut Turn,
        state: &State,
        liveness: &PeerLiveness,
        call_id: CallId,
        request: pb::MemberAddRequest,
        is_current: bool,
    ) -> Result<Dispatch, Error> {
        if request.peer_ur_ls.is_empty() || !request.peer_ur_ls.iter().all(|url| is_peer_url(url)) {
            return Err(Error::MemberBadUrls);
        }

        let seconds = (turn.config.unix_ms_at_zero + turn.now.ms) / 1000;
        let mut member = Member::new("", request.peer_ur_ls, "", Some(seconds));
        member.is_learner = request.is_learner;

        check_addition(turn, state, liveness, request.is_learner)?;

        let id = member.id;
        let context = ChangeContext { member, is_promote: false };
        if !request.is_learner {
            return self.enqueue(turn, call_id, ConfChangeKind::AddNode, id, context.to_json());
        }

        let kind = ConfChangeKind::AddLearnerNode;
        let limit = turn.config.learners_max;
        match state.members.check(kind, id, &context, limit) {
            Err(Error::TooManyLearners) if is_current => Err(Error::TooManyLearners),
            // Check again after a ReadIndex round: another member may already have acknowledged a
            // promotion or removal.
            Err(Error::TooManyLearners) => {
                Ok(Dispatch::ReadIndex(ReadKind::LearnerAdd(context.member.peer_urls)))
            }
            _ => self.enqueue(turn, call_id, kind, id, context_with_limit(context, limit)),
        }
    }

    /// Queues the removal of a member. With the strict check, a voter's removal is refused if it
    /// would cost the quorum.
    pub(crate) fn remove(
        &mut self,
        turn: &mut Turn,
        state: &State,
        liveness: &PeerLiveness,
        call_id: CallId,
        request: pb::MemberRemoveRequest,
    ) -> Result<Dispatch, Error> {
        check_removal(turn, state, liveness, request.id)?;

        self.enqueue(turn, call_id, ConfChangeKind::RemoveNode, request.id, String::new())
    }

    pub(crate) fn update(
        &mut self,
        turn: &mut Turn,
        call_id: CallId,
        request: pb::MemberUpdateRequest,
    ) -> Result<Dispatch, Error> {
        let mut peer_urls = request.peer_ur_ls;
        peer_urls.sort();

        let member = Member { id: request.id, peer_urls, ..Member::default() };
        let context = ChangeContext { member, is_promote: false };
        self.enqueue(turn, call_id, ConfChangeKind::UpdateNode, request.id, context.to_json())
    }

    /// Promotes a learner. Only the leader knows the learner's progress. Other members return
    /// [`Error::NotLeader`], and the server forwards the call to the leader.
    pub(crate) fn promote(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        members: &Members,
        call_id: CallId,
        id: u64,
    ) -> Result<Dispatch, Error> {
        if !raft.is_leader() {
            return Err(Error::NotLeader);
        }

        let matched = |id: NodeId| {
            raft.progress().find(|(node, _)| *node == id).map(|(_, progress)| progress.matched.0)
        };
        let (Some(learner), Some(leader)) = (matched(NodeId(id)), matched(raft.id())) else {
            return Err(Error::MemberNotFound);
        };
        // The learner must have nine tenths of the leader's log.
        if learner * 10 < leader * 9 {
            return Err(Error::LearnerNotReady);
        }

        check_promotion(turn, members)?;

        let member = Member { id, ..Member::default() };
        let context = ChangeContext { member, is_promote: true };
        self.enqueue(turn, call_id, ConfChangeKind::AddNode, id, context.to_json())
    }

    /// Queues a change for the end of the turn. Raft refuses a change while another is uncommitted
    /// and appends an empty entry instead. The caller then waits until its deadline, as in etcd.
    fn enqueue(
        &mut self,
        turn: &mut Turn,
        call_id: CallId,
        kind: ConfChangeKind,
        id: u64,
        context: String,
    ) -> Result<Dispatch, Error> {
        if self.held.len() >= HELD_MAX {
            return Err(Error::TooManyRequests);
        }

        let context = context.into();
        let change = ConfChange { id: turn.ids.next(), kind, node_id: NodeId(id), context };
        self.held.push(QueuedChange { call_id, started: turn.now, change });
        Ok(Dispatch::Deferred)
    }

    /// Submits the queued changes to raft, which must be accepting proposals. They stay queued
    /// while it has no room for them, or [is applying](is_applying_change) an earlier one.
    pub(crate) fn flush(&mut self, turn: &mut Turn, raft: &mut RawNode) {
        for queued in std::mem::take(&mut self.held) {
            let bytes = queued.change.context.len() as u64 + CHANGE_OVERHEAD_BYTES;
            if !has_room_for(raft, bytes) || is_applying_change(raft) {
                self.held.push(queued);
                continue;
            }

            let QueuedChange { call_id, started, change } = queued;
            let id = change.id;
            if raft.propose_conf_change(change).is_err() {
                turn.reply(call_id, Err(Error::ProposalDropped));
                continue;
            }
            let other = self.proposed.insert(id, (call_id, started));
            assert!(other.is_none(), "request id {id:x} is taken by {other:?}");
        }
    }

    /// Repeats the strict checks of the queued changes, because the members have changed since.
    fn check_queued_again(&mut self, turn: &mut Turn, state: &State, liveness: &PeerLiveness) {
        for queued in std::mem::take(&mut self.held) {
            let id = queued.change.node_id.0;
            let is_member = state.members.member(id).is_some();
            let result = match queued.change.kind {
                ConfChangeKind::AddNode if is_member => check_promotion(turn, &state.members),
                ConfChangeKind::AddNode => check_addition(turn, state, liveness, false),
                ConfChangeKind::AddLearnerNode => check_addition(turn, state, liveness, true),
                ConfChangeKind::RemoveNode => check_removal(turn, state, liveness, id),
                ConfChangeKind::UpdateNode => Ok(()),
            };

            match result {
                Ok(()) => self.held.push(queued),
                Err(error) => {
                    sometimes!("a queued membership change has become unsafe");
                    turn.reply(queued.call_id, Err(error));
                }
            }
        }
    }

    /// Applies the change in an entry if it is valid for the current members, which is decided
    /// identically on every member. Returns whether the decision used this member's learner limit,
    /// so that the outcome must be checkpointed before the flag can change.
    pub(crate) fn apply(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        state: &mut State,
        liveness: &mut PeerLiveness,
        outbox: &mut Outbox,
        data: Bytes,
    ) -> bool {
        let applied = state.applied;

        let change = match codec::decode_conf_change(data) {
            Ok(change) => change,
            Err(error) => {
                turn.fail(&format!("entry {applied} is not a membership change: {error}"));
                return false;
            }
        };

        let recorded = self.evidence.limit(applied, &change);
        self.apply_change(turn, log, state, liveness, outbox, &change, recorded);
        recorded.is_none()
    }

    /// Applies a change to raft and to the members, or rejects it, and responds to its caller.
    /// `recorded_limit` is the learner limit that the records prescribe, if they show one.
    #[allow(clippy::too_many_arguments)]
    fn apply_change(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        state: &mut State,
        liveness: &mut PeerLiveness,
        outbox: &mut Outbox,
        change: &ConfChange,
        recorded_limit: Option<usize>,
    ) {
        let applied = state.applied;
        let mut context = match ChangeContext::read(&change.context) {
            Ok(context) => context,
            Err(error) => {
                turn.fail(&format!("entry {applied}: member JSON: {error}"));
                return;
            }
        };

        let id = change.node_id.0;
        if change.kind == ConfChangeKind::AddNode && self.evidence.promotes(&state.members, id) {
            context.is_promote = true;
        }

        // Without a recorded limit, use `--max-learners`, as the other members do. An offline tool
        // does not know that flag, so it fails rather than reject the learner.
        let limit = recorded_limit.unwrap_or(turn.config.learners_max);
        let result = state.members.check(change.kind, id, &context, limit);
        sometimes!("a committed membership change is rejected", result.is_err());
        let is_guess = recorded_limit.is_none() && turn.config.is_offline();
        if is_guess && result == Err(Error::TooManyLearners) {
            turn.fail(&format!(
                "entry {applied} adds a learner, and its outcome depends on --max-learners: start \
                 the member with its flags, stop it, and try again"
            ));
            return;
        }

        let effective = match &result {
            Ok(()) => change.to_v2(),
            // An empty change: raft forgets that one is pending, and nothing else happens.
            Err(_) => ConfChangeV2 {
                changes: vec![norn_raft::ConfChangeSingle::default()],
                ..ConfChangeV2::default()
            },
        };

        if result.is_ok() {
            notify_removed_member(turn, &log.raft, outbox, change);
        }

        // Raft has the membership of a snapshot as soon as it arrives. Older entries may still be
        // applied after that, and must not change it.
        let is_superseded = applied < log.raft.first_index();
        sometimes!(
            "a membership change is applied after a newer snapshot has arrived",
            is_superseded && result.is_ok()
        );
        if !is_superseded && let Err(error) = log.raft.apply_conf_change(&effective) {
            // Raft and the database disagree about who the members are.
            turn.fail(&format!("entry {applied}: {error}"));
            return;
        }

        if result.is_ok() {
            record_member_change(turn, state, liveness, change, &context);
            self.check_queued_again(turn, state, liveness);
            if let Ok(replacement) = serde_json::from_slice::<Replacement>(&change.context) {
                vacated_urls::add(&mut state.backend, &replacement.predecessor.peer_urls);
                if applied > state.replay_until {
                    self.replacements += 1;
                }
                report_replacement(turn, applied, replacement);
            }

            let votes = state.members.member(id).is_some_and(|member| !member.is_learner);
            let raft = log.raft.conf_state();
            let agrees = raft.voters.contains(&change.node_id) == votes;
            assert!(agrees || is_superseded, "{id:x} votes: {votes}, and raft has {raft:?}");
        }

        let call_id = self.proposed.remove(&change.id).map(|(call_id, _)| call_id);
        let is_add =
            matches!(change.kind, ConfChangeKind::AddNode | ConfChangeKind::AddLearnerNode);
        let added = (is_add && !context.is_promote).then_some(id);
        let has_changed = result.is_ok();
        let reply = result.map(|()| change_reply(state, added));

        // A change is only acknowledged once its commit index is durable.
        match (has_changed, call_id) {
            (true, _) => log.work.await_change(applied, call_id.map(|call_id| (call_id, reply))),
            (false, Some(call_id)) => turn.reply(call_id, reply),
            (false, None) => {}
        }
    }
}

/// Sends the commit index, which covers its removal, to a member that is being removed. Raft sends
/// it nothing more, so it would otherwise keep accepting requests that never complete.
fn notify_removed_member(
    turn: &mut Turn,
    raft: &RawNode,
    outbox: &mut Outbox,
    change: &ConfChange,
) {
    let to = change.node_id;
    if change.kind != ConfChangeKind::RemoveNode || !raft.is_leader() || to == raft.id() {
        return;
    }

    // An empty append after the last entry that was sent carries the commit index.
    let Some((_, progress)) = raft.progress().find(|(id, _)| *id == to) else { return };
    let index = Index(progress.next.0.saturating_sub(1));
    let Some(log_term) = raft.term_at(index) else { return };

    let term = raft.term();
    let commit = raft.committed();
    let last = Message {
        from: raft.id(),
        term,
        log_term,
        index,
        commit,
        ..Message::new(MessageKind::App, to)
    };

    outbox.flush(to, turn.now, &mut turn.out.messages);
    turn.out.messages.push(last);
}

/// Updates the members and their tables after raft has applied a change, and notifies the host.
fn record_member_change(
    turn: &mut Turn,
    state: &mut State,
    liveness: &mut PeerLiveness,
    change: &ConfChange,
    context: &ChangeContext,
) {
    let id = change.node_id.0;
    let key = Bytes::from(format!("{id:x}"));
    match state.members.apply(change.kind, id, context) {
        Some(member) => {
            let json = member.to_json();
            state.backend.set(Table::Members, key, json);
            vacated_urls::remove(&mut state.backend, &member.peer_urls);
        }
        None => {
            state.backend.unset(Table::Members, key.clone());
            state.backend.set(Table::MembersRemoved, key, Bytes::from_static(b"removed"));
            liveness.peers.remove(&change.node_id);
        }
    }
    turn.emit(NodeEvent::MembersChanged);

    let (text, is_self) = match change.kind {
        ConfChangeKind::RemoveNode => ("removed member", change.node_id == state.id),
        ConfChangeKind::UpdateNode => ("updated member", false),
        _ if context.is_promote => ("promoted a learner member", false),
        _ => ("added member", false),
    };
    turn.info(
        text,
        vec![
            ("cluster-id", format!("{:x}", state.cluster_id)),
            ("local-member-id", state.id.to_string()),
            ("member-id", format!("{id:x}")),
        ],
    );

    if is_self {
        turn.emit(NodeEvent::Removed);
    }
}

fn report_replacement(turn: &mut Turn, index: Index, replacement: Replacement) {
    let Replacement { predecessor: Member { id, peer_urls, .. }, successor } = replacement;
    let fields = vec![
        ("member-id", format!("{id:x}")),
        ("new-member-id", format!("{successor:x}")),
        ("peer-urls", peer_urls.join(",")),
        ("index", index.to_string()),
    ];
    turn.warn("replacing a member that has started with an empty data directory", fields);
    turn.journal.record(JournalEvent::MemberReplaced { index: index.0, id, successor, peer_urls });
}

/// The response to a membership change. `added` is the id of the member that it added.
fn change_reply(state: &State, added: Option<u64>) -> Bytes {
    let Some(member) = added.and_then(|id| state.members.member(id)) else {
        return list_reply(state);
    };
    let header = Some(header(state));
    let member = Some(to_proto(member));
    pb::MemberAddResponse { header, member, members: members_to_proto(state) }
        .encode_to_vec()
        .into()
}

/// The MemberList response.
pub(crate) fn list_reply(state: &State) -> Bytes {
    let header = Some(header(state));
    pb::MemberListResponse { header, members: members_to_proto(state) }.encode_to_vec().into()
}

/// The header of membership responses, which never has a revision.
fn header(state: &State) -> pb::ResponseHeader {
    pb::ResponseHeader {
        cluster_id: state.cluster_id,
        member_id: state.id.0,
        revision: 0,
        raft_term: state.applied_term.0,
    }
}

fn members_to_proto(state: &State) -> Vec<pb::Member> {
    state.members.iter().map(to_proto).collect()
}

fn to_proto(member: &Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
