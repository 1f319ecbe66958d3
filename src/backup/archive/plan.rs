//! Chooses the timeline, the snapshot and the segments for a restore.

use std::collections::BTreeSet;

use crate::archive::{Archive, Snapshot};
use crate::catalog::{Catalog, Chain, OTHER_BACKUP};
use crate::error::{AmbiguousTime, Error, ObjectError, Unrestorable};
use crate::format::{Defect, Name, Segment};
use crate::log::{Log, LogReader};
use crate::point::{Point, Selection, Target, Timestamp};
use crate::timing::{self, Candidate};

/// Maximum number of plans for one target. Each avoids the objects that earlier ones failed on.
pub(crate) const PLANS_MAX: usize = 16;

/// A snapshot, and the replay that leads from it to a revision.
pub(crate) struct Plan<'a> {
    pub log: &'a Log,
    pub chain: &'a Chain,
    pub snapshot: &'a Snapshot,
    pub revision: i64,
    /// How the revision was found, if the target is a time.
    pub timing: Option<Candidate>,
}

/// The position of a replay, which checks that each segment continues the previous one.
pub(crate) struct Cursor {
    /// The last segment that was read.
    pub sequence: u64,
    digest: Vec<u8>,
    revision: i64,
}

impl Cursor {
    pub(crate) fn after(snapshot: &Snapshot) -> Cursor {
        let sequence = snapshot.id.anchor;
        let manifest = &snapshot.manifest;
        Cursor { sequence, digest: manifest.anchor_digest.to_vec(), revision: manifest.revision }
    }

    /// Reads the next segment of a replay from `snapshot`.
    pub(crate) async fn advance(
        &mut self,
        reader: &mut LogReader<'_>,
        snapshot: &Snapshot,
    ) -> Result<Segment, Error> {
        let (segment, digest) = reader.read(self.sequence + 1).await?;
        let name = Name::Segment(snapshot.timeline, self.sequence + 1);
        if segment.header.timeline_id != snapshot.manifest.timeline_id {
            return Err(ObjectError::new(name, OTHER_BACKUP).into());
        }
        if segment.header.previous_digest != self.digest
            || segment.first_revision > self.revision + 1
        {
            let name = if self.sequence == snapshot.id.anchor { snapshot.name() } else { name };
            let defect = Defect::Foreign("it does not fit into the log");
            return Err(ObjectError::new(name, defect).into());
        }

        self.sequence += 1;
        self.digest = digest.to_vec();
        self.revision = self.revision.max(segment.header.last_revision);
        Ok(segment)
    }
}

impl Catalog {
    pub(crate) async fn plan(
        &self,
        archive: &Archive,
        selection: Selection,
    ) -> Result<Plan<'_>, Error> {
        let Selection { target, mut timeline, .. } = selection;
        if let Some(unknown) = timeline.filter(|timeline| !self.timelines.contains_key(timeline)) {
            return Err(Error::UnknownTimeline(unknown, self.ranges()));
        }
        // No choice of a timeline would help, as with a wrong key.
        if self.chains().next().is_none() {
            return Err(self.unrestorable(target, &[]));
        }

        if timeline.is_none() && target == Target::Latest {
            timeline = match self.current_timelines()[..] {
                [] => None,
                [only] => Some(only),
                _ => return Err(Error::AmbiguousTimeline(self.ranges())),
            };
        }
        let chains: Vec<&Chain> = self
            .chains()
            .filter(|chain| timeline.is_none_or(|timeline| chain.range.timeline == timeline))
            .collect();

        let timing = match target {
            Target::Time(time) => self.resolve(archive, &chains, time, timeline).await?,
            Target::Latest | Target::Revision(_) => None,
        };

        let covers = |chain: &&Chain| {
            let range = chain.range;
            let has = |revision| (range.first.revision..=range.last.revision).contains(&revision);
            match target {
                Target::Revision(revision) => has(revision),
                Target::Time(_) => timing
                    .is_some_and(|found| found.timeline == range.timeline && has(found.revision)),
                // An older revision must not silently stand in for one that is lost.
                Target::Latest => {
                    let last = self.timelines[&range.timeline].log.last();
                    last.is_none_or(|last| last <= chain.last_segment)
                }
            }
        };
        let matches: Vec<&Chain> = chains.iter().copied().filter(covers).collect();
        self.require_one(timeline, matches.iter().map(|chain| chain.range.timeline))?;
        let Some(chain) = matches.last() else {
            return Err(self.unrestorable(target, &chains));
        };

        let revision = match (target, timing) {
            (Target::Revision(revision), _) | (_, Some(Candidate { revision, .. })) => revision,
            _ => chain.range.last.revision,
        };

        // Leases and users change without a revision, so a snapshot of this one may be too late.
        let is_late = |snapshot: &Snapshot| match target {
            Target::Time(time) if snapshot.manifest.revision == revision => {
                snapshot.manifest.time_ms > time.0
            }
            _ => false,
        };
        let mut usable =
            chain.snapshots.iter().filter(|snapshot| snapshot.manifest.revision <= revision);
        let snapshot = usable.clone().rfind(|snapshot| !is_late(snapshot)).or(usable.next());
        let snapshot = snapshot.expect("a range begins with its first snapshot");
        Ok(Plan { log: &self.timelines[&snapshot.timeline].log, chain, snapshot, revision, timing })
    }

    /// Fails unless the user has chosen a timeline, or the `matching` ones leave no doubt.
    fn require_one(
        &self,
        chosen: Option<u32>,
        matching: impl Iterator<Item = u32>,
    ) -> Result<(), Error> {
        let matching: Vec<u32> = matching.collect::<BTreeSet<u32>>().into_iter().collect();
        // Of timelines that run side by side, the later ones may come from trial restores.
        let is_clear = match matching[..] {
            [] => true,
            [only] => {
                let current = self.current_timelines();
                chosen.is_some() || current.first().is_none_or(|oldest| only <= *oldest)
            }
            _ => false,
        };
        if is_clear { Ok(()) } else { Err(Error::AmbiguousTimeline(self.ranges())) }
    }

    /// The revision that a time means. `None`: no chain has the time.
    async fn resolve(
        &self,
        archive: &Archive,
        chains: &[&Chain],
        time: Timestamp,
        chosen: Option<u32>,
    ) -> Result<Option<Candidate>, Error> {
        let mut found = Vec::new();
        for chain in chains {
            let timeline = &self.timelines[&chain.range.timeline];
            found.extend(timing::candidates(archive, timeline, chain, time).await?);
        }

        let mut clear = timing::choose(&found);
        if let Some(clear) = &mut clear {
            clear.precedes_jump |= self.has_jump_after(clear.timeline);
            clear.follows_jump |= self.has_jump_before(clear.timeline);
        }
        if let Some(Candidate { timeline, revision, last_possible: Some(last), .. }) = clear {
            self.require_one(chosen, [timeline].into_iter())?;
            return Err(Error::TimeInOutage { time, timeline, first: revision, last });
        }
        if clear.is_some() || found.is_empty() {
            return Ok(clear);
        }

        self.require_one(chosen, found.iter().map(|candidate| candidate.timeline))?;
        let mut candidates: Vec<_> =
            found.iter().map(|candidate| (candidate.timeline, candidate.revision)).collect();
        candidates.dedup();
        Err(Error::AmbiguousTime(AmbiguousTime { time, candidates }))
    }

    /// Whether the clock jumped on another timeline that began later, or that has not ended.
    fn has_jump_after(&self, timeline: u32) -> bool {
        let current = self.current_timelines();
        self.timelines.iter().any(|(number, other)| {
            (*number > timeline || (*number < timeline && current.contains(number)))
                && other.has_clock_jump()
        })
    }

    /// Whether a timeline still has its beginning, and the clock jumped on the one before it.
    fn has_jump_before(&self, timeline: u32) -> bool {
        let previous = self.timelines.range(..timeline).next_back();
        previous.is_some_and(|(_, previous)| previous.has_clock_jump())
            && self.timelines[&timeline].log.holder(1).is_some()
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
        let after = chains.iter().map(|chain| chain.range.first).filter(|point| !is_earlier(point));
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
