//! What an archive can restore, from one listing and a few reads. Restores, retention and the
//! follower all decide by it.

use std::collections::{BTreeMap, BTreeSet};

use crate::archive::{Archive, Snapshot};
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Digest, Header, Name, SnapshotId};
use crate::point::{Point, RestorableRange, Timestamp};

/// Maximum number of unknown names that are kept for a report.
const UNKNOWN_NAMES_MAX: usize = 20;
pub(crate) const OTHER_BACKUP: Defect = Defect::Foreign("it belongs to another backup");

/// The restorable ranges of an archive. Objects in the middle of a range are assumed to be intact:
/// [`Archive::verify`] reads them.
#[derive(Debug, Default)]
pub struct Catalog {
    pub(crate) timelines: BTreeMap<u32, Timeline>,
    problems: BTreeMap<Name, Defect>,
    unknown_names: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// The sequence numbers of the segments, ascending.
    pub segments: Vec<u64>,
    /// The indexes of the chunks of each snapshot, whether or not it is complete.
    pub chunks: BTreeMap<SnapshotId, BTreeSet<u32>>,
    pub manifests: BTreeSet<SnapshotId>,
    /// The random ID that the timeline's objects carry.
    pub id: u64,
    /// The last segment. `None`: there is none, or it is unusable.
    pub head: Option<Head>,
    /// Oldest first.
    pub chains: Vec<Chain>,
}

/// A segment without its changes.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub timeline: u32,
    pub sequence: u64,
    pub digest: Digest,
    pub header: Header,
}

/// Snapshots, and the unbroken log that follows them.
#[derive(Debug)]
pub(crate) struct Chain {
    pub range: RestorableRange,
    /// Oldest first, and not empty.
    pub snapshots: Vec<Snapshot>,
    pub last_segment: u64,
}

impl Catalog {
    /// Reads the catalog.
    ///
    /// # Errors
    /// The store failed. Unusable objects are not errors, but [`Catalog::problems`].
    pub async fn load(archive: &Archive) -> Result<Catalog, Error> {
        Catalog::load_without(archive, &[]).await
    }

    /// Reads the catalog as if the `unusable` objects were missing.
    pub(crate) async fn load_without(
        archive: &Archive,
        unusable: &[ObjectError],
    ) -> Result<Catalog, Error> {
        let mut catalog = Catalog::default();
        archive.list(&mut |name| catalog.add(name)).await?;
        catalog.problems.extend(unusable.iter().map(|error| (error.name, error.defect.clone())));
        for (number, timeline) in &mut catalog.timelines {
            let problems = &mut catalog.problems;
            let heads = BTreeMap::new();
            Survey { archive, number: *number, timeline, problems, heads }.run().await?;
        }
        Ok(catalog)
    }

    fn add(&mut self, text: &str) {
        let Some(name) = Name::parse(text) else {
            if self.unknown_names.len() < UNKNOWN_NAMES_MAX {
                self.unknown_names.push(text.to_owned());
            }
            return;
        };
        let timeline = self.timelines.entry(name.timeline()).or_default();
        match name {
            Name::Segment(_, sequence) => timeline.segments.push(sequence),
            Name::Manifest(_, id) => drop(timeline.manifests.insert(id)),
            Name::Chunk(_, id, index) => drop(timeline.chunks.entry(id).or_default().insert(index)),
        }
    }

    /// The restorable ranges, by timeline and then by age.
    pub fn ranges(&self) -> Vec<RestorableRange> {
        self.chains().map(|chain| chain.range).collect()
    }

    /// The unusable objects. Of consecutive missing segments, only the first is listed.
    pub fn problems(&self) -> Vec<ObjectError> {
        self.problems.iter().map(|(name, defect)| ObjectError::new(*name, defect.clone())).collect()
    }

    /// The manifests that chunks lack. Their upload is in progress or was interrupted, or they are
    /// lost.
    pub fn missing_manifests(&self) -> Vec<Name> {
        let missing = self.timelines.iter().flat_map(|(number, timeline)| {
            let ids = timeline.chunks.keys().filter(|id| !timeline.manifests.contains(id));
            ids.map(|id| Name::Manifest(*number, *id))
        });
        missing.collect()
    }

    /// Some of the names in the store that do not belong to an archive. They are never deleted.
    pub fn unknown_names(&self) -> &[String] {
        &self.unknown_names
    }

    pub(crate) fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.timelines.values().flat_map(|timeline| &timeline.chains)
    }

    /// The highest revision on any timeline, restorable or not.
    pub(crate) fn highest_revision(&self) -> i64 {
        let heads = self.timelines.values().filter_map(|timeline| timeline.head.as_ref());
        let ends = self.chains().map(|chain| chain.range.last.revision);
        heads.map(|head| head.header.last_revision).chain(ends).max().unwrap_or(1)
    }
}

/// Finds the chains of one timeline.
struct Survey<'a> {
    archive: &'a Archive,
    number: u32,
    timeline: &'a mut Timeline,
    problems: &'a mut BTreeMap<Name, Defect>,
    /// The segments read so far.
    heads: BTreeMap<u64, Head>,
}

impl Survey<'_> {
    async fn run(mut self) -> Result<(), Error> {
        self.complete_listing().await?;
        let snapshots = self.read_manifests().await?;
        self.timeline.id = self.majority_id(&snapshots).await?;
        if let Some(last) = self.timeline.segments.last().copied() {
            self.timeline.head = self.own_head(last).await?;
        }
        for snapshot in snapshots {
            if snapshot.manifest.timeline_id != self.timeline.id {
                self.problems.insert(snapshot.name(), OTHER_BACKUP);
            } else if self.has_all_chunks(&snapshot).await? {
                let end = self.replay_end(snapshot.id.anchor).await?;
                self.add_to_chain(snapshot, end);
            }
        }
        Ok(())
    }

    /// A listing may miss a new segment and still show a newer one, so each hole is probed.
    async fn complete_listing(&mut self) -> Result<(), Error> {
        let segments = &mut self.timeline.segments;
        segments.sort_unstable();
        segments.dedup();
        let mut missed = Vec::new();
        let ends = segments.windows(2).map(|pair| (pair[0], pair[1]));
        for (before, after) in ends.filter(|(before, after)| before + 1 < *after) {
            for sequence in before + 1..after {
                match self.archive.read_sealed(Name::Segment(self.number, sequence)).await? {
                    Some(_) => missed.push(sequence),
                    None => break,
                }
            }
        }
        segments.append(&mut missed);
        segments.sort_unstable();
        Ok(())
    }

    /// Records the defect of an unusable object, and returns `None` for it.
    fn usable<T>(&mut self, read: Result<T, Error>) -> Result<Option<T>, Error> {
        match read {
            Err(Error::Object(ObjectError { name, defect })) => {
                self.problems.insert(name, defect);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    async fn read_manifests(&mut self) -> Result<Vec<Snapshot>, Error> {
        let mut snapshots = Vec::new();
        for id in self.timeline.manifests.clone() {
            let name = Name::Manifest(self.number, id);
            if !self.problems.contains_key(&name) {
                let read = self.archive.read_manifest(name).await;
                let snapshot = |manifest| Snapshot { timeline: self.number, id, manifest };
                let read = read.map(snapshot);
                snapshots.extend(self.usable(read)?);
            }
        }
        Ok(snapshots)
    }

    /// The ID that most of a sample of objects have, so that one foreign object cannot make the
    /// others look foreign.
    async fn majority_id(&mut self, snapshots: &[Snapshot]) -> Result<u64, Error> {
        let mut ids: Vec<u64> = snapshots.iter().map(|s| s.manifest.timeline_id).collect();
        let segments = &self.timeline.segments;
        let sample: BTreeSet<u64> =
            segments.iter().take(1).chain(segments.iter().rev().take(2)).copied().collect();
        for sequence in sample {
            ids.extend(self.head(sequence).await?.map(|head| head.header.timeline_id));
        }
        let votes = |id: &&u64| ids.iter().filter(|other| other == id).count();
        Ok(ids.iter().rev().max_by_key(votes).copied().unwrap_or_default())
    }

    async fn head(&mut self, sequence: u64) -> Result<Option<Head>, Error> {
        let timeline = self.number;
        if self.problems.contains_key(&Name::Segment(timeline, sequence)) {
            return Ok(None);
        }
        if !self.heads.contains_key(&sequence) {
            let read = self.archive.read_segment(timeline, sequence).await;
            if let Some((segment, digest)) = self.usable(read)? {
                self.heads
                    .insert(sequence, Head { timeline, sequence, digest, header: segment.header });
            }
        }
        Ok(self.heads.get(&sequence).cloned())
    }

    async fn own_head(&mut self, sequence: u64) -> Result<Option<Head>, Error> {
        let head = self.head(sequence).await?;
        if head.as_ref().is_some_and(|head| head.header.timeline_id != self.timeline.id) {
            self.problems.insert(Name::Segment(self.number, sequence), OTHER_BACKUP);
            return Ok(None);
        }
        Ok(head)
    }

    /// Whether an object exists. The listing may have missed it, because it was new.
    async fn exists(&mut self, name: Name, is_listed: bool) -> Result<bool, Error> {
        if self.problems.contains_key(&name) {
            return Ok(false);
        }
        let exists = is_listed || self.archive.read_sealed(name).await?.is_some();
        if !exists {
            self.problems.insert(name, Defect::Missing);
        }
        Ok(exists)
    }

    async fn has_all_chunks(&mut self, snapshot: &Snapshot) -> Result<bool, Error> {
        let listed = self.timeline.chunks.get(&snapshot.id).cloned().unwrap_or_default();
        for (index, _) in snapshot.manifest.chunks() {
            let name = Name::Chunk(self.number, snapshot.id, index);
            if !self.exists(name, listed.contains(&index)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The last segment that a replay from `anchor` reaches without a hole or a gap. It may be the
    /// anchor itself.
    async fn replay_end(&mut self, anchor: u64) -> Result<Option<Head>, Error> {
        let timeline = self.number;
        let name = |sequence| Name::Segment(timeline, sequence);
        self.exists(name(anchor), self.timeline.segments.binary_search(&anchor).is_ok()).await?;
        let segments = &self.timeline.segments;
        let mut end = anchor;
        for sequence in &segments[segments.partition_point(|sequence| *sequence <= anchor)..] {
            if *sequence != end + 1 {
                self.problems.entry(name(end + 1)).or_insert(Defect::Missing);
            }
            if self.problems.contains_key(&name(end + 1)) {
                break;
            }
            end += 1;
        }
        while end >= anchor {
            match self.own_head(end).await? {
                Some(head) if head.header.run_start <= anchor => return Ok(Some(head)),
                Some(head) => end = head.header.run_start.min(end) - 1,
                None => end -= 1,
            }
        }
        Ok(None)
    }

    fn add_to_chain(&mut self, snapshot: Snapshot, end: Option<Head>) {
        let manifest = &snapshot.manifest;
        let first = Point { revision: manifest.revision, time: Timestamp(manifest.time_ms) };
        let (last, last_segment) = match end {
            Some(Head { header, sequence, .. }) if header.last_revision >= first.revision => {
                let time = first.time.max(Timestamp(header.end_ms));
                (Point { revision: header.last_revision, time }, sequence)
            }
            _ => (first, snapshot.id.anchor),
        };
        let is_continued = |chain: &&mut Chain| {
            chain.last_segment == last_segment
                && (chain.range.first.revision..=chain.range.last.revision)
                    .contains(&first.revision)
        };
        if let Some(chain) = self.timeline.chains.last_mut().filter(is_continued) {
            chain.range.last.time = chain.range.last.time.max(last.time);
            chain.range.snapshots += 1;
            chain.snapshots.push(snapshot);
            return;
        }
        let (timeline, cluster_id) = (self.number, manifest.cluster_id);
        let range = RestorableRange { timeline, cluster_id, first, last, snapshots: 1 };
        self.timeline.chains.push(Chain { range, snapshots: vec![snapshot], last_segment });
    }
}
