//! The methods of client calls.

use serde::{Deserialize, Serialize};

use crate::auth::AuthCall;

/// The unary methods that a node serves. Requests and responses are encoded messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// Writes the state as a bbolt file; the reply is its name. For Maintenance.Snapshot. With the
    /// body [`EXPORT_IN_PARTS`](crate::EXPORT_IN_PARTS), the host gets its bytes in parts instead.
    Export,
}
