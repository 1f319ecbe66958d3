//! The span of an operation, inside the span of its RPC. Names and attributes are etcd's.

use bytes::Bytes;
use norn_node::{Command, Method};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::export::{SPAN_TARGET, SpanPosition};
use crate::routes::{METHODS, Route};
use crate::telemetry::summary::{command, decode, key_range, txn_operation};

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

/// Emits the span for a request message of the RPC `method`, if etcd has one. A malformed message
/// has none: the span of its RPC has the error.
pub(super) fn emit_operation(at: SpanPosition, method: &str, message: &Bytes) -> Option<()> {
    match METHODS.iter().find(|known| known.name == method)?.route {
        Route::Unary(method) => emit_command(at, command(method, message)?, false),
        Route::RangeStream => emit_command(at, command(Method::Range, message)?, true),
        Route::KeepAlive => {
            emit!(at, "lease_renew", id = decode::<pb::LeaseKeepAliveRequest>(message)?.id);
        }
        Route::Watch => {
            let request = decode::<pb::WatchRequest>(message)?.request_union?;
            let pb::watch_request::RequestUnion::CreateRequest(request) = request else {
                return None;
            };
            emit!(
                at,
                "watch",
                key = text(&request.key),
                range_end = text(&request.range_end),
                start_rev = request.start_revision,
                progress_notify = request.progress_notify,
                prev_kv = request.prev_kv,
                fragment = request.fragment
            );
        }
        _ => {}
    }
    Some(())
}

fn emit_command(at: SpanPosition, command: Command, is_stream: bool) {
    match command {
        Command::Range(request) => emit!(
            at,
            "range",
            span.name = is_stream.then_some("range_streaming"),
            range_begin = text(&request.key),
            range_end = text(&request.range_end),
            rev = request.revision,
            limit = request.limit,
            count_only = request.count_only,
            keys_only = (!is_stream).then_some(request.keys_only)
        ),
        Command::Put(request) => emit!(at, "put", key = text(&request.key)),
        Command::DeleteRange(request) => {
            emit!(
                at,
                "delete_range",
                range_begin = text(&request.key),
                range_end = text(&request.range_end)
            );
        }
        Command::Txn(txn) => emit_txn(at, &txn),
        Command::Compaction(request) => {
            emit!(at, "compact", is_physical = request.physical, rev = request.revision);
        }
        Command::LeaseGrant(request) => {
            emit!(at, "lease_grant", id = request.id, ttl = request.ttl);
        }
        Command::LeaseRevoke(request) => emit!(at, "lease_revoke", id = request.id),
        _ => {}
    }
}

fn emit_txn(at: SpanPosition, txn: &pb::TxnRequest) {
    let (kind, first) = txn.success.first().cloned().and_then(txn_operation).unzip();
    let (key, _) = first.as_ref().and_then(key_range).unwrap_or_default();
    let lease = if let Some(Command::Put(put)) = &first { put.lease } else { -1 };
    let mut operations = txn.success.iter().chain(&txn.failure);
    emit!(
        at,
        "txn",
        compare_first_key = text(txn.compare.first().map_or(&[], |compare| &compare.key)),
        success_first_key = text(key),
        success_first_type = kind.unwrap_or_default(),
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
