//! A snapshot keeps the ID of its log. A member that has lost the ID would accept the entries of a
//! second log under the same member IDs. See `src/node/state/log_id.rs`.

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_raft::{Message, NodeId};

use super::Turn;

#[derive(Default)]
pub(super) struct Monitor {
    /// The stamp with which the last snapshot has arrived.
    received: Option<NodeId>,
    /// The stamp of the last snapshot that was applied.
    expected: Option<NodeId>,
    /// The stamp of the first message of this turn.
    sent: Option<NodeId>,
}

impl Monitor {
    pub(super) fn on_snapshot(&mut self, message: &Message) {
        self.received = Some(message.vote).filter(|stamp| !stamp.is_none());
    }

    pub(super) fn on_messages(&mut self, messages: &[Message]) {
        self.sent = self.sent.or(messages.first().map(|message| message.vote));
    }

    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        if let (Some(sent), Some(expected)) = (self.sent.take(), self.expected) {
            demand!(
                sent == expected,
                "A snapshot keeps the ID of its log.",
                "the leader's is {expected}, and the member sends {sent}"
            );
        }

        // The ID comes from the first request, so only a snapshot with a write must have it.
        if turn.logged("applied snapshot").is_some() && turn.node.store().current() > 1 {
            self.expected = self.received;
        }
        Ok(())
    }
}
