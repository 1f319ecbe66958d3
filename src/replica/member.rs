//! One member of a group that keeps a [`Service`], without any I/O. `norn-service` runs it on
//! sockets and files, and `norn-service-sim` in a simulation.
//!
//! A write goes to the leader, which adds the time and proposes it in a batch. The member that has
//! the client responds when it applies that batch itself.

mod changes;
mod client_session;
mod clock;
mod expiry;
pub mod greetings;
mod identity;
mod io;
mod job;
mod outgoing;
mod pending;
mod protocol;
mod replicated;
mod rollback;
mod roster;
mod serving;
mod sessions;

use std::time::Duration;

use bytes::Bytes;
use norn_raft::{Index, MessageKind, NodeId, RawNode, Role, Term};
use norn_storage::{Disk, DiskRead};

use self::changes::Changes;
pub use self::client_session::ClientSession;
use self::clock::GroupClock;
use self::expiry::Expiry;
pub use self::identity::Identity;
pub use self::io::{Input, Output, Stop};
pub use self::job::{FinishedJob, Job};
use self::job::{Outcome, Task};
use self::outgoing::Outgoing;
use self::pending::{Pending, TIMEOUT_TICKS};
pub use self::protocol::{
    Change, Group, LARGE_BYTES, MemberStatus, Peer, PeerMessage, REQUEST_BYTES_MAX,
    RESPONSE_BYTES_MAX, Refusal, Reply, Request, Response, Status, Write, WriteId,
};
use self::replicated::{AppliedBatch, decode_request};
pub use self::replicated::{Batch, Replicated};
use self::roster::Roster;
use crate::error::{Error, RestoreError};
use crate::event::Event;
use crate::options::Options;
use crate::recovery;
use crate::replica::Replica;
use crate::service::Service;
pub use crate::service::{DecodeError, EncodeError, decode_value, encode_value};

/// A leader proposes nothing more while this many bytes are not applied. It is below the limit at
/// which Raft would drop a batch.
const UNAPPLIED_BYTES_MAX: u64 = 32 << 20;
/// Ticks between two probes of a member that is no voter, and so never asks for votes.
const PROBE_TICKS: u64 = 20;
/// Ticks between two announcements of the group's time.
const ANNOUNCEMENT_TICKS: u64 = 5;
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
    /// The ID and the initial voters are taken from the disk.
    pub replica: Options,
}

impl Settings {
    /// `seed` is a random number that is new at every start.
    pub fn new(seed: u64, heartbeat: Duration) -> Settings {
        let replica = Options::new(NodeId::NONE, Vec::new(), seed);

        // With a long heartbeat, a few attempts take longer than that time.
        let retention_ticks = (RETENTION.div_duration_f64(heartbeat) as u64).max(8 * TIMEOUT_TICKS);

        Settings { heartbeat, clients_max: 65_536, retention_ticks, replica }
    }
}

/// A host calls [`Member::turn`] and then [`Member::take_job`], whenever there is an input, the
/// disk has completed a write, or the [deadline](Member::deadline) has come.
pub struct Member<S, T> {
    replica: Replica<Replicated<S>>,
    identity: Identity,
    settings: Settings,
    roster: Roster,
    position: u64,
    clock: GroupClock,
    /// What the leader of a term has announced since the last poll.
    announced_time: Option<(Term, Duration)>,
    tick: u64,
    next_tick_at: Duration,
    /// The term and the leader to which the pending requests were sent.
    leadership: (Term, NodeId),
    /// Present while this member leads.
    changes: Option<Changes>,
    expiry: Expiry,
    is_disk_stalled: bool,
    /// When the running job has begun, unless it applies commands, as the other members do too.
    own_job_since: Option<u64>,
    /// The voters to which this member has handed over during that job. They may be busy too, and
    /// would then hand the leadership back and forth.
    tried_successors: Vec<NodeId>,
    /// The last tick in which bytes of a large message have moved.
    moved_at: u64,
    /// Commands and queries take turns at the state, so that neither starves.
    have_queries_priority: bool,
    /// The index of the newest snapshot that an output has named.
    snapshot_index: Index,
    /// The tick at which the member stops, if no successor leads before.
    stops_at: Option<u64>,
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

impl<S: Service, T> Member<S, T> {
    /// Makes a new member on an empty disk. Its ID must be a new random number.
    ///
    /// # Errors
    /// The disk has a member's files, or fails.
    pub fn create(
        disk: &mut impl Disk,
        identity: &Identity,
        settings: Settings,
        now: Duration,
    ) -> Result<Self, Error> {
        check_is_empty(disk)?;
        identity.prepare(disk)?;
        recovery::create(disk, &replica_options(identity, &settings))?;

        Member::open(disk, settings, now)
    }

    /// `now` is the time of a monotonic clock, here and in [`Member::turn`].
    ///
    /// # Errors
    /// The disk has no member, or its files are damaged.
    pub fn open(disk: &mut impl Disk, settings: Settings, now: Duration) -> Result<Self, Error> {
        let identity = Identity::read(disk)?;
        rollback::check(disk)?;

        let replica =
            match Replica::<Replicated<S>>::open(disk, &replica_options(&identity, &settings)) {
                Err(Error::NoMember) => return Err(Error::MissingLog),
                opened => opened?,
            };
        Identity::complete(disk)?;

        let records = &replica.state().records;

        Ok(Member {
            roster: Roster::new(&identity.group, replica.raft(), records),
            position: records.position,
            clock: GroupClock::new(records.time, now),
            announced_time: None,
            tick: 0,
            next_tick_at: now + settings.heartbeat,
            leadership: (replica.raft().term(), NodeId::NONE),
            changes: None,
            expiry: Expiry::new(settings.retention_ticks),
            is_disk_stalled: false,
            own_job_since: None,
            tried_successors: Vec::new(),
            moved_at: 0,
            have_queries_priority: false,
            snapshot_index: replica.raft().storage().own_snapshot().index,
            stops_at: None,
            pending: Pending::new(),
            outgoing: Outgoing::default(),
            outputs: Vec::new(),
            replica,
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
    pub fn service(&self) -> Option<(&S, u64)> {
        let state = self.replica.has_state().then(|| self.replica.state())?;

        Some((&state.service, state.records.position))
    }

    /// The number of batches that the member has applied.
    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn address_of(&self, id: NodeId) -> Option<&str> {
        self.roster.address_of(id)
    }

    pub fn status(&self) -> Status {
        let raft = self.raft();
        let storage = raft.storage();

        let followers = raft.progress().filter(|(id, _)| raft.is_leader() && *id != raft.id());
        let lags = followers.filter_map(|(id, progress)| {
            let lag = raft.committed().0.saturating_sub(progress.matched.0);
            Some((self.address_of(id)?.to_owned(), lag))
        });

        Status {
            committed: raft.committed().0,
            lags: lags.collect(),
            log_bytes: storage.payload_bytes(storage.own_snapshot().index, storage.last_index()),
            snapshot_bytes: self.replica.snapshot_bytes(),
            address: self.identity.member.address.clone(),
            is_voter: self.is_voter(),
            leader: self.address_of(raft.leader()).map(str::to_owned),
            term: raft.term().0,
            applied: raft.applied().0,
            members: self.roster.members.clone(),
        }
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
        inputs: impl IntoIterator<Item = Input<S, T>>,
        disk: &mut impl Disk,
        now: Duration,
    ) -> Result<Vec<Output<T>>, Error> {
        for input in inputs {
            match input {
                Input::Request(token, request) => self.request(token, request),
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

    fn request(&mut self, token: T, request: Request) {
        if let Err(refusal) = self.check(&request) {
            return self.respond(token, Err(refusal));
        }

        match request {
            Request::Status => self.respond(token, Ok(Reply::Status(self.status()))),
            Request::Query(query) => self.pending.add_read(token, Some(query), self.tick),
            Request::Members => self.pending.add_read(token, None, self.tick),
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
    }

    /// A command that no member can decode would stop them all, so it must not reach the log.
    fn check(&self, request: &Request) -> Result<(), Refusal> {
        if let Request::Status = request {
            return Ok(());
        }
        self.pending.check_room()?;

        match request {
            _ if self.is_held_up_by_disk() => Err(Refusal::DiskStalled),
            Request::Write(Write { command: bytes, .. }) | Request::Query(bytes)
                if bytes.len() > REQUEST_BYTES_MAX =>
            {
                Err(Refusal::RequestTooLarge)
            }
            Request::Write(write) => decode_request::<S::Command>(&write.command).map(drop),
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
            }
            PeerMessage::Forward(writes) if self.changes.is_some() => {
                writes.into_iter().for_each(|write| self.outgoing.push(write));
            }
            PeerMessage::Change(change) => {
                if let Some(changes) = &mut self.changes {
                    changes.request(from.id, change, self.tick);
                }
            }
            PeerMessage::Time(term, time) => self.announced_time = Some((term, time)),
            PeerMessage::Forward(_) | PeerMessage::Probe => {}
        }
        Ok(())
    }

    /// The next job. The host runs it, on any thread, and passes its result to a turn. A query
    /// waits until the host `has_room` for its answer.
    pub fn take_job(&mut self, has_room: impl Fn(&T) -> bool) -> Option<Job<S>> {
        if !self.replica.has_state() {
            return None;
        }

        let task = if self.have_queries_priority {
            self.take_queries(has_room).or_else(|| self.replica.take_job().map(Task::Replica))
        } else {
            self.replica.take_job().map(Task::Replica).or_else(|| self.take_queries(has_room))
        }?;

        self.have_queries_priority = matches!(task, Task::Replica(_));

        let job = Job(task);
        self.own_job_since = (job.kind() != "apply").then_some(self.tick);
        Some(job)
    }

    fn take_queries(&mut self, has_room: impl Fn(&T) -> bool) -> Option<Task<S>> {
        let queries = Some(self.pending.begin_queries(has_room)).filter(|all| !all.is_empty())?;
        let state = self.replica.lend_state().expect("the caller has seen the state");

        Some(Task::Queries { state, queries })
    }

    fn finish_job(&mut self, finished: FinishedJob<S>, now: Duration) -> Result<(), Error> {
        self.own_job_since = None;
        self.tried_successors.clear();

        match finished.0 {
            Outcome::Replica(finished) => {
                let mut events = Vec::new();
                self.replica.finish_job(finished, &mut events)?;
                self.handle_events(events, now)
            }
            Outcome::Answers { state, answers } => {
                self.replica.return_state(state);

                for (token, answer) in
                    self.pending.finish_queries(answers.len()).into_iter().zip(answers)
                {
                    self.respond(token, answer.map(Reply::Value));
                }
                Ok(())
            }
        }
    }

    fn poll(&mut self, disk: &mut impl Disk, now: Duration) -> Result<(), Error> {
        // After a pause, one tick follows. Many would start an election before any message is read.
        if now >= self.next_tick_at {
            self.next_tick_at = now + self.settings.heartbeat;
            self.on_tick();
            self.announce_time(now);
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

            // What was applied may allow further proposals.
            self.send_requests(now);
            if !self.raft().has_ready() {
                break;
            }
        }

        let snapshot_index = self.raft().storage().own_snapshot().index;
        if std::mem::replace(&mut self.snapshot_index, snapshot_index) != snapshot_index {
            self.outputs.push(Output::SnapshotSaved(snapshot_index));
        }

        if self.changes.is_some() && self.replica.has_state() {
            self.expiry.check(&self.replica.state().records.sessions, self.position, self.tick);
        }
        Ok(())
    }

    fn on_tick(&mut self) {
        self.tick += 1;
        self.replica.tick();

        if let Some(changes) = &mut self.changes {
            changes.on_tick(self.replica.raft());
        }
        self.watch_disk();
        self.watch_job();

        for (token, refusal) in self.pending.take_expired(self.tick, self.moved_at) {
            self.respond(token, Err(refusal));
        }

        let own_id = self.identity.member.id;
        if !self.is_voter() && self.tick.is_multiple_of(PROBE_TICKS) {
            let others = self.roster.members.iter().map(|member| NodeId(member.id));
            let others = others.filter(|id| *id != own_id);
            self.outputs.extend(others.map(|id| Output::Send(id, PeerMessage::Probe)));
        }
    }

    /// Without this, a member that has restarted would not know for how long the group was idle.
    fn announce_time(&mut self, now: Duration) {
        let raft = self.replica.raft();
        if !self.tick.is_multiple_of(ANNOUNCEMENT_TICKS) || !can_read_clock(raft) {
            return;
        }

        let time = PeerMessage::Time(raft.term(), self.clock.read(raft.term(), now));
        let others = raft.progress().map(|(id, _)| id).filter(|id| *id != raft.id());
        self.outputs.extend(others.map(|id| Output::Send(id, time.clone())));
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
            self.propose_writes(now);
            self.decide_changes();
            return;
        }

        while let Some(writes) = self.outgoing.take_batch() {
            self.outputs.push(Output::Send(leader, PeerMessage::Forward(writes)));
        }
    }

    /// The old leader may have lost the requests, so all are sent again.
    fn on_leader_changed(&mut self) {
        let raft = self.replica.raft();
        self.changes = raft.is_leader().then(|| Changes::new(raft, self.tick));
        self.expiry = Expiry::new(self.settings.retention_ticks);

        self.outputs.push(Output::LeaderChanged);

        self.outgoing = Outgoing::default();
        self.pending.writes().for_each(|write| self.outgoing.push(write.clone()));

        for change in self.pending.changes().cloned().collect::<Vec<_>>() {
            self.send_change(change);
        }
    }

    fn propose_writes(&mut self, now: Duration) {
        let raft = self.replica.raft_mut();
        let term = raft.term();

        if !can_read_clock(raft) || !raft.leader_transferee().is_none() {
            return;
        }

        while raft.uncommitted_bytes() < UNAPPLIED_BYTES_MAX
            && let Some(mut writes) = self.outgoing.take_batch()
        {
            self.expiry.add_releases(&mut writes);

            let time = self.clock.read(term, now);
            let batch = Batch { time, clients_max: self.settings.clients_max, writes };

            // A batch that is dropped is like one that is lost: its clients try again.
            let _ = raft.propose(batch.encode());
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

    fn handle_events(
        &mut self,
        events: Vec<Event<Result<AppliedBatch, RestoreError>>>,
        now: Duration,
    ) -> Result<(), Error> {
        let position_before = self.position;
        let mut confirmed_round = None;
        let mut has_new_members = false;

        for event in events {
            match event {
                Event::Send(message) => {
                    self.outputs.push(Output::Send(message.to, PeerMessage::Raft(message)));
                }
                Event::Applied { command, output, .. } => {
                    self.on_applied(command, output.map_err(Error::UnknownCommand)?);
                }
                Event::Readable(round) => confirmed_round = confirmed_round.max(Some(round)),
                Event::MembersChanged => has_new_members = true,
                Event::SnapshotInstalled(index) => {
                    has_new_members = true;
                    self.snapshot_index = index;
                    self.outputs.push(Output::SnapshotInstalled(index));

                    // The snapshot may include a write, and a later copy of it may be refused. Its
                    // client must not take that for the result of a first attempt.
                    for token in self.pending.take_all_writes() {
                        self.respond(token, Err(Refusal::Unavailable));
                    }
                }
                Event::TransferFailed { to, error } => {
                    self.outputs.push(Output::TransferFailed(to, error));
                }
            }
        }

        if self.replica.has_state() {
            let records = &self.replica.state().records;
            self.position = records.position;

            if self.position != position_before {
                self.clock.observe(records.time, self.replica.raft().term(), now);
            }
        }

        if has_new_members {
            self.update_roster();
        }
        if let Some(round) = confirmed_round {
            for token in self.pending.confirm(round) {
                self.respond(token, Ok(Reply::Status(self.status())));
            }
        }
        Ok(())
    }

    fn on_applied(&mut self, batch: Bytes, applied: AppliedBatch) {
        let AppliedBatch { position, results } = applied;
        self.position = position;

        let values = results.iter().map(|(_, result)| result.clone()).collect();
        self.outputs.push(Output::Applied { position, batch, results: values });

        for (id, result) in results {
            if let Some(token) = self.pending.take_write(id) {
                self.respond(token, result.map(Reply::Value));
            }
        }
    }

    fn update_roster(&mut self) {
        let Replicated { records, .. } = self.replica.state();
        let newer = Roster::new(&self.identity.group, self.replica.raft(), records);

        self.roster.update(newer);
        self.outputs.push(Output::MembersChanged);
    }

    fn respond(&mut self, token: T, result: Result<Reply, Refusal>) {
        self.outputs.push(Output::Respond(token, Response { position: self.position, result }));
    }
}

/// The time must not fall, so a leader must first apply the batches of earlier terms.
fn can_read_clock(raft: &RawNode) -> bool {
    raft.is_leader() && raft.term_at(raft.applied()) == Some(raft.term())
}

fn replica_options(identity: &Identity, settings: &Settings) -> Options {
    Options {
        id: identity.member.id,
        initial_voters: vec![identity.group.first_member.id],
        ..settings.replica.clone()
    }
}
