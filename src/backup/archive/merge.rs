//! Merges small segments into packs, so that the number of objects does not grow with every second.
//!
//! A pack is created first. Its parts are deleted in a later pass, after the pack was read back. A
//! crash in between leaves both, and readers prefer the pack.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::archive::Archive;
use crate::catalog::{OTHER_BACKUP, Timeline};
use crate::error::{Error, ObjectError};
use crate::format::{Name, PACK_LENGTHS, Pack, Segment};
use crate::log::{Extent, LogReader};

/// Segments that are larger together stay as they are. This is the size of a full segment.
const PACK_BYTES_MAX: usize = 8 << 20;
/// Packs of each length that one pass attempts. The rest of a backlog must not delay retention.
const ATTEMPTS_MAX: usize = 64;

/// The state of merging one timeline.
#[derive(Default)]
pub(crate) struct Merger {
    /// For each length of a pack, the last segment that was merged or found too large.
    examined: BTreeMap<u64, u64>,
    /// The packs whose parts still exist, and when each was first seen.
    waiting: BTreeMap<Extent, Duration>,
}

impl Merger {
    /// Whether a pass may have work in a log that ends with the segment `last`.
    pub(crate) fn has_work(&self, last: u64) -> bool {
        let is_due = |len: &u64| self.examined.get(len).copied().unwrap_or(0) + len < last;
        !self.waiting.is_empty() || PACK_LENGTHS.iter().any(is_due)
    }

    /// Creates the next packs. Returns their number.
    pub(crate) async fn pack(
        &mut self,
        archive: &Archive,
        timeline: &Timeline,
    ) -> Result<u64, Error> {
        let log = &timeline.log;
        let (Some(oldest), Some(last)) = (log.objects.first(), log.last()) else { return Ok(0) };

        let mut created = 0;
        // A wide pack is not made of single segments that can still become narrow ones.
        let mut limit = last - 1;
        for len in PACK_LENGTHS.into_iter().rev() {
            let newest = log.objects.iter().rfind(|extent| extent.len() >= len);
            let examined = self.examined.entry(len).or_default();
            *examined = newest.map_or(0, |pack| pack.last).max(*examined);
            *examined = ((oldest.first - 1) / len * len).max(*examined);

            for _ in 0..ATTEMPTS_MAX {
                let extent = Extent::around(*examined + 1, len);
                if extent.last > limit {
                    break;
                }
                if let Some(pack) = read_parts(archive, timeline, extent).await? {
                    let name = extent.name(log.timeline);
                    archive.create(name, archive.seal(name, &pack.encode())).await?;
                    self.waiting.insert(extent, archive.host.monotonic());
                    created += 1;
                }
                *examined = extent.last;
            }
            limit = *examined;
        }
        Ok(created)
    }

    /// Deletes the parts of the packs that have existed for `grace`. That time lets a listing see
    /// a pack or its parts, and tells a writer whether the name of a segment may be free again.
    pub(crate) async fn delete_parts(
        &mut self,
        archive: &Archive,
        timeline: &Timeline,
        grace: Duration,
    ) -> Result<(), Error> {
        let log = &timeline.log;
        let now = archive.host.monotonic();
        let mut parts: BTreeMap<Extent, BTreeSet<Extent>> = BTreeMap::new();
        for part in &log.objects {
            if let Some(pack) = log.holder(part.first).filter(|pack| pack.len() > part.len()) {
                parts.entry(pack).or_default().insert(*part);
            }
        }

        self.waiting.retain(|pack, _| parts.contains_key(pack));
        for pack in parts.keys() {
            self.waiting.entry(*pack).or_insert(now);
        }

        // Oldest first: a writer relies on that when it checks that its last segment still exists.
        for (pack, parts) in parts {
            if now - self.waiting[&pack] < grace {
                break;
            }

            let (stored, _) = LogReader::new(archive, log).read(pack.first).await?;
            if stored.header.timeline_id != timeline.id {
                return Err(ObjectError::new(pack.name(log.timeline), OTHER_BACKUP).into());
            }

            for part in parts {
                archive.delete(part.name(log.timeline)).await?;
            }
            self.waiting.remove(&pack);
        }
        Ok(())
    }
}

/// Reads the segments of a pack. `None`: they are too large, or are not an intact part of the log.
async fn read_parts(
    archive: &Archive,
    timeline: &Timeline,
    extent: Extent,
) -> Result<Option<Pack>, Error> {
    let log = &timeline.log;
    if (extent.first..=extent.last).any(|sequence| log.holder(sequence).is_none()) {
        return Ok(None);
    }

    let read = async {
        // One sample spares a busy cluster the download of its whole log.
        let middle = extent.first + extent.len() / 2;
        let typical = LogReader::new(archive, log).read_sealed(middle).await?.len();
        if typical * extent.len() as usize > 2 * PACK_BYTES_MAX {
            return Ok(None);
        }

        let mut reader = LogReader::ahead(archive, log, extent.first..=extent.last);
        let mut segments = Vec::new();
        let mut bytes = 0;
        let mut previous: Option<crate::format::Digest> = None;
        for sequence in extent.first..=extent.last {
            let object = reader.read_sealed(sequence).await?;
            let name = Name::Segment(log.timeline, sequence);
            let (Segment { header, .. }, digest) = archive.open(name, &object, Segment::parse)?;
            let is_linked = previous.is_none_or(|previous| header.previous_digest == previous);
            previous = Some(digest);
            bytes += object.len();
            if bytes > PACK_BYTES_MAX || !is_linked || header.timeline_id != timeline.id {
                return Ok(None);
            }
            segments.push(object);
        }
        Ok(Some(Pack { segments }))
    };

    match read.await {
        Err(Error::Object(_)) => Ok(None),
        other => other,
    }
}
