//! Sends clients to other members while this one cannot apply entries.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;

use norn_node::{Error, Method, Node, NodeInput, Reader, StreamId, Time};

use super::{Core, TurnOutputs};

/// A client that returns within this time after its watch was ended has found no other member.
/// Official clients back off for at most 400 ms.
const RETRY_GAP_MS: u64 = 1_000;
/// Election timeouts of such retries after which a watch that requires a leader ends for good, as
/// it does on a member without a leader.
const RETRY_FOR_TIMEOUTS: u64 = 3;

#[derive(Default)]
pub(super) struct Unavailability {
    /// Whether the node could not apply entries at the end of the last turn.
    is_active: Cell<bool>,
    /// By connection: when its first and its last watch stream were ended.
    ended: RefCell<BTreeMap<Option<SocketAddr>, (Time, Time)>>,
}

impl Core {
    /// Whether a call is refused at the HTTP/2 level. Clients retry a read after `Unavailable`, but
    /// a write only if its stream was refused.
    pub(super) fn must_redirect(&self, method: Method) -> bool {
        use Method::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
        self.unavailability.is_active.get()
            && matches!(method, Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
    }

    /// Records that the client of a watch stream wants it to end when it is cut off.
    pub(crate) fn require_leader(&self, stream: StreamId) {
        if let Some(sender) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            sender.requires_leader = true;
        }
    }

    /// Called at the end of a turn. Watch streams would stay silent, so they are ended. etcd's
    /// client resumes them on its next endpoint after any `Unavailable` but "no leader".
    pub(super) fn update_availability<R: Reader>(&self, node: &Node<R>, outputs: &mut TurnOutputs) {
        let Unavailability { is_active, ended } = &self.unavailability;
        is_active.set(!node.serves_clients());
        let (now, mut ended) = (node.now(), ended.borrow_mut());
        ended.retain(|_, (_, last)| is_active.get() && now.since(*last) <= RETRY_GAP_MS);
        if !is_active.get() {
            return;
        }
        for (stream, sender) in std::mem::take(&mut outputs.streams) {
            // It must follow the stream's requests in their queue.
            self.input_from(&sender.client, NodeInput::WatchClose { stream });
            let (first, last) = ended.entry(sender.client.remote).or_insert((now, now));
            *last = now;
            let is_stuck = now.since(*first) >= RETRY_FOR_TIMEOUTS * node.config().election_ms();
            let error = match sender.requires_leader && is_stuck {
                true => Error::NoLeader,
                false => Error::TimeoutWaitAppliedIndex,
            };
            sender.end(error.into());
        }
    }
}
