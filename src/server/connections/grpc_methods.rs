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

#[derive(Clone, Copy)]
pub(crate) struct GrpcMethod {
    pub(crate) service: &'static str,
    pub(crate) name: &'static str,
    /// The value of the metric label `grpc_type`.
    kind: &'static str,
    pub(crate) route: Route,
}

impl GrpcMethod {
    pub(crate) fn is_unary(&self) -> bool {
        self.kind == "unary"
    }

    pub(crate) fn path(&self) -> String {
        format!("/{}/{}", self.service, self.name)
    }
}

const fn unary(service: &'static str, name: &'static str, route: Route) -> GrpcMethod {
    GrpcMethod { service, name, kind: "unary", route }
}

const fn server_stream(service: &'static str, name: &'static str, route: Route) -> GrpcMethod {
    GrpcMethod { service, name, kind: "server_stream", route }
}

const fn bidi_stream(service: &'static str, name: &'static str, route: Route) -> GrpcMethod {
    GrpcMethod { service, name, kind: "bidi_stream", route }
}

/// Service, method, kind and route.
pub type RouteEntry = (&'static str, &'static str, &'static str, Route);

/// All methods. Calls and metrics identify a method by its index in this table.
pub const ROUTES: &[RouteEntry] = &{
    let mut routes = [("", "", "", Route::Watch); METHODS.len()];
    let mut at = 0;
    while at < routes.len() {
        let GrpcMethod { service, name, kind, route } = METHODS[at];
        routes[at] = (service, name, kind, route);
        at += 1;
    }
    routes
};

#[rustfmt::skip]
pub(crate) const METHODS: &[GrpcMethod] = &[
    unary("etcdserverpb.KV", "Range", Route::Unary(Method::Range)),
    unary("etcdserverpb.KV", "Put", Route::Unary(Method::Put)),
    unary("etcdserverpb.KV", "Txn", Route::Unary(Method::Txn)),
    unary("etcdserverpb.KV", "DeleteRange", Route::Unary(Method::DeleteRange)),
    unary("etcdserverpb.KV", "Compact", Route::Unary(Method::Compact)),
    server_stream("etcdserverpb.KV", "RangeStream", Route::RangeStream),
    bidi_stream("etcdserverpb.Watch", "Watch", Route::Watch),
    bidi_stream("etcdserverpb.Lease", "LeaseKeepAlive", Route::KeepAlive),
    unary("etcdserverpb.Lease", "LeaseGrant", Route::Unary(Method::LeaseGrant)),
    unary("etcdserverpb.Lease", "LeaseRevoke", Route::Unary(Method::LeaseRevoke)),
    unary("etcdserverpb.Lease", "LeaseTimeToLive", Route::TimeToLive),
    unary("etcdserverpb.Lease", "LeaseLeases", Route::Unary(Method::LeaseLeases)),
    unary("etcdserverpb.Cluster", "MemberAdd", Route::Unary(Method::MemberAdd)),
    unary("etcdserverpb.Cluster", "MemberRemove", Route::Unary(Method::MemberRemove)),
    unary("etcdserverpb.Cluster", "MemberUpdate", Route::Unary(Method::MemberUpdate)),
    unary("etcdserverpb.Cluster", "MemberList", Route::Unary(Method::MemberList)),
    unary("etcdserverpb.Cluster", "MemberPromote", Route::Promote),
    unary("etcdserverpb.Maintenance", "Alarm", Route::Unary(Method::Alarm)),
    unary("etcdserverpb.Maintenance", "Status", Route::Unary(Method::Status)),
    unary("etcdserverpb.Maintenance", "Defragment", Route::Unary(Method::Defragment)),
    unary("etcdserverpb.Maintenance", "Hash", Route::Unary(Method::Hash)),
    unary("etcdserverpb.Maintenance", "HashKV", Route::Unary(Method::HashKv)),
    server_stream("etcdserverpb.Maintenance", "Snapshot", Route::Snapshot),
    unary("etcdserverpb.Maintenance", "MoveLeader", Route::Unary(Method::MoveLeader)),
    unary("etcdserverpb.Maintenance", "Downgrade", Route::Downgrade),
    unary("etcdserverpb.Auth", "AuthStatus", Route::Unary(Method::Auth(AuthCall::Status))),
    unary("etcdserverpb.Auth", "AuthEnable", Route::Unary(Method::Auth(AuthCall::Enable))),
    unary("etcdserverpb.Auth", "AuthDisable", Route::Unary(Method::Auth(AuthCall::Disable))),
    unary("etcdserverpb.Auth", "Authenticate", Route::Authenticate),
    unary("etcdserverpb.Auth", "UserAdd", Route::UserAdd),
    unary("etcdserverpb.Auth", "UserGet", Route::Unary(Method::Auth(AuthCall::UserGet))),
    unary("etcdserverpb.Auth", "UserList", Route::Unary(Method::Auth(AuthCall::UserList))),
    unary("etcdserverpb.Auth", "UserDelete", Route::Unary(Method::Auth(AuthCall::UserDelete))),
    unary("etcdserverpb.Auth", "UserChangePassword", Route::ChangePassword),
    unary("etcdserverpb.Auth", "UserGrantRole", Route::Unary(Method::Auth(AuthCall::UserGrantRole))),
    unary("etcdserverpb.Auth", "UserRevokeRole", Route::Unary(Method::Auth(AuthCall::UserRevokeRole))),
    unary("etcdserverpb.Auth", "RoleAdd", Route::Unary(Method::Auth(AuthCall::RoleAdd))),
    unary("etcdserverpb.Auth", "RoleGet", Route::Unary(Method::Auth(AuthCall::RoleGet))),
    unary("etcdserverpb.Auth", "RoleList", Route::Unary(Method::Auth(AuthCall::RoleList))),
    unary("etcdserverpb.Auth", "RoleDelete", Route::Unary(Method::Auth(AuthCall::RoleDelete))),
    unary("etcdserverpb.Auth", "RoleGrantPermission", Route::Unary(Method::Auth(AuthCall::RoleGrantPermission))),
    unary("etcdserverpb.Auth", "RoleRevokePermission", Route::Unary(Method::Auth(AuthCall::RoleRevokePermission))),
    unary("v3electionpb.Election", "Campaign", Route::Recipe(Recipe::Campaign)),
    unary("v3electionpb.Election", "Proclaim", Route::Recipe(Recipe::Proclaim)),
    unary("v3electionpb.Election", "Leader", Route::Recipe(Recipe::Leader)),
    server_stream("v3electionpb.Election", "Observe", Route::Observe),
    unary("v3electionpb.Election", "Resign", Route::Recipe(Recipe::Resign)),
    unary("v3lockpb.Lock", "Lock", Route::Recipe(Recipe::Lock)),
    unary("v3lockpb.Lock", "Unlock", Route::Recipe(Recipe::Unlock)),
    unary("grpc.health.v1.Health", "Check", Route::HealthCheck),
    unary("grpc.health.v1.Health", "List", Route::HealthList),
    server_stream("grpc.health.v1.Health", "Watch", Route::HealthWatch),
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
    METHODS.iter().map(|&GrpcMethod { service, name, kind, .. }| Labels {
        service,
        method: name,
        kind,
    })
}
