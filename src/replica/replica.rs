//! The loop around a `RawNode`.

mod snapshots;

use std::collections::VecDeque;

use bytes::Bytes;
use norn_raft::{
    ConfChange, ConfChangeKind, Entry, EntryKind, Index, MemStorage, Message, MessageKind, NodeId,
    ProposeError, RawNode, ReadState, StepError, codec,
};
use norn_storage::Disk;

use self::snapshots::Snapshots;
use crate::encoding::Pieces;
use crate::error::Error;
use crate::event::Event;
use crate::log_writer::{LogWrite, LogWriter, Written};
use crate::options::Options;
use crate::recovery::{self, Recovered};
use crate::snapshot::file_reader::Restored;
use crate::snapshot::file_writer::FileWriter;
use crate::snapshot::job::{FinishedJob, Job, Outcome, Work};
use crate::state_machine::StateMachine;

/// A job keeps the outputs of its commands, which may be much larger than those.
const COMMANDS_PER_JOB_MAX: usize = 8;
/// Commands of this size take longer to apply than to pass to another thread.
const FULL_JOB_BYTES: usize = 16 << 10;

/// One member of a group. Call any of its methods, and then [`Replica::poll`].
pub struct Replica<M> {
    raft: RawNode,
    log: LogWriter,
    /// `None` while a job has it.
    state: Option<M>,
    /// Committed entries that are not applied yet. The last of each batch has Raft's response.
    committed: VecDeque<(Entry, Vec<Message>)>,
    /// Raft's responses for the entries that a job is applying.
    applying: Vec<Message>,
    /// The last entry that the state has, or that a job is applying to it. Raft's applied index
    /// reaches it only at the end of a batch.
    state_index: Index,
    /// Confirmed reads whose index is not applied yet.
    reads: Vec<ReadState>,
    snapshots: Snapshots<M>,
    on_change: fn(&mut M, &ConfChange),
}

impl<M: StateMachine> Replica<M> {
    /// Creates a new member on an empty disk: one of the initial voters, or one that the group is
    /// to add.
    ///
    /// Call this once for an ID, and never again. A member that has lost its disk has forgotten its
    /// votes and the entries that it has acknowledged, so it needs a new ID.
    pub fn create(disk: &mut impl Disk, options: &Options) -> Result<Replica<M>, Error> {
        options.raft_config()?;

        recovery::create(disk, options)?;
        Replica::open(disk, options)
    }

    /// Recovers the member from `disk`. An empty disk is an error.
    pub fn open(disk: &mut impl Disk, options: &Options) -> Result<Replica<M>, Error> {
        let restore = |snapshot: Option<&mut Pieces>| {
            snapshot.map_or_else(|| Ok(M::default()), restore_whole)
        };

        Replica::open_with(disk, options, restore, M::on_change)
    }

    /// Does the work that the other methods have caused. Returns the messages to send, the applied
    /// commands and the completed reads.
    ///
    /// It submits its writes to the disk. If that completes them later, call this method again.
    pub fn poll(&mut self, disk: &mut impl Disk) -> Result<Vec<Event<M::Output>>, Error> {
        let mut events = Vec::new();

        loop {
            self.poll_without_jobs(disk, &mut events)?;
            self.request_snapshot_if_due();

            let Some(job) = self.take_job() else { return Ok(events) };
            let finished = job.run(
                disk,
                |state, entry| Ok(state.apply(&entry.data)),
                |state, snapshot| Some(FileWriter::whole(snapshot, state.save())),
                restore_whole,
            );
            self.finish_job(finished, &mut events)?;
        }
    }
}

impl<M> Replica<M> {
    /// `restore` gets the newest snapshot, if there is one.
    pub(crate) fn open_with(
        disk: &mut impl Disk,
        options: &Options,
        restore: impl FnOnce(Option<&mut Pieces>) -> Result<M, Error>,
        on_change: fn(&mut M, &ConfChange),
    ) -> Result<Replica<M>, Error> {
        let config = options.raft_config()?;

        // A replica that has failed on this disk may have left completions behind.
        while disk.poll().is_some() {}

        let Recovered { wal, restored, state: hard_state, entries } =
            recovery::open(disk, options, restore)?;
        let Restored { state, snapshot, file_bytes } = restored;

        Ok(Replica {
            state_index: snapshot.index,
            raft: RawNode::new(config, MemStorage::recovered(snapshot, hard_state, entries))?,
            log: LogWriter::new(wal, hard_state),
            state: Some(state),
            committed: VecDeque::new(),
            applying: Vec::new(),
            reads: Vec::new(),
            snapshots: Snapshots::new(options, file_bytes),
            on_change,
        })
    }

    /// The state machine. It may be stale, unless a [`Replica::read`] has just become readable.
    pub fn state(&self) -> &M {
        self.state.as_ref().expect("a poll finishes its jobs")
    }

    /// Takes the state for queries, unless it is away or about to be replaced.
    pub(crate) fn lend_state(&mut self) -> Option<M> {
        if self.has_state() { self.state.take() } else { None }
    }

    pub(crate) fn return_state(&mut self, state: M) {
        assert!(self.state.replace(state).is_none(), "a replica has one state");
    }

    /// The ticks for which the current write of the log has taken.
    pub(crate) fn ticks_in_write(&self) -> u64 {
        self.log.ticks_in_write()
    }

    /// The role, the leader, the members and the applied index.
    pub fn raft(&self) -> &RawNode {
        &self.raft
    }

    pub(crate) fn raft_mut(&mut self) -> &mut RawNode {
        &mut self.raft
    }

    /// Advances time by one heartbeat interval. An election timeout is 10 to 20 intervals.
    pub fn tick(&mut self) {
        self.raft.tick();
        self.log.tick();
        self.snapshots.sender.tick(&mut self.raft);
    }

    /// Handles a message from another member.
    pub fn step(&mut self, message: Message) -> Result<(), Error> {
        let Replica { raft, log, snapshots, .. } = self;

        match message.kind {
            MessageKind::Snap => snapshots.receiver.on_chunk(raft, log, message),
            MessageKind::SnapStatus => snapshots.sender.on_ack(raft, &message),
            _ => return self.step_raft(message),
        }
        Ok(())
    }

    fn step_raft(&mut self, message: Message) -> Result<(), Error> {
        match self.raft.step(message) {
            Err(error @ StepError::SafetyViolation(_)) => Err(Error::Safety(error)),
            // Any other error only means that the message was dropped, as the network may do too.
            _ => Ok(()),
        }
    }

    /// Proposes a command, which must not be empty. It may still be lost. A client that retries can
    /// get it applied twice, so the state machine must recognize a repeated command.
    pub fn propose(&mut self, command: Bytes) -> Result<(), ProposeError> {
        if command.is_empty() {
            return Err(ProposeError(norn_raft::DropReason::Empty));
        }
        self.raft.propose(command)
    }

    /// Proposes to add or remove a voter. The change is dropped while another is pending, so retry
    /// until [`RawNode::conf_state`] shows it. The last voter is never removed. A delayed retry can
    /// undo the opposite change, so never add an ID again after it was removed.
    pub fn set_voter(&mut self, node_id: NodeId, is_voter: bool) -> Result<(), ProposeError> {
        let kind = if is_voter { ConfChangeKind::AddNode } else { ConfChangeKind::RemoveNode };
        self.raft.propose_conf_change(ConfChange { kind, node_id, ..ConfChange::default() })
    }

    /// Begins a linearizable read, which ends with [`Event::Readable`] unless it is lost. Use each
    /// `id` only once after [`Replica::open`].
    pub fn read(&mut self, id: u64) {
        let seed = self.raft.config().seed;
        let context = [seed.to_le_bytes(), id.to_le_bytes()].concat();
        self.raft.read_index(context.into());
    }

    /// The next job, if one is due and the last is finished. Call it right after a poll.
    fn take_job(&mut self) -> Option<Job<M>> {
        if !self.has_state() {
            return None;
        }

        self.take_snapshot_job().or_else(|| self.take_commands())
    }

    pub(crate) fn take_commands(&mut self) -> Option<Job<M>> {
        let mut commands = Vec::new();

        while commands.len() < COMMANDS_PER_JOB_MAX
            && let Some((entry, responses)) =
                self.committed.pop_front_if(|(entry, _)| is_command(entry))
        {
            self.applying.extend(responses);
            self.advance_state_to(entry.index);
            commands.push(entry);
        }

        let state = self.state.take_if(|_| !commands.is_empty())?;
        Some(Job(Work::Apply { state, commands }))
    }

    /// Whether the committed entries fill a job, or include a change of the members.
    pub(crate) fn has_full_job(&self) -> bool {
        let entries = || self.committed.iter().map(|(entry, _)| entry);

        self.committed.len() >= COMMANDS_PER_JOB_MAX
            || entries().any(|entry| !is_command(entry))
            || entries().map(|entry| entry.data.len()).sum::<usize>() >= FULL_JOB_BYTES
    }

    fn advance_state_to(&mut self, index: Index) {
        assert_eq!(index.prev(), self.state_index, "each entry is applied once, and in order");

        self.state_index = index;
    }

    pub(crate) fn finish_job<O>(
        &mut self,
        finished: FinishedJob<M, O>,
        events: &mut Vec<Event<O>>,
    ) -> Result<(), Error> {
        match finished.0 {
            Outcome::Applied { state, events: applied } => {
                self.return_state(state);
                events.extend(applied?);

                let responses = std::mem::take(&mut self.applying);
                self.deliver(responses, events)
            }
            Outcome::Encoded { state, file } => {
                self.return_state(state);
                self.finish_encoding(file);
                Ok(())
            }
            Outcome::Decoded(decoded) => self.on_decoded(decoded),
        }
    }

    /// Like [`Replica::poll`], but leaves the commands and the snapshots to the caller's jobs.
    pub(crate) fn poll_without_jobs<O>(
        &mut self,
        disk: &mut impl Disk,
        events: &mut Vec<Event<O>>,
    ) -> Result<(), Error> {
        loop {
            while self.raft.has_ready() {
                self.handle_ready(events);
            }
            self.apply_changes(events)?;

            match self.log.poll(disk)? {
                Some(Written::Log(write)) => self.on_log_written(disk, write, events)?,
                Some(Written::File(purpose)) => self.on_file_written(purpose),
                None if self.raft.has_ready() => {}
                None => break,
            }
        }

        self.poll_transfers(disk, events)?;
        self.release_reads(events);
        Ok(())
    }

    fn handle_ready<O>(&mut self, events: &mut Vec<Event<O>>) {
        let ready = self.raft.ready();
        self.reads.extend(ready.read_states);

        // A request for votes must wait until the candidate's term is durable.
        let mut votes = Vec::new();

        for mut message in ready.messages {
            match message.kind {
                MessageKind::Vote => votes.push(message),
                MessageKind::StorageAppend => {
                    message.responses.append(&mut votes);
                    self.log.append(message);
                }
                MessageKind::StorageApply => {
                    let entries = message.entries.into_iter();
                    self.committed.extend(entries.map(|entry| (entry, Vec::new())));

                    let (_, responses) = self.committed.back_mut().expect("a batch has entries");
                    *responses = message.responses;
                }
                MessageKind::Snap => self.snapshots.sender.begin(&mut self.raft, message.to),
                _ => events.push(Event::Send(message)),
            }
        }
    }

    /// Tells Raft what has become durable, and releases the messages that have waited for it.
    fn on_log_written<O>(
        &mut self,
        disk: &impl Disk,
        write: LogWrite,
        events: &mut Vec<Event<O>>,
    ) -> Result<(), Error> {
        self.raft.storage_mut().set_hard_state(write.state);

        for append in write.appends {
            if let Some(snapshot) = append.snapshot {
                self.install_snapshot(disk, *snapshot, events)?;
            }

            self.raft.storage_mut().append(append.entries);
            self.deliver(append.responses, events)?;
        }

        write.own_snapshot.map_or(Ok(()), |snapshot| self.compact(disk, snapshot))
    }

    fn deliver<O>(
        &mut self,
        responses: Vec<Message>,
        events: &mut Vec<Event<O>>,
    ) -> Result<(), Error> {
        for response in responses {
            if response.to == self.raft.id() {
                self.step_raft(response)?;
            } else {
                events.push(Event::Send(response));
            }
        }
        Ok(())
    }

    /// Applies the committed entries before the next command.
    fn apply_changes<O>(&mut self, events: &mut Vec<Event<O>>) -> Result<(), Error> {
        while self.has_state()
            && let Some((entry, _)) = self.committed.front().filter(|(next, _)| !is_command(next))
        {
            // After a restart, this member must not need the vote of one that it has let go.
            if entry.kind != EntryKind::Normal && !self.log.ensure_commit(entry.index) {
                break;
            }

            let (entry, responses) = self.committed.pop_front().expect("it has a first entry");
            self.advance_state_to(entry.index);

            if entry.kind != EntryKind::Normal {
                self.apply_change(&codec::decode_conf_change(entry.data)?, events);
            }

            self.deliver(responses, events)?;
        }
        Ok(())
    }

    fn apply_change<O>(&mut self, change: &ConfChange, events: &mut Vec<Event<O>>) {
        // Raft refuses only the removal of the last voter, and then on every member.
        if self.raft.apply_conf_change(&change.to_v2()).is_ok() {
            (self.on_change)(self.state.as_mut().expect("no job has the state"), change);
            events.push(Event::MembersChanged);
        }
    }

    /// Adds an event for each confirmed read whose index has been applied.
    fn release_reads<O>(&mut self, events: &mut Vec<Event<O>>) {
        let applied = self.raft.applied();
        let seed = self.raft.config().seed.to_le_bytes();

        for read in self.reads.extract_if(.., |read| read.index <= applied) {
            // A read with another seed is from before a restart. Its ID may be in use again, for a
            // read that needs a higher index.
            let Some(id) = read.context.strip_prefix(&seed) else { continue };
            if let Ok(id) = id.try_into() {
                events.push(Event::Readable(u64::from_le_bytes(id)));
            }
        }
    }
}

fn restore_whole<M: StateMachine>(snapshot: &mut Pieces) -> Result<M, Error> {
    let bytes = snapshot.take_rest().map_err(|error| Error::Restore(error.into()))?;

    M::restore(bytes).map_err(Error::Restore)
}

/// A new leader's first entry is empty, and so is a membership change that it has dropped.
pub(crate) fn is_command(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal && !entry.data.is_empty()
}
