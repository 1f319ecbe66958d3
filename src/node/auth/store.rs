//! The replicated store of users and roles.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use norn_mvcc::KeyRange;
use norn_proto::authpb::{Permission, Role, User, UserAddOptions, permission};
use norn_proto::etcdserverpb as pb;
use norn_raft::Index;
use norn_storage::revlog::Table;
use prost::Message;

use super::permission_order;
use super::permissions::UserPermissions;
use super::tokens::SimpleTokens;
use super::{Access, Affected, Caller, Login, ROOT};
use crate::{Error, Time};

const ENABLED: &[u8] = b"authEnabled";
const REVISION: &[u8] = b"authRevision";

/// The row for the initial auth revision. etcd stores it from its first start, Norn only after a
/// change. It sorts after the other rows of its table.
pub(crate) const FIRST_REVISION: (&[u8], &[u8]) = (REVISION, &1u64.to_be_bytes());

/// A change to one row: table, key and new value. `None` removes the row.
pub(crate) type RowChange = (Table, Bytes, Option<Bytes>);

#[derive(Debug)]
pub(crate) struct AuthStore {
    is_enabled: bool,
    /// Starts at 1 and increases with each change.
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    tokens: SimpleTokens,
    /// Cached permissions of users that made a request since the last change.
    permission_cache: BTreeMap<String, UserPermissions>,
    /// Changed rows that are still to be stored.
    rows: Vec<RowChange>,
}

impl AuthStore {
    /// Reads the store from its tables.
    pub(crate) fn read(
        settings: impl Fn(&[u8]) -> Option<Bytes>,
        users: impl Iterator<Item = Bytes>,
        roles: impl Iterator<Item = Bytes>,
    ) -> Result<AuthStore, String> {
        let revision =
            settings(REVISION).and_then(|value| Some(u64::from_be_bytes(*value.first_chunk()?)));
        let mut auth = AuthStore {
            is_enabled: settings(ENABLED).is_some_and(|value| value[..] == [1]),
            revision: revision.unwrap_or(1),
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            tokens: SimpleTokens::default(),
            permission_cache: BTreeMap::new(),
            rows: Vec::new(),
        };

        for user in users {
            let user = User::decode(user).map_err(|error| format!("stored user: {error}"))?;
            auth.users.insert(name_to_string(&user.name), user);
        }
        for role in roles {
            let role = Role::decode(role).map_err(|error| format!("stored role: {error}"))?;
            auth.roles.insert(name_to_string(&role.name), role);
        }

        Ok(auth)
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Asserts that the rows of the last request were stored. A rejected request changes none.
    pub(super) fn assert_stored(&self) {
        let count = self.rows.len();
        assert!(count == 0, "{count} rows of the last request are not stored");
    }

    /// Rows that changed since the last call.
    pub(crate) fn take_rows(&mut self) -> Vec<RowChange> {
        std::mem::take(&mut self.rows)
    }

    /// Calls `add` with a name and a description for each part of the replicated auth state, so
    /// that two states can be compared.
    pub(crate) fn rows(&self, add: &mut dyn FnMut(String, String)) {
        // Two fields are left out: tokens expire on each member by itself, and `rows` is empty
        // between two entries.
        let AuthStore { is_enabled, revision, users, roles, permission_cache, tokens: _, rows: _ } =
            self;

        add("authentication".into(), format!("{is_enabled} at revision {revision}"));

        // A user's only option says that it has no password, which its row shows as `None`.
        for (key, user @ User { name, password, roles, options: _ }) in users {
            let password = if has_no_password(user) { None } else { Some(password) };
            add(format!("user {key}"), format!("{name:?}, {password:?}, {roles:?}"));
        }
        for (key, Role { name, key_permission }) in roles {
            add(format!("role {key}"), format!("{name:?}, {key_permission:?}"));
        }

        // Caches differ between members, so a cached entry gets a row only if it is wrong.
        for (name, cached) in permission_cache {
            let held = users.get(name).into_iter().flat_map(|user| &user.roles);
            let permissions =
                held.filter_map(|role| roles.get(role)).flat_map(|role| &role.key_permission);
            if *cached != UserPermissions::new(permissions) {
                add(format!("user {name}, stale permissions"), format!("{cached:?}"));
            }
        }
    }

    /// A checksum of which users have which roles, and of what those permit. Every version of etcd
    /// has derived that from the log alone. That is not so for the salts of passwords, the encoding
    /// of options, the order of permissions with one key, or the auth revision.
    pub(crate) fn checksum(&self) -> u32 {
        let users = self.users.values().map(|User { name, roles, .. }| {
            let user = User { name: name.clone(), roles: roles.clone(), ..User::default() };
            user.encode_length_delimited_to_vec()
        });
        let roles = self.roles.values().map(|role| {
            let mut role = role.clone();
            role.key_permission.sort_by_cached_key(|permission| permission.encode_to_vec());
            role.key_permission.dedup();
            role.encode_length_delimited_to_vec()
        });

        users.chain(roles).fold(0, |checksum, row| crc32c::crc32c_append(checksum, &row))
    }

    // Identity.

    /// Returns the user of a token, or an error if the token is unknown or expired. A valid token
    /// is extended to `ttl_ms` from now.
    pub(crate) fn token_user(
        &mut self,
        token: &str,
        now: Time,
        ttl_ms: u64,
    ) -> Result<String, Error> {
        let user = self.tokens.user(token, now, ttl_ms).ok_or(Error::InvalidAuthToken)?;
        Ok(user.to_owned())
    }

    /// Takes over the tokens of `before`, the store that a snapshot replaced. Snapshots contain no
    /// tokens, and clients' tokens must stay valid, unless the snapshot has changed the password.
    pub(crate) fn take_tokens(&mut self, before: &mut AuthStore) {
        if !self.is_enabled {
            return;
        }

        self.tokens = std::mem::take(&mut before.tokens);
        self.tokens.retain_users(|name| match (self.users.get(name), before.users.get(name)) {
            (Some(new), Some(old)) => new.password == old.password,
            _ => false,
        });
    }

    /// The login of a caller who has just shown a valid token.
    pub(crate) fn password_login(&self, caller: &Caller) -> Option<Login> {
        let user = self.users.get(&caller.name)?;
        Some(Login { name: caller.name.clone(), password: Some(user.password.clone()) })
    }

    pub(crate) fn affects(&self, affected: &Affected<'_>, login: &Login) -> bool {
        match affected {
            Affected::All => true,
            Affected::User(name) => login.name == *name,
            Affected::HoldersOf(role, _) => {
                self.users.get(&login.name).is_some_and(|user| has_role(user, role))
            }
        }
    }

    /// The caller that `login` stands for now. `None` if its password is no longer the user's.
    pub(crate) fn renew_login(&self, login: &Login) -> Option<Caller> {
        if let Some(password) = &login.password
            && *password != self.users.get(&login.name)?.password
        {
            return None;
        }

        Some(Caller { name: login.name.clone(), revision: self.revision })
    }

    pub(crate) fn tokens(&self) -> &SimpleTokens {
        &self.tokens
    }

    /// Sets the tokens after [`AuthStore::read`], which reads none.
    pub(crate) fn resume_tokens(&mut self, tokens: SimpleTokens) {
        self.tokens = tokens;
    }

    pub(crate) fn tick(&mut self, now: Time) {
        self.tokens.remove_expired(now);
    }

    // Permissions.

    /// Checks that the caller is a user with the role `root`.
    pub(crate) fn check_root(&self, caller: &Caller) -> Result<(), Error> {
        if !self.is_enabled {
            return Ok(());
        }
        if caller.name.is_empty() {
            return Err(Error::UserEmpty);
        }
        let user = self.users.get(&caller.name).ok_or(Error::UserNotFound)?;
        if has_role(user, ROOT) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks that the roles of the caller allow this access to all keys of the range.
    pub(crate) fn check_keys(
        &mut self,
        caller: &Caller,
        access: Access,
        range: &KeyRange,
    ) -> Result<(), Error> {
        self.check_permissions(caller, |granted| granted.allows(access, range))
    }

    /// Like [`AuthStore::check_keys`], for each of these keys.
    pub(crate) fn check_each_key(
        &mut self,
        caller: &Caller,
        access: Access,
        keys: &BTreeSet<Bytes>,
    ) -> Result<(), Error> {
        self.check_permissions(caller, |granted| granted.allows_each(access, keys))
    }

    fn check_permissions(
        &mut self,
        caller: &Caller,
        is_allowed: impl FnOnce(&UserPermissions) -> bool,
    ) -> Result<(), Error> {
        if !self.is_enabled {
            return Ok(());
        }
        // Auth revisions start at 1, so 0 means that the caller was not authenticated.
        if caller.revision == 0 {
            return Err(Error::UserEmpty);
        }
        if caller.revision < self.revision {
            return Err(Error::AuthOldRevision);
        }

        let user = self.users.get(&caller.name).ok_or(Error::PermissionDenied)?;
        if has_role(user, ROOT) {
            return Ok(());
        }

        let granted = self.permission_cache.entry(caller.name.clone()).or_insert_with(|| {
            let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
            UserPermissions::new(roles.flat_map(|role| &role.key_permission))
        });
        if is_allowed(granted) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    pub(crate) fn is_root(&self, caller: &Caller) -> bool {
        self.users.get(&caller.name).is_some_and(|user| has_role(user, ROOT))
    }

    /// The hash to compare a user's password with. The error says why there is none.
    pub(crate) fn password(&self, name: &str) -> Result<Bytes, Error> {
        if !self.is_enabled {
            return Err(Error::NotEnabledAuth);
        }
        let user = self.users.get(name).ok_or(Error::AuthFailed)?;
        if has_no_password(user) { Err(Error::NoPasswordUser) } else { Ok(user.password.clone()) }
    }

    // Changes, as entries are applied.

    pub(crate) fn enable(&mut self) -> Result<(), Error> {
        if self.is_enabled {
            return Ok(());
        }
        let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
        if !has_role(root, ROOT) {
            return Err(Error::RootRoleNotExist);
        }

        self.is_enabled = true;
        self.set(Table::Auth, ENABLED, vec![1]);
        Ok(())
    }

    pub(crate) fn disable(&mut self) {
        if self.is_enabled {
            self.is_enabled = false;
            self.tokens.clear();
            self.set(Table::Auth, ENABLED, vec![0]);
            self.bump_revision();
        }
    }

    /// Issues a new token for a user. The token consists of `request.simple_token`, chosen by the
    /// member that received the request, and `index`. A `ttl_ms` of 0 refuses all logins.
    pub(crate) fn authenticate(
        &mut self,
        request: &pb::InternalAuthenticateRequest,
        index: Index,
        now: Time,
        ttl_ms: u64,
    ) -> Result<String, Error> {
        if !self.is_enabled {
            return Err(Error::NotEnabledAuth);
        }
        if ttl_ms == 0 || self.users.get(&request.name).is_none_or(has_no_password) {
            return Err(Error::AuthFailed);
        }

        // A member that uses JWTs requests no simple token, so none is issued.
        if request.simple_token.is_empty() {
            return Ok(String::new());
        }

        let token = format!("{}.{index}", request.simple_token);
        if !self.tokens.add(token.clone(), &request.name, now, ttl_ms) {
            return Err(Error::TooManyRequests);
        }
        Ok(token)
    }

    pub(crate) fn add_user(&mut self, request: &pb::AuthUserAddRequest) -> Result<(), Error> {
        if request.name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(&request.name) {
            return Err(Error::UserAlreadyExist);
        }

        let options = request.options.unwrap_or_default();
        let password = if options.no_password {
            Bytes::new()
        } else {
            decode_password_hash(&request.hashed_password)?
        };

        self.put_user(User {
            name: request.name.clone().into(),
            password,
            roles: Vec::new(),
            options: Some(options),
        });
        self.bump_revision();
        Ok(())
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Result<(), Error> {
        if self.is_enabled && name == ROOT {
            return Err(Error::InvalidAuthMgmt);
        }

        self.users.remove(name).ok_or(Error::UserNotFound)?;
        self.rows.push((Table::AuthUsers, name.to_owned().into(), None));
        self.tokens.revoke_user_tokens(name);
        self.bump_revision();
        Ok(())
    }

    pub(crate) fn change_password(
        &mut self,
        request: &pb::AuthUserChangePasswordRequest,
    ) -> Result<(), Error> {
        let user = self.users.get(&request.name).ok_or(Error::UserNotFound)?;

        let password = if has_no_password(user) {
            Bytes::new()
        } else {
            decode_password_hash(&request.hashed_password)?
        };

        self.put_user(User { password, ..user.clone() });
        self.tokens.revoke_user_tokens(&request.name);
        self.bump_revision();
        Ok(())
    }

    pub(crate) fn grant_role(
        &mut self,
        request: &pb::AuthUserGrantRoleRequest,
    ) -> Result<(), Error> {
        let user = self.users.get(&request.user).ok_or(Error::UserNotFound)?;
        if request.role != ROOT && !self.roles.contains_key(&request.role) {
            return Err(Error::RoleNotFound);
        }

        // The roles of a user are sorted. If the user has this role already, nothing changes.
        if let Err(position) = user.roles.binary_search(&request.role) {
            let mut user = user.clone();
            user.roles.insert(position, request.role.clone());
            self.put_user(user);
            self.bump_revision();
        }
        Ok(())
    }

    pub(crate) fn revoke_role(
        &mut self,
        request: &pb::AuthUserRevokeRoleRequest,
    ) -> Result<(), Error> {
        if self.is_enabled && request.name == ROOT && request.role == ROOT {
            return Err(Error::InvalidAuthMgmt);
        }

        let user = self.users.get(&request.name).ok_or(Error::UserNotFound)?;
        let mut user = user.clone();
        user.roles.retain(|role| *role != request.role);
        if user.roles.len() == self.users[&request.name].roles.len() {
            return Err(Error::RoleNotGranted);
        }

        self.put_user(user);
        self.bump_revision();
        Ok(())
    }

    pub(crate) fn user_roles(&self, name: &str) -> Result<&[String], Error> {
        Ok(&self.users.get(name).ok_or(Error::UserNotFound)?.roles)
    }

    pub(crate) fn users(&self) -> impl Iterator<Item = &String> {
        self.users.keys()
    }

    pub(crate) fn roles(&self) -> impl Iterator<Item = &String> {
        self.roles.keys()
    }

    /// Permissions of a role. The role `root` always has all of them, whatever is stored.
    pub(crate) fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        let found = self.roles.get(role).ok_or(Error::RoleNotFound)?;
        if role == ROOT {
            let perm_type = permission::Type::Readwrite.into();
            // In etcd's API, a single zero byte as the end means that the range has no end.
            let range_end = Bytes::from_static(&[0]);
            return Ok(vec![Permission { perm_type, key: Bytes::new(), range_end }]);
        }
        Ok(found.key_permission.clone())
    }

    pub(crate) fn add_role(&mut self, name: &str) -> Result<(), Error> {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(Error::RoleAlreadyExist);
        }

        self.put_role(Role { name: name.to_owned().into(), key_permission: Vec::new() });
        self.bump_revision();
        Ok(())
    }

    pub(crate) fn delete_role(&mut self, name: &str) -> Result<(), Error> {
        if self.is_enabled && name == ROOT {
            return Err(Error::InvalidAuthMgmt);
        }

        self.roles.remove(name).ok_or(Error::RoleNotFound)?;
        self.rows.push((Table::AuthRoles, name.to_owned().into(), None));

        // The users who held the role lose it.
        let holders: Vec<User> =
            self.users.values().filter(|user| has_role(user, name)).cloned().collect();
        for mut user in holders {
            user.roles.retain(|role| role != name);
            self.put_user(user);
        }

        self.bump_revision();
        Ok(())
    }

    /// Adds a permission to a role, or changes the type of its permission for the same range.
    pub(crate) fn grant_permission(
        &mut self,
        request: &pb::AuthRoleGrantPermissionRequest,
    ) -> Result<(), Error> {
        let permission = request.perm.clone().ok_or(Error::PermissionNotGiven)?;

        let key = &permission.key;
        let end = &permission.range_end;
        // An empty end means a single key, and a single zero byte means no upper bound.
        let is_range = end.is_empty() || end[..] == [0] || end > key;
        if key.is_empty() || !is_range {
            return Err(Error::InvalidAuthMgmt);
        }

        let mut role = self.roles.get(&request.name).ok_or(Error::RoleNotFound)?.clone();
        let permissions = &mut role.key_permission;
        // As in etcd, only the first permission with this key is considered.
        let position = permissions.partition_point(|other| other.key < *key);
        let is_same = |other: &&mut Permission| other.key == *key && other.range_end == *end;
        match permissions.get_mut(position).filter(is_same) {
            Some(other) => other.perm_type = permission.perm_type,
            None => {
                // Copy the keys: slices would keep the buffer of the whole entry batch alive.
                let key = Bytes::copy_from_slice(key);
                let range_end = Bytes::copy_from_slice(end);
                permission_order::insert(permissions, Permission { key, range_end, ..permission });
            }
        }

        self.put_role(role);
        self.bump_revision();
        Ok(())
    }

    pub(crate) fn revoke_permission(
        &mut self,
        request: &pb::AuthRoleRevokePermissionRequest,
    ) -> Result<(), Error> {
        let mut role = self.roles.get(&request.role).ok_or(Error::RoleNotFound)?.clone();

        let before = role.key_permission.len();
        role.key_permission
            .retain(|other| (&other.key, &other.range_end) != (&request.key, &request.range_end));
        if role.key_permission.len() == before {
            return Err(Error::PermissionNotGranted);
        }

        self.put_role(role);
        self.bump_revision();
        Ok(())
    }

    fn put_user(&mut self, user: User) {
        self.set(Table::AuthUsers, &user.name, user.encode_to_vec());
        self.users.insert(name_to_string(&user.name), user);
    }

    fn put_role(&mut self, role: Role) {
        self.set(Table::AuthRoles, &role.name, role.encode_to_vec());
        self.roles.insert(name_to_string(&role.name), role);
    }

    /// Queues a changed row, which `take_rows` hands over for storing.
    fn set(&mut self, table: Table, key: &[u8], value: Vec<u8>) {
        self.rows.push((table, Bytes::copy_from_slice(key), Some(value.into())));
    }

    /// Increments the auth revision and invalidates the permission cache.
    fn bump_revision(&mut self) {
        self.revision += 1;
        self.permission_cache.clear();
        self.set(Table::Auth, REVISION, self.revision.to_be_bytes().to_vec());
    }
}

fn name_to_string(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

fn has_role(user: &User, role: &str) -> bool {
    user.roles.iter().any(|other| other == role)
}

fn has_no_password(user: &User) -> bool {
    matches!(user.options, Some(UserAddOptions { no_password: true }))
}

/// Decodes a password hash from its form in the log. The member that received the request computed
/// the hash. The error is etcd's, although its message does not fit.
fn decode_password_hash(encoded: &str) -> Result<Bytes, Error> {
    // A client may send a hash of its own. Go ignores line breaks in it, and unused bits at its
    // end.
    const LIKE_GO: GeneralPurposeConfig =
        GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    const BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LIKE_GO);

    let hash = BASE64.decode(encoded.replace(['\r', '\n'], ""));
    hash.map(Bytes::from).map_err(|_| Error::NoPasswordUser)
}
