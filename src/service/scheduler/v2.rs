//! The second version. A job can be cancelled, and is given up once two of its leases have ended.

use std::collections::HashSet;
use std::time::Duration;

use norn_service::{Service, Upgrade};
use serde::{Deserialize, Serialize};

use crate::v1::{self, Answer, Query};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scheduler {
    pub(crate) jobs: v1::Scheduler,
    /// The unfinished jobs whose first lease has ended.
    pub(crate) retried: HashSet<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Submit { task: String },
    Offer { worker: String },
    Finish { worker: String, job: u64, result: String },
    Delivered { job: u64 },
    Cancel { job: u64 },
}

impl Service for Scheduler {
    type Command = Command;
    type Output = Option<u64>;
    type Query = Query;
    type Answer = Answer;

    const VERSION: u32 = 2;

    fn upgrade() -> Option<Upgrade<Scheduler>> {
        Some(Upgrade::new(|jobs: v1::Scheduler, _now| Scheduler { jobs, retried: HashSet::new() }))
    }

    fn apply(&mut self, command: Command, now: Duration) -> Option<u64> {
        match command {
            Command::Submit { task } => self.jobs.apply(v1::Command::Submit { task }, now),
            Command::Offer { worker } => self.jobs.apply(v1::Command::Offer { worker }, now),
            Command::Delivered { job } => self.jobs.apply(v1::Command::Delivered { job }, now),
            Command::Finish { worker, job, result } => {
                self.jobs.apply(v1::Command::Finish { worker, job, result }, now)?;
                self.retried.remove(&job);
                Some(job)
            }
            Command::Cancel { job } => {
                let place = self.jobs.queue.iter().position(|queued| queued.id == job)?;
                self.jobs.queue.remove(place);
                self.retried.remove(&job);
                self.jobs.outbox.insert(job, "cancelled".to_owned());
                Some(job)
            }
        }
    }

    fn query(&self, query: Query) -> Answer {
        self.jobs.query(query)
    }

    fn next_wake(&self) -> Option<Duration> {
        self.jobs.next_wake()
    }

    fn wake(&mut self, now: Duration) {
        for job in self.jobs.take_expired(now) {
            if self.retried.remove(&job.id) {
                self.jobs.outbox.insert(job.id, "given up".to_owned());
            } else {
                self.retried.insert(job.id);
                self.jobs.queue.push_back(job);
            }
        }

        self.jobs.assign(now);
    }
}
