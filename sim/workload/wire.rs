//! Encodes operations as etcd requests, and decodes the responses.

use bytes::Bytes;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use prost::Message;

use crate::event_log::history::{OpRequest, OpResponse, Outcome};
use crate::event_log::watch_history::WatchHistory;

pub(crate) fn put(key: &Bytes, value: &Bytes, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() }
}

/// Compares that a key was last modified at this revision, or does not exist if it is 0.
pub(crate) fn compare_mod_revision(key: &Bytes, revision: i64) -> pb::Compare {
    compare_equal(key, TargetUnion::ModRevision(revision))
}

/// Compares that a property of a key has this value.
pub(crate) fn compare_equal(key: &Bytes, union: TargetUnion) -> pb::Compare {
    let target = match union {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };

    pb::Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(union),
        ..Default::default()
    }
}

pub(crate) fn txn(
    compare: Vec<pb::Compare>,
    success: Vec<pb::request_op::Request>,
    failure: Vec<pb::request_op::Request>,
) -> pb::TxnRequest {
    let ops = |requests: Vec<_>| {
        requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect()
    };
    pb::TxnRequest { compare, success: ops(success), failure: ops(failure) }
}

/// The options of a watch that do not select its events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchOptions {
    /// The ID of the watch on its stream. 0 lets the server choose.
    pub watch_id: i64,
    pub prev_kv: bool,
    pub progress_notify: bool,
    pub fragment: bool,
}

impl WatchOptions {
    /// The options that [`watch::check`](crate::checkers::invariants::watch::check) expects.
    #[cfg(madsim)]
    pub(crate) const WITH_PREVIOUS: WatchOptions =
        WatchOptions { watch_id: 0, prev_kv: true, progress_notify: false, fragment: false };
}

/// A request that creates a watch.
pub(crate) fn watch(span: &WatchHistory, options: WatchOptions) -> Bytes {
    use pb::watch_create_request::FilterType;

    let WatchOptions { watch_id, prev_kv, progress_notify, fragment } = options;
    let all = Bytes::from_static(&[0]);
    let filters =
        [(span.no_put, FilterType::Noput), (span.no_delete, FilterType::Nodelete)].into_iter();

    let request = pb::WatchCreateRequest {
        key: span.key.as_ref().unwrap_or(&all).clone(),
        range_end: if span.key.is_none() { all } else { span.end.clone() },
        start_revision: span.start,
        progress_notify,
        filters: filters.filter(|(on, _)| *on).map(|(_, filter)| filter.into()).collect(),
        prev_kv,
        watch_id,
        fragment,
    };

    let union = pb::watch_request::RequestUnion::CreateRequest(request);
    pb::WatchRequest { request_union: Some(union) }.encode_to_vec().into()
}

/// A request that cancels a watch.
pub(crate) fn watch_cancel(watch_id: i64) -> Bytes {
    let request = pb::WatchCancelRequest { watch_id };
    let union = pb::watch_request::RequestUnion::CancelRequest(request);
    pb::WatchRequest { request_union: Some(union) }.encode_to_vec().into()
}

/// Request for the progress of all watches on a stream.
pub(crate) fn watch_progress() -> Bytes {
    let request = pb::watch_request::RequestUnion::ProgressRequest(Default::default());
    pb::WatchRequest { request_union: Some(request) }.encode_to_vec().into()
}

pub(crate) fn encode(request: &OpRequest) -> (Method, Bytes) {
    let (method, body) = match request {
        OpRequest::Put { key, value, lease } => {
            (Method::Put, put(key, value, *lease).encode_to_vec())
        }
        OpRequest::Get { key, serializable } => {
            let serializable = *serializable;
            let message = pb::RangeRequest { key: key.clone(), serializable, ..Default::default() };
            (Method::Range, message.encode_to_vec())
        }
        OpRequest::Delete { key } => {
            let message = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
            (Method::DeleteRange, message.encode_to_vec())
        }
        OpRequest::Swap { key, expect, value } => (Method::Txn, encode_swap(key, expect, value)),
        OpRequest::Range { revision, serializable } => {
            let message = pb::RangeRequest {
                key: Bytes::from_static(&[0]),
                range_end: Bytes::from_static(&[0]),
                revision: *revision,
                serializable: *serializable,
                ..Default::default()
            };
            (Method::Range, message.encode_to_vec())
        }
        OpRequest::Query(message) => (Method::Range, message.encode_to_vec()),
        OpRequest::Write(message) => (Method::Put, message.encode_to_vec()),
        OpRequest::Txn(message) => (Method::Txn, message.encode_to_vec()),
        OpRequest::DeleteRange(message) => (Method::DeleteRange, message.encode_to_vec()),
        OpRequest::Grant { id, ttl } => {
            (Method::LeaseGrant, pb::LeaseGrantRequest { id: *id, ttl: *ttl }.encode_to_vec())
        }
        OpRequest::KeepAlive { id } => {
            (Method::LeaseKeepAlive, pb::LeaseKeepAliveRequest { id: *id }.encode_to_vec())
        }
        OpRequest::Revoke { id } => {
            (Method::LeaseRevoke, pb::LeaseRevokeRequest { id: *id }.encode_to_vec())
        }
        OpRequest::Compact { revision } => {
            let message = pb::CompactionRequest { revision: *revision, physical: false };
            (Method::Compact, message.encode_to_vec())
        }
    };

    (method, body.into())
}

fn encode_swap(key: &Bytes, expect: &Option<Bytes>, value: &Bytes) -> Vec<u8> {
    let union = match expect {
        Some(value) => TargetUnion::Value(value.clone()),
        None => TargetUnion::Version(0),
    };
    let put = pb::request_op::Request::RequestPut(put(key, value, 0));
    txn(vec![compare_equal(key, union)], vec![put], vec![]).encode_to_vec()
}

/// Adds a message of a streamed range to the response so far. The last one has the header.
pub(crate) fn append_chunk(whole: &mut pb::RangeResponse, message: Bytes) {
    let message = pb::RangeStreamResponse::decode(message).expect("a chunk");
    let mut chunk = message.range_response.unwrap_or_default();
    whole.kvs.append(&mut chunk.kvs);
    *whole = pb::RangeResponse { kvs: std::mem::take(&mut whole.kvs), ..chunk };
}

/// The rejections that depend only on the request and the store. After any other error, a write may
/// still take effect.
pub(crate) const DECIDED_BY_MODEL: [Error; 6] = [
    Error::LeaseNotFound,
    Error::LeaseExists,
    Error::Compacted,
    Error::DuplicateKey,
    Error::KeyNotFound,
    Error::FutureRevision,
];

pub(crate) fn decode_outcome(request: &OpRequest, result: Result<Bytes, Error>) -> Outcome {
    match result {
        Ok(body) => decode_response(request, body),
        Err(error) if DECIDED_BY_MODEL.contains(&error) => Outcome::Refused(error.to_string()),
        Err(_) => Outcome::Unknown,
    }
}

fn decode_response(request: &OpRequest, body: Bytes) -> Outcome {
    fn read<M: Message + Default>(body: Bytes) -> M {
        M::decode(body).expect("a node's reply has the expected message type")
    }

    let (header, response) = match request {
        OpRequest::Put { .. } => (read::<pb::PutResponse>(body).header, OpResponse::Done),
        OpRequest::Get { .. } | OpRequest::Range { .. } => {
            let message = read::<pb::RangeResponse>(body);
            (message.header, OpResponse::Found(message.kvs))
        }
        OpRequest::Delete { .. } => {
            let message = read::<pb::DeleteRangeResponse>(body);
            (message.header, OpResponse::Deleted(message.deleted))
        }
        OpRequest::Swap { .. } => {
            let message = read::<pb::TxnResponse>(body);
            (message.header, OpResponse::Swapped(message.succeeded))
        }
        OpRequest::Query(_) => {
            let mut message = read::<pb::RangeResponse>(body);
            (message.header.take(), OpResponse::Listed(message))
        }
        OpRequest::Txn(_) => {
            let mut message = read::<pb::TxnResponse>(body);
            let header = message.header.take();
            strip_headers(&mut message);
            (header, OpResponse::Txn(message))
        }
        OpRequest::Write(_) => {
            let mut message = read::<pb::PutResponse>(body);
            (message.header.take(), OpResponse::Written(message))
        }
        OpRequest::DeleteRange(_) => {
            let mut message = read::<pb::DeleteRangeResponse>(body);
            (message.header.take(), OpResponse::Gone(message))
        }
        OpRequest::Grant { .. } => {
            let message = read::<pb::LeaseGrantResponse>(body);
            (message.header, OpResponse::Ttl(message.ttl))
        }
        OpRequest::KeepAlive { .. } => {
            let message = read::<pb::LeaseKeepAliveResponse>(body);
            (message.header, OpResponse::Ttl(message.ttl))
        }
        OpRequest::Revoke { .. } => {
            (read::<pb::LeaseRevokeResponse>(body).header, OpResponse::Done)
        }
        OpRequest::Compact { .. } => {
            (read::<pb::CompactionResponse>(body).header, OpResponse::Done)
        }
    };

    Outcome::Ok { revision: header.unwrap_or_default().revision, answer: response }
}

/// Removes the headers inside a transaction's response. `norn-check diff` compares those with
/// etcd's.
fn strip_headers(response: &mut pb::TxnResponse) {
    use pb::response_op::Response;

    response.header = None;
    for op in &mut response.responses {
        match &mut op.response {
            Some(Response::ResponseRange(range)) => range.header = None,
            Some(Response::ResponsePut(put)) => put.header = None,
            Some(Response::ResponseDeleteRange(delete)) => delete.header = None,
            Some(Response::ResponseTxn(txn)) => strip_headers(txn),
            None => {}
        }
    }
}
