//! When a replica takes and installs snapshots. It works on one at a time:
//!
//! ```text
//!   own:       Idle -> Encoding -> Saving     the file, then the WAL's record -> Idle
//!   received:  Idle -> Decoding -> Installing Raft takes it, then the WAL     -> Idle
//! ```

use bytes::Bytes;
use norn_raft::{Index, Snapshot};
use norn_storage::Disk;

use super::Replica;
use crate::error::Error;
use crate::event::Event;
use crate::log_writer::FileWrite;
use crate::options::Options;
use crate::snapshot::job::{Decoded, Job, Work};
use crate::snapshot::receiver::Receiver;
use crate::snapshot::sender::{Sender, Sizes};
use crate::snapshot_files as files;
use crate::state_machine::StateMachine;

/// A snapshot is due after this many bytes of entries, however few they are. Otherwise large
/// commands would fill the memory and the disk.
const SNAPSHOT_BYTES: u64 = 64 << 20;
/// From this size on, a state is saved only once the entries have half its size. So the cost of
/// snapshots for each command does not grow with the state.
const LARGE_STATE_BYTES: u64 = 1 << 20;
/// About what an entry takes in memory beside its command.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

pub(super) struct Snapshots<M> {
    pub(super) sender: Sender,
    pub(super) receiver: Receiver,
    phase: Phase<M>,
    interval_entries: u64,
    sizes: Sizes,
}

enum Phase<M> {
    Idle,
    /// A job has the state.
    Encoding,
    Saving {
        snapshot: Snapshot,
        file_bytes: u64,
    },
    Decoding,
    Installing {
        state: M,
        file_bytes: u64,
    },
}

impl<M> Snapshots<M> {
    pub(super) fn new(options: &Options, file_bytes: u64) -> Snapshots<M> {
        Snapshots {
            sender: Sender::default(),
            receiver: Receiver::default(),
            phase: Phase::Idle,
            interval_entries: options.snapshot_entries.max(1),
            sizes: Sizes { file_bytes, chunk_bytes: options.snapshot_chunk_bytes.max(1) },
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// Whether the state is here, and is not about to be replaced.
    pub(crate) fn has_state(&self) -> bool {
        self.state.is_some()
            && !matches!(self.snapshots.phase, Phase::Decoding | Phase::Installing { .. })
    }

    /// The length of the newest snapshot's file.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshots.sizes.file_bytes
    }

    pub(super) fn take_snapshot_job(&mut self) -> Option<Job<M>> {
        if !matches!(self.snapshots.phase, Phase::Idle) {
            return None;
        }

        if self.snapshots.receiver.take_complete_file() {
            self.snapshots.phase = Phase::Decoding;
            return Some(Job(Work::DecodeReceived));
        }

        let index = self.raft.applied();
        if self.state_index != index || !self.decide_on_snapshot() {
            return None;
        }

        let term = self.raft.term_at(index).expect("the log has the entries after its snapshot");
        let conf_state = self.raft.conf_state();
        let snapshot = Snapshot { index, term, conf_state, ..Snapshot::default() };

        self.snapshots.sender.on_snapshot_begun();
        self.snapshots.phase = Phase::Encoding;
        Some(Job(Work::Encode { state: self.state.take()?, snapshot }))
    }

    /// Whether to take a snapshot now. It waits for followers that are catching up from the
    /// current one, because they would otherwise need the next one too, and so on for ever.
    fn decide_on_snapshot(&mut self) -> bool {
        let Snapshots { sender, interval_entries, sizes, .. } = &self.snapshots;
        let storage = self.raft.storage();

        let last = storage.own_snapshot().index;
        let applied = self.raft.applied();
        let entries = applied.since(last);
        let bytes = storage.payload_bytes(last, applied) + entries * ENTRY_OVERHEAD_BYTES;

        if sender.wants_new_snapshot() {
            // A snapshot is named after its index, so a new one needs a new entry.
            if self.raft.last_index() == last {
                let _ = self.raft.propose(Default::default());
            }
            return entries > 0;
        }

        let is_due = (entries >= *interval_entries || bytes >= SNAPSHOT_BYTES)
            && (sizes.file_bytes < LARGE_STATE_BYTES || bytes >= sizes.file_bytes / 2);
        if !is_due {
            return false;
        }

        let behind = sender.followers_before(&self.raft, self.compaction_index(applied));
        if !behind.is_empty() && bytes < 2 * SNAPSHOT_BYTES.max(sizes.file_bytes) {
            return false;
        }

        self.snapshots.sender.abandon(&mut self.raft, behind);
        true
    }

    pub(super) fn save_snapshot(&mut self, snapshot: Snapshot, content: Bytes) {
        let file_bytes = content.len() as u64;

        self.log.write_file(FileWrite::OwnSnapshot, files::save(&snapshot, content));
        self.snapshots.phase = Phase::Saving { snapshot, file_bytes };
    }

    pub(super) fn on_decoded(&mut self, decoded: Result<Decoded<M>, Error>) -> Result<(), Error> {
        if let Err(Error::SnapshotFile(_)) = decoded {
            self.snapshots.receiver.report_corruption();
            self.finish_receiving();
            return Ok(());
        }

        self.offer_to_raft(decoded?)
    }

    /// Raft ignores the snapshot if its leader is deposed, or if the log has reached it meanwhile.
    fn offer_to_raft(&mut self, decoded: Decoded<M>) -> Result<(), Error> {
        let Decoded { state, snapshot, file_bytes } = decoded;
        let first_index = self.raft.first_index();

        self.step_raft(self.snapshots.receiver.message_for_raft(snapshot))?;

        if self.raft.first_index() > first_index {
            self.snapshots.phase = Phase::Installing { state, file_bytes };
        } else {
            self.finish_receiving();
        }
        Ok(())
    }

    fn finish_receiving(&mut self) {
        self.snapshots.receiver.finish(&mut self.log);
        self.snapshots.phase = Phase::Idle;
    }

    pub(super) fn on_file_written(&mut self, purpose: FileWrite) {
        match (purpose, &self.snapshots.phase) {
            (FileWrite::OwnSnapshot, Phase::Saving { snapshot, .. }) => {
                self.log.record_snapshot(snapshot.clone());
            }
            (FileWrite::ReceivedChunk { transfer, end }, _) => {
                self.snapshots.receiver.on_written(transfer, end);
            }
            _ => {}
        }
    }

    /// Replaces the state and the log with the received snapshot, which is durable now.
    pub(super) fn install_snapshot(
        &mut self,
        disk: &impl Disk,
        snapshot: Snapshot,
        events: &mut Vec<Event<M::Output>>,
    ) -> Result<(), Error> {
        let phase = std::mem::replace(&mut self.snapshots.phase, Phase::Idle);
        let Phase::Installing { state, file_bytes } = phase else {
            unreachable!("Raft gets only snapshots that are decoded");
        };

        let index = snapshot.index;
        assert!(self.state.replace(state).is_some(), "no job runs during an installation");
        self.state_index = index;
        self.raft.storage_mut().apply_snapshot(snapshot).expect("Raft takes only a newer snapshot");

        // The snapshot includes the entries that were still to be applied.
        for (_, responses) in std::mem::take(&mut self.committed) {
            self.deliver(responses, events)?;
        }

        events.push(Event::SnapshotInstalled(index));
        self.finish_receiving();
        self.on_snapshot_replaced(disk, index, file_bytes)
    }

    /// Compacts the log on disk and in memory, because this member's own snapshot is durable.
    pub(super) fn compact(&mut self, disk: &impl Disk, snapshot: Snapshot) -> Result<(), Error> {
        let phase = std::mem::replace(&mut self.snapshots.phase, Phase::Idle);
        let Phase::Saving { file_bytes, .. } = phase else {
            unreachable!("the WAL records only a snapshot that is saved");
        };

        let Snapshot { index, conf_state, data, .. } = snapshot;
        let compaction_index = self.compaction_index(index);

        let storage = self.raft.storage_mut();
        storage.create_snapshot(index, conf_state, data).expect("it is newer than the last");
        // An error means that the log is already shorter.
        let _ = storage.compact(compaction_index);

        self.on_snapshot_replaced(disk, index, file_bytes)
    }

    /// The newest entries before a snapshot stay in memory, so that a slow follower needs none.
    fn compaction_index(&self, snapshot: Index) -> Index {
        let by_count = snapshot.minus(self.snapshots.interval_entries / 2);
        let by_bytes = self.raft.storage().compaction_index_for_bytes(snapshot, SNAPSHOT_BYTES / 2);

        by_count.max(by_bytes)
    }

    fn on_snapshot_replaced(
        &mut self,
        disk: &impl Disk,
        index: Index,
        file_bytes: u64,
    ) -> Result<(), Error> {
        self.snapshots.sizes.file_bytes = file_bytes;
        self.snapshots.sender.on_snapshot_replaced(&mut self.raft);

        Ok(self.log.purge(disk, index)?)
    }

    pub(super) fn poll_transfers(
        &mut self,
        disk: &impl Disk,
        events: &mut Vec<Event<M::Output>>,
    ) -> Result<(), Error> {
        let Snapshots { sender, receiver, sizes, .. } = &mut self.snapshots;

        receiver.drop_if_stale(&self.raft, &mut self.log);
        events.extend(receiver.acks.drain(..).map(Event::Send));

        Ok(sender.poll(&self.raft, disk, *sizes, events)?)
    }
}
