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
        self.list(name, items.iter().map(|s| go::json_string(s)).collect())
    }

    fn header(self, header: &Option<pb::ResponseHeader>) -> Self {
        let hex = self.hex;
        let text = header.map(|h| {
            JsonObject { hex, ..JsonObject::new() }
                .id("cluster_id", h.cluster_id)
                .id("member_id", h.member_id)
                .number("revision", h.revision)
                .number("raft_term", h.raft_term)
                .finish()
        });
        self.object("header", text)
    }

    /// Adds the fields of the header to the object itself, as in replies about leases.
    fn inline_header(self, header: &Option<pb::ResponseHeader>) -> Self {
        let h = header.unwrap_or_default();
        self.number("cluster_id", h.cluster_id)
            .number("member_id", h.member_id)
            .number("revision", h.revision)
            .number("raft_term", h.raft_term)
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

fn range(r: &pb::RangeResponse) -> String {
    JsonObject::new()
        .header(&r.header)
        .list("kvs", r.kvs.iter().map(key_value).collect())
        .bool("more", r.more)
        .number("count", r.count)
        .finish()
}

fn put(r: &pb::PutResponse) -> String {
    JsonObject::new()
        .header(&r.header)
        .object("prev_kv", r.prev_kv.as_ref().map(key_value))
        .finish()
}

fn delete(r: &pb::DeleteRangeResponse) -> String {
    JsonObject::new()
        .header(&r.header)
        .number("deleted", r.deleted)
        .list("prev_kvs", r.prev_kvs.iter().map(key_value).collect())
        .finish()
}

fn txn(r: &pb::TxnResponse) -> String {
    let responses = r.responses.iter().map(|op| {
        let inner = match &op.response {
            Some(Response::ResponseRange(r)) => {
                JsonObject::new().raw("response_range", &range(r)).finish()
            }
            Some(Response::ResponsePut(r)) => {
                JsonObject::new().raw("response_put", &put(r)).finish()
            }
            Some(Response::ResponseDeleteRange(r)) => {
                JsonObject::new().raw("response_delete_range", &delete(r)).finish()
            }
            Some(Response::ResponseTxn(r)) => {
                JsonObject::new().raw("response_txn", &txn(r)).finish()
            }
            None => "null".into(),
        };
        JsonObject::new().raw("Response", &inner).finish()
    });
    JsonObject::new()
        .header(&r.header)
        .bool("succeeded", r.succeeded)
        .list("responses", responses.collect())
        .finish()
}

fn watch(r: &pb::WatchResponse) -> String {
    let events: Vec<String> = r
        .events
        .iter()
        .map(|e| {
            JsonObject::new()
                .number("type", e.r#type)
                .object("kv", e.kv.as_ref().map(key_value))
                .object("prev_kv", e.prev_kv.as_ref().map(key_value))
                .finish()
        })
        .collect();
    let header = JsonObject::new().inline_header(&r.header).finish();
    JsonObject::new()
        .raw("Header", &header)
        .raw("Events", &array(events))
        .number_always("CompactRevision", r.compact_revision)
        .raw("Canceled", &r.canceled.to_string())
        .raw("Created", &r.created.to_string())
        .raw("CancelReason", &go::json_string(&r.cancel_reason))
        .finish()
}

fn member(m: &pb::Member, hex: bool) -> String {
    JsonObject { hex, ..JsonObject::new() }
        .id("ID", m.id)
        .string("name", &m.name)
        .strings("peerURLs", &m.peer_ur_ls)
        .strings("clientURLs", &m.client_ur_ls)
        .bool("isLearner", m.is_learner)
        .finish()
}

fn members(header: &Option<pb::ResponseHeader>, all: &[pb::Member], hex: bool) -> String {
    let list = all.iter().map(|m| member(m, hex)).collect();
    JsonObject { hex, ..JsonObject::new() }.header(header).list("members", list).finish()
}

fn health(h: &Health) -> String {
    JsonObject::new()
        .raw("endpoint", &go::json_string(&h.endpoint))
        .raw("health", &h.healthy.to_string())
        .raw("took", &go::json_string(&go::format_duration(h.took)))
        .string("error", &h.error)
        .finish()
}

fn status(endpoint: &str, s: &pb::StatusResponse) -> String {
    let downgrade = s.downgrade_info.as_ref().map(|d| {
        JsonObject::new()
            .bool("enabled", d.enabled)
            .string("targetVersion", &d.target_version)
            .finish()
    });
    let inner = JsonObject::new()
        .header(&s.header)
        .string("version", &s.version)
        .number("dbSize", s.db_size)
        .number("leader", s.leader)
        .number("raftIndex", s.raft_index)
        .number("raftTerm", s.raft_term)
        .number("raftAppliedIndex", s.raft_applied_index)
        .strings("errors", &s.errors)
        .number("dbSizeInUse", s.db_size_in_use)
        .bool("isLearner", s.is_learner)
        .string("storageVersion", &s.storage_version)
        .number("dbSizeQuota", s.db_size_quota)
        .object("downgradeInfo", downgrade)
        .finish();
    JsonObject::new().raw("Endpoint", &go::json_string(endpoint)).raw("Status", &inner).finish()
}

fn hash_kv(endpoint: &str, h: &pb::HashKvResponse) -> String {
    let inner = JsonObject::new()
        .header(&h.header)
        .number("hash", h.hash)
        .number("compact_revision", h.compact_revision)
        .number("hash_revision", h.hash_revision)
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

fn lease_grant(r: &pb::LeaseGrantResponse) -> String {
    JsonObject::new()
        .inline_header(&r.header)
        .number_always("ID", r.id)
        .number_always("TTL", r.ttl)
        .raw("Error", &go::json_string(&r.error))
        .finish()
}

fn time_to_live(r: &pb::LeaseTimeToLiveResponse) -> String {
    JsonObject::new()
        .inline_header(&r.header)
        .number_always("id", r.id)
        .number_always("ttl", r.ttl)
        .number_always("granted-ttl", r.granted_ttl)
        .raw("keys", &nullable(r.keys.iter().map(|k| base64(k)).collect()))
        .finish()
}

fn leases(r: &pb::LeaseLeasesResponse) -> String {
    let leases = r.leases.iter().map(|l| JsonObject::new().number_always("id", l.id).finish());
    JsonObject::new().inline_header(&r.header).raw("leases", &array(leases.collect())).finish()
}

fn alarms(r: &pb::AlarmResponse) -> String {
    let alarms = r.alarms.iter().map(|a| {
        JsonObject::new().number("memberID", a.member_id).number("alarm", a.alarm).finish()
    });
    JsonObject::new().header(&r.header).list("alarms", alarms.collect()).finish()
}

fn role(r: &pb::AuthRoleGetResponse) -> String {
    let perm = r.perm.iter().map(|p| {
        JsonObject::new()
            .number("permType", p.perm_type)
            .bytes("key", &p.key)
            .bytes("range_end", &p.range_end)
            .finish()
    });
    JsonObject::new().header(&r.header).list("perm", perm.collect()).finish()
}

pub(super) fn render(out: &mut Vec<u8>, reply: &Reply<'_>, hex: bool) {
    let text = match reply {
        Reply::Get(r) => range(r),
        Reply::Put(r) => put(r),
        Reply::Delete(r) => delete(r),
        Reply::Txn(r) => txn(r),
        Reply::Watch(r) => watch(r),
        Reply::LeaseGrant(r) => lease_grant(r),
        Reply::KeepAlive(r) => JsonObject::new()
            .inline_header(&r.header)
            .number_always("ID", r.id)
            .number_always("TTL", r.ttl)
            .finish(),
        Reply::TimeToLive(r, _) => time_to_live(r),
        Reply::Leases(r) => leases(r),
        Reply::LeaseRevoke(_, r) => header_only(&r.header),
        Reply::Alarm(r) => alarms(r),
        Reply::MemberAdd(r) => JsonObject { hex, ..JsonObject::new() }
            .header(&r.header)
            .object("member", r.member.as_ref().map(|m| member(m, hex)))
            .list("members", r.members.iter().map(|m| member(m, hex)).collect())
            .finish(),
        Reply::MemberRemove(_, r) => members(&r.header, &r.members, hex),
        Reply::MemberUpdate(_, r) => members(&r.header, &r.members, hex),
        Reply::MemberPromote(_, r) => members(&r.header, &r.members, hex),
        Reply::MemberList(r) => members(&r.header, &r.members, hex),
        Reply::Health(all) => nullable(all.iter().map(health).collect()),
        Reply::Status(all) => nullable(all.iter().map(|(e, s)| status(e, s)).collect()),
        Reply::HashKv(all) => nullable(all.iter().map(|(e, h)| hash_kv(e, h)).collect()),
        Reply::MoveLeader(_, _, r) => header_only(&r.header),
        Reply::Downgrade(_, r) => {
            JsonObject::new().header(&r.header).string("version", &r.version).finish()
        }
        Reply::AuthStatus(r) => JsonObject::new()
            .header(&r.header)
            .bool("enabled", r.enabled)
            .number("authRevision", r.auth_revision)
            .finish(),
        Reply::RoleGet(_, r) => role(r),
        Reply::RoleList(r) => {
            JsonObject::new().header(&r.header).strings("roles", &r.roles).finish()
        }
        Reply::UserGet(_, r) => {
            JsonObject::new().header(&r.header).strings("roles", &r.roles).finish()
        }
        Reply::UserList(r) => {
            JsonObject::new().header(&r.header).strings("users", &r.users).finish()
        }
        Reply::RoleAdd(_, r) => header_only(&r.header),
        Reply::RoleDelete(_, r) => header_only(&r.header),
        Reply::RoleGrant(_, r) => header_only(&r.header),
        Reply::RoleRevoke(_, _, _, r) => header_only(&r.header),
        Reply::UserAdd(_, r) => header_only(&r.header),
        Reply::UserDelete(_, r) => header_only(&r.header),
        Reply::UserPassword(r) => header_only(&r.header),
        Reply::UserGrant(_, _, r) => header_only(&r.header),
        Reply::UserRevoke(_, _, r) => header_only(&r.header),
    };
    out.extend_from_slice(text.as_bytes());
    out.push(b'\n');
}
