//! The messages of a snapshot's transfer. They have the form of Raft's messages, so that a
//! transport needs no other type.
//!
//! | field | in a chunk (`Snap`) | in an acknowledgement (`SnapStatus`) |
//! |---|---|---|
//! | `term` | the leader's | the leader's |
//! | `index` | the snapshot's | the snapshot's |
//! | `reject_hint` | the chunk's offset | the bytes that the follower has written |
//! | `commit` | the length of the file | 0, or the number of another state |
//! | `context` | the chunk | |

use bytes::Bytes;
use norn_raft::{Index, Message, MessageKind, NodeId, Term};

/// A leader has one file for an index. Another leader's may have other bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransferId {
    pub(super) leader: NodeId,
    pub(super) follower: NodeId,
    pub(super) term: Term,
    pub(super) index: Index,
}

pub(super) struct Chunk {
    pub(super) id: TransferId,
    pub(super) offset: u64,
    pub(super) file_bytes: u64,
    pub(super) data: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ack {
    /// The follower has written this many bytes.
    Written(u64),
    /// It has nothing of this transfer, as after a restart.
    Unknown,
    Corrupt,
    /// Its log has reached the snapshot.
    Unneeded,
}

impl Chunk {
    pub(super) fn into_message(self) -> Message {
        let TransferId { leader, follower, term, index } = self.id;

        Message {
            from: leader,
            term,
            index,
            reject_hint: Index(self.offset),
            commit: Index(self.file_bytes),
            context: self.data,
            ..Message::new(MessageKind::Snap, follower)
        }
    }

    pub(super) fn from_message(message: Message) -> Chunk {
        let Message { from, to, term, index, reject_hint, commit, context, .. } = message;
        let id = TransferId { leader: from, follower: to, term, index };

        Chunk { id, offset: reject_hint.0, file_bytes: commit.0, data: context }
    }
}

impl Ack {
    pub(super) fn into_message(self, id: TransferId) -> Message {
        let (state, written) = match self {
            Ack::Written(bytes) => (0, bytes),
            Ack::Unknown => (1, 0),
            Ack::Corrupt => (2, 0),
            Ack::Unneeded => (3, 0),
        };

        Message {
            from: id.follower,
            term: id.term,
            index: id.index,
            reject_hint: Index(written),
            commit: Index(state),
            ..Message::new(MessageKind::SnapStatus, id.leader)
        }
    }

    pub(super) fn from_message(message: &Message) -> Option<(TransferId, Ack)> {
        let Message { from, to, term, index, reject_hint, commit, .. } = *message;
        let acks = [Ack::Written(reject_hint.0), Ack::Unknown, Ack::Corrupt, Ack::Unneeded];

        let ack = *acks.get(usize::try_from(commit.0).ok()?)?;
        Some((TransferId { leader: to, follower: from, term, index }, ack))
    }
}
