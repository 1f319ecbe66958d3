//! The default format: short lines for people and shell scripts.

use norn_go as go;
use norn_proto::etcdserverpb as pb;
use norn_proto::{authpb, mvccpb};
use pb::response_op::Response;

use super::output::Output;
use super::{Health, Printer, Reply, hash_rows, is_put, member_rows, prefix_end, status_rows};

pub(super) fn render(out: &mut Output<'_>, reply: &Reply<'_>, printer: &Printer) {
    let mut line = |text: String| write_line(out, &text);
    match reply {
        Reply::Get(response) => {
            response.kvs.iter().for_each(|kv| write_key_value(out, kv, printer));
        }
        Reply::Put(response) => {
            line("OK".into());
            response.prev_kv.iter().for_each(|kv| write_key_value(out, kv, printer));
        }
        Reply::Delete(response) => {
            line(response.deleted.to_string());
            response.prev_kvs.iter().for_each(|kv| write_key_value(out, kv, printer));
        }
        Reply::Txn(response) => write_txn(out, response, printer),
        Reply::Watch(response) => write_watch(out, response, printer),
        Reply::LeaseGrant(response) => {
            line(format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl));
        }
        Reply::LeaseRevoke(id, _) => line(format!("lease {id:016x} revoked")),
        Reply::KeepAlive(response) => {
            line(format!("lease {:016x} keepalived with TTL({})", response.id, response.ttl));
        }
        Reply::TimeToLive(response, with_keys) => write_time_to_live(out, response, *with_keys),
        Reply::Leases(response) => {
            line(format!("found {} leases", response.leases.len()));
            response.leases.iter().for_each(|lease| line(format!("{:016x}", lease.id)));
        }
        Reply::Alarm(response) => response.alarms.iter().for_each(|alarm| line(alarm_text(alarm))),
        Reply::MemberAdd(response) => line(added_member_text(response)),
        Reply::MemberRemove(id, response) => member_line(out, *id, "removed from", response.header),
        Reply::MemberUpdate(id, response) => member_line(out, *id, "updated in", response.header),
        Reply::MemberPromote(id, response) => member_line(out, *id, "promoted in", response.header),
        Reply::MemberList(response) => {
            member_rows(response).iter().for_each(|row| line(row.join(", ")));
        }
        Reply::Health(all) => {
            all.iter().filter(|health| health.healthy).for_each(|health| line(health_text(health)));
        }
        Reply::Status(all) => status_rows(all).iter().for_each(|row| line(row.join(", "))),
        Reply::HashKv(all) => hash_rows(all).iter().for_each(|row| line(row.join(", "))),
        Reply::MoveLeader(from, to, _) => {
            line(format!("Leadership transferred from {from:x} to {to:x}"));
        }
        Reply::Downgrade(action, response) => {
            line(format!("Downgrade {action} success, cluster version {}", response.version));
        }
        Reply::AuthStatus(response) => {
            line(format!("Authentication Status: {}", response.enabled));
            line(format!("AuthRevision: {}", response.auth_revision));
        }
        Reply::RoleAdd(role, _) => line(format!("Role {role} created")),
        Reply::RoleGet(role, response) => role_text(out, role, &response.perm),
        Reply::RoleDelete(role, _) => line(format!("Role {role} deleted")),
        Reply::RoleList(response) => response.roles.iter().for_each(|role| line(role.clone())),
        Reply::RoleGrant(role, _) => line(format!("Role {role} updated")),
        Reply::RoleRevoke(role, key, end, _) => line(revoked_permission_text(role, key, end)),
        Reply::UserAdd(user, _) => line(format!("User {user} created")),
        Reply::UserGet(user, response) => {
            line(format!("User: {user}"));
            let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
            line(format!("Roles:{roles}"));
        }
        Reply::UserList(response) => response.users.iter().for_each(|user| line(user.clone())),
        Reply::UserDelete(user, _) => line(format!("User {user} deleted")),
        Reply::UserPassword(_) => line("Password updated".into()),
        Reply::UserGrant(user, role, _) => line(format!("Role {role} is granted to user {user}")),
        Reply::UserRevoke(user, role, _) => {
            line(format!("Role {role} is revoked from user {user}"));
        }
    }
}

fn write_line(out: &mut Output<'_>, text: &str) {
    out.write(text.as_bytes());
    out.write(b"\n");
}

fn write_txn(out: &mut Output<'_>, response: &pb::TxnResponse, printer: &Printer) {
    write_line(out, if response.succeeded { "SUCCESS" } else { "FAILURE" });
    for op in &response.responses {
        out.write(b"\n");
        match &op.response {
            Some(Response::ResponseRange(response)) => render(out, &Reply::Get(response), printer),
            Some(Response::ResponsePut(response)) => render(out, &Reply::Put(response), printer),
            Some(Response::ResponseDeleteRange(response)) => {
                render(out, &Reply::Delete(response), printer);
            }
            other => write_line(out, &format!("unexpected response {other:?}")),
        }
    }
}

fn write_watch(out: &mut Output<'_>, response: &pb::WatchResponse, printer: &Printer) {
    if response.events.is_empty() && !response.canceled && !response.created {
        write_line(
            out,
            &format!("progress notify: {}", response.header.unwrap_or_default().revision),
        );
    }
    for event in &response.events {
        out.write(if is_put(event) { b"PUT\n" } else { b"DELETE\n" });
        if let Some(kv) = &event.prev_kv {
            write_key_value(out, kv, printer);
        }
        write_key_value(out, event.kv.as_ref().unwrap_or(&mvccpb::KeyValue::default()), printer);
    }
}

fn write_time_to_live(
    out: &mut Output<'_>,
    response: &pb::LeaseTimeToLiveResponse,
    with_keys: bool,
) {
    if response.granted_ttl == 0 && response.ttl == -1 {
        return write_line(out, &format!("lease {:016x} already expired", response.id));
    }

    let text = format!(
        "lease {:016x} granted with TTL({}s), remaining({}s)",
        response.id, response.granted_ttl, response.ttl
    );
    out.write(text.as_bytes());
    if with_keys {
        out.write(b", attached keys([");
        out.write(&response.keys.join(&b' '));
        out.write(b"])");
    }
    out.write(b"\n");
}

fn alarm_text(alarm: &pb::AlarmMember) -> String {
    format!("memberID:{} alarm:{}", alarm.member_id, alarm_name(alarm.alarm))
}

fn added_member_text(response: &pb::MemberAddResponse) -> String {
    let member = response.member.clone().unwrap_or_default();
    let how = if member.is_learner { " as learner" } else { "" };
    let cluster = response.header.unwrap_or_default().cluster_id;
    format!("Member {:>16x} added{how} to cluster {cluster:>16x}", member.id)
}

fn health_text(health: &Health) -> String {
    let took = go::format_duration(health.took);
    format!("{} is healthy: successfully committed proposal: took = {took}", health.endpoint)
}

fn revoked_permission_text(role: &str, key: &[u8], end: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    match end {
        b"" => format!("Permission of key {key} is revoked from role {role}"),
        b"\0" => {
            format!("Permission of range [{key}, <open ended> is revoked from role {role}")
        }
        end => format!(
            "Permission of range [{key}, {}) is revoked from role {role}",
            String::from_utf8_lossy(end)
        ),
    }
}

pub(super) fn alarm_name(alarm: i32) -> String {
    pb::AlarmType::try_from(alarm)
        .map_or_else(|_| alarm.to_string(), |alarm| alarm.as_str_name().to_owned())
}

fn member_line(out: &mut Output<'_>, id: u64, what: &str, header: Option<pb::ResponseHeader>) {
    let cluster = header.unwrap_or_default().cluster_id;
    out.write(format!("Member {id:>16x} {what} cluster {cluster:>16x}\n").as_bytes());
}

fn write_key_value(out: &mut Output<'_>, kv: &mvccpb::KeyValue, printer: &Printer) {
    if !printer.values_only {
        bytes_line(out, &kv.key, printer.hex);
    }
    bytes_line(out, &kv.value, printer.hex);
}

fn bytes_line(out: &mut Output<'_>, bytes: &[u8], hex: bool) {
    if hex {
        for byte in bytes {
            let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
            out.write(&[b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]);
        }
    } else {
        out.write(bytes);
    }
    out.write(b"\n");
}

fn role_text(out: &mut Output<'_>, role: &str, permissions: &[authpb::Permission]) {
    use authpb::permission::Type::{Read, Readwrite, Write};
    let mut section = |title: &str, kinds: [authpb::permission::Type; 2]| {
        out.write(title.as_bytes());
        out.write(b"\n");
        if role == "root" && permissions.is_empty() {
            out.write(b"\t[, <open ended>\n");
        }
        for permission in permissions
            .iter()
            .filter(|permission| kinds.iter().any(|kind| *kind as i32 == permission.perm_type))
        {
            let key = String::from_utf8_lossy(&permission.key);
            let end = &permission.range_end[..];
            let text = match end {
                b"" => format!("\t{key}\n"),
                b"\0" => format!("\t[{key}, <open ended>\n"),
                _ => {
                    let prefix = if end == prefix_end(&permission.key) {
                        format!(" (prefix {key})")
                    } else {
                        String::new()
                    };
                    format!("\t[{key}, {}){prefix}\n", String::from_utf8_lossy(end))
                }
            };
            out.write(text.as_bytes());
        }
    };

    section(&format!("Role {role}\nKV Read:"), [Read, Readwrite]);
    section("KV Write:", [Write, Readwrite]);
}
