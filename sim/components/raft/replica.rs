//! The least application around a `RawNode`: a WAL on a simulated disk, and a digest as its state.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use norn_harness::rng::mix;
use norn_raft::{
    ConfState, Config, Entry, EntryKind, HardState, Index, MemStorage, Message, MessageKind,
    NodeId, RawNode, ReadState, Snapshot, Term, codec,
};
use norn_storage::wal::{
    Save, Wal, WalEntry, WalError, WalHardState, WalOptions, WalPosition, WalSnapshot,
};
use norn_storage::{BatchId, Disk as _, DiskBatch, DiskOp, DiskQueue, FileName, MemDisk};

use super::diverged::{DurableLog, FIRST};

/// A run fills a few segments.
const WAL_OPTIONS: WalOptions = WalOptions { segment_bytes: 1_024, spare_pieces: 1 };
const WAL_DIR: &str = "wal";
const REPORTED_ENTRIES: u64 = 16;

#[derive(Default)]
pub(super) struct Output {
    pub sent: Vec<Message>,
    pub reads: Vec<ReadState>,
    /// Each index that was applied, with the digest after it.
    pub applied: Vec<(Index, u64)>,
}

pub(super) struct Replica {
    pub raft: RawNode,
    pub ticks: u64,
    disk: MemDisk,
    wal: Wal,
    /// Stands for the snapshot files, which are durable before the WAL names them.
    snapshots: BTreeMap<u64, Snapshot>,
    /// Raft's requests to its storage threads. The first append is in flight if `is_writing`.
    appends: VecDeque<Message>,
    applies: VecDeque<Message>,
    is_writing: bool,
    applied: Index,
    digest: u64,
    output: Output,
}

fn wal_snapshot(snapshot: &Snapshot) -> WalSnapshot {
    let conf_state = codec::encode_conf_state(&snapshot.conf_state);
    WalSnapshot { index: snapshot.index.0, term: snapshot.term.0, conf_state }
}

fn wal_entry(entry: &Entry) -> WalEntry {
    WalEntry { term: entry.term.0, index: entry.index.0, data: codec::encode_entry(entry) }
}

impl Replica {
    /// A replica of a group that began with the voters 1 to `voters`.
    pub(super) fn new(config: Config, voters: u64, durable: DurableLog) -> Replica {
        let conf_state =
            ConfState { voters: (1..=voters).map(NodeId).collect(), ..Default::default() };
        let data = Bytes::from_static(&[0; 8]);
        let snapshot = Snapshot { data, index: Index(FIRST), term: Term(FIRST), conf_state };

        let mut disk = MemDisk::new();
        let mut ops = Vec::new();
        let wal = Wal::create(&mut disk, FileName::new(WAL_DIR), Bytes::new(), WAL_OPTIONS);
        let mut wal = wal.expect("the disk is empty");

        let HardState { term, vote, commit } = durable.state;
        let state = Some(WalHardState { term: term.0, vote: vote.0, commit: commit.0 });
        let entries: Vec<WalEntry> = durable.entries.iter().map(wal_entry).collect();
        let record = Some(wal_snapshot(&snapshot));
        wal.append(&Save { entries: &entries, state, snapshot: record, sync: true }, &mut ops);
        for op in &ops {
            disk.execute(op).expect("the disk works");
        }

        let log = MemStorage::recovered(snapshot.clone(), durable.state, durable.entries);
        Replica::start(config, log, disk, wal, BTreeMap::from([(FIRST, snapshot)]))
    }

    fn start(
        config: Config,
        log: MemStorage,
        disk: MemDisk,
        wal: Wal,
        snapshots: BTreeMap<u64, Snapshot>,
    ) -> Replica {
        disk.defer(true);
        let snapshot = log.own_snapshot().clone();
        let mut replica = Replica {
            raft: RawNode::new(config, log).expect("the WAL is consistent"),
            ticks: 0,
            disk,
            wal,
            snapshots,
            appends: VecDeque::new(),
            applies: VecDeque::new(),
            is_writing: false,
            applied: Index::ZERO,
            digest: 0,
            output: Output::default(),
        };
        replica.install(&snapshot);
        replica
    }

    /// Loses power, and restarts from the WAL.
    pub(super) fn crash(&mut self, seed: u64) -> Result<(), WalError> {
        let mut disk = self.disk.clone();
        let dir = FileName::new(WAL_DIR);
        disk.crash(seed);
        disk.defer(false);

        let start = Wal::newest_snapshot(&disk, &dir)?.expect("the first one is synced");
        let position = WalPosition { index: start.index, term: start.term };
        let (wal, replay) = Wal::open(&mut disk, dir, position, WAL_OPTIONS)?;
        let decode = |entry: WalEntry| codec::decode_entry(entry.data).expect("it has a checksum");
        let entries: Vec<Entry> = replay.entries.into_iter().map(decode).collect();

        // As in a member: a leader proposes a change only after it has applied the one before.
        let changes = entries.iter().rev().filter(|entry| entry.kind != EntryKind::Normal);
        let proven = changes.map(|entry| entry.index.0).nth(1).unwrap_or(0);
        let WalHardState { term, vote, commit } = replay.state.unwrap_or_default();
        let state =
            HardState { term: Term(term), vote: NodeId(vote), commit: Index(commit.max(proven)) };

        let log = MemStorage::recovered(self.snapshots[&start.index].clone(), state, entries);
        let config = Config { seed: mix(self.raft.config().seed), ..self.raft.config().clone() };
        *self = Replica::start(config, log, disk, wal, std::mem::take(&mut self.snapshots));
        Ok(())
    }

    /// The node's state and the terms of its last entries, for a report.
    pub(super) fn describe_log(&self) -> String {
        let raft = &self.raft;
        let last = raft.last_index().0;

        let first = raft.first_index().prev().0.max(last.saturating_sub(REPORTED_ENTRIES));
        let terms: Vec<u64> =
            (first..=last).filter_map(|index| Some(raft.term_at(Index(index))?.0)).collect();

        format!(
            "as {:?} in term {} with commit {}, applied {}, and entries {first} to {last} of terms {terms:?}",
            raft.role(),
            raft.term(),
            raft.committed(),
            raft.applied(),
        )
    }

    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        self.raft.tick();
    }

    /// Processes Raft's work, and starts the next write.
    pub(super) fn take_output(&mut self) -> Output {
        self.process_ready();
        if !self.is_writing {
            self.start_next_write();
        }
        std::mem::take(&mut self.output)
    }

    /// Sorts Raft's messages into writes, entries to apply, and messages for peers.
    fn process_ready(&mut self) {
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            self.output.reads.append(&mut ready.read_states);

            // Vote requests are sent only when the write of the new term has completed.
            let is_vote = |message: &mut Message| message.kind == MessageKind::Vote;
            let mut votes: Vec<Message> = ready.messages.extract_if(.., is_vote).collect();
            for mut message in ready.messages {
                match message.kind {
                    MessageKind::StorageAppend => {
                        message.responses.append(&mut votes);
                        self.appends.push_back(message);
                    }
                    MessageKind::StorageApply => self.applies.push_back(message),
                    _ => self.output.sent.push(message),
                }
            }
        }
    }

    /// Submits the oldest pending append to the WAL, if there is one.
    fn start_next_write(&mut self) {
        let Some(append) = self.appends.front() else { return };
        let entries: Vec<WalEntry> = append.entries.iter().map(wal_entry).collect();
        let term = append.term.0;
        let vote = append.vote.0;
        let state = (term > 0).then_some(WalHardState { term, vote, commit: append.commit.0 });

        let snapshot = append.snapshot.as_deref();
        if let Some(snapshot) = snapshot {
            self.snapshots.insert(snapshot.index.0, snapshot.clone());
        }

        // A new commit index alone needs no fsync.
        let saved = self.raft.storage().hard_state();
        let has_voted = term > 0 && (saved.term.0, saved.vote.0) != (term, vote);
        let sync = has_voted || snapshot.is_some() || !entries.is_empty();

        let mut ops = Vec::new();
        let snapshot = snapshot.map(wal_snapshot);
        self.wal.append(&Save { entries: &entries, state, snapshot, sync }, &mut ops);
        self.submit(ops);
    }

    fn submit(&mut self, ops: Vec<DiskOp>) {
        self.is_writing = true;
        if !ops.is_empty() {
            self.disk.submit(DiskBatch { id: BatchId(0), queue: DiskQueue::Log, ops });
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.is_writing
    }

    /// Completes the write in flight, and releases the messages that waited for it.
    pub(super) fn complete_write(&mut self) {
        let Some(append) = self.appends.pop_front() else { return };
        self.is_writing = false;
        self.disk.complete_next(DiskQueue::Log);
        assert!(self.disk.poll().is_none_or(|done| done.result.is_ok()), "the disk works");

        if let Some(snapshot) = append.snapshot
            && self.raft.storage_mut().apply_snapshot((*snapshot).clone()).is_ok()
        {
            self.install(&snapshot);
        }
        let log = self.raft.storage_mut();
        log.append(append.entries);
        if append.term > Term(0) {
            log.set_hard_state(HardState {
                term: append.term,
                vote: append.vote,
                commit: append.commit,
            });
        }

        self.respond(append.responses);
    }

    fn install(&mut self, snapshot: &Snapshot) {
        let digest = snapshot.data.first_chunk().expect("a digest");
        self.applied = snapshot.index;
        self.digest = u64::from_le_bytes(*digest);
        self.output.applied.push((self.applied, self.digest));
    }

    fn respond(&mut self, responses: Vec<Message>) {
        for response in responses {
            if response.to == self.raft.id() {
                // A member that was removed rejects its own acknowledgement.
                _ = self.raft.step(response);
            } else {
                self.output.sent.push(response);
            }
        }
    }

    pub(super) fn can_apply(&self) -> bool {
        !self.applies.is_empty()
    }

    /// Applies the next batch of committed entries. The state machine is a digest of all of them.
    pub(super) fn apply(&mut self) {
        let Some(message) = self.applies.pop_front() else { return };
        let applied = self.applied;
        for entry in message.entries.into_iter().filter(|entry| entry.index > applied) {
            assert_eq!(entry.index, self.applied.next(), "entries are applied without gaps");
            let start = self.digest ^ entry.term.0;
            self.digest =
                entry.data.iter().fold(start, |digest, byte| mix(digest ^ u64::from(*byte)));
            self.applied = entry.index;
            self.output.applied.push((self.applied, self.digest));

            // A snapshot that has arrived since includes the change.
            if entry.kind != EntryKind::Normal && entry.index >= self.raft.first_index() {
                let change = codec::decode_conf_change_v2(entry.data).expect("Raft has checked it");
                // Every member rejects the removal of the last voter.
                _ = self.raft.apply_conf_change(&change);
                // A new member accepts only a snapshot that includes it.
                if let Some(snapshot) = self.snapshot() {
                    self.raft.storage_mut().offer_snapshot(snapshot);
                }
            }
        }
        self.respond(message.responses);
    }

    fn snapshot(&self) -> Option<Snapshot> {
        let data = Bytes::copy_from_slice(&self.digest.to_le_bytes());
        let index = self.applied;
        Some(Snapshot {
            data,
            index,
            term: self.raft.term_at(index)?,
            conf_state: self.raft.conf_state(),
        })
    }

    /// Compacts the log but for `kept` applied entries, and the WAL too if it is idle.
    pub(super) fn compact(&mut self, kept: u64) {
        let Some(snapshot) = self.snapshot() else { return };
        let log = self.raft.storage_mut();
        let index = snapshot.index;
        if log.create_snapshot(index, snapshot.conf_state.clone(), snapshot.data.clone()).is_err() {
            return;
        }
        _ = log.compact(index.minus(kept));

        if self.appends.is_empty() && index <= log.hard_state().commit {
            let record = Some(wal_snapshot(&snapshot));
            let mut ops = Vec::new();
            let save = Save { entries: &[], state: None, snapshot: record, sync: true };
            self.wal.append(&save, &mut ops);
            self.wal.release_to(index.0);
            self.wal.purge(1, &mut ops);

            self.snapshots.insert(index.0, snapshot);
            self.appends.push_back(Message::default());
            self.submit(ops);
        }
    }
}
