//! Applies auth requests and encodes their responses.

use bytes::Bytes;
use norn_mvcc::KeyRange;
use norn_proto::authpb;
use norn_proto::authpb::permission::Type;
use norn_raft::Index;
use prost::Message as _;

use super::request::{AuthCall, AuthRequest};
use super::{Affected, AuthStore, Caller, ROOT};
use crate::encoding::wire::Writer;
use crate::{Error, Time};

/// Requests that do not require the `root` role: they are open to all, or have their own check.
const NON_ADMIN_CALLS: [AuthCall; 4] =
    [AuthCall::Authenticate, AuthCall::Status, AuthCall::UserGet, AuthCall::RoleGet];

impl AuthStore {
    /// Applies an auth request. `writer` already holds the response header. `applied` is the index
    /// of the entry. `ttl_ms` is the lifetime of a new token. Returns the encoded response.
    pub(crate) fn apply(
        &mut self,
        caller: &Caller,
        request: &AuthRequest,
        mut writer: Writer,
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
                writer.bool(2, self.is_enabled());
                writer.uint(3, self.revision());
            }
            AuthRequest::Authenticate(request) => {
                // The token gets the index before this entry, as in etcd.
                let token = self.authenticate(request, applied.prev(), now, ttl_ms)?;
                writer.bytes(2, token.as_bytes());
            }
            AuthRequest::UserAdd(request) => self.add_user(request)?,
            AuthRequest::UserDelete(request) => self.delete_user(&request.name)?,
            AuthRequest::UserChangePassword(request) => self.change_password(request)?,
            AuthRequest::UserGrantRole(request) => self.grant_role(request)?,
            AuthRequest::UserRevokeRole(request) => self.revoke_role(request)?,
            AuthRequest::UserGet(request) => {
                // Users may read their own record without the role `root`.
                if request.name != caller.name {
                    self.check_root(caller)?;
                }
                put_names(&mut writer, self.user_roles(&request.name)?);
            }
            AuthRequest::UserList(_) => put_names(&mut writer, self.users()),
            AuthRequest::RoleList(_) => put_names(&mut writer, self.roles()),
            AuthRequest::RoleAdd(request) => self.add_role(&request.name)?,
            AuthRequest::RoleDelete(request) => self.delete_role(&request.role)?,
            AuthRequest::RoleGet(request) => {
                // Users may read the roles that they hold without the role `root`.
                let holds = |roles: &[String]| roles.contains(&request.role);
                if !self.user_roles(&caller.name).is_ok_and(holds) {
                    self.check_root(caller)?;
                }
                for permission in self.permissions(&request.role)? {
                    put_permission(&mut writer, &permission);
                }
            }
            AuthRequest::RoleGrantPermission(request) => self.grant_permission(request)?,
            AuthRequest::RoleRevokePermission(request) => self.revoke_permission(request)?,
        }

        Ok(writer.finish())
    }
}

impl AuthRequest {
    /// Who may read less after this request. A grant can narrow a permission.
    pub(crate) fn may_revoke_access(&self) -> Option<Affected<'_>> {
        match self {
            AuthRequest::Enable(_) | AuthRequest::RoleDelete(_) => Some(Affected::All),
            AuthRequest::UserDelete(request) => Some(Affected::User(&request.name)),
            AuthRequest::UserChangePassword(request) => Some(Affected::User(&request.name)),
            AuthRequest::UserRevokeRole(request) => Some(Affected::User(&request.name)),
            AuthRequest::RoleRevokePermission(request) => {
                let keys = KeyRange::new(request.key.clone(), request.range_end.clone());
                Some(Affected::HoldersOf(&request.role, keys))
            }
            AuthRequest::RoleGrantPermission(request) => {
                // A grant replaces the type of an earlier one for the same keys.
                let allows_reads = [Type::Read as i32, Type::Readwrite as i32];
                let permission =
                    request.perm.as_ref().filter(|perm| !allows_reads.contains(&perm.perm_type))?;

                let keys = KeyRange::new(permission.key.clone(), permission.range_end.clone());
                Some(Affected::HoldersOf(&request.name, keys))
            }
            AuthRequest::Disable(_)
            | AuthRequest::Status(_)
            | AuthRequest::Authenticate(_)
            | AuthRequest::UserAdd(_)
            | AuthRequest::UserGrantRole(_)
            | AuthRequest::UserGet(_)
            | AuthRequest::UserList(_)
            | AuthRequest::RoleAdd(_)
            | AuthRequest::RoleList(_)
            | AuthRequest::RoleGet(_) => None,
        }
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
        AuthRequest::UserAdd(request) => ("added a user", vec![of_user(&request.name)]),
        AuthRequest::UserDelete(request) => ("deleted a user", vec![of_user(&request.name)]),
        AuthRequest::UserChangePassword(request) => {
            ("changed a password of a user", vec![of_user(&request.name)])
        }
        AuthRequest::UserGrantRole(request) => (
            "granted a role to a user",
            vec![of_user(&request.user), ("added-role-name", request.role.clone())],
        ),
        AuthRequest::UserRevokeRole(request) => (
            "revoked a role from a user",
            vec![of_user(&request.name), ("revoked-role-name", request.role.clone())],
        ),
        AuthRequest::RoleAdd(request) => ("created a role", vec![of_role(&request.name)]),
        AuthRequest::RoleDelete(request) => ("deleted a role", vec![of_role(&request.role)]),
        AuthRequest::RoleGrantPermission(request) => {
            ("granted/updated a permission to a user", vec![of_role(&request.name)])
        }
        AuthRequest::RoleRevokePermission(request) => {
            ("revoked a permission on range", vec![of_role(&request.role)])
        }
        AuthRequest::Status(_)
        | AuthRequest::Authenticate(_)
        | AuthRequest::UserGet(_)
        | AuthRequest::UserList(_)
        | AuthRequest::RoleList(_)
        | AuthRequest::RoleGet(_) => return None,
    })
}

/// Writes the list of users or roles, which is field 2 of each response that has one.
fn put_names<'a>(writer: &mut Writer, names: impl IntoIterator<Item = &'a String>) {
    for name in names {
        writer.message(2, name.as_bytes());
    }
}

fn put_permission(writer: &mut Writer, permission: &authpb::Permission) {
    writer.message(2, &permission.encode_to_vec());
}

impl Caller {
    /// The user of the server's own requests.
    pub(crate) fn root(revision: u64) -> Caller {
        Caller { name: ROOT.to_owned(), revision }
    }
}

#[cfg(test)]
mod tests {
    use norn_proto::authpb::Permission;
    use norn_proto::etcdserverpb as pb;

    use super::*;

    /// A check of all watchers would take as long as a thousand puts.
    #[test]
    fn grant_affects_only_the_holders_of_its_role_and_its_keys() {
        let range = |key: &'static str, end: &'static str| KeyRange::new(key.into(), end.into());
        let grant = |kind: Type| {
            let perm =
                Permission { key: "c".into(), range_end: "e".into(), perm_type: kind.into() };
            let name = "role".to_owned();
            AuthRequest::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name,
                perm: Some(perm),
            })
        };
        assert_eq!(grant(Type::Read).may_revoke_access(), None);
        assert_eq!(grant(Type::Readwrite).may_revoke_access(), None);

        let request = grant(Type::Write);
        let affected = request.may_revoke_access().unwrap();
        assert_eq!(affected, Affected::HoldersOf("role", range("c", "e")));

        for (key, end) in [("c", ""), ("d", "z"), ("a", "d"), ("a", "\0")] {
            assert!(affected.concerns(&range(key, end)), "{key} to {end}");
        }
        for (key, end) in [("e", ""), ("a", "c"), ("e", "\0")] {
            assert!(!affected.concerns(&range(key, end)), "{key} to {end}");
        }
    }
}
