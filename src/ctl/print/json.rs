//! The `json` format: one object per reply. Field order and omissions follow Go's `encoding/json`
//! for etcd's structs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb;
use pb::response_op::Response;

use super::{Health, Reply};

/// A JSON object that is being built. Methods named `..._always` write a field even if it is 0; the
/// others leave it out.
struct JsonObject {
    text: String,
    /// Whether ids are hexadecimal strings. That is `--hex`, for member commands only.
    hex: bool,
}

impl JsonObject {
    fn new() -> Self {
        Self { text: "{".into(), hex: false }
    }

    fn raw(mut self, name: &str, json: &str) -> Self {
        if self.text.len() > 1 {
            self.text.push(',');
        }
        self.text.push('"');
        self.text.push_str(name);
        self.text.push_str("\":");
        self.text.push_str(json);
        self
    }

    fn number(self, name: &str, value: impl Into<i128>) -> Self {
        match value.into() {
            0 => self,
            value => self.raw(name, &value.to_string()),
        }
    }

    fn number_always(self, name: &str, value: impl Into<i128>) -> Self {
        self.raw(name, &value.into().to_string())
    }

    fn id(self, name: &str, value: u64) -> Self {
        if self.hex { self.raw(name, &format!("\"{value:x}\"")) } else { self.number(name, value) }
    }

    fn bool(self, name: &str, value: bool) -> Self {
        if value { self.raw(name, "true") } else { self }
    }

    fn string(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.raw(name, &go::json_string(value)) }
    }

    fn bytes(self, name: &str, value: &[u8]) -> Self {
        if value.is_empty() { self } else { self.raw(name, &base64(value)) }
    }

    fn object(self, name: &str, value: Option<String>) -> Self {
        match value {
            Some(json) => self.raw(name, &json),
            None => self,
        }
    }

    fn list(self, name: &str, items: Vec<String>) -> Self {
        if items.is_empty() { self } else { self.raw(name, &array(items)) }
    }

    fn strings(self, name: &str, items: &[String]) -> Self {
        self.list(name, items.iter().map(|item| go::json_string(item)).collect())
    }

    fn header(self, header: &Option<pb::ResponseHeader>) -> Self {
        let hex = self.hex;
        let text = header.map(|header| {
            JsonObject { hex, ..JsonObject::new() }
                .id("cluster_id", header.cluster_id)
                .id("member_id", header.member_id)
                .number("revision", header.revision)
                .number("raft_term", header.raft_term)
                .finish()
        });
        self.object("header", text)
    }

    /// Adds the fields of the header to the object itself, as in replies about leases.
    fn inline_header(self, header: &Option<pb::ResponseHeader>) -> Self {
        let header = header.unwrap_or_default();
        self.number("cluster_id", header.cluster_id)
            .number("member_id", header.member_id)
            .number("revision", header.revision)
            .number("raft_term", header.raft_term)
    }

    fn finish(mut self) -> String {
        self.text.push('}');
        self.text
    }
}

fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

fn array(items: Vec<String>) -> String {
    format!("[{}]", items.join(","))
}

fn key_value(kv: &mvccpb::KeyValue) -> String {
    JsonObject::new()
        .bytes("key", &kv.key)
        .number("create_revision", kv.create_revision)
        .number("mod_revision", kv.mod_revision)
        .number("version", kv.version)
        .bytes("value", &kv.value)
        .number("lease", kv.lease)
        .finish()
}

fn range(response: &pb::RangeResponse) -> String {
    JsonObject::new()
        .header(&response.header)
        .list("kvs", response.kvs.iter().map(key_value).collect())
        .bool("more", response.more)
        .number("count", response.count)
        .finish()
}

fn put(response: &pb::PutResponse) -> String {
    JsonObject::new()
        .header(&response.header)
        .object("prev_kv", response.prev_kv.as_ref().map(key_value))
        .finish()
}

fn delete(response: &pb::DeleteRangeResponse) -> String {
    JsonObject::new()
        .header(&response.header)
        .number("deleted", response.deleted)
        .list("prev_kvs", response.prev_kvs.iter().map(key_value).collect())
        .finish()
}

fn txn(response: &pb::TxnResponse) -> String {
    let responses = response.responses.iter().map(|op| {
        let inner = match &op.response {
            Some(Response::ResponseRange(response)) => {
                JsonObject::new().raw("response_range", &range(response)).finish()
            }
            Some(Response::ResponsePut(response)) => {
                JsonObject::new().raw("response_put", &put(response)).finish()
            }
            Some(Response::ResponseDeleteRange(response)) => {
                JsonObject::new().raw("response_delete_range", &delete(response)).finish()
            }
            Some(Response::ResponseTxn(response)) => {
                JsonObject::new().raw("response_txn", &txn(response)).finish()
            }
            None => "null".into(),
        };
        JsonObject::new().raw("Response", &inner).finish()
    });
    JsonObject::new()
        .header(&response.header)
        .bool("succeeded", response.succeeded)
        .list("responses", responses.collect())
        .finish()
}

fn watch(response: &pb::WatchResponse) -> String {
    let events: Vec<String> = response
        .events
        .iter()
        .map(|event| {
            JsonObject::new()
                .number("type", event.r#type)
                .object("kv", event.kv.as_ref().map(key_value))
                .object("prev_kv", event.prev_kv.as_ref().map(key_value))
                .finish()
        })
        .collect();
    let header = JsonObject::new().inline_header(&response.header).finish();
    JsonObject::new()
        .raw("Header", &header)
        .raw("Events", &array(events))
        .number_always("CompactRevision", response.compact_revision)
        .raw("Canceled", &response.canceled.to_string())
        .raw("Created", &response.created.to_string())
        .raw("CancelReason", &go::json_string(&response.cancel_reason))
        .finish()
}

fn member(member: &pb::Member, hex: bool) -> String {
    JsonObject { hex, ..JsonObject::new() }
        .id("ID", member.id)
        .string("name", &member.name)
        .strings("peerURLs", &member.peer_ur_ls)
        .strings("clientURLs", &member.client_ur_ls)
        .bool("isLearner", member.is_learner)
        .finish()
}

fn members(header: &Option<pb::ResponseHeader>, all: &[pb::Member], hex: bool) -> String {
    let list = all.iter().map(|listed| member(listed, hex)).collect();
    JsonObject { hex, ..JsonObject::new() }.header(header).list("members", list).finish()
}

fn health(health: &Health) -> String {
    JsonObject::new()
        .raw("endpoint", &go::json_string(&health.endpoint))
        .raw("health", &health.healthy.to_string())
        .raw("took", &go::json_string(&go::format_duration(health.took)))
        .string("error", &health.error)
        .finish()
}

fn status(endpoint: &str, status: &pb::StatusResponse) -> String {
    let downgrade = status.downgrade_info.as_ref().map(|info| {
        JsonObject::new()
            .bool("enabled", info.enabled)
            .string("targetVersion", &info.target_version)
            .finish()
    });
    let inner = JsonObject::new()
        .header(&status.header)
        .string("version", &status.version)
        .number("dbSize", status.db_size)
        .number("leader", status.leader)
        .number("raftIndex", status.raft_index)
        .number("raftTerm", status.raft_term)
        .number("raftAppliedIndex", status.raft_applied_index)
        .strings("errors", &status.errors)
        .number("dbSizeInUse", status.db_size_in_use)
        .bool("isLearner", status.is_learner)
        .string("storageVersion", &status.storage_version)
        .number("dbSizeQuota", status.db_size_quota)
        .object("downgradeInfo", downgrade)
        .finish();
    JsonObject::new().raw("Endpoint", &go::json_string(endpoint)).raw("Status", &inner).finish()
}

fn hash_kv(endpoint: &str, response: &pb::HashKvResponse) -> String {
    let inner = JsonObject::new()
        .header(&response.header)
        .number("hash", response.hash)
        .number("compact_revision", response.compact_revision)
        .number("hash_revision", response.hash_revision)
        .finish();
    JsonObject::new().raw("Endpoint", &go::json_string(endpoint)).raw("HashKV", &inner).finish()
}

/// A list that is `null` when it is empty, like one that Go builds with `append`.
fn nullable(items: Vec<String>) -> String {
    if items.is_empty() { "null".into() } else { array(items) }
}

fn header_only(header: &Option<pb::ResponseHeader>) -> String {
    JsonObject::new().header(header).finish()
}

fn lease_grant(response: &pb::LeaseGrantResponse) -> String {
    JsonObject::new()
        .inline_header(&response.header)
        .number_always("ID", response.id)
        .number_always("TTL", response.ttl)
        .raw("Error", &go::json_string(&response.error))
        .finish()
}

fn time_to_live(response: &pb::LeaseTimeToLiveResponse) -> String {
    JsonObject::new()
        .inline_header(&response.header)
        .number_always("id", response.id)
        .number_always("ttl", response.ttl)
        .number_always("granted-ttl", response.granted_ttl)
        .raw("keys", &nullable(response.keys.iter().map(|key| base64(key)).collect()))
        .finish()
}

fn leases(response: &pb::LeaseLeasesResponse) -> String {
    let leases = response
        .leases
        .iter()
        .map(|lease| JsonObject::new().number_always("id", lease.id).finish());
    JsonObject::new()
        .inline_header(&response.header)
        .raw("leases", &array(leases.collect()))
        .finish()
}

fn alarms(response: &pb::AlarmResponse) -> String {
    let alarms = response.alarms.iter().map(|alarm| {
        JsonObject::new().number("memberID", alarm.member_id).number("alarm", alarm.alarm).finish()
    });
    JsonObject::new().header(&response.header).list("alarms", alarms.collect()).finish()
}

fn role(response: &pb::AuthRoleGetResponse) -> String {
    let perm = response.perm.iter().map(|permission| {
        JsonObject::new()
            .number("permType", permission.perm_type)
            .bytes("key", &permission.key)
            .bytes("range_end", &permission.range_end)
            .finish()
    });
    JsonObject::new().header(&response.header).list("perm", perm.collect()).finish()
}

pub(super) fn render(out: &mut Vec<u8>, reply: &Reply<'_>, hex: bool) {
    let text = match reply {
        Reply::Get(response) => range(response),
        Reply::Put(response) => put(response),
        Reply::Delete(response) => delete(response),
        Reply::Txn(response) => txn(response),
        Reply::Watch(response) => watch(response),
        Reply::LeaseGrant(response) => lease_grant(response),
        Reply::KeepAlive(response) => JsonObject::new()
            .inline_header(&response.header)
            .number_always("ID", response.id)
            .number_always("TTL", response.ttl)
            .finish(),
        Reply::TimeToLive(response, _) => time_to_live(response),
        Reply::Leases(response) => leases(response),
        Reply::LeaseRevoke(_, response) => header_only(&response.header),
        Reply::Alarm(response) => alarms(response),
        Reply::MemberAdd(response) => JsonObject { hex, ..JsonObject::new() }
            .header(&response.header)
            .object("member", response.member.as_ref().map(|listed| member(listed, hex)))
            .list("members", response.members.iter().map(|listed| member(listed, hex)).collect())
            .finish(),
        Reply::MemberRemove(_, response) => members(&response.header, &response.members, hex),
        Reply::MemberUpdate(_, response) => members(&response.header, &response.members, hex),
        Reply::MemberPromote(_, response) => members(&response.header, &response.members, hex),
        Reply::MemberList(response) => members(&response.header, &response.members, hex),
        Reply::Health(all) => nullable(all.iter().map(health).collect()),
        Reply::Status(all) => {
            nullable(all.iter().map(|(endpoint, response)| status(endpoint, response)).collect())
        }
        Reply::HashKv(all) => {
            nullable(all.iter().map(|(endpoint, response)| hash_kv(endpoint, response)).collect())
        }
        Reply::MoveLeader(_, _, response) => header_only(&response.header),
        Reply::Downgrade(_, response) => {
            JsonObject::new().header(&response.header).string("version", &response.version).finish()
        }
        Reply::AuthStatus(response) => JsonObject::new()
            .header(&response.header)
            .bool("enabled", response.enabled)
            .number("authRevision", response.auth_revision)
            .finish(),
        Reply::RoleGet(_, response) => role(response),
        Reply::RoleList(response) => {
            JsonObject::new().header(&response.header).strings("roles", &response.roles).finish()
        }
        Reply::UserGet(_, response) => {
            JsonObject::new().header(&response.header).strings("roles", &response.roles).finish()
        }
        Reply::UserList(response) => {
            JsonObject::new().header(&response.header).strings("users", &response.users).finish()
        }
        Reply::RoleAdd(_, response) => header_only(&response.header),
        Reply::RoleDelete(_, response) => header_only(&response.header),
        Reply::RoleGrant(_, response) => header_only(&response.header),
        Reply::RoleRevoke(_, _, _, response) => header_only(&response.header),
        Reply::UserAdd(_, response) => header_only(&response.header),
        Reply::UserDelete(_, response) => header_only(&response.header),
        Reply::UserPassword(response) => header_only(&response.header),
        Reply::UserGrant(_, _, response) => header_only(&response.header),
        Reply::UserRevoke(_, _, response) => header_only(&response.header),
    };
    out.extend_from_slice(text.as_bytes());
    out.push(b'\n');
}
