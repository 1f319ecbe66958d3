//! The wait queue behind etcd's locks and elections. Each client puts a key that is attached to a
//! lease and named after it. The client with the oldest key is first.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::compare::TargetUnion;
use pb::request_op::Request;

use super::{GeneratorContext, returned_kvs, wire};
use crate::event_log::history::{OpRequest, OpResponse, Outcome};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum QueueState {
    #[default]
    Idle,
    Granted,
    /// The client's key is in the queue, since this revision.
    Queued(i64),
    First(i64),
}

pub(super) struct WaitQueue {
    prefix: &'static [u8],
    end: &'static [u8],
    lease: i64,
    pub(super) step: QueueState,
}

impl WaitQueue {
    pub(super) fn new(prefix: &'static [u8], end: &'static [u8]) -> WaitQueue {
        WaitQueue { prefix, end, lease: 0, step: QueueState::Idle }
    }

    pub(super) fn lease(&self) -> i64 {
        self.lease
    }

    pub(super) fn key(&self) -> Bytes {
        Bytes::from([self.prefix, format!("{:x}", self.lease).as_bytes()].concat())
    }

    /// Compares that the client's own key was created at this revision, or does not exist if it
    /// is 0.
    pub(super) fn compare_created_at(&self, revision: i64) -> pb::Compare {
        wire::compare_equal(&self.key(), TargetUnion::CreateRevision(revision))
    }

    pub(super) fn all_waiters_request(&self) -> pb::RangeRequest {
        let key = Bytes::from_static(self.prefix);
        let range_end = Bytes::from_static(self.end);
        pb::RangeRequest { key, range_end, ..Default::default() }
    }

    /// The next request to enter the queue or stay in it, or `None` if none is needed now.
    pub(super) fn next_request(
        &mut self,
        ctx: &mut GeneratorContext<'_>,
        value: &Bytes,
    ) -> Option<OpRequest> {
        match self.step {
            QueueState::Idle => {
                self.lease = ctx.lease_id();
                Some(OpRequest::Grant { id: self.lease, ttl: ctx.rng.between(1, 4).cast_signed() })
            }
            QueueState::Granted => {
                let key = self.key();
                let put = Request::RequestPut(wire::put(&key, value, self.lease));
                let get = Request::RequestRange(pb::RangeRequest { key, ..Default::default() });
                let all = Request::RequestRange(self.all_waiters_request());
                let compare = vec![self.compare_created_at(0)];
                Some(OpRequest::Txn(wire::txn(compare, vec![put, all.clone()], vec![get, all])))
            }
            QueueState::Queued(_) | QueueState::First(_) => {
                ctx.rng.chance_permille(200).then_some(OpRequest::KeepAlive { id: self.lease })
            }
        }
    }

    pub(super) fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        let next = match (self.step, request, outcome) {
            (QueueState::Idle, OpRequest::Grant { .. }, Outcome::Ok { .. }) => QueueState::Granted,
            (
                QueueState::Granted | QueueState::Queued(_),
                OpRequest::Txn(_) | OpRequest::Query(_),
                Outcome::Ok { .. },
            ) => self.position(outcome),
            (QueueState::First(_), OpRequest::Txn(_), Outcome::Ok { .. })
                if !super::txn_succeeded(outcome) =>
            {
                QueueState::Idle
            }
            (_, OpRequest::KeepAlive { .. }, Outcome::Ok { answer: OpResponse::Ttl(0), .. })
            | (_, _, Outcome::Refused(_)) => QueueState::Idle,
            (step, ..) => step,
        };
        self.step = next;
    }

    /// The client's position in the queue according to a response. Its key may have expired with
    /// its lease.
    fn position(&self, outcome: &Outcome) -> QueueState {
        let mine = self.key();
        let put_at = match (self.step, outcome) {
            (QueueState::Granted, Outcome::Ok { revision, .. })
                if super::txn_succeeded(outcome) =>
            {
                Some(*revision)
            }
            _ => None,
        };
        let found = returned_kvs(outcome).find(|kv| kv.key == mine).map(|kv| kv.create_revision);
        let Some(since) = found.or(put_at) else { return QueueState::Idle };
        let oldest = returned_kvs(outcome).map(|kv| kv.create_revision).min();
        if oldest == Some(since) { QueueState::First(since) } else { QueueState::Queued(since) }
    }
}
