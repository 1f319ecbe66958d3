//! Writes Raft's appends to the WAL, and other files beside it, without waiting for the disk.
//!
//! One write of the WAL is in flight at a time. All appends that arrive meanwhile form the next
//! one, and share its sync.

use std::collections::VecDeque;

use norn_raft::{Entry, HardState, Index, Message, Snapshot, Term, codec};
use norn_storage::wal::{Save, UnencodedEntry, Wal, WalHardState, WalMark, WalSnapshot};
use norn_storage::{BatchId, Disk, DiskBatch, DiskError, DiskOp, DiskQueue};

use crate::{snapshot_files as files, wal_end};

/// The end of the WAL is recorded again with the first write after this many ticks.
const END_INTERVAL_TICKS: u64 = 100;

pub(crate) struct LogWriter {
    wal: Wal,
    /// The newest hard state that Raft has handed over, and the newest that is durable.
    state: HardState,
    synced: HardState,
    /// The commit index that the next write must make durable.
    wanted_commit: Index,
    appends: VecDeque<Message>,
    own_snapshot: Option<Snapshot>,
    in_flight: Option<(BatchId, LogWrite)>,
    /// The ticks since that write was submitted.
    ticks_in_write: u64,
    /// Its last record, if that is to be stored as the end of the WAL.
    new_end: Option<WalMark>,
    ticks_until_end: u64,
    unsubmitted: Vec<(FileWrite, Vec<DiskOp>)>,
    file_writes: VecDeque<FileWrite>,
    batches: u64,
}

/// The content of one write of the WAL.
pub(crate) struct LogWrite {
    /// Raft's `StorageAppend` messages. Only the first may have a snapshot.
    pub(crate) appends: Vec<Message>,
    /// A snapshot of this member's own state, which is valid from this write on.
    pub(crate) own_snapshot: Option<Snapshot>,
    pub(crate) state: HardState,
}

/// The purpose of a write that no client waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FileWrite {
    SpareSegment,
    OwnSnapshot,
    /// The received snapshot with this number has this many bytes afterwards.
    ReceivedChunk {
        transfer: u64,
        end: u64,
    },
    Removal,
    WalEnd,
}

pub(crate) enum Written {
    Log(LogWrite),
    File(FileWrite),
}

impl LogWriter {
    pub(crate) fn new(wal: Wal, state: HardState) -> LogWriter {
        LogWriter {
            wal,
            state,
            synced: state,
            wanted_commit: Index::ZERO,
            appends: VecDeque::new(),
            own_snapshot: None,
            in_flight: None,
            ticks_in_write: 0,
            new_end: None,
            ticks_until_end: 0,
            unsubmitted: Vec::new(),
            file_writes: VecDeque::new(),
            batches: 0,
        }
    }

    pub(crate) fn tick(&mut self) {
        self.ticks_in_write += u64::from(self.in_flight.is_some());
        self.ticks_until_end = self.ticks_until_end.saturating_sub(1);
    }

    pub(crate) fn ticks_in_write(&self) -> u64 {
        self.ticks_in_write
    }

    pub(crate) fn append(&mut self, append: Message) {
        self.appends.push_back(append);
    }

    /// Records a snapshot of this member's own state, whose file is durable.
    pub(crate) fn record_snapshot(&mut self, snapshot: Snapshot) {
        self.own_snapshot = Some(snapshot);
    }

    /// Whether a restart would know that `index` is committed. If not, a write will see to that.
    pub(crate) fn ensure_commit(&mut self, index: Index) -> bool {
        self.wanted_commit = index;
        self.synced.commit >= index
    }

    pub(crate) fn write_file(&mut self, purpose: FileWrite, ops: Vec<DiskOp>) {
        self.unsubmitted.push((purpose, ops));
    }

    /// Removes the segments and the snapshots before the durable snapshot at `index`.
    pub(crate) fn purge(&mut self, disk: &impl Disk, index: Index) -> Result<(), DiskError> {
        let mut ops = files::remove_older(disk, index)?;

        self.wal.release_to(index.0);
        self.wal.purge(1, &mut ops);

        self.write_file(FileWrite::Removal, ops);
        Ok(())
    }

    /// Submits what can be written now. Returns the next write that is complete.
    pub(crate) fn poll(&mut self, disk: &mut impl Disk) -> Result<Option<Written>, DiskError> {
        if let Some(write) = self.next_log_write() {
            let ops = self.encode(&write);
            if ops.is_empty() {
                return Ok(Some(Written::Log(write)));
            }

            let has_new_file = ops.iter().any(|op| matches!(op, DiskOp::SyncDir { .. }));
            if has_new_file || self.ticks_until_end == 0 {
                self.new_end = Some(self.wal.mark());
                self.ticks_until_end = END_INTERVAL_TICKS;
            }

            let id = self.submit(disk, DiskQueue::Log, ops);
            self.in_flight = Some((id, write));
            self.prepare_spare();
        }

        for (purpose, ops) in std::mem::take(&mut self.unsubmitted) {
            self.submit(disk, DiskQueue::Bulk, ops);
            self.file_writes.push_back(purpose);
        }

        let Some(completion) = disk.poll() else { return Ok(None) };
        completion.result?;

        if let Some((_, write)) = self.in_flight.take_if(|(id, _)| *id == completion.id) {
            self.synced = write.state;
            self.ticks_in_write = 0;

            if let Some(end) = self.new_end.take() {
                self.write_file(FileWrite::WalEnd, wal_end::write(end));
            }
            return Ok(Some(Written::Log(write)));
        }

        let purpose = self.file_writes.pop_front().expect("only this writer submits batches");
        if let FileWrite::SpareSegment = purpose {
            let has_succeeded = true;
            self.wal.complete_prepare(has_succeeded);
        }
        Ok(Some(Written::File(purpose)))
    }

    fn next_log_write(&mut self) -> Option<LogWrite> {
        let has_work = !self.appends.is_empty()
            || self.own_snapshot.is_some()
            || self.synced.commit < self.wanted_commit;
        if !has_work || self.in_flight.is_some() {
            return None;
        }

        // A snapshot ends the log before it, so it begins a write of its own.
        let later_snapshot = self.appends.iter().skip(1).position(|next| next.snapshot.is_some());
        let count = later_snapshot.map_or(self.appends.len(), |position| position + 1);
        let appends: Vec<Message> = self.appends.drain(..count).collect();

        // An append whose term is 0 has no new hard state.
        if let Some(newest) = appends.iter().rfind(|append| append.term != Term(0)) {
            self.state = HardState { term: newest.term, vote: newest.vote, commit: newest.commit };
        }

        Some(LogWrite { appends, own_snapshot: self.own_snapshot.take(), state: self.state })
    }

    /// The operations of a write. There are none if only the commit index has changed, which the
    /// next write will store.
    fn encode(&mut self, write: &LogWrite) -> Vec<DiskOp> {
        let LogWrite { appends, own_snapshot, state } = write;
        let mut ops = Vec::new();

        if let Some(snapshot) = appends.first().and_then(|append| append.snapshot.as_deref()) {
            ops.extend(files::adopt_received(snapshot));

            // The entries after the snapshot are not durable yet, so the stored commit index must
            // not point beyond it.
            let state = wal_state(HardState { commit: snapshot.index, ..*state });
            self.wal.skip_to(&wal_record(snapshot), state, &mut ops);
        }

        let mut entries = appends.iter().flat_map(|append| &append.entries).peekable();

        let must_sync = !ops.is_empty()
            || entries.peek().is_some()
            || own_snapshot.is_some()
            || (state.term, state.vote) != (self.synced.term, self.synced.vote)
            || self.synced.commit < self.wanted_commit;

        if must_sync {
            let snapshot = own_snapshot.as_ref().map(wal_record);
            let save = Save { entries: &[], state: Some(wal_state(*state)), snapshot, sync: true };
            self.wal.append_unencoded(&save, entries.map(wal_entry), &mut ops);
        }
        ops
    }

    /// A sync costs less in a segment that was zeroed beforehand.
    fn prepare_spare(&mut self) {
        let mut ops = Vec::new();

        if self.wal.prepare(&mut ops) {
            self.write_file(FileWrite::SpareSegment, ops);
        }
    }

    fn submit(&mut self, disk: &mut impl Disk, queue: DiskQueue, ops: Vec<DiskOp>) -> BatchId {
        self.batches += 1;
        let id = BatchId(self.batches);

        disk.submit(DiskBatch { id, queue, ops });
        id
    }
}

fn wal_entry(entry: &Entry) -> UnencodedEntry<'_> {
    UnencodedEntry::new(entry.kind as u8, entry.term.0, entry.index.0, &entry.data)
}

pub(crate) fn wal_state(state: HardState) -> WalHardState {
    WalHardState { term: state.term.0, vote: state.vote.0, commit: state.commit.0 }
}

pub(crate) fn wal_record(snapshot: &Snapshot) -> WalSnapshot {
    let conf_state = codec::encode_conf_state(&snapshot.conf_state);

    WalSnapshot { index: snapshot.index.0, term: snapshot.term.0, conf_state }
}
