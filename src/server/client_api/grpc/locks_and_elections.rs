//! The lock and election services: the recipes of etcd's client library, run inside the server for
//! clients that can only make RPCs. Both are a queue of keys under one prefix, ordered by create
//! revision. Each client waits until no older key is left.

mod internal_watcher;
pub(crate) mod observer;

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{Code, Error, Method};
use norn_proto::etcdserverpb::watch_create_request::FilterType;
use norn_proto::etcdserverpb::{compare, range_request, request_op, response_op};
use norn_proto::{etcdserverpb as pb, mvccpb, v3electionpb as election, v3lockpb as lock};
use prost::Message;

use self::internal_watcher::{InternalWatcher, watch_request};
use crate::client_api::auth::Rpc;
use crate::connections::reply::Status;
use crate::platform::runtime::{task, time};
use crate::routes::Recipe;

/// TTL in seconds of the lease for a client that provides none.
const LEASE_TTL: i64 = 60;
/// Pause between two reads on a member that cannot apply entries: the default heartbeat interval.
const STALL_RETRY: Duration = Duration::from_millis(100);

pub(crate) async fn run(rpc: &Rpc, recipe: Recipe, message: Bytes) -> Result<Bytes, Status> {
    let client = RecipeClient(rpc);
    let response = match recipe {
        Recipe::Lock => client.lock(decode(message)?).await?.encode_to_vec(),
        Recipe::Unlock => client.unlock(decode(message)?).await?.encode_to_vec(),
        Recipe::Campaign => client.campaign(decode(message)?).await?.encode_to_vec(),
        Recipe::Proclaim => client.proclaim(decode(message)?).await?.encode_to_vec(),
        Recipe::Leader => client.leader(decode(message)?).await?.encode_to_vec(),
        Recipe::Resign => client.resign(decode(message)?).await?.encode_to_vec(),
    };

    Ok(response.into())
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Error::Malformed(error.to_string()).into())
}

/// An error within a recipe. Its code is lost, as in etcd, where recipes are clients of their own
/// server.
fn unknown_status(error: impl std::fmt::Display) -> Status {
    Status::new(Code::Unknown, error.to_string())
}

/// An in-process client that runs the recipes. Its reads take the memory of this connection.
struct RecipeClient<'a>(&'a Rpc);

/// A client's key in the queue of a lock or election.
struct QueueEntry {
    key: Bytes,
    /// Revision that created the key. It decides the order in the queue.
    revision: i64,
    lease: i64,
}

impl RecipeClient<'_> {
    async fn lock(&self, request: lock::LockRequest) -> Result<lock::LockResponse, Status> {
        let lease = self.lease_or_grant(request.lease).await?;
        let prefix = queue_prefix(&request.name);
        // The wait may be long, and must not keep the memory of the request.
        drop(request);

        // The transaction joins the queue unless this lease has a key there already, and reads the
        // oldest key, whose client owns the lock.
        let key = queue_key(&prefix, lease);
        let oldest = range_op(pb::RangeRequest { keys_only: true, ..oldest_key_request(&prefix) });
        let join = pb::TxnRequest {
            compare: vec![create_revision_is(&key, 0)],
            success: vec![put_op(&key, Bytes::new(), lease), oldest.clone()],
            failure: vec![range_op(get_request(&key)), oldest],
        };
        let reply = self.txn(join).await?;

        let own_revision = if reply.succeeded {
            header_revision(&reply)
        } else {
            first_create_revision(&reply, 0)
        };
        let owner = range_result_kvs(&reply, 1).first().map(|kv| kv.create_revision);
        let header = if owner.is_none_or(|owner| owner == own_revision) {
            reply.header
        } else {
            // A client that stops waiting leaves the queue. If this member notices that late, the
            // client may have joined again through another member, with a newer key of the same
            // name. So the guard deletes only the key of this revision.
            let entry = QueueEntry { key: key.clone(), revision: own_revision, lease };
            let mut guard = QueueGuard::new(self.0, &entry);
            self.wait_for_older(&prefix, entry.revision).await?;

            // The lease may have expired during the wait, and taken the key with it.
            let reply = self.range(get_request(&entry.key)).await?;
            guard.cleanup = None;
            if reply.kvs.is_empty() {
                return Err(unknown_status("mutex: session is expired"));
            }
            reply.header
        };

        Ok(lock::LockResponse { header, key })
    }

    async fn unlock(&self, request: lock::UnlockRequest) -> Result<lock::UnlockResponse, Status> {
        let request = pb::DeleteRangeRequest { key: request.key, ..Default::default() };
        let reply: pb::DeleteRangeResponse = self.call(Method::DeleteRange, &request).await?;
        Ok(lock::UnlockResponse { header: reply.header })
    }

    async fn campaign(
        &self,
        request: election::CampaignRequest,
    ) -> Result<election::CampaignResponse, Status> {
        let lease = self.lease_or_grant(request.lease).await?;
        let prefix = queue_prefix(&request.name);
        let key = queue_key(&prefix, lease);
        // The transaction joins the queue unless this lease has a key there already.
        let join = pb::TxnRequest {
            compare: vec![create_revision_is(&key, 0)],
            success: vec![put_op(&key, request.value.clone(), lease)],
            failure: vec![range_op(get_request(&key))],
        };
        let reply = self.txn(join).await?;

        let revision = if reply.succeeded {
            header_revision(&reply)
        } else {
            first_create_revision(&reply, 0)
        };

        let entry = QueueEntry { key, revision, lease };
        let mut guard = QueueGuard::new(self.0, &entry);

        // A candidate that was in the queue already gets its new value.
        let has_other_value = |kv: &mvccpb::KeyValue| kv.value != request.value;
        if !reply.succeeded && range_result_kvs(&reply, 0).first().is_some_and(has_other_value) {
            self.put_as_leader(&entry, request.value.clone()).await?;
        }

        // The wait may be long, and any slice of the request would keep its memory.
        let name = Bytes::copy_from_slice(&request.name);
        let header = reply.header;
        drop((request, reply));

        self.wait_for_older(&prefix, entry.revision).await?;
        guard.cleanup = None;
        Ok(election::CampaignResponse {
            // This is the header of the first transaction, not of the moment of winning, as in
            // etcd.
            header,
            leader: Some(election::LeaderKey {
                name,
                key: entry.key,
                rev: entry.revision,
                lease: entry.lease,
            }),
        })
    }

    async fn proclaim(
        &self,
        request: election::ProclaimRequest,
    ) -> Result<election::ProclaimResponse, Status> {
        let entry = self.entry_from_leader_key(request.leader).await?;
        let header = self.put_as_leader(&entry, request.value).await?;
        Ok(election::ProclaimResponse { header })
    }

    async fn resign(
        &self,
        request: election::ResignRequest,
    ) -> Result<election::ResignResponse, Status> {
        let entry = self.entry_from_leader_key(request.leader).await?;
        let reply = self.txn(resign_txn(&entry)).await?;
        Ok(election::ResignResponse { header: reply.header })
    }

    async fn leader(
        &self,
        request: election::LeaderRequest,
    ) -> Result<election::LeaderResponse, Status> {
        let mut reply = self.range(oldest_key_request(&queue_prefix(&request.name))).await?;
        let kv = reply.kvs.pop().ok_or_else(|| unknown_status("election: no leader"))?;
        Ok(election::LeaderResponse { header: reply.header, kv: Some(kv) })
    }

    /// Sets the value of a candidate's key, if that key still exists.
    async fn put_as_leader(
        &self,
        entry: &QueueEntry,
        value: Bytes,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let put = pb::TxnRequest {
            compare: vec![create_revision_is(&entry.key, entry.revision)],
            success: vec![put_op(&entry.key, value, entry.lease)],
            failure: Vec::new(),
        };

        let reply = self.txn(put).await?;

        if !reply.succeeded {
            return Err(unknown_status("election: not leader"));
        }
        Ok(reply.header)
    }

    async fn entry_from_leader_key(
        &self,
        leader: Option<election::LeaderKey>,
    ) -> Result<QueueEntry, Status> {
        let leader = leader.ok_or_else(|| unknown_status("\"leader\" field must be provided"))?;
        let lease = self.lease_or_grant(leader.lease).await?;
        Ok(QueueEntry { key: leader.key, revision: leader.rev, lease })
    }

    /// Returns the given lease, or grants a new one. Only the client renews it.
    async fn lease_or_grant(&self, given: i64) -> Result<i64, Status> {
        if given != 0 {
            return Ok(given);
        }

        let request = pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
        let reply: pb::LeaseGrantResponse = self.call(Method::LeaseGrant, &request).await?;
        Ok(reply.id)
    }

    /// Waits until no key under the prefix is older than `revision`. It watches only its immediate
    /// predecessor, so each deletion wakes one client instead of all.
    async fn wait_for_older(&self, prefix: &Bytes, revision: i64) -> Result<(), Status> {
        let predecessor = pb::RangeRequest {
            keys_only: true,
            max_create_revision: revision - 1,
            sort_order: range_request::SortOrder::Descend as i32,
            ..oldest_key_request(prefix)
        };

        loop {
            let reply = self.range(predecessor.clone()).await?;
            let Some(older) = reply.kvs.first() else { return Ok(()) };

            let since = reply.header.map_or(0, |header| header.revision);
            let create = pb::WatchCreateRequest {
                filters: vec![FilterType::Noput.into()],
                ..watch_request(older.key.clone(), Bytes::new(), since)
            };
            let mut watcher =
                InternalWatcher::open(self.0, &self.0.clients.server().account, create);
            while watcher.next().await?.events.is_empty() {}
        }
    }

    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.call(Method::Txn, &request).await
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        // A client that has waited through a stall of this member's disk must not fail at the end
        // of its wait, so the read is retried.
        let request = Bytes::from(request.encode_to_vec());
        loop {
            match self.0.call(Method::Range, request.clone()).await {
                Err(Error::TimeoutWaitAppliedIndex) if !self.0.availability.closes_channels() => {
                    time::sleep(STALL_RETRY).await;
                }
                reply => {
                    let reply = reply.map_err(unknown_status)?;
                    return Message::decode(reply).map_err(unknown_status);
                }
            }
        }
    }

    async fn call<M: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<M, Status> {
        let reply =
            self.0.call(method, request.encode_to_vec().into()).await.map_err(unknown_status)?;
        M::decode(reply).map_err(unknown_status)
    }
}

/// Removes a client's key from the queue if it stops waiting: it cancelled, timed out or hit an
/// error.
struct QueueGuard<'a> {
    rpc: &'a Rpc,
    cleanup: Option<pb::TxnRequest>,
}

impl<'a> QueueGuard<'a> {
    fn new(rpc: &'a Rpc, entry: &QueueEntry) -> QueueGuard<'a> {
        QueueGuard { rpc, cleanup: Some(resign_txn(entry)) }
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.cleanup.take() {
            let rpc = self.rpc.clone();
            task::spawn_local(async move {
                // If the call fails, as on a member that cannot apply entries, the key is deleted
                // when its lease expires. A retry would be unsafe: the client may have continued at
                // another member with the same key, and may hold the lock by then.
                let _ = rpc.call(Method::Txn, request.encode_to_vec().into()).await;
            });
        }
    }
}

/// The prefix of all keys of a queue.
pub(crate) fn queue_prefix(name: &Bytes) -> Bytes {
    [name, b"/".as_slice()].concat().into()
}

/// The end of the range of keys with this prefix. The prefix ends in a slash, so adding 1 to its
/// last byte never overflows.
pub(crate) fn prefix_end(prefix: &Bytes) -> Bytes {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("it ends in a slash") += 1;
    end.into()
}

/// The key of a lease in a queue: the lease id in hexadecimal, with its sign.
pub(crate) fn queue_key(prefix: &Bytes, lease: i64) -> Bytes {
    let mut id = String::new();
    let sign = if lease < 0 { "-" } else { "" };
    let _ = write!(id, "{sign}{:x}", lease.unsigned_abs());
    [prefix, id.as_bytes()].concat().into()
}

fn get_request(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key: key.clone(), ..Default::default() }
}

/// A request for the oldest key under a prefix.
fn oldest_key_request(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_target: range_request::SortTarget::Create as i32,
        sort_order: range_request::SortOrder::Ascend as i32,
        ..Default::default()
    }
}

fn range_op(request: pb::RangeRequest) -> pb::RequestOp {
    pb::RequestOp { request: Some(request_op::Request::RequestRange(request)) }
}

fn put_op(key: &Bytes, value: Bytes, lease: i64) -> pb::RequestOp {
    let request = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
    pb::RequestOp { request: Some(request_op::Request::RequestPut(request)) }
}

fn delete_op(key: &Bytes) -> pb::RequestOp {
    let request = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    pb::RequestOp { request: Some(request_op::Request::RequestDeleteRange(request)) }
}

/// A transaction that deletes the entry's key if it still has the same create revision.
fn resign_txn(entry: &QueueEntry) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![create_revision_is(&entry.key, entry.revision)],
        success: vec![delete_op(&entry.key)],
        failure: Vec::new(),
    }
}

/// A comparison that the key has this create revision; 0 means that it does not exist.
fn create_revision_is(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: compare::CompareResult::Equal as i32,
        target: compare::CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(compare::TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

fn header_revision(reply: &pb::TxnResponse) -> i64 {
    reply.header.map_or(0, |header| header.revision)
}

/// The keys that the operation at index `at` of a transaction returned.
fn range_result_kvs(reply: &pb::TxnResponse, at: usize) -> &[mvccpb::KeyValue] {
    match reply.responses.get(at).and_then(|op| op.response.as_ref()) {
        Some(response_op::Response::ResponseRange(reply)) => &reply.kvs,
        _ => &[],
    }
}

/// The create revision of the first of those keys, or 0 if there is none.
fn first_create_revision(reply: &pb::TxnResponse, at: usize) -> i64 {
    range_result_kvs(reply, at).first().map_or(0, |kv| kv.create_revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_key_is_the_lease_in_hex() {
        let prefix = queue_prefix(&Bytes::from_static(b"name"));
        assert_eq!(queue_key(&prefix, 0x2d70_96a7), "name/2d7096a7");
        assert_eq!(queue_key(&prefix, -255), "name/-ff");
        assert_eq!(queue_key(&prefix, i64::MIN), "name/-8000000000000000");
        assert_eq!(prefix_end(&prefix), "name0");
    }
}
