//! How a snapshot is made without holding up the state that serves, in up to three jobs:
//!
//! 1. The last snapshot and the log give the state at a checkpoint, which is serialized.
//! 2. If that was quick, the serving state is digested, wherever it is by then.
//! 3. The draft is restored, and must give that digest with the entries in between.

use std::time::Duration;

use bytes::Bytes;
use norn_raft::{Entry, EntryKind, Snapshot, codec};
use norn_storage::DiskRead;

use super::digests::{Results, StateDigest};
use super::replicated::Replicated;
use crate::error::{Difference, Error, RestoreError};
use crate::service::program::Program;
use crate::snapshot::job::Sources;
use crate::snapshot_files as files;

/// The serving state is digested only if it serializes within this time, because its clients wait.
const QUICK_SAVE: Duration = Duration::from_millis(20);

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
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Unsavable {
    #[error("it cannot be serialized: {0}")]
    Serialize(RestoreError),
    #[error("it cannot be restored: {0}")]
    Restore(RestoreError),
}

/// A snapshot without its data, the content of its file, and its digest.
pub(super) type Checked = (Snapshot, Bytes, StateDigest);

pub(super) fn rebuild(
    program: &Program,
    disk: &impl DiskRead,
    (sources, checkpoint): (Sources, Checkpoint),
    mut elapsed: impl FnMut() -> Duration,
) -> Result<Draft, SaveError> {
    // This program has restored that snapshot exactly, at its start or before it has saved it.
    let restore = |file| Replicated::restore_unchecked(program, &files::read(disk, &file)?.0.data);
    let state = sources.snapshot.map_or_else(|| Ok(Replicated::new(program)), restore);

    let state = state.and_then(|state| replay(state, sources.entries)).map_err(failed_replay)?;
    if let Some(difference) = state.find_difference(&checkpoint.results) {
        return Err(SaveError::Replay(difference.to_string()));
    }

    let began_at = elapsed();
    let (data, digest) = save(&state).map_err(SaveError::Unsavable)?;

    let is_quick = elapsed() < began_at + QUICK_SAVE;
    let serving = if is_quick { Serving::ToBeDigested } else { Serving::TooLarge };
    Ok(Draft { snapshot: Snapshot { data, ..checkpoint.snapshot }, digest, serving })
}

pub(super) fn check(program: &Program, draft: Draft) -> Result<Checked, SaveError> {
    let Draft { snapshot, digest, serving } = draft;
    let state = restore(program, &snapshot.data).map_err(SaveError::Unsavable)?;

    // The state may be large, so it is dropped before the file's content is made.
    match serving {
        Serving::Digested(entries, expected) => {
            let index = entries.last().map_or(snapshot.index, |entry| entry.index);
            let state = replay(state, entries).map_err(failed_replay)?;

            if state.service.write_to(None).ok() != expected {
                return Err(SaveError::Replay(Difference::State(index).to_string()));
            }
        }
        Serving::TooLarge | Serving::ToBeDigested => drop(state),
    }

    let without_data = Snapshot { data: Bytes::new(), ..snapshot.clone() };
    Ok((without_data, files::encode(snapshot), digest))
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

/// A snapshot lets the log be purged, so it must first have been restored once.
pub(super) fn save_and_check(state: &Replicated) -> Result<(Bytes, StateDigest), Unsavable> {
    let (data, digest) = save(state)?;

    restore(&state.program, &data)?;
    Ok((data, digest))
}

fn save(state: &Replicated) -> Result<(Bytes, StateDigest), Unsavable> {
    state.save().map_err(Unsavable::Serialize)
}

fn restore(program: &Program, data: &[u8]) -> Result<Replicated, Unsavable> {
    Replicated::restore(program, data).map_err(|error| match error {
        Error::Restore(cause) => Unsavable::Restore(cause),
        other => Unsavable::Restore(other.into()),
    })
}
