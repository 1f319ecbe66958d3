//! Deletes the objects that no restore within the retention period needs.
//!
//! Other timelines never expire. A failover to a trial restore looks like a real restore, so each
//! may be the only history of a cluster that still runs.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;

use crate::archive::{Archive, Snapshot};
use crate::catalog::Timeline;
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Name, SnapshotId};
use crate::log::LogReader;
use crate::point::Timestamp;

/// Objects outlive the retention period by this much, or by the period if that is shorter, so that
/// a restore of the oldest point can finish.
const GRACE_MAX: Duration = Duration::from_secs(3600);

/// One pass of retention.
pub(crate) struct Retention<'a> {
    pub archive: &'a Archive,
    pub timeline: &'a Timeline,
    pub period: Duration,
    /// The present on the steady clock of the timeline.
    pub steady_ms: u64,
    /// The number of objects deleted so far.
    pub deleted: u64,
}

impl<'a> Retention<'a> {
    /// Deletes all that precedes the newest snapshot from before the retention period.
    ///
    /// # Errors
    /// The store failed. Or that snapshot is unusable, and nothing was deleted.
    pub(crate) async fn run(&mut self) -> Result<(), Error> {
        let Some(base) = self.base() else { return Ok(()) };
        let names: Vec<Name> = objects_before(self.timeline, base.id).collect();
        if !names.is_empty() {
            check(self.archive, self.timeline, base).await?;
        }

        for name in names {
            self.archive.delete(name).await?;
            self.deleted += 1;
        }
        Ok(())
    }

    /// The newest snapshot from before the retention period. It stays, and with it the newest
    /// chain, whatever its age.
    fn base(&self) -> Option<&'a Snapshot> {
        let age = self.period.saturating_add(self.period.min(GRACE_MAX));
        let now = self.archive.host.now();
        let steady_now = Timestamp(self.steady_ms);

        let mut base = None;
        let mut steady_time = Timestamp(0);
        for snapshot in self.timeline.chains.iter().flat_map(|chain| &chain.snapshots) {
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
}

/// The objects that precede a snapshot, in the order of their deletion.
///
/// Manifests go first, so that no snapshot looks complete while it is being deleted. Segments go
/// oldest first: a writer relies on that when it checks that its last segment still exists.
fn objects_before(timeline: &Timeline, base: SnapshotId) -> impl Iterator<Item = Name> {
    let number = timeline.log.timeline;
    let is_older = move |id: &SnapshotId| *id < base;
    let manifests = timeline.manifests.iter().copied().filter(is_older);
    let chunks = timeline.chunks.iter().filter(move |(id, _)| is_older(id));
    let chunks = chunks.flat_map(move |(id, indexes)| {
        indexes.iter().map(move |index| Name::Chunk(number, *id, *index))
    });
    let log = timeline.log.objects.iter();
    let log = log.filter(move |extent| extent.last < base.anchor);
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
