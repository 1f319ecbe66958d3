//! Measures service: whether any member acknowledges a write, or serves a linearizable read.
//!
//! Requests are sent at a fixed rate without waiting for responses, so that one that is lost with a
//! leader does not add the client's timeout to the outage.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use norn_tests::Client;
use norn_tests::req::{get, put};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tonic::Status;

use super::counters::{ClientLog, PREFIX, Write};
use crate::chaos::problem::{Problem, TIMEOUT};
use crate::chaos::schedule::Load;
use crate::chaos::verdict::{self, RESOLUTION};

/// Two of five members may be faulty, so at least every third request succeeds.
const INTERVAL: Duration = RESOLUTION.checked_div(3).expect("3 is not 0");
/// Coprime to every cluster size, so that all members are read.
const WRITES_PER_READ: usize = 7;
/// A failover is measured to this, or to a tenth of its length if that is more.
const FAILOVER_RESOLUTION: Duration = Duration::from_millis(10);
const FAILOVER_RESOLUTION_DIVISOR: u32 = 10;

#[derive(Clone, Default)]
pub(crate) struct AvailabilityProber(Arc<Mutex<Record>>);

#[derive(Default)]
struct Record {
    /// Each write has its own key.
    log: ClientLog,
    /// When each request that measures service succeeded.
    responses: Vec<Instant>,
    /// The highest revision in any response.
    revision: i64,
    last_error: String,
    problems: Vec<Problem>,
}

impl AvailabilityProber {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock().expect("no holder of the record panics")
    }

    /// Sends a request to each member in turn. The rate stays the same during an outage, because
    /// more requests would prolong one that an overloaded machine has caused.
    pub(crate) async fn run(self, clients: Vec<Client>, load: Load) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        for turn in 0..=usize::MAX {
            ticks.tick().await;

            let member = turn % clients.len();
            let next = (turn + 1) % clients.len();
            let probe = self.clone();
            let client = clients[member].clone();
            let other = clients[next].clone();

            tokio::spawn(async move {
                if load == Load::Reads {
                    if probe.read(&client, member).await {
                        probe.record().responses.push(Instant::now());
                    }
                } else if probe.write(&client).await.is_ok() && turn % WRITES_PER_READ == 0 {
                    // Another member is the most likely to lack the write.
                    probe.read(&other, next).await;
                }
            });
        }
    }

    /// Returns the write's revision.
    pub(crate) async fn write(&self, client: &Client) -> Result<i64, Status> {
        let key = {
            let writes = &mut self.record().log.writes;
            let key = format!("{PREFIX}-probe/{}", writes.len());
            writes.insert(key.clone(), vec![Write { value: 1, revision: None }]);
            key
        };

        let response = client.put(put(&key, "1")).await;
        let response = response.inspect_err(|status| self.note_error(status))?;
        let revision = response.header.unwrap_or_default().revision;

        let mut record = self.record();
        record.log.writes.insert(key, vec![Write { value: 1, revision: Some(revision) }]);
        record.revision = record.revision.max(revision);
        record.responses.push(Instant::now());
        Ok(revision)
    }

    /// Returns whether the read was served.
    async fn read(&self, client: &Client, member: usize) -> bool {
        let known = self.record().revision;
        let response = client.range(get(PREFIX)).await;
        let Ok(response) = response.inspect_err(|status| self.note_error(status)) else {
            return false;
        };
        let revision = response.header.unwrap_or_default().revision;

        let mut record = self.record();
        if revision < known {
            record.problems.push(Problem::StaleRead { member, revision, known });
        }
        record.revision = record.revision.max(revision);
        true
    }

    /// The time from `start` until a write that is sent from now on is acknowledged.
    pub(crate) async fn time_failover(self, client: Client, start: Instant) -> Duration {
        let mut writes = JoinSet::new();
        while start.elapsed() < TIMEOUT {
            let probe = self.clone();
            let client = client.clone();
            writes.spawn(async move { probe.write(&client).await.map(|_| start.elapsed()) });

            let interval = FAILOVER_RESOLUTION.max(start.elapsed() / FAILOVER_RESOLUTION_DIVISOR);
            tokio::time::sleep(interval).await;

            let ended = std::iter::from_fn(|| writes.try_join_next());
            if let Some(first) = ended.flatten().flatten().min() {
                return first;
            }
        }
        TIMEOUT
    }

    /// Whether a request has succeeded after `time`. If not, returns the last error.
    pub(crate) fn served_after(&self, time: Instant) -> Result<(), String> {
        let record = self.record();
        let is_served = record.responses.last().is_some_and(|last| *last > time);
        is_served.then_some(()).ok_or_else(|| record.last_error.clone())
    }

    fn note_error(&self, status: &Status) {
        status.message().clone_into(&mut self.record().last_error);
    }

    pub(crate) fn outage(&self, start: Instant, end: Instant) -> Duration {
        verdict::outage(start, end, &self.record().responses)
    }

    pub(crate) fn take_log(&self) -> ClientLog {
        std::mem::take(&mut self.record().log)
    }

    pub(crate) fn take_problems(&self) -> Vec<Problem> {
        std::mem::take(&mut self.record().problems)
    }
}
