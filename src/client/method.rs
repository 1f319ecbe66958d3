//! The methods of etcd's API, and whether each is safe to retry.

use std::marker::PhantomData;

use norn_proto::{etcdserverpb as pb, nornpb};

/// Whether a call is retried after an attempt that may have taken effect. An attempt that certainly
/// had no effect is always retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// The call changes nothing.
    ReadOnly,
    /// The call is idempotent: it writes, but is safe to apply twice.
    Idempotent,
    /// The call is not idempotent and must not be applied twice.
    NonIdempotent,
}

/// A gRPC method with request type `Q` and response type `R`.
#[derive(Debug)]
pub struct Method<Q, R> {
    pub(crate) path: &'static str,
    pub(crate) idempotency: Idempotency,
    /// Whether a member without a leader rejects the call, which then fails over.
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
    /// Describes the method at `path`, such as `/etcdserverpb.KV/Range`. It requires a leader.
    pub const fn new(path: &'static str, idempotency: Idempotency) -> Method<Q, R> {
        Method { path, idempotency, needs_leader: true, types: PhantomData }
    }

    /// The method's `:path`.
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// Lets a member serve the call even if it has no leader.
    #[must_use]
    pub const fn without_leader(mut self) -> Method<Q, R> {
        self.needs_leader = false;
        self
    }

    /// Overrides whether the call is safe to retry.
    #[must_use]
    pub const fn with_idempotency(mut self, idempotency: Idempotency) -> Method<Q, R> {
        self.idempotency = idempotency;
        self
    }
}

/// Norn's own method, which verifies and repairs a member's files. etcd does not implement it.
pub const SCRUB: Method<nornpb::ScrubRequest, nornpb::ScrubResponse> =
    Method::new("/nornpb.Maintenance/Scrub", Idempotency::Idempotent).without_leader();

/// Norn's own method, which reports who causes a member's load. etcd does not implement it.
pub const TOP: Method<nornpb::TopRequest, nornpb::TopResponse> =
    Method::new("/nornpb.Diagnostics/Top", Idempotency::ReadOnly).without_leader();

macro_rules! methods {
    ($($name:ident: $path:literal, $request:ident => $response:ident, $idempotency:ident $(, $without:ident)?;)*) => {
        $(#[doc = concat!("The RPC `etcdserverpb.", $path, "`.")]
        pub const $name: Method<pb::$request, pb::$response> =
            Method::new(concat!("/etcdserverpb.", $path), Idempotency::$idempotency)$(.$without())?;)*
    };
}

// Lease grants and revocations are retried, as in etcd's Go client. A duplicate lease simply
// expires.
methods! {
    RANGE: "KV/Range", RangeRequest => RangeResponse, ReadOnly;
    RANGE_STREAM: "KV/RangeStream", RangeRequest => RangeStreamResponse, ReadOnly;
    PUT: "KV/Put", PutRequest => PutResponse, NonIdempotent;
    DELETE: "KV/DeleteRange", DeleteRangeRequest => DeleteRangeResponse, NonIdempotent;
    TXN: "KV/Txn", TxnRequest => TxnResponse, NonIdempotent;
    COMPACT: "KV/Compact", CompactionRequest => CompactionResponse, NonIdempotent;
    WATCH: "Watch/Watch", WatchRequest => WatchResponse, ReadOnly;
    LEASE_GRANT: "Lease/LeaseGrant", LeaseGrantRequest => LeaseGrantResponse, Idempotent;
    LEASE_REVOKE: "Lease/LeaseRevoke", LeaseRevokeRequest => LeaseRevokeResponse, Idempotent;
    LEASE_KEEP_ALIVE: "Lease/LeaseKeepAlive", LeaseKeepAliveRequest => LeaseKeepAliveResponse, Idempotent;
    LEASE_TIME_TO_LIVE: "Lease/LeaseTimeToLive", LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, ReadOnly;
    LEASE_LIST: "Lease/LeaseLeases", LeaseLeasesRequest => LeaseLeasesResponse, ReadOnly, without_leader;
    MEMBER_LIST: "Cluster/MemberList", MemberListRequest => MemberListResponse, ReadOnly;
    MEMBER_ADD: "Cluster/MemberAdd", MemberAddRequest => MemberAddResponse, NonIdempotent;
    MEMBER_REMOVE: "Cluster/MemberRemove", MemberRemoveRequest => MemberRemoveResponse, NonIdempotent;
    MEMBER_UPDATE: "Cluster/MemberUpdate", MemberUpdateRequest => MemberUpdateResponse, NonIdempotent;
    MEMBER_PROMOTE: "Cluster/MemberPromote", MemberPromoteRequest => MemberPromoteResponse, NonIdempotent;
    ALARM: "Maintenance/Alarm", AlarmRequest => AlarmResponse, Idempotent;
    STATUS: "Maintenance/Status", StatusRequest => StatusResponse, ReadOnly, without_leader;
    DEFRAGMENT: "Maintenance/Defragment", DefragmentRequest => DefragmentResponse, NonIdempotent, without_leader;
    HASH_KV: "Maintenance/HashKV", HashKvRequest => HashKvResponse, ReadOnly, without_leader;
    MOVE_LEADER: "Maintenance/MoveLeader", MoveLeaderRequest => MoveLeaderResponse, Idempotent;
    DOWNGRADE: "Maintenance/Downgrade", DowngradeRequest => DowngradeResponse, NonIdempotent;
    SNAPSHOT: "Maintenance/Snapshot", SnapshotRequest => SnapshotResponse, ReadOnly, without_leader;
    AUTHENTICATE: "Auth/Authenticate", AuthenticateRequest => AuthenticateResponse, ReadOnly;
    AUTH_STATUS: "Auth/AuthStatus", AuthStatusRequest => AuthStatusResponse, ReadOnly;
    AUTH_ENABLE: "Auth/AuthEnable", AuthEnableRequest => AuthEnableResponse, NonIdempotent;
    AUTH_DISABLE: "Auth/AuthDisable", AuthDisableRequest => AuthDisableResponse, NonIdempotent;
    USER_ADD: "Auth/UserAdd", AuthUserAddRequest => AuthUserAddResponse, NonIdempotent;
    USER_GET: "Auth/UserGet", AuthUserGetRequest => AuthUserGetResponse, ReadOnly;
    USER_LIST: "Auth/UserList", AuthUserListRequest => AuthUserListResponse, ReadOnly;
    USER_DELETE: "Auth/UserDelete", AuthUserDeleteRequest => AuthUserDeleteResponse, NonIdempotent;
    USER_CHANGE_PASSWORD: "Auth/UserChangePassword", AuthUserChangePasswordRequest => AuthUserChangePasswordResponse, NonIdempotent;
    USER_GRANT_ROLE: "Auth/UserGrantRole", AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, NonIdempotent;
    USER_REVOKE_ROLE: "Auth/UserRevokeRole", AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, NonIdempotent;
    ROLE_ADD: "Auth/RoleAdd", AuthRoleAddRequest => AuthRoleAddResponse, NonIdempotent;
    ROLE_GET: "Auth/RoleGet", AuthRoleGetRequest => AuthRoleGetResponse, ReadOnly;
    ROLE_LIST: "Auth/RoleList", AuthRoleListRequest => AuthRoleListResponse, ReadOnly;
    ROLE_DELETE: "Auth/RoleDelete", AuthRoleDeleteRequest => AuthRoleDeleteResponse, NonIdempotent;
    ROLE_GRANT_PERMISSION: "Auth/RoleGrantPermission", AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, NonIdempotent;
    ROLE_REVOKE_PERMISSION: "Auth/RoleRevokePermission", AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, NonIdempotent;
}
