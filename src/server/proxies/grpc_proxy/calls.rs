//! Unary calls through the proxy. It applies the namespace to keys, caches reads, and handles some
//! calls itself.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use http::HeaderMap;
use norn_node::{Code, Error};
use norn_proto::etcdserverpb::{self as pb, request_op::Request};
use norn_proto::{v3electionpb, v3lockpb};
use prost::Message;

use super::authorization::{auth_token, may_read};
use super::namespace::Namespace;
use super::range_cache::{CacheKey, RangeCache};
use super::{registration, wait_queue};
use crate::connections::grpc_client::{GrpcClient, UpstreamCall, is_interrupted};
use crate::connections::reply::Status;

/// Methods that are safe to retry. etcd's client retries them too.
const RETRYABLE_METHODS: &[&str] = &[
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/UserGet",
    "/etcdserverpb.Auth/UserList",
    "/etcdserverpb.Auth/RoleGet",
    "/etcdserverpb.Auth/RoleList",
];

const LEADER: &str = "/v3electionpb.Election/Leader";

pub(crate) struct UnaryProxy {
    pub upstream: Rc<GrpcClient>,
    pub namespace: Namespace,
    pub cache: RefCell<RangeCache>,
    /// The address shown in member lists. If empty, the cluster's members are shown.
    pub advertised: String,
    /// The key prefix under which the proxies of a cluster register, if they do.
    pub resolver_prefix: Option<String>,
    /// `--experimental-serializable-ordering`: a response is never older than `max_revision`, the
    /// newest revision that any client has seen.
    pub serializable_ordering: bool,
    pub max_revision: Cell<i64>,
}

/// Decodes a message. The error matches that of Go's server.
fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Error::Malformed(error.to_string()).into())
}

/// Invalidates the cached responses for some keys when a call ends. A call that failed or was
/// cancelled may still have been applied.
struct Invalidation<'a> {
    cache: &'a RefCell<RangeCache>,
    keys: Vec<(Bytes, Bytes)>,
    /// The revision of the call's response, or 0 without one.
    revision: i64,
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        self.cache.borrow_mut().invalidate(&self.keys, self.revision);
    }
}

impl UnaryProxy {
    /// # Errors
    /// The status for the client.
    pub(crate) async fn handle(
        &self,
        path: &str,
        headers: &HeaderMap,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let call = UpstreamCall::for_client(path, headers);
        match path {
            "/etcdserverpb.KV/Range" => self.range(&call, headers, decode(message)?).await,
            "/etcdserverpb.KV/Put" => {
                let mut request: pb::PutRequest = decode(message)?;
                self.namespace.prefix_key(&mut request.key);
                let keys = vec![(request.key.clone(), Bytes::new())];
                let mut response: pb::PutResponse = self.write(&call, &request, keys).await?;
                self.namespace.strip_kvs(&mut response.prev_kv);
                Ok(response.encode_to_vec().into())
            }
            "/etcdserverpb.KV/DeleteRange" => {
                let mut request: pb::DeleteRangeRequest = decode(message)?;
                self.namespace.prefix_range(&mut request.key, &mut request.range_end);
                let keys = vec![(request.key.clone(), request.range_end.clone())];
                let mut response: pb::DeleteRangeResponse =
                    self.write(&call, &request, keys).await?;
                self.namespace.strip_kvs(&mut response.prev_kvs);
                Ok(response.encode_to_vec().into())
            }
            "/etcdserverpb.KV/Txn" => {
                let mut request: pb::TxnRequest = decode(message)?;
                self.namespace.prefix_txn(&mut request);
                let mut keys = Vec::new();
                collect_keys(&request, &mut keys);
                let mut response: pb::TxnResponse = self.write(&call, &request, keys).await?;
                self.namespace.strip_txn(&mut response);
                Ok(response.encode_to_vec().into())
            }
            "/etcdserverpb.KV/Compact" => {
                let request: pb::CompactionRequest = decode(message.clone())?;
                let response = self.upstream.call_unary(&call, &message, false).await?;
                self.cache.borrow_mut().set_compacted(request.revision);
                Ok(response)
            }
            "/etcdserverpb.Lease/LeaseTimeToLive" => {
                let response = self.upstream.call_unary(&call, &message, true).await?;
                let mut response: pb::LeaseTimeToLiveResponse = decode(response)?;
                self.namespace.filter_keys(&mut response.keys);
                Ok(response.encode_to_vec().into())
            }
            "/etcdserverpb.Lease/LeaseRevoke" => {
                self.write_unknown_keys(self.upstream.call_unary(&call, &message, true)).await
            }
            "/etcdserverpb.Cluster/MemberList" if !self.advertised.is_empty() => {
                // A member decides whether this client may list members. It needs no quorum for
                // that.
                let request = pb::MemberListRequest { linearizable: false };
                self.upstream.call_unary(&call, &request.encode_to_vec().into(), true).await?;
                self.member_list().await
            }
            LEADER => self.forward_lock_or_election(&call, path, message).await,
            "/v3lockpb.Lock/Lock" | "/v3electionpb.Election/Campaign" => {
                self.write_unknown_keys(self.wait_in_queue(&call, path, message)).await
            }
            path if path.starts_with("/v3lockpb.") || path.starts_with("/v3electionpb.") => {
                self.write_unknown_keys(self.forward_lock_or_election(&call, path, message)).await
            }
            path => {
                self.upstream.call_unary(&call, &message, RETRYABLE_METHODS.contains(&path)).await
            }
        }
    }

    /// Forwards a `Lock` or a `Campaign`. Neither is safe to retry: once the first member notices
    /// the cancellation, it deletes the key with which the retry may hold the lock.
    async fn wait_in_queue(
        &self,
        call: &UpstreamCall,
        path: &str,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let result = self.forward_lock_or_election(call, path, message.clone()).await;
        if result.as_ref().is_err_and(is_interrupted) {
            // A `CampaignRequest` begins with the same fields.
            let v3lockpb::LockRequest { mut name, lease } = decode(message)?;
            self.namespace.prefix_name(&mut name);
            wait_queue::leave(&self.upstream, call, &name, lease).await;
        }
        result
    }

    /// Forwards lock and election calls. The members do the work, and the proxy only applies the
    /// namespace.
    async fn forward_lock_or_election(
        &self,
        call: &UpstreamCall,
        path: &str,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let namespace = &self.namespace;
        match path {
            "/v3lockpb.Lock/Lock" => {
                let add =
                    |request: &mut v3lockpb::LockRequest| namespace.prefix_name(&mut request.name);
                let strip =
                    |response: &mut v3lockpb::LockResponse| namespace.strip_key(&mut response.key);
                self.forward_with_namespace(call, message, add, strip).await
            }
            "/v3lockpb.Lock/Unlock" => {
                let add =
                    |request: &mut v3lockpb::UnlockRequest| namespace.prefix_key(&mut request.key);
                self.forward_with_namespace(
                    call,
                    message,
                    add,
                    |_: &mut v3lockpb::UnlockResponse| {},
                )
                .await
            }
            "/v3electionpb.Election/Campaign" => {
                let add = |request: &mut v3electionpb::CampaignRequest| {
                    namespace.prefix_name(&mut request.name);
                };
                let strip = |response: &mut v3electionpb::CampaignResponse| {
                    namespace.strip_leader_key(&mut response.leader);
                };
                self.forward_with_namespace(call, message, add, strip).await
            }
            "/v3electionpb.Election/Proclaim" => {
                let add = |request: &mut v3electionpb::ProclaimRequest| {
                    namespace.prefix_leader_key(&mut request.leader);
                };
                self.forward_with_namespace(
                    call,
                    message,
                    add,
                    |_: &mut v3electionpb::ProclaimResponse| {},
                )
                .await
            }
            LEADER => {
                let add = |request: &mut v3electionpb::LeaderRequest| {
                    namespace.prefix_name(&mut request.name);
                };
                let strip = |response: &mut v3electionpb::LeaderResponse| {
                    namespace.strip_kvs(&mut response.kv);
                };
                self.forward_with_namespace(call, message, add, strip).await
            }
            _ => {
                let add = |request: &mut v3electionpb::ResignRequest| {
                    namespace.prefix_leader_key(&mut request.leader);
                };
                self.forward_with_namespace(
                    call,
                    message,
                    add,
                    |_: &mut v3electionpb::ResignResponse| {},
                )
                .await
            }
        }
    }

    async fn forward_with_namespace<Req: Message + Default, Resp: Message + Default>(
        &self,
        call: &UpstreamCall,
        message: Bytes,
        add: impl FnOnce(&mut Req),
        strip: impl FnOnce(&mut Resp),
    ) -> Result<Bytes, Status> {
        let is_read = call.path() == LEADER;
        if self.namespace.is_empty() {
            return self.upstream.call_unary(call, &message, is_read).await;
        }

        let mut request: Req = decode(message)?;
        add(&mut request);
        let response =
            self.upstream.call_unary(call, &request.encode_to_vec().into(), is_read).await?;

        let mut response: Resp = decode(response)?;
        strip(&mut response);
        Ok(response.encode_to_vec().into())
    }

    /// Forwards a call after which the cached responses for `keys` may be stale.
    async fn write<Resp: Message + Default>(
        &self,
        call: &UpstreamCall,
        request: &impl Message,
        keys: Vec<(Bytes, Bytes)>,
    ) -> Result<Resp, Status> {
        let request = request.encode_to_vec().into();
        decode(self.invalidate_after(keys, self.upstream.call_unary(call, &request, false)).await?)
    }

    /// Runs a call that writes keys without naming them.
    async fn write_unknown_keys(
        &self,
        call: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        self.invalidate_after(vec![(Bytes::new(), Bytes::from_static(b"\0"))], call).await
    }

    async fn invalidate_after(
        &self,
        keys: Vec<(Bytes, Bytes)>,
        call: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        let mut invalidation = Invalidation { cache: &self.cache, keys, revision: 0 };
        let response = call.await?;

        let AnyResponse { header } = decode(response.clone())?;
        invalidation.revision = header.unwrap_or_default().revision;
        self.observe_revision(invalidation.revision);
        Ok(response)
    }

    fn observe_revision(&self, revision: i64) {
        self.max_revision.set(self.max_revision.get().max(revision));
    }

    async fn range(
        &self,
        call: &UpstreamCall,
        headers: &HeaderMap,
        mut request: pb::RangeRequest,
    ) -> Result<Bytes, Status> {
        self.namespace.prefix_range(&mut request.key, &mut request.range_end);
        let keys = (request.key.clone(), request.range_end.clone());
        let encoded: Bytes = request.encode_to_vec().into();

        // Linearizable reads fill the cache too, so the cache key is always that of a serializable
        // one.
        let is_serializable = std::mem::replace(&mut request.serializable, true);
        let cache_key =
            CacheKey { token: auth_token(headers), request: request.encode_to_vec().into() };
        if is_serializable
            && let Some(response) = self.cached(headers, &cache_key, &keys, request.revision).await
        {
            return Ok(response);
        }

        // With serializable ordering, try each member until one is recent enough.
        let mut tries = 0;
        let (mut response, revision) = loop {
            let response = self.upstream.call_unary(call, &encoded, true).await?;
            let decoded: pb::RangeResponse = decode(response)?;
            let revision = decoded.header.unwrap_or_default().revision;
            if !self.serializable_ordering || revision >= self.max_revision.get() {
                break (decoded, revision);
            }

            tries += 1;
            self.upstream.switch_endpoint();
            if tries == self.upstream.endpoint_count() {
                let text = "etcdclient: no cluster members have a revision higher than the previously received revision";
                return Err(Status::new(Code::Unknown, text));
            }
        };

        self.observe_revision(revision);
        self.namespace.strip_kvs(&mut response.kvs);
        let response = Bytes::from(response.encode_to_vec());
        self.cache.borrow_mut().put(cache_key, keys, response.clone(), revision);
        Ok(response)
    }

    /// The cached response, if its revision is not compacted and the client may still read the
    /// keys.
    async fn cached(
        &self,
        headers: &HeaderMap,
        cache_key: &CacheKey,
        (key, end): &(Bytes, Bytes),
        revision: i64,
    ) -> Option<Bytes> {
        let is_cached = self.cache.borrow().contains(cache_key);
        let is_authorized = is_cached && may_read(&self.upstream, headers, key, end).await;

        let mut cache = self.cache.borrow_mut();
        if !is_authorized || cache.is_compacted(revision) {
            cache.remove(cache_key);
        }
        cache.get(cache_key)
    }

    /// Lists the proxies as members, so that clients that discover endpoints stay with the proxies.
    async fn member_list(&self) -> Result<Bytes, Status> {
        let mut members = match &self.resolver_prefix {
            Some(prefix) => {
                registration::list_proxies(&self.upstream, &self.namespace, prefix).await?
            }
            None => Vec::new(),
        };
        if members.is_empty() {
            members.push(registration::member(&self.advertised, &registration::host_name()));
        }

        let header = Some(pb::ResponseHeader::default());
        Ok(pb::MemberListResponse { header, members }.encode_to_vec().into())
    }
}

/// Adds all keys that a transaction names. Its comparisons and reads may show the client that a
/// cached response is stale, and the client then expects a newer one.
fn collect_keys(txn: &pb::TxnRequest, keys: &mut Vec<(Bytes, Bytes)>) {
    keys.extend(txn.compare.iter().map(|compare| (compare.key.clone(), compare.range_end.clone())));
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => keys.push((put.key.clone(), Bytes::new())),
            Some(Request::RequestDeleteRange(delete)) => {
                keys.push((delete.key.clone(), delete.range_end.clone()));
            }
            Some(Request::RequestRange(range)) => {
                keys.push((range.key.clone(), range.range_end.clone()));
            }
            Some(Request::RequestTxn(txn)) => collect_keys(txn, keys),
            None => {}
        }
    }
}

/// The field with which the response to every write begins.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
}
