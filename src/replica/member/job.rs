//! The work that runs the user's code: commands, queries and snapshots. Any of it may take seconds,
//! so a host runs it on another thread, while the member goes on with heartbeats and appends.

use bytes::Bytes;
use norn_storage::DiskRead;

use super::protocol::Refusal;
use super::replicated::Replicated;
use crate::service::Service;
use crate::snapshot::job::{self as replica_job, Work};

/// A job answers no further query once its answers have this many bytes, so that the host can count
/// them before more are built.
const ANSWER_BYTES: usize = 1 << 20;

/// Work that has the member's state until it is finished. A member has one job at a time.
pub struct Job<S>(pub(super) Task<S>);

pub(super) enum Task<S> {
    Replica(replica_job::Job<Replicated<S>>),
    Queries { state: Replicated<S>, queries: Vec<Bytes> },
}

/// The result of a [`Job`].
pub struct FinishedJob<S: Service>(pub(super) Outcome<S>);

pub(super) enum Outcome<S: Service> {
    Replica(replica_job::FinishedJob<Replicated<S>>),
    /// The answers to the first queries. There is at least one.
    Answers {
        state: Replicated<S>,
        answers: Vec<Result<Bytes, Refusal>>,
    },
}

impl<S: Service> Job<S> {
    /// What the job does, for logs and metrics.
    pub fn kind(&self) -> &'static str {
        match &self.0 {
            Task::Queries { .. } => "query",
            Task::Replica(replica_job::Job(Work::Apply { .. })) => "apply",
            Task::Replica(replica_job::Job(Work::Encode { .. })) => "save",
            Task::Replica(replica_job::Job(Work::DecodeReceived)) => "restore",
        }
    }

    /// Does the work, and blocks until it is done. Once the job `is_overdue`, it leaves the other
    /// queries to a later one, so that commands are applied in between.
    pub fn run(self, disk: &impl DiskRead, mut is_overdue: impl FnMut() -> bool) -> FinishedJob<S> {
        let (state, queries) = match self.0 {
            Task::Replica(job) => return FinishedJob(Outcome::Replica(job.run(disk))),
            Task::Queries { state, queries } => (state, queries),
        };

        let mut answers = Vec::new();
        let mut bytes = 0;

        for query in queries {
            let answer = state.answer(&query);
            bytes += answer.as_ref().map_or(0, Bytes::len);
            answers.push(answer);

            if bytes >= ANSWER_BYTES || is_overdue() {
                break;
            }
        }
        FinishedJob(Outcome::Answers { state, answers })
    }
}
