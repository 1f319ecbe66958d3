//! Which requests are audited, and with which of their fields. Every field is listed explicitly, so
//! that no value, password, hash or token can reach the log.

use bytes::Bytes;
use norn_node::{AuthCall, AuthRequest, Command, Method};
use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::alarm_request::AlarmAction;
use norn_proto::etcdserverpb::request_op::Request;

use super::{Field, Record};
use crate::telemetry::summary::{self, decode};

fn record(operation: &'static str, fields: Vec<(&'static str, Field)>) -> Record {
    Record { operation, fields, ..Record::default() }
}

fn key_range(key: &[u8], end: &[u8]) -> Vec<(&'static str, Field)> {
    let end = (!end.is_empty()).then(|| ("range_end", Field::text(end)));
    [("key", Field::text(key))].into_iter().chain(end).collect()
}

/// Describes a command. `None` if it is not audited. If it has no changes, which name its keys,
/// the record names the first key that it would have written.
pub(crate) fn describe_command(command: &Command, has_changes: bool) -> Option<Record> {
    let lease = |id: i64| ("lease", Field::Id(id.cast_unsigned()));
    let keys = |key, end| if has_changes { Vec::new() } else { key_range(key, end) };
    Some(match command {
        Command::Put(r) => record("Put", keys(&r.key, &[])),
        Command::DeleteRange(r) => record("DeleteRange", keys(&r.key, &r.range_end)),
        Command::Txn(r) => {
            let (key, end) = first_write(r)?;
            record("Txn", keys(key, end))
        }
        Command::Compaction(r) => {
            record("Compact", vec![("compact_revision", Field::Number(r.revision))])
        }
        Command::LeaseGrant(r) => {
            record("LeaseGrant", vec![lease(r.id), ("ttl", Field::Number(r.ttl))])
        }
        Command::LeaseRevoke(r) => record("LeaseRevoke", vec![lease(r.id)]),
        Command::Alarm(r) if r.action() != AlarmAction::Get => {
            let fields = vec![
                ("action", Field::text(r.action().as_str_name())),
                ("alarm", Field::text(r.alarm().as_str_name())),
                ("target_member", Field::Id(r.member_id)),
            ];
            record("Alarm", fields)
        }
        Command::Auth(r) => describe_auth(r)?,
        _ => return None,
    })
}

fn first_write(txn: &pb::TxnRequest) -> Option<(&[u8], &[u8])> {
    txn.success.iter().chain(&txn.failure).find_map(|op| match op.request.as_ref()? {
        Request::RequestPut(r) => Some((&r.key[..], &[][..])),
        Request::RequestDeleteRange(r) => Some((&r.key[..], &r.range_end[..])),
        Request::RequestTxn(r) => first_write(r),
        Request::RequestRange(_) => None,
    })
}

fn describe_auth(request: &AuthRequest) -> Option<Record> {
    let user = |name: &String| ("target_user", Field::text(name));
    let role = |name: &String| ("role", Field::text(name));
    Some(match request {
        AuthRequest::Enable(_) => record("AuthEnable", Vec::new()),
        AuthRequest::Disable(_) => record("AuthDisable", Vec::new()),
        AuthRequest::Authenticate(r) => describe_authentication(&r.name),
        AuthRequest::UserAdd(r) => record("UserAdd", vec![user(&r.name)]),
        AuthRequest::UserDelete(r) => record("UserDelete", vec![user(&r.name)]),
        AuthRequest::UserChangePassword(r) => record("UserChangePassword", vec![user(&r.name)]),
        AuthRequest::UserGrantRole(r) => {
            record("UserGrantRole", vec![user(&r.user), role(&r.role)])
        }
        AuthRequest::UserRevokeRole(r) => {
            record("UserRevokeRole", vec![user(&r.name), role(&r.role)])
        }
        AuthRequest::RoleAdd(r) => record("RoleAdd", vec![role(&r.name)]),
        AuthRequest::RoleDelete(r) => record("RoleDelete", vec![role(&r.role)]),
        AuthRequest::RoleGrantPermission(r) => {
            let mut fields = vec![role(&r.name)];
            if let Some(permission) = &r.perm {
                fields.push(("permission", Field::text(permission.perm_type().as_str_name())));
                fields.extend(key_range(&permission.key, &permission.range_end));
            }
            record("RoleGrantPermission", fields)
        }
        AuthRequest::RoleRevokePermission(r) => {
            let fields = [role(&r.role)].into_iter().chain(key_range(&r.key, &r.range_end));
            record("RoleRevokePermission", fields.collect())
        }
        AuthRequest::Status(_)
        | AuthRequest::UserGet(_)
        | AuthRequest::UserList(_)
        | AuthRequest::RoleList(_)
        | AuthRequest::RoleGet(_) => return None,
    })
}

pub(crate) fn describe_authentication(user: &str) -> Record {
    record("Authenticate", vec![("target_user", Field::text(user))])
}

/// Describes a call to the node. `None` if it is malformed or not audited.
pub(crate) fn describe_call(method: Method, body: &Bytes) -> Option<Record> {
    let member = |id| ("target_member", Field::Id(id));
    let urls = |urls: &[String]| ("peer_urls", Field::text(urls.join(",")));
    match method {
        Method::Range => None,
        Method::Alarm => describe_command(&Command::Alarm(decode(body)?), false),
        // The caller records a failed authentication, whichever step fails.
        Method::Auth(AuthCall::Authenticate) => None,
        Method::Auth(call) => describe_auth(&AuthRequest::decode(call, body.clone()).ok()?),
        Method::MemberAdd => {
            let r: pb::MemberAddRequest = decode(body)?;
            let kind = Field::text(if r.is_learner { "learner" } else { "voter" });
            Some(record("MemberAdd", vec![urls(&r.peer_ur_ls), ("as", kind)]))
        }
        Method::MemberRemove => {
            Some(record("MemberRemove", vec![member(decode::<pb::MemberRemoveRequest>(body)?.id)]))
        }
        Method::MemberUpdate => {
            let r: pb::MemberUpdateRequest = decode(body)?;
            Some(record("MemberUpdate", vec![member(r.id), urls(&r.peer_ur_ls)]))
        }
        Method::MemberPromote => {
            let r: pb::MemberPromoteRequest = decode(body)?;
            Some(record("MemberPromote", vec![member(r.id)]))
        }
        Method::MoveLeader => {
            let r: pb::MoveLeaderRequest = decode(body)?;
            Some(record("MoveLeader", vec![member(r.target_id)]))
        }
        Method::Downgrade => {
            let r: pb::DowngradeRequest = decode(body)?;
            let action = ("action", Field::text(r.action().as_str_name()));
            Some(record("Downgrade", vec![action, ("version", Field::text(&r.version))]))
        }
        Method::Defragment => Some(record("Defragment", Vec::new())),
        Method::Export => Some(record("Snapshot", Vec::new())),
        _ => describe_command(&summary::command(method, body)?, false),
    }
}
