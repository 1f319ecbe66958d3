//! Writer of one resource in one apiserver. It creates, updates and deletes objects, each with a
//! transaction that compares the revision it knows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_tests::pb::compare::{CompareResult, TargetUnion};
use norn_tests::pb::response_op::Response;
use norn_tests::pb::{PutRequest, TxnRequest};
use norn_tests::req::{compare, del, get, op_del, op_get, op_put, put, txn};
use norn_tests::rng::Rng;

use super::history::{Change, WriterLog};
use crate::chaos::clients::{FailoverClient, LoadState};

const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of objects of one writer.
const OBJECTS: u64 = 200;
/// Length of a value, which is about that of a lease object.
const VALUE_BYTES: usize = 800;
/// Number of objects that share a lease, as kube-apiserver does it for events.
const OBJECTS_PER_LEASE: usize = 100;
const LEASE_TTL_SECONDS: i64 = 30;

struct Writer {
    prefix: String,
    endpoint: FailoverClient,
    rng: Rng,
    serial: u64,
    /// Revision of each object, as far as the writer knows. 0: it does not exist. No entry: the
    /// writer must read it first.
    known: BTreeMap<String, i64>,
    /// The lease for new values, or 0 if there is none.
    lease_id: i64,
    objects_of_lease: usize,
    /// Whether objects have leases.
    expires: bool,
    written: WriterLog,
}

pub(crate) async fn run(
    apiserver: usize,
    resource: &'static str,
    seed: u64,
    state: Arc<LoadState>,
) -> WriterLog {
    let mut writer = Writer {
        prefix: format!("/registry/{resource}/ns{apiserver}"),
        endpoint: FailoverClient::new(&state, apiserver),
        rng: Rng::new(seed),
        serial: 0,
        known: BTreeMap::new(),
        lease_id: 0,
        objects_of_lease: 0,
        expires: resource == "events",
        written: WriterLog::new(resource),
    };

    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    while !state.is_stopped() {
        ticks.tick().await;
        writer.step().await;
    }
    writer.written
}

impl Writer {
    async fn step(&mut self) {
        let object = self.rng.below(OBJECTS);
        let key = format!("{}/object-{object}", self.prefix);

        match self.known.get(&key).copied() {
            None => self.refresh_revision(&key).await,
            Some(0) => self.create(&key).await,
            Some(revision) if self.rng.chance(20) => self.delete(&key, revision).await,
            Some(revision) => self.update(&key, revision).await,
        }
    }

    async fn create(&mut self, key: &str) {
        self.ensure_lease().await;
        let value = self.unique_value(key);
        let put = PutRequest { lease: self.lease_id, ..put(key, &value) };

        // A create request does not read the present object when it fails.
        let request = txn(self.mod_revision_is(key, 0), vec![op_put(put)], vec![]);
        self.send(key, request, Change::Put(value)).await;
    }

    async fn update(&mut self, key: &str, revision: i64) {
        self.ensure_lease().await;
        let value = self.unique_value(key);
        let put = PutRequest { lease: self.lease_id, ..put(key, &value) };

        let compares = self.mod_revision_is(key, revision);
        let request = txn(compares, vec![op_put(put)], vec![op_get(get(key))]);
        self.send(key, request, Change::Put(value)).await;
    }

    async fn delete(&mut self, key: &str, revision: i64) {
        let compares = self.mod_revision_is(key, revision);
        let request = txn(compares, vec![op_del(del(key))], vec![op_get(get(key))]);
        self.send(key, request, Change::Delete).await;
    }

    fn mod_revision_is(&self, key: &str, revision: i64) -> Vec<norn_tests::pb::Compare> {
        vec![compare(key, CompareResult::Equal, TargetUnion::ModRevision(revision))]
    }

    /// A unique value.
    fn unique_value(&mut self, key: &str) -> String {
        self.serial += 1;
        let mut value = format!("{key} {} ", self.serial);
        value.extend(std::iter::repeat_n('x', VALUE_BYTES));
        value
    }

    async fn refresh_revision(&mut self, key: &str) {
        let request = norn_tests::pb::RangeRequest { limit: 1, ..get(key) };
        match self.endpoint.client().range(request).await {
            Ok(response) => {
                let revision = response.kvs.first().map_or(0, |kv| kv.mod_revision);
                self.known.insert(key.to_owned(), revision);
            }
            Err(_) => self.endpoint.fail_over().await,
        }
    }

    async fn ensure_lease(&mut self) {
        if !self.expires || (self.lease_id != 0 && self.objects_of_lease < OBJECTS_PER_LEASE) {
            self.objects_of_lease += 1;
            return;
        }

        let granted = self.endpoint.client().lease_grant(0, LEASE_TTL_SECONDS).await;
        self.lease_id = granted.map_or(0, |response| response.id);
        self.objects_of_lease = 1;
    }

    async fn send(&mut self, key: &str, request: TxnRequest, change: Change) {
        let txn_response = match self.endpoint.client().txn(request).await {
            Ok(txn_response) => txn_response,
            Err(status) => {
                // The lease has expired, so the write did not happen.
                if status.message().contains("requested lease not found") {
                    self.lease_id = 0;
                    return;
                }

                self.written.record_unknown(key, change);
                self.known.remove(key);
                self.endpoint.fail_over().await;
                return;
            }
        };

        let revision = txn_response.header.map_or(0, |header| header.revision);
        if txn_response.succeeded {
            let is_delete = matches!(change, Change::Delete);
            self.known.insert(key.to_owned(), if is_delete { 0 } else { revision });
            self.written.record_acknowledged(revision, key, change);
            return;
        }

        // Only a lease expiry or an earlier write with an unknown outcome can cause this, because
        // no other client writes these objects.
        match txn_response.responses.first().and_then(|response| response.response.as_ref()) {
            Some(Response::ResponseRange(range)) => {
                let revision = range.kvs.first().map_or(0, |kv| kv.mod_revision);
                self.known.insert(key.to_owned(), revision);
            }
            _ => {
                self.known.remove(key);
            }
        }
    }
}
