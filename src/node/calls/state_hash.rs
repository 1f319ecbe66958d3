//! Checksum of everything that a member stores, including history: CRC-32C over the name, keys and
//! values of all buckets in name order. Rows that differ between members are skipped.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{Revision, Values};
use norn_storage::revlog::{Rows, Table};

use crate::auth::FIRST_REVISION;
use crate::backend::Backend;
use crate::state::buckets::{KEY_BUCKET, bucket_name};
use crate::{Error, ORIGINAL_VERSION_KEY};

const TABLES_BEFORE_KEYS: [Table; 5] =
    [Table::Alarm, Table::Auth, Table::AuthRoles, Table::AuthUsers, Table::Cluster];
/// Tables that are hashed after the keys and the leases.
const TABLES_AFTER_KEYS: [Table; 3] = [Table::Members, Table::MembersRemoved, Table::Meta];
const SKIPPED_META_KEYS: [&[u8]; 4] =
    [b"term", b"consistent_index", b"storageVersion", ORIGINAL_VERSION_KEY.as_bytes()];
/// A record counts once more against the budget of a step for each this many bytes.
const BYTES_PER_WORK_UNIT: Knob<usize> = Knob::new(1 << 10, 16..=128);

/// An incremental hash of the state as of its start. No history may be removed until it is done.
#[derive(Debug)]
pub(super) struct StateHash {
    crc: u32,
    next: Revision,
    to_main: i64,
    /// Rows of the leases. They are hashed after the keys, from `next_lease` on.
    leases: Rows,
    next_lease: Option<Bytes>,
    /// Checksum and length of the tables after the leases. They are hashed at the start, because
    /// they may change while the keys are read.
    suffix: (u32, usize),
}

impl StateHash {
    pub(super) fn begin(backend: &Backend, current: i64) -> StateHash {
        let (crc, _) = hash_tables(backend, &TABLES_BEFORE_KEYS);
        StateHash {
            crc: crc32c::crc32c_append(crc, KEY_BUCKET.as_bytes()),
            next: Revision::default(),
            to_main: current,
            leases: backend.log.table(Table::Lease).clone(),
            next_lease: None,
            suffix: hash_tables(backend, &TABLES_AFTER_KEYS),
        }
    }

    /// Reads about `records_max` more revisions. Returns the checksum once it is complete.
    pub(super) fn step(
        &mut self,
        backend: &Backend,
        records_max: usize,
    ) -> Result<Option<u32>, Error> {
        if self.next_lease.is_some() {
            return Ok(self.hash_leases(records_max));
        }

        let mut work_done = 0;
        let mut next = None;
        let blocked_at = backend
            .try_scan(self.next, self.to_main, &mut |revision, tombstone, record| {
                if work_done >= records_max {
                    next = Some(revision);
                    return ControlFlow::Break(());
                }
                work_done += 1 + record.len() / BYTES_PER_WORK_UNIT.get();
                let (key, len) = revision.to_bytes(tombstone);
                self.crc = crc32c::crc32c_append(self.crc, &key[..len]);
                self.crc = crc32c::crc32c_append(self.crc, record);
                ControlFlow::Continue(())
            })
            .map_err(|error| Error::Storage(error.to_string()))?;

        if let Some(next) = next.or(blocked_at) {
            assert!(
                next > self.next || blocked_at.is_some(),
                "a step from {} ends at {next}",
                self.next
            );
            self.next = next;
            return Ok(None);
        }

        // The keys are complete, and the next steps hash the leases.
        self.crc = crc32c::crc32c_append(self.crc, bucket_name(Table::Lease).as_bytes());
        self.next_lease = Some(Bytes::new());
        Ok(None)
    }

    /// Hashes up to `records_max` more leases. After the last lease, returns the checksum of the
    /// whole state.
    fn hash_leases(&mut self, records_max: usize) -> Option<u32> {
        let mut rows = self.leases.iter_from(self.next_lease.as_deref().unwrap_or_default());
        for (key, value) in rows.by_ref().take(records_max) {
            self.crc = crc32c::crc32c_append(self.crc, &key);
            self.crc = crc32c::crc32c_append(self.crc, &value);
        }

        if let Some((key, _)) = rows.next() {
            let from = &self.next_lease;
            assert!(Some(&key) > from.as_ref(), "a step from lease {from:?} ends at {key:?}");
            self.next_lease = Some(key);
            return None;
        }

        let (suffix, len) = self.suffix;
        Some(crc32c::crc32c_combine(self.crc, suffix, len))
    }
}

/// Checksum of each table that depends only on the log. The keys are excluded, because each member
/// removes compacted revisions at its own pace. So is `meta`, which records that progress.
pub(crate) fn table_checksums(backend: &Backend) -> Vec<(&'static str, u32)> {
    TABLES_BEFORE_KEYS
        .into_iter()
        .chain([Table::Lease, Table::Members, Table::MembersRemoved])
        .map(|table| {
            let (crc, _) = hash_tables(backend, &[table]);
            (bucket_name(table), crc)
        })
        .collect()
}

/// Checksum of the tables, and the number of bytes that went into it.
fn hash_tables(backend: &Backend, tables: &[Table]) -> (u32, usize) {
    let mut crc = 0;
    let mut len = 0;
    let mut add = |bytes: &[u8]| {
        crc = crc32c::crc32c_append(crc, bytes);
        len += bytes.len();
    };

    for table in tables {
        add(bucket_name(*table).as_bytes());
        for (key, value) in backend.log.table(*table).iter() {
            if *table != Table::Meta || !SKIPPED_META_KEYS.contains(&&key[..]) {
                add(&key);
                // An alarm's value is its cause, which only Norn stores, so it is not hashed.
                add(if *table == Table::Alarm { &[] } else { &value });
            }
        }

        // Hash the initial auth revision even if it is not stored. A member that received a
        // database has this row from the start, and must get the same hash.
        let (key, first) = FIRST_REVISION;
        if *table == Table::Auth && backend.log.table(Table::Auth).get(key).is_none() {
            add(key);
            add(first);
        }
    }

    (crc, len)
}
