//! The records of a cluster up to a target: a downloaded snapshot, and the changes after it. They
//! are held in temporary files.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use norn_mvcc::{KeyIndex, KeyValue, Revision};

use crate::archive::Archive;
use crate::auth;
use crate::catalog::Catalog;
use crate::error::{Error, ObjectError};
use crate::format::{AuthState, Changes, Defect, Lease, Segment};
use crate::log::LogReader;
use crate::plan::{Cursor, PLANS_MAX, Plan};
use crate::point::{Point, Selection, Timestamp};
use crate::ports::{Host, Level};
use crate::snapshot_file::{Database, KEY_BUCKET, Spool};

/// Maximum number of segments after the target that are searched for the TTLs of its leases. The
/// search ends earlier where a segment records that all lookups have finished.
const LOOKAHEAD_SEGMENTS_MAX: u64 = 1024;
/// The same limit for segments of release 0.1.0, which do not record that.
const BLIND_LOOKAHEAD_SEGMENTS_MAX: u64 = 32;

/// A callback for records: revision, whether it is a tombstone, and the stored `KeyValue`.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(Revision, bool, &Bytes) -> Result<(), Error>;

/// The history of a cluster up to one revision.
pub struct History {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) snapshot: Spool,
    pub(crate) snapshot_point: Point,
    /// The users and roles. `None`: only the keys were loaded.
    pub(crate) auth: Option<AuthState>,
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
    precedes_clock_jump: bool,
    follows_clock_jump: bool,
    unproven_predecessor: Option<u32>,
}

impl History {
    /// Downloads the history up to a target. If an object is unusable, another snapshot is tried.
    ///
    /// # Errors
    /// The target is ambiguous or cannot be restored, or the store or a temporary file failed.
    pub async fn load(archive: &Archive, selection: Selection) -> Result<History, Error> {
        History::load_with(archive, selection, true).await
    }

    /// Like [`History::load`], but without the users and roles, which only a restore needs.
    ///
    /// # Errors
    /// As for [`History::load`].
    pub async fn load_keys(archive: &Archive, selection: Selection) -> Result<History, Error> {
        History::load_with(archive, selection, false).await
    }

    async fn load_with(
        archive: &Archive,
        selection: Selection,
        needs_auth: bool,
    ) -> Result<History, Error> {
        let mut unusable = Vec::new();
        loop {
            let catalog = Catalog::load_without(archive, &unusable).await?;
            let download = async {
                let plan = catalog.plan(archive, selection).await?;
                let mut history = History::download(archive, &plan).await?;

                if needs_auth {
                    let of_snapshot = Database::open(&history.snapshot)?.auth_state()?;
                    history.auth =
                        Some(auth::choose(archive, &catalog, &plan, selection, of_snapshot).await?);
                }
                Ok(history)
            };
            match download.await {
                Ok(mut history) => {
                    for problem in catalog.problems() {
                        let message = "an unusable object was not needed";
                        archive.host.log(
                            Level::Warning,
                            message,
                            &[("error", &problem.to_string())],
                        );
                    }

                    history.highest_revision = catalog.highest_revision();
                    if selection.timeline.is_none() {
                        let has_data = |number| !catalog.timelines[&number].chains.is_empty();
                        let predecessors = catalog.predecessors(history.timeline);
                        let unproven = predecessors
                            .iter()
                            .rfind(|entry| !entry.is_proven && has_data(entry.timeline));
                        history.unproven_predecessor = unproven.map(|entry| entry.timeline);
                    }
                    return Ok(history);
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

    /// The highest revision on any timeline of the backup.
    pub fn highest_revision(&self) -> i64 {
        self.highest_revision
    }

    /// The ID of the cluster that was backed up.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The revision that was chosen.
    pub fn point(&self) -> Point {
        self.point
    }

    /// Whether the target is a time after which the follower's clock jumped. That clock may have
    /// been wrong at the target.
    pub fn precedes_clock_jump(&self) -> bool {
        self.precedes_clock_jump
    }

    /// Whether the target is a time before which the follower's clock jumped, within the retained
    /// history. That clock may have been wrong since.
    pub fn follows_clock_jump(&self) -> bool {
        self.follows_clock_jump
    }

    /// If no timeline was selected, and the chosen one may be of another cluster than the one
    /// before it: the number of that one.
    pub fn unproven_predecessor(&self) -> Option<u32> {
        self.unproven_predecessor
    }

    pub(crate) async fn download(archive: &Archive, plan: &Plan<'_>) -> Result<History, Error> {
        let host = &*archive.host;
        let manifest = &plan.snapshot.manifest;
        let snapshot = archive.download(plan.snapshot).await?;
        if Database::open(&snapshot)?.revision()? != manifest.revision {
            let defect = Defect::Corrupt("its chunks have another revision");
            return Err(ObjectError::new(plan.snapshot.name(), defect).into());
        }

        let mut history = History {
            host: Rc::clone(&archive.host),
            snapshot,
            snapshot_point: plan.snapshot.point(),
            auth: None,
            changes: Spool::new(host)?,
            segments: Vec::new(),
            leases: BTreeMap::new(),
            compactions: BTreeSet::new(),
            highest_revision: manifest.revision,
            timeline: plan.snapshot.timeline,
            cluster_id: manifest.cluster_id,
            point: plan.snapshot.point(),
            precedes_clock_jump: plan.timing.is_some_and(|timing| timing.precedes_jump),
            follows_clock_jump: plan.timing.is_some_and(|timing| timing.follows_jump),
            unproven_predecessor: None,
        };
        if plan.revision != manifest.revision {
            history.replay(archive, plan).await?;
        }
        Ok(history)
    }

    async fn replay(&mut self, archive: &Archive, plan: &Plan<'_>) -> Result<(), Error> {
        let anchor = plan.snapshot.id.anchor;
        let last = plan.chain.last_segment;
        let mut reader = LogReader::ahead(archive, plan.log, anchor + 1..=last);
        let mut cursor = Cursor::after(plan.snapshot);
        while self.point.revision < plan.revision {
            let segment = cursor.advance(&mut reader, plan.snapshot).await?;
            self.append(&segment, plan.revision)?;
            self.host.progress("reading the changes", cursor.sequence - anchor, last - anchor);
        }

        // The TTL of a lease is looked up after its first change, and so may be in a later segment.
        for distance in 1..=LOOKAHEAD_SEGMENTS_MAX.min(last - cursor.sequence) {
            let Segment { header, leases, .. } =
                match cursor.advance(&mut reader, plan.snapshot).await {
                    Ok(segment) => segment,
                    // The summary of the restore counts the TTLs that stay unknown.
                    Err(Error::Object(_)) => break,
                    Err(error) => return Err(error),
                };
            self.add_leases(&leases, plan.revision);
            if distance == 1 {
                self.compactions.insert(header.compacted);
            }

            let is_blind = header.leases_revision == 0 && distance >= BLIND_LOOKAHEAD_SEGMENTS_MAX;
            if is_blind || header.leases_revision >= plan.revision {
                break;
            }
        }
        Ok(())
    }

    /// Adds the TTLs that apply at the revision `last`.
    fn add_leases(&mut self, leases: &[Lease], last: i64) {
        // Without its revision, a TTL that follows the target may be that of a later grant.
        let is_past = self.point.revision >= last;
        for lease in leases.iter().filter(|lease| lease.revision <= last) {
            if !(is_past && lease.revision == 0 && self.leases.contains_key(&lease.id)) {
                self.leases.insert(lease.id, lease.ttl);
            }
        }
    }

    /// Adds the changes of a segment up to the revision `last`.
    fn append(&mut self, segment: &Segment, last: i64) -> Result<(), Error> {
        self.add_leases(&segment.leases, last);
        self.compactions.insert(segment.header.compacted);

        let revision = segment.header.last_revision.min(last);
        let mark = segment.marks.iter().find(|mark| mark.revision >= revision);
        if let Some(mark) = mark.filter(|_| revision > self.point.revision) {
            self.point = Point { revision, time: Timestamp(mark.before_ms) };
            self.changes.append(&segment.changes)?;
            self.segments.push((segment.first_revision, segment.changes.len()));
        }
        Ok(())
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
        let total = self.snapshot.len() + self.changes.len();
        let mut done = 0;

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
                if (self.snapshot_point.revision + 1..=last).contains(&revision.main) {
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
