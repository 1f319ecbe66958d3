//! The work that calls the state machine. Any of it may take seconds, so a host can run it on
//! another thread while the member goes on with heartbeats and appends.

use norn_raft::{Entry, Snapshot};
use norn_storage::{DiskRead, FileName};

use super::file_reader::{self, Restored};
use super::file_writer::UnsyncedFile;
use crate::encoding::Pieces;
use crate::error::Error;
use crate::event::Event;
use crate::snapshot_files as files;

pub(crate) struct Job<M>(pub(crate) Work<M>);

pub(crate) enum Work<M> {
    Apply {
        state: M,
        commands: Vec<Entry>,
    },
    /// The job has the member's state until it is finished. `snapshot` has no data yet.
    Encode {
        state: M,
        snapshot: Snapshot,
    },
    DecodeReceived {
        piece_bytes: usize,
    },
}

/// What a state can be built from without the one that serves: a snapshot, and the entries after
/// it.
pub(crate) struct Sources {
    pub(crate) snapshot: Option<FileName>,
    pub(crate) entries: Vec<Entry>,
}

/// The result of a [`Job`]. `O` is the output of a command.
pub(crate) struct FinishedJob<M, O>(pub(crate) Outcome<M, O>);

pub(crate) enum Outcome<M, O> {
    Applied {
        state: M,
        events: Result<Vec<Event<O>>, Error>,
    },
    /// The snapshot and its file, unless the state cannot be saved.
    Encoded {
        state: M,
        file: Option<(Snapshot, UnsyncedFile)>,
    },
    Decoded(Result<Restored<M>, Error>),
}

impl<M> Job<M> {
    /// Does the work with one of the three functions, and blocks until it is done.
    pub(crate) fn run<O>(
        self,
        disk: &dyn DiskRead,
        apply: impl Fn(&mut M, &Entry) -> Result<O, Error>,
        save: impl FnOnce(&M, &Snapshot) -> Option<UnsyncedFile>,
        restore: impl FnOnce(&mut Pieces) -> Result<M, Error>,
    ) -> FinishedJob<M, O> {
        FinishedJob(match self.0 {
            Work::Apply { mut state, commands } => {
                let apply = |entry: Entry| {
                    let output = apply(&mut state, &entry)?;
                    Ok(Event::Applied { index: entry.index, command: entry.data, output })
                };

                let events = commands.into_iter().map(apply).collect();
                Outcome::Applied { state, events }
            }
            Work::Encode { state, snapshot } => {
                let file = save(&state, &snapshot);

                Outcome::Encoded { state, file: file.map(|file| (snapshot, file)) }
            }
            Work::DecodeReceived { piece_bytes } => {
                let file = files::being_received();

                Outcome::Decoded(file_reader::restore(disk, &file, piece_bytes, restore))
            }
        })
    }
}
