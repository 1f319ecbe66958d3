//! The work that runs the user's code: commands, queries and snapshots. Any of it may take seconds,
//! so a host runs it on another thread, while the member goes on with heartbeats and appends.

use std::time::Duration;

use bytes::Bytes;
use norn_raft::{Entry, Snapshot};

use super::digests::StateDigest;
use super::drafts::{Checked, Checkpoint, Draft, Drafter, JobDisk, SaveError, Serving};
use super::protocol::{Read, Refusal};
use super::replicated::{AppliedBatch, Replicated};
use crate::encoding::Pieces;
use crate::service::program::Program;
use crate::snapshot::job::{self as replica_job, Sources, Work};

/// After this time a job leaves the other queries to a later one, so that commands are applied.
const QUERY_SLICE: Duration = Duration::from_millis(5);
/// A job answers no further query once its answers have this many bytes, so that the host can count
/// them before more are built.
const ANSWER_BYTES: usize = 1 << 20;

/// At most one job of a member has its state. Beside that, one may save a snapshot.
pub struct Job {
    pub(super) program: Program,
    pub(super) piece_bytes: usize,
    pub(super) task: Task,
}

pub(super) enum Task {
    Replica(replica_job::Job<Replicated>),
    Queries {
        state: Replicated,
        queries: Vec<Read>,
    },
    Rebuild(Sources, Checkpoint),
    /// `entries` are those that the state has beyond the draft.
    Digest {
        state: Replicated,
        draft: Draft,
        entries: Vec<Entry>,
    },
    Check(Draft),
}

/// The result of a [`Job`].
pub struct FinishedJob(pub(super) Outcome);

pub(super) enum Outcome {
    Replica {
        finished: replica_job::FinishedJob<Replicated, AppliedBatch>,
        /// Present if the job has encoded the serving state.
        encoded: Option<Result<StateDigest, SaveError>>,
    },
    /// The answers to the first queries. There is at least one. `None` is one that its client has.
    Answers {
        state: Replicated,
        answers: Vec<Option<Result<Bytes, Refusal>>>,
    },
    Rebuilt(Result<Draft, SaveError>),
    Digested {
        state: Replicated,
        draft: Draft,
    },
    Checked(Result<Checked, SaveError>),
}

impl Task {
    pub(super) fn applies_commands(&self) -> bool {
        matches!(self, Task::Replica(replica_job::Job(Work::Apply { .. })))
    }
}

impl Job {
    /// What the job does, for logs and metrics.
    pub fn kind(&self) -> &'static str {
        match &self.task {
            Task::Queries { .. } => "query",
            Task::Replica(replica_job::Job(Work::Apply { .. })) => "apply",
            Task::Replica(replica_job::Job(Work::DecodeReceived { .. })) => "restore",
            Task::Replica(replica_job::Job(Work::Encode { .. }))
            | Task::Rebuild(..)
            | Task::Digest { .. }
            | Task::Check(_) => "save",
        }
    }

    /// Whether the member goes on serving during this job.
    pub fn is_in_background(&self) -> bool {
        matches!(self.task, Task::Rebuild(..) | Task::Check(_))
    }

    /// Does the work, and blocks until it is done. `elapsed` is the time since the job has begun.
    pub fn run(self, disk: &dyn JobDisk, elapsed: impl FnMut() -> Duration) -> FinishedJob {
        let Job { program, piece_bytes, task } = self;
        let drafter = Drafter { program: &program, disk, piece_bytes };

        let outcome = match task {
            Task::Replica(job) => run_for_replica(job, &drafter),
            Task::Queries { state, queries } => answer(state, queries, elapsed),
            Task::Rebuild(sources, checkpoint) => {
                Outcome::Rebuilt(drafter.rebuild(sources, checkpoint, elapsed))
            }
            Task::Digest { state, mut draft, entries } => {
                draft.serving = Serving::Digested(entries, state.service.write_to(None).ok());
                Outcome::Digested { state, draft }
            }
            Task::Check(draft) => Outcome::Checked(drafter.check(draft)),
        };

        if let Outcome::Rebuilt(Err(_))
        | Outcome::Checked(Err(_))
        | Outcome::Replica { encoded: Some(Err(_)), .. } = outcome
        {
            drafter.discard();
        }
        FinishedJob(outcome)
    }
}

fn run_for_replica(job: replica_job::Job<Replicated>, drafter: &Drafter) -> Outcome {
    let mut encoded = None;

    let save = |state: &Replicated, snapshot: &Snapshot| {
        let draft = drafter.save(state, snapshot.clone(), &mut || Duration::ZERO);

        let (file, digest) = match draft.and_then(|draft| drafter.check(draft)) {
            Ok(Checked { file, digest, .. }) => (Some(file), Ok(digest)),
            Err(error) => (None, Err(error)),
        };
        encoded = Some(digest);
        file
    };
    let restore = |snapshot: &mut Pieces| Replicated::restore(drafter.program, snapshot);

    let finished = job.run(drafter.disk, Replicated::apply, save, restore);
    Outcome::Replica { finished, encoded }
}

fn answer(state: Replicated, queries: Vec<Read>, mut elapsed: impl FnMut() -> Duration) -> Outcome {
    let mut answers = Vec::new();
    let mut bytes = 0;

    for Read { query, seen } in queries {
        let answer = state.answer(&query);
        let is_seen = seen.is_some_and(|seen| answer.as_ref().is_ok_and(|value| seen.is(value)));

        let answer = (!is_seen).then_some(answer);
        bytes += answer.iter().flatten().map(Bytes::len).sum::<usize>();
        answers.push(answer);

        if bytes >= ANSWER_BYTES || elapsed() >= QUERY_SLICE {
            break;
        }
    }
    Outcome::Answers { state, answers }
}
