//! The first version. It stays unchanged for as long as a group may still run it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use norn_service::Service;
use serde::{Deserialize, Serialize};

pub(crate) const LEASE: Duration = Duration::from_secs(30);

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scheduler {
    pub(crate) submitted: u64,
    pub(crate) queue: VecDeque<Job>,
    pub(crate) idle_workers: VecDeque<String>,
    /// For each worker, its job and the end of its lease.
    pub(crate) leases: HashMap<String, (Job, Duration)>,
    /// The results that the webhook has not taken yet, by job.
    pub(crate) outbox: BTreeMap<u64, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) id: u64,
    pub(crate) task: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Submit { task: String },
    Offer { worker: String },
    Finish { worker: String, job: u64, result: String },
    Delivered { job: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    JobOf { worker: String },
    NextResult,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Answer {
    NotYet,
    Job(Job),
    /// The worker has not offered itself, or its lease has ended.
    NoJob,
    Result(u64, String),
}

impl Service for Scheduler {
    type Command = Command;
    /// The job that the command has affected.
    type Output = Option<u64>;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command, now: Duration) -> Option<u64> {
        let job = match command {
            Command::Submit { task } => {
                self.submitted += 1;
                self.queue.push_back(Job { id: self.submitted, task });
                Some(self.submitted)
            }
            Command::Offer { worker } => {
                if !self.leases.contains_key(&worker) && !self.idle_workers.contains(&worker) {
                    self.idle_workers.push_back(worker);
                }
                None
            }
            Command::Finish { worker, job, result } => {
                self.leases.get(&worker).filter(|(leased, _)| leased.id == job)?;
                self.leases.remove(&worker);
                self.outbox.insert(job, result);
                Some(job)
            }
            Command::Delivered { job } => self.outbox.remove(&job).map(|_| job),
        };

        self.assign(now);
        job
    }

    fn query(&self, query: Query) -> Answer {
        match query {
            Query::JobOf { worker } => match self.leases.get(&worker) {
                Some((job, _)) => Answer::Job(job.clone()),
                None if self.idle_workers.contains(&worker) => Answer::NotYet,
                None => Answer::NoJob,
            },
            Query::NextResult => match self.outbox.first_key_value() {
                Some((job, result)) => Answer::Result(*job, result.clone()),
                None => Answer::NotYet,
            },
        }
    }

    fn next_wake(&self) -> Option<Duration> {
        self.leases.values().map(|(_, end)| *end).min()
    }

    fn wake(&mut self, now: Duration) {
        let expired = self.take_expired(now);

        self.queue.extend(expired);
        self.assign(now);
    }
}

impl Scheduler {
    pub(crate) fn assign(&mut self, now: Duration) {
        let count = self.idle_workers.len().min(self.queue.len());

        for (worker, job) in self.idle_workers.drain(..count).zip(self.queue.drain(..count)) {
            self.leases.insert(worker, (job, now + LEASE));
        }
    }

    pub(crate) fn take_expired(&mut self, now: Duration) -> Vec<Job> {
        let expired = self.leases.extract_if(|_, (_, end)| *end <= now);
        let mut jobs: Vec<Job> = expired.map(|(_, (job, _))| job).collect();

        // Each member's hash map has another order.
        jobs.sort_by_key(|job| job.id);
        jobs
    }
}
