//! Users, roles and permissions.

use norn_proto::{authpb, etcdserverpb as pb};

use crate::client::Client;
use crate::error::Error;
use crate::keys::Keys;
use crate::method;

/// The kind of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read and watch.
    Read,
    /// Put and delete.
    Write,
    /// Both.
    ReadWrite,
}

/// A role's permission on a key range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The kind of access.
    pub access: Access,
    /// The keys that it covers.
    pub keys: Keys,
}

impl From<authpb::Permission> for Permission {
    fn from(permission: authpb::Permission) -> Permission {
        use authpb::permission::Type;
        let access = match permission.perm_type() {
            Type::Read => Access::Read,
            Type::Write => Access::Write,
            Type::Readwrite => Access::ReadWrite,
        };
        Permission { access, keys: Keys { first: permission.key, end: permission.range_end } }
    }
}

impl Client {
    /// Adds a user with a password.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::{Access, prefix};
    ///
    /// client.add_role("worker").await?;
    /// client.grant_permission("worker", Access::Read, prefix("jobs/")).await?;
    /// client.add_user("ann", "secret").await?;
    /// client.grant_role("ann", "worker").await?;
    /// assert_eq!(client.user_roles("ann").await?, ["worker"]);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The user exists already.
    pub async fn add_user(&self, name: &str, password: &str) -> Result<(), Error> {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
        self.call(&method::USER_ADD, &request).await.map(drop)
    }

    /// The names of all users.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_user("ann", "secret").await?;
    /// assert_eq!(client.users().await?, ["ann"]);
    /// # Ok(()) });
    /// ```
    pub async fn users(&self) -> Result<Vec<String>, Error> {
        Ok(self.call(&method::USER_LIST, &pb::AuthUserListRequest {}).await?.users)
    }

    /// The roles of a user.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_user("ann", "secret").await?;
    /// assert!(client.user_roles("ann").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no such user.
    pub async fn user_roles(&self, name: &str) -> Result<Vec<String>, Error> {
        let request = pb::AuthUserGetRequest { name: name.to_owned() };
        Ok(self.call(&method::USER_GET, &request).await?.roles)
    }

    /// Deletes a user.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_user("ann", "secret").await?;
    /// client.delete_user("ann").await?;
    /// assert!(client.users().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no such user.
    pub async fn delete_user(&self, name: &str) -> Result<(), Error> {
        let request = pb::AuthUserDeleteRequest { name: name.to_owned() };
        self.call(&method::USER_DELETE, &request).await.map(drop)
    }

    /// Changes a user's password, which invalidates the user's tokens.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_user("ann", "secret").await?;
    /// client.change_password("ann", "better").await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no such user.
    pub async fn change_password(&self, name: &str, password: &str) -> Result<(), Error> {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        self.call(&method::USER_CHANGE_PASSWORD, &request).await.map(drop)
    }

    /// Grants a role to a user.
    ///
    /// # Errors
    /// There is no such user or role.
    pub async fn grant_role(&self, user: &str, role: &str) -> Result<(), Error> {
        let user = user.to_owned();
        let role = role.to_owned();
        self.call(&method::USER_GRANT_ROLE, &pb::AuthUserGrantRoleRequest { user, role })
            .await
            .map(drop)
    }

    /// Revokes a role from a user.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_role("worker").await?;
    /// client.add_user("ann", "secret").await?;
    /// client.grant_role("ann", "worker").await?;
    /// client.revoke_role("ann", "worker").await?;
    /// assert!(client.user_roles("ann").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The user does not have the role.
    pub async fn revoke_role(&self, user: &str, role: &str) -> Result<(), Error> {
        let name = user.to_owned();
        let role = role.to_owned();
        self.call(&method::USER_REVOKE_ROLE, &pb::AuthUserRevokeRoleRequest { name, role })
            .await
            .map(drop)
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    /// The role exists already.
    pub async fn add_role(&self, name: &str) -> Result<(), Error> {
        let request = pb::AuthRoleAddRequest { name: name.to_owned() };
        self.call(&method::ROLE_ADD, &request).await.map(drop)
    }

    /// The names of all roles.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_role("worker").await?;
    /// assert_eq!(client.roles().await?, ["worker"]);
    /// # Ok(()) });
    /// ```
    pub async fn roles(&self) -> Result<Vec<String>, Error> {
        Ok(self.call(&method::ROLE_LIST, &pb::AuthRoleListRequest {}).await?.roles)
    }

    /// The permissions of a role.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::Access;
    ///
    /// client.add_role("worker").await?;
    /// client.grant_permission("worker", Access::Read, "jobs").await?;
    /// assert_eq!(client.permissions("worker").await?[0].access, Access::Read);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no such role.
    pub async fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        let request = pb::AuthRoleGetRequest { role: role.to_owned() };
        let reply = self.call(&method::ROLE_GET, &request).await?;
        Ok(reply.perm.into_iter().map(Permission::from).collect())
    }

    /// Deletes a role.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_role("worker").await?;
    /// client.delete_role("worker").await?;
    /// assert!(client.roles().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no such role.
    pub async fn delete_role(&self, name: &str) -> Result<(), Error> {
        let request = pb::AuthRoleDeleteRequest { role: name.to_owned() };
        self.call(&method::ROLE_DELETE, &request).await.map(drop)
    }

    /// Grants a role access to keys.
    ///
    /// # Errors
    /// There is no such role.
    pub async fn grant_permission(
        &self,
        role: &str,
        access: Access,
        keys: impl Into<Keys>,
    ) -> Result<(), Error> {
        use authpb::permission::Type;
        let kind = match access {
            Access::Read => Type::Read,
            Access::Write => Type::Write,
            Access::ReadWrite => Type::Readwrite,
        };
        let Keys { first, end } = keys.into();
        let perm = authpb::Permission { perm_type: kind.into(), key: first, range_end: end };
        let request =
            pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) };
        self.call(&method::ROLE_GRANT_PERMISSION, &request).await.map(drop)
    }

    /// Revokes a permission. The keys must be exactly those given to [`Client::grant_permission`].
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_role("worker").await?;
    /// client.grant_permission("worker", norn_client::Access::Read, "jobs").await?;
    /// client.revoke_permission("worker", "jobs").await?;
    /// assert!(client.permissions("worker").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The role has no permission for exactly these keys.
    pub async fn revoke_permission(&self, role: &str, keys: impl Into<Keys>) -> Result<(), Error> {
        let Keys { first, end } = keys.into();
        let request = pb::AuthRoleRevokePermissionRequest {
            role: role.to_owned(),
            key: first,
            range_end: end,
        };
        self.call(&method::ROLE_REVOKE_PERMISSION, &request).await.map(drop)
    }

    /// Enables authentication: clients then need a password or a certificate. A user `root` with
    /// the role `root` must exist.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.add_user("root", "secret").await?;
    /// client.add_role("root").await?;
    /// client.grant_role("root", "root").await?;
    /// client.enable_auth().await?;
    /// assert!(client.get("a").await.is_err(), "this client has no credentials");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no user `root` with the role `root`.
    pub async fn enable_auth(&self) -> Result<(), Error> {
        self.call(&method::AUTH_ENABLE, &pb::AuthEnableRequest {}).await.map(drop)
    }

    /// Disables authentication.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.disable_auth().await?;
    /// # Ok(()) });
    /// ```
    pub async fn disable_auth(&self) -> Result<(), Error> {
        self.call(&method::AUTH_DISABLE, &pb::AuthDisableRequest {}).await.map(drop)
    }
}
