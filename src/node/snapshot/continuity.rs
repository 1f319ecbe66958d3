//! Checks that a leader's snapshot continues the store that it replaces.
//!
//! Raft compares no entry when it sends a snapshot. So if a majority was rolled back and has
//! written on, the snapshot would overwrite the last copy of acknowledged writes. After two
//! histories have parted, their records differ. So this compares the snapshot's last record that
//! is not beyond the end of the store.

use norn_mvcc::Revision;
use norn_storage::FileName;
use norn_storage::revlog::{RevisionLog, RevisionRecord, Table};

use super::import::visit_revisions;
use super::segments::ReceivedSegments;
use crate::Reader;
use crate::config::Config;
use crate::error::boot::BootError;

/// What the records of a snapshot show about the revisions of a store.
pub(crate) struct Continuity {
    /// The last revision of the store.
    until: i64,
    last_until: Option<RevisionRecord>,
    has_later: bool,
}

impl Continuity {
    pub(crate) fn new<R: Reader>(store: &RevisionLog<R>) -> Continuity {
        Continuity { until: store.last_main(), last_until: None, has_later: false }
    }

    /// Reads the whole snapshot `file`, and writes nothing.
    pub(crate) fn of_file<R: Reader>(
        store: &RevisionLog<R>,
        reader: &R,
        config: &Config,
        file: &FileName,
    ) -> Result<Continuity, BootError> {
        let mut continuity = Continuity::new(store);

        match ReceivedSegments::open(reader, config, file)? {
            Some(mut segments) => {
                while let Some(batch) = segments.next_batch()? {
                    continuity.add(&batch.revisions);
                }
            }
            None => visit_revisions(reader, file, &mut |batch| continuity.add(batch))?,
        }

        Ok(continuity)
    }

    /// Takes the snapshot's next records.
    pub(crate) fn add(&mut self, records: &[RevisionRecord]) {
        let (earlier, later) =
            records.split_at(records.partition_point(|record| record.main <= self.until));

        self.last_until = earlier.last().cloned().or(self.last_until.take());
        self.has_later |= !later.is_empty();
    }

    /// Says why the store must be kept. `None` if nothing shows that the snapshot lacks its writes.
    pub(crate) fn contradiction<R: Reader>(&self, store: &RevisionLog<R>) -> Option<String> {
        let compaction = store.table(Table::Meta).get(&b"scheduledCompactRev"[..]);
        let compacted = compaction.and_then(|value| Revision::from_bytes(&value));
        let compacted = compacted.map_or(0, |(revision, _)| revision.main);

        // A record that cannot be read is damaged, and is what the snapshot is to replace.
        let differs = |record: &RevisionRecord| match store.read(record.main, record.sub) {
            Ok(Some((value, _))) => value != record.value,
            Ok(None) => record.main > compacted,
            Err(_) => false,
        };

        // A compaction may remove a deletion at the end, but not a put.
        let last = self.last_until.as_ref().map_or(0, |record| record.main);
        let ends_with_put = || matches!(store.read(self.until, 0), Ok(Some((_, false))));
        let ends_early = !self.has_later && last < self.until && ends_with_put();

        (ends_early || self.last_until.as_ref().is_some_and(differs)).then(|| {
            format!(
                "the leader's snapshot lacks writes up to revision {} that this store has, as after \
                 a rollback of the other members' disks",
                self.until
            )
        })
    }
}
