//! Deletes the objects that no restore within the retention period needs.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;

use crate::archive::{Archive, Snapshot};
use crate::catalog::Timeline;
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Name};
use crate::point::Timestamp;

/// Objects outlive the retention period by this much, or by the period if that is shorter, so that
/// a restore of the oldest point can finish.
const GRACE_MAX: Duration = Duration::from_secs(3600);

/// Deletes all that precedes the newest snapshot from before the retention period. That snapshot,
/// and so the newest chain, stays whatever its age. Returns the number of deleted objects.
///
/// # Errors
/// The store failed. Or the snapshot that was to stay is unusable, and nothing was deleted.
pub(crate) async fn prune(
    archive: &Archive,
    timeline: &Timeline,
    retention: Duration,
) -> Result<u64, Error> {
    let (now, age) = (archive.host.now(), retention.saturating_add(retention.min(GRACE_MAX)));
    let mut snapshots = timeline.chains.iter().flat_map(|chain| &chain.snapshots);
    let Some(kept) = snapshots.rfind(|s| now.since(Timestamp(s.manifest.time_ms)) >= age) else {
        return Ok(0);
    };
    // Manifests go first, so that no snapshot looks complete while it is being deleted. Segments go
    // oldest first: a writer relies on that when it checks that its last segment still exists.
    let number = kept.timeline;
    let manifests = timeline.manifests.range(..kept.id).map(|id| Name::Manifest(number, *id));
    let chunks = timeline.chunks.range(..kept.id).flat_map(|(id, indexes)| {
        indexes.iter().map(move |index| Name::Chunk(number, *id, *index))
    });
    let segments = timeline.segments.iter().take_while(|sequence| **sequence < kept.id.anchor);
    let segments = segments.map(|sequence| Name::Segment(number, *sequence));
    let mut expired = manifests.chain(chunks).chain(segments).peekable();
    if expired.peek().is_some() {
        check(archive, kept).await?;
    }
    let mut deleted = 0;
    for name in expired {
        archive.delete(name).await?;
        deleted += 1;
    }
    Ok(deleted)
}

/// Checks that a snapshot is intact and belongs to the log.
async fn check(archive: &Archive, snapshot: &Snapshot) -> Result<(), Error> {
    let (_, digest) = archive.read_segment(snapshot.timeline, snapshot.id.anchor).await?;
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
