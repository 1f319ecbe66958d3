//! The `fields` format: lines of the form `"Name" : value`.

use std::fmt::Display;

use norn_go as go;
use norn_proto::etcdserverpb as pb;
use norn_proto::{authpb, mvccpb};
use pb::response_op::Response;

use super::output::Output;
use super::simple::alarm_name;
use super::{Health, Reply, Unsupported, is_put};

struct FieldWriter<'a, 'w> {
    out: &'a mut Output<'w>,
    hex: bool,
}

impl FieldWriter<'_, '_> {
    fn field(&mut self, name: impl Display, value: impl Display) {
        writeln!(self.out, "\"{name}\" : {value}");
    }

    fn quoted(&mut self, name: impl Display, value: &[u8]) {
        self.field(name, go::quote(value));
    }

    fn id(&mut self, name: &str, value: u64) {
        if self.hex { self.field(name, format!("{value:x}")) } else { self.field(name, value) }
    }

    fn lease(&mut self, name: impl Display, value: i64) {
        if self.hex { self.field(name, format!("{value:016x}")) } else { self.field(name, value) }
    }

    fn header(&mut self, header: &Option<pb::ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn key_value(&mut self, prefix: &str, kv: &mvccpb::KeyValue) {
        self.quoted(format_args!("{prefix}Key"), &kv.key);
        self.field(format_args!("{prefix}CreateRevision"), kv.create_revision);
        self.field(format_args!("{prefix}ModRevision"), kv.mod_revision);
        self.field(format_args!("{prefix}Version"), kv.version);
        self.quoted(format_args!("{prefix}Value"), &kv.value);
        self.lease(format_args!("{prefix}Lease"), kv.lease);
    }

    fn blank_line(&mut self) {
        self.out.write(b"\n");
    }

    fn reply(&mut self, reply: &Reply<'_>) -> Result<(), Unsupported> {
        match reply {
            Reply::Get(response) => {
                self.header(&response.header);
                response.kvs.iter().for_each(|kv| self.key_value("", kv));
                self.field("More", response.more);
                self.field("Count", response.count);
            }
            Reply::Put(response) => {
                self.header(&response.header);
                response.prev_kv.iter().for_each(|kv| self.key_value("Prev", kv));
            }
            Reply::Delete(response) => {
                self.header(&response.header);
                self.field("Deleted", response.deleted);
                response.prev_kvs.iter().for_each(|kv| self.key_value("Prev", kv));
            }
            Reply::Txn(response) => self.txn(response)?,
            Reply::Watch(response) => self.watch(response),
            Reply::LeaseGrant(response) => {
                self.header(&response.header);
                self.lease_id(response.id);
                self.field("TTL", response.ttl);
            }
            Reply::KeepAlive(response) => {
                self.header(&response.header);
                self.lease_id(response.id);
                self.field("TTL", response.ttl);
            }
            Reply::TimeToLive(response, _) => self.time_to_live(response),
            Reply::Leases(response) => {
                self.header(&response.header);
                response.leases.iter().for_each(|lease| self.lease_id(lease.id));
            }
            Reply::Alarm(response) => self.alarms(response),
            Reply::MemberList(response) => self.members(response),
            Reply::Health(all) => all.iter().for_each(|health| self.health(health)),
            Reply::Status(all) => {
                all.iter().for_each(|(endpoint, status)| self.status(endpoint, status));
            }
            Reply::HashKv(all) => {
                all.iter().for_each(|(endpoint, hash)| self.hash_kv(endpoint, hash));
            }
            Reply::RoleGet(_, response) => self.role(response),
            Reply::RoleList(response) => self.roles(response),
            Reply::LeaseRevoke(_, response) => self.header(&response.header),
            Reply::RoleAdd(_, response) => self.header(&response.header),
            Reply::RoleDelete(_, response) => self.header(&response.header),
            Reply::RoleGrant(_, response) => self.header(&response.header),
            Reply::RoleRevoke(_, _, _, response) => self.header(&response.header),
            Reply::UserAdd(_, response) => self.header(&response.header),
            Reply::UserDelete(_, response) => self.header(&response.header),
            Reply::UserPassword(response) => self.header(&response.header),
            Reply::UserGrant(_, _, response) => self.header(&response.header),
            Reply::UserRevoke(_, _, response) => self.header(&response.header),
            Reply::MemberAdd(_)
            | Reply::MemberRemove(..)
            | Reply::MemberUpdate(..)
            | Reply::MemberPromote(..)
            | Reply::MoveLeader(..)
            | Reply::Downgrade(..)
            | Reply::AuthStatus(_)
            | Reply::UserGet(..)
            | Reply::UserList(_) => return Err(Unsupported),
        }
        Ok(())
    }

    fn txn(&mut self, response: &pb::TxnResponse) -> Result<(), Unsupported> {
        self.header(&response.header);
        self.field("Succeeded", response.succeeded);
        for op in &response.responses {
            match &op.response {
                Some(Response::ResponseRange(response)) => self.reply(&Reply::Get(response))?,
                Some(Response::ResponsePut(response)) => self.reply(&Reply::Put(response))?,
                Some(Response::ResponseDeleteRange(response)) => {
                    self.reply(&Reply::Delete(response))?;
                }
                other => self.field("Unknown", go::quote(format!("{other:?}").as_bytes())),
            }
        }
        Ok(())
    }

    fn watch(&mut self, response: &pb::WatchResponse) {
        self.header(&response.header);
        for event in &response.events {
            self.field("Type", if is_put(event) { "PUT" } else { "DELETE" });
            event.prev_kv.iter().for_each(|kv| self.key_value("Prev", kv));
            self.key_value("", &event.kv.clone().unwrap_or_default());
        }
    }

    fn time_to_live(&mut self, response: &pb::LeaseTimeToLiveResponse) {
        self.header(&response.header);
        self.lease_id(response.id);
        self.field("TTL", response.ttl);
        self.field("GrantedTTL", response.granted_ttl);
        response.keys.iter().for_each(|key| self.quoted("Key", key));
    }

    fn alarms(&mut self, response: &pb::AlarmResponse) {
        self.header(&response.header);
        for alarm in &response.alarms {
            self.id("MemberID", alarm.member_id);
            self.field("AlarmType", alarm_name(alarm.alarm));
            self.blank_line();
        }
    }

    fn members(&mut self, response: &pb::MemberListResponse) {
        self.header(&response.header);
        for member in &response.members {
            self.id("ID", member.id);
            self.quoted("Name", member.name.as_bytes());
            member.peer_ur_ls.iter().for_each(|url| self.quoted("PeerURL", url.as_bytes()));
            member.client_ur_ls.iter().for_each(|url| self.quoted("ClientURL", url.as_bytes()));
            self.field("IsLearner", member.is_learner);
            self.blank_line();
        }
    }

    fn health(&mut self, health: &Health) {
        self.quoted("Endpoint", health.endpoint.as_bytes());
        self.field("Health", health.healthy);
        self.field("Took", go::format_duration(health.took));
        self.field("Error", &health.error);
        self.blank_line();
    }

    fn hash_kv(&mut self, endpoint: &str, response: &pb::HashKvResponse) {
        self.header(&response.header);
        self.quoted("Endpoint", endpoint.as_bytes());
        self.field("Hash", response.hash);
        self.field("HashRevision", response.hash_revision);
        self.blank_line();
    }

    fn role(&mut self, response: &pb::AuthRoleGetResponse) {
        self.header(&response.header);
        for permission in &response.perm {
            let kind = authpb::permission::Type::try_from(permission.perm_type).map_or_else(
                |_| permission.perm_type.to_string(),
                |kind| kind.as_str_name().to_owned(),
            );
            self.field("PermType", format!(" {kind}"));
            self.quoted("Key", &permission.key);
            self.quoted("RangeEnd", &permission.range_end);
        }
    }

    fn roles(&mut self, response: &pb::AuthRoleListResponse) {
        self.header(&response.header);
        let roles: String =
            response.roles.iter().map(|role| format!(" {}", go::quote(role.as_bytes()))).collect();
        self.out.write(format!("\"Roles\" :{roles}\n").as_bytes());
    }

    fn lease_id(&mut self, id: i64) {
        self.lease("ID", id);
    }

    fn status(&mut self, endpoint: &str, status: &pb::StatusResponse) {
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        self.header(&status.header);
        self.quoted("Version", status.version.as_bytes());
        self.quoted("StorageVersion", status.storage_version.as_bytes());
        self.field("DBSize", status.db_size);
        self.field("DBSizeInUse", status.db_size_in_use);
        self.field("DBSizeQuota", status.db_size_quota);
        self.field("Leader", status.leader);
        self.field("IsLearner", status.is_learner);
        self.field("RaftIndex", status.raft_index);
        self.field("RaftAppliedIndex", status.raft_applied_index);
        self.field("Errors", format!("[{}]", status.errors.join(" ")));
        self.quoted("Endpoint", endpoint.as_bytes());
        self.quoted("DowngradeTargetVersion", downgrade.target_version.as_bytes());
        self.field("DowngradeEnabled", downgrade.enabled);
        self.blank_line();
    }
}

pub(super) fn render(
    out: &mut Output<'_>,
    reply: &Reply<'_>,
    hex: bool,
) -> Result<(), Unsupported> {
    FieldWriter { out, hex }.reply(reply)
}
