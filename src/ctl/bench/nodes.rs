//! The workload of a Kubernetes cluster with a given number of nodes: `nornbench kube --nodes N`.
//! It is open-loop: requests are sent when nodes would send them, not when the previous response
//! arrives. See `docs/sizing.md` for where the numbers come from.

mod paces;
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

use crate::kube;
use crate::requests::{self, GRANT, TXN, compare_mod};
use crate::shared::Shared;
use crate::status::Failure;
use crate::unary::call;
use crate::wire::{Event, Wire};
use paces::Pace;
use pods::Pods;

/// Number of apiservers that share the nodes. Each of them watches all resources.
pub const APISERVERS: usize = 3;
/// Lease renewals per second and node. A kubelet renews after a quarter of the lease's 40 seconds.
const RENEWALS_PER_NODE: f64 = 0.1;
/// Status reports per second and node. A kubelet reports an unchanged status every five minutes.
const REPORTS_PER_NODE: f64 = 1.0 / 300.0;
/// New pods per second and node: thirty pods, each of which lives for eight hours.
const PODS_PER_NODE: f64 = 0.001;
/// Number of pods per node at the start.
const FIRST_PODS: u64 = 5;

const LEASE_BYTES: usize = 400;
const NODE_BYTES: usize = 6_000;
const POD_BYTES: usize = 2_000;

/// Interval of a cache's watch progress requests while clients read from it.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);
/// Time between two compactions, as in kube-apiserver.
pub const COMPACT_EVERY: Duration = Duration::from_secs(300);
/// Maximum number of in-flight requests per apiserver. Further ones queue in the apiserver, and
/// that time counts as latency too.
const WAITING_MAX: usize = 5_000;
/// Size of a transaction that fills the store. It fits in a server's initial 64 KiB window.
const FILL_BYTES: usize = 48_000;
const FILL_PUTS: usize = 100;
/// Pause of the loop while nothing is due.
const LOOK_EVERY: Duration = Duration::from_millis(1);

const RESOURCES: [&str; 4] = [LEASES, NODES, "/registry/pods/", "/registry/events/"];
const LEASES: &str = "/registry/leases/";
const NODES: &str = "/registry/minions/";

/// An object that one apiserver writes.
struct Object {
    key: String,
    /// The revision of its last change. 0: it does not exist.
    revision: i64,
}

/// What an in-flight request is for.
enum Work {
    Renewal(usize),
    Report(usize),
    Pod(Box<pods::Change>),
    Lease,
}

struct Flight {
    /// When the request was sent or, if it had to wait for earlier responses, when it was due.
    start: Instant,
    work: Work,
}

/// One apiserver with its share of the nodes.
pub struct Apiserver {
    shared: Rc<Shared>,
    wire: Wire,
    leases: Vec<Object>,
    nodes: Vec<Object>,
    pods: Pods,
    flights: HashMap<u32, Flight>,
    lease_value: Vec<u8>,
    node_value: Vec<u8>,
}

/// Writes all initial objects.
pub async fn fill(shared: &Rc<Shared>) -> io::Result<Vec<Apiserver>> {
    let all = (0..APISERVERS).map(|index| Apiserver::fill(Rc::clone(shared), index));
    futures_util::future::try_join_all(all).await
}

impl Apiserver {
    async fn fill(shared: Rc<Shared>, index: usize) -> io::Result<Apiserver> {
        let mut wire = shared.connect(index).await?;
        wire.keeps_messages = true;
        let mine = || (index as u64..shared.options.nodes).step_by(APISERVERS);
        let object =
            |kind: &str, node: u64| Object { key: format!("{kind}node-{node:07}"), revision: 0 };
        let mut apiserver = Apiserver {
            leases: mine().map(|node| object(LEASES, node)).collect(),
            nodes: mine().map(|node| object(NODES, node)).collect(),
            pods: Pods::new(index, mine().count() as u64 * FIRST_PODS, shared.letters(POD_BYTES)),
            flights: HashMap::new(),
            lease_value: shared.letters(LEASE_BYTES),
            node_value: shared.letters(NODE_BYTES),
            wire,
            shared,
        };
        let Apiserver { wire, leases, nodes, pods, lease_value, node_value, .. } = &mut apiserver;
        put_all(wire, leases, lease_value).await?;
        put_all(wire, nodes, node_value).await?;
        let (all, value) = pods.all();
        put_all(wire, all, value).await?;
        pods.first_leases(wire).await?;
        Ok(apiserver)
    }

    /// Sends requests until the run ends.
    pub async fn run(mut self) -> io::Result<()> {
        let begin = Instant::now();
        let count = self.nodes.len() as f64;
        let [mut renewals, mut reports, mut pods] =
            [RENEWALS_PER_NODE, REPORTS_PER_NODE, PODS_PER_NODE]
                .map(|rate| Pace::new(begin, rate * count));
        let mut events = Vec::new();
        let lease_every = pods::lease_every(PODS_PER_NODE * count);
        let mut next_lease = begin + lease_every;
        while !self.shared.stop.get() || !self.flights.is_empty() {
            let now = Instant::now();
            let goes_on = !self.shared.stop.get();
            while goes_on
                && let Some((number, start)) = renewals.next(now, self.has_room(LEASE_BYTES))
            {
                self.renew(number as usize % self.leases.len(), start);
            }
            while goes_on
                && let Some((number, start)) = reports.next(now, self.has_room(NODE_BYTES))
            {
                self.report(number as usize % self.nodes.len(), start);
            }
            while goes_on && let Some((_, start)) = pods.next(now, self.has_room(POD_BYTES)) {
                let change = Box::new(self.pods.change());
                self.next_of_pod(change, start);
            }
            if goes_on && now >= next_lease {
                next_lease += lease_every;
                let grant = self.pods.next_lease().encode_to_vec();
                self.send(GRANT, &grant, now, Work::Lease);
            }
            self.wire.flush().await?;
            // Once everything is sent, the read can safely be cancelled.
            timeout(LOOK_EVERY, self.wire.turn(&mut events)).await.unwrap_or(Ok(()))?;
            for event in events.drain(..) {
                self.answered(event);
            }
        }
        Ok(())
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.flights.len() < WAITING_MAX && self.wire.has_window(bytes + 512)
    }

    fn renew(&mut self, place: usize, start: Instant) {
        let request = update(&self.leases[place], &self.lease_value, 0);
        self.send(TXN, &request, start, Work::Renewal(place));
    }

    fn report(&mut self, place: usize, start: Instant) {
        let request = update(&self.nodes[place], &self.node_value, 0);
        self.send(TXN, &request, start, Work::Report(place));
    }

    fn next_of_pod(&mut self, change: Box<pods::Change>, start: Instant) {
        if let Some((path, request)) = self.pods.request(&change) {
            self.send(path, &request, start, Work::Pod(change));
        } else {
            self.pods.end(*change);
        }
    }

    fn send(&mut self, path: &'static str, message: &[u8], start: Instant, work: Work) {
        let stream = self.wire.open(path, message, true);
        self.shared.open.set(self.shared.open.get() + 1);
        self.flights.insert(stream, Flight { start, work });
    }

    fn answered(&mut self, event: Event) {
        match event {
            Event::Messages { stream, count: 1.., last } => {
                let Some(flight) = self.flights.get_mut(&stream) else { return };
                let learned = match &mut flight.work {
                    Work::Renewal(place) => learn(&mut self.leases[*place], &last),
                    Work::Report(place) => learn(&mut self.nodes[*place], &last),
                    Work::Pod(change) => change.learn(&last),
                    Work::Lease => Ok(()),
                };
                if let Err(failure) = learned {
                    self.shared.fail(failure);
                }
            }
            Event::Messages { .. } => {}
            Event::End { stream, outcome } => {
                let Some(flight) = self.flights.remove(&stream) else { return };
                let now = Instant::now();
                self.shared.open.set(self.shared.open.get() - 1);
                match outcome {
                    Ok(()) => self.shared.done(now.duration_since(flight.start)),
                    Err(failure) => self.shared.fail(failure),
                }
                if let Work::Pod(change) = flight.work
                    && !self.shared.stop.get()
                {
                    self.next_of_pod(change, now);
                }
            }
        }
    }
}

/// Writes objects in batches, and records their revisions.
async fn put_all(wire: &mut Wire, objects: &mut [Object], value: &[u8]) -> io::Result<()> {
    let at_once = (FILL_BYTES / (value.len() + 64)).clamp(1, FILL_PUTS);
    for some in objects.chunks_mut(at_once) {
        let success =
            some.iter().map(|object| requests::op_put(object.key.as_bytes(), value)).collect();
        let request = pb::TxnRequest { success, ..Default::default() }.encode_to_vec();
        let answer = call(wire, TXN, &request)
            .await?
            .map_err(|failure| io::Error::other(failure.message))?;
        let revision = revision(&answer)?;
        some.iter_mut().for_each(|object| object.revision = revision);
    }
    Ok(())
}

fn revision(answer: &[u8]) -> io::Result<i64> {
    let answer = pb::TxnResponse::decode(answer)?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// The transaction for every update. It succeeds if the object is unchanged.
fn update(object: &Object, value: &[u8], lease: i64) -> Vec<u8> {
    let put = pb::PutRequest {
        key: object.key.clone().into(),
        value: value.to_vec().into(),
        lease,
        ..Default::default()
    };
    conditional(object, Request::RequestPut(put))
}

/// A transaction that runs a request if the object is unchanged, and otherwise returns the current
/// object.
fn conditional(object: &Object, request: Request) -> Vec<u8> {
    let key = object.key.as_bytes();
    let request = pb::TxnRequest {
        compare: vec![compare_mod(key, pb::compare::CompareResult::Equal, object.revision)],
        success: vec![pb::RequestOp { request: Some(request) }],
        failure: vec![requests::op_get(key)],
    };
    request.encode_to_vec()
}

/// Records an object's new revision. Each object has only one writer, so its transactions always
/// succeed.
fn learn(object: &mut Object, answer: &[u8]) -> Result<(), Failure> {
    let answer = pb::TxnResponse::decode(answer).map_err(|e| Failure::new(e.to_string()))?;
    if !answer.succeeded {
        return Err(Failure::new(format!("{} was modified unexpectedly", object.key)));
    }
    object.revision = answer.header.map_or(0, |header| header.revision);
    Ok(())
}

/// Opens all watches of all apiservers. Each watch has its own connection, as in kube-apiserver.
pub fn watches(
    shared: &Rc<Shared>,
) -> impl Iterator<Item = impl Future<Output = io::Result<()>> + use<>> {
    let shared = Rc::clone(shared);
    (0..APISERVERS).flat_map(move |index| {
        let shared = Rc::clone(&shared);
        RESOURCES.map(move |resource| watch(Rc::clone(&shared), index, resource))
    })
}

async fn watch(shared: Rc<Shared>, index: usize, resource: &'static str) -> io::Result<()> {
    let mut wire = shared.connect(index).await?;
    let stream = kube::open_watch(&mut wire, resource);
    let ask = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    let ask = pb::WatchRequest { request_union: Some(ask) }.encode_to_vec();
    let mut events = Vec::new();
    let mut next = Instant::now();
    while !shared.stop.get() {
        if Instant::now() >= next {
            next += PROGRESS_EVERY;
            wire.send(stream, &ask, false);
            wire.flush().await?;
        }
        timeout(PROGRESS_EVERY, wire.turn(&mut events)).await.unwrap_or(Ok(()))?;
        for event in events.drain(..) {
            match event {
                Event::Messages { count, .. } => shared.heard(u64::from(count)),
                Event::End { outcome, .. } => shared.fail(
                    outcome.err().unwrap_or_else(|| Failure::new("a watch has ended".to_owned())),
                ),
            }
        }
    }
    Ok(())
}
