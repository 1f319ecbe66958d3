//! etcd's election recipe (`concurrency.Election`). A candidate enqueues a key with a value, and is
//! the leader once no older key is left. A leader can proclaim new values as long as its key is the
//! one it campaigned with, and can resign. All clients query the leader.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;

use super::queue::{QueueState, WaitQueue};
use super::{GeneratorContext, returned_kvs, wire};
use crate::event_log::history::{OpRequest, OpResponse, Outcome};

pub(crate) const PREFIX: &[u8] = b"elect/";
pub(crate) const END: &[u8] = b"elect0";

pub(crate) struct ElectionWorkload(WaitQueue);

impl Default for ElectionWorkload {
    fn default() -> ElectionWorkload {
        ElectionWorkload(WaitQueue::new(PREFIX, END))
    }
}

/// Request for the leader's key (etcd's `WithFirstCreate`).
fn leader_request(queue: &WaitQueue) -> pb::RangeRequest {
    pb::RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..queue.all_waiters_request()
    }
}

/// Request for the key just before the client's own (`WithLastCreate` and `WithMaxCreateRev`).
fn predecessor_request(queue: &WaitQueue, since: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Create.into(),
        max_create_revision: since - 1,
        ..queue.all_waiters_request()
    }
}

impl ElectionWorkload {
    pub(super) fn next_request(&mut self, ctx: &mut GeneratorContext<'_>) -> OpRequest {
        if ctx.rng.chance_permille(250) {
            return OpRequest::Query(leader_request(&self.0));
        }

        let value = Bytes::from(ctx.unique_tag());
        if let Some(request) = self.0.next_request(ctx, &value) {
            return request;
        }

        let key = self.0.key();
        let queue = &mut self.0;
        match queue.step {
            QueueState::First(since) if ctx.rng.chance_permille(300) => {
                queue.step = QueueState::Idle;

                let compare = queue.compare_created_at(since);
                let delete = pb::DeleteRangeRequest { key, ..Default::default() };
                let delete = Request::RequestDeleteRange(delete);
                OpRequest::Txn(wire::txn(vec![compare], vec![delete], vec![]))
            }
            QueueState::First(since) => {
                let put = Request::RequestPut(wire::put(&key, &value, queue.lease()));
                OpRequest::Txn(wire::txn(vec![queue.compare_created_at(since)], vec![put], vec![]))
            }
            QueueState::Queued(since) => OpRequest::Query(predecessor_request(queue, since)),
            QueueState::Idle | QueueState::Granted => OpRequest::Query(leader_request(queue)),
        }
    }

    pub(crate) fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        match (request, self.0.step) {
            // No older key is left in the queue, and none will be added. The first proclamation
            // shows whether its own key still exists.
            (OpRequest::Query(range), QueueState::Queued(since))
                if range.max_create_revision > 0 =>
            {
                let has_response = matches!(outcome, Outcome::Ok { .. });
                if has_response && returned_kvs(outcome).next().is_none() {
                    self.0.step = QueueState::First(since);
                }
            }
            (OpRequest::Query(_), _) => {}
            _ => self.0.observe(request, outcome),
        }
    }
}

/// Create revision of the leader's key according to this response. `None` if there was no leader,
/// or the response does not show it.
pub(crate) fn observed_leader(request: &OpRequest, outcome: &Outcome) -> Option<i64> {
    match (request, outcome) {
        (OpRequest::Query(range), Outcome::Ok { answer: OpResponse::Listed(listed), .. })
            if range.key == PREFIX && range.limit == 1 && range.max_create_revision == 0 =>
        {
            listed.kvs.first().map(|kv| kv.create_revision)
        }
        (OpRequest::Txn(txn), outcome) if super::txn_succeeded(outcome) => proclaimed_revision(txn),
        _ => None,
    }
}

/// Create revision of the key that a proclamation names.
fn proclaimed_revision(txn: &pb::TxnRequest) -> Option<i64> {
    use pb::compare::TargetUnion;

    let compare = txn.compare.first().filter(|compare| compare.key.starts_with(PREFIX))?;
    match compare.target_union {
        Some(TargetUnion::CreateRevision(created)) if created > 0 => Some(created),
        _ => None,
    }
}
