//! Messages between members, to and from the storage threads, and from a node to itself.
//!
//! All kinds share one struct, as on the wire. The kind decides which fields have a meaning.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{Entry, Index, NodeId, Snapshot, Term};

/// The 24 kinds of message, numbered as in etcd's `raftpb`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[repr(u8)]
pub enum MessageKind {
    /// Local: start an election.
    #[default]
    Hup = 0,
    /// Local: the leader's heartbeat is due.
    Beat = 1,
    /// Propose `entries`. Forwarded to the leader with term 0.
    Prop = 2,
    /// Append `entries` after (`index`, `log_term`); `commit` is the leader's.
    App = 3,
    /// Response to `App` or `Snap`: the last matching `index`, or a rejection with a hint.
    AppResp = 4,
    /// RequestVote, with the candidate's last `index` and `log_term`.
    Vote = 5,
    /// Grants or rejects a vote.
    VoteResp = 6,
    /// InstallSnapshot.
    Snap = 7,
    /// The leader's heartbeat, with a commit index and the ReadIndex `context`.
    Heartbeat = 8,
    /// Response to `Heartbeat`, echoing its `context`.
    HeartbeatResp = 9,
    /// Local: the transport could not reach `from`.
    Unreachable = 10,
    /// Local: the snapshot to `from` arrived, or failed (`reject`).
    SnapStatus = 11,
    /// Local: step down unless a quorum was heard from since the last check.
    CheckQuorum = 12,
    /// Transfer leadership to `from`.
    TransferLeader = 13,
    /// Campaign immediately: the leader is transferring leadership to this follower.
    TimeoutNow = 14,
    /// Requests a read index. The caller's context is in `entries`.
    ReadIndex = 15,
    /// The leader's response to `ReadIndex`, with the read `index`.
    ReadIndexResp = 16,
    /// Like `Vote`, for a term that the sender has not entered yet.
    PreVote = 17,
    /// Grants or rejects a pre-vote.
    PreVoteResp = 18,
    /// To the append thread: make `entries`, hard state and snapshot durable, then deliver
    /// `responses`.
    StorageAppend = 19,
    /// From the append thread: the log is durable up to `index` and `log_term`.
    StorageAppendResp = 20,
    /// To the apply thread: apply `entries`, then deliver `responses`.
    StorageApply = 21,
    /// From the apply thread: `entries` were applied.
    StorageApplyResp = 22,
    /// Local: a follower forgets its leader and may vote again.
    ForgetLeader = 23,
}

impl MessageKind {
    /// All kinds in wire order.
    pub const ALL: [MessageKind; 24] = [
        MessageKind::Hup,
        MessageKind::Beat,
        MessageKind::Prop,
        MessageKind::App,
        MessageKind::AppResp,
        MessageKind::Vote,
        MessageKind::VoteResp,
        MessageKind::Snap,
        MessageKind::Heartbeat,
        MessageKind::HeartbeatResp,
        MessageKind::Unreachable,
        MessageKind::SnapStatus,
        MessageKind::CheckQuorum,
        MessageKind::TransferLeader,
        MessageKind::TimeoutNow,
        MessageKind::ReadIndex,
        MessageKind::ReadIndexResp,
        MessageKind::PreVote,
        MessageKind::PreVoteResp,
        MessageKind::StorageAppend,
        MessageKind::StorageAppendResp,
        MessageKind::StorageApply,
        MessageKind::StorageApplyResp,
        MessageKind::ForgetLeader,
    ];

    /// Whether [`MessageKind::ALL`] is indexed by wire number.
    const fn are_in_order() -> bool {
        let mut i = 0;
        while i < MessageKind::ALL.len() && MessageKind::ALL[i] as usize == i {
            i += 1;
        }
        i == MessageKind::ALL.len()
    }

    /// The kind with this wire number, if there is one.
    pub fn from_number(number: u64) -> Option<MessageKind> {
        MessageKind::ALL.get(usize::try_from(number).ok()?).copied()
    }

    /// Name as etcd prints it.
    pub fn name(self) -> &'static str {
        const NAMES: [&str; 24] = [
            "MsgHup",
            "MsgBeat",
            "MsgProp",
            "MsgApp",
            "MsgAppResp",
            "MsgVote",
            "MsgVoteResp",
            "MsgSnap",
            "MsgHeartbeat",
            "MsgHeartbeatResp",
            "MsgUnreachable",
            "MsgSnapStatus",
            "MsgCheckQuorum",
            "MsgTransferLeader",
            "MsgTimeoutNow",
            "MsgReadIndex",
            "MsgReadIndexResp",
            "MsgPreVote",
            "MsgPreVoteResp",
            "MsgStorageAppend",
            "MsgStorageAppendResp",
            "MsgStorageApply",
            "MsgStorageApplyResp",
            "MsgForgetLeader",
        ];

        NAMES[self as usize]
    }

    /// Whether messages of this kind never come from another member.
    pub fn is_local(self) -> bool {
        use MessageKind::*;
        matches!(
            self,
            Hup | Beat
                | Unreachable
                | SnapStatus
                | CheckQuorum
                | StorageAppend
                | StorageAppendResp
                | StorageApply
                | StorageApplyResp
        )
    }

    /// Whether messages of this kind are responses. They are rejected if the sender is not a
    /// member.
    pub fn is_response(self) -> bool {
        use MessageKind::*;
        matches!(
            self,
            AppResp
                | VoteResp
                | HeartbeatResp
                | Unreachable
                | ReadIndexResp
                | PreVoteResp
                | StorageAppendResp
                | StorageApplyResp
        )
    }
}

const _: () = assert!(MessageKind::are_in_order(), "a number would be read as another kind");

/// One message. Cloning shares payloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The message type, which decides what the other fields mean.
    pub kind: MessageKind,
    /// The recipient.
    pub to: NodeId,
    /// The sender.
    pub from: NodeId,
    /// The sender's term, or 0 if the message has none. In a (pre-)vote, it is the term that is
    /// requested or granted.
    pub term: Term,
    /// Term of the entry at `index`.
    pub log_term: Term,
    /// In `App`, the index before `entries`. In `AppResp`, the last matching index, or the `index`
    /// that was refused.
    pub index: Index,
    /// Entries to propose, append or apply.
    pub entries: Vec<Entry>,
    /// The sender's commit index.
    pub commit: Index,
    /// The snapshot of a `Snap` or `StorageAppend`.
    pub snapshot: Option<Box<Snapshot>>,
    /// In `StorageAppend`: the vote to make durable, with `term` and `commit`. Raft ignores it in
    /// other messages.
    pub vote: NodeId,
    /// In a response: the request was rejected.
    pub reject: bool,
    /// With `reject` in `AppResp`: where the leader should probe next.
    pub reject_hint: Index,
    /// The number of the newest read in a heartbeat, or the kind of campaign in a vote request. It
    /// may be empty.
    pub context: Bytes,
    /// Messages to deliver once the work is done. Only in `StorageAppend` and `StorageApply`.
    pub responses: Vec<Message>,
}

impl Message {
    /// Creates a message with all other fields zero.
    pub fn new(kind: MessageKind, to: NodeId) -> Message {
        Message { kind, to, ..Message::default() }
    }

    /// Whether the message never leaves the process: it goes to its sender, or to or from a storage
    /// thread.
    pub fn is_local_delivery(&self) -> bool {
        self.from == self.to || self.from.is_local_thread() || self.to.is_local_thread()
    }
}
