//! The inputs and outputs of a node.

use bytes::Bytes;
use norn_raft::{LogLine, Message, NodeId};
use norn_storage::revlog::SegmentList;
use norn_storage::{Completion, DiskBatch, FileName};
use serde::{Deserialize, Serialize};

use crate::auth::Credentials;
use crate::ids::{CallId, StreamId};
use crate::large_reads::LargeRange;
use crate::method::Method;
use crate::watch::part::WatchOutput;
use crate::{Error, KeyLimit, Time};

/// Something that has happened to a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NodeInput {
    /// Starts a turn. Possibly nothing has happened except that time has passed.
    Wake,
    Call {
        id: CallId,
        method: Method,
        body: Bytes,
        credentials: Credentials,
    },
    /// The call was cancelled and needs no reply.
    Cancel {
        id: CallId,
    },
    /// The call's deadline has passed. The call gets an error that reflects what is known about its
    /// request. If it has another reply first, even in this turn, the host must ignore that error.
    DeadlineExceeded {
        id: CallId,
    },
    /// A raft message from another member.
    Message(Message),
    /// The peer has confirmed that this member has not run before.
    BootstrapConfirmed {
        peer: u64,
    },
    /// A peer reports that this member has run before, although its log is new.
    BootstrapRejected {
        reason: String,
    },
    /// Messages to the peer were lost.
    PeerUnreachable {
        peer: u64,
    },
    /// Whether there is a live connection to the peer.
    PeerActive {
        peer: u64,
        is_active: bool,
    },
    /// The connections to and from the peer broke, and a new one failed: its process has probably
    /// ended. If it is the leader, an election starts at once.
    ///
    /// The evidence may be wrong. So the host must only report a peer that confirms its leadership
    /// before it renews leases, which etcd does not.
    PeerDown {
        peer: u64,
    },
    /// More bytes of an incomplete append have arrived: the link is slow, but it works.
    PartialAppend {
        peer: u64,
    },
    /// A peer's version as (major, minor). `None` if it could not be queried. With this member's
    /// own ID, it is the version that this member advertises, which limits the cluster version.
    PeerVersion {
        peer: u64,
        version: Option<(u64, u64)>,
    },
    /// The outcome of sending a snapshot.
    SnapshotSent {
        peer: u64,
        is_ok: bool,
    },
    /// A snapshot message from a leader, whose database was stored as `file` and synced. The node
    /// reads the file in steps, so it must not be replaced until the node has removed it.
    SnapshotReceived {
        message: Message,
        file: FileName,
    },
    /// An exported file is not needed any more.
    ExportDone {
        file: FileName,
    },
    DiskCompleted(Completion),
    /// A client has opened a watch stream. The credentials are used for every watch that is created
    /// on the stream.
    WatchOpen {
        stream: StreamId,
        credentials: Credentials,
    },
    WatchRequest {
        stream: StreamId,
        body: Bytes,
    },
    WatchClose {
        stream: StreamId,
    },
    /// The connection has consumed `count` responses of the stream.
    WatchDrained {
        stream: StreamId,
        count: usize,
    },
    /// The host has found a fault that must stop the node, such as a failed read between turns.
    Fail {
        reason: String,
    },
    /// A peer has shown that this member's data is wrong. The node stops, and must not vote again.
    DataLost {
        reason: String,
    },
    /// Transfer leadership, because the server is stopping.
    TransferLeadership,
    /// The free space on the store's file system. Without this input, the node learns that space
    /// is short only when a write fails.
    FreeSpace {
        bytes: u64,
    },
    /// From now on, each response of the stream that takes several parts has a
    /// [preview](crate::WatchPart::Preview).
    WatchPreviews {
        stream: StreamId,
    },
    /// Proposes the change that [`crate::Node::join_step`] returns, if there is one.
    Join(JoinRequest),
    /// From now on, the database of a [`NodeEvent::SendSnapshot`] comes in [`ExportPart`]s.
    StreamSnapshots,
    /// The host has taken an [`ExportPart::Data`], and wants another.
    ExportRead {
        file: FileName,
    },
    /// Whether the peer that has just opened a stream is known to run Norn. Such a peer follows the
    /// learner limit in an entry, and disarms the alarm of a full disk when it leads.
    PeerRunsNorn {
        peer: u64,
        runs_norn: bool,
    },
    /// Replaces the limits on the keys that this member's clients may create.
    SetKeyLimits(Vec<KeyLimit>),
    /// Whether the peer accepts a snapshot as [`ExportPart::Segments`].
    PeerAcceptsSegments {
        peer: u64,
        accepts: bool,
    },
    /// The free space on the WAL's file system, if that is not the store's.
    FreeWalSpace {
        bytes: u64,
    },
    /// Whether a majority holds other data than this member. While it does, the member serves no
    /// client, but votes and stores entries. The verdict outlasts a restart.
    Contradicted(bool),
    /// The file system copies on write, so the WAL's preallocated space is not reserved for it.
    CopiesOnWrite,
    /// The record of the cluster's epochs, which snapshots for clients have from now on.
    SetHistory(Bytes),
    /// The duration of the previous turn, which the node cannot measure. With it, compactions and
    /// checkpoints take at most half of the thread while clients are active.
    TurnDuration {
        began: Time,
        took_ms: u64,
    },
}

/// A member's request to join. Before the host passes it to the node, it must have dialled the
/// URLs, found this ID there, and then completed a [`crate::Method::Barrier`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    pub id: u64,
    pub peer_urls: Vec<String>,
    /// The leader's commit index when the request arrived. A learner must hold it to be promoted.
    pub commit: u64,
    /// If false, the member may only take the place of one that had the same URL.
    pub may_use_new_url: bool,
}

impl JoinRequest {
    pub fn new(id: u64, peer_urls: Vec<String>, commit: u64) -> JoinRequest {
        JoinRequest { id, peer_urls, commit, may_use_new_url: true }
    }
}

/// The work that a node hands to its host, to be done in field order, followed by
/// [`crate::Node::advance`]. Anything that must wait for the disk stays inside the node until its
/// batch completes, so everything here may be sent at once.
#[derive(Debug, Default)]
pub struct NodeOutput {
    /// Disk batches. They are submitted first: the sooner a sync starts, the sooner it ends.
    pub disk: Vec<DiskBatch>,
    pub messages: Vec<Message>,
    pub replies: Vec<(CallId, Result<Bytes, Error>)>,
    /// Responses that are read between turns.
    pub ranges: Vec<(CallId, LargeRange)>,
    /// Watch responses, in order per stream.
    pub watch: Vec<(StreamId, WatchOutput)>,
    /// Parts of exported databases, in order per file.
    pub exports: Vec<(FileName, ExportPart)>,
    pub events: Vec<NodeEvent>,
    /// Deadline of the next step. If there is no other input by then, the step is a wake-up.
    pub(crate) deadline: Time,
}

impl NodeOutput {
    pub(crate) fn is_empty(&self) -> bool {
        self.disk.is_empty()
            && self.messages.is_empty()
            && self.replies.is_empty()
            && self.ranges.is_empty()
            && self.watch.is_empty()
            && self.exports.is_empty()
            && self.events.is_empty()
    }
}

/// An event for the node's host or for the operator.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeEvent {
    /// A line of raft's own log.
    Raft(LogLine),
    /// A log line: severity, message and fields.
    Log {
        level: Severity,
        text: &'static str,
        fields: Vec<(&'static str, String)>,
    },
    /// An internal proposal was applied.
    Proposed {
        op: &'static str,
        took_ms: u64,
        is_ok: bool,
    },
    LeaderChanged {
        leader: NodeId,
    },
    /// The members, their names or their URLs have changed.
    MembersChanged,
    /// The node knows its cluster and can serve clients.
    Serving,
    /// A database file is ready to be sent to a member with this message.
    SendSnapshot {
        message: Message,
        file: FileName,
    },
    /// This member was removed from the cluster.
    Removed,
    /// The node has failed and produces no more output.
    Failed {
        reason: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Info,
    Warn,
    Error,
}

/// The body of a [`Method::Export`](crate::Method::Export) call that wants [`ExportPart`]s.
pub const EXPORT_IN_PARTS: Bytes = Bytes::from_static(&[0x08, 1]);

/// A part of an exported database. The parts come under the name of its file, which does not exist
/// unless [`ExportPart::InFile`] says so.
#[derive(Clone, Debug, PartialEq)]
pub enum ExportPart {
    /// The length of the database. It comes first, with the output that names the file.
    Length(u64),
    /// The next bytes. The host reports each of these parts with
    /// [`NodeInput::ExportRead`].
    Data(Vec<Bytes>),
    /// The remaining bytes go to the file, at their offsets. They are there up to this offset.
    InFile(u64),
    /// No more parts will come.
    Failed(Error),
    /// The bytes are not a database, but these segments, one after the other. It follows the
    /// length. The receiver syncs each segment in its [file](SegmentList::files), and then stores
    /// the encoded list as the file of [`NodeInput::SnapshotReceived`]. If the node removes that
    /// file and has not taken the segments' directory, the host removes the directory.
    Segments(SegmentList),
}
