//! Logins, tokens, users, roles and permissions.

use http::{HeaderMap, HeaderName, HeaderValue};
use norn_client::{Access, Client, Options, method, prefix};
use norn_proto::{authpb, etcdserverpb as pb};

use super::kv;
use super::leases::{LONG_TTL, grant};
use super::watches::Spread;
use crate::wide::dataset::{Dataset, get, watch};
use crate::wide::outcome::{Outcome, expect_at_least, expect_count};
use crate::wide::row::{Group, Row, read, write};
use crate::wide::trial::{PASSWORD, Setup, Trial, concurrently};

/// Each signing method, and the arguments with which `openssl` prints a key for it.
const JWT_METHODS: [(&str, &str); 5] = [
    ("RS256", "genpkey -algorithm RSA"),
    ("ES256", "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256"),
    ("ES512", "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521"),
    ("EdDSA", "genpkey -algorithm ED25519"),
    ("HS256", "rand -hex 32"),
];
const USUAL_USERS: usize = 50;
const USUAL_PERMISSIONS: usize = 50;
const PERMITTED: Dataset = Dataset::new("/permitted/", 200);

pub(super) fn groups() -> Vec<Group> {
    let rows = vec![
        logins("login with bcrypt", 1),
        kv::gets("get", false),
        kv::put(),
        attach_as_user(),
        grant_permissions(),
        get_with_permissions(),
        add_users(),
        list_users(),
        delete_roles(),
        change_role("change a role beside its watches", "watches", Spread::OneStream(2_000)),
        change_role("change a role beside its watch streams", "streams", Spread::OwnStreams(300)),
    ];
    let mut groups = vec![Group::new("auth", Setup::SimpleTokens, rows)];

    for (method, generate) in JWT_METHODS {
        let rows = vec![logins("login", 10), gets_with_token()];
        groups.push(Group::new(&format!("JWT {method}"), Setup::Jwt { method, generate }, rows));
    }
    groups
}

fn logins(name: &str, usual_count: usize) -> Row {
    write(name, async move |trial| {
        let login = async || {
            let request =
                pb::AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
            let response = trial.call(method::AUTHENTICATE, request).await?;
            expect_at_least("bytes of a token", response.token.len(), 1)
        };
        trial.measure_repeated(trial.scaled(usual_count), login).await
    })
}

fn gets_with_token() -> Row {
    read("get", async |trial| {
        trial.call(method::PUT, PERMITTED.put(0)).await?;

        let get = async |_| kv::expect_keys(trial, get(PERMITTED.key(0)), 1).await;
        trial.measure_calls(trial.scaled(50), get).await
    })
}

/// Adds a user and a role with this name, and returns a client for the user.
async fn add_user_with_role(trial: &Trial, name: &str) -> Outcome<Client> {
    trial.client.add_role(name).await?;
    trial.client.add_user(name, PASSWORD).await?;
    trial.client.grant_role(name, name).await?;

    Ok(Options::new(trial.address.as_str()).user(name, PASSWORD).client()?)
}

fn attach_as_user() -> Row {
    write("a user attaches keys to one lease", async |trial| {
        let user = add_user_with_role(trial, "tenant").await?;
        trial
            .client
            .grant_permission("tenant", Access::ReadWrite, prefix(PERMITTED.prefix))
            .await?;
        user.authenticate().await?;

        let keys = Dataset { lease: grant(trial, LONG_TTL).await?, ..PERMITTED };
        let put = async |index| Ok(user.call(&method::PUT, &keys.put(index)).await?);
        trial.measure_calls(trial.scaled(keys.usual_count), put).await
    })
}

/// Lets a role read single keys.
async fn permit_keys(trial: &Trial, role: &str) -> Outcome {
    let permit = async |index| {
        Ok(trial.client.grant_permission(role, Access::Read, PERMITTED.key(index)).await?)
    };
    concurrently(trial.scaled(USUAL_PERMISSIONS), permit).await
}

fn grant_permissions() -> Row {
    write("grant permissions", async |trial| {
        trial.client.add_role("granted").await?;
        let cost = trial.measure(permit_keys(trial, "granted")).await?;

        let permissions = trial.client.permissions("granted").await?;
        expect_count("permissions", permissions.len(), trial.scaled(USUAL_PERMISSIONS))?;
        Ok(cost)
    })
}

fn get_with_permissions() -> Row {
    read("get with many permissions", async |trial| {
        let user = add_user_with_role(trial, "reader").await?;
        permit_keys(trial, "reader").await?;
        trial.call(method::PUT, PERMITTED.put(0)).await?;
        user.authenticate().await?;

        let get = async |_| {
            let response = user.call(&method::RANGE, &get(PERMITTED.key(0))).await?;
            expect_count("keys", response.kvs.len(), 1)
        };
        trial.measure_calls(1_000, get).await
    })
}

/// Adds users without passwords, each with a role of the same name.
async fn add_many_users(trial: &Trial) -> Outcome {
    let add = async |index| {
        let name = format!("user-{index}");
        let options = Some(authpb::UserAddOptions { no_password: true });
        let request = pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() };

        trial.call(method::USER_ADD, request).await?;
        trial.client.add_role(&name).await?;
        Ok(trial.client.grant_role(&name, &name).await?)
    };
    concurrently(trial.scaled(USUAL_USERS), add).await
}

/// Adds the users, unless an earlier row has done so.
async fn ensure_users(trial: &Trial) -> Outcome {
    if trial.client.users().await?.iter().any(|name| name == "user-0") {
        return Ok(());
    }
    add_many_users(trial).await
}

fn add_users() -> Row {
    write("add users and roles", async |trial| trial.measure(add_many_users(trial)).await)
}

fn list_users() -> Row {
    read("list users and roles", async |trial| {
        ensure_users(trial).await?;

        let count = trial.scaled(USUAL_USERS);
        let list = async || {
            expect_at_least("users", trial.client.users().await?.len(), count)?;
            expect_at_least("roles", trial.client.roles().await?.len(), count)
        };
        trial.measure_repeated(50, list).await
    })
}

fn delete_roles() -> Row {
    write("delete roles", async |trial| {
        ensure_users(trial).await?;

        let delete = async |index| Ok(trial.client.delete_role(&format!("user-{index}")).await?);
        trial.measure_calls(trial.scaled(USUAL_USERS), delete).await
    })
}

/// Grants a permission to a role and revokes it, while a user with that role watches other keys.
fn change_role(name: &str, role: &'static str, spread: Spread) -> Row {
    const CHANGES: usize = 20;

    write(name, async move |trial| {
        add_user_with_role(trial, role).await?;
        trial.client.grant_permission(role, Access::Read, prefix(PERMITTED.prefix)).await?;

        let headers = log_in(trial, role).await?;
        let mut watchers = spread.open_with(trial, &headers, |_| watch(PERMITTED.key(0))).await?;

        let change = async || {
            trial.client.grant_permission(role, Access::Read, "other").await?;
            Ok(trial.client.revoke_permission(role, "other").await?)
        };
        let cost = trial.measure_repeated(CHANGES, change).await?;

        // All watches must have outlasted the changes.
        trial.call(method::PUT, PERMITTED.put(0)).await?;
        watchers.receive(1).await?;
        Ok(cost)
    })
}

/// Returns the headers of a call by this user.
async fn log_in(trial: &Trial, name: &str) -> Outcome<HeaderMap> {
    let request = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
    let token = trial.call(method::AUTHENTICATE, request).await?.token;
    let token = HeaderValue::try_from(token).expect("a token is printable");

    Ok(HeaderMap::from_iter([(HeaderName::from_static("token"), token)]))
}
