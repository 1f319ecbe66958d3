//! What an archive can restore, from one listing and a few reads. Restores, retention and the
//! follower all decide by it.

use std::collections::{BTreeMap, BTreeSet};

use crate::archive::{Archive, Snapshot};
use crate::error::{Error, ObjectError};
use crate::format::{
    AuthVersion, Defect, Digest, Header, Name, Predecessor, RecordedHash, SnapshotId,
};
use crate::log::{Extent, Log, LogReader};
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
    pub log: Log,
    /// The indexes of the chunks of each snapshot, whether or not it is complete.
    pub chunks: BTreeMap<SnapshotId, BTreeSet<u32>>,
    pub manifests: BTreeSet<SnapshotId>,
    /// The random ID that the timeline's objects carry.
    pub id: u64,
    /// The last segment. `None`: there is none, or it is unusable.
    pub head: Option<Head>,
    /// The header of the newest usable segment that was read. Every segment repeats the timeline's
    /// predecessors, so the loss of the last one does not change them.
    pub newest_header: Option<Header>,
    /// The newest version of the users and roles that a manifest or that header names, whether or
    /// not it can be restored.
    pub auth_version: Option<AuthVersion>,
    /// The highest sequence number, without the stray segments of another backup at the end.
    own_last: u64,
    /// The segments that were read to find the chains.
    heads: BTreeMap<u64, Head>,
    /// Oldest first.
    pub chains: Vec<Chain>,
}

impl Timeline {
    pub(crate) fn recorded_predecessors(&self) -> &[Predecessor] {
        self.newest_header.as_ref().map_or(&[], |header| &header.predecessors)
    }

    pub(crate) fn has_clock_jump(&self) -> bool {
        self.newest_header.as_ref().is_some_and(|header| header.clock.number > 0)
    }

    /// Whether an entry of another timeline refers to this one.
    pub(crate) fn is_named_by(&self, entry: &Predecessor) -> bool {
        let is_same = match entry.timeline_id {
            // Earlier builds record no ID, so only the length of the log can be compared.
            0 => self.own_last >= entry.last_segment,
            id => id == self.id,
        };
        entry.timeline == self.log.timeline && (is_same || self.id == 0)
    }
}

/// A segment without its changes.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub timeline: u32,
    pub sequence: u64,
    pub digest: Digest,
    pub header: Header,
}

/// The segments that an earlier catalog has read, with the snapshots of their timeline at that
/// time. Many are in packs, where one header costs a download of megabytes.
#[derive(Default)]
pub(crate) struct KnownHeads(BTreeMap<u32, (BTreeSet<SnapshotId>, BTreeMap<u64, Head>)>);

/// Snapshots, and the unbroken log that follows them.
#[derive(Debug)]
pub(crate) struct Chain {
    pub range: RestorableRange,
    /// Oldest first, and not empty.
    pub snapshots: Vec<Snapshot>,
    pub last_segment: u64,
    /// That segment. `None`: the log does not reach the snapshot's revision.
    pub end: Option<Head>,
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
        Catalog::reload(archive, unusable, &KnownHeads::default()).await
    }

    /// Like [`Catalog::load_without`], but does not read the `known` segments again.
    pub(crate) async fn reload(
        archive: &Archive,
        unusable: &[ObjectError],
        known: &KnownHeads,
    ) -> Result<Catalog, Error> {
        let mut catalog = Catalog::default();
        archive.list(&mut |name| catalog.add(name)).await?;
        // A listing may omit a segment whose metadata is corrupt, but its name is still taken.
        for name in archive.unreadable().keys().filter(|name| matches!(name, Name::Segment(..))) {
            catalog.add(&name.to_string());
        }
        for error in unusable {
            catalog.exclude(error);
        }

        for (number, timeline) in &mut catalog.timelines {
            let problems = &mut catalog.problems;
            // If the snapshots differ, the store may have another log, as after a late mount.
            let known =
                known.0.get(number).filter(|(manifests, _)| *manifests == timeline.manifests);
            let known = known.map(|(_, heads)| heads);
            Survey { archive, number: *number, timeline, problems, known }.run().await?;
        }
        Ok(catalog)
    }

    /// The segments that were read, except for the last one of the timeline `checked`. That one
    /// shows whether the log was replaced.
    pub(crate) fn known_heads(&self, checked: u32) -> KnownHeads {
        let known = self.timelines.iter().map(|(number, timeline)| {
            let mut heads = timeline.heads.clone();
            heads
                .retain(|sequence, _| *number != checked || Some(*sequence) != timeline.log.last());
            (*number, (timeline.manifests.clone(), heads))
        });
        KnownHeads(known.collect())
    }

    fn add(&mut self, text: &str) {
        let Some(name) = Name::parse(text) else {
            let is_new = || self.unknown_names.iter().all(|known| known != text);
            if self.unknown_names.len() < UNKNOWN_NAMES_MAX && is_new() {
                self.unknown_names.push(text.to_owned());
            }
            return;
        };

        let timeline = self.timelines.entry(name.timeline()).or_default();
        timeline.log.timeline = name.timeline();
        match name {
            Name::Segment(..) | Name::Pack(..) => timeline.log.objects.extend(Extent::of(name)),
            Name::Manifest(_, id) => {
                timeline.manifests.insert(id);
            }
            Name::Chunk(_, id, index) => {
                timeline.chunks.entry(id).or_default().insert(index);
            }
        }
    }

    fn exclude(&mut self, ObjectError { name, defect }: &ObjectError) {
        let log = self.timelines.get_mut(&name.timeline()).map(|timeline| &mut timeline.log);
        if let Some((log, extent)) = log.zip(Extent::of(*name)) {
            let is_merged = log.holder(extent.first).is_some_and(|pack| pack.len() > extent.len());
            if is_merged && *defect == Defect::Missing {
                return;
            }
            if extent.len() > 1 {
                log.unusable.insert(extent);
            }
        }
        self.problems.insert(*name, defect.clone());
    }

    /// The restorable ranges, by timeline and then by age.
    pub fn ranges(&self) -> Vec<RestorableRange> {
        self.chains().map(|chain| chain.range).collect()
    }

    /// The unusable objects. Of consecutive missing segments, only the first is listed.
    pub fn problems(&self) -> Vec<ObjectError> {
        self.problems.iter().map(|(name, defect)| ObjectError::new(*name, defect.clone())).collect()
    }

    pub(crate) fn is_unusable(&self, name: Name) -> bool {
        self.problems.contains_key(&name)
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

    /// The timelines in whose restorable part the follower's clock jumped, each with the first
    /// reading after the last jump.
    pub fn clock_jumps(&self) -> Vec<(u32, Timestamp)> {
        let jump = |(number, timeline): (&u32, &Timeline)| {
            let period = timeline.head.as_ref()?.header.clock;
            let oldest = &timeline.chains.first()?.snapshots[0].manifest;
            (oldest.clock_period < period.number).then_some((*number, Timestamp(period.start_ms)))
        };
        self.timelines.iter().filter_map(jump).collect()
    }

    pub(crate) fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.timelines.values().flat_map(|timeline| &timeline.chains)
    }

    /// The entries of a timeline's predecessors that have not continued since.
    pub(crate) fn predecessors(&self, timeline: u32) -> Vec<Predecessor> {
        let recorded =
            self.timelines.get(&timeline).into_iter().flat_map(Timeline::recorded_predecessors);
        recorded.filter(|entry| self.has_ended(entry)).copied().collect()
    }

    fn has_ended(&self, entry: &Predecessor) -> bool {
        let timeline = self.timelines.get(&entry.timeline);
        timeline
            .is_some_and(|found| found.is_named_by(entry) && found.own_last <= entry.last_segment)
    }

    /// The timelines that no other one has replaced. A stray object is not a timeline.
    pub fn current_timelines(&self) -> Vec<u32> {
        let entries = self.timelines.keys().flat_map(|number| self.predecessors(*number));
        let replaced: BTreeSet<u32> = entries.map(|entry| entry.timeline).collect();
        let is_real = |timeline: &Timeline| {
            timeline.newest_header.is_some() || !timeline.manifests.is_empty()
        };
        let real = self.timelines.iter().filter(|(_, timeline)| is_real(timeline));
        real.map(|(number, _)| *number).filter(|number| !replaced.contains(number)).collect()
    }

    /// The last hash that a timeline's cluster has computed.
    pub fn last_hash(&self, timeline: u32) -> Option<RecordedHash> {
        self.timelines.get(&timeline)?.newest_header.as_ref()?.hash
    }

    /// The timeline that has replaced this one, if it descends from it and is the only current one.
    pub(crate) fn heir_of(&self, timeline: u32) -> Option<u32> {
        let [current] = self.current_timelines()[..] else { return None };
        let is_link = |entry: &Predecessor| entry.timeline == timeline && entry.is_proven;

        self.predecessors(current).iter().any(is_link).then_some(current)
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
    known: Option<&'a BTreeMap<u64, Head>>,
}

impl Survey<'_> {
    async fn run(mut self) -> Result<(), Error> {
        self.complete_listing().await?;
        let snapshots = self.read_manifests().await?;
        self.timeline.id = self.own_id(&snapshots).await?;
        if let Some(last) = self.timeline.log.last() {
            self.timeline.head = self.own_head(last).await?;
        }

        let mut auth_version = None;
        for snapshot in snapshots {
            if snapshot.manifest.timeline_id != self.timeline.id {
                self.problems.insert(snapshot.name(), OTHER_BACKUP);
                continue;
            }

            auth_version = auth_version.max(Some(snapshot.manifest.auth_version()));
            if self.has_all_chunks(&snapshot).await? {
                let end = self.replay_end(snapshot.id.anchor).await?;
                self.add_to_chain(snapshot, end);
            }
        }

        let last = self.timeline.log.last().unwrap_or(0);
        let is_own = |head: &Head| head.header.timeline_id == self.timeline.id;
        let is_stray = self.timeline.heads.get(&last).is_some_and(|head| !is_own(head));
        let newest = self.timeline.heads.values().rfind(|head| is_own(head)).cloned();
        self.timeline.own_last =
            newest.as_ref().filter(|_| is_stray).map_or(last, |head| head.sequence);
        self.timeline.auth_version =
            auth_version.max(newest.as_ref().and_then(|head| head.header.auth_version));
        self.timeline.newest_header = newest.map(|head| head.header);
        Ok(())
    }

    /// A listing may miss a new segment and still show a newer one, so each hole is probed.
    async fn complete_listing(&mut self) -> Result<(), Error> {
        for pair in self.timeline.log.stretches().windows(2) {
            let mut sequence = pair[0].end() + 1;
            while sequence < *pair[1].start()
                && let Some(found) = self.probe(sequence).await?
            {
                sequence = found.last + 1;
            }
        }
        Ok(())
    }

    /// Looks for an unlisted object that has a segment.
    async fn probe(&mut self, sequence: u64) -> Result<Option<Extent>, Error> {
        // Try the narrowest object first, because merging moves a segment into wider ones.
        for extent in Extent::all_around(sequence).rev() {
            if !self.timeline.log.objects.contains(&extent)
                && self.archive.exists(extent.name(self.number)).await?
            {
                self.timeline.log.objects.insert(extent);
                return Ok(Some(extent));
            }
        }
        Ok(None)
    }

    /// Records that the log lacks a segment, unless a damaged pack explains that.
    fn note_hole(&mut self, sequence: u64) {
        let unusable = &self.timeline.log.unusable;
        if !Extent::all_around(sequence).any(|pack| unusable.contains(&pack)) {
            self.problems.entry(Name::Segment(self.number, sequence)).or_insert(Defect::Missing);
        }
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
                if let Some(manifest) = self.usable(read)? {
                    snapshots.push(Snapshot { timeline: self.number, id, manifest });
                }
            }
        }
        Ok(snapshots)
    }

    /// The ID of the timeline. If its objects disagree, it is that of the oldest snapshot that fits
    /// into the log, so that no number of later, stray objects makes the history look foreign.
    /// Without such a snapshot, it is the one that most of a sample have.
    async fn own_id(&mut self, snapshots: &[Snapshot]) -> Result<u64, Error> {
        let mut ids: Vec<u64> =
            snapshots.iter().map(|snapshot| snapshot.manifest.timeline_id).collect();
        let log = &self.timeline.log;
        let newest = log.objects.iter().rev().take(2);
        // The oldest segment is often in a large pack, so it is read only if votes are scarce.
        let oldest = log.objects.first().filter(|_| ids.len() < 2);
        let sample: BTreeSet<u64> = newest.chain(oldest).map(|extent| extent.last).collect();
        for sequence in sample {
            if let Some(head) = self.head(sequence).await? {
                ids.push(head.header.timeline_id);
            }
        }

        if ids.iter().any(|id| *id != ids[0]) {
            let mut by_age: Vec<&Snapshot> = snapshots.iter().collect();
            // Two logs have no common order but the clock.
            by_age.sort_by_key(|snapshot| snapshot.manifest.time_ms);
            for Snapshot { id, manifest, .. } in by_age {
                let anchor = self.head(id.anchor).await?;
                if anchor.is_some_and(|anchor| manifest.anchor_digest == anchor.digest[..]) {
                    return Ok(manifest.timeline_id);
                }
            }
        }

        let votes = |id: &&u64| ids.iter().filter(|other| other == id).count();
        Ok(ids.iter().rev().max_by_key(votes).copied().unwrap_or_default())
    }

    async fn head(&mut self, sequence: u64) -> Result<Option<Head>, Error> {
        let timeline = self.number;
        if self.problems.contains_key(&Name::Segment(timeline, sequence)) {
            return Ok(None);
        }

        while !self.timeline.heads.contains_key(&sequence)
            && self.timeline.log.holder(sequence).is_some()
        {
            if let Some(known) = self.known.and_then(|known| known.get(&sequence)) {
                self.timeline.heads.insert(sequence, known.clone());
                break;
            }

            let read = LogReader::new(self.archive, &self.timeline.log).read(sequence).await;
            let pack = match &read {
                Err(Error::Object(error)) => {
                    Extent::of(error.name).filter(|extent| extent.len() > 1)
                }
                _ => None,
            };
            if let Some((segment, digest)) = self.usable(read)? {
                let head = Head { timeline, sequence, digest, header: segment.header };
                self.timeline.heads.insert(sequence, head);
            } else if !pack.is_some_and(|pack| self.timeline.log.unusable.insert(pack)) {
                // Only a damaged pack has an alternative: its parts.
                break;
            }
        }
        Ok(self.timeline.heads.get(&sequence).cloned())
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

        let exists = is_listed || self.archive.exists(name).await?;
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
        if self.timeline.log.holder(anchor).is_none() && self.probe(anchor).await?.is_none() {
            self.note_hole(anchor);
        }

        // The replay ends before the first missing or unusable segment.
        let log = &self.timeline.log;
        let stretch = log.stretches().into_iter().find(|stretch| stretch.contains(&(anchor + 1)));
        let mut end = stretch.map_or(anchor, |stretch| *stretch.end());
        if log.last().is_some_and(|last| last > end) {
            self.note_hole(end + 1);
        }
        if let Some((Name::Segment(_, unusable), _)) =
            self.problems.range(name(anchor + 1)..=name(end + 1)).next()
        {
            end = unusable - 1;
        }

        // Go back over later runs, until a segment belongs to the anchor's run.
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
        let first = snapshot.point();
        let end = end.filter(|end| end.header.last_revision >= first.revision);
        let (last, last_segment) = match &end {
            Some(Head { header, sequence, .. }) => {
                let is_comparable = manifest.clock_period == header.clock.number;
                let end_ms =
                    if is_comparable { header.end_ms.max(manifest.time_ms) } else { header.end_ms };
                let time = Timestamp(end_ms);
                (Point { revision: header.last_revision, time }, *sequence)
            }
            None => (first, snapshot.id.anchor),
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

        let timeline = self.number;
        let cluster_id = manifest.cluster_id;
        let range = RestorableRange { timeline, cluster_id, first, last, snapshots: 1 };
        self.timeline.chains.push(Chain { range, snapshots: vec![snapshot], last_segment, end });
    }
}
