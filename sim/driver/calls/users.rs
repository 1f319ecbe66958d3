//! Draws callers, and requests about users and roles.

use norn_proto::authpb::{Permission, UserAddOptions};
use norn_proto::etcdserverpb as pb;

use super::{CallGenerator, Caller};
use crate::checkers::model::Model;
use crate::checkers::model::users::ROOT;
use crate::workload::rpc::Request;

/// The simulator's other clients log in with it, so root never gets another.
pub(crate) const ROOT_PASSWORD: &str = "runes";
const PASSWORDS: [&str; 3] = [ROOT_PASSWORD, ROOT_PASSWORD, "other"];

impl CallGenerator {
    pub(super) fn draw_caller(&mut self) -> Caller {
        let abilities = self.abilities;
        let name = self.pick_user();
        match (self.rng.below(20), self.tokens.get(&name)) {
            _ if abilities.non_root_users == 0 => Caller::Root,
            (0, _) if abilities.allows_anonymous => Caller::Anonymous,
            (1, _) => Caller::Token("unknown.1".into()),
            (2..5, Some(tokens)) => Caller::Token(self.rng.pick(tokens).clone()),
            (5..11, Some(tokens)) => Caller::Token(tokens[tokens.len() - 1].clone()),
            (8..14, _) if abilities.has_guest_certificates && !name.is_empty() => {
                Caller::Certificate(name)
            }
            _ => Caller::Root,
        }
    }

    /// Rarely an empty name.
    fn pick_name(&mut self, kind: &str, count: u64) -> String {
        match self.rng.below(30) {
            0 => String::new(),
            1..4 => ROOT.to_owned(),
            _ => format!("{kind}{}", self.rng.below(count)),
        }
    }

    pub(super) fn pick_user(&mut self) -> String {
        self.pick_name("guest", self.abilities.non_root_users.max(1) as u64)
    }

    pub(super) fn pick_role(&mut self) -> String {
        self.pick_name("role", 2)
    }

    /// Most other requests are only interesting with authentication, and non-root users that may do
    /// something. So while those are missing, every other call adds the next of them.
    pub(super) fn next_step_to_authentication(&mut self, model: &Model) -> Option<Request> {
        if self.abilities.non_root_users == 0 || self.rng.chance_permille(500) {
            return None;
        }
        let auth = &model.users;
        let (user, role) = match auth.is_root(ROOT) {
            false if self.rng.chance_permille(200) => {
                return Some(Request::AuthEnable(Default::default()));
            }
            false => (ROOT.to_owned(), ROOT.to_owned()),
            true if !auth.is_enabled => return Some(Request::AuthEnable(Default::default())),
            true => ("guest0".to_owned(), "role0".to_owned()),
        };
        Some(match (auth.users.get(&user), auth.roles.get(&role)) {
            (None, _) => self.add_user(user),
            (_, None) if role != ROOT => Request::RoleAdd(pb::AuthRoleAddRequest { name: role }),
            (Some(roles), _) if !roles.contains(&role) => {
                Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role })
            }
            (_, Some(permissions)) if permissions.len() < 2 => self.grant_permission(role, model),
            _ => return None,
        })
    }

    fn pick_password(&mut self, name: &str) -> String {
        if name == ROOT { ROOT_PASSWORD } else { self.rng.pick(&PASSWORDS) }.to_owned()
    }

    fn add_user(&mut self, name: String) -> Request {
        let no_password = name != ROOT && self.rng.chance_permille(200);
        let options = (no_password || self.rng.chance_permille(500))
            .then_some(UserAddOptions { no_password });
        // A server replaces this hash.
        let hashed_password = (*self.rng.pick(&["", "aGFzaA=="])).to_owned();
        Request::UserAdd(pb::AuthUserAddRequest {
            password: self.pick_password(&name),
            name,
            options,
            hashed_password,
        })
    }

    fn grant_permission(&mut self, name: String, model: &Model) -> Request {
        let past = self.past(model);
        let (key, range_end) = self.keys(&past, true).key_range();
        let perm = Permission { perm_type: *self.rng.pick(&[0, 1, 2, 2]), key, range_end };
        let perm = self.rng.chance_permille(970).then_some(perm);
        Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
    }

    pub(super) fn draw_auth_request(&mut self, model: &Model) -> Request {
        let name = self.pick_user();
        let role = self.pick_role();
        let password = self.pick_password(&name);
        match self.rng.below(40) {
            0 => Request::AuthDisable(Default::default()),
            1 | 2 => Request::AuthEnable(Default::default()),
            3..6 => self.add_user(name),
            6 => Request::UserDelete(pb::AuthUserDeleteRequest { name }),
            7 | 8 => Request::UserChangePassword(pb::AuthUserChangePasswordRequest {
                name,
                password,
                ..Default::default()
            }),
            9 if name != ROOT => {
                let hashed_password =
                    format!("{}{:04}", self.rng.pick(&["aGFz", "?"]), self.drawn % 10_000);
                Request::UserChangePassword(pb::AuthUserChangePasswordRequest {
                    name,
                    hashed_password,
                    ..Default::default()
                })
            }
            9..13 => Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role }),
            13 | 14 => Request::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
            15..18 => Request::RoleAdd(pb::AuthRoleAddRequest { name: role }),
            18 => Request::RoleDelete(pb::AuthRoleDeleteRequest { role }),
            19..24 => self.grant_permission(role, model),
            24..28 => {
                // It may be a permission of another role.
                let all: Vec<_> = model.users.roles.values().flatten().collect();
                let chosen = all.get(self.rng.below(all.len().max(1) as u64) as usize);
                let Permission { key, range_end, .. } =
                    chosen.copied().cloned().unwrap_or_default();
                Request::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                })
            }
            _ => Request::Authenticate(pb::AuthenticateRequest { name, password }),
        }
    }
}
