//! When a replica takes and installs snapshots. It works on one at a time:
//!
//! ```text
//!   own:       Idle -> Encoding -> Saving     the file, then the WAL's record -> Idle
//!   received:  Idle -> Decoding -> Installing Raft takes it, then the WAL     -> Idle
//! ```

use bytes::Bytes;
use norn_raft::{Entry, Index, Snapshot};
use norn_storage::{Disk, DiskError, DiskRead};

use super::Replica;
use crate::error::Error;
use crate::event::Event;
use crate::log_writer::FileWrite;
use crate::options::Options;
use crate::snapshot::file_reader::Restored;
use crate::snapshot::file_writer::UnsyncedFile;
use crate::snapshot::job::{Job, Sources, Work};
use crate::snapshot::receiver::Receiver;
use crate::snapshot::sender::{Sender, Sizes};
use crate::snapshot_files as files;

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
    /// Whether the serving state is to be saved.
    is_requested: bool,
    interval_entries: u64,
    sizes: Sizes,
}

enum Phase<M> {
    Idle,
    /// A job has the state, or builds its own.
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
            is_requested: false,
            interval_entries: options.snapshot_entries.max(1),
            sizes: Sizes { file_bytes, chunk_bytes: options.snapshot_chunk_bytes.max(1) },
        }
    }
}

impl<M> Replica<M> {
    /// Whether the state is here, and is not about to be replaced.
    pub(crate) fn has_state(&self) -> bool {
        self.state.is_some()
            && !matches!(self.snapshots.phase, Phase::Decoding | Phase::Installing { .. })
    }

    /// The length of the newest snapshot's file.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshots.sizes.file_bytes
    }

    pub(crate) fn take_snapshot_job(&mut self) -> Option<Job<M>> {
        if !matches!(self.snapshots.phase, Phase::Idle) {
            return None;
        }

        if self.snapshots.receiver.take_complete_file() {
            self.snapshots.phase = Phase::Decoding;

            let piece_bytes = self.snapshots.sizes.chunk_bytes as usize;
            return Some(Job(Work::DecodeReceived { piece_bytes }));
        }

        let index = self.raft.applied();
        if self.state_index != index || !std::mem::take(&mut self.snapshots.is_requested) {
            return None;
        }

        self.begin_encoding(index);
        Some(Job(Work::Encode {
            state: self.state.take()?,
            snapshot: self.describe_snapshot(index),
        }))
    }

    /// The snapshot at `index` without its data. No later change of the members may be applied.
    pub(crate) fn describe_snapshot(&self, index: Index) -> Snapshot {
        let term = self.raft.term_at(index).expect("the log has the entries after its snapshot");

        Snapshot { index, term, conf_state: self.raft.conf_state(), ..Snapshot::default() }
    }

    /// Has the next job save the serving state. The log must have an entry after its snapshot.
    pub(crate) fn request_snapshot(&mut self) {
        self.snapshots.is_requested = true;
    }

    pub(super) fn request_snapshot_if_due(&mut self) {
        let last = self.raft.storage().own_snapshot().index;
        let applied = self.raft.applied();
        let is_needed = self.needs_snapshot_for_follower();

        // A snapshot is named after its index, so a new one needs a new entry.
        if is_needed && self.raft.last_index() == last {
            let _ = self.raft.propose(Default::default());
        }

        self.snapshots.is_requested = applied > last
            && (is_needed || self.is_snapshot_due(last))
            && self.can_replace_snapshot(applied);
    }

    /// Whether a follower cannot use the current snapshot.
    pub(crate) fn needs_snapshot_for_follower(&self) -> bool {
        self.snapshots.sender.wants_new_snapshot()
    }

    /// The memory that the applied entries after `index` take.
    fn bytes_after(&self, index: Index) -> u64 {
        let applied = self.raft.applied();

        self.raft.storage().payload_bytes(index, applied)
            + applied.since(index) * ENTRY_OVERHEAD_BYTES
    }

    /// Whether the entries after `index` are worth a snapshot.
    pub(crate) fn is_snapshot_due(&self, index: Index) -> bool {
        let Snapshots { interval_entries, sizes, .. } = self.snapshots;
        let (entries, bytes) = (self.raft.applied().since(index), self.bytes_after(index));

        (entries >= interval_entries || bytes >= SNAPSHOT_BYTES)
            && (sizes.file_bytes < LARGE_STATE_BYTES || bytes >= sizes.file_bytes / 2)
    }

    /// Whether the entries after `index` take more than the snapshot, and are not few.
    pub(crate) fn has_outgrown_snapshot(&self, index: Index) -> bool {
        self.bytes_after(index) >= SNAPSHOT_BYTES.max(self.snapshot_bytes())
    }

    /// Whether the next snapshot must not wait for anybody.
    pub(crate) fn is_log_too_long(&self) -> bool {
        let bytes = self.bytes_after(self.raft.storage().own_snapshot().index);

        bytes >= 2 * SNAPSHOT_BYTES.max(self.snapshot_bytes())
    }

    /// Whether a snapshot at `index` may begin now. It waits for followers that are catching up
    /// from the current one, because they would otherwise need the next one too, and so on for
    /// ever.
    pub(crate) fn can_replace_snapshot(&self, index: Index) -> bool {
        let Snapshots { sender, phase, .. } = &self.snapshots;

        matches!(phase, Phase::Idle)
            && index <= self.raft.applied()
            && (sender.followers_before(&self.raft, self.compaction_index(index)).is_empty()
                || sender.wants_new_snapshot()
                || self.is_log_too_long())
    }

    fn begin_encoding(&mut self, index: Index) {
        let compaction_index = self.compaction_index(index);
        let sender = &mut self.snapshots.sender;

        if !sender.wants_new_snapshot() {
            let behind = sender.followers_before(&self.raft, compaction_index);
            sender.abandon(&mut self.raft, behind);
        }

        sender.on_snapshot_begun();
        self.snapshots.phase = Phase::Encoding;
    }

    /// Begins a snapshot at `index` that the caller builds, and passes to `finish_encoding`.
    pub(crate) fn begin_rebuild(&mut self, index: Index) -> Sources {
        self.begin_encoding(index);

        let last = self.raft.storage().own_snapshot();

        Sources {
            snapshot: (!last.is_empty()).then(|| files::name_of(last)),
            entries: self.entries_between(last.index, index),
        }
    }

    /// The entries that the state has after `index`.
    pub(crate) fn applied_after(&self, index: Index) -> Vec<Entry> {
        self.entries_between(index, self.state_index)
    }

    fn entries_between(&self, after: Index, last: Index) -> Vec<Entry> {
        let entries = (after.0 + 1..=last.0).map(|at| self.raft.entry(Index(at)).cloned());

        entries.collect::<Option<_>>().expect("the log has all entries after its snapshot")
    }

    /// Saves a snapshot by completing its file. Without one, the last snapshot stays.
    pub(crate) fn finish_encoding(&mut self, file: Option<(Snapshot, UnsyncedFile)>) {
        assert!(matches!(self.snapshots.phase, Phase::Encoding), "a snapshot has begun");

        let Some((snapshot, UnsyncedFile { bytes: file_bytes, mut ops })) = file else {
            self.snapshots.sender.on_snapshot_failed();
            self.snapshots.phase = Phase::Idle;
            return;
        };

        files::adopt_saved(&snapshot, &mut ops);
        self.log.write_file(FileWrite::OwnSnapshot, ops);
        self.snapshots.phase = Phase::Saving { snapshot, file_bytes };
    }

    /// The piece of the newest snapshot's file that begins at `offset`.
    pub(crate) fn read_snapshot(
        &self,
        disk: &impl DiskRead,
        offset: u64,
    ) -> Result<Bytes, DiskError> {
        let file = files::name_of(self.raft.storage().own_snapshot());

        disk.read_at(&file, offset, 4 * self.snapshots.sizes.chunk_bytes as usize)
    }

    pub(super) fn on_decoded(&mut self, decoded: Result<Restored<M>, Error>) -> Result<(), Error> {
        if let Err(Error::SnapshotFile(_)) = decoded {
            self.snapshots.receiver.report_corruption();
            self.finish_receiving();
            return Ok(());
        }

        self.offer_to_raft(decoded?)
    }

    /// Raft ignores the snapshot if its leader is deposed, or if the log has reached it meanwhile.
    fn offer_to_raft(&mut self, decoded: Restored<M>) -> Result<(), Error> {
        let Restored { state, snapshot, file_bytes } = decoded;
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
    pub(super) fn install_snapshot<O>(
        &mut self,
        disk: &impl Disk,
        snapshot: Snapshot,
        events: &mut Vec<Event<O>>,
    ) -> Result<(), Error> {
        let phase = std::mem::replace(&mut self.snapshots.phase, Phase::Idle);
        let Phase::Installing { state, file_bytes } = phase else {
            unreachable!("Raft gets only snapshots that are decoded");
        };

        let index = snapshot.index;
        assert!(self.state.replace(state).is_some(), "no job runs during an installation");
        self.state_index = index;
        self.snapshots.is_requested = false;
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

    pub(super) fn poll_transfers<O>(
        &mut self,
        disk: &impl Disk,
        events: &mut Vec<Event<O>>,
    ) -> Result<(), Error> {
        let Snapshots { sender, receiver, sizes, .. } = &mut self.snapshots;

        receiver.drop_if_stale(&self.raft, &mut self.log);
        events.extend(receiver.acks.drain(..).map(Event::Send));

        Ok(sender.poll(&self.raft, disk, *sizes, events)?)
    }
}
