//! Applies auth requests and encodes their responses.

use bytes::Bytes;
use norn_proto::authpb;
use norn_raft::Index;
use prost::Message as _;

use super::request::{AuthCall, AuthRequest};
use super::{AuthStore, Caller, ROOT};
use crate::encoding::wire::Writer;
use crate::{Error, Time};

/// Requests that do not require the `root` role: they are open to all, or have their own check.
const NON_ADMIN_CALLS: [AuthCall; 4] =
    [AuthCall::Authenticate, AuthCall::Status, AuthCall::UserGet, AuthCall::RoleGet];

impl AuthStore {
    /// Applies an auth request. `w` already holds the response header. `applied` is the index of
    /// the entry.
    pub(crate) fn apply(
        &mut self,
        caller: &Caller,
        request: &AuthRequest,
        mut w: Writer,
        applied: Index,
        now: Time,
        ttl_ms: u64,
    ) -> Result<Bytes, Error> {
        self.assert_stored();
        if !NON_ADMIN_CALLS.contains(&request.call()) {
            self.check_root(caller)?;
        }
        match request {
            AuthRequest::Enable(_) => self.enable()?,
            AuthRequest::Disable(_) => self.disable(),
            AuthRequest::Status(_) => {
                w.bool(2, self.is_enabled());
                w.uint(3, self.revision());
            }
            AuthRequest::Authenticate(r) => {
                // The token gets the index before this entry, as in etcd.
                let token = self.authenticate(r, applied.prev(), now, ttl_ms)?;
                w.bytes(2, token.as_bytes());
            }
            AuthRequest::UserAdd(r) => self.add_user(r)?,
            AuthRequest::UserDelete(r) => self.delete_user(&r.name)?,
            AuthRequest::UserChangePassword(r) => self.change_password(r)?,
            AuthRequest::UserGrantRole(r) => self.grant_role(r)?,
            AuthRequest::UserRevokeRole(r) => self.revoke_role(r)?,
            AuthRequest::UserGet(r) => {
                if r.name != caller.name {
                    self.check_root(caller)?;
                }
                put_names(&mut w, self.user_roles(&r.name)?);
            }
            AuthRequest::UserList(_) => put_names(&mut w, self.users()),
            AuthRequest::RoleList(_) => put_names(&mut w, self.roles()),
            AuthRequest::RoleAdd(r) => self.add_role(&r.name)?,
            AuthRequest::RoleDelete(r) => self.delete_role(&r.role)?,
            AuthRequest::RoleGet(r) => {
                let holds = |roles: &[String]| roles.contains(&r.role);
                if !self.user_roles(&caller.name).is_ok_and(holds) {
                    self.check_root(caller)?;
                }
                for permission in self.permissions(&r.role)? {
                    put_permission(&mut w, &permission);
                }
            }
            AuthRequest::RoleGrantPermission(r) => self.grant_permission(r)?,
            AuthRequest::RoleRevokePermission(r) => self.revoke_permission(r)?,
        }
        Ok(w.finish())
    }
}

/// Returns etcd's log message and fields for a change, never with a password. `None` for read-only
/// requests.
pub(crate) fn log_line(
    request: &AuthRequest,
) -> Option<(&'static str, Vec<(&'static str, String)>)> {
    let of_user = |name: &String| ("user-name", name.clone());
    let of_role = |name: &String| ("role-name", name.clone());
    Some(match request {
        AuthRequest::Enable(_) => ("enabled authentication", vec![]),
        AuthRequest::Disable(_) => ("disabled authentication", vec![]),
        AuthRequest::UserAdd(r) => ("added a user", vec![of_user(&r.name)]),
        AuthRequest::UserDelete(r) => ("deleted a user", vec![of_user(&r.name)]),
        AuthRequest::UserChangePassword(r) => {
            ("changed a password of a user", vec![of_user(&r.name)])
        }
        AuthRequest::UserGrantRole(r) => (
            "granted a role to a user",
            vec![of_user(&r.user), ("added-role-name", r.role.clone())],
        ),
        AuthRequest::UserRevokeRole(r) => (
            "revoked a role from a user",
            vec![of_user(&r.name), ("revoked-role-name", r.role.clone())],
        ),
        AuthRequest::RoleAdd(r) => ("created a role", vec![of_role(&r.name)]),
        AuthRequest::RoleDelete(r) => ("deleted a role", vec![of_role(&r.role)]),
        AuthRequest::RoleGrantPermission(r) => {
            ("granted/updated a permission to a user", vec![of_role(&r.name)])
        }
        AuthRequest::RoleRevokePermission(r) => {
            ("revoked a permission on range", vec![of_role(&r.role)])
        }
        AuthRequest::Status(_)
        | AuthRequest::Authenticate(_)
        | AuthRequest::UserGet(_)
        | AuthRequest::UserList(_)
        | AuthRequest::RoleList(_)
        | AuthRequest::RoleGet(_) => return None,
    })
}

fn put_names<'a>(w: &mut Writer, names: impl IntoIterator<Item = &'a String>) {
    for name in names {
        w.message(2, name.as_bytes());
    }
}

fn put_permission(w: &mut Writer, permission: &authpb::Permission) {
    w.message(2, &permission.encode_to_vec());
}

impl Caller {
    /// The user of the server's own requests.
    pub(crate) fn root(revision: u64) -> Caller {
        Caller { name: ROOT.to_owned(), revision }
    }
}
