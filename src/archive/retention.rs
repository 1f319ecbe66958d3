//! Deletes the objects that no restore within the retention period needs.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;

use crate::archive::{Archive, Snapshot};
use crate::catalog::{Catalog, Timeline};
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Name, Predecessor, SnapshotId};
use crate::log::LogReader;
use crate::point::Timestamp;

/// Objects outlive the retention period by this much, or by the period if that is shorter, so that
/// a restore of the oldest point can finish.
const GRACE_MAX: Duration = Duration::from_secs(3600);

/// One pass of retention.
pub(crate) struct Retention<'a> {
    pub archive: &'a Archive,
    pub catalog: &'a Catalog,
    pub period: Duration,
    /// The present on the steady clock of the followed timeline.
    pub steady_ms: u64,
    /// The number of objects deleted so far.
    pub deleted: u64,
}

impl Retention<'_> {
    /// Prunes the followed timeline, and those that it descends from. Other timelines may be of
    /// other clusters, and are never touched.
    ///
    /// # Errors
    /// The store failed. Or a snapshot that was to stay is unusable, and its timeline is unchanged.
    pub async fn run(&mut self, followed: u32, predecessors: &[Predecessor]) -> Result<(), Error> {
        let catalog = self.catalog;
        let own = catalog.timelines.get(&followed);
        let base = own.and_then(|timeline| Some((timeline, self.base(timeline)?)));
        let ended = predecessors.iter().filter(|entry| entry.is_proven && catalog.has_ended(entry));
        let ended: Vec<&Timeline> =
            ended.map(|entry| &catalog.timelines[&entry.timeline]).collect();
        let Some((own, base)) = base else {
            for timeline in ended {
                if let Some(base) = self.base(timeline) {
                    self.delete(timeline, base, objects_before(timeline, Some(base.id))).await?;
                }
            }
            return Ok(());
        };
        // The followed timeline covers the whole period now.
        let former = ended.into_iter().flat_map(|timeline| objects_before(timeline, None));
        self.delete(own, base, objects_before(own, Some(base.id)).chain(former)).await
    }

    /// The newest snapshot from before the retention period. It stays, and with it the newest
    /// chain, whatever its age.
    fn base<'a>(&self, timeline: &'a Timeline) -> Option<&'a Snapshot> {
        let age = self.period.saturating_add(self.period.min(GRACE_MAX));
        let (now, steady_now) = (self.archive.host.now(), Timestamp(self.steady_ms));
        let (mut base, mut steady_time) = (None, Timestamp(0));
        for snapshot in timeline.chains.iter().flat_map(|chain| &chain.snapshots) {
            let manifest = &snapshot.manifest;
            // Release 0.1.0 recorded only the wall clock. No snapshot is older than an earlier one.
            let floor = if manifest.steady_ms == 0 { steady_time } else { Timestamp(0) };
            steady_time = floor.max(Timestamp(manifest.steady_time()));
            // The steady clock decides. The wall clock can only delay a deletion.
            let time = Timestamp(manifest.time_ms);
            if steady_now.since(steady_time) >= age && (time > now || now.since(time) >= age) {
                base = Some(snapshot);
            }
        }
        base
    }

    /// Deletes objects, if the snapshot that makes them unnecessary is intact.
    async fn delete(
        &mut self,
        timeline: &Timeline,
        base: &Snapshot,
        names: impl Iterator<Item = Name>,
    ) -> Result<(), Error> {
        let mut names = names.peekable();
        if names.peek().is_some() {
            check(self.archive, timeline, base).await?;
        }
        for name in names {
            self.archive.delete(name).await?;
            self.deleted += 1;
        }
        Ok(())
    }
}

/// The objects that precede a snapshot, or all, in the order of their deletion.
///
/// Manifests go first, so that no snapshot looks complete while it is being deleted. Segments go
/// oldest first: a writer relies on that when it checks that its last segment still exists.
fn objects_before(timeline: &Timeline, base: Option<SnapshotId>) -> impl Iterator<Item = Name> {
    let number = timeline.log.timeline;
    let is_older = move |id: &SnapshotId| base.is_none_or(|base| *id < base);
    let manifests = timeline.manifests.iter().copied().filter(is_older);
    let chunks = timeline.chunks.iter().filter(move |(id, _)| is_older(id));
    let chunks = chunks.flat_map(move |(id, indexes)| {
        indexes.iter().map(move |index| Name::Chunk(number, *id, *index))
    });
    let log = timeline.log.objects.iter();
    let log = log.filter(move |extent| base.is_none_or(|base| extent.last < base.anchor));
    (manifests.map(move |id| Name::Manifest(number, id)))
        .chain(chunks)
        .chain(log.map(move |extent| extent.name(number)))
}

/// Checks that a snapshot is intact and belongs to the log.
async fn check(archive: &Archive, timeline: &Timeline, snapshot: &Snapshot) -> Result<(), Error> {
    let (_, digest) = LogReader::new(archive, &timeline.log).read(snapshot.id.anchor).await?;
    if snapshot.manifest.anchor_digest != digest[..] {
        let defect = Defect::Foreign("it does not fit into the log");
        return Err(ObjectError::new(snapshot.name(), defect).into());
    }
    let mut chunks = pin!(archive.read_chunks(snapshot));
    while let Some(chunk) = chunks.next().await {
        chunk?;
    }
    Ok(())
}
