//! The inputs and outputs of a node.

use bytes::Bytes;
use norn_raft::{LogLine, Message, NodeId};
use norn_storage::{Completion, DiskBatch, FileName};

use crate::auth::{AuthCall, Credentials};
use crate::chunked_range::ChunkedRange;
use crate::ids::{CallId, StreamId};
use crate::{Error, Time};

/// The unary methods that a node serves. Requests and responses are encoded messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
    /// A request of the keepalive stream.
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberList,
    MemberPromote,
    Alarm,
    Status,
    Defragment,
    Hash,
    HashKv,
    MoveLeader,
    /// An auth call. The message has the form used in the log, so passwords are already hashed.
    Auth(AuthCall),
    /// A linearizable read of a user's password hash, by name. The reply is the hash, followed by
    /// the auth revision in eight bytes.
    Password,
    /// Only authenticates the caller.
    Identify,
    /// Checks whether the caller may read a range, which is then read elsewhere.
    MayRead,
    Downgrade,
    /// Only waits for a confirmed read index. For health checks.
    Barrier,
    /// Writes the state as a bbolt file; the reply is its name. For Maintenance.Snapshot.
    Export,
}

#[derive(Clone, Debug)]
pub enum Input {
    /// Starts a turn. Possibly nothing has happened except that time has passed.
    Wake,
    Call {
        token: CallId,
        method: Method,
        body: Bytes,
        by: Credentials,
    },
    /// The call was cancelled and needs no reply.
    #[doc(alias = "Cancel")]
    Forget {
        token: CallId,
    },
    /// The call's deadline has passed. It gets an error that reflects what is known about its
    /// request, unless a reply was already sent, which takes precedence.
    #[doc(alias = "DeadlineExceeded")]
    Overdue {
        token: CallId,
    },
    Peer(Message),
    /// The initial member `by` has confirmed that this member is new.
    #[doc(alias = "BootstrapConfirmed")]
    Vouched {
        by: u64,
    },
    /// An initial member reports that this member has run before, although its log is new.
    #[doc(alias = "AlreadyBootstrapped")]
    Disowned {
        reason: String,
    },
    /// Messages to the member `id` were lost.
    Unreachable {
        id: u64,
    },
    /// Whether there is a live connection to the member `id`.
    PeerActive {
        id: u64,
        active: bool,
    },
    /// A member's version as (major, minor). `None` if it could not be queried. With this member's
    /// own ID, it is the version that this member advertises, which limits the cluster version.
    PeerVersion {
        id: u64,
        version: Option<(u64, u64)>,
    },
    /// The outcome of sending a snapshot.
    SnapshotSent {
        to: u64,
        ok: bool,
    },
    /// A snapshot message from a leader, whose database was stored as `file` and synced.
    SnapshotReceived {
        message: Message,
        file: FileName,
    },
    /// An exported file is not needed any more.
    ExportDone {
        file: FileName,
    },
    Disk(Completion),
    WatchOpen {
        stream: StreamId,
        /// Credentials of the client. They are used for every watch that is created on the stream.
        by: Credentials,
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
    /// A read of the store between two turns has failed.
    ReadFailed {
        reason: String,
    },
    /// Transfer leadership, because the server is stopping.
    TransferLeadership,
}

/// The work that a node hands to its host, to be done in field order, followed by
/// [`crate::Node::advance`]. Anything that must wait for the disk stays inside the node until its
/// batch completes, so everything here may be sent at once.
#[derive(Debug, Default)]
pub struct Ready {
    /// Disk batches. They are submitted first: the sooner a sync starts, the sooner it ends.
    pub disk: Vec<DiskBatch>,
    pub messages: Vec<Message>,
    pub replies: Vec<(CallId, Result<Bytes, Error>)>,
    /// Responses that are read between turns. Empty unless [`crate::Node::enable_chunked_ranges`]
    /// was called.
    pub ranges: Vec<(CallId, ChunkedRange)>,
    /// Encoded `WatchResponse`s, in order per stream. After [`crate::Host::with_watch_parts`], some
    /// are parts of one: see [`crate::WatchPart::decode`].
    pub watch: Vec<(StreamId, Bytes)>,
    pub events: Vec<NodeEvent>,
    /// Deadline of the next step. If there is no other input by then, the step is [`Input::Wake`].
    pub deadline: Time,
}

impl Ready {
    pub(crate) fn is_empty(&self) -> bool {
        self.disk.is_empty()
            && self.messages.is_empty()
            && self.replies.is_empty()
            && self.ranges.is_empty()
            && self.watch.is_empty()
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

norn_words::variants! { Method:
    0 Range;
    1 Put;
    2 DeleteRange;
    3 Txn;
    4 Compact;
    5 LeaseGrant;
    6 LeaseRevoke;
    7 LeaseKeepAlive;
    8 LeaseTimeToLive;
    9 LeaseLeases;
    10 MemberAdd;
    11 MemberRemove;
    12 MemberUpdate;
    13 MemberList;
    14 MemberPromote;
    15 Alarm;
    16 Status;
    17 Defragment;
    18 Hash;
    19 HashKv;
    20 MoveLeader;
    21 Auth (0 value);
    22 Password;
    23 Identify;
    24 MayRead;
    25 Downgrade;
    26 Barrier;
    27 Export;
}
norn_words::variants! { Input:
    0 Wake;
    1 Call { token, method, body, by };
    2 Forget { token };
    3 Overdue { token };
    4 Peer (0 value);
    5 Vouched { by };
    6 Disowned { reason };
    7 Unreachable { id };
    8 PeerActive { id, active };
    9 PeerVersion { id, version };
    10 SnapshotSent { to, ok };
    11 SnapshotReceived { message, file };
    12 ExportDone { file };
    13 Disk (0 value);
    14 WatchOpen { stream, by };
    15 WatchRequest { stream, body };
    16 WatchClose { stream };
    17 WatchDrained { stream, count };
    18 ReadFailed { reason };
    19 TransferLeadership;
}
