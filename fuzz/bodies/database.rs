//! An etcd database as a member's state. The member either rejects it with a message, or serves it
//! and serves the same data after a restart.

use bytes::Bytes;
use norn_node::{Method, Node};
use norn_proto::{etcdserverpb as pb, leasepb, mvccpb};
use norn_storage::{DiskOp, DiskRead, FileName};
use prost::Message as _;

use crate::bbolt::{self, ByteEdits, Contents};
use crate::choices::FuzzInput;
use crate::grpc_convert::small_config;
use crate::memory;
use crate::support::execute_ops;
use crate::world::TestCluster;

/// Upper bound on the number of log entries of a new member that has published its name. The
/// database claims an applied index between 0 and slightly more than this.
const INDEX_MAX: usize = 8;
/// Time allowed for a member to start serving, in milliseconds.
const SERVE_TIMEOUT_MS: u64 = 4_000;

const MEMORY_FACTOR: usize = 64;
const FIXED_MEMORY_BYTES: usize = 4 << 20;

/// Starts a member on a generated database and returns what it serves, or `None` if it rejects the
/// database or does not serve.
pub(crate) fn body(choices: &mut FuzzInput<'_>) -> Option<ServedState> {
    let mut world = TestCluster::new(1, small_config);
    let id = world.run_until_serving();
    world.put(id, "before", "lost with the revision log");
    world.crash(id, 1);

    let edits = ByteEdits::generate(choices);
    let contents = generate_contents(choices, id);
    let mut file = bbolt::write(&contents);
    edits.apply(&mut file);

    install_database(&mut world, id, &file);
    if !can_open(&world, id, file.len()) {
        return None;
    }
    let first = serve(&mut world, id);

    world.crash(id, 2);
    assert!(can_open(&world, id, file.len()), "opened once, and not again");
    if let Some(first) = &first {
        let second = serve(&mut world, id).expect("served once, and not again");
        second.assert_follows(first);
    }

    first
}

/// Replaces the revision log of a stopped member with the database `file`.
fn install_database(world: &mut TestCluster, id: u64, file: &[u8]) {
    let rev_dir = world.configs[&id].rev_dir.clone();
    let db = FileName::new(format!("{}/db", world.configs[&id].snap_dir));
    let disk = world.disks.get_mut(&id).expect("its disk");

    let mut ops = Vec::new();
    for name in disk.list(&rev_dir).expect("a healthy disk") {
        ops.push(DiskOp::Remove { file: FileName::new(format!("{rev_dir}/{name}")) });
    }
    ops.extend([
        DiskOp::Create { file: db.clone() },
        DiskOp::Write { file: db.clone(), offset: 0, data: Bytes::copy_from_slice(file) },
        DiskOp::Sync { file: db },
    ]);

    execute_ops(disk, &ops).expect("a healthy disk");
}

/// A member's state as clients see it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ServedState {
    hash: u32,
    revision: i64,
    compacted: i64,
    keys: Vec<mvccpb::KeyValue>,
    lease_count: usize,
}

impl ServedState {
    /// Compares with the state before a restart. The only allowed difference is the keys of leases
    /// that expired meanwhile. Revoking a lease that has keys creates one revision.
    fn assert_follows(&self, before: &ServedState) {
        if self.revision == before.revision {
            let expected = ServedState { lease_count: self.lease_count, ..before.clone() };
            assert_eq!(*self, expected);
            return;
        }

        let expired_count = before.lease_count - self.lease_count;
        assert!(self.keys.iter().all(|key| before.keys.contains(key)), "{self:?} after {before:?}");

        let mut deleted = before.keys.iter().filter(|key| !self.keys.contains(key));
        assert!(deleted.all(|key| key.lease != 0), "{self:?} after {before:?}");
        assert!(self.keys.len() < before.keys.len(), "{self:?} after {before:?}");

        let new_revisions = self.revision - before.revision;
        assert!(new_revisions <= expired_count as i64, "{self:?} after {before:?}");
        assert_eq!(self.compacted, before.compacted);
    }
}

/// Whether the member opens the database. Works on a copy of its disk.
fn can_open(world: &TestCluster, id: u64, file_bytes: usize) -> bool {
    let mut disk = world.disks[&id].snapshot_image();
    let reader = disk.reader();
    let config = world.configs[&id].clone();
    let opened = memory::with_limit(file_bytes, MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        Node::open(&mut disk, reader, config, world.now).map(|node| node.id())
    });

    match opened {
        Ok(opened_id) => {
            assert_eq!(opened_id, id);
            true
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            false
        }
    }
}

/// Starts the member and returns what it serves, or `None` if it stopped or waits for members that
/// do not exist.
fn serve(world: &mut TestCluster, id: u64) -> Option<ServedState> {
    world.start(id);
    world.nodes.get_mut(&id).expect("started").outputs.may_fail = true;
    world.run(SERVE_TIMEOUT_MS);

    let all_keys = pb::RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        serializable: true,
        ..Default::default()
    };
    let range_call = world.start_call(id, Method::Range, &all_keys);
    let hash_call = world.start_call(id, Method::HashKv, &pb::HashKvRequest { revision: 0 });
    let leases_call = world.start_call(id, Method::LeaseLeases, &pb::LeaseLeasesRequest {});
    // The response to this call is not checked, but listing the members must not panic.
    world.start_call(id, Method::MemberList, &pb::MemberListRequest::default());
    world.run(SERVE_TIMEOUT_MS);

    let replies = &mut world.nodes.get_mut(&id).expect("started").outputs.replies;
    let range = replies.remove(&range_call)?.ok()?;
    let hash = replies.remove(&hash_call)?.ok()?;
    let leases = replies.remove(&leases_call)?.ok()?;

    let range = pb::RangeResponse::decode(range).expect("a valid response");
    let hash = pb::HashKvResponse::decode(hash).expect("a valid response");
    let leases = pb::LeaseLeasesResponse::decode(leases).expect("a valid response");
    assert_eq!(range.count, range.kvs.len() as i64);

    Some(ServedState {
        hash: hash.hash,
        revision: hash.hash_revision,
        compacted: hash.compact_revision,
        keys: range.kvs,
        lease_count: leases.leases.len(),
    })
}

/// A key and its value in one of etcd's buckets.
struct Row {
    bucket: &'static str,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// Contents of etcd's buckets, mostly as etcd would write them.
fn generate_contents(choices: &mut FuzzInput<'_>, id: u64) -> Contents {
    let index = choices.below(INDEX_MAX + 4) as u64;
    let term = u64::from(choices.byte() % 4);
    let mut rows = vec![meta_number("consistent_index", index), meta_number("term", term)];

    let mut main = 1;
    while !choices.is_done() {
        // The low four bits select the kind of row. One row in eight has arbitrary numbers in place
        // of plausible ones.
        let selector = choices.byte();
        let is_arbitrary = selector >= 0xe0;
        let row = match selector % 16 {
            0..=7 => generate_revision(choices, selector, &mut main, is_arbitrary),
            8 | 9 => generate_lease(choices, is_arbitrary),
            10 => member(if is_arbitrary { choices.u64() } else { id }),
            11 => removed_member(if is_arbitrary { id } else { choices.u64() }),
            12 => generate_alarm(choices),
            13 => generate_compaction(choices, is_arbitrary),
            14 => generate_cluster_version(choices),
            _ => generate_raw_row(choices),
        };
        rows.push(row);
    }

    // bbolt has no empty keys.
    rows.retain(|row| !row.key.is_empty());

    let mut contents = Contents::new();
    for Row { bucket, key, value } in rows {
        let pairs = contents.entry(bucket.as_bytes().to_vec()).or_default();
        pairs.insert(key, value);
    }
    contents
}

fn meta_number(name: &str, number: u64) -> Row {
    Row { bucket: "meta", key: name.as_bytes().to_vec(), value: number.to_be_bytes().to_vec() }
}

/// A put or a tombstone. Bit 4 of `selector` advances the main revision, and bits 5 and 6 are the
/// sub-revision.
fn generate_revision(
    choices: &mut FuzzInput<'_>,
    selector: u8,
    main: &mut i64,
    is_arbitrary: bool,
) -> Row {
    *main += i64::from(selector >> 4 & 1);
    let key_main = if is_arbitrary { choices.u64() as i64 } else { *main };
    let sub = i64::from(selector >> 5 & 3);
    let is_tombstone = selector % 16 > 5;

    let mut key = encode_revision(key_main, sub);
    if is_tombstone {
        key.push(b't');
    }

    let value = generate_key_value(choices, *main, is_arbitrary);
    Row { bucket: "key", key, value }
}

fn encode_revision(main: i64, sub: i64) -> Vec<u8> {
    let mut bytes = main.to_be_bytes().to_vec();
    bytes.push(b'_');
    bytes.extend(sub.to_be_bytes());
    bytes
}

fn generate_key_value(choices: &mut FuzzInput<'_>, main: i64, is_arbitrary: bool) -> Vec<u8> {
    if is_arbitrary && choices.bool() {
        return choices.bytes(30).to_vec();
    }

    let number = |choices: &mut FuzzInput<'_>, plausible: i64| {
        if is_arbitrary { choices.u64() as i64 } else { plausible }
    };
    let earlier_versions = i64::from(choices.byte() % 4);
    let kv = mvccpb::KeyValue {
        key: Bytes::from(vec![b'a' + choices.byte() % 4]),
        create_revision: number(choices, main - earlier_versions),
        mod_revision: number(choices, main),
        version: number(choices, 1 + earlier_versions),
        value: Bytes::copy_from_slice(choices.bytes(8)),
        lease: i64::from(choices.byte() % 3),
    };
    kv.encode_to_vec()
}

fn generate_lease(choices: &mut FuzzInput<'_>, is_arbitrary: bool) -> Row {
    let lease = leasepb::Lease {
        id: i64::from(choices.byte()),
        ttl: if is_arbitrary { choices.u64() as i64 } else { i64::from(choices.u16()) },
        remaining_ttl: i64::from(choices.byte()),
    };
    Row { bucket: "lease", key: lease.id.to_be_bytes().to_vec(), value: lease.encode_to_vec() }
}

fn member(id: u64) -> Row {
    let json =
        format!(r#"{{"id":{id},"peerURLs":["http://n1:2380"],"name":"n1","clientURLs":[]}}"#);
    Row { bucket: "members", key: format!("{id:x}").into_bytes(), value: json.into_bytes() }
}

fn removed_member(id: u64) -> Row {
    let key = format!("{id:x}").into_bytes();
    Row { bucket: "members_removed", key, value: b"removed".to_vec() }
}

fn generate_alarm(choices: &mut FuzzInput<'_>) -> Row {
    let member_id = 1 + choices.u64() / 2;
    let alarm = i32::from(choices.byte() % 4);

    let key = pb::AlarmMember { member_id, alarm }.encode_to_vec();
    Row { bucket: "alarm", key, value: Vec::new() }
}

/// The revision of a finished or a scheduled compaction.
fn generate_compaction(choices: &mut FuzzInput<'_>, is_arbitrary: bool) -> Row {
    const NAMES: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];

    let name = NAMES[choices.below(NAMES.len())];
    let main = if is_arbitrary { choices.u64() as i64 } else { i64::from(choices.byte() % 16) };
    Row { bucket: "meta", key: name.to_vec(), value: encode_revision(main, 0) }
}

fn generate_cluster_version(choices: &mut FuzzInput<'_>) -> Row {
    const VERSIONS: [&[u8]; 4] = [b"3.7.0", b"3.5.0", b"9.9.9", b"x"];

    let version = VERSIONS[choices.below(VERSIONS.len())];
    Row { bucket: "cluster", key: b"clusterVersion".to_vec(), value: version.to_vec() }
}

/// A row whose key and value are bytes of the input.
fn generate_raw_row(choices: &mut FuzzInput<'_>) -> Row {
    const BUCKETS: [&str; 7] =
        ["key", "lease", "members", "meta", "alarm", "auth", "members_removed"];

    let bucket = BUCKETS[choices.below(BUCKETS.len())];
    let key = choices.bytes(20).to_vec();
    let value = choices.bytes(30).to_vec();
    Row { bucket, key, value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_databases_are_served_and_others_rejected() {
        let keys = |bytes: &[u8]| body(&mut FuzzInput::new(bytes)).map(|served| served.keys.len());

        // The log ends with entry 4, a put. A database that has applied nothing gets all entries;
        // one that has applied 3 gets only entry 4; one that has applied 4 gets none. A claim
        // beyond the log's end belongs to another log, so that the member refuses it.
        assert_eq!(keys(&[0, 0, 1]), Some(1));
        assert_eq!(keys(&[0, 3, 2, 0x0a, 0x10, 0, 1, 1, 7, 0]), Some(2));
        assert_eq!(keys(&[0, 4, 2, 0x0a, 0x10, 0, 1, 1, 7, 0]), Some(1));
        assert_eq!(keys(&[0, 5, 2, 0x0a, 0x10, 0, 1, 1, 7, 0]), None);
    }
}
