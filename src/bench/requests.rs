//! Encoded requests, and the paths of their methods.

use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use norn_proto::etcdserverpb::request_op::Request;
use prost::Message as _;

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub const TXN: &str = "/etcdserverpb.KV/Txn";
pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
pub const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
pub const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
pub const SCRUB: &str = "/nornpb.Maintenance/Scrub";
pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// The key with this number: `k` and the zero-padded number, so that keys sort numerically.
pub(crate) fn key(index: u64, bytes: usize) -> Vec<u8> {
    format!("k{index:0width$}", width = bytes.saturating_sub(1)).into_bytes()
}

/// Appends a bytes field of a protobuf message.
pub(crate) fn append_bytes_field(out: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    out.push(number << 3 | 2);
    prost::encoding::encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

pub fn encode_put(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    out.clear();
    append_bytes_field(out, 1, key);
    append_bytes_field(out, 2, value);
}

pub(crate) fn encode(out: &mut Vec<u8>, message: &impl prost::Message) {
    out.clear();
    message.encode(out).expect("a Vec grows");
}

pub fn op_put(key: &[u8], value: &[u8]) -> pb::RequestOp {
    let put = pb::PutRequest {
        key: key.to_vec().into(),
        value: value.to_vec().into(),
        ..Default::default()
    };
    pb::RequestOp { request: Some(Request::RequestPut(put)) }
}

fn op_get(key: &[u8]) -> pb::RequestOp {
    let range = pb::RangeRequest { key: key.to_vec().into(), ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestRange(range)) }
}

pub fn compare_mod(key: &[u8], result: CompareResult, revision: i64) -> pb::Compare {
    pb::Compare {
        result: result as i32,
        target: CompareTarget::Mod as i32,
        key: key.to_vec().into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}

/// The transaction of every write of kube-apiserver. It runs `op` if the object still has this
/// revision, and otherwise returns the current object.
pub(crate) fn conditional_txn(key: &str, revision: i64, op: pb::RequestOp) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![compare_mod(key.as_bytes(), CompareResult::Equal, revision)],
        success: vec![op],
        failure: vec![op_get(key.as_bytes())],
    }
}

pub fn encode_watch_create(create: pb::WatchCreateRequest) -> Vec<u8> {
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    pb::WatchRequest { request_union }.encode_to_vec()
}
