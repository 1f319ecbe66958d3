//! The services as released: they take a [`Caller`], which does not know its connection.

use bytes::Bytes;

use crate::client_api::auth::{Caller, passwords};
use crate::client_api::grpc::{leader_calls, locks_and_elections, streams};
use crate::connections::reply::{Body, Status};
use crate::routes::Recipe;

macro_rules! services {
    ($($module:ident::$name:ident -> $response:ty,)*) => {$(
        pub async fn $name(caller: &Caller, message: Bytes) -> Result<$response, Status> {
            $module::$name(&caller.into(), message).await
        }
    )*};
}

services! {
    passwords::add_user -> Bytes,
    passwords::authenticate -> Bytes,
    passwords::change_password -> Bytes,
    leader_calls::downgrade -> Bytes,
    leader_calls::time_to_live -> Bytes,
    streams::range -> Body,
}

pub async fn promote(caller: &Caller, message: Bytes) -> Result<Bytes, Status> {
    let token = match &caller.by {
        norn_node::Credentials::Token(token) => Some(&**token),
        _ => None,
    };
    leader_calls::promote(&caller.into(), message, token).await
}

pub async fn snapshot(caller: &Caller) -> Result<Body, Status> {
    streams::snapshot(&caller.into()).await
}

pub async fn run(caller: &Caller, recipe: Recipe, message: Bytes) -> Result<Bytes, Status> {
    locks_and_elections::run(&caller.into(), recipe, message).await
}

pub fn observe(caller: &Caller, message: Bytes) -> Result<Body, Status> {
    let account = &caller.clients.server().account;
    locks_and_elections::observer::observe(account, &caller.into(), message)
}
