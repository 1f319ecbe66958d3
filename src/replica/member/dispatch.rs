//! Which job a member begins next, and what it does with the result.

use std::time::Duration;

use super::Member;
use super::drafts::Checked;
use super::job::{FinishedJob, Job, Outcome, Task};
use super::protocol::Reply;
use crate::error::Error;

impl<T> Member<T> {
    /// The next job. The host runs it, on any thread, and passes its result to a turn. It asks
    /// until there is none. A query waits until the host `has_room` for its answer.
    pub fn take_job(&mut self, has_room: impl Fn(&T) -> bool) -> Option<Job> {
        let task = self.take_background_task().or_else(|| self.take_task_with_state(has_room))?;

        let piece_bytes = self.settings.replica.snapshot_chunk_bytes.max(1) as usize;
        Some(Job { program: self.program.clone(), piece_bytes, task })
    }

    fn take_task_with_state(&mut self, has_room: impl Fn(&T) -> bool) -> Option<Task> {
        if !self.replica.has_state() {
            return None;
        }
        self.pending.resume_waits(self.summary.changed_at, self.tick);

        let task = if let Some(digest) = self.take_digest_task() {
            Some(digest)
        } else if self.have_queries_priority {
            self.take_queries(has_room).or_else(|| self.take_replica_task())
        } else {
            self.take_replica_task().or_else(|| self.take_queries(has_room))
        }?;

        self.have_queries_priority = matches!(task, Task::Replica(_));
        self.own_job_since = (!task.applies_commands()).then_some(self.tick);
        Some(task)
    }

    /// A job costs two switches of threads. So if nobody waits for the commands, they are applied
    /// together, once they fill a job or a tick has passed.
    fn take_replica_task(&mut self) -> Option<Task> {
        let is_awaited = self.raft().is_leader() || self.has_requests();
        let is_due = is_awaited
            || self.raft().applied() < self.committed_at_tick
            || self.replica.has_full_job();

        let job = self.replica.take_snapshot_job();
        job.or_else(|| is_due.then(|| self.replica.take_commands())?).map(Task::Replica)
    }

    fn take_queries(&mut self, has_room: impl Fn(&T) -> bool) -> Option<Task> {
        let queries = Some(self.pending.begin_queries(has_room)).filter(|all| !all.is_empty())?;
        let state = self.replica.lend_state().expect("the caller has seen the state");

        Some(Task::Queries { state, queries })
    }

    pub(super) fn finish_job(&mut self, finished: FinishedJob, now: Duration) -> Result<(), Error> {
        if !matches!(finished.0, Outcome::Rebuilt(_) | Outcome::Checked(_)) {
            self.own_job_since = None;
            self.tried_successors.clear();
        }

        match finished.0 {
            Outcome::Replica { finished, encoded } => {
                let mut events = Vec::new();
                self.replica.finish_job(finished, &mut events)?;

                if let Some(result) = encoded {
                    self.on_encoded(result)?;
                }
                self.handle_events(events, now)?;
            }
            Outcome::Answers { state, answers } => {
                self.replica.return_state(state);

                let changed_at = self.summary.changed_at;
                for (token, answer) in self.pending.finish_queries(answers, changed_at, self.tick) {
                    let result = answer.map(|answer| answer.map(Reply::Value));
                    self.respond(token, result.unwrap_or(Ok(Reply::Unchanged)));
                }
            }
            Outcome::Rebuilt(Ok(draft)) => self.on_draft(draft),
            Outcome::Digested { state, draft } => {
                self.replica.return_state(state);
                self.on_draft(draft);
            }
            Outcome::Checked(Ok(Checked { snapshot, file, digest })) => {
                self.replica.finish_encoding(Some((snapshot, file)));
                self.on_encoded(Ok(digest))?;
            }
            Outcome::Rebuilt(Err(error)) | Outcome::Checked(Err(error)) => {
                self.replica.finish_encoding(None);
                self.on_encoded(Err(error))?;
            }
        }
        Ok(())
    }
}
