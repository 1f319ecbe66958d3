//! Proposals forwarded by other members while this member cannot append them, because leadership is
//! being transferred or there is no leader. Raft would drop them, and their callers would time out
//! with an unknown outcome. They are queued here instead, like this member's own.
//!
//! A proposal that is bound to its term is dropped if the term ends meanwhile. Its origin retries.

use std::collections::VecDeque;

use norn_raft::Message;

use super::proposals::PROPOSAL_BYTES;
use crate::Time;
use crate::peers::outbox::payload_bytes;
use crate::turn::Turn;
use crate::turn::dropped::DropReason;

/// Maximum payload bytes of queued proposals; further ones are dropped. A leadership transfer takes
/// milliseconds, in which no member forwards that much.
const QUEUED_BYTES_MAX: u64 = 16 * PROPOSAL_BYTES.production() as u64;

/// Queued forwarded proposals, oldest first, and their payload bytes.
#[derive(Debug, Default, norn_words::Codec)]
pub(crate) struct ForwardedProposals {
    waiting: VecDeque<(Time, Message)>,
    bytes: u64,
}

impl ForwardedProposals {
    pub(crate) fn enqueue(&mut self, turn: &mut Turn, message: Message) {
        let bytes = payload_bytes(&message);
        if self.bytes + bytes > QUEUED_BYTES_MAX {
            return turn.log_drop(DropReason::ProposalBacklog, &message);
        }
        self.bytes += bytes;
        self.waiting.push_back((turn.now, message));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Removes and returns the queued proposals. Those older than two election timeouts are
    /// dropped, since their callers may have given up.
    pub(crate) fn take(&mut self, turn: &mut Turn) -> Vec<Message> {
        let (bytes, count) = (self.bytes, self.waiting.len());
        assert!(bytes == 0 || count > 0, "{bytes} bytes without a proposal");
        let timeout = 2 * turn.config.election_ms();
        let mut fresh = Vec::new();
        for (since, message) in std::mem::take(self).waiting {
            match turn.now.since(since) <= timeout {
                true => fresh.push(message),
                false => turn.log_drop(DropReason::ProposalBacklog, &message),
            }
        }
        fresh
    }
}
