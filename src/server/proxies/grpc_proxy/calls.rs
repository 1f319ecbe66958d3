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

use super::authorization::may_read;
use super::namespace::Namespace;
use super::range_cache::{Question, RangeCache};
use super::registration;
use super::shared_watches::SharedWatches;
use crate::connections::grpc_client::{Call, GrpcClient};
use crate::connections::reply::Status;

/// Methods that are safe to retry. etcd's client retries them too.
const REPEATABLE: &[&str] = &[
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseTimeToLive",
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

pub struct Calls {
    pub upstream: Rc<GrpcClient>,
    pub namespace: Namespace,
    pub cache: RefCell<RangeCache>,
    pub watches: Rc<SharedWatches>,
    /// The address shown in member lists. If empty, the cluster's members are shown.
    pub advertised: String,
    /// The key prefix under which the proxies of a cluster register, if they do.
    pub meeting_prefix: Option<String>,
    /// `--experimental-serializable-ordering`: a response is never older than `max_revision`, the
    /// newest revision that any client has seen.
    pub keeps_order: bool,
    pub answered: Cell<i64>,
}

/// Decodes a message. The error matches that of Go's server.
fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Error::Malformed(error.to_string()).into())
}

/// The call's auth token. Responses are shared only among clients with the same token, because
/// others may not be allowed to read them.
pub fn token(headers: &HeaderMap) -> Bytes {
    let token = headers.get("token").or_else(|| headers.get("authorization"));
    token.map(|token| Bytes::copy_from_slice(token.as_bytes())).unwrap_or_default()
}

impl Calls {
    /// # Errors
    /// The status for the client.
    pub async fn answer(
        &self,
        path: &str,
        headers: &HeaderMap,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let call = Call::of(path, headers);
        match path {
            "/etcdserverpb.KV/Range" => self.range(&call, headers, decode(message)?).await,
            "/etcdserverpb.KV/Put" => {
                let mut request: pb::PutRequest = decode(message)?;
                self.namespace.add(&mut request.key);
                let keys = vec![(request.key.clone(), Bytes::new())];
                let mut answer: pb::PutResponse = self.write(&call, &request, keys).await?;
                self.namespace.remove_pairs(&mut answer.prev_kv);
                Ok(answer.encode_to_vec().into())
            }
            "/etcdserverpb.KV/DeleteRange" => {
                let mut request: pb::DeleteRangeRequest = decode(message)?;
                self.namespace.add_range(&mut request.key, &mut request.range_end);
                let keys = vec![(request.key.clone(), request.range_end.clone())];
                let mut answer: pb::DeleteRangeResponse = self.write(&call, &request, keys).await?;
                self.namespace.remove_pairs(&mut answer.prev_kvs);
                Ok(answer.encode_to_vec().into())
            }
            "/etcdserverpb.KV/Txn" => {
                let mut request: pb::TxnRequest = decode(message)?;
                self.namespace.add_txn(&mut request);
                let mut keys = Vec::new();
                written(&request, &mut keys);
                let mut answer: pb::TxnResponse = self.write(&call, &request, keys).await?;
                self.namespace.remove_txn(&mut answer);
                Ok(answer.encode_to_vec().into())
            }
            "/etcdserverpb.KV/Compact" => {
                let request: pb::CompactionRequest = decode(message.clone())?;
                let answer = self.upstream.ask(&call, &message, false).await?;
                self.cache.borrow_mut().compacted(request.revision);
                Ok(answer)
            }
            "/etcdserverpb.Lease/LeaseTimeToLive" => {
                let none = |_: &mut pb::LeaseTimeToLiveRequest| {};
                let strip = |answer: &mut pb::LeaseTimeToLiveResponse| {
                    answer.keys.iter_mut().for_each(|key| self.namespace.remove(key));
                };
                self.changed(&call, message, none, strip).await
            }
            "/etcdserverpb.Cluster/MemberList" if !self.advertised.is_empty() => {
                // A member decides whether this client may list members. It needs no quorum for that.
                let request = pb::MemberListRequest { linearizable: false };
                self.upstream.ask(&call, &request.encode_to_vec().into(), true).await?;
                self.members().await
            }
            path if path.starts_with("/v3lockpb.") || path.starts_with("/v3electionpb.") => {
                self.recipe(&call, path, message).await
            }
            path => self.upstream.ask(&call, &message, REPEATABLE.contains(&path)).await,
        }
    }

    /// Forwards lock and election calls. The members do the work, and the proxy only applies the
    /// namespace.
    async fn recipe(&self, call: &Call, path: &str, message: Bytes) -> Result<Bytes, Status> {
        let names = &self.namespace;
        match path {
            "/v3lockpb.Lock/Lock" => {
                let add = |request: &mut v3lockpb::LockRequest| names.add(&mut request.name);
                let strip = |answer: &mut v3lockpb::LockResponse| names.remove(&mut answer.key);
                self.changed(call, message, add, strip).await
            }
            "/v3lockpb.Lock/Unlock" => {
                let add = |request: &mut v3lockpb::UnlockRequest| names.add(&mut request.key);
                self.changed(call, message, add, |_: &mut v3lockpb::UnlockResponse| {}).await
            }
            "/v3electionpb.Election/Campaign" => {
                let add = |r: &mut v3electionpb::CampaignRequest| names.add(&mut r.name);
                let strip =
                    |a: &mut v3electionpb::CampaignResponse| names.remove_leader(&mut a.leader);
                self.changed(call, message, add, strip).await
            }
            "/v3electionpb.Election/Proclaim" => {
                let add = |r: &mut v3electionpb::ProclaimRequest| names.add_leader(&mut r.leader);
                self.changed(call, message, add, |_: &mut v3electionpb::ProclaimResponse| {}).await
            }
            "/v3electionpb.Election/Leader" => {
                let add = |r: &mut v3electionpb::LeaderRequest| names.add(&mut r.name);
                let strip = |a: &mut v3electionpb::LeaderResponse| names.remove_pairs(&mut a.kv);
                self.changed(call, message, add, strip).await
            }
            _ => {
                let add = |r: &mut v3electionpb::ResignRequest| names.add_leader(&mut r.leader);
                self.changed(call, message, add, |_: &mut v3electionpb::ResignResponse| {}).await
            }
        }
    }

    async fn changed<Q: Message + Default, A: Message + Default>(
        &self,
        call: &Call,
        message: Bytes,
        add: impl FnOnce(&mut Q),
        remove: impl FnOnce(&mut A),
    ) -> Result<Bytes, Status> {
        if self.namespace.is_all() {
            return self.upstream.ask(call, &message, false).await;
        }
        let mut request: Q = decode(message)?;
        add(&mut request);
        let answer = self.upstream.ask(call, &request.encode_to_vec().into(), false).await?;
        let mut answer: A = decode(answer)?;
        remove(&mut answer);
        Ok(answer.encode_to_vec().into())
    }

    async fn write<A: Message + Default + Headed>(
        &self,
        call: &Call,
        request: &impl Message,
        keys: Vec<(Bytes, Bytes)>,
    ) -> Result<A, Status> {
        let answer = self.upstream.ask(call, &request.encode_to_vec().into(), false).await;
        let answer = answer.and_then(decode::<A>);
        let revision = answer.as_ref().map_or(0, Headed::revision);
        // A failed write may still have been applied, so its keys are invalidated too.
        self.cache.borrow_mut().forget(&keys, revision);
        self.told(revision);
        answer
    }

    fn told(&self, revision: i64) {
        self.watches.told(revision);
        self.answered.set(self.answered.get().max(revision));
    }

    async fn range(
        &self,
        call: &Call,
        headers: &HeaderMap,
        mut request: pb::RangeRequest,
    ) -> Result<Bytes, Status> {
        self.namespace.add_range(&mut request.key, &mut request.range_end);
        let keys = (request.key.clone(), request.range_end.clone());
        let asked: Bytes = request.encode_to_vec().into();
        let takes_old = std::mem::replace(&mut request.serializable, true);
        let question = Question { token: token(headers), request: request.encode_to_vec().into() };
        if takes_old && let Some(answer) = self.cached(&question, &keys, request.revision).await {
            return Ok(answer);
        }
        let mut tries = 0;
        let (mut answer, revision) = loop {
            let answer = self.upstream.ask(call, &asked, true).await?;
            let decoded: pb::RangeResponse = decode(answer)?;
            let revision = decoded.revision();
            if !self.keeps_order || revision >= self.answered.get() {
                break (decoded, revision);
            }
            tries += 1;
            self.upstream.move_on();
            if tries == self.upstream.endpoint_count() {
                let text = "etcdclient: no cluster members have a revision higher than the previously received revision";
                return Err(Status::new(Code::Unknown, text));
            }
        };
        self.told(revision);
        self.namespace.remove_pairs(&mut answer.kvs);
        let answer = Bytes::from(answer.encode_to_vec());
        self.cache.borrow_mut().put(question, keys, answer.clone(), revision);
        Ok(answer)
    }

    /// The cached response, if its revision is not compacted and the client may still read the keys.
    async fn cached(
        &self,
        question: &Question,
        (key, end): &(Bytes, Bytes),
        revision: i64,
    ) -> Option<Bytes> {
        let is_cached = self.cache.borrow().contains(question);
        let is_authorized = is_cached && may_read(&self.upstream, &question.token, key, end).await;
        let mut cache = self.cache.borrow_mut();
        if !is_authorized || cache.is_compacted(revision) {
            cache.remove(question);
        }
        cache.get(question)
    }

    /// Lists the proxies as members, so that clients that discover endpoints stay with the proxies.
    async fn members(&self) -> Result<Bytes, Status> {
        let mut members = match &self.meeting_prefix {
            Some(prefix) => registration::members(&self.upstream, &self.namespace, prefix).await?,
            None => Vec::new(),
        };
        if members.is_empty() {
            members.push(registration::member(&self.advertised, &registration::host_name()));
        }
        let header = Some(pb::ResponseHeader::default());
        Ok(pb::MemberListResponse { header, members }.encode_to_vec().into())
    }
}

/// Adds the keys that a transaction may write, in either of its branches.
fn written(txn: &pb::TxnRequest, keys: &mut Vec<(Bytes, Bytes)>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => keys.push((put.key.clone(), Bytes::new())),
            Some(Request::RequestDeleteRange(delete)) => {
                keys.push((delete.key.clone(), delete.range_end.clone()));
            }
            Some(Request::RequestTxn(txn)) => written(txn, keys),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

/// A response with a `ResponseHeader`.
trait Headed {
    fn header(&self) -> Option<pb::ResponseHeader>;

    fn revision(&self) -> i64 {
        self.header().map_or(0, |header| header.revision)
    }
}

macro_rules! headed {
    ($($answer:ident)*) => {
        $(impl Headed for pb::$answer {
            fn header(&self) -> Option<pb::ResponseHeader> {
                self.header
            }
        })*
    };
}

headed! { RangeResponse PutResponse DeleteRangeResponse TxnResponse }
