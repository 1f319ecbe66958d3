//! Reads a whole archive, and compares its replayed history with the cluster's recorded hashes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, RangeInclusive};
use std::pin::pin;

use bytes::Bytes;
use futures_util::StreamExt as _;
use norn_mvcc::{Revision, Store, Values};

use crate::archive::{Archive, Snapshot};
use crate::catalog::{Catalog, Chain, OTHER_BACKUP, Timeline};
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Digest, Name, RecordedHash};
use crate::history::History;
use crate::log::{Log, LogReader};
use crate::plan::Plan;
use crate::snapshot_file::Database;

/// The findings of [`Archive::verify`].
#[derive(Debug, Default)]
pub struct Verification {
    /// The ranges that remain without the unusable objects, and those objects.
    pub catalog: Catalog,
    /// The number of intact segments.
    pub segments: u64,
    /// The number of snapshots that were replayed.
    pub snapshots: u64,
    /// The number of comparisons in which the replayed history had the recorded HashKV.
    pub matching_hashes: u64,
    /// The timelines and revisions at which it had another one.
    pub wrong_hashes: BTreeSet<(u32, i64)>,
}

impl Verification {
    /// Whether nothing is damaged, something can be restored, and a hash was compared.
    pub fn is_ok(&self) -> bool {
        self.catalog.problems().is_empty()
            && self.wrong_hashes.is_empty()
            && self.matching_hashes > 0
            && !self.catalog.ranges().is_empty()
    }
}

struct Verifier<'a> {
    archive: &'a Archive,
    unusable: Vec<ObjectError>,
    /// The recorded hashes, by timeline and by the first segment of their run.
    hashes: BTreeMap<(u32, u64), BTreeSet<RecordedHash>>,
    found: Verification,
}

impl Archive {
    /// Checks every checksum, the links between segments, and every recorded HashKV.
    ///
    /// # Errors
    /// The store or a temporary file failed. Damage is not an error, but a finding.
    pub async fn verify(&self) -> Result<Verification, Error> {
        let mut verifier = Verifier {
            archive: self,
            unusable: Vec::new(),
            hashes: BTreeMap::new(),
            found: Verification::default(),
        };
        for (number, timeline) in &Catalog::load(self).await?.timelines {
            for stretch in timeline.log.stretches() {
                verifier.check_log(*number, timeline, stretch).await?;
            }
        }

        let catalog = Catalog::load_without(self, &verifier.unusable).await?;
        for chain in catalog.chains() {
            let log = &catalog.timelines[&chain.range.timeline].log;
            for index in 0..chain.snapshots.len() {
                verifier.check_snapshot(log, chain, index).await?;
            }
        }

        // Retention may have deleted objects meanwhile. A new listing tells which ones are lost.
        verifier.unusable.retain(|error| error.defect != Defect::Missing);
        let catalog = Catalog::load_without(self, &verifier.unusable).await?;
        Ok(Verification { catalog, ..verifier.found })
    }
}

impl Verifier<'_> {
    fn note(&mut self, error: Error) -> Result<(), Error> {
        let Error::Object(error) = error else { return Err(error) };
        // Each segment of a damaged pack has the same error.
        if self.unusable.last() != Some(&error) {
            self.unusable.push(error);
        }
        Ok(())
    }

    async fn check_log(
        &mut self,
        number: u32,
        timeline: &Timeline,
        sequences: RangeInclusive<u64>,
    ) -> Result<(), Error> {
        let archive = self.archive;
        let mut reader = LogReader::ahead(archive, &timeline.log, sequences.clone());
        let mut previous: Option<(u64, Digest)> = None;
        let first = *sequences.start();
        let last = *sequences.end();

        for sequence in sequences {
            archive.host.progress("verifying the log", sequence + 1 - first, last + 1 - first);
            let (header, digest) = match reader.read(sequence).await {
                Ok((segment, digest)) => (segment.header, digest),
                Err(error) => {
                    self.note(error)?;
                    continue;
                }
            };

            let name = Name::Segment(number, sequence);
            let expected = previous.filter(|(before, _)| before + 1 == sequence);
            if header.timeline_id != timeline.id {
                self.unusable.push(ObjectError::new(name, OTHER_BACKUP));
            } else if expected.is_some_and(|(_, digest)| header.previous_digest != digest) {
                let defect = Defect::Foreign("it does not fit into the log");
                self.unusable.push(ObjectError::new(name, defect));
            } else {
                self.found.segments += 1;
                self.hashes.entry((number, header.run_start)).or_default().extend(header.hash);
                previous = Some((sequence, digest));
            }
        }
        Ok(())
    }

    /// Replays from one snapshot to the next. The hash at the next one's revision is thus compared
    /// with both of them.
    async fn check_snapshot(
        &mut self,
        log: &Log,
        chain: &Chain,
        index: usize,
    ) -> Result<(), Error> {
        let snapshot = &chain.snapshots[index];
        let first = snapshot.manifest.revision;
        let next = chain.snapshots.get(index + 1).map(|next| next.manifest.revision);
        let last = next.unwrap_or(chain.range.last.revision).max(first);
        let plan = Plan { log, chain, snapshot, revision: last, timing: None };
        let history = match History::download(self.archive, &plan).await {
            Ok(history) => history,
            Err(error) => {
                self.note(error)?;
                return self.check_chunks(snapshot).await;
            }
        };
        self.found.snapshots += 1;

        let compacted = Database::open(&history.snapshot)?.compacted()?;
        let keys = history.index(last)?;
        let run = (snapshot.timeline, 0)..=(snapshot.timeline, snapshot.id.anchor);
        let hashes = self.hashes.range(run).next_back().into_iter().flat_map(|(_, hashes)| hashes);
        let hashes: BTreeSet<&RecordedHash> = hashes.chain(&snapshot.manifest.hash).collect();
        // A hash from before the snapshot's compaction covers records that the snapshot lacks.
        let is_comparable = |recorded: &&RecordedHash| {
            (first..=last).contains(&recorded.revision)
                && (compacted..=recorded.revision).contains(&recorded.compact_revision.max(0))
        };

        for recorded in hashes.into_iter().filter(is_comparable) {
            let RecordedHash { revision, compact_revision, hash } = *recorded;
            let store = Store::restore(keys.clone(), last, compact_revision, compact_revision);
            let computed = match store.hash(revision).map_err(unwrap_error)? {
                Ok(computed) => computed,
                Err(scan) => scan.run(store.index(), &Records(&history)).map_err(unwrap_error)?,
            };
            if computed.hash == hash {
                self.found.matching_hashes += 1;
            } else if !store.is_hash_ambiguous(revision, compact_revision) {
                self.found.wrong_hashes.insert((snapshot.timeline, revision));
            }
        }
        Ok(())
    }

    /// Finds all unusable chunks, whereas a download stops at the first.
    async fn check_chunks(&mut self, snapshot: &Snapshot) -> Result<(), Error> {
        let archive = self.archive;
        let mut chunks = pin!(archive.read_chunks(snapshot));
        while let Some(chunk) = chunks.next().await {
            if let Err(error) = chunk {
                self.note(error)?;
            }
        }
        Ok(())
    }
}

fn unwrap_error(error: norn_mvcc::Error<Error>) -> Error {
    match error {
        norn_mvcc::Error::Values(error) => error,
        other => Error::Snapshot(other.to_string()),
    }
}

/// A history as the values of a store. Every access is a full scan, and a hash needs only one.
struct Records<'a>(&'a History);

impl Values for Records<'_> {
    type Error = Error;

    fn read(&self, revision: Revision) -> Result<Bytes, Error> {
        let mut found = None;
        self.scan(revision, revision.main, &mut |at, _, record| {
            found = (at == revision).then(|| record.clone());
            ControlFlow::Break(())
        })?;
        found.ok_or_else(|| Error::Snapshot(format!("revision {revision} is missing")))
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut flow = ControlFlow::Continue(());
        self.0.scan("hashing", to_main, &mut |revision, is_tombstone, record| {
            if revision >= from && flow.is_continue() {
                flow = visit(revision, is_tombstone, record);
            }
            Ok(())
        })
    }
}
