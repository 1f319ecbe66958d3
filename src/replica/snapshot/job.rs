//! The work that calls the state machine. Any of it may take seconds, so a host can run it on
//! another thread while the member goes on with heartbeats and appends.

use bytes::Bytes;
use norn_raft::{Entry, Snapshot};
use norn_storage::DiskRead;

use crate::error::Error;
use crate::event::Event;
use crate::snapshot_files as files;
use crate::state_machine::StateMachine;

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

/// The result of a [`Job`].
pub(crate) struct FinishedJob<M: StateMachine>(pub(crate) Outcome<M>);

pub(crate) enum Outcome<M: StateMachine> {
    Applied { state: M, events: Vec<Event<M::Output>> },
    Encoded { state: M, snapshot: Snapshot, content: Bytes },
    Decoded(Result<Decoded<M>, Error>),
}

pub(crate) struct Decoded<M> {
    pub(crate) state: M,
    /// The snapshot without its data.
    pub(crate) snapshot: Snapshot,
    pub(crate) file_bytes: u64,
}

impl<M: StateMachine> Job<M> {
    /// Does the work, and blocks until it is done.
    pub(crate) fn run(self, disk: &impl DiskRead) -> FinishedJob<M> {
        FinishedJob(match self.0 {
            Work::Apply { mut state, commands } => {
                let apply = |Entry { index, data: command, .. }| {
                    let output = state.apply(&command);
                    Event::Applied { index, command, output }
                };

                let events = commands.into_iter().map(apply).collect();
                Outcome::Applied { state, events }
            }
            Work::Encode { state, snapshot } => {
                let content = files::encode(Snapshot { data: state.save(), ..snapshot.clone() });
                Outcome::Encoded { state, snapshot, content }
            }
            Work::DecodeReceived => Outcome::Decoded(decode_received(disk)),
        })
    }
}

fn decode_received<M: StateMachine>(disk: &impl DiskRead) -> Result<Decoded<M>, Error> {
    let (mut snapshot, file_bytes) = files::read(disk, &files::being_received())?;
    let data = std::mem::take(&mut snapshot.data);

    let state = M::restore(&data).map_err(Error::Restore)?;
    Ok(Decoded { state, snapshot, file_bytes })
}
