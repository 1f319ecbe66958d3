//! Every route of every listener, with the credential that it needs.

use norn_node::{AuthCall, Method};

use super::methods::{GrpcMethod, Recipe, Route, bidi_stream, server_stream, unary};
use super::pages::{DebugPage, Extension, PeerPage, ProxyPage, StatusPage};
use super::paths::{
    ADVICE_PATH, AUTH_CHECK_PATH, CONFIRM_PATH, INIT_PATH, JOIN_PATH, QUERY_PATH, REPAIR_PATH,
    SALT_PATH, SELF_PATH,
};
use super::{HttpRoute, Needs, any, get, post};

/// etcd's gRPC methods, on the client ports and on the proxy. Calls and metrics identify a method
/// by its index.
#[rustfmt::skip]
pub(crate) const METHODS: &[GrpcMethod] = &[
    unary("etcdserverpb.KV", "Range", Needs::Permission, Route::Unary(Method::Range)),
    unary("etcdserverpb.KV", "Put", Needs::Permission, Route::Unary(Method::Put)),
    unary("etcdserverpb.KV", "Txn", Needs::Permission, Route::Unary(Method::Txn)),
    unary("etcdserverpb.KV", "DeleteRange", Needs::Permission, Route::Unary(Method::DeleteRange)),
    unary("etcdserverpb.KV", "Compact", Needs::Root, Route::Unary(Method::Compact)),
    server_stream("etcdserverpb.KV", "RangeStream", Needs::Permission, Route::RangeStream),
    bidi_stream("etcdserverpb.Watch", "Watch", Needs::Permission, Route::Watch),
    bidi_stream("etcdserverpb.Lease", "LeaseKeepAlive", Needs::Permission, Route::KeepAlive),
    unary("etcdserverpb.Lease", "LeaseGrant", Needs::User, Route::Unary(Method::LeaseGrant)),
    unary("etcdserverpb.Lease", "LeaseRevoke", Needs::Permission, Route::Unary(Method::LeaseRevoke)),
    unary("etcdserverpb.Lease", "LeaseTimeToLive", Needs::Permission, Route::TimeToLive),
    unary("etcdserverpb.Lease", "LeaseLeases", Needs::Permission, Route::Unary(Method::LeaseLeases)),
    unary("etcdserverpb.Cluster", "MemberAdd", Needs::Root, Route::Unary(Method::MemberAdd)),
    unary("etcdserverpb.Cluster", "MemberRemove", Needs::Root, Route::Unary(Method::MemberRemove)),
    unary("etcdserverpb.Cluster", "MemberUpdate", Needs::Root, Route::Unary(Method::MemberUpdate)),
    unary("etcdserverpb.Cluster", "MemberList", Needs::User, Route::Unary(Method::MemberList)),
    unary("etcdserverpb.Cluster", "MemberPromote", Needs::Root, Route::Promote),
    unary("etcdserverpb.Maintenance", "Alarm", Needs::User, Route::Unary(Method::Alarm)),
    unary("etcdserverpb.Maintenance", "Status", Needs::User, Route::Unary(Method::Status)),
    unary("etcdserverpb.Maintenance", "Defragment", Needs::Root, Route::Unary(Method::Defragment)),
    unary("etcdserverpb.Maintenance", "Hash", Needs::Root, Route::Unary(Method::Hash)),
    unary("etcdserverpb.Maintenance", "HashKV", Needs::Root, Route::Unary(Method::HashKv)),
    server_stream("etcdserverpb.Maintenance", "Snapshot", Needs::Root, Route::Snapshot),
    unary("etcdserverpb.Maintenance", "MoveLeader", Needs::Root, Route::Unary(Method::MoveLeader)),
    unary("etcdserverpb.Maintenance", "Downgrade", Needs::Root, Route::Downgrade),
    unary("etcdserverpb.Auth", "AuthStatus", Needs::Nothing, Route::Unary(Method::Auth(AuthCall::Status))),
    unary("etcdserverpb.Auth", "AuthEnable", Needs::Root, Route::AuthEnable),
    unary("etcdserverpb.Auth", "AuthDisable", Needs::Root, Route::Unary(Method::Auth(AuthCall::Disable))),
    unary("etcdserverpb.Auth", "Authenticate", Needs::Password, Route::Authenticate),
    unary("etcdserverpb.Auth", "UserAdd", Needs::Root, Route::UserAdd),
    unary("etcdserverpb.Auth", "UserGet", Needs::User, Route::Unary(Method::Auth(AuthCall::UserGet))),
    unary("etcdserverpb.Auth", "UserList", Needs::Root, Route::Unary(Method::Auth(AuthCall::UserList))),
    unary("etcdserverpb.Auth", "UserDelete", Needs::Root, Route::Unary(Method::Auth(AuthCall::UserDelete))),
    unary("etcdserverpb.Auth", "UserChangePassword", Needs::Root, Route::ChangePassword),
    unary("etcdserverpb.Auth", "UserGrantRole", Needs::Root, Route::Unary(Method::Auth(AuthCall::UserGrantRole))),
    unary("etcdserverpb.Auth", "UserRevokeRole", Needs::Root, Route::Unary(Method::Auth(AuthCall::UserRevokeRole))),
    unary("etcdserverpb.Auth", "RoleAdd", Needs::Root, Route::Unary(Method::Auth(AuthCall::RoleAdd))),
    unary("etcdserverpb.Auth", "RoleGet", Needs::User, Route::Unary(Method::Auth(AuthCall::RoleGet))),
    unary("etcdserverpb.Auth", "RoleList", Needs::Root, Route::Unary(Method::Auth(AuthCall::RoleList))),
    unary("etcdserverpb.Auth", "RoleDelete", Needs::Root, Route::Unary(Method::Auth(AuthCall::RoleDelete))),
    unary("etcdserverpb.Auth", "RoleGrantPermission", Needs::Root, Route::Unary(Method::Auth(AuthCall::RoleGrantPermission))),
    unary("etcdserverpb.Auth", "RoleRevokePermission", Needs::Root, Route::Unary(Method::Auth(AuthCall::RoleRevokePermission))),
    unary("v3electionpb.Election", "Campaign", Needs::Permission, Route::Recipe(Recipe::Campaign)),
    unary("v3electionpb.Election", "Proclaim", Needs::Permission, Route::Recipe(Recipe::Proclaim)),
    unary("v3electionpb.Election", "Leader", Needs::Permission, Route::Recipe(Recipe::Leader)),
    server_stream("v3electionpb.Election", "Observe", Needs::Permission, Route::Observe),
    unary("v3electionpb.Election", "Resign", Needs::Permission, Route::Recipe(Recipe::Resign)),
    unary("v3lockpb.Lock", "Lock", Needs::Permission, Route::Recipe(Recipe::Lock)),
    unary("v3lockpb.Lock", "Unlock", Needs::Permission, Route::Recipe(Recipe::Unlock)),
    unary("grpc.health.v1.Health", "Check", Needs::Nothing, Route::HealthCheck),
    unary("grpc.health.v1.Health", "List", Needs::Nothing, Route::HealthList),
    server_stream("grpc.health.v1.Health", "Watch", Needs::Nothing, Route::HealthWatch),
];

/// Norn's own gRPC methods, on the client ports. They label no metrics.
pub(crate) const EXTENSIONS: &[(&str, Needs, Extension)] = &[
    ("/nornpb.Maintenance/Scrub", Needs::Root, Extension::Scrub),
    ("/nornpb.Diagnostics/Top", Needs::Root, Extension::Top),
];

/// The gateway's paths below `/v3`, each with the service and the method whose needs it has.
#[rustfmt::skip]
pub(crate) const GATEWAY: &[(&str, &str, &str)] = &[
    ("/kv/range", "etcdserverpb.KV", "Range"),
    ("/kv/put", "etcdserverpb.KV", "Put"),
    ("/kv/deleterange", "etcdserverpb.KV", "DeleteRange"),
    ("/kv/txn", "etcdserverpb.KV", "Txn"),
    ("/kv/compaction", "etcdserverpb.KV", "Compact"),
    ("/watch", "etcdserverpb.Watch", "Watch"),
    ("/lease/grant", "etcdserverpb.Lease", "LeaseGrant"),
    ("/lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("/kv/lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("/lease/keepalive", "etcdserverpb.Lease", "LeaseKeepAlive"),
    ("/lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("/kv/lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("/lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("/kv/lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("/cluster/member/add", "etcdserverpb.Cluster", "MemberAdd"),
    ("/cluster/member/remove", "etcdserverpb.Cluster", "MemberRemove"),
    ("/cluster/member/update", "etcdserverpb.Cluster", "MemberUpdate"),
    ("/cluster/member/list", "etcdserverpb.Cluster", "MemberList"),
    ("/cluster/member/promote", "etcdserverpb.Cluster", "MemberPromote"),
    ("/maintenance/alarm", "etcdserverpb.Maintenance", "Alarm"),
    ("/maintenance/status", "etcdserverpb.Maintenance", "Status"),
    ("/maintenance/defragment", "etcdserverpb.Maintenance", "Defragment"),
    ("/maintenance/hash", "etcdserverpb.Maintenance", "Hash"),
    ("/maintenance/hashkv", "etcdserverpb.Maintenance", "HashKV"),
    ("/maintenance/snapshot", "etcdserverpb.Maintenance", "Snapshot"),
    ("/maintenance/transfer-leadership", "etcdserverpb.Maintenance", "MoveLeader"),
    ("/maintenance/downgrade", "etcdserverpb.Maintenance", "Downgrade"),
    ("/auth/enable", "etcdserverpb.Auth", "AuthEnable"),
    ("/auth/disable", "etcdserverpb.Auth", "AuthDisable"),
    ("/auth/status", "etcdserverpb.Auth", "AuthStatus"),
    ("/auth/authenticate", "etcdserverpb.Auth", "Authenticate"),
    ("/auth/user/add", "etcdserverpb.Auth", "UserAdd"),
    ("/auth/user/get", "etcdserverpb.Auth", "UserGet"),
    ("/auth/user/list", "etcdserverpb.Auth", "UserList"),
    ("/auth/user/delete", "etcdserverpb.Auth", "UserDelete"),
    ("/auth/user/changepw", "etcdserverpb.Auth", "UserChangePassword"),
    ("/auth/user/grant", "etcdserverpb.Auth", "UserGrantRole"),
    ("/auth/user/revoke", "etcdserverpb.Auth", "UserRevokeRole"),
    ("/auth/role/add", "etcdserverpb.Auth", "RoleAdd"),
    ("/auth/role/get", "etcdserverpb.Auth", "RoleGet"),
    ("/auth/role/list", "etcdserverpb.Auth", "RoleList"),
    ("/auth/role/delete", "etcdserverpb.Auth", "RoleDelete"),
    ("/auth/role/grant", "etcdserverpb.Auth", "RoleGrantPermission"),
    ("/auth/role/revoke", "etcdserverpb.Auth", "RoleRevokePermission"),
    ("/lock/lock", "v3lockpb.Lock", "Lock"),
    ("/lock/unlock", "v3lockpb.Lock", "Unlock"),
    ("/election/campaign", "v3electionpb.Election", "Campaign"),
    ("/election/proclaim", "v3electionpb.Election", "Proclaim"),
    ("/election/leader", "v3electionpb.Election", "Leader"),
    ("/election/observe", "v3electionpb.Election", "Observe"),
    ("/election/resign", "v3electionpb.Election", "Resign"),
];

/// The pages of the client ports and of the metrics ports.
pub(crate) const STATUS: &[HttpRoute<StatusPage>] = &[
    get("/version", Needs::Nothing, StatusPage::Version),
    get("/health", Needs::Nothing, StatusPage::Health),
    get("/livez", Needs::Nothing, StatusPage::Live),
    get("/livez/serializable_read", Needs::Nothing, StatusPage::Live),
    get("/readyz", Needs::Nothing, StatusPage::Ready),
    get("/readyz/data_corruption", Needs::Nothing, StatusPage::Ready),
    get("/readyz/serializable_read", Needs::Nothing, StatusPage::Ready),
    get("/readyz/linearizable_read", Needs::Nothing, StatusPage::Ready),
    get("/readyz/non_learner", Needs::Nothing, StatusPage::Ready),
    any("/metrics", Needs::Nothing, StatusPage::Metrics),
    any(ADVICE_PATH, Needs::Nothing, StatusPage::Advice),
    any(INIT_PATH, Needs::Password, StatusPage::Init),
];

/// The further pages of the client ports.
pub(crate) const DEBUG: &[HttpRoute<DebugPage>] = &[
    any("/debug/vars", Needs::Nothing, DebugPage::Variables),
    any("/debug/requests", Needs::Nothing, DebugPage::Requests),
    any("/debug/events", Needs::Nothing, DebugPage::Events),
    any("/debug/pprof/", Needs::Nothing, DebugPage::Index),
    any("/debug/pprof/cmdline", Needs::Nothing, DebugPage::CommandLine),
    any("/debug/pprof/symbol", Needs::Nothing, DebugPage::Symbol),
    any("/debug/pprof/trace", Needs::Nothing, DebugPage::Trace),
    any("/debug/pprof/profile", Needs::Nothing, DebugPage::CpuProfile),
    any("/debug/pprof/allocs", Needs::Nothing, DebugPage::InstantProfile),
    any("/debug/pprof/block", Needs::Nothing, DebugPage::InstantProfile),
    any("/debug/pprof/goroutine", Needs::Nothing, DebugPage::InstantProfile),
    any("/debug/pprof/heap", Needs::Nothing, DebugPage::InstantProfile),
    any("/debug/pprof/mutex", Needs::Nothing, DebugPage::InstantProfile),
    any("/debug/pprof/threadcreate", Needs::Nothing, DebugPage::InstantProfile),
];

/// The routes of the peer ports.
pub(crate) const PEER: &[HttpRoute<PeerPage>] = &[
    get("/version", Needs::Nothing, PeerPage::Version),
    get("/members", Needs::Nothing, PeerPage::Members),
    get("/raft/probing", Needs::Nothing, PeerPage::Probe),
    get("/downgrade/enabled", Needs::Nothing, PeerPage::Downgrade),
    get("/raft/stream/*", Needs::MemberOrEtcd, PeerPage::Stream),
    get("/members/hashkv", Needs::MemberOrEtcd, PeerPage::Hash),
    // Only a request for the lease's keys is checked.
    post("/leases/internal", Needs::MemberOrEtcd, PeerPage::TimeToLive),
    post("/members/promote/*", Needs::Root, PeerPage::Promote),
    post("/raft", Needs::PeerPort, PeerPage::Message),
    post("/raft/snapshot", Needs::PeerPort, PeerPage::Database),
    post("/leases", Needs::PeerPort, PeerPage::Renewal),
    // These two carry the same snapshot as `/raft/snapshot`, in another format.
    get("/norn/segments/*", Needs::PeerPort, PeerPage::SegmentsState),
    post("/norn/segments/*", Needs::PeerPort, PeerPage::Segments),
    get(REPAIR_PATH, Needs::Member, PeerPage::Repair),
    post(JOIN_PATH, Needs::Admission, PeerPage::Join),
    post(SALT_PATH, Needs::Nothing, PeerPage::Salt),
    post(QUERY_PATH, Needs::Nothing, PeerPage::Query),
    post(SELF_PATH, Needs::Nothing, PeerPage::Itself),
    post(CONFIRM_PATH, Needs::Nothing, PeerPage::Confirm),
    post(AUTH_CHECK_PATH, Needs::Nothing, PeerPage::AuthCheck),
];

/// The pages of `grpc-proxy`.
pub(crate) const PROXY: &[HttpRoute<ProxyPage>] = &[
    get("/metrics", Needs::Nothing, ProxyPage::ClusterMetrics),
    get("/health", Needs::Nothing, ProxyPage::ClusterHealth),
    get("/proxy/metrics", Needs::Nothing, ProxyPage::Metrics),
    get("/proxy/health", Needs::Nothing, ProxyPage::Health),
    get("/debug/pprof/profile", Needs::Nothing, ProxyPage::CpuProfile),
];
