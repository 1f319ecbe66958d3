//! The records of a cluster up to a target: a downloaded snapshot, and the changes after it. They
//! are held in temporary files.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use norn_mvcc::{KeyIndex, KeyValue, Revision};

use crate::archive::Archive;
use crate::catalog::{Catalog, OTHER_BACKUP};
use crate::error::{Error, ObjectError};
use crate::format::{Changes, Defect, Name, Segment};
use crate::plan::Plan;
use crate::point::{Point, Selection, Target, Timestamp};
use crate::ports::{Host, Level};
use crate::snapshot_file::{Database, KEY_BUCKET, Spool};

/// Maximum number of plans for one target. Each avoids the objects that earlier ones failed on.
const PLANS_MAX: usize = 16;
/// A follower that keeps up knows each commit time to about a second. More uncertainty than this
/// is reported.
const UNCERTAINTY_MAX: Duration = Duration::from_millis(2_500);

/// A callback for records: revision, whether it is a tombstone, and the stored `KeyValue`.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(Revision, bool, &Bytes) -> Result<(), Error>;

/// The history of a cluster up to one revision.
pub struct History {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) snapshot: Spool,
    pub(crate) snapshot_revision: i64,
    changes: Spool,
    /// The first revision and the length of each segment's part of `changes`.
    segments: Vec<(i64, usize)>,
    /// The granted TTLs, by lease ID.
    pub(crate) leases: BTreeMap<i64, i64>,
    /// The revisions at which the cluster was compacted.
    pub(crate) compactions: BTreeSet<i64>,
    pub(crate) highest_revision: i64,
    timeline: u32,
    cluster_id: u64,
    point: Point,
    uncertain_since: Option<Timestamp>,
}

impl History {
    /// Downloads the history up to a target. If an object is unusable, another snapshot is tried.
    ///
    /// # Errors
    /// The target is ambiguous or cannot be restored, or the store or a temporary file failed.
    pub async fn load(archive: &Archive, selection: Selection) -> Result<History, Error> {
        let mut unusable = Vec::new();
        loop {
            let catalog = Catalog::load_without(archive, &unusable).await?;
            match History::download(archive, &catalog.plan(selection)?).await {
                Ok(history) => {
                    for problem in catalog.problems() {
                        let message = "an unusable object was not needed";
                        archive.host.log(
                            Level::Warning,
                            message,
                            &[("error", &problem.to_string())],
                        );
                    }
                    return Ok(History { highest_revision: catalog.highest_revision(), ..history });
                }
                Err(Error::Object(error)) if unusable.len() + 1 < PLANS_MAX => unusable.push(error),
                Err(error) => return Err(error),
            }
        }
    }

    /// The timeline that was chosen.
    pub fn timeline(&self) -> u32 {
        self.timeline
    }

    /// The ID of the cluster that was backed up.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The revision that was chosen.
    pub fn point(&self) -> Point {
        self.point
    }

    /// If the target is a time at which the follower was stopped or behind: the time since when.
    /// Later revisions are left out, although some may have been committed before the target.
    pub fn uncertain_since(&self) -> Option<Timestamp> {
        self.uncertain_since
    }

    pub(crate) async fn download(archive: &Archive, plan: &Plan<'_>) -> Result<History, Error> {
        let (host, manifest) = (&*archive.host, &plan.snapshot.manifest);
        let mut snapshot = Spool::new(host)?;
        let mut chunks = pin!(archive.read_chunks(plan.snapshot));
        while let Some(chunk) = chunks.next().await {
            snapshot.append(&chunk?)?;
            host.progress("reading the snapshot", snapshot.len(), manifest.bytes);
        }
        if Database::open(&snapshot)?.revision()? != manifest.revision {
            let defect = Defect::Corrupt("its chunks have another revision");
            return Err(ObjectError::new(plan.snapshot.name(), defect).into());
        }
        let mut history = History {
            host: Rc::clone(&archive.host),
            snapshot,
            snapshot_revision: manifest.revision,
            changes: Spool::new(host)?,
            segments: Vec::new(),
            leases: BTreeMap::new(),
            compactions: BTreeSet::new(),
            highest_revision: manifest.revision,
            timeline: plan.snapshot.timeline,
            cluster_id: manifest.cluster_id,
            point: Point { revision: manifest.revision, time: Timestamp(manifest.time_ms) },
            uncertain_since: None,
        };
        if plan.target != Target::Revision(manifest.revision) {
            history.replay(archive, plan).await?;
        }
        Ok(history)
    }

    async fn replay(&mut self, archive: &Archive, plan: &Plan<'_>) -> Result<(), Error> {
        let (anchor, manifest) = (plan.snapshot.id.anchor, &plan.snapshot.manifest);
        let mut segments =
            pin!(archive.read_segments(self.timeline, anchor + 1..=plan.last_segment));
        let mut previous_digest = manifest.anchor_digest.to_vec();
        while let Some((sequence, read)) = segments.next().await {
            let (segment, digest) = read?;
            let name = Name::Segment(self.timeline, sequence);
            if segment.header.timeline_id != manifest.timeline_id {
                return Err(ObjectError::new(name, OTHER_BACKUP).into());
            }
            if segment.header.previous_digest != previous_digest
                || segment.first_revision > self.point.revision + 1
            {
                let defect = Defect::Foreign("it does not fit into the log");
                let name = if sequence == anchor + 1 { plan.snapshot.name() } else { name };
                return Err(ObjectError::new(name, defect).into());
            }
            previous_digest = digest.to_vec();
            self.host.progress(
                "reading the changes",
                sequence - anchor,
                plan.last_segment - anchor,
            );
            if self.append(&segment, plan.target)? {
                // The TTL of a new lease may have arrived after its segment was written.
                if let Some((_, Ok((next, _)))) = segments.next().await
                    && next.header.previous_digest == previous_digest
                {
                    self.add_metadata(&next);
                }
                break;
            }
        }
        Ok(())
    }

    fn add_metadata(&mut self, segment: &Segment) {
        self.leases.extend(segment.leases.iter().map(|lease| (lease.id, lease.ttl)));
        self.compactions.insert(segment.header.compacted);
    }

    /// Adds the changes of a segment that precede the target. Returns whether it is reached.
    fn append(&mut self, segment: &Segment, target: Target) -> Result<bool, Error> {
        self.add_metadata(segment);
        let first_new = self.point.revision + 1;
        // The next revision was committed after this time. `arrived`: when it was received.
        let (mut confirmed_ms, mut arrived) = (segment.header.confirmed_ms, None);
        for mark in segment.marks.iter().filter(|mark| mark.revision >= first_new) {
            let revision = match target {
                Target::Time(time) if mark.before_ms > time.0 => {
                    (confirmed_ms, arrived) = (mark.after_ms, Some(Timestamp(mark.before_ms)));
                    break;
                }
                Target::Revision(revision) if revision <= self.point.revision => break,
                Target::Revision(revision) => mark.revision.min(revision),
                Target::Time(_) | Target::Latest => mark.revision,
            };
            self.point = Point { revision, time: Timestamp(mark.before_ms) };
        }
        if self.point.revision >= first_new {
            self.changes.append(&segment.changes)?;
            self.segments.push((segment.first_revision, segment.changes.len()));
        }
        Ok(match target {
            Target::Time(time) => {
                let known = Timestamp(confirmed_ms);
                let is_replaying = segment.header.last_revision >= self.snapshot_revision;
                let is_uncertain =
                    known < time && arrived.unwrap_or(time).since(known) > UNCERTAINTY_MAX;
                self.uncertain_since = (is_replaying && is_uncertain).then_some(known);
                is_replaying && segment.header.end_ms > time.0
            }
            Target::Revision(revision) => self.point.revision == revision,
            Target::Latest => false,
        })
    }

    /// Visits the records up to the revision `last`, in order. `operation` labels the progress.
    pub(crate) fn scan(
        &self,
        operation: &'static str,
        last: i64,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        /// Progress is reported at this interval, because it reads a clock.
        const PROGRESS_BYTES: u64 = 1 << 20;
        let last = last.min(self.point.revision);
        let (total, mut done) = (self.snapshot.len() + self.changes.len(), 0);
        Database::open(&self.snapshot)?.scan(KEY_BUCKET, &mut |key, record| {
            let invalid = || Error::Snapshot(format!("{} is not a revision", norn_go::quote(key)));
            let (revision, is_tombstone) = Revision::from_bytes(key).ok_or_else(invalid)?;
            let before = done;
            done += (key.len() + record.len()) as u64;
            if before / PROGRESS_BYTES < done / PROGRESS_BYTES {
                self.host.progress(operation, done, total);
            }
            if revision.main <= last { visit(revision, is_tombstone, record) } else { Ok(()) }
        })?;
        let mut offset = 0;
        for (first_revision, len) in self.segments.iter().take_while(|(first, _)| *first <= last) {
            let changes = Changes::new(*first_revision, self.changes.read(offset, *len)?);
            for (revision, is_tombstone, record) in changes {
                if (self.snapshot_revision + 1..=last).contains(&revision.main) {
                    visit(revision, is_tombstone, &record)?;
                }
            }
            offset += *len as u64;
            self.host.progress(operation, self.snapshot.len() + offset, total);
        }
        Ok(())
    }

    /// Builds the key index of the records up to the revision `last`.
    pub(crate) fn index(&self, last: i64) -> Result<KeyIndex, Error> {
        let mut index = KeyIndex::new();
        self.scan("indexing", last, &mut |revision, is_tombstone, record| {
            let kv = decode_record(revision, record)?;
            index.restore(&kv.key, revision, is_tombstone, kv.create_revision, kv.version);
            Ok(())
        })?;
        Ok(index)
    }
}

pub(crate) fn decode_record(revision: Revision, record: &Bytes) -> Result<KeyValue, Error> {
    KeyValue::decode(record)
        .map_err(|error| Error::Snapshot(format!("revision {revision}: {error}")))
}
