//! Compares every key of a cluster with a history. A sample would miss a twin that one script has
//! filled, and that differs in a few keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use crate::error::Error;
use crate::filter::KeyFilter;
use crate::history::{History, decode_record};
use crate::paging::Pager;
use crate::ports::{Cluster, ClusterError};

/// Keys of the history that are held in memory: about 80 MB with the names of Kubernetes. Each
/// further batch costs another scan of the history.
const BATCH_KEYS_MAX: usize = 500_000;
/// The `range_end` that has no limit, which is also the lowest key.
const UNBOUNDED: Bytes = Bytes::from_static(&[0]);

/// The result of a comparison, as numbers of keys.
#[derive(Clone, Copy, Default)]
pub(crate) struct Agreement {
    pub identical: usize,
    /// Keys that were written or deleted since, and so prove nothing.
    pub changed: usize,
    /// Keys that no continuation of the history can have.
    pub contradicting: usize,
}

impl Agreement {
    /// A few identical keys are not enough: two installations of one application may begin with
    /// the same writes.
    pub(crate) fn is_same_cluster(self) -> bool {
        self.contradicting == 0 && self.identical > self.changed
    }

    /// Counts a key that the cluster had at `revision`, the end of the history.
    fn count(&mut self, saved: Option<Version>, live: Version, revision: i64) {
        match saved {
            Some(saved) if saved == live => self.identical += 1,
            Some(saved) if saved.created == live.created && live.modified > revision => {
                self.changed += 1;
            }
            _ => self.contradicting += 1,
        }
    }
}

/// One write of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    created: i64,
    modified: i64,
    value_checksum: u32,
}

impl Version {
    fn new(created: i64, modified: i64, value: &[u8]) -> Version {
        Version { created, modified, value_checksum: crc32c::crc32c(value) }
    }
}

/// All live keys of a history from `start` to before `end`.
struct Batch {
    start: Bytes,
    /// `None`: there is no limit.
    end: Option<Bytes>,
    keys: BTreeMap<Bytes, Version>,
}

impl Batch {
    /// Applies a write, or a deletion. The range shrinks so that it has at most `keys_max` keys.
    fn apply(&mut self, key: &[u8], version: Option<Version>, keys_max: usize) {
        if key < &self.start[..] || self.end.as_ref().is_some_and(|end| key >= &end[..]) {
            return;
        }

        match version {
            // A slice would keep its whole segment in memory.
            Some(version) => self.keys.insert(Bytes::copy_from_slice(key), version),
            None => self.keys.remove(key),
        };
        if self.keys.len() > keys_max {
            self.end = self.keys.pop_last().map(|(key, _)| key);
        }
    }
}

impl History {
    /// Compares the keys that `filter` selects with the cluster at `revision`. 0: the current one.
    pub(crate) async fn compare(
        &self,
        cluster: &dyn Cluster,
        filter: &KeyFilter,
        revision: i64,
    ) -> Result<Agreement, Error> {
        let mut agreement = Agreement::default();
        for (key, range_end) in filter.ranges() {
            let end = if range_end.is_empty() { successor(&key) } else { range_end };
            let mut next = Some(key);
            let end = Some(end).filter(|end| *end != UNBOUNDED);
            while let Some(start) = next {
                let batch = self.batch(start, end.clone())?;
                next = batch.end.clone().filter(|_| batch.end != end);
                self.compare_batch(cluster, batch, revision, &mut agreement).await?;
            }
        }
        Ok(agreement)
    }

    fn batch(&self, start: Bytes, end: Option<Bytes>) -> Result<Batch, Error> {
        // The record without a key that `--bump-revision` leaves precedes every range.
        let mut batch = Batch { start, end, keys: BTreeMap::new() };
        self.scan("comparing the keys", i64::MAX, &mut |revision, is_tombstone, record| {
            let kv = decode_record(revision, record)?;
            let version = Version::new(kv.create_revision, kv.mod_revision, &kv.value);
            batch.apply(&kv.key, (!is_tombstone).then_some(version), BATCH_KEYS_MAX);
            Ok(())
        })?;
        Ok(batch)
    }

    async fn compare_batch(
        &self,
        cluster: &dyn Cluster,
        Batch { start, end, mut keys }: Batch,
        revision: i64,
        agreement: &mut Agreement,
    ) -> Result<(), ClusterError> {
        let last = self.point().revision;
        let mut next = Some(start);
        let mut pager = Pager::new(cluster);
        while let Some(key) = next.clone() {
            // A member counts all keys of the range for each page, so the range is kept short.
            let page_end = keys.range(key.clone()..).nth(pager.limit()).map(|(key, _)| key.clone());
            let range_end = page_end.clone().or(end.clone()).unwrap_or(UNBOUNDED);
            let request = pb::RangeRequest { key, range_end, revision, ..Default::default() };
            let page = pager.read(request).await?;

            for kv in page.kvs.iter().filter(|kv| kv.create_revision <= last) {
                let live = Version::new(kv.create_revision, kv.mod_revision, &kv.value);
                agreement.count(keys.remove(&kv.key), live, last);
            }
            next = page.kvs.last().filter(|_| page.more).map(|kv| successor(&kv.key)).or(page_end);
        }

        agreement.changed += keys.len();
        Ok(())
    }
}

/// The last revision up to `revision` that has written a key that is still live. 0: none.
pub(crate) async fn last_write(cluster: &dyn Cluster, revision: i64) -> Result<i64, ClusterError> {
    /// Without values, a page can be longer.
    const PAGE_KEYS: i64 = 10_000;
    let mut next = Some(UNBOUNDED);
    let mut last = 0;
    while let Some(key) = next {
        let request = pb::RangeRequest {
            key,
            range_end: UNBOUNDED,
            limit: PAGE_KEYS,
            keys_only: true,
            ..Default::default()
        };
        let page = cluster.range(request).await?;

        let writes = page.kvs.iter().flat_map(|kv| [kv.create_revision, kv.mod_revision]);
        last = writes.filter(|written| *written <= revision).fold(last, i64::max);
        next = page.kvs.last().filter(|_| page.more).map(|kv| successor(&kv.key));
    }
    Ok(last)
}

fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_batch_ends_before_the_first_key_that_it_dropped() {
        let mut batch = Batch { start: "b".into(), end: None, keys: BTreeMap::new() };
        let put = Some(Version::new(2, 2, b""));
        for (key, version) in
            [("a", put), ("e", put), ("b", put), ("d", put), ("b", None), ("f", put), ("c", put)]
        {
            batch.apply(key.as_bytes(), version, 2);
        }
        assert!(batch.keys.keys().eq(["c", "d"]));
        assert_eq!(batch.end, Some("e".into()));
    }
}
