//! The workload of a Kubernetes cluster with a given number of nodes: `nornbench kube --nodes N`.
//! It is open-loop: requests are sent when nodes would send them, not when the previous response
//! arrives. See `docs/reference/benchmarks.md` for where the numbers come from.

mod pacer;
mod pods;

use std::collections::HashMap;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::request_op::Request;
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use prost::Message as _;
use tokio::time::timeout;

use super::{LEASE_BYTES, LEASES, PODS, open_watch};
use crate::requests::{self, GRANT, TXN};
use crate::shared::RunState;
use crate::status::CallFailure;
use crate::unary::call;
use crate::wire::{GrpcConnection, StreamEvent};
use pacer::Pacer;
use pods::Pods;

/// Number of apiservers that share the nodes. Each of them watches all resources.
pub(crate) const APISERVERS: usize = 3;
/// Lease renewals per second and node. A kubelet renews after a quarter of the lease's 40 seconds.
const RENEWALS_PER_NODE: f64 = 0.1;
/// Status reports per second and node. A kubelet reports an unchanged status every five minutes.
const REPORTS_PER_NODE: f64 = 1.0 / 300.0;
/// New pods per second and node: thirty pods, each of which lives for eight hours.
const PODS_PER_NODE: f64 = 0.001;
/// Number of pods per node at the start.
const FIRST_PODS: u64 = 5;

const NODE_BYTES: usize = 6_000;
const POD_BYTES: usize = 2_000;

/// Interval of a cache's watch progress requests while clients read from it.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two compactions, as in kube-apiserver.
pub(crate) const COMPACT_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum number of in-flight requests per apiserver. Further ones queue in the apiserver, and
/// that time counts as latency too.
const IN_FLIGHT_MAX: usize = 5_000;
/// Size of a transaction that fills the store. It fits in a server's initial 64 KiB window.
const FILL_BYTES: usize = 48_000;
const FILL_PUTS: usize = 100;
/// Pause of the loop while nothing is due.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

const RESOURCES: [&str; 4] = [LEASES, NODES, PODS, "/nornbench/events/"];
const NODES: &str = "/nornbench/minions/";

/// An object that one apiserver writes.
struct Object {
    key: String,
    /// The revision of its last change. 0: it does not exist.
    revision: i64,
}

/// What an in-flight request is for.
enum RequestKind {
    Renewal(usize),
    Report(usize),
    Pod(Box<pods::PodReplacement>),
    Lease,
}

struct InFlightRequest {
    /// When the request was sent or, if it had to wait for earlier responses, when it was due.
    start: Instant,
    work: RequestKind,
}

/// One apiserver with its share of the nodes.
pub(crate) struct Apiserver {
    shared: Rc<RunState>,
    wire: GrpcConnection,
    leases: Vec<Object>,
    nodes: Vec<Object>,
    pods: Pods,
    in_flight: HashMap<u32, InFlightRequest>,
    lease_value: Vec<u8>,
    node_value: Vec<u8>,
}

/// Writes all initial objects.
pub(crate) async fn fill(shared: &Rc<RunState>) -> io::Result<Vec<Apiserver>> {
    let all = (0..APISERVERS).map(|index| Apiserver::fill(Rc::clone(shared), index));
    futures_util::future::try_join_all(all).await
}

impl Apiserver {
    async fn fill(shared: Rc<RunState>, index: usize) -> io::Result<Apiserver> {
        let mut wire = shared.connect(index).await?;
        wire.keeps_messages = true;
        let mine = || (index as u64..shared.options.nodes).step_by(APISERVERS);
        let object =
            |kind: &str, node: u64| Object { key: format!("{kind}node-{node:07}"), revision: 0 };
        let mut apiserver = Apiserver {
            leases: mine().map(|node| object(LEASES, node)).collect(),
            nodes: mine().map(|node| object(NODES, node)).collect(),
            pods: Pods::new(
                index,
                mine().count() as u64 * FIRST_PODS,
                shared.random_letters(POD_BYTES),
            ),
            in_flight: HashMap::new(),
            lease_value: shared.random_letters(LEASE_BYTES),
            node_value: shared.random_letters(NODE_BYTES),
            wire,
            shared,
        };

        let Apiserver { wire, leases, nodes, pods, lease_value, node_value, .. } = &mut apiserver;
        put_all(wire, leases, lease_value).await?;
        put_all(wire, nodes, node_value).await?;
        let (all, value) = pods.all();
        put_all(wire, all, value).await?;
        pods.grant_initial_leases(wire).await?;
        Ok(apiserver)
    }

    /// Sends requests until the run ends.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        let begin = Instant::now();
        let count = self.nodes.len() as f64;
        let mut renewals = Pacer::new(begin, RENEWALS_PER_NODE * count);
        let mut reports = Pacer::new(begin, REPORTS_PER_NODE * count);
        let mut pods = Pacer::new(begin, PODS_PER_NODE * count);
        let lease_every = pods::lease_interval(PODS_PER_NODE * count);
        let mut next_lease = begin + lease_every;

        let mut events = Vec::new();
        while !self.shared.stop.get() || !self.in_flight.is_empty() {
            let now = Instant::now();
            let is_running = !self.shared.stop.get();

            while is_running
                && let Some((number, start)) = renewals.next(now, self.can_send(LEASE_BYTES))
            {
                self.send_renewal(number as usize % self.leases.len(), start);
            }
            while is_running
                && let Some((number, start)) = reports.next(now, self.can_send(NODE_BYTES))
            {
                self.send_status_report(number as usize % self.nodes.len(), start);
            }
            while is_running && let Some((_, start)) = pods.next(now, self.can_send(POD_BYTES)) {
                let change = Box::new(self.pods.begin_replacement());
                self.send_next_pod_step(change, start);
            }

            if is_running && now >= next_lease {
                next_lease += lease_every;
                let grant = self.pods.next_lease().encode_to_vec();
                self.send(GRANT, &grant, now, RequestKind::Lease);
            }

            self.wire.exchange_within(POLL_INTERVAL, &mut events).await?;
            for event in events.drain(..) {
                self.handle_event(event);
            }
        }
        Ok(())
    }

    fn can_send(&self, bytes: usize) -> bool {
        self.in_flight.len() < IN_FLIGHT_MAX && self.wire.has_window(bytes + 512)
    }

    fn send_renewal(&mut self, index: usize, start: Instant) {
        let request = update_txn(&self.leases[index], &self.lease_value, 0);
        self.send(TXN, &request, start, RequestKind::Renewal(index));
    }

    fn send_status_report(&mut self, index: usize, start: Instant) {
        let request = update_txn(&self.nodes[index], &self.node_value, 0);
        self.send(TXN, &request, start, RequestKind::Report(index));
    }

    fn send_next_pod_step(&mut self, change: Box<pods::PodReplacement>, start: Instant) {
        if let Some((path, request)) = self.pods.request(&change) {
            self.send(path, &request, start, RequestKind::Pod(change));
        } else {
            self.pods.finish_replacement(*change);
        }
    }

    fn send(&mut self, path: &'static str, message: &[u8], start: Instant, work: RequestKind) {
        let stream = self.wire.open_stream(path, message, true);
        self.shared.in_flight.set(self.shared.in_flight.get() + 1);
        self.in_flight.insert(stream, InFlightRequest { start, work });
    }

    fn handle_event(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Messages { stream, count: 1.., last } => {
                let Some(flight) = self.in_flight.get_mut(&stream) else { return };
                let learned = match &mut flight.work {
                    RequestKind::Renewal(index) => record_revision(&mut self.leases[*index], &last),
                    RequestKind::Report(index) => record_revision(&mut self.nodes[*index], &last),
                    RequestKind::Pod(change) => change.on_response(&last),
                    RequestKind::Lease => Ok(()),
                };
                if let Err(failure) = learned {
                    self.shared.record_failure(failure);
                }
            }
            StreamEvent::Messages { .. } => {}
            StreamEvent::End { stream, outcome } => {
                let Some(flight) = self.in_flight.remove(&stream) else { return };
                let now = Instant::now();
                self.shared.in_flight.set(self.shared.in_flight.get() - 1);
                match outcome {
                    Ok(()) => self.shared.record_success(now.duration_since(flight.start)),
                    Err(failure) => self.shared.record_failure(failure),
                }

                if let RequestKind::Pod(change) = flight.work
                    && !self.shared.stop.get()
                {
                    self.send_next_pod_step(change, now);
                }
            }
        }
    }
}

/// Writes objects in batches, and records their revisions.
async fn put_all(
    wire: &mut GrpcConnection,
    objects: &mut [Object],
    value: &[u8],
) -> io::Result<()> {
    let batch_size = (FILL_BYTES / (value.len() + 64)).clamp(1, FILL_PUTS);
    for batch in objects.chunks_mut(batch_size) {
        let success =
            batch.iter().map(|object| requests::op_put(object.key.as_bytes(), value)).collect();
        let request = pb::TxnRequest { success, ..Default::default() }.encode_to_vec();
        let response = call(wire, TXN, &request)
            .await?
            .map_err(|failure| io::Error::other(failure.message))?;
        let revision = txn_revision(&response)?;
        for object in batch {
            object.revision = revision;
        }
    }
    Ok(())
}

fn txn_revision(response: &[u8]) -> io::Result<i64> {
    let response = pb::TxnResponse::decode(response)?;
    Ok(response.header.map_or(0, |header| header.revision))
}

/// The transaction for every update. It succeeds if the object is unchanged.
fn update_txn(object: &Object, value: &[u8], lease: i64) -> Vec<u8> {
    let put = pb::PutRequest {
        key: object.key.clone().into(),
        value: value.to_vec().into(),
        lease,
        ..Default::default()
    };
    conditional_txn(object, Request::RequestPut(put))
}

/// An encoded transaction that runs a request if the object is unchanged.
fn conditional_txn(object: &Object, request: Request) -> Vec<u8> {
    let op = pb::RequestOp { request: Some(request) };
    requests::conditional_txn(&object.key, object.revision, op).encode_to_vec()
}

/// Records an object's new revision. Each object has only one writer, so its transactions always
/// succeed.
fn record_revision(object: &mut Object, response: &[u8]) -> Result<(), CallFailure> {
    let response =
        pb::TxnResponse::decode(response).map_err(|e| CallFailure::new(e.to_string()))?;
    if !response.succeeded {
        return Err(CallFailure::new(format!("{} was modified unexpectedly", object.key)));
    }
    object.revision = response.header.map_or(0, |header| header.revision);
    Ok(())
}

/// Opens all watches of all apiservers. Each watch has its own connection, as in kube-apiserver.
pub(crate) fn watches(
    shared: &Rc<RunState>,
) -> impl Iterator<Item = impl Future<Output = io::Result<()>> + use<>> {
    let shared = Rc::clone(shared);
    (0..APISERVERS).flat_map(move |index| {
        let shared = Rc::clone(&shared);
        RESOURCES.map(move |resource| watch(Rc::clone(&shared), index, resource))
    })
}

async fn watch(shared: Rc<RunState>, index: usize, resource: &'static str) -> io::Result<()> {
    let mut wire = shared.connect(index).await?;
    let stream = open_watch(&mut wire, resource);
    let progress_request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    let progress_request =
        pb::WatchRequest { request_union: Some(progress_request) }.encode_to_vec();

    let mut events = Vec::new();
    let mut next = Instant::now();
    while !shared.stop.get() {
        if Instant::now() >= next {
            next += PROGRESS_INTERVAL;
            wire.send(stream, &progress_request, false);
            wire.flush().await?;
        }

        timeout(PROGRESS_INTERVAL, wire.exchange(&mut events)).await.unwrap_or(Ok(()))?;
        for event in events.drain(..) {
            match event {
                StreamEvent::Messages { count, .. } => shared.record_events(u64::from(count)),
                StreamEvent::End { outcome, .. } => {
                    let ended = || CallFailure::new("a watch has ended".to_owned());
                    shared.record_failure(outcome.err().unwrap_or_else(ended));
                }
            }
        }
    }
    Ok(())
}
