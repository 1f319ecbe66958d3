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
    let mut fields = vec![("key", Field::text(key))];
    if !end.is_empty() {
        fields.push(("range_end", Field::text(end)));
    }
    fields
}

/// Describes a command. `None` if it is not audited. If it has no changes, which name its keys,
/// the record names the first key that it would have written.
pub(crate) fn describe_command(command: &Command, has_changes: bool) -> Option<Record> {
    let lease = |id: i64| ("lease", Field::Id(id.cast_unsigned()));
    let keys = |key, end| if has_changes { Vec::new() } else { key_range(key, end) };
    Some(match command {
        Command::Put(request) => record("Put", keys(&request.key, &[])),
        Command::DeleteRange(request) => {
            record("DeleteRange", keys(&request.key, &request.range_end))
        }
        Command::Txn(request) => {
            let (key, end) = first_write(request)?;
            record("Txn", keys(key, end))
        }
        Command::Compaction(request) => {
            record("Compact", vec![("compact_revision", Field::Number(request.revision))])
        }
        Command::LeaseGrant(request) => {
            record("LeaseGrant", vec![lease(request.id), ("ttl", Field::Number(request.ttl))])
        }
        Command::LeaseRevoke(request) => record("LeaseRevoke", vec![lease(request.id)]),
        Command::Alarm(request) if request.action() != AlarmAction::Get => {
            let fields = vec![
                ("action", Field::text(request.action().as_str_name())),
                ("alarm", Field::text(request.alarm().as_str_name())),
                ("target_member", Field::Id(request.member_id)),
            ];
            record("Alarm", fields)
        }
        Command::Auth(request) => describe_auth(request)?,
        _ => return None,
    })
}

fn first_write(txn: &pb::TxnRequest) -> Option<(&[u8], &[u8])> {
    txn.success.iter().chain(&txn.failure).find_map(|op| match op.request.as_ref()? {
        Request::RequestPut(request) => Some((&request.key[..], &[][..])),
        Request::RequestDeleteRange(request) => Some((&request.key[..], &request.range_end[..])),
        Request::RequestTxn(request) => first_write(request),
        Request::RequestRange(_) => None,
    })
}

fn describe_auth(request: &AuthRequest) -> Option<Record> {
    let user = |name: &String| ("target_user", Field::text(name));
    let role = |name: &String| ("role", Field::text(name));
    Some(match request {
        AuthRequest::Enable(_) => record("AuthEnable", Vec::new()),
        AuthRequest::Disable(_) => record("AuthDisable", Vec::new()),
        AuthRequest::Authenticate(request) => describe_authentication(&request.name),
        AuthRequest::UserAdd(request) => record("UserAdd", vec![user(&request.name)]),
        AuthRequest::UserDelete(request) => record("UserDelete", vec![user(&request.name)]),
        AuthRequest::UserChangePassword(request) => {
            record("UserChangePassword", vec![user(&request.name)])
        }
        AuthRequest::UserGrantRole(request) => {
            record("UserGrantRole", vec![user(&request.user), role(&request.role)])
        }
        AuthRequest::UserRevokeRole(request) => {
            record("UserRevokeRole", vec![user(&request.name), role(&request.role)])
        }
        AuthRequest::RoleAdd(request) => record("RoleAdd", vec![role(&request.name)]),
        AuthRequest::RoleDelete(request) => record("RoleDelete", vec![role(&request.role)]),
        AuthRequest::RoleGrantPermission(request) => {
            let mut fields = vec![role(&request.name)];
            if let Some(permission) = &request.perm {
                fields.push(("permission", Field::text(permission.perm_type().as_str_name())));
                fields.extend(key_range(&permission.key, &permission.range_end));
            }
            record("RoleGrantPermission", fields)
        }
        AuthRequest::RoleRevokePermission(request) => {
            let fields = [role(&request.role)]
                .into_iter()
                .chain(key_range(&request.key, &request.range_end));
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
            let request: pb::MemberAddRequest = decode(body)?;
            let kind = Field::text(if request.is_learner { "learner" } else { "voter" });
            Some(record("MemberAdd", vec![urls(&request.peer_ur_ls), ("as", kind)]))
        }
        Method::MemberRemove => {
            Some(record("MemberRemove", vec![member(decode::<pb::MemberRemoveRequest>(body)?.id)]))
        }
        Method::MemberUpdate => {
            let request: pb::MemberUpdateRequest = decode(body)?;
            Some(record("MemberUpdate", vec![member(request.id), urls(&request.peer_ur_ls)]))
        }
        Method::MemberPromote => {
            let request: pb::MemberPromoteRequest = decode(body)?;
            Some(record("MemberPromote", vec![member(request.id)]))
        }
        Method::MoveLeader => {
            let request: pb::MoveLeaderRequest = decode(body)?;
            Some(record("MoveLeader", vec![member(request.target_id)]))
        }
        Method::Downgrade => {
            let request: pb::DowngradeRequest = decode(body)?;
            let action = ("action", Field::text(request.action().as_str_name()));
            Some(record("Downgrade", vec![action, ("version", Field::text(&request.version))]))
        }
        Method::Defragment => Some(record("Defragment", Vec::new())),
        Method::Export => Some(record("Snapshot", Vec::new())),
        _ => describe_command(&summary::command(method, body)?, false),
    }
}
