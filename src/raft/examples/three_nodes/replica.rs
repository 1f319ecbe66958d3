//! One node: a `RawNode`, its WAL, and a key-value state machine.
//!
//! The membership is fixed and the log is never compacted, so there are no configuration changes
//! and no snapshots to handle.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use norn_raft::{
    ConfState, Config, Entry, HardState, Index, MemStorage, Message, NodeId, RawNode, Ready,
    Snapshot, Term, codec,
};
use norn_storage::wal::{Save, Wal, WalEntry, WalHardState, WalOptions, WalPosition};
use norn_storage::{Disk, DiskError, FileName};

pub(crate) const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const WAL_DIR: &str = "wal";

pub(crate) struct Replica {
    pub raft: RawNode,
    /// The state machine. A restart rebuilds it from the committed log.
    pub values: BTreeMap<String, String>,
    wal: Wal,
}

/// The results of [`Replica::handle_ready`]. The state that they depend on is durable.
#[derive(Default)]
pub(crate) struct Output {
    pub messages: Vec<Message>,
    pub applied: Vec<Entry>,
}

impl Replica {
    /// Creates a node's WAL. Do this once for an ID: a node that has lost its disk has forgotten
    /// its votes and its entries.
    pub(crate) fn create(disk: &mut impl Disk) -> Result<(), Box<dyn Error>> {
        Wal::create(disk, FileName::new(WAL_DIR), Bytes::new(), wal_options())?;
        Ok(())
    }

    /// Starts from the WAL on `disk`. `seed` randomizes the election timeout.
    pub(crate) fn open(
        id: NodeId,
        seed: u64,
        disk: &mut impl Disk,
    ) -> Result<Replica, Box<dyn Error>> {
        // Opening the WAL also truncates a write that a crash has torn.
        let (wal, replay) =
            Wal::open(disk, FileName::new(WAL_DIR), WalPosition::default(), wal_options())?;
        let WalHardState { term, vote, commit } = replay.state.unwrap_or_default();
        let hard_state = HardState { term: Term(term), vote: NodeId(vote), commit: Index(commit) };
        let mut entries = Vec::new();
        for entry in replay.entries {
            entries.push(codec::decode_entry(entry.data)?);
        }

        // An empty snapshot carries the initial membership.
        let conf_state = ConfState { voters: VOTERS.to_vec(), ..ConfState::default() };
        let base = Snapshot { conf_state, ..Snapshot::default() };
        let storage = MemStorage::recovered(base, hard_state, entries);

        let raft = RawNode::new(Config::new(id, seed), storage)?;
        Ok(Replica { raft, values: BTreeMap::new(), wal })
    }

    /// Does the work that ticks, messages and proposals have caused. After an error the replica
    /// must be dropped and opened again: the state of a failed write is unknown.
    pub(crate) fn handle_ready(&mut self, disk: &mut impl Disk) -> Result<Output, DiskError> {
        let mut output = Output::default();
        while self.raft.has_ready() {
            let ready = self.raft.ready();

            // Votes and acknowledgements promise that the Ready is on disk, so persist it first.
            self.persist(&ready, disk)?;
            if let Some(hard_state) = ready.hard_state {
                self.raft.storage_mut().set_hard_state(hard_state);
            }
            self.raft.storage_mut().append(ready.entries);

            output.messages.extend(ready.messages);
            for entry in ready.committed_entries {
                self.apply(&entry);
                output.applied.push(entry);
            }

            self.raft.advance();
        }
        Ok(output)
    }

    fn persist(&mut self, ready: &Ready, disk: &mut impl Disk) -> Result<(), DiskError> {
        let encode = |entry: &Entry| WalEntry {
            term: entry.term.0,
            index: entry.index.0,
            data: codec::encode_entry(entry),
        };
        let entries: Vec<WalEntry> = ready.entries.iter().map(encode).collect();
        let state = ready.hard_state.map(|state| WalHardState {
            term: state.term.0,
            vote: state.vote.0,
            commit: state.commit.0,
        });

        // The WAL only lists disk operations. A server would run them on another thread.
        let mut ops = Vec::new();
        let save = Save { entries: &entries, state, snapshot: None, sync: ready.must_sync };
        self.wal.append(&save, &mut ops);
        ops.iter().try_for_each(|op| disk.execute(op))
    }

    /// A command is `key=value`. A new leader's first entry is empty.
    fn apply(&mut self, entry: &Entry) {
        if let Some((key, value)) = String::from_utf8_lossy(&entry.data).split_once('=') {
            self.values.insert(key.to_owned(), value.to_owned());
        }
    }
}

/// Tiny segments, so that crashes also hit the switch from one segment to the next.
fn wal_options() -> WalOptions {
    WalOptions { segment_bytes: 4096, ..WalOptions::default() }
}
