//! The loop around a `RawNode`.

use bytes::Bytes;
use norn_raft::{
    ConfChange, ConfChangeKind, ConfState, Config, Entry, EntryKind, Index, Message, MessageKind,
    NodeId, ProposeError, RawNode, ReadState, Ready, StepError, codec,
};
use norn_storage::Disk;
use norn_storage::wal::WalOptions;

use crate::durable_log::DurableLog;
use crate::error::{Error, RestoreError};

/// A leader drops proposals beyond this many uncommitted bytes, so that it does not fill its memory
/// while it has no quorum.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// A snapshot is due after this many bytes of commands, however few they are. Otherwise large
/// commands would fill the memory and the disk.
const SNAPSHOT_BYTES: u64 = 64 << 20;

/// The state that is replicated. It begins as [`Default::default`].
pub trait StateMachine: Default {
    /// The result of a command.
    type Output;

    /// Applies a committed command. Every member must get the same state from the same commands, so
    /// use no clock, randomness or hash order. It must not panic either: the command is in the log,
    /// so every member would panic again at each start.
    fn apply(&mut self, command: &[u8]) -> Self::Output;

    /// Encodes everything that later commands depend on.
    fn save(&self) -> Bytes;

    /// Decodes the result of [`StateMachine::save`], which may be that of another member.
    fn restore(snapshot: &[u8]) -> Result<Self, RestoreError>;
}

/// The parameters of a [`Replica`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// This member's ID. Never start an ID again on an empty disk: the member would have forgotten
    /// its votes and the entries that it has acknowledged.
    pub id: NodeId,
    /// The voters with which the group began. Every member gets the same list at every start,
    /// including members that join later and are not in the list.
    pub initial_voters: Vec<NodeId>,
    /// A random number that is new at every start. It varies the election timeout, and
    /// distinguishes this start's reads from those of earlier starts.
    pub seed: u64,
    /// The number of entries between two snapshots. Half as many stay in memory after a snapshot,
    /// for slow followers.
    pub snapshot_entries: u64,
    /// The size of the WAL's segments.
    pub wal: WalOptions,
}

impl Options {
    /// A snapshot every 10,000 entries, and segments of 4 MB.
    pub fn new(id: NodeId, initial_voters: Vec<NodeId>, seed: u64) -> Options {
        let wal = WalOptions { segment_bytes: 4_000_000, ..WalOptions::default() };
        Options { id, initial_voters, seed, snapshot_entries: 10_000, wal }
    }
}

/// An output of [`Replica::poll`]. The state that it depends on is durable, so it is safe to act
/// on.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<T> {
    /// A message for the [`Replica::step`] of the member `to`. The network may lose, delay or
    /// duplicate it.
    Send(Message),
    /// A command was applied. That happens on every member, and again after a restart, but not for
    /// the commands that a snapshot covers.
    Applied {
        /// Its position in the log.
        index: Index,
        /// The command, as it was proposed.
        command: Bytes,
        /// What the state machine has returned.
        output: T,
    },
    /// [`Replica::state`] now has every command that was committed before this [`Replica::read`].
    Readable(u64),
}

/// One member of a group. Call any of its methods, and then [`Replica::poll`].
pub struct Replica<M> {
    raft: RawNode,
    log: DurableLog,
    state: M,
    /// Confirmed reads whose index is not applied yet.
    reads: Vec<ReadState>,
    snapshot_entries: u64,
}

impl<M: StateMachine> Replica<M> {
    /// Recovers the member from `disk`, or creates a new member if the disk is empty.
    pub fn open(disk: &mut impl Disk, options: &Options) -> Result<Replica<M>, Error> {
        let mut config = Config::new(options.id, options.seed);
        config.step_down_on_removal = true;
        config.uncommitted_bytes_max = UNCOMMITTED_BYTES_MAX;
        config.validate()?;

        let initial = ConfState { voters: options.initial_voters.clone(), ..ConfState::default() };
        let (log, storage) = DurableLog::open(disk, options.id, initial, options.wal)?;

        let snapshot = storage.own_snapshot();
        let state = if snapshot.is_empty() {
            M::default()
        } else {
            M::restore(&snapshot.data).map_err(Error::Restore)?
        };

        let raft = RawNode::new(config, storage)?;
        let snapshot_entries = options.snapshot_entries;
        Ok(Replica { raft, log, state, reads: Vec::new(), snapshot_entries })
    }

    /// The state machine. It may be stale, unless a [`Replica::read`] has just become readable.
    pub fn state(&self) -> &M {
        &self.state
    }

    /// The role, the leader, the members and the applied index.
    pub fn raft(&self) -> &RawNode {
        &self.raft
    }

    /// Advances time by one heartbeat interval. An election timeout is 10 to 20 intervals.
    pub fn tick(&mut self) {
        self.raft.tick();
    }

    /// Handles a message from another member.
    pub fn step(&mut self, message: Message) -> Result<(), Error> {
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

    /// Does the work that the other methods have caused. It blocks until that is durable. Returns
    /// the messages to send, the applied commands and the completed reads.
    pub fn poll(&mut self, disk: &mut impl Disk) -> Result<Vec<Event<M::Output>>, Error> {
        if self.is_snapshot_due() {
            self.take_snapshot(disk)?;
        }

        let mut events = Vec::new();
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();

            // Votes and acknowledgements promise that the Ready is on disk, so persist it first.
            self.persist(disk, &mut ready)?;

            for entry in ready.committed_entries {
                self.apply(entry, &mut events)?;
            }
            self.reads.extend(ready.read_states);
            self.raft.advance();

            for message in ready.messages {
                // The leader pauses replication to the follower until it gets this report. If the
                // snapshot is lost, the follower rejects the next append, and gets a new snapshot.
                if message.kind == MessageKind::Snap {
                    let is_delivered = true;
                    self.raft.report_snapshot(message.to, is_delivered);
                }
                events.push(Event::Send(message));
            }
        }

        self.release_reads(&mut events);
        Ok(events)
    }

    /// Adds an event for each confirmed read whose index has been applied.
    fn release_reads(&mut self, events: &mut Vec<Event<M::Output>>) {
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

    /// Writes a Ready's snapshot, entries and hard state to the disk and to Raft's storage. Takes
    /// the snapshot and the entries out of `ready`. A snapshot also replaces the state machine.
    fn persist(&mut self, disk: &mut impl Disk, ready: &mut Ready) -> Result<(), Error> {
        let storage = self.raft.storage_mut();
        let state = ready.hard_state.unwrap_or(storage.hard_state());

        if let Some(snapshot) = ready.snapshot.take() {
            self.state = M::restore(&snapshot.data).map_err(Error::Restore)?;
            self.log.install_snapshot(disk, &snapshot, state)?;
            storage.apply_snapshot(snapshot).expect("raft accepts only a newer snapshot");
        }

        self.log.append(disk, &ready.entries, ready.hard_state, ready.must_sync)?;
        storage.set_hard_state(state);
        storage.append(std::mem::take(&mut ready.entries));
        Ok(())
    }

    /// Applies a committed entry: a membership change to Raft, or a command to the state machine.
    /// Only a command adds an event.
    fn apply(&mut self, entry: Entry, events: &mut Vec<Event<M::Output>>) -> Result<(), Error> {
        let Entry { kind, index, data: command, .. } = entry;

        if kind != EntryKind::Normal {
            let change = codec::decode_conf_change(command)?.to_v2();
            // This fails only for the removal of the last voter, and then on every member.
            let _ = self.raft.apply_conf_change(&change);
            return Ok(());
        }

        // A new leader's first entry is empty, and so is a membership change that it has dropped.
        if !command.is_empty() {
            let output = self.state.apply(&command);
            events.push(Event::Applied { index, command, output });
        }
        Ok(())
    }

    /// Whether enough entries or bytes were applied since the last snapshot, or the members
    /// changed.
    fn is_snapshot_due(&self) -> bool {
        let storage = self.raft.storage();
        let applied = self.raft.applied();
        let last = storage.own_snapshot();

        applied.since(last.index) >= self.snapshot_entries.max(1)
            || storage.payload_bytes(last.index, applied) >= SNAPSHOT_BYTES
            // A new member rejects a snapshot that does not list it.
            || (applied > last.index && !last.conf_state.is_equivalent(&self.raft.conf_state()))
    }

    /// Saves the state machine at the applied index, and compacts the log on disk and in memory.
    fn take_snapshot(&mut self, disk: &mut impl Disk) -> Result<(), Error> {
        let index = self.raft.applied();
        let members = self.raft.conf_state();
        let storage = self.raft.storage_mut();
        let state = storage.hard_state();

        let snapshot = storage
            .create_snapshot(index, members, self.state.save())
            .expect("an entry was applied since the last snapshot");
        self.log.save_snapshot(disk, snapshot, state)?;

        // Keep the newest entries in memory, so that a slow follower needs no snapshot.
        let by_count = index.minus(self.snapshot_entries / 2);
        let by_bytes = storage.compaction_index_for_bytes(index, SNAPSHOT_BYTES / 2);
        // An error means that the log is already shorter.
        let _ = storage.compact(by_count.max(by_bytes));
        Ok(())
    }
}
