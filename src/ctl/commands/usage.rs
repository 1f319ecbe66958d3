//! Refuses a command line that its command could not honour, before anything changes.

use norn_command::exit::{CommandResult, bad_args};

use crate::context::Context;
use crate::print::{Printer, Reply};

pub(super) fn check(context: &Context) -> CommandResult {
    let path = &context.line.path[..];
    if let Some(count_max) = arguments_max(path) {
        context.line.limit_arguments(count_max)?;
    }
    if matches!(path, ["endpoint", "hashkv"] | ["ls"]) {
        context.line.uint("rev")?;
    }

    if path != ["version"] {
        check_old_variable(context)?;
    }
    check_format(path, context.printer)
}

/// Refuses to use the default endpoint while the variable of etcdctl 2 names another one.
fn check_old_variable(context: &Context) -> CommandResult {
    let named = std::env::var("ETCDCTL_ENDPOINT").unwrap_or_default();
    let is_default = matches!(norn_go::urls::address(&named), "127.0.0.1:2379" | "localhost:2379");
    let has_endpoints = ["endpoints", "discovery-srv"].iter().any(|flag| context.line.is_set(flag));

    if named.is_empty() || is_default || has_endpoints {
        return Ok(());
    }
    bad_args("ETCDCTL_ENDPOINT is not read, so this machine would be used: set ETCDCTL_ENDPOINTS")
}

/// `None`: the command counts its arguments itself, with etcdctl's message.
fn arguments_max(path: &[&str]) -> Option<usize> {
    match path {
        ["defrag" | "version"]
        | ["endpoint", _]
        | ["lease" | "member", "list"]
        | ["downgrade", "cancel"] => Some(0),
        ["role", "revoke-permission"] => Some(3),
        ["role", "grant-permission"] => Some(4),
        _ => None,
    }
}

/// Fails if a command would make its change, and then be unable to print the reply.
fn check_format(path: &[&str], printer: Printer) -> CommandResult {
    let check = |reply: Reply<'_>| printer.check(&reply);

    match path {
        ["put"] => check(Reply::Put(&empty())),
        ["del"] => check(Reply::Delete(&empty())),
        ["txn"] => check(Reply::Txn(&empty())),
        ["elect"] => check(Reply::Get(&empty())),
        ["lease", "grant"] => check(Reply::LeaseGrant(&empty())),
        ["lease", "revoke"] => check(Reply::LeaseRevoke(0, &empty())),
        ["lease", "keep-alive"] => check(Reply::KeepAlive(&empty())),
        ["alarm", "disarm"] => check(Reply::Alarm(&empty())),
        ["member", "add"] => check(Reply::MemberAdd(&empty())),
        ["member", "remove"] => check(Reply::MemberRemove(0, &empty())),
        ["member", "update"] => check(Reply::MemberUpdate(0, &empty())),
        ["member", "promote"] => check(Reply::MemberPromote(0, &empty())),
        ["move-leader"] => check(Reply::MoveLeader(0, 0, &empty())),
        ["downgrade", _] => check(Reply::Downgrade("", &empty())),
        ["user", "add"] => check(Reply::UserAdd("", &empty())),
        ["user", "delete"] => check(Reply::UserDelete("", &empty())),
        ["user", "passwd"] => check(Reply::UserPassword(&empty())),
        ["user", "grant-role"] => check(Reply::UserGrant("", "", &empty())),
        ["user", "revoke-role"] => check(Reply::UserRevoke("", "", &empty())),
        ["role", "add"] => check(Reply::RoleAdd("", &empty())),
        ["role", "delete"] => check(Reply::RoleDelete("", &empty())),
        ["role", "grant-permission"] => check(Reply::RoleGrant("", &empty())),
        ["role", "revoke-permission"] => check(Reply::RoleRevoke("", b"", b"", &empty())),
        _ => Ok(()),
    }
}

fn empty<T: Default>() -> T {
    T::default()
}
