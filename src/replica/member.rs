//! One member of a group that keeps a [`Service`](crate::Service), without any I/O. `norn-service`
//! runs it on sockets and files, and `norn-service-sim` in a simulation.
//!
//! A write goes to the leader, which adds the time and proposes it in a batch. The member that has
//! the client responds when it applies that batch itself.

mod batch;
mod changes;
mod checkpoints;
mod client_session;
mod clock;
mod digests;
mod dispatch;
mod drafts;
mod events;
mod expiry;
pub mod greetings;
mod identity;
mod io;
mod job;
mod leading;
mod outgoing;
mod pending;
mod protocol;
mod replicated;
mod reports;
mod rollback;
mod roster;
mod saved;
mod serving;
mod sessions;
mod subscribers;
mod verdicts;

use std::time::Duration;

use norn_raft::{Index, MessageKind, NodeId, RawNode, Role, Term};
use norn_storage::{Disk, DiskRead};

pub use self::batch::Batch;
use self::changes::Changes;
use self::checkpoints::Checkpoints;
pub use self::client_session::ClientSession;
use self::clock::GroupClock;
use self::digests::Results;
pub use self::drafts::JobDisk;
use self::expiry::Expiry;
pub use self::identity::Identity;
pub use self::io::{Input, Output, Stop};
pub use self::job::{FinishedJob, Job};
use self::leading::Leading;
use self::outgoing::Outgoing;
use self::pending::{Ordered, Pending, TIMEOUT_TICKS};
use self::protocol::Read;
pub use self::protocol::{
    Change, Group, LARGE_BYTES, MemberStatus, Peer, PeerMessage, REQUEST_BYTES_MAX,
    RESPONSE_BYTES_MAX, Refusal, Reply, Request, Response, Seen, SnapshotId, Status, Write,
    WriteId,
};
use self::replicated::{NO_VERSION, Replicated, Summary};
use self::roster::Roster;
pub use self::saved::{BACKUP_HEADER, Saved, check_backup};
use self::serving::Stopping;
pub use self::sessions::{Value, WriteResult};
use self::subscribers::Subscribers;
pub use crate::encoding::{DecodeError, EncodeError, Out, Pieces, decode_value, encode_value};
use crate::error::Error;
use crate::options::Options;
use crate::recovery;
use crate::replica::{Replica, is_command};
pub use crate::service::program::{Encoded, Format, Program, State, Version, downcast};

/// Ticks between two probes of a member that is no voter, and so never asks for votes.
const PROBE_TICKS: u64 = 20;
/// Ticks without a message from the leader after which it counts as gone: the longest election
/// timeout.
const LEADER_SILENCE_TICKS: u64 = 20;
/// The time for which a silent client keeps its results. It outlasts the default timeout of a call.
const RETENTION: Duration = Duration::from_secs(20);

/// The parameters of one start.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The time between two ticks. An election timeout is 10 to 20 of them.
    pub heartbeat: Duration,
    /// The number of clients whose results are remembered.
    pub clients_max: usize,
    /// The ticks for which a silent client keeps its results.
    pub retention_ticks: u64,
    /// The entries after which a snapshot is due, however large the state is.
    pub snapshot_entries: Option<u64>,
    /// The ID and the initial voters are taken from the disk.
    pub replica: Options,
}

impl Settings {
    /// `seed` is a random number that is new at every start.
    pub fn new(seed: u64, heartbeat: Duration) -> Settings {
        let replica = Options::new(NodeId::NONE, Vec::new(), seed);

        // With a long heartbeat, a few attempts take longer than that time.
        let retention_ticks = (RETENTION.div_duration_f64(heartbeat) as u64).max(8 * TIMEOUT_TICKS);

        Settings {
            heartbeat,
            clients_max: 65_536,
            retention_ticks,
            snapshot_entries: None,
            replica,
        }
    }
}

/// A host calls [`Member::turn`] and then [`Member::take_job`], whenever there is an input, the
/// disk has completed a write, or the [deadline](Member::deadline) has come.
pub struct Member<T> {
    replica: Replica<Replicated>,
    program: Program,
    identity: Identity,
    settings: Settings,
    roster: Roster,
    summary: Summary,
    /// A copy of the state's unverified results.
    unverified: Results,
    /// The position of the snapshot from which the state was restored, if that has a digest.
    restored_position: u64,
    checkpoints: Checkpoints,
    clock: GroupClock,
    /// What the leader of a term has announced since the last poll.
    announced_time: Option<(Term, Duration)>,
    tick: u64,
    next_tick_at: Duration,
    /// The commit index at the last tick.
    committed_at_tick: Index,
    /// The last tick in which this member has told its leader that it has requests.
    asked_for_commits_at: Option<u64>,
    /// The term and the leader to which the pending requests were sent.
    leadership: (Term, NodeId),
    /// The last tick with a message from that leader.
    heard_leader_at: u64,
    /// Present while this member leads.
    changes: Option<Changes>,
    leading: Option<Leading>,
    subscribers: Subscribers,
    expiry: Expiry,
    is_disk_stalled: bool,
    /// The tick until which the members are known to differ without a verdict.
    disputed_until: u64,
    /// When the running job has begun, unless it applies commands, as the other members do too.
    own_job_since: Option<u64>,
    /// The voters to which this member has handed over during that job. They may be busy too, and
    /// would then hand the leadership back and forth.
    tried_successors: Vec<NodeId>,
    /// The last tick in which bytes of a large message have moved.
    moved_at: u64,
    /// Commands and queries take turns at the state, so that neither starves.
    have_queries_priority: bool,
    stopping: Option<Stopping>,
    pending: Pending<T>,
    outgoing: Outgoing,
    outputs: Vec<Output<T>>,
}

/// Refuses a disk on which [`Member::create`] would fail.
///
/// # Errors
/// The disk has a member's files.
pub fn check_is_empty(disk: &impl DiskRead) -> Result<(), Error> {
    if Identity::exists(disk)? {
        return Err(Error::MemberExists);
    }

    rollback::check(disk)?;
    recovery::check_is_empty(disk)
}

impl<T> Member<T> {
    /// Makes a new member on an empty disk. Its ID must be a new random number.
    ///
    /// # Errors
    /// The disk has a member's files, or fails.
    pub fn create(
        disk: &mut impl Disk,
        program: Program,
        identity: &Identity,
        settings: Settings,
        now: Duration,
    ) -> Result<Self, Error> {
        check_is_empty(disk)?;
        identity.prepare(disk)?;
        recovery::create(disk, &replica_options(identity, &settings))?;

        Member::open(disk, program, settings, now)
    }

    /// `now` is the time of a monotonic clock, here and in [`Member::turn`].
    ///
    /// # Errors
    /// The disk has no member, its files are damaged, or the program lacks their version.
    pub fn open(
        disk: &mut impl Disk,
        program: Program,
        settings: Settings,
        now: Duration,
    ) -> Result<Self, Error> {
        let identity = Identity::read(disk)?;
        rollback::check(disk)?;

        let options = replica_options(&identity, &settings);
        let restore = |snapshot: Option<&mut Pieces>| match snapshot {
            Some(snapshot) => Replicated::restore(&program, snapshot),
            None => Ok(Replicated::new(&program)),
        };

        let replica = match Replica::open_with(disk, &options, restore, Replicated::on_change) {
            Err(Error::NoMember) => return Err(Error::MissingLog),
            opened => opened?,
        };
        check_version_of_log(replica.raft(), &program)?;
        Identity::complete(disk)?;

        let state = replica.state();
        let summary = state.summary();
        let snapshot_index = replica.raft().storage().own_snapshot().index;

        Ok(Member {
            roster: Roster::new(&identity.group, replica.raft(), &state.records),
            summary,
            unverified: state.history.unverified.clone(),
            restored_position: state.origin.map_or(0, |origin| origin.position),
            checkpoints: Checkpoints::new(snapshot_index, summary.position, state.origin, 0),
            clock: GroupClock::new(summary.time, now),
            announced_time: None,
            tick: 0,
            next_tick_at: now + settings.heartbeat,
            committed_at_tick: replica.raft().committed(),
            asked_for_commits_at: None,
            leadership: (replica.raft().term(), NodeId::NONE),
            heard_leader_at: 0,
            changes: None,
            leading: None,
            subscribers: Subscribers::default(),
            expiry: Expiry::new(settings.retention_ticks),
            is_disk_stalled: false,
            disputed_until: 0,
            own_job_since: None,
            tried_successors: Vec::new(),
            moved_at: 0,
            have_queries_priority: false,
            stopping: None,
            pending: Pending::new(),
            outgoing: Outgoing::default(),
            outputs: Vec::new(),
            replica,
            program,
            identity,
            settings,
        })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn raft(&self) -> &RawNode {
        self.replica.raft()
    }

    /// The service, and the number of batches that it has applied. `None` during a job.
    pub fn service(&self) -> Option<(&dyn State, u64)> {
        let state = self.replica.has_state().then(|| self.replica.state())?;

        Some((&*state.service, state.records.position))
    }

    /// The number of batches that the member has applied.
    pub fn position(&self) -> u64 {
        self.summary.position
    }

    pub fn address_of(&self, id: NodeId) -> Option<&str> {
        self.roster.address_of(id)
    }

    pub fn status(&self) -> Status {
        let raft = self.raft();

        let followers = raft.progress().filter(|(id, _)| raft.is_leader() && *id != raft.id());
        let lags = followers.filter_map(|(id, progress)| {
            let lag = raft.committed().0.saturating_sub(progress.matched.0);
            Some((self.address_of(id)?.to_owned(), lag))
        });

        let programs = self.roster.members.iter().filter_map(|member| {
            let version = match NodeId(member.id) {
                id if id == raft.id() => self.program.newest().number,
                id => *self.leading.as_ref()?.reports.get(id)?.versions.last()?,
            };
            Some((member.address.clone(), version))
        });

        Status {
            version: self.version(),
            programs: programs.collect(),
            committed: raft.committed().0,
            lags: lags.collect(),
            log_bytes: self.log_bytes(),
            snapshot_bytes: self.replica.snapshot_bytes(),
            address: self.identity.member.address.clone(),
            is_voter: self.is_voter(),
            leader: self.address_of(self.leader()).map(str::to_owned),
            term: raft.term().0,
            applied: raft.applied().0,
            members: self.roster.members.clone(),
        }
    }

    /// A learner never campaigns, so Raft would name its last leader for ever.
    fn leader(&self) -> NodeId {
        let is_silent = self.tick >= self.heard_leader_at + LEADER_SILENCE_TICKS;

        if is_silent && !self.is_voter() { NodeId::NONE } else { self.raft().leader() }
    }

    fn version(&self) -> u32 {
        match self.summary.version {
            NO_VERSION => self.program.newest().number,
            version => version,
        }
    }

    fn log_bytes(&self) -> u64 {
        let storage = self.raft().storage();

        storage.payload_bytes(storage.own_snapshot().index, storage.last_index())
    }

    /// Whether anybody waits for this member to apply a commit. A request to stop does.
    fn has_requests(&self) -> bool {
        !self.pending.is_empty() || self.stopping.is_some()
    }

    fn is_voter(&self) -> bool {
        self.roster.member(self.identity.member.id).is_some_and(|own| own.is_voter)
    }

    /// The time after which the member refuses a request that makes no progress.
    pub fn request_timeout(&self) -> Duration {
        self.settings.heartbeat * TIMEOUT_TICKS as u32
    }

    /// The time by which [`Member::turn`] must be called again.
    pub fn deadline(&self) -> Duration {
        self.next_tick_at
    }

    /// Handles inputs, and does the work that they, time and the disk's completions have caused.
    /// The inputs of one turn share one entry of the log, and one message for each follower.
    ///
    /// # Errors
    /// The member must stop: its disk has failed, it was removed, or it has lost entries.
    pub fn turn(
        &mut self,
        inputs: impl IntoIterator<Item = Input<T>>,
        disk: &mut impl Disk,
        now: Duration,
    ) -> Result<Vec<Output<T>>, Error> {
        for input in inputs {
            match input {
                Input::Request(token, request) => self.request(token, request, disk)?,
                Input::Message(from, message) => {
                    self.receive(&from, message).or_else(|error| rollback::record(disk, error))?;
                }
                Input::OtherGroup(address) => self.on_other_group(address),
                Input::Transfer => self.moved_at = self.tick,
                Input::Finished(finished) => self.finish_job(*finished, now)?,
                Input::Stop => self.begin_stop(),
            }
        }

        self.poll(disk, now)?;
        self.stop_if_due();

        Ok(std::mem::take(&mut self.outputs))
    }

    fn request(&mut self, token: T, request: Request, disk: &impl DiskRead) -> Result<(), Error> {
        if let Err(refusal) = self.check(&request) {
            self.respond(token, Err(refusal));
            return Ok(());
        }

        let read = |query, seen| Ordered::Read(Read { query, seen });

        match request {
            Request::Status => self.respond(token, Ok(Reply::Status(self.status().into()))),
            Request::Query(query) => self.pending.add_read(token, read(query, None), self.tick),
            Request::Wait(query, seen) => {
                self.pending.add_read(token, read(query, Some(seen)), self.tick);
            }
            Request::Members => self.pending.add_read(token, Ordered::Members, self.tick),
            Request::Snapshot => self.pending.add_read(token, Ordered::Snapshot, self.tick),
            Request::ReadSnapshot(id, offset) => {
                let result = self.read_snapshot(disk, id, offset)?;
                self.respond(token, result);
            }
            Request::Write(write) => {
                self.outgoing.push(write.clone());

                if let Some(earlier) = self.pending.add_write(token, write, self.tick) {
                    self.respond(earlier, Err(Refusal::Unavailable));
                }
            }
            Request::Change(change) => {
                self.send_change(change.clone());
                self.pending.add_change(token, change, self.tick);
            }
        }
        Ok(())
    }

    fn check(&self, request: &Request) -> Result<(), Refusal> {
        if let Request::Status = request {
            return Ok(());
        }
        self.pending.check_room()?;
        let is_disputed = self.tick < self.disputed_until;

        match request {
            _ if self.is_held_up_by_disk() => Err(Refusal::DiskStalled),
            Request::Write(_) | Request::Query(_) | Request::Wait(..) if is_disputed => {
                Err(Refusal::Disputed)
            }
            Request::Snapshot if is_disputed => {
                Err(Refusal::Unsavable(Refusal::Disputed.to_string()))
            }
            Request::Write(Write { command: bytes, .. })
            | Request::Query(bytes)
            | Request::Wait(bytes, _)
                if bytes.len() > REQUEST_BYTES_MAX =>
            {
                Err(Refusal::RequestTooLarge)
            }
            Request::Wait(..) => self.pending.check_room_for_wait(),
            _ => Ok(()),
        }
    }

    fn receive(&mut self, from: &Peer, message: PeerMessage) -> Result<(), Error> {
        self.roster.note_sender(from);

        match message {
            PeerMessage::Removed => return Err(Error::Removed),
            PeerMessage::ChangeResult(change, result) => self.finish_change(&change, &result),
            _ if self.roster.removed.contains(&from.id) => {
                self.outputs.push(Output::Send(from.id, PeerMessage::Removed));
            }
            PeerMessage::Raft(message) => {
                if let Some(changes) = &mut self.changes
                    && matches!(message.kind, MessageKind::AppResp | MessageKind::HeartbeatResp)
                {
                    changes.on_response(from.id, self.tick);
                }
                self.replica.step(message)?;

                if from.id == self.raft().leader() {
                    self.heard_leader_at = self.tick;
                }
            }
            PeerMessage::Forward(writes) if self.changes.is_some() => {
                writes.into_iter().for_each(|write| self.outgoing.push(write));
            }
            PeerMessage::Change(change) => {
                if let Some(changes) = &mut self.changes {
                    changes.request(from.id, change, self.tick);
                }
            }
            PeerMessage::Poll(poll) => self.on_poll(from.id, poll),
            PeerMessage::Report(report) => self.on_report(from.id, *report),
            PeerMessage::HasRequests => {
                self.subscribers.add(self.replica.raft_mut(), from.id, self.tick);
            }
            PeerMessage::Forward(_) | PeerMessage::Probe => {}
        }
        Ok(())
    }

    fn poll(&mut self, disk: &mut impl Disk, now: Duration) -> Result<(), Error> {
        // After a pause, one tick follows. Many would start an election before any message is read.
        if now >= self.next_tick_at {
            self.next_tick_at = now + self.settings.heartbeat;
            self.on_tick();
            self.poll_members(now);
        }

        // An earlier leader's count may be ahead of the time that the log has by now.
        if let Some((term, time)) = self.announced_time.take()
            && term == self.raft().term()
        {
            self.clock.advance_to(time, now);
        }

        loop {
            self.send_requests(now);

            let mut events = Vec::new();
            self.replica.poll_without_jobs(disk, &mut events)?;
            self.handle_events(events, now)?;
            self.watch_snapshot()?;

            // What was applied may allow further proposals.
            self.send_requests(now);
            if !self.raft().has_ready() {
                break;
            }
        }

        if self.changes.is_some() && self.replica.has_state() {
            let records = &self.replica.state().records;
            self.expiry.check(&records.sessions, records.position, self.tick);
        }
        Ok(())
    }

    fn on_tick(&mut self) {
        self.tick += 1;
        self.replica.tick();
        self.committed_at_tick = self.raft().committed();
        self.subscribers.expire(self.replica.raft_mut(), self.tick);

        if let Some(changes) = &mut self.changes {
            changes.on_tick(self.replica.raft());
        }
        self.watch_disk();
        self.watch_job();

        for (token, refusal) in self.pending.take_expired(self.tick, self.moved_at) {
            self.respond(token, Err(refusal));
        }

        // Another member may know of changes that this one does not get.
        let is_cut_off = self.leader().is_none() || self.is_held_up_by_disk();
        for token in self.pending.take_ended_waits(self.tick, is_cut_off) {
            self.respond(token, Ok(Reply::Unchanged));
        }

        // A client whose request is refused here sends it again, and then learns of the dispute.
        if is_cut_off || self.tick < self.disputed_until {
            for token in self.pending.take_snapshots(u64::MAX) {
                self.respond(token, Err(Refusal::Unavailable));
            }
        }

        let own_id = self.identity.member.id;
        if !self.is_voter() && self.tick.is_multiple_of(PROBE_TICKS) {
            let others = self.roster.members.iter().map(|member| NodeId(member.id));
            let others = others.filter(|id| *id != own_id);
            self.outputs.extend(others.map(|id| Output::Send(id, PeerMessage::Probe)));
        }
    }

    /// Passes the requests on: to Raft, or to the leader.
    fn send_requests(&mut self, now: Duration) {
        let raft = self.replica.raft_mut();

        // The only voter need not wait for an election timeout.
        if raft.role() == Role::Follower && raft.membership().voters.incoming == [raft.id()] {
            raft.campaign();
        }

        let leadership = (raft.term(), raft.leader());
        let has_new_leader = std::mem::replace(&mut self.leadership, leadership) != leadership;
        if has_new_leader {
            self.on_leader_changed();
        }

        let (_, leader) = leadership;
        if leader.is_none() {
            return;
        }

        if let Some(round) = self.pending.begin_round(has_new_leader) {
            self.replica.read(round);
        }

        if self.changes.is_some() {
            self.begin_leading_if_due();
            self.propose(now);
            self.decide_changes();
            return;
        }

        if self.has_requests() && self.asked_for_commits_at.replace(self.tick) != Some(self.tick) {
            self.outputs.push(Output::Send(leader, PeerMessage::HasRequests));
        }

        while let Some(writes) = self.outgoing.take_batch() {
            self.outputs.push(Output::Send(leader, PeerMessage::Forward(writes)));
        }
    }

    /// The old leader may have lost the requests, so all are sent again.
    fn on_leader_changed(&mut self) {
        let raft = self.replica.raft();
        self.changes = raft.is_leader().then(|| Changes::new(raft, self.tick));
        self.leading = None;
        self.asked_for_commits_at = None;
        self.checkpoints.has_turn = false;
        self.expiry = Expiry::new(self.settings.retention_ticks);

        self.outputs.push(Output::LeaderChanged);

        self.outgoing = Outgoing::default();
        self.pending.writes().for_each(|write| self.outgoing.push(write.clone()));

        for change in self.pending.changes().cloned().collect::<Vec<_>>() {
            self.send_change(change);
        }
    }

    fn send_change(&mut self, change: Change) {
        let (_, leader) = self.leadership;

        if let Some(changes) = &mut self.changes {
            changes.request(leader, change, self.tick);
        } else if !leader.is_none() {
            self.outputs.push(Output::Send(leader, PeerMessage::Change(change)));
        }
    }

    fn decide_changes(&mut self) {
        let Some(changes) = &mut self.changes else { return };

        for (to, change, result) in changes.poll(self.replica.raft_mut(), &self.roster, self.tick) {
            if to == self.identity.member.id {
                self.finish_change(&change, &result);
            } else {
                self.outputs.push(Output::Send(to, PeerMessage::ChangeResult(change, result)));
            }
        }
    }

    fn finish_change(&mut self, change: &Change, result: &Result<(), Refusal>) {
        for token in self.pending.take_change(change) {
            let result = result.clone().map(|()| Reply::Changed(self.identity.group.clone()));
            self.respond(token, result);
        }
    }

    fn respond(&mut self, token: T, result: Result<Reply, Refusal>) {
        self.outputs.push(Output::Respond(token, Response { position: self.position(), result }));
    }
}

/// Refuses a log with a committed upgrade that the program lacks, before the member takes any part.
fn check_version_of_log(raft: &RawNode, program: &Program) -> Result<(), Error> {
    let committed = (raft.first_index().0..=raft.committed().0).rev();
    let mut entries = committed.filter_map(|index| raft.entry(Index(index)));
    let Some(last) = entries.find(|entry| is_command(entry)) else { return Ok(()) };

    let batch = Batch::decode(&last.data).map_err(Error::UnknownCommand)?;
    program.version(batch.version).map(drop)
}

fn replica_options(identity: &Identity, settings: &Settings) -> Options {
    Options {
        id: identity.member.id,
        initial_voters: vec![identity.group.first_member.id],
        ..settings.replica.clone()
    }
}
