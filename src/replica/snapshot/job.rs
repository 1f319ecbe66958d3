//! The work that calls the state machine. Any of it may take seconds, so a host can run it on
//! another thread while the member goes on with heartbeats and appends.

use bytes::Bytes;
use norn_raft::{Entry, Snapshot};
use norn_storage::{DiskRead, FileName};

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
    DecodeReceived,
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
    /// The snapshot and the content of its file, unless the state cannot be saved.
    Encoded {
        state: M,
        file: Option<(Snapshot, Bytes)>,
    },
    Decoded(Result<Decoded<M>, Error>),
}

pub(crate) struct Decoded<M> {
    pub(crate) state: M,
    /// The snapshot without its data.
    pub(crate) snapshot: Snapshot,
    pub(crate) file_bytes: u64,
}

impl<M> Job<M> {
    /// Does the work with one of the three functions, and blocks until it is done.
    pub(crate) fn run<O>(
        self,
        disk: &impl DiskRead,
        apply: impl Fn(&mut M, &Entry) -> Result<O, Error>,
        save: impl FnOnce(&M) -> Option<Bytes>,
        restore: impl FnOnce(&[u8]) -> Result<M, Error>,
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
                let encode = |data| files::encode(Snapshot { data, ..snapshot.clone() });
                let content = save(&state).map(encode);

                Outcome::Encoded { state, file: content.map(|content| (snapshot, content)) }
            }
            Work::DecodeReceived => Outcome::Decoded(decode_received(disk, restore)),
        })
    }
}

fn decode_received<M>(
    disk: &impl DiskRead,
    restore: impl FnOnce(&[u8]) -> Result<M, Error>,
) -> Result<Decoded<M>, Error> {
    let (mut snapshot, file_bytes) = files::read(disk, &files::being_received())?;
    let data = std::mem::take(&mut snapshot.data);

    Ok(Decoded { state: restore(&data)?, snapshot, file_bytes })
}
