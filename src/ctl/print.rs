//! Formats replies as text, with a printer for each output format. The output matches etcdctl's
//! byte for byte.
//!
//! Printers are pure functions from a reply to bytes, so tests need no server.

mod fields;
mod json;
mod json_object;
mod output;
mod proto;
mod simple;
mod table;

use std::time::Duration;

use norn_command::exit::{self, CommandError, CommandResult};
use norn_go as go;
use norn_proto::{etcdserverpb as pb, mvccpb};

use self::output::Output;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Fields,
    Json,
    Protobuf,
    Simple,
    Table,
}

/// Health of one endpoint, as observed by the client.
#[derive(Debug, Clone)]
pub struct Health {
    pub endpoint: String,
    pub(crate) healthy: bool,
    pub took: Duration,
    pub error: String,
}

/// All replies that commands print.
#[derive(Debug)]
pub(crate) enum Reply<'a> {
    Get(&'a pb::RangeResponse),
    Put(&'a pb::PutResponse),
    Delete(&'a pb::DeleteRangeResponse),
    Txn(&'a pb::TxnResponse),
    Watch(&'a pb::WatchResponse),
    LeaseGrant(&'a pb::LeaseGrantResponse),
    LeaseRevoke(i64, &'a pb::LeaseRevokeResponse),
    /// The flag is true if the keys were requested.
    TimeToLive(&'a pb::LeaseTimeToLiveResponse, bool),
    KeepAlive(&'a pb::LeaseKeepAliveResponse),
    Leases(&'a pb::LeaseLeasesResponse),
    Alarm(&'a pb::AlarmResponse),
    MemberAdd(&'a pb::MemberAddResponse),
    MemberRemove(u64, &'a pb::MemberRemoveResponse),
    MemberUpdate(u64, &'a pb::MemberUpdateResponse),
    MemberPromote(u64, &'a pb::MemberPromoteResponse),
    MemberList(&'a pb::MemberListResponse),
    Health(&'a [Health]),
    Status(&'a [(String, pb::StatusResponse)]),
    HashKv(&'a [(String, pb::HashKvResponse)]),
    /// Ids of the old leader and of the new one.
    MoveLeader(u64, u64, &'a pb::MoveLeaderResponse),
    Downgrade(&'static str, &'a pb::DowngradeResponse),
    AuthStatus(&'a pb::AuthStatusResponse),
    RoleAdd(&'a str, &'a pb::AuthRoleAddResponse),
    RoleGet(&'a str, &'a pb::AuthRoleGetResponse),
    RoleDelete(&'a str, &'a pb::AuthRoleDeleteResponse),
    RoleList(&'a pb::AuthRoleListResponse),
    RoleGrant(&'a str, &'a pb::AuthRoleGrantPermissionResponse),
    /// Role, key, and end of the range.
    RoleRevoke(&'a str, &'a [u8], &'a [u8], &'a pb::AuthRoleRevokePermissionResponse),
    UserAdd(&'a str, &'a pb::AuthUserAddResponse),
    UserGet(&'a str, &'a pb::AuthUserGetResponse),
    UserList(&'a pb::AuthUserListResponse),
    UserDelete(&'a str, &'a pb::AuthUserDeleteResponse),
    UserPassword(&'a pb::AuthUserChangePasswordResponse),
    UserGrant(&'a str, &'a str, &'a pb::AuthUserGrantRoleResponse),
    UserRevoke(&'a str, &'a str, &'a pb::AuthUserRevokeRoleResponse),
}

/// The error for a format that cannot show this reply.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unsupported;

#[derive(Debug, Clone, Copy)]
pub struct Printer {
    pub format: Format,
    pub(crate) hex: bool,
    /// Whether `get --print-value-only` is set.
    pub(crate) values_only: bool,
}

impl Printer {
    pub fn new(format: &str, hex: bool) -> CommandResult<Self> {
        let format = match format {
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "simple" => Format::Simple,
            "table" => Format::Table,
            _ => return Err(CommandError::new(exit::BAD_FEATURE, "unsupported output format")),
        };
        Ok(Self { format, hex, values_only: false })
    }

    fn render(&self, out: &mut Output<'_>, reply: &Reply<'_>) -> Result<(), Unsupported> {
        match self.format {
            Format::Simple => simple::render(out, reply, self),
            Format::Fields => fields::render(out, reply, self.hex)?,
            Format::Json => json::render(out, reply, self.hex),
            Format::Protobuf => proto::render(out, reply)?,
            Format::Table => table::render(out, reply)?,
        }
        Ok(())
    }

    /// Fails if the format cannot show this kind of reply.
    pub(crate) fn check(&self, reply: &Reply<'_>) -> CommandResult {
        self.render_or_fail(&mut Output::new(&mut std::io::sink()), reply)
    }

    fn render_or_fail(&self, out: &mut Output<'_>, reply: &Reply<'_>) -> CommandResult {
        self.render(out, reply).map_err(|Unsupported| {
            let name = match self.format {
                Format::Fields => "fields",
                Format::Json => "json",
                Format::Protobuf => "protobuf",
                Format::Simple => "simple",
                Format::Table => "table",
            };
            CommandError::new(exit::BAD_FEATURE, format!("{name} not supported as output format"))
        })
    }

    pub(crate) fn print(&self, reply: &Reply<'_>) -> CommandResult {
        let mut stdout = std::io::stdout().lock();
        let mut out = Output::new(&mut stdout);
        self.render_or_fail(&mut out, reply)?;

        match out.finish() {
            // Without this exit, a watch would run forever after its reader has closed the pipe.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
                norn_go::exit_with_sigpipe_status()
            }
            written => written.map_err(|error| CommandError::new(exit::ERROR, error)),
        }
    }
}

/// Rows of `member list`, for the simple format and the table.
fn member_rows(reply: &pb::MemberListResponse) -> Vec<Vec<String>> {
    reply
        .members
        .iter()
        .map(|member| {
            let status = if member.name.is_empty() { "unstarted" } else { "started" };
            vec![
                format!("{:x}", member.id),
                status.into(),
                member.name.clone(),
                member.peer_ur_ls.join(","),
                member.client_ur_ls.join(","),
                member.is_learner.to_string(),
            ]
        })
        .collect()
}

fn status_rows(statuses: &[(String, pb::StatusResponse)]) -> Vec<Vec<String>> {
    statuses
        .iter()
        .map(|(endpoint, status)| {
            let header = status.header.unwrap_or_default();
            let unused = if status.db_size > 0 {
                (((status.db_size - status.db_size_in_use) as f64 / status.db_size as f64) * 100.0)
                    as i64
            } else {
                0
            };
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            vec![
                endpoint.clone(),
                format!("{:x}", header.member_id),
                status.version.clone(),
                status.storage_version.clone(),
                go::format_size(status.db_size as u64),
                go::format_size(status.db_size_in_use as u64),
                format!("{unused}%"),
                go::format_size(status.db_size_quota as u64),
                (status.leader == header.member_id).to_string(),
                status.is_learner.to_string(),
                status.raft_term.to_string(),
                status.raft_index.to_string(),
                status.raft_applied_index.to_string(),
                status.errors.join(", "),
                downgrade.target_version.clone(),
                downgrade.enabled.to_string(),
            ]
        })
        .collect()
}

fn hash_rows(hashes: &[(String, pb::HashKvResponse)]) -> Vec<Vec<String>> {
    hashes
        .iter()
        .map(|(endpoint, hash)| {
            vec![endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()]
        })
        .collect()
}

/// The end of the range of all keys that start with `prefix`. `\0` means all keys from the prefix
/// on: a prefix of 0xff bytes has no end of its own.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

fn is_put(event: &mvccpb::Event) -> bool {
    event.r#type == mvccpb::event::EventType::Put as i32
}

#[cfg(test)]
mod tests;
