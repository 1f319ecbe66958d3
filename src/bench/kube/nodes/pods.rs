//! Pod churn: whenever a pod starts, the oldest one is deleted.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::request_op::Request;
use prost::Message as _;

use super::{Object, conditional_txn, record_revision, update_txn};
use crate::requests::{GRANT, RANGE, TXN};
use crate::status::CallFailure;
use crate::unary::call;
use crate::wire::GrpcConnection;

/// How long an apiserver uses one lease for its events, and the maximum number of events per lease.
const LEASE_REUSE_DURATION: Duration = Duration::from_secs(60);
const LEASE_EVENTS_MAX: f64 = 1_000.0;
/// TTL of an event in seconds. Kubernetes defaults to an hour. It is shorter here so that a run
/// reaches the steady state in which as many events expire as are created.
const EVENT_SECONDS: i64 = 120;
const EVENT_BYTES: usize = 700;
/// First lease ID. The client chooses the IDs, so the responses are not needed.
const FIRST_LEASE: i64 = 0x6b75_6265_0000_0000;

/// The requests for one pod creation and one deletion, in order.
const STEPS: [Step; 11] = [
    Step::Create,
    Step::Event,  // Scheduled
    Step::Update, // with its node
    Step::Event,  // Pulling
    Step::Event,  // Pulled
    Step::Event,  // Created and started, which kubelet sends as two
    Step::Event,
    Step::Update, // now running
    Step::ReadOld,
    Step::MarkOld, // with its deletion timestamp
    Step::DeleteOld,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Create,
    Event,
    Update,
    ReadOld,
    MarkOld,
    DeleteOld,
}

/// How often an apiserver switches to a new lease if it starts this many pods per second.
pub(crate) fn lease_interval(pods_per_second: f64) -> Duration {
    let events = STEPS.iter().filter(|step| **step == Step::Event).count() as f64;
    let seconds = LEASE_EVENTS_MAX / (events * pods_per_second);
    Duration::from_secs_f64(seconds.min(LEASE_REUSE_DURATION.as_secs_f64()))
}

/// One pod being created and another being deleted.
pub(crate) struct PodReplacement {
    new: Object,
    old: Object,
    /// Number of steps that are done.
    done: usize,
    event: u64,
}

impl PodReplacement {
    /// Handles the response to the current step, and advances to the next.
    pub(crate) fn on_response(&mut self, response: &[u8]) -> Result<(), CallFailure> {
        let step = STEPS[self.done];
        self.done += 1;
        match step {
            Step::Create | Step::Update => record_revision(&mut self.new, response),
            Step::MarkOld | Step::DeleteOld => record_revision(&mut self.old, response),
            Step::Event | Step::ReadOld => Ok(()),
        }
    }
}

/// The pods of one apiserver, the oldest first.
pub(crate) struct Pods {
    apiserver: usize,
    all: VecDeque<Object>,
    value: Vec<u8>,
    /// Number of pods that were ever made.
    count: u64,
    events: u64,
    leases: i64,
}

impl Pods {
    pub(crate) fn new(apiserver: usize, count: u64, value: Vec<u8>) -> Pods {
        let mut pods =
            Pods { apiserver, all: VecDeque::new(), value, count: 0, events: 0, leases: 0 };
        for _ in 0..count {
            let pod = pods.new_pod();
            pods.all.push_back(pod);
        }
        pods
    }

    fn new_pod(&mut self) -> Object {
        self.count += 1;
        let key = format!("/nornbench/pods/default/{}-{:09}", self.apiserver, self.count);
        Object { key, revision: 0 }
    }

    pub(crate) fn all(&mut self) -> (&mut [Object], &[u8]) {
        (self.all.make_contiguous(), &self.value)
    }

    /// The request for the next lease. It is sent well before the lease is used, because requests
    /// may be reordered.
    pub(crate) fn next_lease(&mut self) -> pb::LeaseGrantRequest {
        self.leases += 1;
        let id = self.lease() + 1;
        pb::LeaseGrantRequest {
            ttl: EVENT_SECONDS + 2 * LEASE_REUSE_DURATION.as_secs().cast_signed(),
            id,
        }
    }

    /// The lease of new events.
    fn lease(&self) -> i64 {
        FIRST_LEASE + ((self.apiserver as i64) << 24) + self.leases
    }

    pub(crate) async fn grant_initial_leases(
        &mut self,
        wire: &mut GrpcConnection,
    ) -> io::Result<()> {
        for _ in 0..2 {
            let grant = self.next_lease().encode_to_vec();
            // The lease may exist from an earlier run. Then it can be used as it is.
            drop(call(wire, GRANT, &grant).await?);
        }
        Ok(())
    }

    pub(crate) fn begin_replacement(&mut self) -> PodReplacement {
        let new = self.new_pod();
        // There is nearly always an old pod: initially there is one for each pod created within an
        // hour.
        let old = self.all.pop_front().unwrap_or_else(|| self.new_pod());
        self.events += STEPS.len() as u64;
        PodReplacement { new, old, done: 0, event: self.events }
    }

    /// The request for the current step. `None`: all steps are done.
    pub(crate) fn request(&self, change: &PodReplacement) -> Option<(&'static str, Vec<u8>)> {
        let PodReplacement { new, old, done, event } = change;
        Some(match STEPS.get(*done)? {
            Step::Create | Step::Update => (TXN, update_txn(new, &self.value, 0)),
            Step::Event => {
                let number = event + *done as u64;
                let key = format!("/nornbench/events/default/{}-{number:09}", self.apiserver);
                let event = Object { key, revision: 0 };
                (TXN, update_txn(&event, &self.value[..EVENT_BYTES], self.lease()))
            }
            Step::ReadOld => {
                let read = pb::RangeRequest {
                    key: old.key.clone().into(),
                    limit: 1,
                    ..Default::default()
                };
                (RANGE, read.encode_to_vec())
            }
            Step::MarkOld => (TXN, update_txn(old, &self.value, 0)),
            Step::DeleteOld => {
                let delete =
                    pb::DeleteRangeRequest { key: old.key.clone().into(), ..Default::default() };
                (TXN, conditional_txn(old, Request::RequestDeleteRange(delete)))
            }
        })
    }

    pub(crate) fn finish_replacement(&mut self, change: PodReplacement) {
        self.all.push_back(change.new);
    }
}
