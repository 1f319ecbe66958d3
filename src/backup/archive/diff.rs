//! Selected keys at one revision, and their differences from those at another.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_mvcc::KeyValue;

use crate::error::Error;
use crate::filter::KeyFilter;
use crate::history::{History, decode_record};

/// Maximum size of a set, which is held in memory: etcd's default quota.
const BYTES_MAX: usize = 2 << 30;

/// The live keys that a filter selects.
#[derive(Clone, Debug, Default)]
pub struct KeySet {
    pub(crate) keys: BTreeMap<Bytes, KeyValue>,
    bytes: usize,
}

/// A key whose value or lease differs between two sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The key.
    pub key: Bytes,
    /// `None`: the key is created.
    pub before: Option<KeyValue>,
    /// `None`: the key is deleted.
    pub after: Option<KeyValue>,
}

impl KeySet {
    pub(crate) fn insert(&mut self, kv: KeyValue) -> Result<(), Error> {
        self.remove(&kv.key);
        self.bytes += kv.key.len() + kv.value.len();
        if self.bytes > BYTES_MAX {
            return Err(Error::PrefixTooLarge(BYTES_MAX));
        }
        self.keys.insert(kv.key.clone(), kv);
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(old) = self.keys.remove(key) {
            self.bytes -= old.key.len() + old.value.len();
        }
    }

    /// The changes that turn this set into `after`, in key order.
    pub fn differences(&self, after: &KeySet) -> Vec<Difference> {
        let created = after.keys.keys().filter(|key| !self.keys.contains_key(*key));
        let mut differences = Vec::new();
        for key in self.keys.keys().chain(created) {
            let before = self.keys.get(key);
            let after = after.keys.get(key);
            if content(before) != content(after) {
                differences.push(Difference {
                    key: key.clone(),
                    before: before.cloned(),
                    after: after.cloned(),
                });
            }
        }

        differences.sort_by(|a, b| a.key.cmp(&b.key));
        differences
    }
}

fn content(kv: Option<&KeyValue>) -> Option<(&Bytes, i64)> {
    kv.map(|kv| (&kv.value, kv.lease))
}

impl History {
    /// The live keys that start with `prefix`.
    ///
    /// # Errors
    /// They do not fit into memory, or a temporary file failed.
    pub fn keys(&self, prefix: &[u8]) -> Result<KeySet, Error> {
        self.keys_in(&KeyFilter::default().prefix(prefix))
    }

    /// The live keys that `filter` selects.
    ///
    /// # Errors
    /// They do not fit into memory, or a temporary file failed.
    pub fn keys_in(&self, filter: &KeyFilter) -> Result<KeySet, Error> {
        let mut set = KeySet::default();
        self.scan("reading the keys", i64::MAX, &mut |revision, is_tombstone, record| {
            let key = decode_record(revision, record)?.key;
            // `--bump-revision` leaves a record without a key.
            if key.is_empty() || !filter.contains(&key) {
                return Ok(());
            }

            if is_tombstone {
                set.remove(&key);
                return Ok(());
            }
            // A slice would keep its whole segment in memory.
            set.insert(decode_record(revision, &Bytes::copy_from_slice(record))?)
        })?;
        Ok(set)
    }
}
