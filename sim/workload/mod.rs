//! Client workloads: single keys, transactions, and multi-step patterns in which a request depends
//! on earlier responses.

pub mod append;
pub mod bank;
pub mod election;
pub mod guests;
pub mod inspection;
pub mod invalid_requests;
pub mod lock;
mod pods;
mod queue;
pub mod rare_options;
mod register;
pub mod retries;
mod txns;
pub mod wire;

use bytes::Bytes;
use norn_proto::mvccpb::KeyValue;

use crate::event_log::history::{OpRequest, OpResponse, Outcome};
use crate::rng::Rng;
use crate::run_plan::options::Options;
pub use wire::{decode_outcome, encode, put, txn, watch, watch_cancel, watch_progress};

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

/// A simulated client. It sends a request, waits for the response or the deadline, pauses, and
/// repeats.
pub struct Client {
    rng: Rng,
    number: usize,
    requests_sent: u64,
    /// The member to which it sends all requests, or `None` for any member.
    pub sticks_to: Option<usize>,
    pub revision_seen: i64,
    workload: Workload,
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
    /// A lease of this client that may still exist, or 0.
    lease: i64,
}

impl GeneratorContext<'_> {
    /// Text that no other request writes.
    fn unique_tag(&self) -> String {
        format!("c{}-{}", self.client, self.request_number)
    }

    /// A unique value of random length.
    fn value(&mut self) -> Bytes {
        self.nth_value(0)
    }

    /// The n-th unique value of a request.
    fn nth_value(&mut self, nth: usize) -> Bytes {
        let mut value = self.unique_tag().into_bytes();
        if nth > 0 {
            value.extend_from_slice(format!("/{nth}").as_bytes());
        }
        let pad = self.rng.below(self.options.value_bytes) as usize;
        value.resize(value.len() + pad, b'.');
        Bytes::from(value)
    }

    fn lease_id(&self) -> i64 {
        (self.client as u64 * 1_000_000 + self.request_number + 1).cast_signed()
    }
}

impl Client {
    pub fn new(number: usize, options: &Options, mut rng: Rng) -> Client {
        let node = rng.below(options.nodes as u64) as usize;
        let sticks_to = rng.chance_permille(500).then_some(node);
        Client {
            rng,
            number,
            requests_sent: 0,
            sticks_to,
            revision_seen: 1,
            workload: Workload::Register,
            register: register::RegisterWorkload::new(options),
            bank: bank::BankWorkload::default(),
            append: append::AppendWorkload::default(),
            pods: pods::PodsWorkload::default(),
            lock: lock::LockWorkload::default(),
            election: election::ElectionWorkload::default(),
        }
    }

    pub fn think_us(&mut self, options: &Options) -> u64 {
        self.rng.between(options.think_us / 4, options.think_us * 2)
    }

    pub fn choose_node(&mut self, machines: usize) -> usize {
        let any = self.rng.below(machines as u64) as usize;
        self.sticks_to.unwrap_or(any)
    }

    /// Number of the next request among those of all clients. It is stable when parts of a run are
    /// removed by shrinking.
    pub fn next_number(&self, options: &Options) -> usize {
        self.requests_sent as usize * options.clients + self.number
    }

    pub fn next_request(&mut self, options: &Options) -> OpRequest {
        self.requests_sent += 1;
        self.workload = WORKLOADS[weighted_index(&mut self.rng, &options.stories)];
        let mut ctx = GeneratorContext {
            rng: &mut self.rng,
            options,
            client: self.number,
            request_number: self.requests_sent,
            revision_seen: self.revision_seen,
            lease: self.register.lease(),
        };
        match self.workload {
            Workload::Register => self.register.next_request(&mut ctx),
            Workload::Txns => txns::next_request(&mut ctx),
            Workload::Bank => self.bank.next_request(&mut ctx),
            Workload::Append => self.append.next_request(&mut ctx),
            Workload::Pods => self.pods.next_request(&mut ctx),
            Workload::Lock => self.lock.next_request(&mut ctx),
            Workload::Election => self.election.next_request(&mut ctx),
        }
    }

    /// A request of the transaction workload, which depends on no earlier response.
    pub(crate) fn next_transaction(&mut self, options: &Options, revision_seen: i64) -> OpRequest {
        self.requests_sent += 1;
        let (client, request_number) = (self.number, self.requests_sent);
        txns::next_request(&mut GeneratorContext {
            rng: &mut self.rng,
            options,
            client,
            request_number,
            revision_seen,
            lease: 0,
        })
    }

    /// Records a response, on which later requests depend.
    pub fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        if let Outcome::Ok { revision, .. } = outcome {
            self.revision_seen = self.revision_seen.max(*revision);
        }
        match self.workload {
            Workload::Register => self.register.observe(request, outcome),
            Workload::Txns => {}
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
