//! The data of a simulated cluster: Norn's real key space, and a list of all that ever happened.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use norn_archive::Timestamp;
use norn_archive::ports::Host as _;
use norn_mvcc::{CompactProgress, KeyIndex, KeyRange, KeyValue, KvHash, Revision, Store, Values};
use norn_proto::leasepb::Lease;
use norn_storage::bbolt::BoltWriter;
use prost::Message as _;

use crate::executor::Sim;

/// Records by revision: whether each is a tombstone, and its bytes.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Records(pub BTreeMap<Revision, (bool, Bytes)>);

impl Records {
    /// The live keys at a revision.
    pub(crate) fn keys_at(&self, main: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut keys = BTreeMap::new();
        for (_, (is_tombstone, record)) in self.0.range(..Revision::new(main + 1, 0)) {
            let kv = KeyValue::decode(record).unwrap();
            let _ =
                if *is_tombstone { keys.remove(&kv.key) } else { keys.insert(kv.key.clone(), kv) };
        }
        keys
    }

    /// A key space with these records.
    pub(crate) fn store(&self, current: i64, compacted: i64) -> Store {
        let mut index = KeyIndex::new();
        for (revision, (is_tombstone, record)) in &self.0 {
            let kv = KeyValue::decode(record).unwrap();
            index.restore(&kv.key, *revision, *is_tombstone, kv.create_revision, kv.version);
        }
        Store::restore(index, current, compacted, compacted)
    }

    pub(crate) fn hash(
        &self,
        store: &Store,
        main: i64,
    ) -> Result<KvHash, norn_mvcc::Error<Infallible>> {
        store.hash(main)?.or_else(|scan| scan.run(store.index(), self))
    }
}

impl Values for Records {
    type Error = Infallible;

    fn read(&self, revision: Revision) -> Result<Bytes, Infallible> {
        Ok(self.0[&revision].1.clone())
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        let mut records = self.0.range(from..).take_while(|(at, _)| at.main <= to_main);
        let _ =
            records.try_for_each(|(at, (is_tombstone, record))| visit(*at, *is_tombstone, record));
        Ok(())
    }
}

#[derive(Clone, Default)]
pub(crate) struct Database {
    pub cluster_id: u64,
    /// Equal for a cluster and all that were restored from it.
    pub family: u64,
    pub raft_index: u64,
    pub store: Store,
    /// The records that compactions have left.
    pub kept: Records,
    /// All records, and the commit time of each revision.
    pub all: Records,
    pub times: BTreeMap<i64, Timestamp>,
    /// The TTLs of the live leases.
    pub leases: BTreeMap<i64, i64>,
    pub auth_revision: u64,
    pub is_auth_enabled: bool,
    /// The version of the users and roles under which each revision was written.
    pub auth_versions: BTreeMap<i64, (u64, bool)>,
    pub added_members: u64,
    pub has_alarm: bool,
}

impl Database {
    /// Commits a random transaction, grant or revocation.
    pub(crate) fn write(&mut self, sim: &Sim) {
        let key = || Bytes::from(format!("key/{:02}", sim.draw(0..24)));
        let lease = self.leases.keys().nth(sim.draw(0..8) as usize).copied();
        let mut txn = self.store.write();
        match (sim.draw(0..20), lease) {
            (0 | 1, _) => {
                let id = sim.draw(1..u64::MAX) as i64;
                self.leases.insert(id, ttl_of(id));
            }
            (2 | 3, Some(id)) => {
                self.leases.remove(&id);
                let keys = self.kept.keys_at(txn.revision());
                for kv in keys.values().filter(|kv| kv.lease == id) {
                    txn.delete_range(&KeyRange::Key(kv.key.clone()));
                }
            }
            (4, _) => drop(txn.delete_range(&KeyRange::new(key(), key()))),
            (5, _) if sim.chance(20) => {
                txn.delete_range(&KeyRange::new("key/".into(), "key0".into()));
            }
            _ => {
                let keys: std::collections::BTreeSet<Bytes> =
                    (0..sim.draw(1..5)).map(|_| key()).collect();
                for key in keys {
                    let value = format!("{}.", sim.id()).repeat(sim.draw(1..8) as usize);
                    txn.put(key, value.into(), lease.unwrap_or(0));
                }
            }
        }
        let changes = txn.finish();
        self.commit(sim, changes);
    }

    /// Writes a value that no other write has.
    pub(crate) fn put(&mut self, sim: &Sim, key: String) {
        self.apply(sim, key.into(), Some((sim.id().to_string().into(), 0)));
    }

    /// Puts a value with its lease, or deletes the key.
    pub(crate) fn apply(&mut self, sim: &Sim, key: Bytes, value: Option<(Bytes, i64)>) {
        let mut txn = self.store.write();
        match value {
            Some((value, lease)) => drop(txn.put(key, value, lease)),
            None => drop(txn.delete_range(&KeyRange::Key(key))),
        }
        let changes = txn.finish();
        self.commit(sim, changes);
    }

    fn commit(&mut self, sim: &Sim, changes: impl IntoIterator<Item = norn_mvcc::Change>) {
        for change in changes {
            self.auth_versions.insert(change.revision.main, self.auth_version());
            self.times.insert(change.revision.main, sim.now());
            self.all.0.insert(change.revision, (change.tombstone, change.record.clone()));
            self.kept.0.insert(change.revision, (change.tombstone, change.record));
        }
        self.raft_index += 1;
    }

    pub(crate) fn auth_version(&self) -> (u64, bool) {
        (self.auth_revision, self.is_auth_enabled)
    }

    pub(crate) fn compact(&mut self, main: i64) {
        if main > 1 && self.store.compact(main).is_ok() {
            self.finish_compaction();
        }
    }

    fn finish_compaction(&mut self) {
        let mut dead = Vec::new();
        let mut step = || self.store.compact_step(&self.kept, usize::MAX, &mut |at| dead.push(at));
        while step().unwrap() != CompactProgress::Idle {}
        dead.iter().for_each(|revision| drop(self.kept.0.remove(revision)));
    }

    /// The cluster that `snapshot restore` makes from a snapshot at `main`.
    pub(crate) fn restored(&self, main: i64, bump: i64) -> Database {
        let mut restored = Database { raft_index: 1, ..self.clone() };
        restored.all.0.retain(|revision, _| revision.main <= main);
        restored.times.retain(|revision, _| *revision <= main);
        restored.kept = restored.all.clone();
        let compacted = if bump > 0 { main + bump } else { -1 };
        restored.store = restored.kept.store(main + bump, compacted);
        restored.finish_compaction();
        let leases = restored.kept.keys_at(main).into_values().map(|kv| kv.lease);
        restored.leases = leases.filter(|id| *id != 0).map(|id| (id, ttl_of(id))).collect();
        restored
    }

    /// etcd's snapshot file.
    pub(crate) fn snapshot(&self) -> Bytes {
        let mut writer = BoltWriter::new(Vec::new(), 1024, 1);
        writer.bucket(b"key").unwrap();
        for (revision, (is_tombstone, record)) in &self.kept.0 {
            let (key, len) = revision.to_bytes(*is_tombstone);
            writer.put(&key[..len], record).unwrap();
        }
        writer.bucket(b"lease").unwrap();
        let leases = self.leases.iter().map(|(id, ttl)| (id.to_be_bytes(), (*id, *ttl)));
        for (key, (id, ttl)) in leases.collect::<BTreeMap<_, _>>() {
            // Half of the leases have a checkpoint.
            let lease = Lease { id, ttl, remaining_ttl: ttl % 2 };
            writer.put(&key, &lease.encode_to_vec()).unwrap();
        }
        writer.bucket(b"meta").unwrap();
        if self.store.compacted() > 0 {
            let (value, len) = Revision::new(self.store.compacted(), 0).to_bytes(false);
            writer.put(b"finishedCompactRev", &value[..len]).unwrap();
            writer.put(b"scheduledCompactRev", &value[..len]).unwrap();
        }
        writer.bucket(b"auth").unwrap();
        writer.put(b"authEnabled", &[u8::from(self.is_auth_enabled)]).unwrap();
        writer.put(b"authRevision", &self.auth_revision.to_be_bytes()).unwrap();
        writer.bucket(b"authUsers").unwrap();
        let root =
            norn_proto::authpb::User { roles: vec!["root".to_owned()], ..Default::default() };
        writer.put(b"root", &prost::Message::encode_to_vec(&root)).unwrap();
        writer.put(format!("user-{}", self.auth_revision).as_bytes(), b"hash").unwrap();
        writer.bucket(b"alarm").unwrap();
        if self.has_alarm {
            writer.put(b"\x08\x01\x10\x01", b"").unwrap();
        }
        let (file, _) = writer.finish().unwrap();
        [&file, digest(&SHA256, &file).as_ref()].concat().into()
    }
}

/// The TTL that a lease is granted with. It is never the one that a restore makes up.
pub(crate) fn ttl_of(lease: i64) -> i64 {
    1000 + lease.rem_euclid(1000)
}
