//! Asks the cluster whether a client may read keys, before the proxy serves it from the cache.
//!
//! An equal token is not enough. Since the response was cached, the token may have expired, its
//! user may have lost a role, or authentication may have been enabled.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use norn_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op};
use prost::Message;

use super::range_cache::StoreVersion;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};

/// The call's auth token. Responses are shared only among clients with the same token.
pub(crate) fn auth_token(headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get("token").or_else(|| headers.get("authorization")).cloned()
}

/// The version of a member's store, if that member confirms that the client that sent `headers` may
/// read the range now. If not, the caller forwards the client's request, so that the client gets
/// the member's own response.
pub(crate) async fn readable_version(
    upstream: &GrpcClient,
    headers: &HeaderMap,
    key: &Bytes,
    end: &Bytes,
) -> Option<StoreVersion> {
    let key = key.clone();
    let range_end = end.clone();
    let range = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
    // Members authorize both branches of a transaction, and one without comparisons never runs its
    // failure branch. So the cost does not grow with the number of keys, as that of a count would.
    let failure = vec![RequestOp { request: Some(request_op::Request::RequestRange(range)) }];
    let request = TxnRequest { failure, ..TxnRequest::default() }.encode_to_vec().into();

    let call = UpstreamCall::for_client("/etcdserverpb.KV/Txn", headers);
    let response = upstream.call_unary(&call, &request, true).await.ok()?;
    TxnResponse::decode(response).ok()?.header.map(StoreVersion::from)
}
