//! Recognises a cluster by its content.
//!
//! IDs prove nothing: two clusters that were started or restored with the same flags have the same
//! ones, and a member accepts a watch from any revision. So the end of the log is fetched from the
//! cluster again, and a recorded hash is compared. If a compaction has removed both, only the keys
//! that have not changed since are left to compare.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use norn_proto::{etcdserverpb as pb, mvccpb};

use crate::archive::Archive;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::filter::KeyFilter;
use crate::format::{Header, RecordedHash};
use crate::history::{History, decode_record};
use crate::ports::{Cluster, ClusterError};
use crate::revisions::{RevisionReader, StallTimeout};
use crate::source::{NEW_CLUSTER_OFFSET, Source};

/// A cluster that is this far ahead of a timeline was restored with `--bump-revision`.
pub(crate) const OFFSET_TOLERANCE: i64 = 1_000_000;
/// The sizes of a sample: keys from all over the backup, its last changes, and the cluster's first
/// keys. Each key costs one read.
const SPREAD_KEYS: usize = 128;
const RECENT_CHANGES: usize = 64;
const FIRST_KEYS: i64 = 32;
/// Keys in one page of a search through the whole cluster.
const PAGE_KEYS: i64 = 2000;

/// How a cluster's history relates to a log.
pub(crate) enum Continuity {
    /// The cluster has the log's history. The next revision of the watch follows the log.
    Unbroken(RevisionReader),
    /// The history may be the same, but the cluster no longer has the evidence.
    Unproven,
    Diverged,
}

/// Compares the end of a log with the cluster, which is at the revision `current`.
pub(crate) async fn compare_log(
    source: Source<'_>,
    log: &Header,
    cluster_id: u64,
    current: i64,
) -> Result<Continuity, ClusterError> {
    let last = log.last_revision;
    if cluster_id != log.cluster_id || current < last {
        return Ok(Continuity::Diverged);
    }
    let compacted = source.compacted(0, current).await?;
    if compacted > last {
        let was_restored =
            source.revision_offset().await? > log.revision_offset.max(NEW_CLUSTER_OFFSET);
        return Ok(if was_restored { Continuity::Diverged } else { Continuity::Unproven });
    }
    // A compaction may remove changes of its own revision, so that one is only a last resort.
    let tail_start = last + 1 - log.tail.len() as i64;
    let oldest = last.min(compacted + 1);
    let tail = || (tail_start..).zip(log.tail.iter().copied());
    // The revisions whose leases may lack a TTL are fetched again, too.
    let mut reader = source.watch(oldest.max(tail_start.min(log.looked_up_revision() + 1)));
    reader.collect_leases_after(log.looked_up_revision());
    for (revision, saved) in tail().filter(|(revision, _)| *revision >= oldest) {
        if reader.checksum(source.host, revision).await? != saved {
            let is_explained = source.is_compacted(revision - 1).await?;
            return Ok(if is_explained { Continuity::Unproven } else { Continuity::Diverged });
        }
    }
    // This follows the watch's first response, so it is of the cluster that the watch reads.
    let hash = log.hash.filter(|hash| hash.compact_revision.max(1) == compacted.max(1));
    let has_same_hash = match hash {
        Some(hash) => has_hash(source, hash).await?,
        None => None,
    };
    // The revision after `--bump-revision` has no changes, and so equals that of any restore.
    let is_conclusive = tail().all(|(revision, checksum)| revision == 1 || checksum != 0);
    Ok(match has_same_hash {
        Some(false) => Continuity::Diverged,
        None if !is_conclusive => Continuity::Unproven,
        Some(true) | None => Continuity::Unbroken(reader),
    })
}

/// Whether the cluster's HashKV is the recorded one. Unlike the last revisions, it covers the whole
/// history. `None`: the two are not comparable.
async fn has_hash(
    source: Source<'_>,
    recorded: RecordedHash,
) -> Result<Option<bool>, ClusterError> {
    match source.cluster.hash_kv(recorded.revision).await {
        Ok(now) if now.compact_revision == recorded.compact_revision => {
            Ok(Some(now.hash == recorded.hash))
        }
        Ok(_) | Err(ClusterError::Compacted | ClusterError::Rejected(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// One write of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    pub created: i64,
    pub modified: i64,
    value_checksum: u32,
}

impl Version {
    fn new(created: i64, modified: i64, value: &[u8]) -> Version {
        Version { created, modified, value_checksum: crc32c::crc32c(value) }
    }

    fn of(kv: &mvccpb::KeyValue) -> Version {
        Version::new(kv.create_revision, kv.mod_revision, &kv.value)
    }
}

/// The cluster's first keys.
pub(crate) async fn first_keys(
    cluster: &dyn Cluster,
) -> Result<BTreeMap<Bytes, Version>, ClusterError> {
    let all = Bytes::from_static(&[0]);
    let (key, range_end) = (all.clone(), all);
    let request = pb::RangeRequest { key, range_end, limit: FIRST_KEYS, ..Default::default() };
    let kvs = cluster.range(request).await?.kvs;
    Ok(kvs.iter().map(|kv| (Bytes::copy_from_slice(&kv.key), Version::of(kv))).collect())
}

/// The live key with the latest write that is not after `revision`. Its value is not read.
pub(crate) async fn last_written_key(
    cluster: &dyn Cluster,
    revision: i64,
) -> Result<Option<(Bytes, Version)>, ClusterError> {
    let all = Bytes::from_static(&[0]);
    let (mut next, mut latest, mut found) = (Some(all.clone()), 0, None);
    while let Some(key) = next {
        let request = pb::RangeRequest {
            key,
            range_end: all.clone(),
            limit: PAGE_KEYS,
            keys_only: true,
            ..Default::default()
        };
        let page = cluster.range(request).await?;
        for kv in &page.kvs {
            for written in [kv.create_revision, kv.mod_revision] {
                if latest < written && written <= revision {
                    (latest, found) = (written, Some((kv.key.clone(), Version::of(kv))));
                }
            }
        }
        next = page.kvs.last().filter(|_| page.more).map(|kv| [&kv.key[..], &[0]].concat().into());
    }
    Ok(found)
}

/// The state of some keys at one revision of a backup. `None`: the key did not exist.
pub(crate) struct Sample {
    revision: i64,
    keys: BTreeMap<Bytes, Option<Version>>,
}

/// The result of comparing a sample with a cluster, as numbers of keys.
#[derive(Clone, Copy, Default)]
pub(crate) struct Agreement {
    pub identical: usize,
    /// Keys that were written or deleted since, and so prove nothing.
    pub changed: usize,
    /// Keys that no continuation of the backup's history can have.
    pub contradicting: usize,
}

impl Agreement {
    /// A few identical keys are not enough: two installations of one application may begin with
    /// the same writes.
    pub fn is_same_cluster(self) -> bool {
        self.contradicting == 0 && self.identical > self.changed
    }
}

impl Sample {
    /// Samples the keys of a history that `filter` selects, and those of `cluster_keys`.
    pub fn new(
        history: &History,
        filter: &KeyFilter,
        cluster_keys: &BTreeMap<Bytes, Version>,
    ) -> Result<Sample, Error> {
        let mut keys: BTreeMap<Bytes, Option<Version>> =
            cluster_keys.keys().map(|key| (key.clone(), None)).collect();
        // The keys with the lowest checksums are a uniform sample, however often each is written.
        let (mut spread, mut recent) = (BTreeMap::new(), VecDeque::new());
        history.scan("sampling the keys", i64::MAX, &mut |revision, is_tombstone, record| {
            let kv = decode_record(revision, record)?;
            // `--bump-revision` leaves a record without a key.
            if kv.key.is_empty() || !filter.contains(&kv.key) {
                return Ok(());
            }
            let key = Bytes::copy_from_slice(&kv.key);
            let version = Version::new(kv.create_revision, kv.mod_revision, &kv.value);
            let version = (!is_tombstone).then_some(version);
            if let Some(listed) = keys.get_mut(&key) {
                *listed = version;
            }
            let rank = (crc32c::crc32c(&key), key.clone());
            match version {
                Some(_) => drop(spread.insert(rank, version)),
                None => drop(spread.remove(&rank)),
            }
            if spread.len() > SPREAD_KEYS {
                spread.pop_last();
            }
            recent.push_back((key, version));
            if recent.len() > RECENT_CHANGES {
                recent.pop_front();
            }
            Ok(())
        })?;
        keys.extend(spread.into_iter().map(|((_, key), version)| (key, version)).chain(recent));
        Ok(Sample { revision: history.point().revision, keys })
    }

    /// Compares the sample with the cluster at its own revision, or else at the current one.
    async fn compare_closest(&self, cluster: &dyn Cluster) -> Result<Agreement, ClusterError> {
        match self.compare(cluster, self.revision).await {
            Err(ClusterError::Compacted | ClusterError::Rejected(_)) => {
                self.compare(cluster, 0).await
            }
            other => other,
        }
    }

    /// Compares the sample with the cluster at `revision`. 0: the current one.
    pub async fn compare(
        &self,
        cluster: &dyn Cluster,
        revision: i64,
    ) -> Result<Agreement, ClusterError> {
        let mut agreement = Agreement::default();
        for (key, saved) in &self.keys {
            let request = pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
            let live = cluster.range(request).await?.kvs.first().map(Version::of);
            match (saved, live.filter(|live| live.created <= self.revision)) {
                (None, None) => {}
                (Some(_), None) => agreement.changed += 1,
                (Some(saved), Some(live)) if live == *saved => agreement.identical += 1,
                (Some(saved), Some(live))
                    if live.created == saved.created && live.modified > self.revision =>
                {
                    agreement.changed += 1;
                }
                (_, Some(_)) => agreement.contradicting += 1,
            }
        }
        Ok(agreement)
    }
}

impl History {
    /// Whether the content of `cluster` proves that this history is its own. If the user may not
    /// read all keys, those that `readable` selects decide.
    ///
    /// # Errors
    /// The cluster, the store or a temporary file failed.
    pub async fn is_of(
        &self,
        archive: &Archive,
        cluster: &dyn Cluster,
        readable: &KeyFilter,
    ) -> Result<bool, Error> {
        match self.is_whole_of(archive, cluster).await {
            Err(Error::Cluster(ClusterError::Rejected(_))) => {
                let sample = Sample::new(self, readable, &BTreeMap::new())?;
                Ok(sample.compare_closest(cluster).await?.is_same_cluster())
            }
            other => other,
        }
    }

    async fn is_whole_of(&self, archive: &Archive, cluster: &dyn Cluster) -> Result<bool, Error> {
        let stall_timeout = &StallTimeout::default();
        let source = Source { cluster, host: &*archive.host, stall_timeout };
        // The end of the log is least likely to be compacted.
        let catalog = Catalog::load(archive).await?;
        let head = catalog.timelines.get(&self.timeline()).and_then(|found| found.head.as_ref());
        let current = source.read_at(0).await?;
        if current.cluster_id != self.cluster_id() || current.revision < self.point().revision {
            return Ok(false);
        }
        let mut has_log = false;
        // Every cluster begins with an empty revision 1.
        if let Some(head) = head.filter(|head| head.header.last_revision > 1) {
            match compare_log(source, &head.header, current.cluster_id, current.revision).await? {
                Continuity::Unbroken(_) => has_log = true,
                Continuity::Diverged => return Ok(false),
                Continuity::Unproven => {}
            }
        }
        let sample =
            Sample::new(self, &KeyFilter::default().prefix(b""), &first_keys(cluster).await?)?;
        let agreement = sample.compare_closest(cluster).await?;
        // Two clusters may end with the same writes, and differ in older ones.
        Ok(agreement.is_same_cluster() || (has_log && agreement.contradicting == 0))
    }
}
