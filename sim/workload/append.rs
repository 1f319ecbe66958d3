//! Append-only lists. A client reads a list, appends an element, and writes it back if no other
//! client has modified it. Every observed value of a list is a prefix of every later one.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::{GeneratorContext, returned_kvs, wire};
use crate::event_log::history::{OpRequest, Outcome};

/// List length at which clients start the next list.
const ELEMENTS_MAX: usize = 80;

#[derive(Default)]
pub(crate) struct AppendWorkload {
    list: u64,
    value: Bytes,
    revision: i64,
}

/// Whether a key belongs to a list.
pub(crate) fn is_list(key: &[u8]) -> bool {
    key.starts_with(b"a")
}

impl AppendWorkload {
    pub(super) fn next_request(&self, ctx: &mut GeneratorContext<'_>) -> OpRequest {
        let key = self.key();
        let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
        if ctx.rng.chance_permille(200) {
            return OpRequest::Query(range);
        }
        let mut value = self.value.to_vec();
        if !value.is_empty() {
            value.push(b',');
        }
        value.extend_from_slice(ctx.unique_tag().as_bytes());
        let compare = vec![wire::compare_mod_revision(&key, self.revision)];
        let success = vec![Request::RequestPut(wire::put(&key, &Bytes::from(value), 0))];
        OpRequest::Txn(wire::txn(compare, success, vec![Request::RequestRange(range)]))
    }

    fn key(&self) -> Bytes {
        Bytes::from(format!("a{}", self.list))
    }

    pub(crate) fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        let key = self.key();
        if let Some(kv) = returned_kvs(outcome).find(|kv| kv.key == key) {
            self.value = kv.value.clone();
            self.revision = kv.mod_revision;
        } else if super::txn_succeeded(outcome)
            && let (OpRequest::Txn(txn), Outcome::Ok { revision, .. }) = (request, outcome)
            && let Some(Request::RequestPut(put)) = &txn.success[0].request
        {
            self.value = put.value.clone();
            self.revision = *revision;
        }
        if self.value.iter().filter(|byte| **byte == b',').count() >= ELEMENTS_MAX {
            *self = AppendWorkload { list: self.list + 1, ..AppendWorkload::default() };
        }
    }
}
