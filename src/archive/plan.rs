//! Chooses the timeline, the snapshot and the segments for a restore.

use std::collections::BTreeSet;

use crate::archive::Snapshot;
use crate::catalog::{Catalog, Chain};
use crate::error::{Error, ObjectError, Unrestorable};
use crate::format::Defect;
use crate::point::{Point, Selection, Target};

/// A snapshot, and the replay that leads from it to a target.
pub(crate) struct Plan<'a> {
    pub snapshot: &'a Snapshot,
    /// The last segment that the replay may use.
    pub last_segment: u64,
    /// A revision or a time.
    pub target: Target,
}

impl Catalog {
    pub(crate) fn plan(&self, selection: Selection) -> Result<Plan<'_>, Error> {
        let Selection { target, timeline } = selection;
        if let Some(unknown) = timeline.filter(|timeline| !self.timelines.contains_key(timeline)) {
            return Err(Error::UnknownTimeline(unknown, self.ranges()));
        }
        let chains: Vec<&Chain> = self
            .chains()
            .filter(|chain| timeline.is_none_or(|timeline| chain.range.timeline == timeline))
            .collect();
        let matches: Vec<&Chain> =
            chains.iter().copied().filter(|chain| self.covers(chain, target)).collect();
        // A later timeline may come from a trial restore, so it is never the default. That holds
        // even if the oldest timeline has become unusable.
        let timelines: BTreeSet<u32> = matches.iter().map(|chain| chain.range.timeline).collect();
        let is_oldest = timelines.iter().eq(self.timelines.keys().take(1));
        let is_clear = timelines.is_empty() || (is_oldest && target != Target::Latest);
        if timeline.is_none() && self.timelines.len() > 1 && !is_clear {
            return Err(Error::AmbiguousTimeline(self.ranges()));
        }
        let Some(chain) = matches.last() else {
            return Err(self.unrestorable(target, &chains));
        };
        let target = match target {
            Target::Latest => Target::Revision(chain.range.last.revision),
            other => other,
        };
        let snapshot = chain.snapshots.iter().rfind(|snapshot| match target {
            Target::Revision(revision) => snapshot.manifest.revision <= revision,
            Target::Time(time) => snapshot.manifest.time_ms <= time.0,
            Target::Latest => true,
        });
        let snapshot = snapshot.expect("a range begins with its first snapshot");
        Ok(Plan { snapshot, last_segment: chain.last_segment, target })
    }

    fn covers(&self, chain: &Chain, target: Target) -> bool {
        let (first, last) = (chain.range.first, chain.range.last);
        match target {
            Target::Revision(revision) => (first.revision..=last.revision).contains(&revision),
            Target::Time(time) => (first.time..=last.time).contains(&time),
            // An older revision must not silently stand in for one that is lost.
            Target::Latest => {
                let segments = &self.timelines[&chain.range.timeline].segments;
                segments.last().is_none_or(|last| *last <= chain.last_segment)
            }
        }
    }

    fn unrestorable(&self, target: Target, chains: &[&Chain]) -> Error {
        let is_earlier = |point: &Point| match target {
            Target::Revision(revision) => point.revision < revision,
            Target::Time(time) => point.time < time,
            Target::Latest => true,
        };
        let order = |point: &Point| match target {
            Target::Revision(_) => (point.revision, point.time),
            Target::Time(_) | Target::Latest => (0, point.time),
        };
        let before = chains.iter().map(|chain| chain.range.last).filter(is_earlier);
        let after = chains.iter().map(|chain| chain.range.first).filter(|p| !is_earlier(p));
        let missing = self.missing_manifests().into_iter();
        let mut problems = self.problems();
        problems.extend(missing.map(|name| ObjectError::new(name, Defect::Missing)));
        Error::Unrestorable(Box::new(Unrestorable {
            target,
            problems,
            before: before.max_by_key(order),
            after: after.min_by_key(order),
            ranges: self.ranges(),
        }))
    }
}
