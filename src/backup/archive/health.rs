//! The one definition of a healthy backup: all objects that a restore of `latest` needs are in the
//! store, intact, and linked to each other.

use std::ops::RangeInclusive;

use std::pin::pin;

use futures_util::StreamExt as _;

use crate::archive::{Archive, Snapshot};
use crate::catalog::{Catalog, KnownHeads};
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Name};
use crate::log::LogReader;
use crate::plan::{Cursor, PLANS_MAX, Plan};
use crate::point::{Point, Selection, Target, Timestamp};

/// Maximum number of unusable objects that are remembered between checks.
const UNUSABLE_MAX: usize = 1000;

/// A backup whose latest revision can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The timeline of the latest revision.
    pub timeline: u32,
    /// The latest revision, and the time at which the log ends.
    pub latest: Point,
    /// The backup has every revision from before this time. A running follower renews it at least
    /// once in its heartbeat interval.
    pub confirmed: Timestamp,
    /// The snapshot that a restore begins with.
    pub snapshot: Point,
    /// Unusable objects that this restore does not need.
    pub problems: Vec<ObjectError>,
    /// The writes in other timelines that the recovery of this timeline's cluster has left out.
    pub left_out: Vec<LeftOut>,
}

/// The end of a timeline, from which its cluster was not recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    /// The number of that timeline.
    pub timeline: u32,
    /// The revisions that only it has.
    pub revisions: RangeInclusive<i64>,
}

/// A follower may upload those after the recovery, which then could not have named them.
fn find_left_out(catalog: &Catalog, snapshot: &Snapshot) -> Vec<LeftOut> {
    let manifest = &snapshot.manifest;

    let left_out = catalog.timelines.iter().filter_map(|(number, timeline)| {
        let range = &timeline.chains.last()?.range;
        let revisions = manifest.source_revision.saturating_add(1)..=range.last.revision;

        let is_source =
            range.cluster_id == manifest.source_cluster_id && *number != snapshot.timeline;
        (is_source && !revisions.is_empty()).then_some(LeftOut { timeline: *number, revisions })
    });
    left_out.collect()
}

impl Catalog {
    /// The writes in other timelines that the recovery of a timeline's cluster has left out.
    pub fn left_out(&self, timeline: u32) -> Vec<LeftOut> {
        let newest =
            self.timelines.get(&timeline).and_then(|own| own.chains.last()?.snapshots.last());

        newest.map(|snapshot| find_left_out(self, snapshot)).unwrap_or_default()
    }
}

impl Archive {
    /// Reads and checks everything that a restore of the latest revision reads, and stores nothing.
    ///
    /// # Errors
    /// The reason why that restore would fail.
    pub async fn check(&self, timeline: Option<u32>) -> Result<Health, Error> {
        Ok(Checker::default().run(self, timeline).await?.health)
    }
}

/// The result of a successful check.
pub(crate) struct Checked {
    pub health: Health,
    pub snapshot: Snapshot,
    pub catalog: Catalog,
}

/// Checks a backup repeatedly. It lists the store each time, and reads the new objects and one
/// chunk, so that damage is found without downloading the whole snapshot each time.
#[derive(Default)]
pub(crate) struct Checker {
    unusable: Vec<ObjectError>,
    /// The snapshot whose chunks were read.
    snapshot: Option<Name>,
    /// The number of chunks that were read again, in rotation.
    rereads: usize,
    /// The last segment that was read after that snapshot.
    cursor: Option<Cursor>,
    /// The segments that the last check has read for its catalog, if it succeeded.
    known: KnownHeads,
}

impl Checker {
    /// Makes the next check read the log again, and the unusable objects, which may be repaired.
    pub(crate) fn forget(&mut self) {
        self.cursor = None;
        self.known = KnownHeads::default();
        self.unusable.clear();
    }

    pub(crate) async fn run(
        &mut self,
        archive: &Archive,
        timeline: Option<u32>,
    ) -> Result<Checked, Error> {
        // The next listing shows whether the missing objects are still missing.
        self.unusable.retain(|error| error.defect != Defect::Missing);
        self.unusable.drain(..self.unusable.len().saturating_sub(UNUSABLE_MAX));

        let mut plans = 1;
        loop {
            let known = std::mem::take(&mut self.known);
            let catalog = Catalog::reload(archive, &self.unusable, &known).await?;
            let plan = catalog.plan(archive, Selection::new(Target::Latest, timeline)).await?;
            match self.read(archive, &plan).await {
                Ok(()) => {
                    let snapshot = plan.snapshot.clone();
                    let logged = plan.chain.end.as_ref().map_or(0, |end| end.header.confirmed_ms);
                    let health = Health {
                        confirmed: Timestamp(logged).max(snapshot.point().time),
                        timeline: snapshot.timeline,
                        latest: plan.chain.range.last,
                        snapshot: snapshot.point(),
                        problems: catalog.problems(),
                        left_out: find_left_out(&catalog, &snapshot),
                    };
                    self.known = catalog.known_heads(snapshot.timeline);
                    return Ok(Checked { health, snapshot, catalog });
                }
                Err(Error::Object(error)) if plans < PLANS_MAX => self.unusable.push(error),
                Err(error) => return Err(error),
            }

            plans += 1;
            self.cursor = None;
        }
    }

    async fn read(&mut self, archive: &Archive, plan: &Plan<'_>) -> Result<(), Error> {
        let host = &*archive.host;
        let snapshot = plan.snapshot;
        if self.snapshot == Some(snapshot.name()) {
            let index = self.rereads % snapshot.manifest.chunks().count();
            let (index, checksum) =
                snapshot.manifest.chunks().nth(index).expect("the index is in range");
            // After a failure, the snapshot counts only when it has been read completely again.
            let read = archive.read_chunk(snapshot, index, checksum).await;
            if matches!(read, Err(Error::Object(_))) {
                self.snapshot = None;
            }
            read?;
            self.rereads += 1;
        } else {
            let mut chunks = pin!(archive.read_chunks(snapshot));
            let mut done = 0;
            while let Some(chunk) = chunks.next().await {
                done += chunk?.len() as u64;
                host.progress("checking the snapshot", done, snapshot.manifest.bytes);
            }
            self.snapshot = Some(snapshot.name());
            self.cursor = None;
        }

        let anchor = snapshot.id.anchor;
        let last = plan.chain.last_segment;
        self.cursor.take_if(|cursor| cursor.sequence > last);
        let cursor = self.cursor.get_or_insert_with(|| Cursor::after(snapshot));
        let mut reader = LogReader::ahead(archive, plan.log, cursor.sequence + 1..=last);
        while cursor.sequence < last {
            cursor.advance(&mut reader, snapshot).await?;
            host.progress("checking the changes", cursor.sequence - anchor, last - anchor);
        }
        Ok(())
    }
}
