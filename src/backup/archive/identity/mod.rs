//! Recognises a cluster by its content.
//!
//! IDs prove nothing: two clusters that were started or restored with the same flags have the same
//! ones, and a member accepts a watch from any revision. So the end of the log is fetched from the
//! cluster again, and a recorded hash is compared. If a compaction has removed both, only the keys
//! that have not changed since are left to compare.

mod agreement;

pub(crate) use self::agreement::{Agreement, last_write};
use crate::archive::Archive;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::filter::KeyFilter;
use crate::format::{Header, RecordedHash};
use crate::history::History;
use crate::point::{Selection, Target};
use crate::ports::{Cluster, ClusterError};
use crate::revisions::{RevisionReader, StallTimeout};
use crate::source::{NEW_CLUSTER_OFFSET, Source};

/// How a cluster's history relates to a log.
pub(crate) enum Continuity {
    /// The cluster has the log's history. The next revision of the watch follows the log.
    Unbroken(RevisionReader),
    /// Like `Unbroken`, but only if the cluster had exactly the log's keys at its last revision.
    Matching(RevisionReader),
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
        let was_restored = was_restored_since(source, log).await?;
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

    // The hash is requested after the watch's first response, so both come from the same cluster.
    // The watch stays open meanwhile: a new one would need another hash, which pins history too.
    let hash = log.hash.filter(|hash| hash.compact_revision.max(1) == compacted.max(1));
    let has_same_hash = match hash {
        Some(hash) => has_hash(source, hash).await?,
        None => None,
    };

    // The revision after `--bump-revision` has no changes, and so equals that of any restore.
    let is_conclusive = tail().all(|(revision, checksum)| revision == 1 || checksum != 0);
    Ok(match has_same_hash {
        Some(false) => Continuity::Diverged,
        None if !is_conclusive => Continuity::Matching(reader),
        Some(true) | None => Continuity::Unbroken(reader),
    })
}

/// Whether the cluster is known to have been restored after the end of a log was written.
pub(crate) async fn was_restored_since(
    source: Source<'_>,
    log: &Header,
) -> Result<bool, ClusterError> {
    Ok(source.revision_offset().await? > log.revision_offset.max(NEW_CLUSTER_OFFSET))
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

impl History {
    /// Like [`History::is_of`], but the cluster with the ID `cluster_id` may also have been
    /// recovered since.
    ///
    /// # Errors
    /// The cluster or the store failed.
    pub async fn has_led_to(
        &self,
        archive: &Archive,
        cluster: &dyn Cluster,
        cluster_id: u64,
        readable: &KeyFilter,
    ) -> Result<bool, Error> {
        if cluster_id == self.cluster_id() {
            return self.is_of(archive, cluster, readable).await;
        }

        let heir = Catalog::load(archive).await?.heir_of(self.timeline());
        if heir.is_none() {
            return Ok(false);
        }

        let latest = History::load_keys(archive, Selection::new(Target::Latest, heir)).await?;
        Ok(cluster_id == latest.cluster_id() && latest.is_of(archive, cluster, readable).await?)
    }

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
                Ok(self.compare_closest(cluster, readable).await?.is_same_cluster())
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
            let compare =
                || compare_log(source, &head.header, current.cluster_id, current.revision);
            // After a response that is too large, the next watch asks for fragments.
            let continuity = match compare().await {
                Err(ClusterError::TooLarge(_)) => compare().await,
                other => other,
            };
            match continuity? {
                Continuity::Unbroken(_) => has_log = true,
                Continuity::Diverged => return Ok(false),
                Continuity::Matching(_) | Continuity::Unproven => {}
            }
        }

        let agreement = self.compare_closest(cluster, &KeyFilter::default().prefix(b"")).await?;
        // Two clusters may end with the same writes, and differ in older ones.
        Ok(agreement.is_same_cluster() || (has_log && agreement.contradicting == 0))
    }

    /// Compares keys with the cluster at the revision of this history, or else at the current one.
    async fn compare_closest(
        &self,
        cluster: &dyn Cluster,
        filter: &KeyFilter,
    ) -> Result<Agreement, Error> {
        match self.compare(cluster, filter, self.point().revision).await {
            Err(Error::Cluster(ClusterError::Compacted | ClusterError::Rejected(_))) => {
                self.compare(cluster, filter, 0).await
            }
            other => other,
        }
    }
}
