//! The names of etcd's RPCs, written independently of the server's tables.

use norn_node::{AuthCall, Method};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rpc {
    pub(super) package: &'static str,
    pub(super) service: &'static str,
    pub(super) method: &'static str,
    /// Its path in the JSON gateway, after `/v3/`.
    pub(super) path: &'static str,
    /// The model knows its responses by this name.
    pub(super) modelled_as: Option<Method>,
}

impl Rpc {
    pub(crate) const WATCH: Rpc = Rpc::etcd("Watch", "Watch", "watch");
    /// The gateway does not have these three.
    pub(crate) const RANGE_STREAM: Rpc = Rpc::etcd("KV", "RangeStream", "");
    pub(crate) const SCRUB: Rpc =
        Rpc { package: "nornpb", ..Rpc::etcd("Maintenance", "Scrub", "") };
    pub(crate) const TOP: Rpc = Rpc { package: "nornpb", ..Rpc::etcd("Diagnostics", "Top", "") };
    pub(crate) const LOCK: Rpc = Rpc::lock("Lock", "lock/lock");
    pub(crate) const UNLOCK: Rpc = Rpc::lock("Unlock", "lock/unlock");
    pub(crate) const CAMPAIGN: Rpc = Rpc::election("Campaign", "election/campaign");
    pub(crate) const PROCLAIM: Rpc = Rpc::election("Proclaim", "election/proclaim");
    pub(crate) const LEADER: Rpc = Rpc::election("Leader", "election/leader");
    pub(crate) const OBSERVE: Rpc = Rpc::election("Observe", "election/observe");
    pub(crate) const RESIGN: Rpc = Rpc::election("Resign", "election/resign");

    const fn etcd(service: &'static str, method: &'static str, path: &'static str) -> Rpc {
        Rpc { package: "etcdserverpb", service, method, path, modelled_as: None }
    }

    const fn lock(method: &'static str, path: &'static str) -> Rpc {
        Rpc { package: "v3lockpb", service: "Lock", method, path, modelled_as: None }
    }

    const fn election(method: &'static str, path: &'static str) -> Rpc {
        Rpc { package: "v3electionpb", service: "Election", method, path, modelled_as: None }
    }

    /// # Panics
    /// The method is internal to the node.
    pub(crate) fn of(method: Method) -> Rpc {
        let rpc = match method {
            Method::Range => Rpc::etcd("KV", "Range", "kv/range"),
            Method::Put => Rpc::etcd("KV", "Put", "kv/put"),
            Method::DeleteRange => Rpc::etcd("KV", "DeleteRange", "kv/deleterange"),
            Method::Txn => Rpc::etcd("KV", "Txn", "kv/txn"),
            Method::Compact => Rpc::etcd("KV", "Compact", "kv/compaction"),
            Method::LeaseGrant => Rpc::etcd("Lease", "LeaseGrant", "lease/grant"),
            Method::LeaseRevoke => Rpc::etcd("Lease", "LeaseRevoke", "lease/revoke"),
            Method::LeaseKeepAlive => Rpc::etcd("Lease", "LeaseKeepAlive", "lease/keepalive"),
            Method::LeaseTimeToLive => Rpc::etcd("Lease", "LeaseTimeToLive", "lease/timetolive"),
            Method::LeaseLeases => Rpc::etcd("Lease", "LeaseLeases", "lease/leases"),
            Method::MemberAdd => Rpc::etcd("Cluster", "MemberAdd", "cluster/member/add"),
            Method::MemberRemove => Rpc::etcd("Cluster", "MemberRemove", "cluster/member/remove"),
            Method::MemberUpdate => Rpc::etcd("Cluster", "MemberUpdate", "cluster/member/update"),
            Method::MemberList => Rpc::etcd("Cluster", "MemberList", "cluster/member/list"),
            Method::MemberPromote => {
                Rpc::etcd("Cluster", "MemberPromote", "cluster/member/promote")
            }
            Method::Alarm => Rpc::etcd("Maintenance", "Alarm", "maintenance/alarm"),
            Method::Status => Rpc::etcd("Maintenance", "Status", "maintenance/status"),
            Method::Defragment => Rpc::etcd("Maintenance", "Defragment", "maintenance/defragment"),
            Method::Hash => Rpc::etcd("Maintenance", "Hash", "maintenance/hash"),
            Method::HashKv => Rpc::etcd("Maintenance", "HashKV", "maintenance/hashkv"),
            Method::Export => Rpc::etcd("Maintenance", "Snapshot", "maintenance/snapshot"),
            Method::MoveLeader => {
                Rpc::etcd("Maintenance", "MoveLeader", "maintenance/transfer-leadership")
            }
            Method::Downgrade => Rpc::etcd("Maintenance", "Downgrade", "maintenance/downgrade"),
            Method::Auth(AuthCall::Authenticate) => {
                Rpc::etcd("Auth", "Authenticate", "auth/authenticate")
            }
            Method::Auth(AuthCall::Enable) => Rpc::etcd("Auth", "AuthEnable", "auth/enable"),
            Method::Auth(AuthCall::Disable) => Rpc::etcd("Auth", "AuthDisable", "auth/disable"),
            Method::Auth(AuthCall::Status) => Rpc::etcd("Auth", "AuthStatus", "auth/status"),
            Method::Auth(AuthCall::UserAdd) => Rpc::etcd("Auth", "UserAdd", "auth/user/add"),
            Method::Auth(AuthCall::UserGet) => Rpc::etcd("Auth", "UserGet", "auth/user/get"),
            Method::Auth(AuthCall::UserList) => Rpc::etcd("Auth", "UserList", "auth/user/list"),
            Method::Auth(AuthCall::UserDelete) => {
                Rpc::etcd("Auth", "UserDelete", "auth/user/delete")
            }
            Method::Auth(AuthCall::UserChangePassword) => {
                Rpc::etcd("Auth", "UserChangePassword", "auth/user/changepw")
            }
            Method::Auth(AuthCall::UserGrantRole) => {
                Rpc::etcd("Auth", "UserGrantRole", "auth/user/grant")
            }
            Method::Auth(AuthCall::UserRevokeRole) => {
                Rpc::etcd("Auth", "UserRevokeRole", "auth/user/revoke")
            }
            Method::Auth(AuthCall::RoleAdd) => Rpc::etcd("Auth", "RoleAdd", "auth/role/add"),
            Method::Auth(AuthCall::RoleGet) => Rpc::etcd("Auth", "RoleGet", "auth/role/get"),
            Method::Auth(AuthCall::RoleList) => Rpc::etcd("Auth", "RoleList", "auth/role/list"),
            Method::Auth(AuthCall::RoleDelete) => {
                Rpc::etcd("Auth", "RoleDelete", "auth/role/delete")
            }
            Method::Auth(AuthCall::RoleGrantPermission) => {
                Rpc::etcd("Auth", "RoleGrantPermission", "auth/role/grant")
            }
            Method::Auth(AuthCall::RoleRevokePermission) => {
                Rpc::etcd("Auth", "RoleRevokePermission", "auth/role/revoke")
            }
            other => panic!("no client sends {other:?}"),
        };
        Rpc { modelled_as: Some(method), ..rpc }
    }
}
