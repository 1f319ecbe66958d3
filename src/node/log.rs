//! The log: raft, the write-ahead log, and what is on its way to the disk.

pub(crate) mod writes;

use norn_raft::{Breach, Index, Message, MessageKind, RawNode, StepError};
use norn_storage::wal::{Wal, WalSnapshot};

use crate::log::writes::DiskWork;
use crate::turn::Turn;

/// The entries, with everything that makes them durable.
pub(crate) struct Log {
    pub(crate) raft: RawNode,
    pub(crate) wal: Wal,
    pub(crate) work: DiskWork,
}

impl Log {
    /// Whether a leader is known.
    pub(crate) fn has_leader(&self) -> bool {
        !self.raft.leader().is_none()
    }

    /// Gives raft a message to itself, from one of its storage threads.
    pub(crate) fn step_self(&mut self, turn: &mut Turn, message: Message) {
        if let Err(error) = self.raft.step(message) {
            turn.warn("own message refused by raft", vec![("error", error.to_string())]);
        }
    }

    /// Gives raft a message of another member. It is dropped if it claims to come from this one, or
    /// from its storage threads: raft would believe that. Only a request that other members have
    /// passed on may come back to where it began.
    pub(crate) fn step_peer(&mut self, turn: &mut Turn, message: Message) {
        use MessageKind::{Prop, ReadIndex, TransferLeader};
        let is_passed_on = matches!(message.kind, Prop | ReadIndex | TransferLeader);
        let is_own = message.from == self.raft.id() && !is_passed_on;
        if is_own || message.from.is_local_thread() {
            return;
        }
        // Other errors mean a message from outside the membership, or a proposal without a leader.
        // Both are dropped.
        if let Err(StepError::Broken(breach)) = self.raft.step(message) {
            turn.has_lost_entries |= matches!(breach, Breach::Lost { .. });
            turn.fail(&format!(
                "{breach}: a member has lost its data and has voted nevertheless, or data was copied from another time. What was \
                 acknowledged may be missing on one side: keep a copy of this data directory, compare it with what the cluster \
                 has, then remove this member ({}) from the cluster and add it again with an empty directory (nornctl member replace)",
                self.raft.id()
            ));
        }
    }

    /// Frees the segments before a checkpoint, because the log has recorded it.
    pub(crate) fn recorded(&mut self, turn: &mut Turn, checkpoint: &WalSnapshot) {
        let committed = self.raft.committed().0;
        assert!(checkpoint.index <= committed, "{checkpoint:?}, and {committed} is committed");
        turn.info("saved snapshot to disk", vec![("snapshot-index", checkpoint.index.to_string())]);
        self.wal.release_to(checkpoint.index);
    }

    /// Payload bytes of the stable entries that are applied. The other entries do not count,
    /// because they must be there.
    pub(crate) fn applied_bytes(&self, applied: Index) -> u64 {
        self.raft.storage().payload_bytes(Index(0), applied)
    }

    /// Whether more is committed than this member can apply.
    pub(crate) fn is_swamped(&self, turn: &Turn, applied: Index) -> bool {
        let waiting = self.raft.storage().payload_bytes(applied, self.raft.committed());
        waiting >= turn.config.limits.unapplied_bytes
    }
}
