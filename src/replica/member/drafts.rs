//! How a snapshot is made without holding up the state that serves, in up to three jobs:
//!
//! 1. The last snapshot and the log give the state at a checkpoint, which is written to a file.
//! 2. If that was quick, the serving state is digested, wherever it is by then.
//! 3. The draft is restored, and must give that digest with the entries in between.
//!
//! Files are read and written in pieces, so the memory has only one state beside the serving one.

use std::time::Duration;

use norn_raft::{Entry, EntryKind, Snapshot, codec};
use norn_storage::{DiskError, DiskOp, DiskRead, FileName, MemDisk};

use super::digests::{Results, StateDigest};
use super::replicated::Replicated;
use crate::encoding::{EncodeError, Out, Pieces, Sink};
use crate::error::{Difference, Error, RestoreError};
use crate::service::program::Program;
use crate::snapshot::file_reader;
use crate::snapshot::file_writer::{FileWriter, UnsyncedFile};
use crate::snapshot::job::Sources;
use crate::snapshot_files as files;

/// The serving state is digested only if it serializes within this time, because its clients wait.
const QUICK_SAVE: Duration = Duration::from_millis(20);

/// A member's files as its jobs use them, beside the batches that its turns submit.
pub trait JobDisk: DiskRead {
    /// Changes the draft of a snapshot, and blocks until that is done.
    ///
    /// # Errors
    /// The disk has failed, or the member has stopped.
    fn write(&self, op: &DiskOp) -> Result<(), DiskError>;
}

impl JobDisk for MemDisk {
    fn write(&self, op: &DiskOp) -> Result<(), DiskError> {
        self.execute_beside_batches(op)
    }
}

/// What the jobs of a snapshot work with.
pub(super) struct Drafter<'a> {
    pub(super) program: &'a Program,
    pub(super) disk: &'a dyn JobDisk,
    pub(super) piece_bytes: usize,
}

pub(super) struct Checkpoint {
    /// It has no data yet.
    pub(super) snapshot: Snapshot,
    pub(super) position: u64,
    /// The unverified results of the serving state, which the rebuilt one must have too.
    pub(super) results: Results,
}

/// A snapshot that is not known to restore yet.
pub(super) struct Draft {
    pub(super) snapshot: Snapshot,
    digest: StateDigest,
    file_bytes: u64,
    pub(super) serving: Serving,
}

pub(super) enum Serving {
    TooLarge,
    ToBeDigested,
    /// The entries that the serving state has beyond the draft, and its digest if it has one.
    Digested(Vec<Entry>, Option<u64>),
}

pub(super) enum SaveError {
    /// The last snapshot and the log do not give the serving state, which must be saved itself.
    Replay(String),
    /// The state would not be restored, so the log must stay.
    Unsavable(Unsavable),
    /// The disk has not kept the draft, so the member must stop.
    Disk(Error),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Unsavable {
    #[error("it cannot be serialized: {0}")]
    Serialize(RestoreError),
    #[error("it cannot be restored: {0}")]
    Restore(RestoreError),
}

/// A snapshot whose file is known to restore.
pub(super) struct Checked {
    pub(super) snapshot: Snapshot,
    pub(super) file: UnsyncedFile,
    pub(super) digest: StateDigest,
}

/// Writes each piece of a state as soon as it is full.
struct DraftFile<'a> {
    drafter: &'a Drafter<'a>,
    writer: FileWriter,
    ops: Vec<DiskOp>,
    error: Option<DiskError>,
    elapsed: &'a mut dyn FnMut() -> Duration,
    disk_time: Duration,
}

impl Drafter<'_> {
    pub(super) fn rebuild(
        &self,
        sources: Sources,
        checkpoint: Checkpoint,
        mut elapsed: impl FnMut() -> Duration,
    ) -> Result<Draft, SaveError> {
        // This program has restored that snapshot exactly, at its start or before it has saved it.
        let restore = |file| self.read(&file, Replicated::restore_unchecked);
        let state = sources.snapshot.map_or_else(|| Ok(Replicated::new(self.program)), restore);

        let state =
            state.and_then(|state| replay(state, sources.entries)).map_err(failed_replay)?;
        if let Some(difference) = state.find_difference(&checkpoint.results) {
            return Err(SaveError::Replay(difference.to_string()));
        }

        self.save(&state, checkpoint.snapshot, &mut elapsed)
    }

    pub(super) fn save(
        &self,
        state: &Replicated,
        snapshot: Snapshot,
        elapsed: &mut dyn FnMut() -> Duration,
    ) -> Result<Draft, SaveError> {
        let began_at = elapsed();

        let mut ops = Vec::new();
        let writer = FileWriter::create(&mut ops);
        let disk_time = Duration::ZERO;
        let mut file = DraftFile { drafter: self, writer, ops, error: None, elapsed, disk_time };

        let mut buffer = Vec::new();
        let saved = state.save(&mut Out::in_pieces(&mut buffer, &mut file));

        let DraftFile { mut writer, mut ops, error, elapsed, disk_time, .. } = file;
        let is_quick = elapsed() < began_at + disk_time + QUICK_SAVE;
        let serving = if is_quick { Serving::ToBeDigested } else { Serving::TooLarge };

        let failed = |error: DiskError| SaveError::Disk(error.into());
        error.map_or(Ok(()), Err).map_err(failed)?;
        let digest = saved.map_err(|cause| SaveError::Unsavable(Unsavable::Serialize(cause)))?;

        writer.append(buffer.into(), &mut ops);
        let file_bytes = writer.finish(&snapshot, &mut ops);
        self.execute(&mut ops).map_err(failed)?;

        Ok(Draft { snapshot, digest, file_bytes, serving })
    }

    /// A snapshot lets the log be purged, so it must first have been restored once.
    pub(super) fn check(&self, draft: Draft) -> Result<Checked, SaveError> {
        let Draft { snapshot, digest, file_bytes, serving } = draft;

        let state = match self.read(&files::being_saved(), Replicated::restore) {
            Err(error @ (Error::Disk(_) | Error::SnapshotFile(_))) => Err(SaveError::Disk(error)),
            restored => restored.map_err(|error| SaveError::Unsavable(Unsavable::of(error))),
        }?;

        if let Serving::Digested(entries, expected) = serving {
            let index = entries.last().map_or(snapshot.index, |entry| entry.index);
            let state = replay(state, entries).map_err(failed_replay)?;

            if state.service.write_to(None).ok() != expected {
                return Err(SaveError::Replay(Difference::State(index).to_string()));
            }
        }
        Ok(Checked { snapshot, file: UnsyncedFile { bytes: file_bytes, ops: Vec::new() }, digest })
    }

    /// The next draft or start would replace the file, so a failure to remove it does no harm.
    pub(super) fn discard(&self) {
        let _ = self.disk.write(&DiskOp::Remove { file: files::being_saved() });
    }

    fn read(
        &self,
        file: &FileName,
        restore: fn(&Program, &mut Pieces) -> Result<Replicated, Error>,
    ) -> Result<Replicated, Error> {
        let restore = |pieces: &mut Pieces| restore(self.program, pieces);

        Ok(file_reader::restore(self.disk, file, self.piece_bytes, restore)?.state)
    }

    fn execute(&self, ops: &mut Vec<DiskOp>) -> Result<(), DiskError> {
        ops.drain(..).try_for_each(|op| self.disk.write(&op))
    }
}

impl Sink for DraftFile<'_> {
    fn piece_bytes(&self) -> usize {
        self.drafter.piece_bytes
    }

    fn take(&mut self, buffer: &mut Vec<u8>) -> Result<(), EncodeError> {
        let piece = std::mem::replace(buffer, Vec::with_capacity(2 * self.piece_bytes()));
        self.writer.append(piece.into(), &mut self.ops);

        let began_at = (self.elapsed)();
        let written = self.drafter.execute(&mut self.ops);
        self.disk_time += (self.elapsed)().saturating_sub(began_at);

        written.map_err(|error| serde::ser::Error::custom(self.error.insert(error)))
    }
}

impl Unsavable {
    pub(super) fn of(failed_restore: Error) -> Unsavable {
        match failed_restore {
            Error::Restore(cause) => Unsavable::Restore(cause),
            other => Unsavable::Restore(other.into()),
        }
    }
}

fn replay(mut state: Replicated, entries: Vec<Entry>) -> Result<Replicated, Error> {
    for entry in entries {
        if entry.kind != EntryKind::Normal {
            state.on_change(&codec::decode_conf_change(entry.data)?);
        } else if !entry.data.is_empty()
            && let Some(difference) = state.apply(&entry)?.difference
        {
            return Err(Error::Diverged(difference));
        }
    }
    Ok(state)
}

fn failed_replay(error: Error) -> SaveError {
    SaveError::Replay(match error {
        Error::Diverged(difference) => difference.to_string(),
        other => other.to_string(),
    })
}
