//! The kube-apiserver workload: creates, updates and deletes objects, each with a transaction that
//! compares the revision, and lists them in pages at one revision.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::{GeneratorContext, returned_kvs, wire};
use crate::event_log::history::{OpRequest, OpResponse, Outcome};

const PODS: u64 = 10;
const PAGE: i64 = 3;
const END: &[u8] = b"p0";

#[derive(Default)]
pub(super) struct PodsWorkload {
    /// Last known revision of each object.
    seen: BTreeMap<Bytes, i64>,
    /// The next page of a list: its first key, and the list's revision. `None` if no list is in
    /// progress.
    next_page: Option<(Bytes, i64)>,
}

impl PodsWorkload {
    pub(super) fn next_request(&mut self, ctx: &mut GeneratorContext<'_>) -> OpRequest {
        let key = Bytes::from(format!("p/{}", ctx.rng.below(PODS)));
        let value = ctx.value();

        if self.next_page.is_some() || ctx.rng.chance_permille(250) {
            return OpRequest::Query(self.take_page_request());
        }

        let known_revision = self.seen.get(&key).copied().unwrap_or(0);
        let change = if known_revision > 0 && ctx.rng.chance_permille(250) {
            let key = key.clone();
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
        } else {
            Request::RequestPut(wire::put(&key, &value, 0))
        };

        let compare = vec![wire::compare_mod_revision(&key, known_revision)];
        let get = Request::RequestRange(pb::RangeRequest { key, ..Default::default() });
        OpRequest::Txn(wire::txn(compare, vec![change], vec![get]))
    }

    /// The next page of the list in progress, or else the first page of a new one.
    fn take_page_request(&mut self) -> pb::RangeRequest {
        let first_page = (Bytes::from_static(b"p/"), 0);
        let (key, revision) = self.next_page.take().unwrap_or(first_page);
        let range_end = Bytes::from_static(END);

        pb::RangeRequest { key, range_end, limit: PAGE, revision, ..Default::default() }
    }

    pub(super) fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        match (request, outcome) {
            (OpRequest::Txn(txn), Outcome::Ok { revision, answer: OpResponse::Txn(response) }) => {
                let key = &txn.compare[0].key;
                self.seen.remove(key);

                if response.succeeded
                    && matches!(txn.success[0].request, Some(Request::RequestPut(_)))
                {
                    self.seen.insert(key.clone(), *revision);
                }
            }
            (
                OpRequest::Query(list),
                Outcome::Ok { revision, answer: OpResponse::Listed(page) },
            ) => {
                let list_revision = if list.revision > 0 { list.revision } else { *revision };
                self.next_page = page.kvs.last().filter(|_| page.more).map(|kv| {
                    let mut next_key = kv.key.to_vec();
                    next_key.push(0);
                    (Bytes::from(next_key), list_revision)
                });
            }
            _ => self.next_page = None,
        }

        for kv in returned_kvs(outcome) {
            self.seen.insert(kv.key.clone(), kv.mod_revision);
        }
    }
}
