//! The result of dispatching a call: a response, or what must happen first.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::ids::LeaseId;

/// What a subsystem's handler returns for a call.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)]
pub(crate) enum Dispatch {
    Respond(Bytes),
    /// The request is proposed to raft. The caller gets its response when this member applies it.
    Propose(Command),
    /// A linearizable read: waits for ReadIndex, and for this member to apply up to that index.
    ReadIndex(ReadKind),
    /// Waits until the current commit index is applied, without confirming leadership. Used for
    /// leases, whose timers only the leader runs.
    WaitApplied(ReadKind),
    /// Waits until the revocation of this lease, or the reset of its checkpoint, is applied.
    HoldRenewal(LeaseId),
    /// The request needs values that are being prefetched. Its body is returned for the retry.
    WouldBlock(Bytes),
    /// The subsystem has kept the call and responds later.
    Deferred,
}

/// What a read does once its barrier is passed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ReadKind {
    Range(norn_mvcc::RangeRequest),
    Txn(norn_mvcc::TxnRequest),
    MemberList,
    /// Adds a learner with these peer URLs, if the limit allows it by then.
    LearnerAdd(Vec<String>),
    /// Promotes this member, if the leader has applied its addition by then.
    Promotion(u64),
    /// Renews this lease once leadership is confirmed.
    LeaseRenew(LeaseId),
    /// Renews this lease once everything committed is applied, which may grant or revoke it.
    LeaseRenewApplied(LeaseId),
    LeaseTimeToLive {
        id: LeaseId,
        keys: bool,
    },
    /// Becomes [`ReadKind::LeaseTimeToLive`] once everything committed is applied.
    LeaseTimeToLiveApplied {
        id: LeaseId,
        keys: bool,
    },
    Downgrade(Downgrade),
    /// Password hash of this user, and the revision of the user store.
    Password(String),
    Barrier,
}

/// A validated downgrade request. The numbers are the major and minor of the target version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Downgrade {
    Validate((u64, u64)),
    Enable((u64, u64)),
    Cancel,
}
