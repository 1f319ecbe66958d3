//! Concurrent transactions and reads, which are checked once their order is known.
//!
//! Each transaction also puts a marker key of its own. At the end of a case, the revisions of the
//! markers show which transactions were applied, and in which order. A replay in that order gives
//! the history, with which every response must agree.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::KeyValue;
use pb::request_op::Request;
use pb::response_op::Response;
use prost::Message as _;

use super::faults::{Call, FaultyCluster, Outcome};
use super::key_history::{self, KeyHistory};

const OPERATIONS_MAX: u64 = 4;
const MARKERS: Range<&str> = "marker-".."marker.";
/// The markers have a lease that outlasts the case, so every transaction also changes the lessor.
const MARKER_LEASE: pb::LeaseGrantRequest = pb::LeaseGrantRequest { id: 1_000, ttl: 1_000_000 };

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Put {
        key: Bytes,
        value: Bytes,
    },
    Delete(Range<Bytes>),
    /// At a revision, or with 0 of the state that the transaction has made so far.
    Read(Range<Bytes>, i64),
}

/// What the clients know when a call begins, or when it ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Knowledge {
    /// The newest revision in any response.
    pub(super) revision: i64,
    /// The latest compaction that was acknowledged.
    pub(super) compacted: i64,
    /// The latest compaction that was requested.
    pub(super) may_be_compacted: i64,
}

/// A call, and its response if it has one.
struct Exchange<T> {
    request: T,
    pending: Option<Call>,
    before: Knowledge,
    response: Option<(Result<Bytes, Error>, Knowledge)>,
}

#[derive(Default)]
pub(super) struct Transactions {
    pub(super) known: Knowledge,
    /// A transaction's position is the number in its marker.
    writes: Vec<Exchange<Vec<Operation>>>,
    reads: Vec<Exchange<pb::RangeRequest>>,
    compactions: Vec<(Call, i64)>,
}

impl Transactions {
    pub(super) fn begin(faulty: &mut FaultyCluster) -> Transactions {
        let member = faulty.draw_member();
        faulty.call_and_wait::<()>(member, Method::LeaseGrant, &MARKER_LEASE);

        Transactions::default()
    }

    pub(super) fn write(&mut self, faulty: &mut FaultyCluster, member: u64) {
        let number = self.writes.len();
        let operations = draw_operations(&mut faulty.rng, number, self.known.revision);

        let lease = MARKER_LEASE.id;
        let marker = pb::PutRequest { key: marker(number), lease, ..Default::default() };
        let mut success = vec![request_op(Request::RequestPut(marker))];
        success.extend(operations.iter().map(Operation::to_nested_request));

        faulty.record("transaction at", member);
        let txn = pb::TxnRequest { success, ..Default::default() };
        let call = faulty.call(member, Method::Txn, &txn);
        self.writes.push(Exchange::begin(operations, call, self.known));
    }

    /// Reads the current revision, or one at either end of the history that remains.
    pub(super) fn read(&mut self, faulty: &mut FaultyCluster, member: u64) {
        let rng = &mut faulty.rng;
        let range = key_history::draw_range(rng);
        let near = *rng.pick(&[self.known.may_be_compacted, self.known.revision]);
        let historical = (near + rng.below(4).cast_signed() - 2).max(1);

        let request = pb::RangeRequest {
            key: range.start,
            range_end: range.end,
            revision: *rng.pick(&[0, historical]),
            limit: *rng.pick(&[0, 0, 2]),
            serializable: rng.chance_permille(400),
            ..Default::default()
        };

        faulty.record("read at", member);
        let call = faulty.call(member, Method::Range, &request);
        self.reads.push(Exchange::begin(request, call, self.known));
    }

    pub(super) fn compact(&mut self, faulty: &mut FaultyCluster, member: u64) {
        let current = faulty.cluster.node(member).store().current();
        let revision = (current - *faulty.rng.pick(&[0, 0, 1, 4])).max(1);
        self.known.may_be_compacted = self.known.may_be_compacted.max(revision);

        faulty.steps.record("compact", revision.cast_unsigned());
        let request = pb::CompactionRequest { revision, physical: faulty.rng.chance_permille(300) };
        self.compactions.push((faulty.call(member, Method::Compact, &request), revision));
    }

    pub(super) fn abandon_call(&self, faulty: &mut FaultyCluster) {
        let pending: Vec<Call> = self.pending_calls().collect();

        if !pending.is_empty() {
            let call = *faulty.rng.pick(&pending);
            faulty.abandon(call);
        }
    }

    fn pending_calls(&self) -> impl Iterator<Item = Call> {
        let writes = self.writes.iter().filter_map(|write| write.pending);
        let compactions = self.compactions.iter().map(|(call, _)| *call);

        self.pending_reads().chain(writes).chain(compactions)
    }

    fn pending_reads(&self) -> impl Iterator<Item = Call> {
        self.reads.iter().filter_map(|read| read.pending)
    }

    /// Runs a healed cluster until every call has ended, and the members agree.
    pub(super) fn finish(&mut self, faulty: &mut FaultyCluster) {
        // The reads come first, because a large response that is not read delays a compaction.
        faulty.run_until("a response to every read", |faulty| {
            self.pending_reads().all(|call| faulty.has_ended(call))
        });
        self.collect_read_responses(faulty);

        faulty.settle(&self.pending_calls().collect::<Vec<_>>());
        self.collect_write_responses(faulty);
    }

    pub(super) fn collect_write_responses(&mut self, faulty: &mut FaultyCluster) {
        for write in &mut self.writes {
            if let Some(response) = write.poll::<pb::TxnResponse>(faulty, self.known) {
                self.known.revision = self.known.revision.max(response.header.unwrap().revision);
            }
        }

        self.compactions.retain(|(call, revision)| match faulty.poll(*call) {
            Outcome::Pending => true,
            Outcome::Response(Ok(_)) => {
                self.known.compacted = self.known.compacted.max(*revision);
                false
            }
            Outcome::Response(Err(_)) | Outcome::Lost => false,
        });
    }

    /// A large response is read from the store only now, so a delay lets the store change under it.
    pub(super) fn collect_read_responses(&mut self, faulty: &mut FaultyCluster) {
        for read in &mut self.reads {
            if let Some(response) = read.poll::<pb::RangeResponse>(faulty, self.known) {
                self.known.revision = self.known.revision.max(response.header.unwrap().revision);
            }
        }
    }

    /// Checks all responses, and returns the history. `member` must have applied every write.
    pub(super) fn check(&self, faulty: &mut FaultyCluster, member: u64) -> KeyHistory {
        let request = pb::RangeRequest {
            key: MARKERS.start.into(),
            range_end: MARKERS.end.into(),
            serializable: true,
            ..Default::default()
        };
        let markers: pb::RangeResponse = faulty.call_and_wait(member, Method::Range, &request);

        let mut applied = BTreeMap::new();
        for (number, write) in self.writes.iter().enumerate() {
            match markers.kvs.iter().find(|kv| kv.key == marker(number)) {
                Some(kv) => {
                    assert_eq!(kv.version, 1, "transaction {number} was applied more than once");
                    applied.insert(kv.mod_revision, write);
                }
                None => assert!(
                    write.result().is_none_or(Result::is_err),
                    "transaction {number} was acknowledged, but its key {:?} is missing",
                    marker(number)
                ),
            }
        }

        let mut history = KeyHistory::default();
        for (revision, write) in applied {
            write.replay(&mut history, revision);
        }

        for read in &self.reads {
            read.check(&history);
        }
        history
    }
}

impl<T> Exchange<T> {
    fn begin(request: T, call: Call, before: Knowledge) -> Exchange<T> {
        Exchange { request, pending: Some(call), before, response: None }
    }

    /// Stores the response if it has arrived. Returns it unless it is an error.
    fn poll<M: prost::Message + Default>(
        &mut self,
        faulty: &mut FaultyCluster,
        known: Knowledge,
    ) -> Option<M> {
        match faulty.poll(self.pending?) {
            Outcome::Pending => return None,
            Outcome::Lost => {}
            Outcome::Response(result) => self.response = Some((result, known)),
        }

        self.pending = None;
        let body = self.result()?.clone().ok()?;
        Some(M::decode(body).expect("a response is well-formed"))
    }

    fn result(&self) -> Option<&Result<Bytes, Error>> {
        self.response.as_ref().map(|(result, _)| result)
    }
}

impl Exchange<Vec<Operation>> {
    /// Applies the transaction to the model, and compares its response.
    fn replay(&self, history: &mut KeyHistory, revision: i64) {
        assert!(revision > self.before.revision, "revision {revision} precedes its request");

        let apply = |operation: &Operation| match operation.clone() {
            Operation::Put { key, value } => Vec::from_iter(history.put(revision, key, value)),
            Operation::Delete(range) => history.delete(revision, &range),
            Operation::Read(range, 0) => history.read(&range, revision),
            Operation::Read(range, earlier) => history.read(&range, earlier),
        };
        let expected: Vec<Vec<KeyValue>> = self.request.iter().map(apply).collect();

        match self.result() {
            Some(Ok(body)) => {
                let response = pb::TxnResponse::decode(body.clone()).unwrap();
                assert_eq!(response.header.unwrap().revision, revision);

                // The first response is that of the marker.
                let found: Vec<_> = response.responses.into_iter().skip(1).map(keys_of).collect();
                assert_eq!(found, expected, "the response at revision {revision}");
            }
            Some(Err(error)) => assert!(!is_refusal(error), "{error:?}, but applied at {revision}"),
            None => {}
        }
    }
}

impl Exchange<pb::RangeRequest> {
    fn check(&self, history: &KeyHistory) {
        let Exchange { request, before, .. } = self;
        let Some((result, after)) = &self.response else { return };
        let is_linearizable = !request.serializable;

        let response = match result {
            Ok(body) => pb::RangeResponse::decode(body.clone()).unwrap(),
            Err(Error::Compacted) => {
                return assert!(request.revision < after.may_be_compacted, "{request:?}");
            }
            Err(Error::FutureRevision) => {
                return assert!(!is_linearizable || request.revision > before.revision);
            }
            Err(_) => return,
        };

        let current = response.header.unwrap().revision;
        let revision = if request.revision == 0 { current } else { request.revision };
        if is_linearizable {
            assert!(current >= before.revision, "a read at {current} after {}", before.revision);
            assert!(revision >= before.compacted, "a read at the compacted revision {revision}");
        }

        let mut expected =
            history.read(&(request.key.clone()..request.range_end.clone()), revision);
        assert_eq!(response.count, expected.len() as i64, "the count of {request:?}");

        if request.limit > 0 {
            expected.truncate(request.limit as usize);
        }
        assert_eq!(response.kvs, expected, "{request:?} at {current}");
    }
}

impl Operation {
    /// In nested transactions, a key may be deleted after it was put.
    pub(super) fn to_nested_request(&self) -> pb::RequestOp {
        let request = match self.clone() {
            Operation::Put { key, value } => Request::RequestPut(pb::PutRequest {
                key,
                value,
                prev_kv: true,
                ..Default::default()
            }),
            Operation::Delete(range) => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: range.start,
                range_end: range.end,
                prev_kv: true,
            }),
            Operation::Read(range, revision) => Request::RequestRange(pb::RangeRequest {
                key: range.start,
                range_end: range.end,
                revision,
                ..Default::default()
            }),
        };

        let nested = pb::TxnRequest { success: vec![request_op(request)], ..Default::default() };
        request_op(Request::RequestTxn(nested))
    }
}

/// Some of these transactions are refused, because they put a key twice or after its deletion, or
/// read a revision that has been compacted. `revision` is the newest one that is known.
fn draw_operations(rng: &mut Rng, number: usize, revision: i64) -> Vec<Operation> {
    let mut operations = Vec::new();

    for _ in 0..rng.between(1, OPERATIONS_MAX) {
        let range = key_history::draw_range(rng);
        let value = Bytes::from(vec![number as u8; *rng.pick(&[1, 1, 100, 700])]);

        operations.push(match rng.below(7) {
            0 => Operation::Delete(range),
            1 => Operation::Read(range, 0),
            2 => Operation::Read(range, (revision - rng.below(3).cast_signed()).max(1)),
            _ => Operation::Put { key: range.start, value },
        });
    }
    operations
}

/// The keys that an operation has read, or their previous values.
fn keys_of(response: pb::ResponseOp) -> Vec<KeyValue> {
    match response.response.expect("a response has a kind") {
        Response::ResponsePut(put) => Vec::from_iter(put.prev_kv),
        Response::ResponseDeleteRange(delete) => delete.prev_kvs,
        Response::ResponseRange(range) => range.kvs,
        Response::ResponseTxn(nested) => nested.responses.into_iter().flat_map(keys_of).collect(),
    }
}

fn request_op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn marker(number: usize) -> Bytes {
    format!("{}{number:04}", MARKERS.start).into()
}

/// Whether an error promises that the write will never be applied, so that a client may retry it.
pub(super) fn is_refusal(error: &Error) -> bool {
    matches!(
        error,
        Error::DeadlineExceeded
            | Error::DuplicateKey
            | Error::ProposalDropped
            | Error::TooManyRequests
    )
}
