//! The node: all subsystems of a server, and the order in which a turn runs them.
//!
//! Only this module knows all subsystems. Each owns its fields, borrows what it needs from the
//! others, and adds its output to the [`Turn`].

mod apply_entries;
mod between_turns;
mod cancellation;
mod dispatch_calls;
mod image;
mod inspect;
mod install_snapshot;
mod read_steps;
mod repair;
pub(crate) mod resource_usage;

pub use between_turns::ShortRange;

use norn_knobs::sometimes;
use norn_raft::{Index, Message, MessageKind, NodeId, Ready as RaftReady, Role};
use norn_storage::Completion;

use crate::background::{BackgroundTasks, collector};
use crate::calls::quota::{disarm_no_space, raise_no_space};
use crate::calls::{Calls, EndedCall, bind_to_term, can_append, watches};
use crate::input::{NodeEvent, NodeInput, NodeOutput};
use crate::large_reads::LargeReads;
use crate::leases::calls::Leases;
use crate::leases::reused_ids;
use crate::log::Log;
use crate::log::writes::{BulkPart, WriteOutcome};
use crate::members::Member;
use crate::peers::catch_up::WalCatchUp;
use crate::peers::failover::{self, Failover};
use crate::peers::filter::{
    PeerFilter, needs_bootstrap_check, stop_after_mixing_logs, stop_if_terms_conflict,
    term_of_vote_request,
};
use crate::peers::health::Health;
use crate::peers::liveness::PeerLiveness;
use crate::peers::outbox::Outbox;
use crate::reads::ReadQueue;
use crate::reconfiguration::{Membership, join};
use crate::snapshot::Snapshots;
use crate::state::State;
use crate::state::alarms::AlarmCause;
use crate::turn::Turn;
use crate::turn::dropped::DropReason;
use crate::watch::watchers::Watchers;
use crate::{Error, Time};

/// A whole server as one state machine. See the crate documentation for the calling order.
pub struct Node {
    pub(crate) turn: Turn,
    pub(crate) log: Log,
    pub(crate) state: State,
    pub(crate) liveness: PeerLiveness,
    pub(crate) peer_filter: PeerFilter,
    pub(crate) health: Health,
    pub(crate) failover: Failover,
    pub(crate) calls: Calls,
    pub(crate) leases: Leases,
    pub(crate) reads: ReadQueue,
    pub(crate) large_reads: LargeReads,
    pub(crate) watchers: Watchers,
    pub(crate) membership: Membership,
    pub(crate) outbox: Outbox,
    pub(crate) catch_up: WalCatchUp,
    pub(crate) snapshots: Snapshots,
    pub(crate) tasks: BackgroundTasks,
    /// Whether the host holds an output that it has not finished processing.
    pub(crate) has_pending_ready: bool,
    /// Whether there has been an input or a new state since the background tasks last ran.
    pub(crate) has_new_input: bool,
}

/// One bounded step of a background task.
type Step = fn(&mut Node);

/// Proof that a [`NodeOutput`] was taken. The host returns it after processing the output.
#[must_use]
#[derive(Debug)]
pub struct Ticket(());

impl Node {
    /// Handles one input. Time must not go backwards.
    pub fn step_input(&mut self, now: Time, input: NodeInput) {
        assert!(!self.has_pending_ready, "an input while an output is pending: advance first");
        if self.turn.is_failed {
            return;
        }

        self.turn.record_input(now, &input);
        self.has_new_input = true;

        let Node { turn, log, state, liveness, watchers, .. } = self;
        match input {
            NodeInput::Wake => {
                self.outbox.begin_turn();
                self.large_reads.begin_turn(liveness.next_tick <= turn.now);
                state.backend.log.clear_miss();
                watchers.has_stepped = false;
                self.retry_prefetch_waits();
            }
            NodeInput::Call { id, method, body, credentials } => {
                self.handle_call(id, method, body, credentials);
            }
            NodeInput::Cancel { id } => self.cancel_call(id),
            NodeInput::DeadlineExceeded { id } => {
                self.calls.ended.push(EndedCall { call_id: id, wants_reply: true });
            }
            NodeInput::Message(message) => self.handle_peer_message(message),
            NodeInput::PeerDown { peer } => {
                let is_last = self.health.campaigns_last();
                self.failover.on_peer_down(turn, &mut log.raft, liveness, is_last, NodeId(peer));
            }
            NodeInput::PartialAppend { .. } => self.health.is_receiving = true,
            NodeInput::BootstrapConfirmed { peer } => {
                self.peer_filter.confirmations.insert(NodeId(peer));
            }
            NodeInput::BootstrapRejected { reason } => {
                if needs_bootstrap_check(turn, &log.raft, &self.state) {
                    turn.fail(&reason);
                }
            }
            NodeInput::PeerUnreachable { peer } => {
                self.outbox.drop_queue(NodeId(peer));
                log.raft.report_unreachable(NodeId(peer));
            }
            NodeInput::PeerActive { peer, is_active } => {
                liveness.set_peer_active(turn.now, NodeId(peer), is_active);
                self.snapshots.exports.on_connection_changed(NodeId(peer));
                if is_active {
                    // At startup, two ticks remain in which an existing leader can be heard.
                    liveness.advance_ticks(turn, &mut log.raft, 2);
                }
            }
            NodeInput::PeerVersion { peer, version } => {
                liveness.peers.entry(NodeId(peer)).or_default().version = version;
            }
            NodeInput::PeerRunsNorn { peer, runs_norn } => {
                liveness.peers.entry(NodeId(peer)).or_default().runs_norn = Some(runs_norn);
            }
            NodeInput::SnapshotSent { peer, is_ok } => {
                self.snapshots.exports.on_transfer_ended(NodeId(peer), turn.now, is_ok);
                log.raft.report_snapshot(NodeId(peer), is_ok);
            }
            NodeInput::SnapshotReceived { mut message, file } => {
                let is_admitted = self.peer_filter.check(turn, &log.raft, state, &message).is_ok()
                    && !stop_if_terms_conflict(turn, state, &message);
                // The field held the stamp of the sender's log, which raft must not see.
                message.vote = NodeId::NONE;

                let reader = state.backend.reader();
                self.snapshots.received.receive(turn, log, reader, message, file, is_admitted);
            }
            NodeInput::SetKeyLimits(limits) => self.calls.key_limits.set(limits),
            NodeInput::PeerAcceptsSegments { peer, accepts } => {
                self.snapshots.exports.set_accepts_segments(NodeId(peer), accepts);
            }
            NodeInput::SetHistory(record) => self.snapshots.exports.history = Some(record),
            NodeInput::StreamSnapshots => self.snapshots.exports.streams_to_members = true,
            NodeInput::ExportRead { file } => self.snapshots.exports.on_read(turn.now, &file),
            NodeInput::ExportDone { file } => {
                self.snapshots.exports.on_done(turn.now, &mut log.work, &file);
            }
            NodeInput::DiskCompleted(completion) => self.handle_disk_completion(completion),
            NodeInput::WatchOpen { stream, credentials } => {
                // The hash spreads the progress notifications of the streams over time.
                let jitter = (turn.config.seed ^ stream.0.wrapping_mul(0x9e37_79b9)) % 1000;
                watchers.open(stream, credentials, turn.now, jitter);
            }
            // The host ends the streams of a member that serves no clients.
            NodeInput::WatchRequest { .. } if self.health.is_contradicted => {}
            NodeInput::WatchRequest { stream, body } => {
                watches::handle_watch_request(turn, &mut log.work, state, watchers, stream, &body);
            }
            NodeInput::WatchPreviews { stream } => watchers.enable_previews(stream),
            NodeInput::WatchClose { stream } => watchers.close(stream),
            NodeInput::WatchDrained { stream, count } => watchers.drained(stream, count),
            NodeInput::Fail { reason } => turn.fail(&reason),
            NodeInput::DataLost { reason } => turn.fail_with_data_loss(&reason),
            NodeInput::FreeSpace { bytes } => self.on_free_space(bytes),
            NodeInput::Contradicted(is_contradicted) => self.set_contradicted(is_contradicted),
            NodeInput::CopiesOnWrite => self.health.space.copies_on_write = true,
            NodeInput::FreeWalSpace { bytes } => self.tasks.reclaim.set_free_wal_space(bytes),
            NodeInput::TurnDuration { began, took_ms } => self.tasks.record_turn(began, took_ms),
            NodeInput::Join(request) => {
                let leader = join::Leader::of(turn, &log.raft, state, liveness);
                if let Ok(step) = leader.decide(&request) {
                    join::propose(turn, &mut log.raft, request, step);
                }
            }
            NodeInput::TransferLeadership => {
                self.health.on_shutdown(turn, &mut log.raft, liveness);
            }
        }
    }

    /// Processes the inputs since the last call and returns the work for the host. If there is
    /// none, the host waits for input until [`Node::deadline`].
    pub fn poll_ready(&mut self) -> Option<(NodeOutput, Ticket)> {
        assert!(!self.has_pending_ready, "a second output while one is pending: advance first");

        if !self.turn.is_failed {
            self.take_turn();
        }

        self.turn.out.watch.extend(self.watchers.take_outputs());
        if self.turn.out.is_empty() {
            return None;
        }

        self.has_pending_ready = true;
        let mut ready = std::mem::take(&mut self.turn.out);
        assert!(ready.disk.len() <= 2, "{} batches for two queues", ready.disk.len());

        for message in &mut ready.messages {
            self.state.log_id.stamp(&self.log.raft, message);
            self.state.terms.stamp(message);
        }
        ready.deadline = self.deadline();

        Some((ready, Ticket(())))
    }

    /// Reports that the host has processed an output.
    pub fn advance(&mut self, ticket: Ticket) {
        let Ticket(()) = ticket;
        assert!(self.has_pending_ready, "advance without an output");

        self.has_pending_ready = false;
    }

    /// The order of a turn: calls, proposals, raft and its log, reads, messages, background tasks.
    fn take_turn(&mut self) {
        let applied_before = self.state.applied;

        if self.health.check_space(&self.turn, &self.log, &self.state) {
            self.act_on_health();
            self.health.report_now(&mut self.turn, &self.log, self.state.applied);
        }

        self.tick();

        self.retry_early_calls();
        self.finish_ended_calls();
        self.campaign_if_sole_voter();
        self.failover.campaign(&self.turn, &mut self.log.raft, &self.liveness);
        self.propose();

        self.apply_committed();

        if self.may_run("catch-up") {
            self.catch_up.step(&mut self.turn, &mut self.log, self.state.backend.reader());
        }

        // Completing an append without a write gives raft more to do, so repeat until it is idle.
        loop {
            self.request_read_index();

            let mut made_progress = false;
            while self.log.raft.has_ready() {
                made_progress = true;
                let ready = self.log.raft.ready();
                self.handle_ready(ready);
            }
            made_progress |= self.log.write(&mut self.turn, &mut self.tasks.checkpoints.to_record);

            if !made_progress || self.turn.is_failed {
                break;
            }
        }

        // A failed node may have half-applied an entry, which no client may see. A failed read also
        // ends the turn.
        if !self.turn.is_failed {
            self.release_reads();
        }
        if self.turn.is_failed {
            return;
        }

        self.health.disk.time_writes(&self.turn, &self.log.raft);
        self.outbox.flush_due(&mut self.turn, &self.log.raft, &self.state.members);

        // A host polls until there is no output. Unless something has changed, those polls leave
        // the tasks alone: a task that has more to do says so in the deadline.
        let has_new_input = std::mem::take(&mut self.has_new_input);
        if has_new_input || self.state.applied != applied_before {
            self.run_background_tasks();
        }
        self.state.commit(&self.turn, &mut self.log.work);
        for part in self.log.work.flush_bulk(&mut self.turn) {
            self.complete_bulk_part(part);
        }

        self.assert_index_order();
        self.assert_state_consistent();
    }

    /// Runs the per-tick work, if a tick is due.
    fn tick(&mut self) {
        if !self.liveness.tick(&mut self.turn, &mut self.log.raft, &self.state.members) {
            return;
        }

        self.health.tick(&mut self.turn, &self.log, &self.state);
        self.act_on_health();

        let Node { turn, log, state, liveness, calls, membership, .. } = self;
        let proposals = &mut calls.proposals;
        proposals.expire(turn, &log.raft, liveness, state);
        self.reads.expire(turn);

        if self.health.can_renew_leases() {
            self.leases.expire(turn, &log.raft, state, liveness, proposals);
        }
        state.auth.tick(turn.now);

        membership.check_versions(turn, &log.raft, state, liveness, proposals);
        membership.check_downgrade(turn, &log.raft, state, liveness, proposals);

        self.tasks.compactor.propose(turn, &log.raft, state, proposals);
        self.watchers.tick(turn.now, &state.header());
        calls.transfers.expire(turn);
        log.flush_deferred(turn);
    }

    /// Carries out the decisions of the health model.
    fn act_on_health(&mut self) {
        let Node { turn, log, state, liveness, health, .. } = self;

        if let Some(member) = health.assess(turn, log, state, liveness) {
            let cause = AlarmCause { is_disk_full: true };
            raise_no_space(turn, state, &mut self.calls.proposals, member, cause);
        }
        if let Some(member) = health.alarm_to_disarm(turn, log, state, liveness) {
            disarm_no_space(turn, state, &mut self.calls.proposals, member);
        }

        if let Some(fault) = health.resign_if_unfit(turn, log, liveness) {
            self.failover.on_resigning(turn, fault);
        }
        if health.campaigns_last() {
            failover::campaign_last(turn, &mut log.raft);
        }

        // Only the reads are failed. Writes keep waiting: they may still succeed, and clients
        // cannot retry them.
        if !health.serves_clients(turn) {
            for call_id in self.reads.take_confirmed() {
                turn.reply(call_id, Err(Error::TimeoutWaitAppliedIndex));
            }
        }
    }

    /// Campaigns immediately if this member is the only voter.
    fn campaign_if_sole_voter(&mut self) {
        let Node { log: Log { raft, .. }, state, .. } = self;
        let is_idle = raft.role() == Role::Follower && raft.leader().is_none();
        if !is_idle || raft.committed() != state.applied {
            return;
        }

        let mut voters = state.members.voters();
        let is_first_voter = voters.next().is_some_and(|member| member.node_id() == state.id);
        if is_first_voter && voters.next().is_none() {
            raft.campaign();
        }
    }

    /// Submits queued proposals to raft. They stay queued without a leader, during a leadership
    /// transfer, and while too much is uncommitted.
    fn propose(&mut self) {
        let can_forward = self.can_propose_forwarded();
        let Node { turn, log, state, liveness, calls, membership, leases, .. } = self;
        membership.publish(turn, &log.raft, state, &mut calls.proposals);

        // Raft reports a change of role only later in this turn, but it may already know the new
        // leader, which must not get the revocations that this member has queued.
        if state.lessor.is_primary() && !log.raft.is_leader() {
            sometimes!(
                "a leader is deposed with queued proposals",
                calls.proposals.queued_count() > 0
            );
            leases.on_leadership_lost(turn, state, &mut calls.proposals);
        }

        while can_forward && let Some(message) = calls.forwarded.pop(turn, &log.raft) {
            log.step_peer(turn, message);
        }

        if liveness.can_propose(&log.raft) {
            reused_ids::withdraw_before_regrants(&mut calls.proposals, &log.raft, state.applied);
            calls.proposals.flush(turn, &mut log.raft);
            membership.changes.flush(turn, &mut log.raft);
        }
    }

    fn can_propose_forwarded(&self) -> bool {
        let Node { turn, log, state, liveness, calls, .. } = self;

        calls.forwarded.can_pop(&log.raft)
            && !log.is_apply_backlog_full(turn, state.applied)
            && liveness.can_propose(&log.raft)
    }

    /// Requests a read index if reads are waiting for one.
    ///
    /// After a stall, a read index is requested even without a read. Proposals and lease expiry
    /// wait for it, and in an idle cluster nothing else would request it.
    fn request_read_index(&mut self) {
        let Node { turn, log, liveness, calls, .. } = self;
        let is_needed = liveness.stall_barrier.is_some() || calls.awaiting_token.needs_read_index();
        let must_confirm_leader = is_needed && log.has_leader();

        self.reads.request_read_index(turn, &mut log.raft, must_confirm_leader);
    }

    /// Routes raft's output: leader changes, confirmed reads, entries to write or to apply, and
    /// messages to peers.
    fn handle_ready(&mut self, mut ready: RaftReady) {
        for line in self.log.raft.drain_log() {
            self.turn.emit(NodeEvent::Raft(line));
        }
        if let Some(soft) = ready.soft_state {
            self.on_leader_changed(soft.leader, soft.role);
        }

        for read_state in ready.read_states {
            let context = &read_state.context;
            let round_id = context.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
            let index = read_state.index;

            self.liveness.on_read_index_confirmed(round_id);
            self.calls.awaiting_token.on_read_index_confirmed(&mut self.turn, round_id, index);
            self.reads.confirm_round(context, index);
        }

        // A candidate's vote for itself must be durable before it requests other votes. Otherwise
        // it could win a term, forget that in a crash, and lead the same term again with different
        // entries.
        let is_vote = |message: &mut Message| message.kind == MessageKind::Vote;
        let mut votes: Vec<Message> = ready.messages.extract_if(.., is_vote).collect();
        votes.retain(|message| !self.state.members.is_removed(message.to.0));

        for mut message in ready.messages {
            let Node { turn, log, state, outbox, .. } = self;
            match message.kind {
                MessageKind::StorageAppend => {
                    // The responses of an append are released once it is durable.
                    message.responses.append(&mut votes);
                    outbox.record_append(&message);
                    outbox.acks.filter(log.raft.id(), &mut message.responses);
                    log.work.appends.push_back(message);
                }
                MessageKind::StorageApply => {
                    state.log_id.update(&log.raft);
                    log.work.applies.push_back(message);
                    self.apply_committed();
                }
                MessageKind::Snap => {
                    let to = message.to;
                    state.log_id.stamp(&log.raft, &mut message);

                    // With a copy of a contradicted store, the wrong data would have a majority.
                    let is_queued = !self.health.is_contradicted
                        && !self.health.followers.lacks_space(to)
                        && self.snapshots.exports.enqueue_for_member(turn.now, message);
                    if !is_queued {
                        let is_sent = false;
                        log.raft.report_snapshot(to, is_sent);
                    }
                }
                _ if state.members.is_removed(message.to.0) => {}
                MessageKind::Prop => {
                    bind_to_term(&mut message, &log.raft);
                    outbox.send(turn, &log.raft, message);
                }
                MessageKind::HeartbeatResp => {
                    self.health.report(turn, log, state.applied).write_to(&mut message);
                    outbox.send(turn, &log.raft, message);
                }
                _ => outbox.send(turn, &log.raft, message),
            }
        }

        debug_assert!(votes.is_empty(), "a candidate's term is new, so it must be written");
    }

    /// Handles a change of the leader or of this member's role. Under a new leader, the pending
    /// ReadIndex round either fails, as in etcd, or is retried: `Failover` decides which.
    fn on_leader_changed(&mut self, leader: NodeId, role: Role) {
        let Node { turn, state, calls, .. } = self;
        if role != Role::Leader {
            self.outbox.on_leadership_lost();
            self.leases.on_leadership_lost(turn, state, &mut calls.proposals);
        }

        let has_changed = self.liveness.update_leader(turn, leader, role);
        if !has_changed || leader.is_none() {
            return;
        }

        if self.failover.on_leader_known(turn, leader, self.log.raft.term()) {
            for call_id in self.reads.abort_round() {
                turn.reply(call_id, Err(Error::LeaderChanged));
            }
        } else {
            self.reads.retry_now();
        }

        calls.transfers.leader_changed(turn, leader);
    }

    /// Shows a peer's message to the subsystems that track peers, and steps raft with it. The
    /// message may instead be dropped or, if it is a proposal, queued.
    fn handle_peer_message(&mut self, mut message: Message) {
        let Node { turn, log, state, liveness, .. } = self;
        state.log_id.update(&log.raft);
        if let Err(reason) = self.peer_filter.check(turn, &log.raft, state, &message) {
            if reason == DropReason::OtherLog
                && let Some(request) = term_of_vote_request(&log.raft, &message)
            {
                log.step_peer(turn, request);
            }
            return;
        }

        if stop_if_terms_conflict(turn, state, &message) {
            return;
        }

        // The `vote` field holds the stamp of the sender's log, which raft must not see.
        let kind = message.kind;
        let stamp = std::mem::take(&mut message.vote);

        // Any message from a known peer shows that it is alive, even if the host reports no
        // connection to it.
        if liveness.peers.contains_key(&message.from)
            || state.members.member(message.from.0).is_some()
        {
            let peer = liveness.peers.entry(message.from).or_default();
            peer.is_lost = false;
            peer.heard_at = Some(turn.now);
        }

        self.failover.observe(turn, &mut log.raft, &message);
        let is_out_of_space = self.health.observe(turn, &message);
        self.outbox.observe(turn.now, &message);
        self.catch_up.observe(&log.raft, &message);
        turn.journal.observe(turn.now, turn.config.election_ms(), log.raft.last_index(), &message);

        if self.catch_up.is_outdated_ack(&log.raft, &message) {
            sometimes!("an ack from before a snapshot arrives after its delivery");
            return;
        }

        let is_backlog_full = log.is_apply_backlog_full(turn, state.applied);
        if message.kind == MessageKind::App && !message.entries.is_empty() && is_backlog_full {
            // Dropping is safe: the leader pauses and probes again, as after a lost message.
            turn.log_drop(DropReason::ApplyBacklog, &message);
            return;
        }

        // A proposal that raft cannot take now is queued, because no member would retransmit it.
        let must_wait = || {
            is_backlog_full || !liveness.can_propose(&log.raft) || !can_append(&log.raft, &message)
        };
        if message.kind == MessageKind::Prop && must_wait() {
            self.calls.forwarded.enqueue(turn, message);
            return;
        }

        self.outbox.acks.observe(&log.raft, &message);
        log.step_peer(turn, message);

        // Check the stamp again: this log's ID may have become known only with this message, after
        // the filter ran.
        if state.log_id.update(&log.raft) && state.log_id.conflicts(&log.raft, kind, stamp) {
            sometimes!("a member finds that it has mixed two logs");
            stop_after_mixing_logs(turn, &log.raft);
        } else if is_out_of_space {
            self.act_on_health();
        }
    }

    /// Handles the completion of a disk batch.
    fn handle_disk_completion(&mut self, completion: Completion) {
        let Node { turn, log, state, snapshots, .. } = self;
        match log.handle_completion(turn, completion) {
            None => {}
            Some(WriteOutcome::Log { recorded, appends }) => {
                if let Some(checkpoint) = recorded {
                    log.on_checkpoint_recorded(turn, &checkpoint);
                    let reader = state.backend.reader();
                    snapshots.received.purge(turn, &mut log.work, reader, checkpoint.index);
                }
                snapshots.received.complete_appends(turn, log, appends);
            }
            Some(WriteOutcome::Bulk(parts)) => {
                for part in parts {
                    self.complete_bulk_part(part);
                }
            }
            Some(WriteOutcome::DiskFull { has_freed_spare }) => {
                self.handle_full_disk(has_freed_spare);
            }
            Some(WriteOutcome::NoSpaceForReplacement) => {
                snapshots.on_no_space_for_replacement(turn, &mut log.work);
            }
        }
    }

    /// Frees space after a write has failed for lack of it. The spare WAL segment, the collector's
    /// copy and an export are given up first. The disk only counts as full if a write fails without
    /// them.
    fn handle_full_disk(&mut self, has_freed_spare: bool) {
        let Node { turn, log, state, snapshots, health, tasks, .. } = self;

        // The WAL frees what it can.
        let store = &state.backend.log;
        let has_garbage = store.size_in_use() < store.size_on_disk() / 4 * 3;
        let can_reclaim =
            tasks.reclaim.waiting_count() > 0 || (health.space.is_out() && has_garbage);
        let is_copying = store.is_gc_copying();
        let has_retried = tasks.collector.on_no_space(is_copying);
        let has_freed_wal = can_reclaim && !has_retried && log.release_wal_space(turn, is_copying);
        let has_freed_retained = log.release_retained_segments(turn);
        let has_freed_spare = has_freed_spare || has_freed_wal || has_freed_retained;

        // Next, the garbage collector gives up its copy.
        if collector::give_way(turn, &mut log.work, state, has_freed_spare) {
            sometimes!("the collector gives up its copy on a full disk");
            health.disk.on_no_space_for_copy(turn);
            self.act_on_health();
            return;
        }

        let exports = &mut snapshots.exports;
        let lacked_space = health.disk.lacks_space(turn);
        let is_exporting = exports.is_writing();
        if has_freed_spare {
            health.disk.on_spare_released(turn);
        } else if lacked_space || !is_exporting {
            health.disk.on_no_space(turn);
        }

        // Last, the exports are retried or abandoned.
        if !lacked_space && exports.retry_for_member() {
            // A quorum may need that member, so its export gets the space of the spare WAL segment.
            health.disk.on_no_space_for_copy(turn);
        } else if lacked_space || is_exporting {
            for member in exports.on_no_space(turn, &mut log.work) {
                let is_sent = false;
                log.raft.report_snapshot(member, is_sent);
                health.on_export_failed(turn);
            }
        }

        self.act_on_health();
    }

    /// Tells the owner of a part of a bulk batch that its operations have succeeded.
    fn complete_bulk_part(&mut self, part: BulkPart) {
        let Node { turn, log, state: State { backend, .. }, snapshots, tasks, .. } = self;
        let has_succeeded = true;
        match part {
            BulkPart::Appended(id) => backend.log.mark_written(id),
            BulkPart::Checkpoint { ticket, snapshot } => {
                backend.log.complete_checkpoint(ticket, has_succeeded);
                tasks.checkpoints.on_durable(snapshot);
            }
            BulkPart::Prepared => {
                assert!(log.work.is_preparing_spare, "a spare segment that is not wanted is ready");
                log.work.is_preparing_spare = false;
                log.wal.complete_prepare(has_succeeded);
            }
            BulkPart::Collected(ticket) => {
                backend.log.complete_gc_step(ticket, has_succeeded);
                tasks.collector.on_step_written();
            }
            BulkPart::Removed(file) => snapshots.received.on_removed(&file),
            BulkPart::ExportStep => snapshots.exports.on_step_written(turn),
            BulkPart::ImageStep => tasks.images.on_step_written(),
            BulkPart::Replacement => snapshots.on_replacement_written(&mut log.work),
            BulkPart::Other => {}
        }
    }

    /// Runs one bounded step of each background task, stopping if one fails.
    fn run_background_tasks(&mut self) {
        let database_bytes = self.state.backend.log.size_in_use();
        self.catch_up.update_retention(&self.turn, &mut self.log, database_bytes);
        self.state.commit(&self.turn, &mut self.log.work);

        let steps: [(&str, Step); 7] = [
            ("watch", Self::catch_up_watchers),
            ("hash", |node| node.calls.hashes.step(&mut node.turn, &node.state)),
            ("compaction", Self::compact),
            ("image", |node| node.tasks.images.verify(&mut node.turn, &mut node.state)),
            ("export", |Node { turn, log, state, health, snapshots, tasks, .. }| {
                if snapshots.exports.len() > 0 {
                    let space = tasks.disk_space(turn, state, &health.disk);
                    snapshots.exports.step(turn, log, state, space);
                }
            }),
            ("install", |Node { turn, log, state, snapshots, .. }| {
                snapshots.step_replacement(turn, &mut log.work, &state.backend);
            }),
            ("upkeep", |Node { turn, log, state, catch_up, health, snapshots, tasks, .. }| {
                let disk = &mut health.disk;
                tasks.step(
                    turn,
                    log,
                    state,
                    catch_up,
                    disk,
                    &snapshots.exports,
                    &mut snapshots.received,
                );
            }),
        ];

        for (task, step) in steps {
            if self.may_run(task) {
                step(self);
            }
        }
    }

    /// Whether the named task may run. It may not once the node has failed, or while a simulation
    /// suspends it.
    fn may_run(&self, task: &str) -> bool {
        !self.turn.is_failed && !norn_knobs::is_held(task, self.state.id.0)
    }

    /// Sends history to lagging watchers, and the next parts of large responses, at most once per
    /// turn.
    fn catch_up_watchers(&mut self) {
        let Node { turn, state, watchers, .. } = self;
        let is_due = watchers
            .catch_up_due(turn.now, turn.has_recent_requests())
            .is_some_and(|due| due <= turn.now);
        let has_work = is_due || watchers.has_parts();
        if !has_work || watchers.has_stepped {
            return;
        }
        watchers.has_stepped = true;

        let header = state.header();
        let State { store, backend, .. } = &*state;
        let mut stepped = Ok(false);
        if is_due {
            watchers.begin_catch_up(turn.now);
            stepped = watchers.catch_up(&header, store, backend);
        }

        if let Err(error) = stepped.and_then(|_| watchers.step_backlogs(&header, store, backend)) {
            turn.fail(&error.to_string());
        }
    }

    fn next_compaction_step_at(&self) -> Option<Time> {
        let Node { turn, state, calls, large_reads, watchers, snapshots, tasks, .. } = self;
        let exports = &snapshots.exports;

        tasks.next_compaction_step_at(turn, state, exports, &calls.hashes, large_reads, watchers)
    }

    /// Removes compacted revisions.
    fn compact(&mut self) {
        let Node { turn, state, health, large_reads, watchers, tasks, .. } = self;
        tasks.limit_wait_for_readers(turn, state, &health.disk, large_reads, watchers);

        if self.next_compaction_step_at().is_some_and(|due| due <= self.turn.now) {
            let Node { turn, log, state, tasks, .. } = self;
            tasks.compaction.step(turn, &mut log.work, state);
        }
    }

    /// Time when the node must be stepped again, even without other input.
    pub fn deadline(&self) -> Time {
        let Node { turn, log: log @ Log { raft, work, .. }, state, snapshots, tasks, .. } = self;

        let has_more = (self.watchers.has_parts() && self.may_run("watch"))
            || tasks.images.can_verify(state)
            || tasks.log_memory.has_more_to_trim(log);

        // After a page cache miss, background work waits a millisecond. The host starts a turn
        // sooner if the prefetch completes.
        let retry_at = turn.now + u64::from(state.backend.log.has_missed());

        let background = [
            (has_more && !turn.is_failed).then_some(turn.now),
            self.watchers
                .catch_up_due(turn.now, turn.has_recent_requests())
                .filter(|_| self.may_run("watch")),
            self.next_compaction_step_at().filter(|_| self.may_run("compaction")),
            self.calls.hashes.due(turn).filter(|_| self.may_run("hash")),
            (snapshots.exports.due(turn, state, tasks.is_reclaiming(state)))
                .filter(|_| self.may_run("export")),
            snapshots.replacement_due(turn, work).filter(|_| self.may_run("install")),
            tasks.images.due(turn, work),
            tasks.checkpoints.saving_due(turn, work),
            tasks.collector_due(turn, work, state, &snapshots.exports),
        ];
        let background = background.into_iter().flatten().min().map(|due| due.max(retry_at));

        // Work for clients and peers does not wait for a prefetch.
        let can_propose = self.calls.proposals.can_flush(raft) && self.liveness.can_propose(raft);
        let can_forward = self.can_propose_forwarded();

        let due = [
            background,
            (can_propose && !turn.is_failed).then_some(turn.now),
            (can_forward && !turn.is_failed).then_some(turn.now),
            self.calls.prefetch.due(turn.now),
            self.outbox.due(turn, raft),
            self.catch_up.due(turn, raft).filter(|_| self.may_run("catch-up")),
            self.failover.due(turn),
        ];
        due.into_iter().flatten().fold(self.liveness.next_tick, Time::min)
    }

    /// Asserts the order of the log's indexes, from compacted to committed. Release builds check it
    /// too: a server that continued after a violation could acknowledge writes that are lost.
    fn assert_index_order(&self) {
        let compacted_index = self.log.raft.storage().first_index().prev();
        let applied = self.state.applied;
        let committed = self.log.raft.committed();
        let raft_applied = self.log.raft.applied();
        let last = self.log.raft.last_index();
        let durable = Index(self.log.work.durable_commit());
        let checkpoint = self.tasks.checkpoints.index();
        let is_installing = self.log.work.install.is_some();

        assert!(
            compacted_index <= applied || is_installing,
            "forgot entry {compacted_index}, and applied only {applied}"
        );
        assert!(checkpoint <= applied, "checkpoint of {checkpoint}, and applied only {applied}");
        assert!(applied <= committed, "applied entry {applied} of {committed} committed ones");
        assert!(
            raft_applied <= applied,
            "raft's applied index {raft_applied} is ahead of the state's {applied}"
        );
        assert!(committed <= last, "committed entry {committed} of {last}");
        assert!(durable <= committed, "recorded {durable} of {committed} committed entries");
    }

    /// Asserts that the state is consistent between turns, when other threads read it.
    fn assert_state_consistent(&self) {
        let State { applied, backend, store, lessor, members, .. } = &self.state;
        let saved = backend.log.applied_index();
        let last = backend.log.last_main();

        assert!(saved == applied.0, "the revision log has entry {saved}, and {applied} is applied");

        let current = store.current();
        assert!(last <= current, "the revision log has revision {last}, the index {current}");

        let raft = &self.log.raft;
        let leads = raft.is_leader();
        assert!(leads || !lessor.is_primary(), "a former leader still runs lease timers");

        // Compare the voters only when all committed entries are applied: raft knows the members of
        // a snapshot, and the initial members, before they are applied.
        if *applied == raft.committed() {
            let voters = &raft.membership().voters.incoming;
            let applied_voters = members.voters().map(Member::node_id);
            let are_equal = applied_voters.eq(voters.iter().copied());
            assert!(are_equal, "{voters:?} vote in raft, and not in {members:?}");
        }
    }
}
