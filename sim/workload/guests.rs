//! Auth workload. Guests are users with few permissions that try every kind of request. The
//! steward, an administrator, grants and revokes their permissions.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_node::AuthCall;
use norn_proto::authpb::{Permission, UserAddOptions, permission};
use norn_proto::etcdserverpb as pb;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use prost::Message;

use super::wire::{compare_equal, txn};
use crate::event_log::history::OpRequest;
use crate::rng::Rng;

/// The reason in the history of an operation that was denied.
pub const PERMISSION_DENIED: &str = "permission denied";
pub const ROOT: &str = "root";
const ROLES: u64 = 3;
/// Number of keys that only guests use.
const KEYS: u64 = 6;

pub fn guest_name(guest: usize) -> String {
    format!("guest{guest}")
}

fn role_name(number: u64) -> String {
    format!("role{number}")
}

fn key(number: u64) -> Bytes {
    format!("guarded/{number}").into()
}

/// End of the range that starts at this key. One of the ranges is nested in another.
fn range_end(number: u64) -> Bytes {
    match number {
        1 => key(KEYS),
        3 => key(5),
        2 | 5 => Bytes::from_static(&[0]),
        _ => Bytes::new(),
    }
}

/// A request of the steward, as it appears in the log.
pub type AdminRequest = (AuthCall, Bytes);

/// Requests that add users and enable authentication, in this order.
pub fn setup_requests(guests: usize) -> Vec<AdminRequest> {
    let mut all = vec![add_user(ROOT.to_owned()), grant_role(ROOT.to_owned(), ROOT.to_owned())];
    all.extend((0..ROLES).map(|number| {
        let name = role_name(number);
        (AuthCall::RoleAdd, pb::AuthRoleAddRequest { name }.encode_to_vec().into())
    }));
    for guest in 0..guests {
        all.push(add_user(guest_name(guest)));
        all.push(grant_role(guest_name(guest), role_name(guest as u64 % ROLES)));
    }
    // The first role starts with a range, a key at the start of that range, and another key inside
    // it.
    for (number, range_end) in [(1, range_end(1)), (1, Bytes::new()), (2, Bytes::new())] {
        all.push(grant_permission(
            role_name(0),
            permission::Type::Readwrite,
            key(number),
            range_end,
        ));
    }
    all.push((AuthCall::Enable, Bytes::new()));
    all
}

/// Upper bound for the number of guests.
const GUESTS_MAX: usize = 10;

/// A password hash, as it appears in the log. Simulated members never check it.
const PASSWORD_HASH: &str = "cGFzc3dvcmQ=";

/// Whether a guest authenticates once with a password and then uses a token. Every second guest
/// does.
pub fn has_token(guest: usize) -> bool {
    guest.is_multiple_of(2)
}

fn add_user(name: String) -> AdminRequest {
    // Users with certificates need no password.
    let no_password = (1..GUESTS_MAX).step_by(2).any(|guest| self::guest_name(guest) == name);
    let options = Some(UserAddOptions { no_password });
    let hashed_password = PASSWORD_HASH.to_owned();
    let r = pb::AuthUserAddRequest { name, options, hashed_password, ..Default::default() };
    (AuthCall::UserAdd, r.encode_to_vec().into())
}

fn grant_role(user: String, role: String) -> AdminRequest {
    let r = pb::AuthUserGrantRoleRequest { user, role };
    (AuthCall::UserGrantRole, r.encode_to_vec().into())
}

fn grant_permission(
    name: String,
    kind: permission::Type,
    key: Bytes,
    range_end: Bytes,
) -> AdminRequest {
    let perm = Some(Permission { perm_type: kind.into(), key, range_end });
    let r = pb::AuthRoleGrantPermissionRequest { name, perm };
    (AuthCall::RoleGrantPermission, r.encode_to_vec().into())
}

/// Occasionally deletes or adds a role while it is in use, or disables authentication. `draw` is
/// any number.
pub fn random_role_change(draw: u64) -> Option<AdminRequest> {
    let name = role_name((draw >> 8) % ROLES);
    Some(match draw % 12 {
        0 => {
            let r = pb::AuthRoleDeleteRequest { role: name };
            (AuthCall::RoleDelete, r.encode_to_vec().into())
        }
        4 if (draw >> 16).is_multiple_of(4) => (AuthCall::Disable, Bytes::new()),
        1..4 => (AuthCall::RoleAdd, pb::AuthRoleAddRequest { name }.encode_to_vec().into()),
        _ => return None,
    })
}

/// Grants or revokes a permission or a role. `roles` lists all roles with their current
/// permissions.
pub fn random_permission_change(
    rng: &mut Rng,
    roles: &BTreeMap<String, Vec<Permission>>,
    guests: usize,
) -> AdminRequest {
    let guest = guest_name(rng.below(guests as u64) as usize);
    let role = role_name(rng.below(ROLES));
    let number = rng.below(KEYS);
    let held: Vec<&Permission> = roles.get(&role).into_iter().flatten().collect();
    match rng.below(20) {
        0..8 => {
            let kinds =
                [permission::Type::Read, permission::Type::Write, permission::Type::Readwrite];
            let kind = *rng.pick(&kinds);
            // Some permissions start at the same key but end elsewhere.
            let range_end = if rng.chance_permille(300) { Bytes::new() } else { range_end(number) };
            grant_permission(role, kind, key(number), range_end)
        }
        8..14 if !held.is_empty() => {
            let Permission { key, range_end, .. } = (*rng.pick(&held)).clone();
            let r = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            (AuthCall::RoleRevokePermission, r.encode_to_vec().into())
        }
        14..16 => {
            let r = pb::AuthUserRevokeRoleRequest { name: guest, role };
            (AuthCall::UserRevokeRole, r.encode_to_vec().into())
        }
        16 => {
            let r = pb::AuthUserDeleteRequest { name: guest };
            (AuthCall::UserDelete, r.encode_to_vec().into())
        }
        17 => add_user(guest),
        18 if rng.chance_permille(500) => {
            let (name, hashed_password) = (guest, PASSWORD_HASH.to_owned());
            let r =
                pb::AuthUserChangePasswordRequest { name, hashed_password, ..Default::default() };
            (AuthCall::UserChangePassword, r.encode_to_vec().into())
        }
        18 if rng.chance_permille(200) => (AuthCall::Disable, Bytes::new()),
        19 => (AuthCall::Enable, Bytes::new()),
        _ => grant_role(guest, role),
    }
}

/// A guest's next request. `mark` is a value that no other client writes.
pub fn next_request(rng: &mut Rng, mark: &str, lease: i64) -> OpRequest {
    let (some, other) = (rng.below(KEYS), rng.below(KEYS));
    let (from, value) = (key(some), Bytes::copy_from_slice(mark.as_bytes()));
    let put = |key: Bytes| pb::PutRequest {
        key,
        value: value.clone(),
        prev_kv: true,
        ..Default::default()
    };
    let list = |serializable: bool| pb::RangeRequest {
        key: from.clone(),
        range_end: range_end(some),
        serializable,
        ..Default::default()
    };
    match rng.below(10) {
        0..3 => OpRequest::Get { key: from, serializable: rng.chance_permille(500) },
        3 => OpRequest::Query(list(rng.chance_permille(500))),
        4 => OpRequest::Put { key: from, value, lease: 0 },
        5 => OpRequest::Put { key: from, value, lease },
        6 => OpRequest::DeleteRange(pb::DeleteRangeRequest {
            key: from,
            prev_kv: rng.chance_permille(500),
            ..Default::default()
        }),
        7 => OpRequest::Txn(txn(vec![], vec![Request::RequestPut(put(from))], vec![])),
        8 => {
            let compare = compare_equal(&key(other), TargetUnion::Version(0));
            let (success, failure) = (Request::RequestPut(put(from.clone())), list(false));
            OpRequest::Txn(txn(vec![compare], vec![success], vec![Request::RequestRange(failure)]))
        }
        _ => OpRequest::Revoke { id: lease },
    }
}
