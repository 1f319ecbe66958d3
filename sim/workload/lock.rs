//! etcd's lock recipe: the client with the oldest key in the queue holds the lock. It writes to a
//! key that only holders write to, on condition that its own key still exists.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::queue::{QueueState, WaitQueue};
use super::{GeneratorContext, wire};
use crate::event_log::history::{OpRequest, Outcome};

pub(crate) const PREFIX: &[u8] = b"lock/";
pub(crate) const END: &[u8] = b"lock0";
/// The key that only holders write to. Its value ends with the holder's lock key.
pub(crate) const FENCED: &[u8] = b"fenced";

/// Prefix of the locks that `norn-client` takes in the `client` profile.
pub(crate) const CLIENT_LOCK_PREFIX: &str = "held/";

pub(crate) struct LockWorkload(WaitQueue);

impl Default for LockWorkload {
    fn default() -> LockWorkload {
        LockWorkload(WaitQueue::new(PREFIX, END))
    }
}

impl LockWorkload {
    pub(super) fn next_request(&mut self, ctx: &mut GeneratorContext<'_>) -> OpRequest {
        if let Some(request) = self.0.next_request(ctx, &Bytes::new()) {
            return request;
        }
        let key = self.0.key();
        let queue = &mut self.0;
        match queue.step {
            QueueState::First(_) if ctx.rng.chance_permille(300) => {
                queue.step = QueueState::Idle;
                OpRequest::DeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
            QueueState::First(since) => {
                let name = String::from_utf8_lossy(&key);
                let value = Bytes::from(format!("{} by {name}", ctx.unique_tag()));
                let put = wire::put(&Bytes::from_static(FENCED), &value, 0);
                let put = Request::RequestPut(put);
                OpRequest::Txn(wire::txn(vec![queue.compare_created_at(since)], vec![put], vec![]))
            }
            _ => OpRequest::Query(queue.all_waiters_request()),
        }
    }

    pub(crate) fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        self.0.observe(request, outcome);
    }
}
