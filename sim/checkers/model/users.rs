//! The model of users, roles and permissions. The check is naive: a range is permitted if every
//! permission boundary within it is.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::{AuthCall, AuthRequest, Method};
use norn_proto::authpb::{Permission, permission};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;
use prost::Message as _;

use super::view::range_contains;

const ROOT: &str = "root";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// A permission that a request needs: access to a key or a range, in the request's encoding.
pub type RequiredPermission = (Access, Bytes, Bytes);

#[derive(Clone, Debug)]
pub struct AuthModel {
    pub is_enabled: bool,
    /// The auth revision. Every change increments it.
    pub revision: u64,
    /// Roles by user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl Default for AuthModel {
    fn default() -> AuthModel {
        let (users, roles) = (BTreeMap::new(), BTreeMap::new());
        AuthModel { is_enabled: false, revision: 1, users, roles }
    }
}

impl AuthModel {
    fn is_root(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|roles| roles.contains(ROOT))
    }

    /// Whether a user may call a method. `None`: that depends on keys.
    pub(crate) fn may_call(&self, name: &str, method: Method, body: &Bytes) -> Option<bool> {
        if !self.is_enabled || self.is_root(name) {
            return Some(true);
        }
        let is_user = !name.is_empty();
        match method {
            Method::Range
            | Method::Put
            | Method::DeleteRange
            | Method::Txn
            | Method::Auth(AuthCall::Status) => None,
            Method::LeaseRevoke
            | Method::LeaseKeepAlive
            | Method::LeaseTimeToLive
            | Method::LeaseLeases => (!is_user).then_some(false),
            Method::LeaseGrant | Method::MemberList | Method::Status => Some(is_user),
            // Only listing alarms has an empty request.
            Method::Alarm => Some(is_user && body.is_empty()),
            Method::Auth(AuthCall::UserGet) => {
                Some(pb::AuthUserGetRequest::decode(body.clone()).ok()?.name == name)
            }
            Method::Auth(AuthCall::RoleGet) => {
                let role = pb::AuthRoleGetRequest::decode(body.clone()).ok()?.role;
                Some(self.users.get(name).is_some_and(|roles| roles.contains(&role)))
            }
            _ => Some(false),
        }
    }

    /// Whether a user has a permission now, regardless of when the request was made.
    pub fn is_permitted(&self, name: &str, (access, key, end): &RequiredPermission) -> bool {
        if !self.is_enabled || self.is_root(name) {
            return true;
        }
        let Some(roles) = self.users.get(name) else { return false };
        let kind = match access {
            Access::Read => permission::Type::Read,
            Access::Write => permission::Type::Write,
        };
        let given: Vec<&Permission> = roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .filter(|p| [kind, permission::Type::Readwrite].contains(&p.perm_type()))
            .collect();
        // Between two adjacent boundaries, the same permissions apply to all keys.
        let borders = given.iter().flat_map(|p| {
            let behind = [&p.key[..], &[0]].concat().into();
            [p.key.clone(), p.range_end.clone(), behind]
        });
        let mut places =
            borders.chain([key.clone()]).filter(|place| range_contains(key, end, place));
        let is_given =
            |place: &Bytes| given.iter().any(|p| range_contains(&p.key, &p.range_end, place));
        let all_given = places.all(|place| is_given(&place));
        // An unbounded range also covers the keys after the last boundary.
        let is_endless = |end: &Bytes| end[..] == [0];
        all_given && (!is_endless(end) || given.iter().any(|p| is_endless(&p.range_end)))
    }

    /// Whether a user's log entry may be applied. A request authenticated before the last auth
    /// change is rejected, and its client must retry.
    pub fn may_apply(&self, name: &str, revision: u64, needs: &[RequiredPermission]) -> bool {
        let is_late = revision == 0 || revision < self.revision;
        !self.is_enabled || needs.iter().all(|need| !is_late && self.is_permitted(name, need))
    }

    /// Whether a user may revoke a lease with these keys. The server revokes leases, too, as root,
    /// at any time.
    pub fn may_revoke(&self, name: &str, revision: u64, keys: &BTreeSet<Bytes>) -> bool {
        let needs: Vec<RequiredPermission> = keys.iter().map(needed_to_write).collect();
        self.is_root(name) || self.may_apply(name, revision, &needs)
    }

    /// Applies a request. True if it has changed something.
    pub fn apply(&mut self, name: &str, request: &AuthRequest) -> bool {
        if self.is_enabled && !self.is_root(name) {
            return false;
        }
        let is_changed = match request {
            AuthRequest::Enable(_) => {
                let was_enabled = self.is_enabled;
                self.is_enabled |= self.is_root(ROOT);
                // Enabling authentication does not raise the revision.
                return self.is_enabled != was_enabled;
            }
            AuthRequest::Disable(_) => std::mem::take(&mut self.is_enabled),
            AuthRequest::UserAdd(pb::AuthUserAddRequest { name, .. })
            | AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name })
                if name.is_empty() =>
            {
                false
            }
            AuthRequest::UserAdd(r) => {
                let is_new = !self.users.contains_key(&r.name);
                self.users.entry(r.name.clone()).or_default();
                is_new
            }
            AuthRequest::UserDelete(r) => {
                !(self.is_enabled && r.name == ROOT) && self.users.remove(&r.name).is_some()
            }
            AuthRequest::UserGrantRole(r) => {
                let is_there = r.role == ROOT || self.roles.contains_key(&r.role);
                let roles = self.users.get_mut(&r.user).filter(|_| is_there);
                roles.is_some_and(|roles| roles.insert(r.role.clone()))
            }
            AuthRequest::UserRevokeRole(r) => {
                let is_last = self.is_enabled && r.name == ROOT && r.role == ROOT;
                let roles = self.users.get_mut(&r.name).filter(|_| !is_last);
                roles.is_some_and(|roles| roles.remove(&r.role))
            }
            AuthRequest::RoleAdd(r) => {
                let is_new = !self.roles.contains_key(&r.name);
                self.roles.entry(r.name.clone()).or_default();
                is_new
            }
            AuthRequest::RoleGrantPermission(r) => match (self.roles.get_mut(&r.name), &r.perm) {
                (Some(all), Some(new)) => {
                    grant(all, new);
                    true
                }
                _ => false,
            },
            AuthRequest::RoleRevokePermission(r) => {
                self.roles.get_mut(&r.role).is_some_and(|all| {
                    let before = all.len();
                    all.retain(|p| (&p.key, &p.range_end) != (&r.key, &r.range_end));
                    all.len() < before
                })
            }
            // Setting the same password again counts as a change, because the hash differs.
            AuthRequest::UserChangePassword(r) => self.users.contains_key(&r.name),
            // Requests that only read.
            AuthRequest::Authenticate(_)
            | AuthRequest::Status(_)
            | AuthRequest::UserGet(_)
            | AuthRequest::UserList(_)
            | AuthRequest::RoleGet(_)
            | AuthRequest::RoleList(_) => false,
            AuthRequest::RoleDelete(r) => {
                let was_there = self.roles.remove(&r.role).is_some();
                for roles in self.users.values_mut() {
                    roles.remove(&r.role);
                }
                was_there
            }
        };
        self.revision += u64::from(is_changed);
        is_changed
    }
}

/// Adds a permission, or updates the first one with the same key: etcd checks only that one.
fn grant(all: &mut Vec<Permission>, new: &Permission) {
    match all.iter_mut().find(|old| old.key == new.key) {
        Some(first) if first.range_end == new.range_end => first.perm_type = new.perm_type,
        _ => {
            all.push(new.clone());
            all.sort_by(|a, b| a.key.cmp(&b.key));
        }
    }
}

fn needed_to_write(key: &Bytes) -> RequiredPermission {
    (Access::Write, key.clone(), Bytes::new())
}

pub fn needed_for_range(r: &pb::RangeRequest) -> RequiredPermission {
    (Access::Read, r.key.clone(), r.range_end.clone())
}

/// Permissions for a put. `attached`: the keys of its lease. The user must be able to write them
/// all, because revoking the lease deletes them.
pub fn needed_for_put(r: &pb::PutRequest, attached: &BTreeSet<Bytes>) -> Vec<RequiredPermission> {
    let read = r.prev_kv.then(|| (Access::Read, r.key.clone(), Bytes::new()));
    [needed_to_write(&r.key)]
        .into_iter()
        .chain(read)
        .chain(attached.iter().map(needed_to_write))
        .collect()
}

pub fn needed_for_delete(r: &pb::DeleteRangeRequest) -> Vec<RequiredPermission> {
    let of = |access| (access, r.key.clone(), r.range_end.clone());
    [of(Access::Write)].into_iter().chain(r.prev_kv.then(|| of(Access::Read))).collect()
}

/// Permissions for everything in a transaction, in both of its branches.
pub fn needed_for_txn(
    r: &pb::TxnRequest,
    leases: &BTreeMap<i64, BTreeSet<Bytes>>,
) -> Vec<RequiredPermission> {
    let compared = r.compare.iter().map(|c| (Access::Read, c.key.clone(), c.range_end.clone()));
    let ops = r.success.iter().chain(&r.failure).flat_map(|op| match &op.request {
        Some(Request::RequestRange(r)) => vec![needed_for_range(r)],
        Some(Request::RequestPut(r)) => {
            needed_for_put(r, leases.get(&r.lease).unwrap_or(&BTreeSet::new()))
        }
        Some(Request::RequestDeleteRange(r)) => needed_for_delete(r),
        Some(Request::RequestTxn(r)) => needed_for_txn(r, leases),
        None => vec![],
    });
    compared.chain(ops).collect()
}
