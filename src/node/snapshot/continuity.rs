//! Checks that a leader's snapshot continues the store that it replaces.
//!
//! Raft compares no entry when it sends a snapshot. So if a majority was rolled back and has
//! written on, the snapshot would overwrite the last copy of acknowledged writes. The records up
//! to the end of the store must be the store's own. Reading them all would double the cost of a
//! snapshot, so only their lengths are compared, which are in memory, and the values of the last.
//!
//! A compaction removes that evidence, and users and leases leave none. So a store is removed only
//! if the records of the terms reach to its end.

use std::collections::VecDeque;

use norn_mvcc::Revision;
use norn_storage::revlog::{RevisionLog, RevisionRecord, Table};
use norn_storage::{DiskReader, FileName};

use super::import::visit_revisions;
use super::segments::ReceivedSegments;
use crate::config::Config;
use crate::error::boot::BootError;

/// Why a store is kept after a comparison with the peers.
pub(crate) const CONTRADICTED: &str = "a majority of the members holds other data";

/// Why a store is kept although nothing contradicts it.
pub(crate) const UNPROVEN: &str =
    "no record of the terms shows that the leader's snapshot continues this store";

/// Limits on the last records, whose values are read from the store at once.
const LAST_RECORDS_MAX: usize = 1_000;
const LAST_BYTES_MAX: usize = 4 << 20;

/// Whether a snapshot has the writes of the store that it replaces.
pub(crate) enum Verdict {
    Continued,
    Unproven,
    /// With the reason.
    Contradicted(String),
}

/// What the records of a snapshot show about the revisions of a store.
pub(crate) struct Continuity {
    /// The last revision of the store.
    until: i64,
    /// The snapshot's last records up to `until`, and the length of their values.
    last: VecDeque<RevisionRecord>,
    last_bytes: usize,
    has_other_length: bool,
    has_later: bool,
}

impl Continuity {
    pub(crate) fn new(store: &RevisionLog) -> Continuity {
        Continuity {
            until: store.last_main(),
            last: VecDeque::new(),
            last_bytes: 0,
            has_other_length: false,
            has_later: false,
        }
    }

    /// Reads the whole snapshot `file`, and writes nothing.
    pub(crate) fn of_file(
        store: &RevisionLog,
        reader: &DiskReader,
        config: &Config,
        file: &FileName,
    ) -> Result<Continuity, BootError> {
        let mut continuity = Continuity::new(store);

        match ReceivedSegments::open(reader, config, file)? {
            Some(mut segments) => {
                while let Some(batch) = segments.next_batch()? {
                    continuity.add(store, &batch.revisions);
                }
            }
            None => visit_revisions(reader, file, &mut |batch| continuity.add(store, batch))?,
        }

        Ok(continuity)
    }

    /// Takes the snapshot's next records.
    pub(crate) fn add(&mut self, store: &RevisionLog, records: &[RevisionRecord]) {
        let (earlier, later) =
            records.split_at(records.partition_point(|record| record.main <= self.until));
        self.has_later |= !later.is_empty();

        let compacted = compacted(store);
        for record in earlier {
            self.has_other_length |= match store.value_bytes(record.main, record.sub) {
                Some(len) => len != record.value.len(),
                None => record.main > compacted,
            };

            self.last_bytes += record.value.len();
            self.last.push_back(record.clone());
        }

        while self.last.len() > LAST_RECORDS_MAX
            || (self.last.len() > 1 && self.last_bytes > LAST_BYTES_MAX)
        {
            self.last_bytes -= self.last.pop_front().map_or(0, |record| record.value.len());
        }
    }

    /// `has_compared_terms` says whether Raft has taken the snapshot after a comparison of the
    /// terms up to the end of the store.
    pub(crate) fn verdict(&self, store: &RevisionLog, has_compared_terms: bool) -> Verdict {
        if let Some(reason) = self.contradiction(store) {
            return Verdict::Contradicted(reason);
        }

        let is_empty = store.applied_index() == 0;
        if has_compared_terms || is_empty { Verdict::Continued } else { Verdict::Unproven }
    }

    /// Says why the store must be kept. `None` if nothing shows that the snapshot lacks its writes.
    fn contradiction(&self, store: &RevisionLog) -> Option<String> {
        // A record that cannot be read is damaged, and is what the snapshot is to replace.
        let differs = |record: &RevisionRecord| {
            let own = store.read(record.main, record.sub);
            matches!(own, Ok(Some((value, _))) if value != record.value)
        };

        // A compaction may remove a deletion at the end, or the empty record of a restore.
        let end = self.last.back().map_or(0, |record| record.main);
        let mut after_end = store.scan_lengths((end + 1, 0), self.until);
        let ends_early =
            !self.has_later && after_end.any(|(_, _, is_tombstone, len)| !is_tombstone && len > 0);

        (self.has_other_length || ends_early || self.last.iter().any(differs)).then(|| {
            format!(
                "the leader's snapshot lacks writes up to revision {} that this store has, as after \
                 a rollback of the other members' disks",
                self.until
            )
        })
    }
}

/// The store may lack records up to this revision.
fn compacted(store: &RevisionLog) -> i64 {
    let compaction = store.table(Table::Meta).get(&b"scheduledCompactRev"[..]);
    let revision = compaction.and_then(|value| Revision::from_bytes(&value));

    revision.map_or(0, |(revision, _)| revision.main)
}
