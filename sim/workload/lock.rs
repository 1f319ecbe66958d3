//! etcd's lock recipe: the client with the oldest key in the queue holds the lock. It writes to a
//! key that only holders write to, on condition that its own key still exists.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::queue::{Queue, Step};
use super::{Pen, wire};
use crate::tracing::history::{Ask, Outcome};

pub const PREFIX: &[u8] = b"lock/";
pub const END: &[u8] = b"lock0";
/// The key that only holders write to. Its value ends with the holder's lock key.
pub const FENCED: &[u8] = b"fenced";

/// Prefix of the locks that `norn-client` takes in the `client` profile.
pub const HELD: &str = "held/";

pub struct Lock(Queue);

impl Default for Lock {
    fn default() -> Lock {
        Lock(Queue::new(PREFIX, END))
    }
}

impl Lock {
    pub(super) fn next(&mut self, pen: &mut Pen<'_>) -> Ask {
        if let Some(ask) = self.0.next(pen, &Bytes::new()) {
            return ask;
        }
        let (key, queue) = (self.0.key(), &mut self.0);
        match queue.step {
            Step::First(_) if pen.rng.permille(300) => {
                queue.step = Step::Idle;
                Ask::DeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
            Step::First(since) => {
                let name = String::from_utf8_lossy(&key);
                let value = Bytes::from(format!("{} by {name}", pen.mark()));
                let put = wire::put(&Bytes::from_static(FENCED), &value, 0);
                let put = Request::RequestPut(put);
                Ask::Txn(wire::txn(vec![queue.created(since)], vec![put], vec![]))
            }
            _ => Ask::Query(queue.everybody()),
        }
    }

    pub fn learn(&mut self, ask: &Ask, outcome: &Outcome) {
        self.0.learn(ask, outcome);
    }
}
