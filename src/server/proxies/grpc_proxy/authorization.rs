//! Asks the cluster whether a client may read keys, before the proxy serves it from shared state.
//!
//! An equal token is not enough. Since a shared watch was opened or a response was cached, the
//! token may have expired, its user may have lost a role, or authentication may have been enabled.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use norn_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op};
use prost::Message;

use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::machine::runtime::time;

/// A member responds from memory, without a quorum. The timeout keeps one that hangs from blocking
/// the other requests of a watch stream.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Headers that authenticate a request with this token. An empty token is not sent.
pub fn token_headers(token: &Bytes) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Ok(token) = HeaderValue::from_bytes(token)
        && !token.is_empty()
    {
        headers.insert("token", token);
    }
    headers
}

/// Whether a member confirms that the holder of `token` may read the range now. If not, the caller
/// forwards the client's request, so that the client gets the member's own response.
pub async fn may_read(upstream: &GrpcClient, token: &Bytes, key: &Bytes, end: &Bytes) -> bool {
    let (key, range_end) = (key.clone(), end.clone());
    let range = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
    // Members authorize both branches of a transaction, and one without comparisons never runs its
    // failure branch. So the cost does not grow with the number of keys, as that of a count would.
    let failure = vec![RequestOp { request: Some(request_op::Request::RequestRange(range)) }];
    let request = TxnRequest { failure, ..TxnRequest::default() }.encode_to_vec().into();
    let call = UpstreamCall::for_client("/etcdserverpb.KV/Txn", &token_headers(token));
    matches!(time::timeout(TIMEOUT, upstream.call_unary(&call, &request, true)).await, Ok(Ok(_)))
}
