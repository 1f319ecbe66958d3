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

/// Starts a member on a generated database and returns what it serves, or `None` if it rejects the
/// database or does not serve.
pub(crate) fn body(choices: &mut FuzzInput<'_>) -> Option<ServedState> {
    let mut world = TestCluster::new(1, small_config);
    let id = world.run_until_serving();
    world.put(id, "before", "lost with the revision log");
    world.crash(id, 1);
    let edits = ByteEdits::generate(choices);
    let mut file = bbolt::write(&generate_contents(choices, id));
    edits.apply(&mut file);
    let rev_dir = world.configs[&id].rev_dir.clone();
    let db = FileName::new(format!("{}/db", world.configs[&id].snap_dir));
    let disk = world.disks.get_mut(&id).expect("its disk");
    let mut ops: Vec<DiskOp> = disk
        .list(&rev_dir)
        .expect("a healthy disk")
        .iter()
        .map(|name| DiskOp::Remove { file: FileName::new(format!("{rev_dir}/{name}")) })
        .collect();
    ops.extend([
        DiskOp::Create { file: db.clone() },
        DiskOp::Write { file: db.clone(), offset: 0, data: Bytes::from(file.clone()) },
        DiskOp::Sync { file: db },
    ]);
    execute_ops(disk, &ops).expect("a healthy disk");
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

/// A member's state as clients see it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ServedState {
    hash: u32,
    revision: i64,
    compacted: i64,
    keys: Vec<mvccpb::KeyValue>,
    leases: usize,
}

impl ServedState {
    /// Compares with the state before a restart. The only allowed difference is the keys of leases
    /// that expired meanwhile. Revoking a lease that has keys creates one revision.
    fn assert_follows(&self, before: &ServedState) {
        if self.revision == before.revision {
            let same = ServedState { leases: self.leases, ..self.clone() };
            assert_eq!(same, ServedState { leases: self.leases, ..before.clone() });
            return;
        }
        let ended = before.leases - self.leases;
        assert!(self.keys.iter().all(|key| before.keys.contains(key)), "{self:?} after {before:?}");
        let mut gone = before.keys.iter().filter(|key| !self.keys.contains(key));
        assert!(gone.all(|key| key.lease != 0), "{self:?} after {before:?}");
        assert!(self.keys.len() < before.keys.len(), "{self:?} after {before:?}");
        assert!(self.revision - before.revision <= ended as i64, "{self:?} after {before:?}");
        assert_eq!(self.compacted, before.compacted);
    }
}

/// True if a member opens the database. Works on a copy of the disk.
fn can_open(world: &TestCluster, id: u64, bytes: usize) -> bool {
    let mut disk = world.disks[&id].snapshot_image();
    let reader = disk.clone();
    let config = world.configs[&id].clone();
    let opened = memory::with_limit(bytes, 64, 4 << 20, || {
        Node::open(&mut disk, reader, config, world.now).map(|node| node.id())
    });
    match opened {
        Ok(found) => {
            assert_eq!(found, id);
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
    let all = pb::RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        serializable: true,
        ..Default::default()
    };
    let calls = [
        world.start_call(id, Method::Range, &all),
        world.start_call(id, Method::HashKv, &pb::HashKvRequest { revision: 0 }),
        world.start_call(id, Method::LeaseLeases, &pb::LeaseLeasesRequest {}),
        world.start_call(id, Method::MemberList, &pb::MemberListRequest::default()),
    ];
    world.run(SERVE_TIMEOUT_MS);
    let replies = &mut world.nodes.get_mut(&id).expect("started").outputs.replies;
    let range = replies.remove(&calls[0])?.ok()?;
    let hash = replies.remove(&calls[1])?.ok()?;
    let leases = replies.remove(&calls[2])?.ok()?;
    let range = pb::RangeResponse::decode(range).expect("a valid response");
    let hash = pb::HashKvResponse::decode(hash).expect("a valid response");
    let leases = pb::LeaseLeasesResponse::decode(leases).expect("a valid response");
    assert_eq!(range.count, range.kvs.len() as i64);
    Some(ServedState {
        hash: hash.hash,
        revision: hash.hash_revision,
        compacted: hash.compact_revision,
        keys: range.kvs,
        leases: leases.leases.len(),
    })
}

/// Contents of etcd's buckets, mostly as etcd would write them.
fn generate_contents(choices: &mut FuzzInput<'_>, id: u64) -> Contents {
    let mut contents = Contents::new();
    let mut put = |bucket: &str, key: Vec<u8>, value: Vec<u8>| {
        contents.entry(bucket.as_bytes().to_vec()).or_default().insert(key, value);
    };
    let index = choices.below(INDEX_MAX + 4) as u64;
    put("meta", b"consistent_index".to_vec(), index.to_be_bytes().to_vec());
    put("meta", b"term".to_vec(), u64::from(choices.byte() % 4).to_be_bytes().to_vec());
    let mut main = 1;
    while !choices.is_done() {
        let kind = choices.byte();
        let is_wild = kind >= 0xe0;
        match kind % 16 {
            0..=7 => {
                main += i64::from(kind >> 4 & 1);
                let revision = if is_wild { choices.u64() as i64 } else { main };
                let sub = i64::from(kind >> 5 & 3);
                let mut key = revision.to_be_bytes().to_vec();
                key.push(b'_');
                key.extend(sub.to_be_bytes());
                if kind % 16 > 5 {
                    key.push(b't');
                }
                put("key", key, generate_key_value(choices, main, is_wild));
            }
            8 | 9 => {
                let lease = leasepb::Lease {
                    id: i64::from(choices.byte()),
                    ttl: if is_wild { choices.u64() as i64 } else { i64::from(choices.u16()) },
                    remaining_ttl: i64::from(choices.byte()),
                };
                put("lease", lease.id.to_be_bytes().to_vec(), lease.encode_to_vec());
            }
            10 => {
                let who = if is_wild { choices.u64() } else { id };
                let json = format!(
                    "{{\"id\":{who},\"peerURLs\":[\"http://n1:2380\"],\"name\":\"n1\",\"clientURLs\":[]}}"
                );
                put("members", format!("{who:x}").into_bytes(), json.into_bytes());
            }
            11 => {
                let who = if is_wild { id } else { choices.u64() };
                put("members_removed", format!("{who:x}").into_bytes(), b"removed".to_vec());
            }
            12 => {
                let alarm = pb::AlarmMember {
                    member_id: 1 + choices.u64() / 2,
                    alarm: i32::from(choices.byte() % 4),
                };
                put("alarm", alarm.encode_to_vec(), Vec::new());
            }
            13 => {
                let name = [&b"finishedCompactRev"[..], b"scheduledCompactRev"][choices.below(2)];
                let at = if is_wild { choices.u64() } else { u64::from(choices.byte() % 16) };
                let mut value = at.to_be_bytes().to_vec();
                value.push(b'_');
                value.extend([0; 8]);
                put("meta", name.to_vec(), value);
            }
            14 => {
                let version = [&b"3.7.0"[..], b"3.5.0", b"9.9.9", b"x"][choices.below(4)];
                put("cluster", b"clusterVersion".to_vec(), version.to_vec());
            }
            _ => {
                let bucket =
                    ["key", "lease", "members", "meta", "alarm", "auth", "members_removed"]
                        [choices.below(7)];
                let key = choices.bytes(20).to_vec();
                let value = choices.bytes(30).to_vec();
                // bbolt has no empty keys.
                if !key.is_empty() {
                    put(bucket, key, value);
                }
            }
        }
    }
    contents
}

fn generate_key_value(choices: &mut FuzzInput<'_>, main: i64, is_wild: bool) -> Vec<u8> {
    if is_wild && choices.bool() {
        return choices.bytes(30).to_vec();
    }
    let number = |choices: &mut FuzzInput<'_>, usual: i64| {
        if is_wild { choices.u64() as i64 } else { usual }
    };
    let version = i64::from(choices.byte() % 4);
    let kv = mvccpb::KeyValue {
        key: Bytes::from(vec![b'a' + choices.byte() % 4]),
        create_revision: number(choices, main - version),
        mod_revision: number(choices, main),
        version: number(choices, 1 + version),
        value: Bytes::copy_from_slice(choices.bytes(8)),
        lease: i64::from(choices.byte() % 3),
    };
    kv.encode_to_vec()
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
