//! What a request does, for the slow log, the audit log, spans and `nornctl top`. Each of them
//! decodes only the requests that it reports.

use bytes::Bytes;
use norn_node::{Command, Method, decode_txn_request};
use norn_proto::etcdserverpb::RequestOp;
use norn_proto::etcdserverpb::request_op::Request;

use crate::routes::Recipe::{Proclaim, Resign};
use crate::routes::Route;
use crate::telemetry::protobuf::{nested_field, nested_fields};

/// Maximum nesting depth of a transaction in which a key is looked for.
const TXN_DEPTH_MAX: usize = 8;

pub(super) fn decode<M: prost::Message + Default>(message: &Bytes) -> Option<M> {
    M::decode(message.clone()).ok()
}

/// Decodes a request for keys or leases. `None` for other methods, or if it is malformed or huge.
pub(super) fn command(method: Method, message: &Bytes) -> Option<Command> {
    match method {
        Method::Range => decode(message).map(Command::Range),
        Method::Put => decode(message).map(Command::Put),
        Method::DeleteRange => decode(message).map(Command::DeleteRange),
        Method::Txn => decode_txn_request(message.clone(), 0).ok().map(Command::Txn),
        Method::Compact => decode(message).map(Command::Compaction),
        Method::LeaseGrant => decode(message).map(Command::LeaseGrant),
        Method::LeaseRevoke => decode(message).map(Command::LeaseRevoke),
        _ => None,
    }
}

/// An operation of a transaction, with etcd's name for its type. `None` if it is empty.
pub(super) fn txn_operation(operation: RequestOp) -> Option<(&'static str, Command)> {
    Some(match operation.request? {
        Request::RequestRange(request) => ("range", Command::Range(request)),
        Request::RequestPut(request) => ("put", Command::Put(request)),
        Request::RequestDeleteRange(request) => ("delete_range", Command::DeleteRange(request)),
        Request::RequestTxn(request) => ("txn", Command::Txn(request)),
    })
}

/// The `key` and `range_end` of a range, put or delete.
pub(super) fn key_range(command: &Command) -> Option<(&[u8], &[u8])> {
    match command {
        Command::Range(request) => Some((&request.key, &request.range_end)),
        Command::Put(request) => Some((&request.key, &[])),
        Command::DeleteRange(request) => Some((&request.key, &request.range_end)),
        _ => None,
    }
}

/// The key that a request is attributed to. For a transaction, that is its first. `top` needs it
/// for every request, so the message is scanned and not decoded.
pub(crate) fn request_key(route: Route, message: &[u8]) -> Option<&[u8]> {
    match route {
        Route::Unary(Method::Txn) => txn_key(message, 0),
        Route::Watch | Route::Recipe(Proclaim | Resign) => {
            nested_field(nested_field(message, 1)?, 1)
        }
        Route::Unary(Method::Range | Method::Put | Method::DeleteRange)
        | Route::RangeStream
        | Route::Recipe(_)
        | Route::Observe => nested_field(message, 1),
        _ => None,
    }
}

/// The first key of an encoded transaction. Its fields 1 to 3 are `compare`, `success` and
/// `failure`. In an operation, fields 1 to 3 are a range, a put and a delete, and 4 is a
/// transaction.
fn txn_key(txn: &[u8], depth: usize) -> Option<&[u8]> {
    match nested_fields(txn).next()? {
        (1, compare) => nested_field(compare, 3),
        (2 | 3, operation) => match nested_fields(operation).next()? {
            (1..=3, request) => nested_field(request, 1),
            (4, inner) if depth < TXN_DEPTH_MAX => txn_key(inner, depth + 1),
            _ => None,
        },
        _ => None,
    }
}
