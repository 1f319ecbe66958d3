//! Proposals forwarded by other members while this member cannot append them, because leadership is
//! being transferred, there is no leader, too much is uncommitted, or a membership change is being
//! applied. Raft would drop them, and their callers would time out with an unknown outcome. They
//! are queued here instead, like this member's own.
//!
//! A proposal that is bound to its term is dropped if the term ends meanwhile. Its origin retries.

use std::collections::VecDeque;

use norn_knobs::sometimes;
use norn_raft::{EntryKind, Message, MessageKind, RawNode};
use serde::{Deserialize, Serialize};

use super::proposals::{PROPOSAL_BYTES, has_room_for, is_applying_change};
use crate::Time;
use crate::peers::outbox::payload_bytes;
use crate::turn::Turn;
use crate::turn::dropped::DropReason;

/// The queue holds as many payload bytes as may be uncommitted, and at least this many. Further
/// proposals are dropped. No member forwards that much during a leadership transfer.
const CAPACITY_BYTES_MIN: u64 = 16 * PROPOSAL_BYTES.production() as u64;

/// Queued forwarded proposals, oldest first, and their payload bytes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ForwardedProposals {
    waiting: VecDeque<(Time, Message)>,
    bytes: u64,
}

impl ForwardedProposals {
    pub(crate) fn enqueue(&mut self, turn: &mut Turn, message: Message) {
        debug_assert_eq!(message.kind, MessageKind::Prop, "only proposals are queued");

        let bytes = payload_bytes(&message);
        let capacity = turn.config.limits.uncommitted_bytes.max(CAPACITY_BYTES_MIN);
        if self.bytes + bytes > capacity {
            turn.log_drop(DropReason::ProposalBacklog, &message);
            return;
        }

        self.bytes += bytes;
        self.waiting.push_back((turn.now, message));
    }

    /// Whether there is a proposal, and raft can take it.
    pub(crate) fn can_pop(&self, raft: &RawNode) -> bool {
        self.waiting.front().is_some_and(|(_, message)| can_append(raft, message))
    }

    /// Removes and returns the oldest proposal, if raft can take it. Proposals older than two
    /// election timeouts are dropped, since their callers may have given up.
    pub(crate) fn pop(&mut self, turn: &mut Turn, raft: &RawNode) -> Option<Message> {
        let timeout = 2 * turn.config.election_ms();

        while self.can_pop(raft) {
            let (since, message) = self.waiting.pop_front()?;
            self.bytes -= payload_bytes(&message);
            debug_assert!(self.bytes == 0 || !self.waiting.is_empty(), "bytes without a proposal");

            sometimes!(
                "a queued forwarded proposal outlives its term",
                message.term.0 != 0 && message.term < raft.term()
            );
            if turn.now.since(since) <= timeout {
                return Some(message);
            }
            turn.log_drop(DropReason::ProposalBacklog, &message);
        }

        None
    }
}

/// Whether raft has room for a forwarded proposal, and is ready for a membership change in it.
pub(crate) fn can_append(raft: &RawNode, proposal: &Message) -> bool {
    let is_change = || proposal.entries.iter().any(|entry| entry.kind != EntryKind::Normal);
    let must_wait = is_applying_change(raft) && is_change();

    !must_wait && has_room_for(raft, payload_bytes(proposal))
}
