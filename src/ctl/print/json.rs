//! The `json` format: one object per reply. Field order and omissions follow Go's `encoding/json`
//! for etcd's structs.

use norn_go as go;
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb;
use pb::response_op::Response;

use super::json_object::{JsonObject, base64_string, nullable, object};
use super::output::Output;
use super::{Health, Reply};

/// `hex` makes IDs hexadecimal strings, for member commands only.
pub(super) fn render(out: &mut Output<'_>, reply: &Reply<'_>, hex: bool) {
    match reply {
        Reply::Health(all) => endpoints(out, all, health),
        Reply::Status(all) => endpoints(out, all, status),
        Reply::HashKv(all) => endpoints(out, all, hash_kv),
        _ => object(out, |json| fields(json, reply, hex)),
    }
    out.write(b"\n");
}

fn endpoints<T>(out: &mut Output<'_>, all: &[T], fill: fn(&mut JsonObject, &T)) {
    nullable(out, all, |out, endpoint| object(out, |json| fill(json, endpoint)));
}

fn fields(json: &mut JsonObject, reply: &Reply<'_>, hex: bool) {
    match reply {
        Reply::Get(response) => range(json, response),
        Reply::Put(response) => put(json, response),
        Reply::Delete(response) => delete(json, response),
        Reply::Txn(response) => txn(json, response),
        Reply::Watch(response) => watch(json, response),
        Reply::LeaseGrant(response) => {
            lease(json, response.header, response.id, response.ttl);
            json.string_always("Error", &response.error);
        }
        Reply::KeepAlive(response) => lease(json, response.header, response.id, response.ttl),
        Reply::TimeToLive(response, _) => time_to_live(json, response),
        Reply::Leases(response) => leases(json, response),
        Reply::LeaseRevoke(_, response) => header(json, response.header),
        Reply::Alarm(response) => alarms(json, response),
        Reply::MemberAdd(response) => {
            members(json, response.header, response.member.as_ref(), &response.members, hex);
        }
        Reply::MemberRemove(_, pb::MemberRemoveResponse { header, members: all })
        | Reply::MemberUpdate(_, pb::MemberUpdateResponse { header, members: all })
        | Reply::MemberPromote(_, pb::MemberPromoteResponse { header, members: all })
        | Reply::MemberList(pb::MemberListResponse { header, members: all }) => {
            members(json, *header, None, all, hex);
        }
        Reply::Health(_) | Reply::Status(_) | Reply::HashKv(_) => {
            unreachable!("the replies of several endpoints are arrays")
        }
        Reply::MoveLeader(_, _, response) => header(json, response.header),
        Reply::Downgrade(_, response) => {
            header(json, response.header);
            json.string("version", &response.version);
        }
        Reply::AuthStatus(response) => {
            header(json, response.header);
            json.plain("enabled", response.enabled);
            json.plain("authRevision", response.auth_revision);
        }
        Reply::RoleGet(_, response) => role(json, response),
        Reply::RoleList(response) => names(json, response.header, "roles", &response.roles),
        Reply::UserGet(_, response) => names(json, response.header, "roles", &response.roles),
        Reply::UserList(response) => names(json, response.header, "users", &response.users),
        Reply::RoleAdd(_, response) => header(json, response.header),
        Reply::RoleDelete(_, response) => header(json, response.header),
        Reply::RoleGrant(_, response) => header(json, response.header),
        Reply::RoleRevoke(_, _, _, response) => header(json, response.header),
        Reply::UserAdd(_, response) => header(json, response.header),
        Reply::UserDelete(_, response) => header(json, response.header),
        Reply::UserPassword(response) => header(json, response.header),
        Reply::UserGrant(_, _, response) => header(json, response.header),
        Reply::UserRevoke(_, _, response) => header(json, response.header),
    }
}

fn header(json: &mut JsonObject, header: Option<pb::ResponseHeader>) {
    json.object("header", header.as_ref(), |json, header| header_fields(json, header, false));
}

/// Adds the fields of the header to the object itself, as in replies about leases.
fn inline_header(json: &mut JsonObject, header: Option<pb::ResponseHeader>) {
    header_fields(json, &header.unwrap_or_default(), false);
}

fn header_fields(json: &mut JsonObject, header: &pb::ResponseHeader, hex: bool) {
    json.id("cluster_id", header.cluster_id, hex);
    json.id("member_id", header.member_id, hex);
    json.plain("revision", header.revision);
    json.plain("raft_term", header.raft_term);
}

fn key_value(json: &mut JsonObject, kv: &mvccpb::KeyValue) {
    json.bytes("key", &kv.key);
    json.plain("create_revision", kv.create_revision);
    json.plain("mod_revision", kv.mod_revision);
    json.plain("version", kv.version);
    json.bytes("value", &kv.value);
    json.plain("lease", kv.lease);
}

fn range(json: &mut JsonObject, response: &pb::RangeResponse) {
    header(json, response.header);
    json.objects("kvs", &response.kvs, key_value);
    json.plain("more", response.more);
    json.plain("count", response.count);
}

fn put(json: &mut JsonObject, response: &pb::PutResponse) {
    header(json, response.header);
    json.object("prev_kv", response.prev_kv.as_ref(), key_value);
}

fn delete(json: &mut JsonObject, response: &pb::DeleteRangeResponse) {
    header(json, response.header);
    json.plain("deleted", response.deleted);
    json.objects("prev_kvs", &response.prev_kvs, key_value);
}

fn txn(json: &mut JsonObject, response: &pb::TxnResponse) {
    header(json, response.header);
    json.plain("succeeded", response.succeeded);
    json.objects("responses", &response.responses, |json, op| match &op.response {
        Some(response) => json.object("Response", Some(response), operation),
        None => json.plain_always("Response", "null"),
    });
}

fn operation(json: &mut JsonObject, response: &Response) {
    match response {
        Response::ResponseRange(inner) => json.object("response_range", Some(inner), range),
        Response::ResponsePut(inner) => json.object("response_put", Some(inner), put),
        Response::ResponseDeleteRange(inner) => {
            json.object("response_delete_range", Some(inner), delete);
        }
        Response::ResponseTxn(inner) => json.object("response_txn", Some(inner), txn),
    }
}

fn watch(json: &mut JsonObject, response: &pb::WatchResponse) {
    object(json.field("Header"), |json| inline_header(json, response.header));
    json.objects_always("Events", &response.events, |json, event| {
        json.plain("type", event.r#type);
        json.object("kv", event.kv.as_ref(), key_value);
        json.object("prev_kv", event.prev_kv.as_ref(), key_value);
    });
    json.plain_always("CompactRevision", response.compact_revision);
    json.plain_always("Canceled", response.canceled);
    json.plain_always("Created", response.created);
    json.string_always("CancelReason", &response.cancel_reason);
}

fn members(
    json: &mut JsonObject,
    header: Option<pb::ResponseHeader>,
    added: Option<&pb::Member>,
    all: &[pb::Member],
    hex: bool,
) {
    json.object("header", header.as_ref(), |json, header| header_fields(json, header, hex));
    json.object("member", added, |json, added| member(json, added, hex));
    json.objects("members", all, |json, listed| member(json, listed, hex));
}

fn member(json: &mut JsonObject, member: &pb::Member, hex: bool) {
    json.id("ID", member.id, hex);
    json.string("name", &member.name);
    json.strings("peerURLs", &member.peer_ur_ls);
    json.strings("clientURLs", &member.client_ur_ls);
    json.plain("isLearner", member.is_learner);
}

fn health(json: &mut JsonObject, health: &Health) {
    json.string_always("endpoint", &health.endpoint);
    json.plain_always("health", health.healthy);
    json.string_always("took", &go::format_duration(health.took));
    json.string("error", &health.error);
}

fn status(json: &mut JsonObject, (endpoint, status): &(String, pb::StatusResponse)) {
    json.string_always("Endpoint", endpoint);
    object(json.field("Status"), |json| {
        header(json, status.header);
        json.string("version", &status.version);
        json.plain("dbSize", status.db_size);
        json.plain("leader", status.leader);
        json.plain("raftIndex", status.raft_index);
        json.plain("raftTerm", status.raft_term);
        json.plain("raftAppliedIndex", status.raft_applied_index);
        json.strings("errors", &status.errors);
        json.plain("dbSizeInUse", status.db_size_in_use);
        json.plain("isLearner", status.is_learner);
        json.string("storageVersion", &status.storage_version);
        json.plain("dbSizeQuota", status.db_size_quota);
        json.object("downgradeInfo", status.downgrade_info.as_ref(), |json, info| {
            json.plain("enabled", info.enabled);
            json.string("targetVersion", &info.target_version);
        });
    });
}

fn hash_kv(json: &mut JsonObject, (endpoint, response): &(String, pb::HashKvResponse)) {
    json.string_always("Endpoint", endpoint);
    object(json.field("HashKV"), |json| {
        header(json, response.header);
        json.plain("hash", response.hash);
        json.plain("compact_revision", response.compact_revision);
        json.plain("hash_revision", response.hash_revision);
    });
}

fn lease(json: &mut JsonObject, header: Option<pb::ResponseHeader>, id: i64, ttl: i64) {
    inline_header(json, header);
    json.plain_always("ID", id);
    json.plain_always("TTL", ttl);
}

fn time_to_live(json: &mut JsonObject, response: &pb::LeaseTimeToLiveResponse) {
    inline_header(json, response.header);
    json.plain_always("id", response.id);
    json.plain_always("ttl", response.ttl);
    json.plain_always("granted-ttl", response.granted_ttl);
    nullable(json.field("keys"), &response.keys, |out, key| base64_string(out, key));
}

fn leases(json: &mut JsonObject, response: &pb::LeaseLeasesResponse) {
    inline_header(json, response.header);
    json.objects_always("leases", &response.leases, |json, lease| {
        json.plain_always("id", lease.id);
    });
}

fn alarms(json: &mut JsonObject, response: &pb::AlarmResponse) {
    header(json, response.header);
    json.objects("alarms", &response.alarms, |json, alarm| {
        json.plain("memberID", alarm.member_id);
        json.plain("alarm", alarm.alarm);
    });
}

fn role(json: &mut JsonObject, response: &pb::AuthRoleGetResponse) {
    header(json, response.header);
    json.objects("perm", &response.perm, |json, permission| {
        json.plain("permType", permission.perm_type);
        json.bytes("key", &permission.key);
        json.bytes("range_end", &permission.range_end);
    });
}

fn names(json: &mut JsonObject, head: Option<pb::ResponseHeader>, field: &str, names: &[String]) {
    header(json, head);
    json.strings(field, names);
}
