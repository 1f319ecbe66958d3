//! The model of users, roles and permissions. The check is naive: a range is permitted if every
//! permission boundary within it is.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::Error;
use norn_proto::authpb::{Permission, permission};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as TxnOp;

use super::validation::require;
use crate::event_log::watch_history::range_contains;
use crate::workload::rpc::Request;

pub(crate) const ROOT: &str = "root";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A permission that a request needs: access to a key or a range, in the request's encoding.
pub(crate) type RequiredPermission = (Access, Bytes, Bytes);

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AuthModel {
    pub is_enabled: bool,
    /// The auth revision. Every change increments it.
    pub revision: u64,
    /// Roles by user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl Default for AuthModel {
    fn default() -> AuthModel {
        AuthModel { is_enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl AuthModel {
    pub(crate) fn is_root(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|roles| roles.contains(ROOT))
    }

    /// Fails if authentication is enabled and the user lacks the root role.
    pub(crate) fn check_root(&self, name: &str) -> Result<(), Error> {
        match name {
            _ if !self.is_enabled || self.is_root(name) => Ok(()),
            "" => Err(Error::UserEmpty),
            _ if self.users.contains_key(name) => Err(Error::PermissionDenied),
            _ => Err(Error::UserNotFound),
        }
    }

    /// Whether a user has a permission now, regardless of when the request was made.
    pub(crate) fn is_permitted(&self, name: &str, (access, key, end): &RequiredPermission) -> bool {
        if !self.is_enabled || self.is_root(name) {
            return true;
        }
        let Some(roles) = self.users.get(name) else { return false };

        let kind = match access {
            Access::Read => permission::Type::Read,
            Access::Write => permission::Type::Write,
        };
        let granted: Vec<&Permission> = roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .filter(|permission| {
                [kind, permission::Type::Readwrite].map(i32::from).contains(&permission.perm_type)
            })
            .collect();

        // Between two adjacent boundaries, the same permissions apply to all keys. So it is enough
        // to test the range's first key and each boundary within the range.
        let boundaries = granted.iter().flat_map(|permission| {
            let next_key = [&permission.key[..], &[0]].concat().into();
            [permission.key.clone(), permission.range_end.clone(), next_key]
        });
        let mut probes =
            boundaries.chain([key.clone()]).filter(|probe| range_contains(key, end, probe));
        let is_granted = |probe: &Bytes| {
            granted
                .iter()
                .any(|permission| range_contains(&permission.key, &permission.range_end, probe))
        };
        let are_all_granted = probes.all(|probe| is_granted(&probe));

        // An unbounded range also covers the keys after the last boundary, so it needs an unbounded
        // permission.
        let is_unbounded = |end: &Bytes| end[..] == [0];
        are_all_granted
            && (!is_unbounded(end)
                || granted.iter().any(|permission| is_unbounded(&permission.range_end)))
    }

    /// Applies a request of root. Returns false if the request only reads.
    pub(super) fn change(&mut self, request: &Request) -> Result<bool, Error> {
        let protect_root =
            |name: &str| require(!self.is_enabled || name != ROOT, Error::InvalidAuthMgmt);
        let mut increments_revision = true;

        match request {
            Request::AuthEnable(_) => {
                require(self.users.contains_key(ROOT), Error::RootUserNotExist)?;
                require(self.is_root(ROOT), Error::RootRoleNotExist)?;
                self.is_enabled = true;
                increments_revision = false;
            }
            Request::AuthDisable(_) => increments_revision = std::mem::take(&mut self.is_enabled),
            Request::UserAdd(request) => {
                require(!request.name.is_empty(), Error::UserEmpty)?;
                require(!self.users.contains_key(&request.name), Error::UserAlreadyExist)?;
                self.users.insert(request.name.clone(), BTreeSet::new());
            }
            Request::UserDelete(request) => {
                protect_root(&request.name)?;
                require(self.users.remove(&request.name).is_some(), Error::UserNotFound)?;
            }
            Request::UserChangePassword(request) => {
                require(self.users.contains_key(&request.name), Error::UserNotFound)?;
            }
            Request::UserGrantRole(request) => {
                let roles = self.users.get_mut(&request.user).ok_or(Error::UserNotFound)?;
                let has_role = request.role == ROOT || self.roles.contains_key(&request.role);
                require(has_role, Error::RoleNotFound)?;

                increments_revision = roles.insert(request.role.clone());
            }
            Request::UserRevokeRole(request) => {
                // Only the root role of the root user is protected.
                protect_root(if request.name == ROOT { &request.role } else { "" })?;

                let roles = self.users.get_mut(&request.name).ok_or(Error::UserNotFound)?;
                require(roles.remove(&request.role), Error::RoleNotGranted)?;
            }
            Request::RoleAdd(request) => {
                require(!request.name.is_empty(), Error::RoleEmpty)?;
                require(!self.roles.contains_key(&request.name), Error::RoleAlreadyExist)?;
                self.roles.insert(request.name.clone(), Vec::new());
            }
            Request::RoleDelete(request) => {
                protect_root(&request.role)?;
                require(self.roles.remove(&request.role).is_some(), Error::RoleNotFound)?;

                for roles in self.users.values_mut() {
                    roles.remove(&request.role);
                }
            }
            Request::RoleGrantPermission(request) => {
                let new = request.perm.as_ref().ok_or(Error::PermissionNotGiven)?;

                // An empty end means a single key, and a zero byte means no upper bound.
                let is_range = matches!(new.range_end[..], [] | [0]) || new.key < new.range_end;
                require(is_range && !new.key.is_empty(), Error::InvalidAuthMgmt)?;

                let permissions = self.roles.get_mut(&request.name).ok_or(Error::RoleNotFound)?;
                grant(permissions, new);
            }
            Request::RoleRevokePermission(request) => {
                let permissions = self.roles.get_mut(&request.role).ok_or(Error::RoleNotFound)?;
                let is_revoked = |granted: &mut Permission| {
                    (&granted.key, &granted.range_end) == (&request.key, &request.range_end)
                };

                let revoked_count = permissions.extract_if(.., is_revoked).count();
                require(revoked_count > 0, Error::PermissionNotGranted)?;
            }
            _ => return Ok(false),
        }

        self.revision += u64::from(increments_revision);
        Ok(true)
    }
}

/// Grants `new`. If the first permission with the same key also has the same range end, its type is
/// updated. Otherwise `new` is added, even if a later permission matches: etcd checks only the
/// first.
fn grant(permissions: &mut Vec<Permission>, new: &Permission) {
    match permissions.iter_mut().find(|old| old.key == new.key) {
        Some(first) if first.range_end == new.range_end => first.perm_type = new.perm_type,
        // The order among equal keys is that of Go's unstable sort, and has no simpler description.
        // The differential tests compare it with etcd's.
        _ => norn_node::insert_permission(permissions, new.clone()),
    }
}

fn needed_to_write(key: &Bytes) -> RequiredPermission {
    (Access::Write, key.clone(), Bytes::new())
}

pub(crate) fn needed_for_range(request: &pb::RangeRequest) -> RequiredPermission {
    (Access::Read, request.key.clone(), request.range_end.clone())
}

/// Permissions for a put. `attached`: the keys of its lease. The user must be able to write them
/// all, because revoking the lease deletes them.
pub(crate) fn needed_for_put(
    request: &pb::PutRequest,
    attached: &BTreeSet<Bytes>,
) -> Vec<RequiredPermission> {
    let mut needs = vec![needed_to_write(&request.key)];
    if request.prev_kv {
        needs.push((Access::Read, request.key.clone(), Bytes::new()));
    }
    needs.extend(attached.iter().map(needed_to_write));
    needs
}

pub(crate) fn needed_for_delete(request: &pb::DeleteRangeRequest) -> Vec<RequiredPermission> {
    let mut needs = vec![(Access::Write, request.key.clone(), request.range_end.clone())];
    if request.prev_kv {
        needs.push((Access::Read, request.key.clone(), request.range_end.clone()));
    }
    needs
}

/// Permissions for everything in a transaction, in both of its branches.
pub(crate) fn needed_for_txn(
    request: &pb::TxnRequest,
    leases: &BTreeMap<i64, BTreeSet<Bytes>>,
) -> Vec<RequiredPermission> {
    let compared = request
        .compare
        .iter()
        .map(|compare| (Access::Read, compare.key.clone(), compare.range_end.clone()));

    let ops = request.success.iter().chain(&request.failure).flat_map(|op| match &op.request {
        Some(TxnOp::RequestRange(request)) => vec![needed_for_range(request)],
        Some(TxnOp::RequestPut(request)) => {
            needed_for_put(request, leases.get(&request.lease).unwrap_or(&BTreeSet::new()))
        }
        Some(TxnOp::RequestDeleteRange(request)) => needed_for_delete(request),
        Some(TxnOp::RequestTxn(request)) => needed_for_txn(request, leases),
        None => vec![],
    });

    compared.chain(ops).collect()
}
