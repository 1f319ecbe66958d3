//! The log: raft, the write-ahead log, and pending disk writes.

pub(crate) mod writes;

use norn_raft::{Index, Message, MessageKind, RawNode, SafetyViolation, StepError, Term};
use norn_storage::REMEDY;
use norn_storage::wal::{Wal, WalSnapshot};

use crate::log::writes::WriteQueues;
use crate::turn::Turn;
use crate::turn::dropped::DropReason;

/// The term of bootstrap entries and of a restored snapshot. Every leader has a later one.
pub(crate) const BOOTSTRAP_TERM: Term = Term(1);

/// The raft log and everything that makes it durable.
pub(crate) struct Log {
    pub(crate) raft: RawNode,
    pub(crate) wal: Wal,
    pub(crate) work: WriteQueues,
}

impl Log {
    /// Whether a leader is known.
    pub(crate) fn has_leader(&self) -> bool {
        !self.raft.leader().is_none()
    }

    /// Steps raft with a local message from one of its storage threads.
    pub(crate) fn step_self(&mut self, turn: &mut Turn, message: Message) {
        if let Err(error) = self.raft.step(message) {
            turn.warn("own message refused by raft", vec![("error", error.to_string())]);
        }
    }

    /// Steps raft with a peer's message. A message that claims to come from this member or its
    /// storage threads is dropped, because raft would trust it. Only a forwarded request may return
    /// to its origin.
    pub(crate) fn step_peer(&mut self, turn: &mut Turn, message: Message) {
        use MessageKind::{Prop, ReadIndex, TransferLeader};

        let is_forwarded = matches!(message.kind, Prop | ReadIndex | TransferLeader);
        let is_own = message.from == self.raft.id() && !is_forwarded;
        if is_own || message.from.is_local_thread() {
            turn.log_drop(DropReason::FalseSender, &message);
            return;
        }

        // Raft consumes the message, so keep what the log line needs.
        let head = Message { from: message.from, ..Message::new(message.kind, message.to) };
        match self.raft.step(message) {
            Ok(()) => {}
            Err(StepError::Local) => turn.log_drop(DropReason::FalseSender, &head),
            Err(StepError::PeerNotFound) => turn.log_drop(DropReason::NotAMember, &head),
            Err(StepError::SafetyViolation(violation)) => self.fail_on(turn, &violation),
            Err(_) => turn.log_drop(DropReason::ProposalRefused, &head),
        }
    }

    /// Stops the node after raft has found a safety violation. If this member has lost entries, it
    /// is also marked so that it does not vote again.
    fn fail_on(&self, turn: &mut Turn, violation: &SafetyViolation) {
        // A member that lacks entries is replaced. One with other entries may be the only one that
        // has kept them.
        let has_lost_entries = matches!(violation, SafetyViolation::Lost { .. });
        turn.has_lost_entries |= has_lost_entries;
        let remedy = if has_lost_entries { REMEDY } else { norn_membership::DIVERGED };

        turn.fail(&format!(
            "{violation}: a member has voted after losing its data, or data was copied from \
             another time. What was acknowledged may be missing on one side, so keep the files of \
             this member ({}); {remedy}",
            self.raft.id()
        ));
    }

    /// Releases the WAL segments before a checkpoint that the WAL has recorded.
    pub(crate) fn on_checkpoint_recorded(&mut self, turn: &mut Turn, checkpoint: &WalSnapshot) {
        let committed = self.raft.committed().0;
        assert!(checkpoint.index <= committed, "{checkpoint:?}, and {committed} is committed");

        turn.info("saved snapshot to disk", vec![("snapshot-index", checkpoint.index.to_string())]);
        self.wal.release_to(checkpoint.index);
    }

    /// Payload bytes of the stable entries that are applied. Other entries do not count, because
    /// they cannot be dropped.
    pub(crate) fn applied_bytes(&self, applied: Index) -> u64 {
        self.raft.storage().payload_bytes(Index(0), applied)
    }

    /// Whether committed but unapplied entries have reached their limit.
    pub(crate) fn is_apply_backlog_full(&self, turn: &Turn, applied: Index) -> bool {
        let waiting = self.raft.storage().payload_bytes(applied, self.raft.committed());
        waiting >= turn.config.limits.unapplied_bytes
    }
}
