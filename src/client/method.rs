//! The methods of etcd's API, and which of them may be sent twice.

use std::marker::PhantomData;

use norn_proto::{etcdserverpb as pb, nornpb};

/// Whether a call is sent again after an attempt that may have happened. An attempt that certainly
/// did not is always repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// The call changes nothing.
    Read,
    /// The call changes something, and does no harm if it happens twice.
    Harmless,
    /// The call must not happen twice.
    Never,
}

/// A method: its path, question and answer.
#[derive(Debug)]
pub struct Method<Q, R> {
    pub(crate) path: &'static str,
    pub(crate) repeat: Repeat,
    /// Whether members without a leader refuse the call. It then goes to another member.
    pub(crate) needs_leader: bool,
    types: PhantomData<fn(Q) -> R>,
}

impl<Q, R> Clone for Method<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q, R> Copy for Method<Q, R> {}

impl<Q, R> Method<Q, R> {
    pub const fn new(path: &'static str, repeat: Repeat) -> Method<Q, R> {
        Method { path, repeat, needs_leader: true, types: PhantomData }
    }

    /// The path of the method in HTTP/2.
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// Lets members without a leader answer, too: they know enough.
    #[must_use]
    pub const fn without_leader(mut self) -> Method<Q, R> {
        self.needs_leader = false;
        self
    }

    #[must_use]
    pub const fn repeated(mut self, repeat: Repeat) -> Method<Q, R> {
        self.repeat = repeat;
        self
    }
}

/// Norn's own method: verifies and repairs the files of a member. An etcd does not implement it.
pub const SCRUB: Method<nornpb::ScrubRequest, nornpb::ScrubResponse> =
    Method::new("/nornpb.Maintenance/Scrub", Repeat::Harmless).without_leader();

macro_rules! methods {
    ($($name:ident: $path:literal, $question:ident => $answer:ident, $repeat:ident $(, $without:ident)?;)*) => {
        $(pub const $name: Method<pb::$question, pb::$answer> =
            Method::new(concat!("/etcdserverpb.", $path), Repeat::$repeat)$(.$without())?;)*
    };
}

// Grants and revocations of leases are repeated as etcd's Go client does it. A lease that was
// granted twice ends by itself.
methods! {
    RANGE: "KV/Range", RangeRequest => RangeResponse, Read;
    RANGE_STREAM: "KV/RangeStream", RangeRequest => RangeStreamResponse, Read;
    PUT: "KV/Put", PutRequest => PutResponse, Never;
    DELETE: "KV/DeleteRange", DeleteRangeRequest => DeleteRangeResponse, Never;
    TXN: "KV/Txn", TxnRequest => TxnResponse, Never;
    COMPACT: "KV/Compact", CompactionRequest => CompactionResponse, Never;
    WATCH: "Watch/Watch", WatchRequest => WatchResponse, Read;
    LEASE_GRANT: "Lease/LeaseGrant", LeaseGrantRequest => LeaseGrantResponse, Harmless;
    LEASE_REVOKE: "Lease/LeaseRevoke", LeaseRevokeRequest => LeaseRevokeResponse, Harmless;
    LEASE_KEEP_ALIVE: "Lease/LeaseKeepAlive", LeaseKeepAliveRequest => LeaseKeepAliveResponse, Harmless;
    LEASE_TIME_TO_LIVE: "Lease/LeaseTimeToLive", LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, Read;
    LEASE_LIST: "Lease/LeaseLeases", LeaseLeasesRequest => LeaseLeasesResponse, Read, without_leader;
    MEMBER_LIST: "Cluster/MemberList", MemberListRequest => MemberListResponse, Read;
    MEMBER_ADD: "Cluster/MemberAdd", MemberAddRequest => MemberAddResponse, Never;
    MEMBER_REMOVE: "Cluster/MemberRemove", MemberRemoveRequest => MemberRemoveResponse, Never;
    MEMBER_UPDATE: "Cluster/MemberUpdate", MemberUpdateRequest => MemberUpdateResponse, Never;
    MEMBER_PROMOTE: "Cluster/MemberPromote", MemberPromoteRequest => MemberPromoteResponse, Never;
    ALARM: "Maintenance/Alarm", AlarmRequest => AlarmResponse, Harmless;
    STATUS: "Maintenance/Status", StatusRequest => StatusResponse, Read, without_leader;
    DEFRAGMENT: "Maintenance/Defragment", DefragmentRequest => DefragmentResponse, Never, without_leader;
    HASH_KV: "Maintenance/HashKV", HashKvRequest => HashKvResponse, Read, without_leader;
    MOVE_LEADER: "Maintenance/MoveLeader", MoveLeaderRequest => MoveLeaderResponse, Harmless;
    DOWNGRADE: "Maintenance/Downgrade", DowngradeRequest => DowngradeResponse, Never;
    SNAPSHOT: "Maintenance/Snapshot", SnapshotRequest => SnapshotResponse, Read, without_leader;
    AUTHENTICATE: "Auth/Authenticate", AuthenticateRequest => AuthenticateResponse, Read;
    AUTH_STATUS: "Auth/AuthStatus", AuthStatusRequest => AuthStatusResponse, Read;
    AUTH_ENABLE: "Auth/AuthEnable", AuthEnableRequest => AuthEnableResponse, Never;
    AUTH_DISABLE: "Auth/AuthDisable", AuthDisableRequest => AuthDisableResponse, Never;
    USER_ADD: "Auth/UserAdd", AuthUserAddRequest => AuthUserAddResponse, Never;
    USER_GET: "Auth/UserGet", AuthUserGetRequest => AuthUserGetResponse, Read;
    USER_LIST: "Auth/UserList", AuthUserListRequest => AuthUserListResponse, Read;
    USER_DELETE: "Auth/UserDelete", AuthUserDeleteRequest => AuthUserDeleteResponse, Never;
    USER_CHANGE_PASSWORD: "Auth/UserChangePassword", AuthUserChangePasswordRequest => AuthUserChangePasswordResponse, Never;
    USER_GRANT_ROLE: "Auth/UserGrantRole", AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, Never;
    USER_REVOKE_ROLE: "Auth/UserRevokeRole", AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, Never;
    ROLE_ADD: "Auth/RoleAdd", AuthRoleAddRequest => AuthRoleAddResponse, Never;
    ROLE_GET: "Auth/RoleGet", AuthRoleGetRequest => AuthRoleGetResponse, Read;
    ROLE_LIST: "Auth/RoleList", AuthRoleListRequest => AuthRoleListResponse, Read;
    ROLE_DELETE: "Auth/RoleDelete", AuthRoleDeleteRequest => AuthRoleDeleteResponse, Never;
    ROLE_GRANT_PERMISSION: "Auth/RoleGrantPermission", AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, Never;
    ROLE_REVOKE_PERMISSION: "Auth/RoleRevokePermission", AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, Never;
}
