//! Deletes the objects that no restore within the retention period needs.
//!
//! Another timeline expires only if a follower has seen its cluster be replaced. Content alone
//! cannot show that: a trial restore looks like a real one, and a twin like a restore from before
//! their first difference.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;

use crate::archive::{Archive, Snapshot};
use crate::catalog::{Catalog, Chain, Timeline};
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Name, Predecessor, SnapshotId};
use crate::log::LogReader;
use crate::plan::Cursor;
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
    /// Deletes all that precedes the newest snapshot from before the retention period, including
    /// the timelines that this one has replaced.
    ///
    /// # Errors
    /// The store failed. Or an object that must stand in for the expired ones is unusable.
    pub async fn run(&mut self, catalog: &Catalog) -> Result<(), Error> {
        let Some(base) = self.base() else { return Ok(()) };
        let mut names: Vec<Name> = objects_before(self.timeline, Some(base.id)).collect();
        let replaced = catalog.predecessors(base.timeline);
        let replaced: Vec<&Timeline> =
            replaced.iter().filter_map(|entry| witnessed(catalog, entry)).collect();
        if let Some(chain) = self.whole_period(base).filter(|_| !replaced.is_empty()) {
            check_changes(self.archive, self.timeline, base, chain.last_segment).await?;
            names.extend(replaced.into_iter().flat_map(|old| objects_before(old, None)));
        }
        if !names.is_empty() {
            check(self.archive, self.timeline, base).await?;
        }
        for name in names {
            self.archive.delete(name).await?;
            self.deleted += 1;
        }
        Ok(())
    }

    /// The chain that leads from `base` to the end of the log, if it spans the retention period.
    /// Only recorded times count, because the steady clock also runs while the cluster is down.
    fn whole_period(&self, base: &Snapshot) -> Option<&'a Chain> {
        let (chain, head) = self.timeline.chains.last().zip(self.timeline.head.as_ref())?;
        let times = chain.snapshots.iter().map(|snapshot| snapshot.manifest.steady_ms);
        let end = Timestamp(times.fold(head.header.steady_ms, u64::max));
        let is_whole = chain.last_segment == head.sequence
            && chain.snapshots.iter().any(|snapshot| snapshot.id == base.id)
            && end.since(Timestamp(base.manifest.steady_time())) >= self.period;
        is_whole.then_some(chain)
    }

    /// The newest snapshot from before the retention period. It stays, and with it the newest
    /// chain, whatever its age.
    fn base(&self) -> Option<&'a Snapshot> {
        let age = self.period.saturating_add(self.period.min(GRACE_MAX));
        let (now, steady_now) = (self.archive.host.now(), Timestamp(self.steady_ms));
        let (mut base, mut steady_time) = (None, Timestamp(0));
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

/// The timeline of an entry, if its cluster was seen to be replaced by a restore of its own data.
fn witnessed<'a>(catalog: &'a Catalog, entry: &Predecessor) -> Option<&'a Timeline> {
    let is_it = |timeline: &&Timeline| entry.witnessed_id != 0 && timeline.id == entry.witnessed_id;
    catalog.timelines.get(&entry.timeline).filter(is_it).filter(|_| entry.is_proven)
}

/// The objects that precede a snapshot, or else all, in the order of their deletion.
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

/// Checks that the log is intact from a snapshot to the segment `last`.
async fn check_changes(
    archive: &Archive,
    timeline: &Timeline,
    snapshot: &Snapshot,
    last: u64,
) -> Result<(), Error> {
    let mut cursor = Cursor::after(snapshot);
    let mut reader = LogReader::ahead(archive, &timeline.log, cursor.sequence + 1..=last);
    while cursor.sequence < last {
        cursor.advance(&mut reader, snapshot).await?;
    }
    Ok(())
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
