//! A node's disk writes and the handling of their completions.
//!
//! There are two queues, each with at most one batch in flight. Operations that arise in the
//! meantime form the next batch:
//!
//! ```text
//!          writes                                 who waits    when it is done
//!   log    raft's entries and votes, synced       a client     acknowledge to raft and the leader
//!   bulk   revision log, checkpoints, segments    no client    release memory, purge, go on
//! ```
//!
//! A commit index alone is not worth a write: it goes out with the next entries, or after a tick
//! without any. Small changes to the revision log wait for the next tick.
//!
//! Membership changes are the exception. Once the caller has its response, the operator may switch
//! machines off. A member that lost the commit index in a power failure would then wait for their
//! votes forever. So that commit index is synced before the response is sent.

mod no_space;

use std::collections::VecDeque;

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use norn_raft::{Entry, HardState, Index, Message, MessageKind, Snapshot, codec};
use norn_storage::identity::{self, Identity};
use norn_storage::revlog::{AppendId, CheckpointTicket, GcTicket};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::{Save, UnencodedEntry, WalEntry, WalHardState, WalMark, WalSnapshot};
use norn_storage::{BatchId, Completion, DiskBatch, DiskError, DiskOp, DiskQueue, FileName};
use serde::{Deserialize, Serialize};

use crate::ids::CallId;
use crate::log::Log;
use crate::turn::Turn;
use crate::{Error, Time};

/// Delay before retrying a write that failed on a full disk.
pub(crate) const RETRY_MS: u64 = 500;
/// Bytes of applied changes that trigger a bulk batch before the next tick. No client waits for
/// these changes, since the write-ahead log has them, and a small write costs as much as a large
/// write. Until they are written, they are read from memory.
const BULK_BYTES_MIN: Knob<usize> = Knob::new(256 << 10, 200..=4_000);

/// The writes that are in flight on the two queues, and those that wait for their turn.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WriteQueues {
    /// The id of the last batch that was submitted.
    next_batch: u64,
    /// Raft append messages not yet submitted to the disk.
    pub(crate) appends: VecDeque<Message>,
    /// Raft apply messages that are held back because too many applied changes are unwritten.
    pub(crate) applies: VecDeque<Message>,
    log: Option<LogWrite>,
    bulk: Option<BulkWrite>,
    pub(crate) next_bulk: PendingBulkBatch,
    /// Whether a spare WAL segment is being preallocated.
    pub(crate) is_preparing_spare: bool,
    /// Raft's hard state as the WAL has it, synced or not.
    pub(crate) saved: WalHardState,
    /// The newest commit index synced since startup, which a restart will recover. 0 if there is
    /// none.
    synced_commit: u64,
    /// Hard state with a commit index that the WAL does not have yet.
    unsaved: Option<WalHardState>,
    /// Whether a WAL write with an fsync has begun since the last tick.
    has_synced_in_tick: bool,
    /// Membership changes whose commit index is not synced, and the replies that wait for it,
    /// oldest first.
    #[serde(skip)]
    changes: VecDeque<PendingConfChange>,
    /// Whether something was applied that the revision log does not have yet.
    pub(crate) has_applied: bool,
    /// A durable snapshot that will replace the state.
    #[serde(skip)]
    pub(crate) install: Option<PendingInstall>,
    /// The desired content of the identity file, which names the newest synced WAL record.
    pub(crate) identity: Identity,
    /// The file's content once the emitted writes are done. `None` if it must be created.
    identity_on_disk: Option<Identity>,
    /// Whether the WAL is corrupt and must be rewritten when it next records a checkpoint.
    pub(crate) rewrites_wal: bool,
}

/// The next bulk batch: operations that no client waits for.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PendingBulkBatch {
    ops: Vec<DiskOp>,
    /// The parts of the batch, which determine what happens on completion.
    parts: Vec<BulkPart>,
    /// Bytes of applied changes.
    bytes: usize,
    /// Whether a tick has passed since the last batch.
    is_due: bool,
}

impl WriteQueues {
    /// Whether a membership change is not durable yet, or the state is about to be replaced.
    pub(crate) fn waits_for_change(&self) -> bool {
        !self.changes.is_empty() || self.install.is_some()
    }

    /// Batches submitted to the disk that have neither completed nor failed.
    pub(crate) fn in_flight(&self) -> impl Iterator<Item = &DiskBatch> {
        let log = self.log.iter().filter(|write| write.retry_at.is_none());
        let bulk = self.bulk.iter().filter(|write| write.retry_at.is_none());
        log.map(|write| &write.batch).chain(bulk.map(|write| &write.batch))
    }
}

impl PendingBulkBatch {
    /// The list to add the next part's operations to. [`PendingBulkBatch::end_part`] ends that
    /// part.
    pub(crate) fn ops(&mut self) -> &mut Vec<DiskOp> {
        &mut self.ops
    }

    /// Ends a part whose operations, if any, were already added.
    pub(crate) fn end_part(&mut self, part: BulkPart) {
        self.parts.push(part);
    }

    pub(crate) fn add(&mut self, op: DiskOp, part: BulkPart) {
        self.ops.push(op);
        self.parts.push(part);
    }

    /// Adds applied changes, which `append` lists as operations.
    pub(crate) fn add_applied(&mut self, append: impl FnOnce(&mut Vec<DiskOp>) -> AppendId) {
        let before = self.ops.len();
        let id = append(&mut self.ops);
        assert!(self.ops.len() > before, "{id:?} writes nothing, and would be forgotten at once");

        self.bytes += self.ops[before..].iter().map(DiskOp::data_len).sum::<usize>();
        self.end_part(BulkPart::Appended(id));
    }

    /// Drops the batch, except for the removals of temporary files and spare WAL segments, and
    /// returns its parts. No background task may be waiting for any of them.
    pub(crate) fn discard(&mut self, wal_dir: &FileName) -> Vec<BulkPart> {
        use BulkPart::{Checkpoint, Collected, Prepared};

        let is_unneeded = |file: &FileName| file.is_temporary() || file.parent() == *wal_dir;
        self.ops.retain(|op| matches!(op, DiskOp::Remove { file } if is_unneeded(file)));
        self.bytes = 0;

        let parts = std::mem::take(&mut self.parts);
        let is_awaited = |part| matches!(part, &Checkpoint { .. } | Collected(_) | Prepared);
        assert!(!parts.iter().any(is_awaited), "a background task would wait forever: {parts:?}");
        parts
    }

    /// Whether to write the batch now: a tick has passed, or there are enough bytes of applied
    /// changes, or there is a part that should not wait. `unwritten_bytes` is the limit at which
    /// applying pauses.
    fn is_due(&self, unwritten_bytes: usize) -> bool {
        let may_wait = |part: &BulkPart| matches!(part, BulkPart::Appended(_));
        let enough = BULK_BYTES_MIN.get().min(unwritten_bytes / 2);
        self.is_due || self.bytes >= enough || !self.parts.iter().all(may_wait)
    }
}

/// An applied membership change whose commit index is not synced yet.
#[derive(Debug)]
struct PendingConfChange {
    index: Index,
    reply: Option<(CallId, Result<Bytes, Error>)>,
}

/// A WAL write that is in flight, or waits for its retry.
#[derive(Debug, Serialize, Deserialize)]
struct LogWrite {
    batch: DiskBatch,
    is_synced: bool,
    /// Raft's messages that complete with this write.
    appends: Vec<Message>,
    /// The checkpoint that this write records.
    recorded: Option<WalSnapshot>,
    state: Option<WalHardState>,
    /// The last record of the batch.
    mark: WalMark,
    /// When to retry, after a failure on a full disk. `None` while the batch is in flight.
    retry_at: Option<Time>,
    has_lacked_space: bool,
}

/// A bulk batch that is in flight, or waits for its retry.
#[derive(Debug, Serialize, Deserialize)]
struct BulkWrite {
    batch: DiskBatch,
    parts: Vec<BulkPart>,
    retry_at: Option<Time>,
}

/// One part of a bulk batch. It determines what happens when the batch completes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum BulkPart {
    Appended(AppendId),
    Checkpoint { ticket: CheckpointTicket, snapshot: WalSnapshot },
    Prepared,
    Collected(GcTicket),
    Removed(FileName),
    ExportStep,
    ImageStep,
    Replacement,
    Other,
}

/// The outcome of a disk batch.
#[derive(Debug)]
pub(crate) enum WriteOutcome {
    /// These raft messages are in the WAL. `recorded` is the checkpoint that it recorded, if any.
    Log {
        recorded: Option<WalSnapshot>,
        appends: Vec<Message>,
    },
    Bulk(Vec<BulkPart>),
    /// The disk was full. The batch will be retried.
    DiskFull {
        /// Whether the retry gets the space of the spare WAL segment.
        has_freed_spare: bool,
    },
    /// The disk has no space for the new state next to the current one.
    NoSpaceForReplacement,
}

/// A received snapshot that is durable and will become the state.
#[derive(Debug)]
pub(crate) struct PendingInstall {
    pub(crate) file: FileName,
    pub(crate) snapshot: Snapshot,
    /// Raft's local messages about the snapshot and the entries after it, all of them durable. Raft
    /// is stepped with them once the state is replaced.
    pub(crate) for_raft: Vec<Message>,
    /// Whether all preparation that can run while the old state serves is done.
    pub(crate) is_ready: bool,
}

impl PendingInstall {
    pub(crate) fn new(file: FileName, snapshot: Snapshot) -> PendingInstall {
        PendingInstall { file, snapshot, for_raft: Vec::new(), is_ready: false }
    }
}

impl WriteQueues {
    /// Starts from the WAL's hard state. Startup may have found a higher commit index, `committed`,
    /// because a commit index is not synced on its own. The WAL must have that index before it
    /// records a snapshot, because a snapshot past the commit index is ignored.
    pub(crate) fn new(saved: WalHardState, committed: Index, identity: Identity) -> WriteQueues {
        WriteQueues {
            next_batch: 0,
            appends: VecDeque::new(),
            applies: VecDeque::new(),
            log: None,
            bulk: None,
            next_bulk: PendingBulkBatch::default(),
            is_preparing_spare: false,
            saved,
            synced_commit: 0,
            unsaved: (committed.0 > saved.commit)
                .then_some(WalHardState { commit: committed.0, ..saved }),
            has_synced_in_tick: false,
            changes: VecDeque::new(),
            has_applied: false,
            install: None,
            identity,
            identity_on_disk: None,
            rewrites_wal: false,
        }
    }

    /// Emits the operations that bring the identity file in `dir` up to date. `on_disk` is its
    /// current content.
    pub(crate) fn update_identity(
        &mut self,
        dir: &FileName,
        on_disk: Option<Identity>,
        ops: &mut Vec<DiskOp>,
    ) {
        match on_disk {
            None => self.identity.create(dir, ops),
            Some(old) if old != self.identity => ops.push(self.identity.update(dir)),
            Some(_) => {}
        }
        self.identity_on_disk = Some(self.identity);
    }

    /// Whether the write in flight records a checkpoint. A rewrite of the WAL is such a write.
    pub(crate) fn is_recording_checkpoint(&self) -> bool {
        self.log.as_ref().is_some_and(|write| write.recorded.is_some())
    }

    /// Makes the next bulk batch create the identity file, which is missing or damaged.
    pub(crate) fn recreate_identity(&mut self) {
        self.identity_on_disk = None;
    }

    /// Whether the identity file in `dir` is complete, which it is not while it is being created.
    pub(crate) fn has_identity_file(&self, dir: &FileName) -> bool {
        // Only a creation syncs the file. A batch that waits for space no longer has the operations
        // that ran, so look for the sync, which is after the write.
        let sync = DiskOp::Sync { file: dir.join(identity::FILE) };
        let is_being_created = self.bulk.iter().any(|write| write.batch.ops.contains(&sync));
        self.identity_on_disk.is_some() && !is_being_created
    }
}

/// Prepares the rest of a log batch for a retry, after its operation at `ran` failed on a full
/// disk.
///
/// A write that did not fit ends in the middle of a sector. If it were continued there, a power
/// loss could restore that sector with trailing zeros between newer ones, leaving a record that
/// does not look torn. So the file is first durably truncated to where this batch began writing it.
fn rewind_failed_batch(ops: &mut Vec<DiskOp>, ran: usize) {
    let Some(DiskOp::Write { file, .. }) = ops.get(ran) else {
        ops.drain(..ran);
        return;
    };

    // Find the first of the consecutive writes to this file.
    let file = file.clone();
    let writes_file = |op: &DiskOp| matches!(op, DiskOp::Write { file: name, .. } if *name == file);
    let first = ops[..ran].iter().rposition(|op| !writes_file(op)).map_or(0, |before| before + 1);
    let DiskOp::Write { offset: len, .. } = ops[first] else {
        unreachable!("the operations from `first` to `ran` are writes")
    };

    ops.splice(..first, [DiskOp::SetLen { file: file.clone(), len }, DiskOp::Sync { file }]);
}

impl Log {
    /// Starts the next WAL write, if there is one. `to_record` is a durable checkpoint for the
    /// write to record. Returns true if raft's messages completed without a write, in which case
    /// raft may have more to do.
    pub(crate) fn write(&mut self, turn: &mut Turn, to_record: &mut Option<WalSnapshot>) -> bool {
        let is_installing = self.work.install.is_some();
        let is_install_ready = self.work.install.as_ref().is_some_and(|install| install.is_ready);
        // Snapshots are installed one at a time.
        let must_wait = is_installing && self.work.appends.front().is_some_and(carries_snapshot);
        sometimes!("a snapshot waits for the install of another", must_wait);
        if self.work.log.is_some() || is_install_ready || must_wait {
            return false;
        }

        let last_change = self.work.changes.back().map(|change| change.index);
        if self.work.appends.is_empty() && to_record.is_none() && last_change.is_none() {
            return false;
        }

        let AppendBatch { appends, entries, state, snapshot, mut ops } =
            self.work.take_append_batch(&turn.config.snap_dir);
        let is_second = snapshot.is_some() && is_installing;
        assert!(!is_second, "{snapshot:?} arrives while another one is being installed");

        // A received snapshot supersedes a checkpoint that is not recorded yet. Recording it after
        // the snapshot would send the next start back to before the gap.
        let is_outdated = snapshot.is_some() || is_installing;
        sometimes!(
            "a received snapshot supersedes an unrecorded checkpoint",
            is_outdated && to_record.is_some()
        );
        let recorded = to_record.take().filter(|_| !is_outdated);
        let record = snapshot.or_else(|| recorded.clone());

        // A new commit index alone is not worth a write.
        let saved = self.work.saved;
        let has_voted = state.is_some_and(|new| (new.term, new.vote) != (saved.term, saved.vote));
        if entries.is_empty() && !has_voted && record.is_none() && last_change.is_none() {
            self.work.unsaved = state.or(self.work.unsaved);
            for append in appends {
                self.complete_append(turn, append);
            }
            return true;
        }

        // This write includes or supersedes the unsaved hard state, which is therefore cleared.
        // Written later, that state would lower the commit index, and the next start would ignore
        // newer snapshots.
        let mut state = state.or(self.work.unsaved);
        self.work.unsaved = None;
        if let Some(index) = last_change {
            // A membership change is only acknowledged once its commit index is synced.
            let known = state.unwrap_or(saved);
            state = Some(WalHardState { commit: known.commit.max(index.0), ..known });
        }

        if let Some(state) = state {
            let goes_back = state.term < saved.term || state.commit < saved.commit;
            assert!(!goes_back, "{state:?} is written after {saved:?}");
        }
        if let Some(record) = &record {
            // The next start ignores a snapshot past the commit index.
            let commit = state.unwrap_or(saved).commit;
            assert!(record.index <= commit, "{record:?} is recorded, and {commit} is committed");
        }

        // A rewrite records the checkpoint by itself.
        let is_rewritten = match &recorded {
            Some(checkpoint) => self.rewrite_wal(turn, checkpoint, &mut ops),
            None => false,
        };
        let mut record = if is_rewritten { None } else { record };

        // A power loss may keep only the beginning of a write. If that had entries, and not the
        // commit index that makes their snapshot valid, a start would join them to the old log.
        let has_snapshot_and_entries = appends.iter().any(carries_snapshot) && !entries.is_empty();
        sometimes!("a snapshot shares its WAL write with later entries", has_snapshot_and_entries);

        if let Some(snapshot) = record.take_if(|_| has_snapshot_and_entries) {
            let state = Some(WalHardState { commit: snapshot.index, ..state.unwrap_or(saved) });
            let save = Save { entries: &[], state, snapshot: Some(snapshot), sync: false };
            self.wal.append(&save, &mut ops);
        }

        let save = Save { entries: &[], state, snapshot: record, sync: true };
        let entries = entries.iter().map(|Entry { kind, term, index, data }| {
            UnencodedEntry::new(*kind as u8, term.0, index.0, data)
        });
        self.wal.append_unencoded(&save, entries, &mut ops);
        self.work.has_synced_in_tick = true;

        let batch = self.work.new_batch(DiskQueue::Log, ops);
        turn.out.disk.push(batch.clone());
        self.work.log = Some(LogWrite {
            batch,
            is_synced: true,
            appends,
            recorded,
            state,
            mark: self.wal.mark(),
            retry_at: None,
            has_lacked_space: false,
        });

        false
    }

    /// Replaces a corrupt WAL with one that starts at a durable checkpoint and has the stable
    /// entries and hard state from memory. The writes are added to `ops`. Returns false if no
    /// rewrite is needed or possible.
    fn rewrite_wal(
        &mut self,
        turn: &mut Turn,
        checkpoint: &WalSnapshot,
        ops: &mut Vec<DiskOp>,
    ) -> bool {
        if !self.work.rewrites_wal {
            return false;
        }

        let storage = self.raft.storage();
        let from = Index(checkpoint.index).next();
        let to = storage.last_index().next();
        // A checkpoint that started before the corruption was found may be too old. Another
        // checkpoint follows. `u64::MAX` puts no limit on the bytes.
        let Ok(entries) = storage.entries(from, to, u64::MAX) else { return false };
        let entries: Vec<WalEntry> = entries.iter().map(wal_entry).collect();
        let saved = self.work.saved;
        let state = WalHardState { commit: saved.commit.max(checkpoint.index), ..saved };

        // Sync the old tail first. A power loss may leave it beside the new segment, and a scrub
        // would take a torn record at its end for corruption.
        if self.wal.mark() != self.work.identity.synced {
            self.wal.append(&Save { entries: &[], state: None, snapshot: None, sync: true }, ops);
        }

        sometimes!(
            "the WAL is rewritten with uncommitted entries",
            entries.last().is_some_and(|last| last.index > state.commit)
        );
        self.wal.rewrite(checkpoint, &entries, state, ops);
        self.work.rewrites_wal = false;

        let fields = vec![
            ("snapshot-index", checkpoint.index.to_string()),
            ("entries", entries.len().to_string()),
        ];
        turn.info("rewriting the write-ahead log from memory", fields);
        true
    }

    /// Flushes deferred writes: applied changes and the commit index. Called on every tick.
    pub(crate) fn flush_deferred(&mut self, turn: &mut Turn) {
        self.retry_writes(turn);
        self.work.next_bulk.is_due = true;

        // While entries keep coming, they would wait for the disk to finish this write.
        let is_busy = std::mem::take(&mut self.work.has_synced_in_tick);
        if is_busy || self.work.log.is_some() || !self.work.appends.is_empty() {
            return;
        }
        // With no other write in flight or due, the commit index gets a write of its own.
        let Some(state) = self.work.unsaved.take() else { return };
        let saved = self.work.saved;
        if state == saved {
            return;
        }
        assert!(saved.commit < state.commit, "{state:?} is written after {saved:?}");

        let mut ops = Vec::new();
        let save = Save { entries: &[], state: Some(state), snapshot: None, sync: false };
        self.wal.append(&save, &mut ops);
        self.start_unsynced_write(turn, ops, Some(state));
    }

    /// Starts a WAL write that no response waits for.
    fn start_unsynced_write(
        &mut self,
        turn: &mut Turn,
        ops: Vec<DiskOp>,
        state: Option<WalHardState>,
    ) {
        assert!(self.work.log.is_none(), "two WAL batches in flight");

        let batch = self.work.new_batch(DiskQueue::Log, ops);
        turn.out.disk.push(batch.clone());
        self.work.log = Some(LogWrite {
            batch,
            is_synced: false,
            appends: Vec::new(),
            recorded: None,
            state,
            mark: self.wal.mark(),
            retry_at: None,
            has_lacked_space: false,
        });
    }

    /// Handles the completion of a batch. `None` if the node has failed.
    pub(crate) fn handle_completion(
        &mut self,
        turn: &mut Turn,
        completion: Completion,
    ) -> Option<WriteOutcome> {
        let Completion { id, ran, result } = completion;
        if let Some(write) = self.work.log.take_if(|write| write.batch.id == id) {
            assert!(write.retry_at.is_none(), "{id:?} is done twice");
            self.handle_log_completion(turn, write, ran, result)
        } else if let Some(write) = self.work.bulk.take_if(|write| write.batch.id == id) {
            assert!(write.retry_at.is_none(), "{id:?} is done twice");
            self.handle_bulk_completion(turn, write, ran, result)
        } else {
            panic!("completion of {id:?}, which is not in flight");
        }
    }

    /// Handles the end of a WAL write, of whose operations `ran` have succeeded. Success records
    /// what is durable, and a full disk schedules a retry. Any other error fails the node and
    /// returns `None`.
    fn handle_log_completion(
        &mut self,
        turn: &mut Turn,
        mut write: LogWrite,
        ran: usize,
        result: Result<(), DiskError>,
    ) -> Option<WriteOutcome> {
        match result {
            Ok(()) => {}
            Err(DiskError::NoSpace { file }) => {
                sometimes!("a WAL write fails on a full disk");
                turn.warn(
                    "no space for the write-ahead log; waiting for free space",
                    vec![("file", file.to_string())],
                );

                rewind_failed_batch(&mut write.batch.ops, ran);
                write.retry_at = Some(turn.now + RETRY_MS);
                write.has_lacked_space = true;
                self.work.log = Some(write);

                // A preallocation in flight counts as freeing the spare segment too: it is about to
                // fail or to end, and the segment's space can then be released.
                let has_freed_spare = self.work.is_preparing_spare
                    || self.remove_spare_segment()
                    || self.work.is_removing();
                return Some(WriteOutcome::DiskFull { has_freed_spare });
            }
            // After a failed sync the content of the disk is unknown: going on could lose
            // acknowledged writes.
            Err(error) => {
                sometimes!("a WAL write or sync fails with an I/O error");
                turn.fail(&format!("write-ahead log: {error}"));
                return None;
            }
        }

        if write.is_synced {
            self.work.identity.synced = write.mark;
        }
        if let Some(state) = write.state {
            self.work.saved = state;
            if write.is_synced {
                let before = self.work.synced_commit;
                assert!(state.commit >= before, "synced commit {} after {before}", state.commit);
                self.work.synced_commit = state.commit;
                self.work.release_durable_changes(turn, Index(state.commit));
            }
        }

        Some(WriteOutcome::Log { recorded: write.recorded, appends: write.appends })
    }

    /// Completes a raft append message that is durable or needed no write.
    pub(crate) fn complete_append(&mut self, turn: &mut Turn, append: Message) {
        assert!(append.kind == MessageKind::StorageAppend, "not for the disk: {append:?}");

        let storage = self.raft.storage_mut();
        if !append.entries.is_empty() {
            storage.append(append.entries);
        }
        // The term is 0 if the hard state has not changed.
        if append.term.0 != 0 {
            storage.set_hard_state(HardState {
                term: append.term,
                vote: append.vote,
                commit: append.commit,
            });
        }

        for response in append.responses {
            // A later leader may have replaced the entry before its write began. No quorum can
            // acknowledge such an entry, so only the current term matters.
            let is_ack = response.kind == MessageKind::AppResp && !response.reject;
            let is_current = is_ack && response.term == self.raft.term();
            let is_early = is_current && response.index > self.raft.storage().last_index();
            debug_assert!(!is_early, "entry {} is acknowledged, and not durable", response.index);

            if response.to != self.raft.id() {
                turn.out.messages.push(response);
            } else if let Some(install) = &mut self.work.install {
                sometimes!(
                    "entries become durable while a snapshot is installed",
                    response.snapshot.is_none() && response.kind == MessageKind::StorageAppendResp
                );

                // Raft must not see the snapshot as applied before the state is replaced.
                install.for_raft.push(response);
            } else {
                self.step_self(turn, response);
            }
        }
    }

    /// Handles the end of a bulk batch, of whose operations `ran` have succeeded. On a full disk
    /// the rest is retried, unless the batch writes a replacement state. Any other error fails the
    /// node and returns `None`.
    fn handle_bulk_completion(
        &mut self,
        turn: &mut Turn,
        mut write: BulkWrite,
        ran: usize,
        result: Result<(), DiskError>,
    ) -> Option<WriteOutcome> {
        match result {
            Ok(()) => Some(WriteOutcome::Bulk(write.parts)),
            Err(DiskError::NoSpace { .. })
                if matches!(write.parts[..], [BulkPart::Replacement]) =>
            {
                Some(WriteOutcome::NoSpaceForReplacement)
            }
            Err(DiskError::NoSpace { file }) => {
                sometimes!("a bulk batch fails on a full disk after some operations", ran > 0);
                turn.warn(
                    "no space for a background write; waiting for free space",
                    vec![("file", file.to_string())],
                );

                write.batch.ops.drain(..ran);
                // Give up the preallocation of the spare segment, to get its space.
                let had_spare = write.parts.iter().any(|part| matches!(part, BulkPart::Prepared));
                write.parts.retain(|part| !matches!(part, BulkPart::Prepared));
                if had_spare {
                    self.work.is_preparing_spare = false;
                }

                let has_freed_spare = self.release_spare_segment(&mut write.batch.ops);
                write.retry_at = Some(turn.now + RETRY_MS);
                self.work.bulk = Some(write);
                Some(WriteOutcome::DiskFull { has_freed_spare })
            }
            Err(error) => {
                turn.fail(&format!("revision log: {error}"));
                None
            }
        }
    }
}

/// The raft append messages for one write, and the WAL records that they produce.
struct AppendBatch {
    appends: Vec<Message>,
    entries: Vec<Entry>,
    state: Option<WalHardState>,
    snapshot: Option<WalSnapshot>,
    /// Operations that precede the WAL write: they write the snapshot file.
    ops: Vec<DiskOp>,
}

pub(crate) fn wal_entry(entry: &Entry) -> WalEntry {
    WalEntry { term: entry.term.0, index: entry.index.0, data: codec::encode_entry(entry) }
}

fn carries_snapshot(append: &Message) -> bool {
    append.snapshot.as_ref().is_some_and(|snapshot| !snapshot.is_empty())
}

impl WriteQueues {
    /// Takes the messages for the next write: a snapshot alone, or all up to the next snapshot.
    fn take_append_batch(&mut self, snap_dir: &FileName) -> AppendBatch {
        let mut batch = AppendBatch {
            appends: Vec::new(),
            entries: Vec::new(),
            state: None,
            snapshot: None,
            ops: Vec::new(),
        };

        while let Some(append) = self.appends.front() {
            let is_snapshot = carries_snapshot(append);
            if is_snapshot && (self.install.is_some() || !batch.appends.is_empty()) {
                break;
            }

            let append = self.appends.pop_front().expect("checked above");
            batch.add(&append, snap_dir);
            batch.appends.push(append);
            if is_snapshot {
                break;
            }
        }

        let count = batch.appends.len();
        let snapshot = &batch.snapshot;
        assert!(snapshot.is_none() || count == 1, "{snapshot:?} with {count} messages");
        batch
    }
}

impl AppendBatch {
    /// Adds the entries, the hard state and the snapshot of one of raft's append messages.
    fn add(&mut self, append: &Message, snap_dir: &FileName) {
        for entry in &append.entries {
            // A new leader may have replaced what was queued and not written yet.
            let index = entry.index;
            sometimes!(
                "a leader replaces entries that wait for their WAL write",
                self.entries.last().is_some_and(|queued| queued.index >= index)
            );
            self.entries.truncate(self.entries.partition_point(|queued| queued.index < index));

            let last = self.entries.last().map_or(index.prev(), |last| last.index);
            assert_eq!(index, last.next(), "entries without a gap");
            self.entries.push(entry.clone());
        }

        // The term is 0 if the hard state has not changed.
        if append.term.0 != 0 {
            self.state = Some(WalHardState {
                term: append.term.0,
                vote: append.vote.0,
                commit: append.commit.0,
            });
        }

        if let Some(received) = append.snapshot.as_ref().filter(|snapshot| !snapshot.is_empty()) {
            let index = received.index.0;
            let term = received.term.0;
            let conf_state = codec::encode_conf_state(&received.conf_state);
            self.snapshot = Some(WalSnapshot { index, term, conf_state });

            let body = codec::encode_snapshot(received);
            snap_file::save(snap_dir, SnapName { term, index }, &body, &mut self.ops);
        }
    }
}

impl WriteQueues {
    fn new_batch(&mut self, queue: DiskQueue, ops: Vec<DiskOp>) -> DiskBatch {
        self.next_batch += 1;
        DiskBatch { id: BatchId(self.next_batch), queue, ops }
    }

    /// Holds the reply to a membership change, the last entry applied, until its commit index is
    /// synced, so that the change survives a restart.
    pub(crate) fn await_change(
        &mut self,
        index: Index,
        reply: Option<(CallId, Result<Bytes, Error>)>,
    ) {
        let last = self.changes.back().map(|change| change.index);
        assert!(last < Some(index), "change {index} is applied after change {last:?}");

        self.changes.push_back(PendingConfChange { index, reply });
    }

    /// Sends the held replies to the membership changes up to the synced index `commit`.
    fn release_durable_changes(&mut self, turn: &mut Turn, commit: Index) {
        while self.changes.front().is_some_and(|change| change.index <= commit) {
            let change = self.changes.pop_front().expect("checked above");
            if let Some((call_id, result)) = change.reply {
                turn.reply(call_id, result);
            }
        }
    }

    /// Whether a restart would know every membership change that this node has applied.
    pub(crate) fn is_membership_durable(&self) -> bool {
        self.changes.is_empty()
    }

    /// The newest commit index synced since startup. 0 if there is none.
    pub(crate) fn durable_commit(&self) -> u64 {
        self.synced_commit
    }

    /// Submits the next bulk batch if it is due. Returns the parts that are done already, because
    /// they have no operations.
    pub(crate) fn flush_bulk(&mut self, turn: &mut Turn) -> Vec<BulkPart> {
        if self.bulk.is_some() || turn.is_failed || self.install.is_some() {
            return Vec::new();
        }

        if self.next_bulk.is_due {
            let mut ops = std::mem::take(&mut self.next_bulk.ops);
            self.update_identity(&turn.config.rev_dir, self.identity_on_disk, &mut ops);
            self.next_bulk.ops = ops;
        }

        if self.next_bulk.ops.is_empty() {
            let bytes = self.next_bulk.bytes;
            assert!(bytes == 0, "{bytes} bytes without an operation that writes them");
            return std::mem::take(&mut self.next_bulk.parts);
        }

        if self.next_bulk.is_due(turn.config.limits.unwritten_bytes) {
            let PendingBulkBatch { ops, parts, .. } = std::mem::take(&mut self.next_bulk);
            self.submit_bulk(turn, ops, parts);
        }
        Vec::new()
    }

    pub(crate) fn submit_bulk(&mut self, turn: &mut Turn, ops: Vec<DiskOp>, parts: Vec<BulkPart>) {
        assert!(self.bulk.is_none(), "two bulk batches in flight");
        let batch = self.new_batch(DiskQueue::Bulk, ops);
        turn.out.disk.push(batch.clone());
        self.bulk = Some(BulkWrite { batch, parts, retry_at: None });
    }

    /// The batch that the WAL is writing.
    pub(crate) fn log_batch(&self) -> Option<BatchId> {
        self.log.as_ref().filter(|write| write.retry_at.is_none()).map(|write| write.batch.id)
    }

    /// Whether the current WAL write has failed for lack of space, however often it was retried.
    pub(crate) fn wal_waits_for_space(&self) -> bool {
        self.log.as_ref().is_some_and(|write| write.has_lacked_space)
    }

    /// The bulk batch that the disk is writing.
    pub(crate) fn bulk_batch(&self) -> Option<BatchId> {
        self.bulk.as_ref().filter(|write| write.retry_at.is_none()).map(|write| write.batch.id)
    }

    /// Whether the next attempt of the bulk batch begins by removing a file.
    pub(crate) fn is_removing(&self) -> bool {
        let first = self.bulk.as_ref().and_then(|write| write.batch.ops.first());
        matches!(first, Some(DiskOp::Remove { .. }))
    }

    /// The remaining operations of the bulk batch that waits for space.
    pub(crate) fn failed_bulk_ops(&mut self) -> Option<&mut Vec<DiskOp>> {
        let failed = self.bulk.as_mut().filter(|write| write.retry_at.is_some());
        failed.map(|write| &mut write.batch.ops)
    }

    /// Whether a bulk batch is in flight or waits for its retry.
    pub(crate) fn bulk_is_busy(&self) -> bool {
        self.bulk.is_some()
    }

    /// Whether no write is in flight or waits for its retry.
    pub(crate) fn is_idle(&self) -> bool {
        self.log.is_none() && self.bulk.is_none()
    }

    /// Whether background tasks may run: no bulk batch is in flight, and the state is not being
    /// replaced.
    pub(crate) fn can_run_background_tasks(&self, turn: &Turn) -> bool {
        !self.bulk_is_busy() && self.install.is_none() && !turn.is_failed
    }
}
