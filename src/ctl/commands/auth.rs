//! The `auth`, `user` and `role` commands.

use bytes::Bytes;
use norn_command::exit::{CommandResult, bad_args};
use norn_command::stdin::read_password;
use norn_go as go;
use norn_proto::authpb;
use norn_proto::etcdserverpb as pb;

use crate::context::Context;
use crate::print::{Reply, prefix_end};
use norn_client::{EtcdError, method};

const EMPTY_PASSWORD: &str = "empty password: a user without one needs `user add --no-password`";

pub(crate) async fn auth(context: &Context, action: &str) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args(format!("auth {action} command does not accept any arguments"));
    }

    let client = context.client().await?;
    match action {
        "status" => {
            let reply = client.call(&method::AUTH_STATUS, &pb::AuthStatusRequest {}).await?;
            context.printer.print(&Reply::AuthStatus(&reply))?;
        }
        "enable" => {
            let enable = pb::AuthEnableRequest {};
            loop {
                let result = client.call(&method::AUTH_ENABLE, &enable).await;
                match result {
                    Ok(_) => break,
                    Err(error) if error.0.etcd_error() == Some(EtcdError::RootRoleNotGranted) => {
                        let role = pb::AuthRoleAddRequest { name: "root".into() };
                        let added: Result<pb::AuthRoleAddResponse, _> =
                            client.call(&method::ROLE_ADD, &role).await;
                        if let Err(error) = added
                            && error.0.etcd_error() != Some(EtcdError::RoleAlreadyExists)
                        {
                            return Err(error.into());
                        }

                        let grant = pb::AuthUserGrantRoleRequest {
                            user: "root".into(),
                            role: "root".into(),
                        };
                        let _: pb::AuthUserGrantRoleResponse =
                            client.call(&method::USER_GRANT_ROLE, &grant).await?;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            println!("Authentication Enabled");
        }
        _ => {
            let _: pb::AuthDisableResponse =
                client.call(&method::AUTH_DISABLE, &pb::AuthDisableRequest {}).await?;
            println!("Authentication Disabled");
        }
    }
    Ok(())
}

pub(crate) async fn user(context: &Context, action: &str) -> CommandResult {
    let args = &context.line.args[..];
    match (action, args) {
        ("list", []) => {
            let client = context.client().await?;
            let reply = client.call(&method::USER_LIST, &pb::AuthUserListRequest {}).await?;
            context.printer.print(&Reply::UserList(&reply))
        }
        ("list", _) => bad_args("user list command requires no arguments"),
        ("add", [arg]) => user_add(context, arg).await,
        ("delete", [name]) => {
            let client = context.client().await?;
            let request = pb::AuthUserDeleteRequest { name: name.clone() };
            let reply = client.call(&method::USER_DELETE, &request).await?;
            context.printer.print(&Reply::UserDelete(name, &reply))
        }
        ("get", [name]) => user_get(context, name).await,
        ("passwd", [name]) => {
            let password = new_password(context, name)?;
            if password.is_empty() {
                return bad_args(EMPTY_PASSWORD);
            }

            let client = context.client().await?;
            let request = pb::AuthUserChangePasswordRequest {
                name: name.clone(),
                password,
                hashed_password: String::new(),
            };
            let reply = client.call(&method::USER_CHANGE_PASSWORD, &request).await?;
            context.printer.print(&Reply::UserPassword(&reply))
        }
        ("grant-role", [user, role]) => {
            let client = context.client().await?;
            let request = pb::AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
            let reply = client.call(&method::USER_GRANT_ROLE, &request).await?;
            context.printer.print(&Reply::UserGrant(user, role, &reply))
        }
        ("revoke-role", [name, role]) => {
            let client = context.client().await?;
            let request = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
            let reply = client.call(&method::USER_REVOKE_ROLE, &request).await?;
            context.printer.print(&Reply::UserRevoke(name, role, &reply))
        }
        ("grant-role", _) => {
            bad_args("user grant command requires user name and role name as its argument")
        }
        ("revoke-role", _) => {
            bad_args("user revoke-role requires user name and role name as its argument")
        }
        _ => bad_args(format!("user {action} command requires user name as its argument")),
    }
}

fn new_password(context: &Context, name: &str) -> CommandResult<String> {
    if !context.line.bool("interactive") {
        return piped_password();
    }

    let ask = |prompt: String| read_password(&prompt).or_else(bad_args);
    let first = ask(format!("Password of {name}: "))?;
    if first.is_empty() {
        return bad_args("empty password");
    }
    if ask(format!("Type password of {name} again for confirmation: "))? != first {
        return bad_args("given passwords are different");
    }
    Ok(first)
}

/// Reads a line of standard input as a password.
fn piped_password() -> CommandResult<String> {
    let password = norn_command::stdin::read_line().or_else(bad_args)?;

    // etcdctl drops such spaces, and a login with the same input keeps them.
    if password != password.trim() {
        return bad_args(
            "the password begins or ends with white space: remove that, or set it at the prompt",
        );
    }
    Ok(password.to_owned())
}

async fn user_add(context: &Context, arg: &str) -> CommandResult {
    let no_password = context.line.bool("no-password");
    let given = context.line.text("new-user-password");
    if no_password && !given.is_empty() {
        return bad_args("--no-password and --new-user-password are mutually exclusive");
    }

    let (name, password) = match arg.split_once(':') {
        _ if no_password => (arg, String::new()),
        _ if !given.is_empty() => (arg, given.to_owned()),
        // An unset variable in `name:$PASSWORD` would create a user who cannot log in.
        Some((_, "")) => return bad_args(EMPTY_PASSWORD),
        Some((name, password)) => (name, password.to_owned()),
        None => (arg, new_password(context, arg)?),
    };
    if name.is_empty() {
        return bad_args("empty user name is not allowed");
    }

    // Scripts give an empty line for a certificate's user. etcd would let anybody log in with that.
    let no_password = no_password || password.is_empty();

    let client = context.client().await?;
    let request = pb::AuthUserAddRequest {
        name: name.into(),
        password,
        options: Some(authpb::UserAddOptions { no_password }),
        hashed_password: String::new(),
    };
    let reply = client.call(&method::USER_ADD, &request).await?;
    context.printer.print(&Reply::UserAdd(name, &reply))
}

async fn user_get(context: &Context, name: &str) -> CommandResult {
    let client = context.client().await?;
    let request = pb::AuthUserGetRequest { name: name.into() };
    let reply: pb::AuthUserGetResponse = client.call(&method::USER_GET, &request).await?;
    if !context.line.bool("detail") {
        return context.printer.print(&Reply::UserGet(name, &reply));
    }

    println!("User: {name}");
    for role in &reply.roles {
        println!();
        let request = pb::AuthRoleGetRequest { role: role.clone() };
        let reply = client.call(&method::ROLE_GET, &request).await?;
        context.printer.print(&Reply::RoleGet(role, &reply))?;
    }
    Ok(())
}

pub(crate) async fn role(context: &Context, action: &str) -> CommandResult {
    let args = &context.line.args[..];
    match (action, args) {
        ("list", []) => {
            let client = context.client().await?;
            let reply = client.call(&method::ROLE_LIST, &pb::AuthRoleListRequest {}).await?;
            context.printer.print(&Reply::RoleList(&reply))
        }
        ("list", _) => bad_args("role list command requires no arguments"),
        ("add", [name]) => {
            let client = context.client().await?;
            let request = pb::AuthRoleAddRequest { name: name.clone() };
            let reply = client.call(&method::ROLE_ADD, &request).await?;
            context.printer.print(&Reply::RoleAdd(name, &reply))
        }
        ("delete", [name]) => {
            let client = context.client().await?;
            let request = pb::AuthRoleDeleteRequest { role: name.clone() };
            let reply = client.call(&method::ROLE_DELETE, &request).await?;
            context.printer.print(&Reply::RoleDelete(name, &reply))
        }
        ("get", [name]) => {
            let client = context.client().await?;
            let request = pb::AuthRoleGetRequest { role: name.clone() };
            let reply: pb::AuthRoleGetResponse = client.call(&method::ROLE_GET, &request).await?;
            context.printer.print(&Reply::RoleGet(name, &reply))
        }
        ("grant-permission", [name, kind, rest @ ..]) if !rest.is_empty() => {
            let perm_type = match kind.to_lowercase().as_str() {
                "read" => authpb::permission::Type::Read,
                "write" => authpb::permission::Type::Write,
                "readwrite" => authpb::permission::Type::Readwrite,
                _ => return bad_args(format!("invalid permission type: {kind}")),
            };

            let (key, range_end) = permission_range(context, rest)?;
            let client = context.client().await?;
            let request = pb::AuthRoleGrantPermissionRequest {
                name: name.clone(),
                perm: Some(authpb::Permission { perm_type: perm_type as i32, key, range_end }),
            };
            let reply = client.call(&method::ROLE_GRANT_PERMISSION, &request).await?;
            context.printer.print(&Reply::RoleGrant(name, &reply))
        }
        ("grant-permission", _) => bad_args(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ),
        ("revoke-permission", [name, rest @ ..]) if !rest.is_empty() => {
            let (key, range_end) = permission_range(context, rest)?;
            let client = context.client().await?;
            let request = pb::AuthRoleRevokePermissionRequest {
                role: name.clone(),
                key,
                range_end: range_end.clone(),
            };
            let reply = client.call(&method::ROLE_REVOKE_PERMISSION, &request).await?;
            context.printer.print(&Reply::RoleRevoke(
                name,
                &go::unescape_bytes(&rest[0]),
                &range_end,
                &reply,
            ))
        }
        ("revoke-permission", _) => bad_args(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ),
        _ => bad_args(format!("role {action} command requires role name as its argument")),
    }
}

fn permission_range(context: &Context, rest: &[String]) -> CommandResult<(Bytes, Bytes)> {
    let prefix = context.line.bool("prefix");
    let from_key = context.line.bool("from-key");
    if prefix && from_key {
        return bad_args("--from-key and --prefix flags are mutually exclusive");
    }
    if rest.len() > 1 && (prefix || from_key) {
        let flag = if prefix { "prefix" } else { "from-key" };
        return bad_args(format!("unexpected endkey argument with --{flag} flag"));
    }

    let mut key = go::unescape_bytes(&rest[0]);
    let end = match rest.get(1) {
        Some(end) => go::unescape_bytes(end),
        None if from_key || (prefix && key.is_empty()) => vec![0],
        None if prefix => prefix_end(&key),
        None => Vec::new(),
    };
    if key.is_empty() {
        key = vec![0];
    }
    Ok((key.into(), end.into()))
}
