//! Password hashing and verification. They run on separate threads, because bcrypt takes a tenth of
//! a second by design. The node and the log see only hashes.

use std::rc::Rc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use norn_node::{AuthCall, Code, Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use super::Rpc;
use crate::connections::reply::Status;
use crate::event_loop::Core;
use crate::jwt::Claims;
use crate::membership::root_password::PASSWORD_BYTES_MAX;
use crate::platform::runtime::{self, time};
use crate::senders;

/// Attempts to read a password. One failover seldom has more than two elections.
const PASSWORD_READS_MAX: usize = 4;
const TOKEN_LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Error::Malformed(error.to_string()).into())
}

/// Enables authentication, unless that would take a working member out of the cluster.
pub(crate) async fn enable_auth(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    let checked = senders::auth_check::check_cluster(&rpc.core).await;
    checked.map_err(|refusal| Status::new(Code::FailedPrecondition, refusal.to_string()))?;

    Ok(rpc.call(Method::Auth(AuthCall::Enable), message).await?)
}

pub(crate) async fn add_user(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    let mut request: pb::AuthUserAddRequest = decode(message)?;
    let has_no_password = request.options.is_some_and(|options| options.no_password);

    request.hashed_password.clear();
    if !has_no_password {
        request.hashed_password = hash(&rpc.core, std::mem::take(&mut request.password)).await?;
    }
    request.password.clear();

    let method = Method::Auth(AuthCall::UserAdd);
    Ok(rpc.call(method, request.encode_to_vec().into()).await?)
}

pub(crate) async fn change_password(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    let mut request: pb::AuthUserChangePasswordRequest = decode(message)?;
    // As in etcd, without a password the hash in the client's request is used.
    if !request.password.is_empty() {
        request.hashed_password = hash(&rpc.core, std::mem::take(&mut request.password)).await?;
    }

    let method = Method::Auth(AuthCall::UserChangePassword);
    Ok(rpc.call(method, request.encode_to_vec().into()).await?)
}

/// Verifies the password against the hash from a linearizable read, and then replicates the new
/// token. If the auth store changed in between, it starts over, because the password may have
/// changed.
pub(crate) async fn authenticate(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    let request: pb::AuthenticateRequest = decode(message)?;
    let issued = issue_token(rpc, &request).await;
    if let Err(status) = &issued {
        rpc.observers.audit.record_failed_authentication(
            &rpc.context.origin,
            &request.name,
            &status.message,
        );
    }
    issued
}

async fn issue_token(rpc: &Rpc, request: &pb::AuthenticateRequest) -> Result<Bytes, Status> {
    loop {
        // The read is the server's own, because the client has no token yet, or an expired one. Its
        // result is the hash, followed by the auth revision in 8 bytes.
        let stored = read_password(rpc, &request.name).await?;
        let (hash, revision) = stored.split_at(stored.len().saturating_sub(8));
        let hash = String::from_utf8_lossy(hash).into_owned();

        let password = request.password.clone();
        let is_right = move || bcrypt::verify(password, &hash).unwrap_or(false);
        if is_empty(&request.password) || !runtime::run_blocking(is_right).await {
            return Err(Error::AuthFailed.into());
        }

        let authenticate = pb::InternalAuthenticateRequest {
            name: request.name.clone(),
            // With JWTs this is empty, so that the node creates no simple token that it would have
            // to store.
            simple_token: match rpc.core.signed_tokens {
                Some(_) => String::new(),
                None => token_letters(&runtime::secure_random()),
            },
            // The log needs no password.
            password: String::new(),
        };

        let method = Method::Auth(AuthCall::Authenticate);
        let reply = rpc.call_as_server(method, authenticate.encode_to_vec().into()).await?;

        // If the auth store has changed since the read, the password may have changed too.
        let current_revision = rpc.with_node(|node| node.auth_revision());
        if current_revision.to_be_bytes() == *revision {
            return attach_jwt(&rpc.core, request.name.clone(), current_revision, reply);
        }
    }
}

/// Whether bcrypt takes a password for the empty one, which an unset variable gives to a user.
fn is_empty(password: &str) -> bool {
    password.bytes().take(PASSWORD_BYTES_MAX).all(|byte| byte == 0)
}

/// Reads a user's password hash and the auth revision. A read that a change of the leader has
/// aborted is retried, because clients do not retry a login, and etcd's client ends its watches if
/// a login fails.
async fn read_password(rpc: &Rpc, name: &str) -> Result<Bytes, Error> {
    let read = async || rpc.call_as_server(Method::Password, name.to_owned().into()).await;

    for _ in 1..PASSWORD_READS_MAX {
        match read().await {
            Err(Error::LeaderChanged) => {}
            result => return result,
        }
    }
    read().await
}

/// Puts a JWT into the reply, if the server uses JWTs.
fn attach_jwt(core: &Core, user: String, revision: u64, reply: Bytes) -> Result<Bytes, Status> {
    let Some(tokens) = &core.signed_tokens else { return Ok(reply) };
    let token = tokens.issue(&Claims { user, revision }, time::unix()).ok_or_else(|| {
        Status::new(Code::Unknown, "auth: token signing attempted with verify-only key")
    })?;

    let reply: pb::AuthenticateResponse = decode(reply)?;
    Ok(pb::AuthenticateResponse { token, ..reply }.encode_to_vec().into())
}

/// Hashes a password into the form used in the log: the bcrypt string in base64.
pub(crate) async fn hash(core: &Rc<Core>, password: String) -> Result<String, Status> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
    }

    let cost = core.bcrypt_cost;
    let salt = runtime::secure_random();
    let hashed = runtime::run_blocking(move || bcrypt::hash_with_salt(password, cost, salt)).await;
    let hashed = hashed.map_err(|error| Status::new(Code::Unknown, format!("bcrypt: {error}")))?;
    Ok(BASE64_STANDARD.encode(hashed.format_for_version(bcrypt::Version::TwoA)))
}

/// Maps random bytes to letters. 256 is not a multiple of 52, so there is a slight bias: 5.6 of 5.7
/// bits per letter remain.
fn token_letters(secret: &[u8; 16]) -> String {
    secret.iter().map(|byte| char::from(TOKEN_LETTERS[usize::from(*byte) % 52])).collect()
}
