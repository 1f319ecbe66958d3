//! Client workloads: single keys, transactions, and multi-step patterns in which a request depends
//! on earlier responses.

pub(crate) mod append;
pub(crate) mod bank;
pub(crate) mod election;
pub(crate) mod key_requests;
pub(crate) mod lock;
mod pods;
mod queue;
mod register;
pub(crate) mod retries;
pub(crate) mod rpc;
pub(crate) mod wire;

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_proto::etcdserverpb::request_op::Request;
use norn_proto::mvccpb::KeyValue;

use self::key_requests::{KeyRequests, Past};
use crate::event_log::history::{OpRequest, OpResponse, Outcome};
use crate::run_plan::options::Options;
pub(crate) use wire::{
    WatchOptions, decode_outcome, encode, put, txn, watch, watch_cancel, watch_progress,
};

/// The workload that a request belongs to. Each has its own keys, so that none breaks the
/// assumptions of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Workload {
    Register,
    Txns,
    Bank,
    Append,
    Pods,
    Lock,
    Election,
}

/// All workloads, in the order of `Options::stories`.
const WORKLOADS: [Workload; 7] = [
    Workload::Register,
    Workload::Txns,
    Workload::Bank,
    Workload::Append,
    Workload::Pods,
    Workload::Lock,
    Workload::Election,
];

/// Pairs that a client remembers as arguments.
const PAIRS_MAX: usize = 8;

/// A simulated client. It sends a request, waits for the response or the deadline, pauses, and
/// repeats.
pub(crate) struct Client {
    rng: Rng,
    number: usize,
    requests_sent: u64,
    /// The position among its endpoints to which it sends all requests, or `None` for any.
    pub sticks_to: Option<usize>,
    pub revision_seen: i64,
    workload: Workload,
    past: Past,
    register: register::RegisterWorkload,
    bank: bank::BankWorkload,
    append: append::AppendWorkload,
    pods: pods::PodsWorkload,
    lock: lock::LockWorkload,
    election: election::ElectionWorkload,
}

/// The RNG and client state from which a workload generates a request.
struct GeneratorContext<'a> {
    rng: &'a mut Rng,
    options: &'a Options,
    client: usize,
    /// Sequence number of this request within its client.
    request_number: u64,
    revision_seen: i64,
}

impl GeneratorContext<'_> {
    /// Text that no other request writes.
    fn unique_tag(&self) -> String {
        format!("c{}-{}", self.client, self.request_number)
    }

    /// A unique value of random length.
    fn value(&mut self) -> Bytes {
        let mut value = self.unique_tag().into_bytes();
        let pad = self.rng.below(self.options.value_bytes) as usize;
        value.resize(value.len() + pad, b'.');
        Bytes::from(value)
    }

    fn key_request(&mut self, past: &Past) -> OpRequest {
        let tag = self.unique_tag();
        let padding_max = self.options.value_bytes;
        let rng = &mut *self.rng;
        let invalid_permille = 0;
        let has_empty_ranges = true;
        match (KeyRequests { rng, past, tag, padding_max, invalid_permille, has_empty_ranges })
            .draw()
        {
            Request::RequestRange(r) => OpRequest::Query(r),
            Request::RequestPut(r) => OpRequest::Write(r),
            Request::RequestDeleteRange(r) => OpRequest::DeleteRange(r),
            Request::RequestTxn(r) => OpRequest::Txn(r),
        }
    }

    fn lease_id(&self) -> i64 {
        (self.client as u64 * 1_000_000 + self.request_number + 1).cast_signed()
    }
}

impl Client {
    pub(crate) fn new(number: usize, options: &Options, mut rng: Rng) -> Client {
        let node = rng.below(options.nodes as u64) as usize;
        let sticks_to = rng.chance_permille(500).then_some(node);
        Client {
            rng,
            number,
            requests_sent: 0,
            sticks_to,
            revision_seen: 1,
            workload: Workload::Register,
            past: Past::default(),
            register: register::RegisterWorkload::new(options),
            bank: bank::BankWorkload::default(),
            append: append::AppendWorkload::default(),
            pods: pods::PodsWorkload::default(),
            lock: lock::LockWorkload::default(),
            election: election::ElectionWorkload::default(),
        }
    }

    pub(crate) fn think_us(&mut self, options: &Options) -> u64 {
        self.rng.between(options.think_us / 4, options.think_us * 2)
    }

    pub(crate) fn choose_node(&mut self, machines: usize) -> usize {
        let any = self.rng.below(machines as u64) as usize;
        self.sticks_to.unwrap_or(any)
    }

    /// Number of the next request among those of all clients. It is stable when parts of a run are
    /// removed by shrinking.
    pub(crate) fn next_number(&self, options: &Options) -> usize {
        self.requests_sent as usize * options.clients + self.number
    }

    pub(crate) fn next_request(&mut self, options: &Options) -> OpRequest {
        self.requests_sent += 1;
        self.workload = WORKLOADS[weighted_index(&mut self.rng, &options.stories)];
        let mut ctx = GeneratorContext {
            rng: &mut self.rng,
            options,
            client: self.number,
            request_number: self.requests_sent,
            revision_seen: self.revision_seen,
        };
        match self.workload {
            Workload::Register => self.register.next_request(&mut ctx),
            Workload::Txns => {
                self.past.revision = self.revision_seen;
                self.past.leases = vec![self.register.lease()];
                ctx.key_request(&self.past)
            }
            Workload::Bank => self.bank.next_request(&mut ctx),
            Workload::Append => self.append.next_request(&mut ctx),
            Workload::Pods => self.pods.next_request(&mut ctx),
            Workload::Lock => self.lock.next_request(&mut ctx),
            Workload::Election => self.election.next_request(&mut ctx),
        }
    }

    /// Records a response, on which later requests depend.
    pub(crate) fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        if let Outcome::Ok { revision, .. } = outcome {
            self.revision_seen = self.revision_seen.max(*revision);
        }
        match self.workload {
            Workload::Register => self.register.observe(request, outcome),
            Workload::Txns => {
                let pairs = &mut self.past.pairs;
                pairs.splice(..0, returned_kvs(outcome).cloned());
                pairs.truncate(PAIRS_MAX);
            }
            Workload::Bank => self.bank.observe(outcome),
            Workload::Append => self.append.observe(request, outcome),
            Workload::Pods => self.pods.observe(request, outcome),
            Workload::Lock => self.lock.observe(request, outcome),
            Workload::Election => self.election.observe(request, outcome),
        }
    }
}

/// Draws an index with a probability proportional to its weight.
pub(crate) fn weighted_index(rng: &mut Rng, weights: &[u64]) -> usize {
    let mut at = rng.below(weights.iter().sum());
    let mut kind = 0;
    while at >= weights[kind] {
        at -= weights[kind];
        kind += 1;
    }
    kind
}

/// The key-value pairs in a range response, on its own or inside a transaction.
fn returned_kvs(outcome: &Outcome) -> impl Iterator<Item = &KeyValue> {
    use norn_proto::etcdserverpb::response_op::Response;
    let response = match outcome {
        Outcome::Ok { answer: response, .. } => Some(response),
        _ => None,
    };
    let alone = response.and_then(|response| match response {
        OpResponse::Listed(r) => Some(&r.kvs),
        _ => None,
    });
    let inside = response.and_then(|response| match response {
        OpResponse::Txn(r) => Some(&r.responses),
        _ => None,
    });
    let inside = inside.into_iter().flatten().filter_map(|op| match &op.response {
        Some(Response::ResponseRange(r)) => Some(&r.kvs),
        _ => None,
    });
    alone.into_iter().chain(inside).flatten()
}

/// Whether a transaction's compares succeeded.
fn txn_succeeded(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Ok { answer: OpResponse::Txn(r), .. } if r.succeeded)
}
