//! The span of an operation, inside the span of its RPC. Names and attributes are etcd's.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;
use prost::Message as _;

use super::export::{SPAN_TARGET, SpanPosition};

/// Maximum length of a key in an attribute. Keys may be a megabyte, and queued spans are limited
/// only by their number.
const KEY_BYTES_MAX: usize = 512;

/// Emits a span at `$at` with these attributes.
macro_rules! emit {
    ($at:expr, $name:literal, $($attribute:tt)*) => {
        drop(tracing::info_span!(
            target: SPAN_TARGET,
            $name,
            span.trace = $at.trace,
            span.id = $at.id,
            span.parent = $at.parent,
            span.start = $at.start_unix_ns,
            span.end = $at.end_unix_ns,
            $($attribute)*
        ))
    };
}
pub(super) use emit;

/// Emits the span for a request message of the RPC `method`, if etcd has one.
pub(super) fn emit_operation(
    at: SpanPosition,
    method: &str,
    message: Bytes,
) -> Result<(), prost::DecodeError> {
    match method {
        "Range" => {
            let r = pb::RangeRequest::decode(message)?;
            emit!(
                at,
                "range",
                range_begin = text(&r.key),
                range_end = text(&r.range_end),
                rev = r.revision,
                limit = r.limit,
                count_only = r.count_only,
                keys_only = r.keys_only
            );
        }
        "RangeStream" => {
            let r = pb::RangeRequest::decode(message)?;
            emit!(
                at,
                "range_streaming",
                range_begin = text(&r.key),
                range_end = text(&r.range_end),
                rev = r.revision,
                limit = r.limit,
                count_only = r.count_only
            );
        }
        "Put" => {
            let r = pb::PutRequest::decode(message)?;
            emit!(at, "put", key = text(&r.key));
        }
        "DeleteRange" => {
            let r = pb::DeleteRangeRequest::decode(message)?;
            emit!(at, "delete_range", range_begin = text(&r.key), range_end = text(&r.range_end));
        }
        "Txn" => emit_txn(at, &pb::TxnRequest::decode(message)?),
        "Compact" => {
            let r = pb::CompactionRequest::decode(message)?;
            emit!(at, "compact", is_physical = r.physical, rev = r.revision);
        }
        "LeaseGrant" => {
            let r = pb::LeaseGrantRequest::decode(message)?;
            emit!(at, "lease_grant", id = r.id, ttl = r.ttl);
        }
        "LeaseRevoke" => {
            let r = pb::LeaseRevokeRequest::decode(message)?;
            emit!(at, "lease_revoke", id = r.id);
        }
        "LeaseKeepAlive" => {
            let r = pb::LeaseKeepAliveRequest::decode(message)?;
            emit!(at, "lease_renew", id = r.id);
        }
        "Watch" => {
            let request = pb::WatchRequest::decode(message)?.request_union;
            if let Some(pb::watch_request::RequestUnion::CreateRequest(r)) = request {
                emit!(
                    at,
                    "watch",
                    key = text(&r.key),
                    range_end = text(&r.range_end),
                    start_rev = r.start_revision,
                    progress_notify = r.progress_notify,
                    prev_kv = r.prev_kv,
                    fragment = r.fragment
                );
            }
        }
        _ => {}
    }
    Ok(())
}

fn emit_txn(at: SpanPosition, txn: &pb::TxnRequest) {
    let (key, kind, lease): (&[u8], _, _) =
        match txn.success.first().and_then(|op| op.request.as_ref()) {
            Some(Request::RequestRange(r)) => (&r.key, "range", -1),
            Some(Request::RequestPut(r)) => (&r.key, "put", r.lease),
            Some(Request::RequestDeleteRange(r)) => (&r.key, "delete_range", -1),
            Some(Request::RequestTxn(_)) => (&[], "txn", -1),
            None => (&[], "", -1),
        };
    let mut operations = txn.success.iter().chain(&txn.failure);
    emit!(
        at,
        "txn",
        compare_first_key = text(txn.compare.first().map_or(&[], |compare| &compare.key)),
        success_first_key = text(key),
        success_first_type = kind,
        success_first_lease = lease,
        compare_len = txn.compare.len(),
        success_len = txn.success.len(),
        failure_len = txn.failure.len(),
        read_only = operations.all(|op| matches!(op.request, Some(Request::RequestRange(_))))
    );
}

/// A key as an attribute, which must be valid UTF-8.
fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_MAX)]).into_owned()
}
