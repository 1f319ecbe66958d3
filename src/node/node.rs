//! The node: all subsystems of a server, and the order in which a turn runs them.
//!
//! Only this module knows all subsystems. Each owns its fields, borrows what it needs from the
//! others, and adds its output to the [`Turn`].

mod applying;
mod between_turns;
mod calling;
mod ending;
mod installing;

pub use between_turns::ShortRange;

use norn_raft::{Index, Message, MessageKind, NodeId, Ready as RaftReady, Role};
use norn_storage::Completion;

use crate::calls::{Calls, watches};
use crate::contact::{Contact, wants_vouchers};
use crate::input::{Input, NodeEvent, Ready};
use crate::leases::calls::Leases;
use crate::log::Log;
use crate::log::writes::{BulkPart, Done};
use crate::members::Member;
use crate::membership::Membership;
use crate::outbox::Mail;
use crate::reads::Reads;
use crate::reads::long::LongRanges;
use crate::snapshot::{Snapshots, export};
use crate::stall::Stall;
use crate::state::State;
use crate::turn::Turn;
use crate::upkeep::Upkeep;
use crate::watch::watchers::Watchers;
use crate::{Error, Reader, Time};

/// A whole server as one state machine. See the crate documentation for the calling order.
pub struct Node<R> {
    pub(crate) turn: Turn,
    pub(crate) log: Log,
    pub(crate) state: State<R>,
    pub(crate) contact: Contact,
    pub(crate) stall: Stall,
    pub(crate) calls: Calls,
    pub(crate) leases: Leases,
    pub(crate) reads: Reads,
    pub(crate) long_ranges: LongRanges,
    pub(crate) watchers: Watchers,
    pub(crate) membership: Membership,
    pub(crate) mail: Mail,
    pub(crate) snapshots: Snapshots<R>,
    pub(crate) upkeep: Upkeep,
    /// Whether the host holds a Ready that it has not finished processing.
    pub(crate) is_out: bool,
}

/// Proof that a [`Ready`] was taken. The host returns it after processing the Ready.
#[must_use]
#[derive(Debug)]
pub struct Ticket(());

impl<R: Reader> Node<R> {
    /// Handles one input. Time must not go backwards.
    pub fn step(&mut self, now: Time, input: Input) {
        assert!(!self.is_out, "an input while a Ready is pending: advance first");
        if self.turn.is_failed {
            return;
        }
        self.turn.arrived(now, &input);
        let Node { turn, log, state, contact, watchers, .. } = self;
        match input {
            Input::Wake => {
                self.mail.turn_begins();
                self.long_ranges.look();
            }
            Input::Call { token, method, body, by } => self.call(token, method, body, by),
            Input::Forget { token } => self.forget(token),
            Input::Overdue { token } => self.calls.ended.push((token, true)),
            Input::Peer(message) => self.peer_message(message),
            Input::Vouched { by } => drop(contact.vouchers.insert(NodeId(by))),
            Input::Disowned { reason } => {
                if wants_vouchers(turn, &log.raft) {
                    turn.fail(&reason);
                }
            }
            Input::Unreachable { id } => {
                self.mail.forget(NodeId(id));
                log.raft.report_unreachable(NodeId(id));
            }
            Input::PeerActive { id, active } => {
                contact.peer_active(turn.now, NodeId(id), active);
                if active {
                    contact.advance_ticks(turn, &mut log.raft, 2);
                }
            }
            Input::PeerVersion { id, version } => {
                contact.peers.entry(NodeId(id)).or_default().version = version;
            }
            Input::SnapshotSent { to, ok } => {
                self.upkeep.log_memory.snapshot_sent(turn.now, ok, state.backend.log.size_in_use());
                log.raft.report_snapshot(NodeId(to), ok);
            }
            Input::SnapshotReceived { message, file } => {
                self.snapshots.received.take(turn, log, &state.members, message, file);
            }
            Input::ExportDone { file } => export::remove(&mut log.work, &file),
            Input::Disk(completion) => self.disk_done(completion),
            Input::WatchOpen { stream, by } => {
                let jitter = (turn.config.seed ^ stream.0.wrapping_mul(0x9e37_79b9)) % 1000;
                watchers.open(stream, by, turn.now, jitter);
            }
            Input::WatchRequest { stream, body } => {
                watches::request(turn, &mut log.work, state, watchers, stream, &body);
            }
            Input::WatchClose { stream } => watchers.close(stream),
            Input::WatchDrained { stream, count } => watchers.drained(stream, count),
            Input::ReadFailed { reason } => turn.fail(&reason),
            Input::TransferLeadership => {
                contact.hand_over(turn, &mut log.raft, &state.members);
            }
        }
    }

    /// Processes the inputs since the last call and returns the work for the host. If there is
    /// none, the host waits for input until [`Node::deadline`].
    pub fn ready(&mut self) -> Option<(Ready, Ticket)> {
        assert!(!self.is_out, "a second Ready while one is pending: advance first");
        if !self.turn.is_failed {
            self.take_turn();
        }
        self.turn.out.watch.extend(self.watchers.take_out());
        if self.turn.out.is_empty() {
            return None;
        }
        self.is_out = true;
        let mut ready = std::mem::take(&mut self.turn.out);
        assert!(ready.disk.len() <= 2, "{} batches for two queues", ready.disk.len());
        ready.deadline = self.deadline();
        Some((ready, Ticket(())))
    }

    /// Reports that the host has processed a Ready.
    pub fn advance(&mut self, ticket: Ticket) {
        let Ticket(()) = ticket;
        assert!(self.is_out, "advance without a Ready");
        self.is_out = false;
    }

    /// The order of a turn: calls, proposals, raft and its log, reads, messages, background tasks.
    fn take_turn(&mut self) {
        self.tick();
        self.take_early();
        self.end_calls();
        self.campaign_alone();
        self.propose();
        self.apply_held();
        loop {
            self.ask_read_index();
            let mut is_quiet = true;
            while self.log.raft.has_ready() {
                is_quiet = false;
                let ready = self.log.raft.ready();
                self.obey_raft(ready);
            }
            is_quiet &= !self.log.write(&mut self.turn, &mut self.upkeep.checkpoints.to_record);
            if is_quiet || self.turn.is_failed {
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
        self.mail.post_what_is_due(&mut self.turn, &self.log.raft, &self.state.members);
        self.background();
        self.state.commit(&self.turn, &mut self.log.work);
        for part in self.log.work.flush_bulk(&mut self.turn) {
            self.part_done(part);
        }
        self.assert_order();
        self.assert_agreement();
    }

    /// Runs the per-tick work, if a tick is due.
    fn tick(&mut self) {
        let Node { turn, log, state, contact, calls, membership, .. } = self;
        let proposals = &mut calls.proposals;
        if !contact.tick(turn, &mut log.raft, &state.members) {
            return;
        }
        proposals.expire(turn, &log.raft, contact, state);
        self.reads.expire(turn);
        self.stall.tick(turn, log, contact, state.applied);
        if !self.stall.delays_renewals() {
            self.leases.expire(turn, &log.raft, state, contact, proposals);
        }
        state.auth.tick(turn.now);
        membership.check_versions(turn, &log.raft, state, contact, proposals);
        membership.check_downgrade(turn, &log.raft, state, contact, proposals);
        self.upkeep.compactor.propose(turn, &log.raft, state, proposals);
        self.watchers.tick(turn.now, &state.header());
        calls.transfers.expire(turn);
        log.write_rest(turn);
    }

    /// Campaigns immediately if this member is the only voter.
    fn campaign_alone(&mut self) {
        let Node { log: Log { raft, .. }, state, .. } = self;
        let is_idle = raft.role() == Role::Follower && raft.leader().is_none();
        if is_idle && raft.committed() == state.applied {
            let mut voters = state.members.voters();
            let is_own = voters.next().is_some_and(|member| member.node_id() == state.id);
            if is_own && voters.next().is_none() {
                raft.campaign();
            }
        }
    }

    /// Submits queued proposals to raft. They stay queued without a leader or during a leadership
    /// transfer.
    fn propose(&mut self) {
        let Node { turn, log, state, contact, calls, membership, .. } = self;
        membership.publish(turn, &log.raft, state, &mut calls.proposals);
        if !calls.forwarded.is_empty()
            && !log.is_swamped(turn, state.applied)
            && contact.takes_proposals(&log.raft)
        {
            for message in calls.forwarded.take(turn) {
                log.step_peer(turn, message);
            }
        }
        if contact.takes_proposals(&log.raft) {
            calls.proposals.hand_over(turn, &mut log.raft);
            membership.changes.hand_over(turn, &mut log.raft);
        }
    }

    /// Requests a read index if reads are waiting for one.
    ///
    /// After a stall, it requests one even without a read, because its proposals wait until the
    /// leader has responded.
    fn ask_read_index(&mut self) {
        let Node { turn, log, contact, calls, membership, .. } = self;
        let holds = calls.proposals.held() > 0
            || !membership.changes.held.is_empty()
            || !calls.forwarded.is_empty();
        let must_hear_leader = contact.doubt.is_some() && log.has_leader() && holds;
        self.reads.ask(turn, &mut log.raft, must_hear_leader);
    }

    fn obey_raft(&mut self, mut ready: RaftReady) {
        for line in self.log.raft.drain_log_without_stale_acks() {
            self.turn.tell(NodeEvent::Raft(line));
        }
        if let Some(soft) = ready.soft_state {
            self.leader_changed(soft.leader, soft.role);
        }
        for state in ready.read_states {
            let id = state.context.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
            self.contact.confirmed(id);
            self.reads.confirmed(&state.context, state.index);
        }
        // A candidate's vote for itself must be durable before it requests other votes. Otherwise
        // it could win a term, forget that in a crash, and lead the same term again with different
        // entries.
        let is_vote = |message: &mut Message| message.kind == MessageKind::Vote;
        let mut votes: Vec<Message> = ready.messages.extract_if(.., is_vote).collect();
        votes.retain(|message| !self.state.members.is_removed(message.to.0));
        for mut message in ready.messages {
            let Node { turn, log, state, mail, .. } = self;
            match message.kind {
                MessageKind::StorageAppend => {
                    message.responses.append(&mut votes);
                    mail.grows(&message);
                    log.work.appends.push_back(message);
                }
                MessageKind::StorageApply => {
                    log.work.applies.push_back(message);
                    self.apply_held();
                }
                MessageKind::Snap => {
                    let to = message.to;
                    if self.snapshots.exports.send(message) {
                        self.upkeep.log_memory.sending += 1;
                    } else {
                        log.raft.report_snapshot(to, false);
                    }
                }
                _ if state.members.is_removed(message.to.0) => {}
                _ => mail.post(turn, &log.raft, message),
            }
        }
        debug_assert!(votes.is_empty(), "a candidate's term is new, so it must be written");
    }

    fn leader_changed(&mut self, leader: NodeId, role: Role) {
        let Node { turn, state, calls, .. } = self;
        if role != Role::Leader {
            self.mail.leader_lost();
            self.leases.leader_lost(turn, state, &mut calls.proposals);
        }
        if !self.contact.leader_changed(turn, leader, role) {
            return;
        }
        if !leader.is_none() {
            for token in self.reads.leader_changed() {
                turn.reply(token, Err(Error::LeaderChanged));
            }
        }
        calls.transfers.leader_changed(turn, leader);
    }

    fn peer_message(&mut self, message: Message) {
        let Node { turn, log, state, contact, .. } = self;
        if state.members.is_removed(message.from.0) {
            return;
        }
        if !contact.vouchers.contains(&message.from) && wants_vouchers(turn, &log.raft) {
            return;
        }
        // The peer may reach this member in ways that do not count as a connection.
        if let Some(peer) = contact.peers.get_mut(&message.from) {
            peer.is_lost = false;
        }
        let is_swamped = log.is_swamped(turn, state.applied);
        if message.kind == MessageKind::App && !message.entries.is_empty() && is_swamped {
            // Drops the message as if it were lost: the leader pauses and probes again.
            return;
        }
        // A proposal must not be dropped, because no member retransmits it.
        let must_wait = is_swamped || !contact.takes_proposals(&log.raft);
        if message.kind == MessageKind::Prop && must_wait {
            return self.calls.forwarded.wait(turn.now, message);
        }
        log.step_peer(turn, message);
    }

    /// Handles the completion of a disk batch.
    fn disk_done(&mut self, completion: Completion) {
        let Node { turn, log, state, contact, calls, snapshots, upkeep, .. } = self;
        match log.done(turn, completion) {
            None => {}
            Some(Done::Log { recorded, appends }) => {
                if let Some(checkpoint) = recorded {
                    log.recorded(turn, &checkpoint);
                    let reader = state.backend.reader();
                    snapshots.received.purge(turn, &mut log.work, reader, checkpoint.index);
                }
                snapshots.received.appended(turn, log, appends);
            }
            Some(Done::Bulk(parts)) => parts.into_iter().for_each(|part| self.part_done(part)),
            Some(Done::DiskFull) => {
                let proposals = &mut calls.proposals;
                upkeep.full_disk.met(turn, &mut log.raft, state, contact, proposals);
            }
            Some(Done::NoRoomForTwo) => snapshots.found_no_room(turn, &mut log.work),
        }
    }

    fn part_done(&mut self, part: BulkPart) {
        let Node { log, state: State { backend, .. }, snapshots, upkeep, .. } = self;
        match part {
            BulkPart::Appended(id) => backend.log.written(id),
            BulkPart::Checkpoint { ticket, snapshot } => {
                backend.log.checkpointed(ticket, true);
                upkeep.checkpoints.written(snapshot);
            }
            BulkPart::Prepared => {
                assert!(log.work.is_preparing_spare, "a spare segment that is not wanted is ready");
                log.work.is_preparing_spare = false;
                log.wal.prepared(true);
            }
            BulkPart::Collected(ticket) => {
                backend.log.collected(ticket, true);
                upkeep.collector.written();
            }
            BulkPart::Removed(file) => snapshots.received.removed(&file),
            BulkPart::ExportStep => snapshots.exports.written(),
            BulkPart::ImageStep => upkeep.images.written(),
            BulkPart::Replacement => snapshots.replacement_written(&mut log.work),
            BulkPart::Other => {}
        }
    }

    /// Runs one bounded step of each background task, stopping if one fails.
    fn background(&mut self) {
        self.state.commit(&self.turn, &mut self.log.work);
        let pieces: [fn(&mut Self); 7] = [
            Self::catch_up,
            |node| node.calls.hashes.step(&mut node.turn, &node.state),
            Self::compact,
            |node| node.upkeep.images.verify(&mut node.turn, &node.state.backend),
            |Node { turn, log, state, snapshots, .. }| {
                snapshots.exports.step(turn, &mut log.work, state);
            },
            |Node { turn, log, state, snapshots, .. }| {
                snapshots.step_replacement(turn, &mut log.work, state.backend.reader());
            },
            |Node { turn, log, state, contact, snapshots, upkeep, .. }| {
                upkeep.step(turn, log, state, contact, &snapshots.exports, &mut snapshots.received);
            },
        ];
        for piece in pieces {
            if !self.turn.is_failed {
                piece(self);
            }
        }
    }

    /// Sends history to lagging watchers.
    fn catch_up(&mut self) {
        let Node { turn, log: Log { work, .. }, state, watchers, .. } = self;
        if watchers.catching_up_count() == 0 && !watchers.has_backlog() {
            work.catch_up_more = false;
            return;
        }
        let State { store, backend, .. } = &*state;
        let stepped = watchers.step_backlogs(store, backend);
        match stepped.and_then(|()| watchers.catch_up(&state.header(), store, backend)) {
            Ok(more) => work.catch_up_more = more || watchers.has_backlog(),
            Err(error) => turn.fail(&error.to_string()),
        }
    }

    fn compaction_due(&self) -> Option<Time> {
        let Node { turn, state, calls, long_ranges, snapshots, upkeep, .. } = self;
        upkeep.compaction_due(turn, state, &snapshots.exports, &calls.hashes, long_ranges)
    }

    /// Removes compacted revisions.
    fn compact(&mut self) {
        if self.compaction_due().is_some_and(|due| due <= self.turn.now) {
            let Node { turn, log, state, upkeep, .. } = self;
            upkeep.compaction.step(turn, &mut log.work, state);
        }
    }

    /// Time when the node must be stepped again, even without other input.
    pub fn deadline(&self) -> Time {
        let Node { turn, log: log @ Log { raft, work, .. }, state, snapshots, upkeep, .. } = self;
        let has_more =
            work.catch_up_more || upkeep.images.can_verify() || upkeep.log_memory.forgets_more(log);
        if has_more && !turn.is_failed {
            return turn.now;
        }
        let due = [
            self.compaction_due(),
            self.calls.hashes.due(turn),
            snapshots.exports.due(turn),
            snapshots.replacement_due(turn, work),
            upkeep.images.due(turn, work),
            upkeep.checkpoints.saving_due(turn, work),
            upkeep.collector_due(turn, work, state, &snapshots.exports),
            self.mail.due(turn, raft),
        ];
        due.into_iter().flatten().fold(self.contact.next_tick, Time::min)
    }

    /// Asserts the order of the log's indexes, from compacted to committed. Release builds check it
    /// too: a server that continued after a violation could acknowledge writes that are lost.
    fn assert_order(&self) {
        let forgotten = self.log.raft.storage().first_index().prev();
        let (applied, committed) = (self.state.applied, self.log.raft.committed());
        let (known, last) = (self.log.raft.applied(), self.log.raft.last_index());
        let durable = Index(self.log.work.durable_commit());
        let checkpoint = self.upkeep.checkpoints.index();
        let is_behind = self.log.work.install.is_some();
        assert!(
            forgotten <= applied || is_behind,
            "forgot entry {forgotten}, and applied only {applied}"
        );
        assert!(checkpoint <= applied, "checkpoint of {checkpoint}, and applied only {applied}");
        assert!(applied <= committed, "applied entry {applied} of {committed} committed ones");
        assert!(known <= applied, "raft's applied index {known} is ahead of the state's {applied}");
        assert!(committed <= last, "committed entry {committed} of {last}");
        assert!(durable <= committed, "recorded {durable} of {committed} committed entries");
    }

    /// Asserts that the state is consistent between turns, when other threads read it.
    fn assert_agreement(&self) {
        let State { applied, backend, store, lessor, members, .. } = &self.state;
        let (saved, last) = (backend.log.applied_index(), backend.log.last_main());
        assert!(saved == applied.0, "the revision log has entry {saved}, and {applied} is applied");
        let current = store.current();
        assert!(last <= current, "the revision log has revision {last}, the index {current}");
        let raft = &self.log.raft;
        let leads = raft.is_leader();
        assert!(leads || !lessor.is_primary(), "a former leader still runs lease timers");
        // Raft knows the members of a snapshot, and the initial members, before they are applied.
        if *applied == raft.committed() {
            let (voters, known) = (&raft.membership().voters.incoming, members.voters());
            let are_equal = known.map(Member::node_id).eq(voters.iter().copied());
            assert!(are_equal, "{voters:?} vote in raft, and not in {members:?}");
        }
    }
}
