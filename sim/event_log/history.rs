//! The history of a run: client operations, their responses, and the times of both.

use bytes::Bytes;
use norn_harness::record::CallOutcome;
use norn_proto::{etcdserverpb as pb, mvccpb};

#[derive(Clone, Debug)]
pub(crate) enum OpRequest {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    Get {
        key: Bytes,
        serializable: bool,
    },
    Delete {
        key: Bytes,
    },
    /// Puts `value` if the key's value is `expect`. `expect` is `None`: if the key does not exist.
    Swap {
        key: Bytes,
        expect: Option<Bytes>,
        value: Bytes,
    },
    /// Reads all keys at a revision. 0: the current one.
    Range {
        revision: i64,
        serializable: bool,
    },
    /// A range request with any options.
    Query(pb::RangeRequest),
    /// A put with any options.
    Write(pb::PutRequest),
    Txn(pb::TxnRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Grant {
        id: i64,
        ttl: i64,
    },
    KeepAlive {
        id: i64,
    },
    Revoke {
        id: i64,
    },
    Compact {
        revision: i64,
    },
}

impl OpRequest {
    pub(crate) fn is_write(&self) -> bool {
        !matches!(
            self,
            OpRequest::Get { .. }
                | OpRequest::Range { .. }
                | OpRequest::Query(_)
                | OpRequest::KeepAlive { .. }
        )
    }

    pub(crate) fn is_serializable(&self) -> bool {
        match self {
            OpRequest::Get { serializable, .. } | OpRequest::Range { serializable, .. } => {
                *serializable
            }
            OpRequest::Query(r) => r.serializable,
            OpRequest::Txn(r) => is_serializable_txn(r),
            _ => false,
        }
    }

    /// Values that this operation would write.
    pub(crate) fn values(&self) -> Vec<&Bytes> {
        let mut values = Vec::new();
        match self {
            OpRequest::Put { value, .. } | OpRequest::Swap { value, .. } => values.push(value),
            OpRequest::Write(r) if !r.ignore_value => values.push(&r.value),
            OpRequest::Txn(r) => collect_put_values(r, &mut values),
            _ => {}
        }
        values
    }
}

/// Whether a transaction only compares or does serializable reads. By etcd's rule, a member serves
/// it from its local state.
fn is_serializable_txn(r: &pb::TxnRequest) -> bool {
    r.success.iter().chain(&r.failure).all(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}

fn collect_put_values<'a>(r: &'a pb::TxnRequest, values: &mut Vec<&'a Bytes>) {
    for op in r.success.iter().chain(&r.failure) {
        match &op.request {
            Some(pb::request_op::Request::RequestPut(put)) if !put.ignore_value => {
                values.push(&put.value);
            }
            Some(pb::request_op::Request::RequestTxn(inner)) => collect_put_values(inner, values),
            _ => {}
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OpResponse {
    Done,
    Found(Vec<mvccpb::KeyValue>),
    Deleted(i64),
    Swapped(bool),
    /// The responses from here to `Written` have their headers removed.
    Listed(pb::RangeResponse),
    Txn(pb::TxnResponse),
    Gone(pb::DeleteRangeResponse),
    Written(pb::PutResponse),
    Ttl(i64),
}

impl OpResponse {
    /// Whether this response shows that the operation wrote something.
    pub(crate) fn wrote(&self, request: &OpRequest) -> bool {
        match self {
            OpResponse::Done => matches!(request, OpRequest::Put { .. }),
            OpResponse::Written(_) => true,
            OpResponse::Deleted(n) => *n > 0,
            OpResponse::Swapped(done) => *done,
            OpResponse::Gone(r) => r.deleted > 0,
            OpResponse::Txn(r) => txn_wrote(r),
            OpResponse::Found(_) | OpResponse::Listed(_) | OpResponse::Ttl(_) => false,
        }
    }
}

fn txn_wrote(r: &pb::TxnResponse) -> bool {
    use pb::response_op::Response;
    r.responses.iter().any(|op| match &op.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(r)) => r.deleted > 0,
        Some(Response::ResponseTxn(r)) => txn_wrote(r),
        Some(Response::ResponseRange(_)) | None => false,
    })
}

#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// There was no response, or the response leaves open whether the operation took effect.
    Unknown,
    /// The operation was rejected. It did not take effect and never will.
    Refused(#[expect(dead_code, reason = "reports print it")] String),
    Ok {
        revision: i64,
        answer: OpResponse,
    },
}

impl Outcome {
    /// The outcome as a trace event, with the response's revision, or 0 if there is none.
    pub(crate) fn end(&self) -> (CallOutcome, i64) {
        match self {
            Outcome::Unknown => (CallOutcome::Unknown, 0),
            Outcome::Refused(_) => (CallOutcome::Refused, 0),
            Outcome::Ok { revision, .. } => (CallOutcome::Done, *revision),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub client: usize,
    pub node: usize,
    pub(crate) incarnation: u64,
    pub(crate) ask: OpRequest,
    /// Time of the call: microseconds, and the event's sequence number, which orders simultaneous
    /// events.
    pub(crate) called: (u64, u64),
    pub(crate) returned: Option<(u64, u64)>,
    pub(crate) outcome: Outcome,
}

impl Op {
    pub(crate) fn revision(&self) -> Option<i64> {
        match self.outcome {
            Outcome::Ok { revision, .. } => Some(revision),
            _ => None,
        }
    }
}

/// The calls of these operations, as a [`Failure`](norn_harness::failure::Failure) names them.
pub(crate) fn calls_of(ops: &[&Op]) -> Vec<(usize, u64)> {
    ops.iter().map(|op| (op.client, op.called.0)).collect()
}
