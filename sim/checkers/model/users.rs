//! The model of users, roles and permissions. The check is naive: a range is permitted if every
//! permission boundary within it is.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::{AuthRequest, Error};
use norn_proto::authpb::{Permission, permission};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as TxnOp;

use super::validation::require;
use crate::event_log::watch_history::range_contains;
use crate::workload::rpc::Request;

pub(crate) const ROOT: &str = "root";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// A permission that a request needs: access to a key or a range, in the request's encoding.
pub type RequiredPermission = (Access, Bytes, Bytes);

#[derive(Clone, Debug, PartialEq)]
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
        let users = BTreeMap::new();
        let roles = BTreeMap::new();
        AuthModel { is_enabled: false, revision: 1, users, roles }
    }
}

impl AuthModel {
    pub(crate) fn is_root(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|roles| roles.contains(ROOT))
    }

    pub(crate) fn check_root(&self, name: &str) -> Result<(), Error> {
        match name {
            _ if !self.is_enabled || self.is_root(name) => Ok(()),
            "" => Err(Error::UserEmpty),
            _ if self.users.contains_key(name) => Err(Error::PermissionDenied),
            _ => Err(Error::UserNotFound),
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
        let before = self.clone();
        let request = super::client_request(request.clone());
        self.check_root(name).and_then(|()| self.change(&request)).is_ok() && *self != before
    }

    /// Applies a request of root. False if it is one that only reads.
    pub(super) fn change(&mut self, request: &Request) -> Result<bool, Error> {
        let spares_root =
            |name: &str| require(!self.is_enabled || name != ROOT, Error::InvalidAuthMgmt);
        let mut counts = true;
        match request {
            Request::AuthEnable(_) => {
                require(self.users.contains_key(ROOT), Error::RootUserNotExist)?;
                require(self.is_root(ROOT), Error::RootRoleNotExist)?;
                self.is_enabled = true;
                counts = false;
            }
            Request::AuthDisable(_) => counts = std::mem::take(&mut self.is_enabled),
            Request::UserAdd(r) => {
                require(!r.name.is_empty(), Error::UserEmpty)?;
                require(!self.users.contains_key(&r.name), Error::UserAlreadyExist)?;
                self.users.insert(r.name.clone(), BTreeSet::new());
            }
            Request::UserDelete(r) => {
                spares_root(&r.name)?;
                require(self.users.remove(&r.name).is_some(), Error::UserNotFound)?;
            }
            Request::UserChangePassword(r) => {
                require(self.users.contains_key(&r.name), Error::UserNotFound)?;
            }
            Request::UserGrantRole(r) => {
                let roles = self.users.get_mut(&r.user).ok_or(Error::UserNotFound)?;
                require(r.role == ROOT || self.roles.contains_key(&r.role), Error::RoleNotFound)?;
                counts = roles.insert(r.role.clone());
            }
            Request::UserRevokeRole(r) => {
                spares_root(if r.name == ROOT { &r.role } else { "" })?;
                let roles = self.users.get_mut(&r.name).ok_or(Error::UserNotFound)?;
                require(roles.remove(&r.role), Error::RoleNotGranted)?;
            }
            Request::RoleAdd(r) => {
                require(!r.name.is_empty(), Error::RoleEmpty)?;
                require(!self.roles.contains_key(&r.name), Error::RoleAlreadyExist)?;
                self.roles.insert(r.name.clone(), Vec::new());
            }
            Request::RoleDelete(r) => {
                spares_root(&r.role)?;
                require(self.roles.remove(&r.role).is_some(), Error::RoleNotFound)?;
                self.users.values_mut().for_each(|roles| roles.retain(|role| *role != r.role));
            }
            Request::RoleGrantPermission(r) => {
                let new = r.perm.as_ref().ok_or(Error::PermissionNotGiven)?;
                let is_range = matches!(new.range_end[..], [] | [0]) || new.key < new.range_end;
                require(is_range && !new.key.is_empty(), Error::InvalidAuthMgmt)?;
                grant(self.roles.get_mut(&r.name).ok_or(Error::RoleNotFound)?, new);
            }
            Request::RoleRevokePermission(r) => {
                let all = self.roles.get_mut(&r.role).ok_or(Error::RoleNotFound)?;
                let is_meant =
                    |p: &mut Permission| (&p.key, &p.range_end) == (&r.key, &r.range_end);
                require(all.extract_if(.., is_meant).count() > 0, Error::PermissionNotGranted)?;
            }
            _ => return Ok(false),
        }
        self.revision += u64::from(counts);
        Ok(true)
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
        Some(TxnOp::RequestRange(r)) => vec![needed_for_range(r)],
        Some(TxnOp::RequestPut(r)) => {
            needed_for_put(r, leases.get(&r.lease).unwrap_or(&BTreeSet::new()))
        }
        Some(TxnOp::RequestDeleteRange(r)) => needed_for_delete(r),
        Some(TxnOp::RequestTxn(r)) => needed_for_txn(r, leases),
        None => vec![],
    });
    compared.chain(ops).collect()
}
