//! Sends clients to other members while this one cannot apply entries.

use norn_node::{Error, Method, Node, NodeInput, StreamId};

use super::{Core, TurnOutputs};

impl Core {
    /// Whether a call is refused at the HTTP/2 level. Clients retry a read after `Unavailable`, but
    /// a write only if its stream was refused.
    pub(super) fn must_redirect(&self, method: Method) -> bool {
        use Method::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
        matches!(method, Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
            && self.is_unavailable.get()
    }

    /// Records that the client of a watch stream wants it to end when it is cut off.
    pub(crate) fn require_leader(&self, stream: StreamId) {
        if let Some(sender) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            sender.requires_leader = true;
        }
    }

    /// Called at the end of a turn. Watch streams would stay silent, so they are ended. Clients
    /// resume them elsewhere after `Unavailable`.
    pub(super) fn update_availability<R: norn_node::Reader>(
        &self,
        node: &Node<R>,
        outputs: &mut TurnOutputs,
    ) {
        self.is_unavailable.set(!node.serves_clients());
        if !self.is_unavailable.get() {
            return;
        }
        for (stream, sender) in std::mem::take(&mut outputs.streams) {
            // It must follow the stream's requests in their queue.
            self.input_from(&sender.client, NodeInput::WatchClose { stream });
            let error = match sender.requires_leader {
                true => Error::NoLeader,
                false => Error::TimeoutWaitAppliedIndex,
            };
            sender.end(error.into());
        }
    }
}
