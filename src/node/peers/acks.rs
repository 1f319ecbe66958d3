//! Omits a follower's acknowledgements that tell its leader nothing.
//!
//! Raft acknowledges every append, also one that only carries a new commit index. At moderate rates
//! those are half of a follower's messages, and each wakes the leader.
//!
//! The original acknowledgement may have been lost, so a leader's probe needs its response. A probe
//! that also advances the commit index looks like a commit notification, and gets no response. But
//! the next probe cannot advance the commit index again.

use norn_raft::{Index, Message, MessageKind, NodeId, RawNode, Term};
use serde::{Deserialize, Serialize};

/// The leader, its term, and the index up to which the logs match.
type Ack = (NodeId, Term, Index);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct AckFilter {
    last: Option<Ack>,
    /// The acknowledgement that the latest commit notification will cause.
    optional: Option<Ack>,
}

impl AckFilter {
    /// Notes whether an append only advances the commit index, which makes its acknowledgement
    /// optional. Called before raft handles the message.
    pub(crate) fn observe(&mut self, raft: &RawNode, message: &Message) {
        if message.kind == MessageKind::App {
            let advances = message.commit.min(message.index) > raft.committed();
            let ack = (message.from, message.term, message.index);
            self.optional = (advances && message.entries.is_empty()).then_some(ack);
        }
    }

    /// Removes from `responses` an acknowledgement that is optional and repeats the last one. `own`
    /// is this member's id.
    pub(crate) fn filter(&mut self, own: NodeId, responses: &mut Vec<Message>) {
        responses.retain(|response| {
            if response.kind != MessageKind::AppResp || response.reject || response.to == own {
                return true;
            }

            let ack = Some((response.to, response.term, response.index));
            let is_repeated = self.last == ack;
            self.last = ack;
            !(is_repeated && self.optional == ack)
        });
        self.optional = None;
    }
}
