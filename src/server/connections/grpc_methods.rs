//! The routing table of all gRPC methods.

use norn_node::{AuthCall, Method};

#[doc(hidden)]
pub use crate::compat::in_connections_grpc_methods::*;

/// How a method is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Unary(Method),
    RangeStream,
    Watch,
    KeepAlive,
    /// Unary, but forwarded to the leader if necessary.
    TimeToLive,
    Promote,
    Downgrade,
    Snapshot,
    HealthCheck,
    HealthList,
    HealthWatch,
    Recipe(Recipe),
    Observe,
    /// This and the next two carry passwords, which the node never sees.
    Authenticate,
    UserAdd,
    ChangePassword,
}

/// Service, method, kind and route.
pub type RouteEntry = (&'static str, &'static str, &'static str, Route);

#[rustfmt::skip]
pub const ROUTES: &[RouteEntry] = &[
    ("etcdserverpb.KV", "Range", "unary", Route::Unary(Method::Range)),
    ("etcdserverpb.KV", "Put", "unary", Route::Unary(Method::Put)),
    ("etcdserverpb.KV", "Txn", "unary", Route::Unary(Method::Txn)),
    ("etcdserverpb.KV", "DeleteRange", "unary", Route::Unary(Method::DeleteRange)),
    ("etcdserverpb.KV", "Compact", "unary", Route::Unary(Method::Compact)),
    ("etcdserverpb.KV", "RangeStream", "server_stream", Route::RangeStream),
    ("etcdserverpb.Watch", "Watch", "bidi_stream", Route::Watch),
    ("etcdserverpb.Lease", "LeaseKeepAlive", "bidi_stream", Route::KeepAlive),
    ("etcdserverpb.Lease", "LeaseGrant", "unary", Route::Unary(Method::LeaseGrant)),
    ("etcdserverpb.Lease", "LeaseRevoke", "unary", Route::Unary(Method::LeaseRevoke)),
    ("etcdserverpb.Lease", "LeaseTimeToLive", "unary", Route::TimeToLive),
    ("etcdserverpb.Lease", "LeaseLeases", "unary", Route::Unary(Method::LeaseLeases)),
    ("etcdserverpb.Cluster", "MemberAdd", "unary", Route::Unary(Method::MemberAdd)),
    ("etcdserverpb.Cluster", "MemberRemove", "unary", Route::Unary(Method::MemberRemove)),
    ("etcdserverpb.Cluster", "MemberUpdate", "unary", Route::Unary(Method::MemberUpdate)),
    ("etcdserverpb.Cluster", "MemberList", "unary", Route::Unary(Method::MemberList)),
    ("etcdserverpb.Cluster", "MemberPromote", "unary", Route::Promote),
    ("etcdserverpb.Maintenance", "Alarm", "unary", Route::Unary(Method::Alarm)),
    ("etcdserverpb.Maintenance", "Status", "unary", Route::Unary(Method::Status)),
    ("etcdserverpb.Maintenance", "Defragment", "unary", Route::Unary(Method::Defragment)),
    ("etcdserverpb.Maintenance", "Hash", "unary", Route::Unary(Method::Hash)),
    ("etcdserverpb.Maintenance", "HashKV", "unary", Route::Unary(Method::HashKv)),
    ("etcdserverpb.Maintenance", "Snapshot", "server_stream", Route::Snapshot),
    ("etcdserverpb.Maintenance", "MoveLeader", "unary", Route::Unary(Method::MoveLeader)),
    ("etcdserverpb.Maintenance", "Downgrade", "unary", Route::Downgrade),
    ("etcdserverpb.Auth", "AuthStatus", "unary", Route::Unary(Method::Auth(AuthCall::Status))),
    ("etcdserverpb.Auth", "AuthEnable", "unary", Route::Unary(Method::Auth(AuthCall::Enable))),
    ("etcdserverpb.Auth", "AuthDisable", "unary", Route::Unary(Method::Auth(AuthCall::Disable))),
    ("etcdserverpb.Auth", "Authenticate", "unary", Route::Authenticate),
    ("etcdserverpb.Auth", "UserAdd", "unary", Route::UserAdd),
    ("etcdserverpb.Auth", "UserGet", "unary", Route::Unary(Method::Auth(AuthCall::UserGet))),
    ("etcdserverpb.Auth", "UserList", "unary", Route::Unary(Method::Auth(AuthCall::UserList))),
    ("etcdserverpb.Auth", "UserDelete", "unary", Route::Unary(Method::Auth(AuthCall::UserDelete))),
    ("etcdserverpb.Auth", "UserChangePassword", "unary", Route::ChangePassword),
    ("etcdserverpb.Auth", "UserGrantRole", "unary", Route::Unary(Method::Auth(AuthCall::UserGrantRole))),
    ("etcdserverpb.Auth", "UserRevokeRole", "unary", Route::Unary(Method::Auth(AuthCall::UserRevokeRole))),
    ("etcdserverpb.Auth", "RoleAdd", "unary", Route::Unary(Method::Auth(AuthCall::RoleAdd))),
    ("etcdserverpb.Auth", "RoleGet", "unary", Route::Unary(Method::Auth(AuthCall::RoleGet))),
    ("etcdserverpb.Auth", "RoleList", "unary", Route::Unary(Method::Auth(AuthCall::RoleList))),
    ("etcdserverpb.Auth", "RoleDelete", "unary", Route::Unary(Method::Auth(AuthCall::RoleDelete))),
    ("etcdserverpb.Auth", "RoleGrantPermission", "unary", Route::Unary(Method::Auth(AuthCall::RoleGrantPermission))),
    ("etcdserverpb.Auth", "RoleRevokePermission", "unary", Route::Unary(Method::Auth(AuthCall::RoleRevokePermission))),
    ("v3electionpb.Election", "Campaign", "unary", Route::Recipe(Recipe::Campaign)),
    ("v3electionpb.Election", "Proclaim", "unary", Route::Recipe(Recipe::Proclaim)),
    ("v3electionpb.Election", "Leader", "unary", Route::Recipe(Recipe::Leader)),
    ("v3electionpb.Election", "Observe", "server_stream", Route::Observe),
    ("v3electionpb.Election", "Resign", "unary", Route::Recipe(Recipe::Resign)),
    ("v3lockpb.Lock", "Lock", "unary", Route::Recipe(Recipe::Lock)),
    ("v3lockpb.Lock", "Unlock", "unary", Route::Recipe(Recipe::Unlock)),
    ("grpc.health.v1.Health", "Check", "unary", Route::HealthCheck),
    ("grpc.health.v1.Health", "List", "unary", Route::HealthList),
    ("grpc.health.v1.Health", "Watch", "server_stream", Route::HealthWatch),
];

/// Locks and elections. Each is made of several simpler calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipe {
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Resign,
}

/// A method's metric labels.
#[derive(Clone, Copy, Debug)]
pub struct Labels {
    pub service: &'static str,
    pub method: &'static str,
    pub kind: &'static str,
}

pub fn route_labels() -> impl ExactSizeIterator<Item = Labels> {
    ROUTES.iter().map(|(service, method, kind, _)| Labels { service, method, kind })
}
