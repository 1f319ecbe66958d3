//! Unary calls through the proxy. It applies the namespace to keys, caches reads, and handles some
//! calls itself.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use http::HeaderMap;
use norn_node::{Code, Error, decode_txn_request, decode_txn_response};
use norn_proto::etcdserverpb as pb;
use norn_proto::{v3electionpb, v3lockpb};
use prost::Message;

use super::authorization::{auth_token, readable_version};
use super::namespace::Namespace;
use super::range_cache::{CacheKey, RangeCache, StoreVersion};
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
                let mut response: pb::PutResponse = self.write(&call, &request).await?;
                self.namespace.strip_kvs(&mut response.prev_kv);
                Ok(response.encode_to_vec().into())
            }
            "/etcdserverpb.KV/DeleteRange" => {
                let mut request: pb::DeleteRangeRequest = decode(message)?;
                self.namespace.prefix_range(&mut request.key, &mut request.range_end);
                let mut response: pb::DeleteRangeResponse = self.write(&call, &request).await?;
                self.namespace.strip_kvs(&mut response.prev_kvs);
                Ok(response.encode_to_vec().into())
            }
            "/etcdserverpb.KV/Txn" => self.txn(&call, message).await,
            "/etcdserverpb.Lease/LeaseTimeToLive" => {
                let response = self.upstream.call_unary(&call, &message, true).await?;
                let mut response: pb::LeaseTimeToLiveResponse = decode(response)?;
                self.namespace.filter_keys(&mut response.keys);
                Ok(response.encode_to_vec().into())
            }
            "/etcdserverpb.Lease/LeaseRevoke" => {
                self.observe_write(self.upstream.call_unary(&call, &message, true)).await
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
                self.observe_write(self.wait_in_queue(&call, path, message)).await
            }
            path if path.starts_with("/v3lockpb.") || path.starts_with("/v3electionpb.") => {
                self.observe_write(self.forward_lock_or_election(&call, path, message)).await
            }
            path => {
                self.upstream.call_unary(&call, &message, RETRYABLE_METHODS.contains(&path)).await
            }
        }
    }

    /// Forwards a transaction. Only a namespace needs it decoded, and the members' limit on
    /// operations is not known here.
    async fn txn(&self, call: &UpstreamCall, message: Bytes) -> Result<Bytes, Status> {
        if self.namespace.is_empty() {
            return self.observe_write(self.upstream.call_unary(call, &message, false)).await;
        }

        let mut request = decode_txn_request(message, 0)?;
        self.namespace.prefix_txn(&mut request);
        let request = request.encode_to_vec().into();

        let response = self.observe_write(self.upstream.call_unary(call, &request, false)).await?;
        let mut response = decode_txn_response(response)?;
        self.namespace.strip_txn(&mut response);
        Ok(response.encode_to_vec().into())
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

    async fn write<Resp: Message + Default>(
        &self,
        call: &UpstreamCall,
        request: &impl Message,
    ) -> Result<Resp, Status> {
        let request = request.encode_to_vec().into();
        decode(self.observe_write(self.upstream.call_unary(call, &request, false)).await?)
    }

    /// Runs a call that may write, and records the revision that its client sees.
    async fn observe_write(
        &self,
        call: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        let response = call.await?;

        let AnyResponse { header } = decode(response.clone())?;
        self.observe_revision(header.unwrap_or_default().revision);
        Ok(response)
    }

    /// Whether a client may get a response from this revision.
    fn is_in_order(&self, revision: i64) -> bool {
        !self.serializable_ordering || revision >= self.max_revision.get()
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
        let encoded: Bytes = request.encode_to_vec().into();

        // Linearizable reads fill the cache too, so the cache key is always that of a serializable
        // one.
        let is_serializable = std::mem::replace(&mut request.serializable, true);
        let cache_key =
            CacheKey { token: auth_token(headers), request: request.encode_to_vec().into() };

        // A compaction does not change the store's version, but makes reads of the past fail.
        let is_cacheable = request.revision <= 0;
        if is_serializable
            && is_cacheable
            && let Some(response) = self.cached(headers, &cache_key, &request).await
        {
            return Ok(response);
        }

        // With serializable ordering, try each member until one is recent enough.
        let mut tries = 0;
        let (mut response, version) = loop {
            let response = self.upstream.call_unary(call, &encoded, true).await?;
            let decoded: pb::RangeResponse = decode(response)?;
            let version = StoreVersion::from(decoded.header.unwrap_or_default());
            if self.is_in_order(version.revision) {
                break (decoded, version);
            }

            tries += 1;
            self.upstream.switch_endpoint();
            if tries == self.upstream.endpoint_count() {
                let text = "etcdclient: no cluster members have a revision higher than the previously received revision";
                return Err(Status::new(Code::Unknown, text));
            }
        };

        self.observe_revision(version.revision);
        self.namespace.strip_kvs(&mut response.kvs);
        let response = Bytes::from(response.encode_to_vec());
        if is_cacheable {
            self.cache.borrow_mut().put(cache_key, response.clone(), version);
        }
        Ok(response)
    }

    /// The cached response, if the store has not changed and the client may still read the keys.
    async fn cached(
        &self,
        headers: &HeaderMap,
        cache_key: &CacheKey,
        request: &pb::RangeRequest,
    ) -> Option<Bytes> {
        let is_cached = self.cache.borrow().contains(cache_key);
        let current = if is_cached {
            readable_version(&self.upstream, headers, &request.key, &request.range_end).await
        } else {
            None
        };

        let current = current.filter(|version| self.is_in_order(version.revision));
        self.cache.borrow_mut().get(cache_key, current)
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

/// The field with which the response to every write begins.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
}
