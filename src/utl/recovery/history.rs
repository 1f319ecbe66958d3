//! The writes that a copy holds, in a form that can be compared with those of another.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{KeyValue, Revision};
use norn_storage::bbolt::BoltError;

use crate::bbolt::Database;

/// The number of last writes whose keys are kept, as examples of what another copy lacks.
const LAST_KEYS_MAX: usize = 5;

/// A hash that stands for a key, so that the keys need not be kept in memory.
type KeyHash = u64;

/// One change of one key.
#[derive(Clone, Copy, Debug)]
struct Record {
    revision: Revision,
    key: KeyHash,
    /// A checksum of the key and its value.
    checksum: u32,
}

/// Where a key is in its life. A compaction leaves this trace of its earlier records.
#[derive(Clone, Copy, Debug)]
struct Generation {
    created: i64,
    /// The number of puts since then.
    version: i64,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// In the order of their revisions.
    records: Vec<Record>,
    /// Records up to this revision may have been removed by a compaction.
    compacted: i64,
    /// Whether damage has removed records, so that a missing one proves nothing.
    has_gaps: bool,
    revision: i64,
    /// The revision of each key's last record.
    last_changed: HashMap<KeyHash, i64>,
    /// The keys that exist at the last revision.
    current: HashMap<KeyHash, Generation>,
    /// The last records, with their keys.
    last_keys: VecDeque<(Record, Bytes)>,
}

/// What two histories say about each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Overlap {
    /// The revision up to which both reach, and do not contradict each other.
    pub(super) compatible_until: i64,
    /// The last of those revisions of which both have a record.
    pub(super) last_shared: Option<i64>,
}

impl History {
    /// Reads the history of a database. With `has_gaps`, a missing record proves nothing.
    pub(super) fn read(database: &Database, has_gaps: bool) -> Result<History, BoltError> {
        // An empty store is at revision 1.
        let mut history = History { revision: 1, has_gaps, ..History::default() };

        database.scan_revisions(0, &mut |revision, is_tombstone, value| {
            let record = KeyValue::decode(value).unwrap_or_default();
            let generation =
                Generation { created: record.create_revision, version: record.version };
            let generation = (!is_tombstone).then_some(generation);

            history.push(revision, &record.key, generation, crc32c::crc32c(value));
            ControlFlow::Continue(())
        })?;

        history.compacted = if has_gaps { history.revision } else { database.compacted()? };
        Ok(history)
    }

    /// `generation` is `None` if the record deletes its key.
    fn push(
        &mut self,
        revision: Revision,
        key: &[u8],
        generation: Option<Generation>,
        checksum: u32,
    ) {
        self.revision = revision.main;

        // A record without a key only raises the revision.
        if key.is_empty() {
            return;
        }

        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(key);
        let record = Record { revision, key: hash, checksum };
        self.records.push(record);
        self.last_changed.insert(hash, revision.main);

        match generation {
            Some(generation) => self.current.insert(hash, generation),
            None => self.current.remove(&hash),
        };

        if self.last_keys.len() == LAST_KEYS_MAX {
            self.last_keys.pop_front();
        }
        // The key is copied, because it would keep a whole page in memory.
        self.last_keys.push_back((record, Bytes::copy_from_slice(key)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn compacted(&self) -> i64 {
        self.compacted
    }

    pub(super) fn overlap(&self, other: &History) -> Overlap {
        let contradictions = [self.first_missing_in(other), other.first_missing_in(self)];
        let before_contradictions = contradictions.into_iter().flatten().map(|first| first - 1);
        let compatible_until =
            before_contradictions.fold(self.revision.min(other.revision), i64::min);

        let is_shared = |record: &&Record| {
            record.revision.main <= compatible_until && other.find(record.revision).is_some()
        };
        let last_shared = self.records.iter().rfind(is_shared).map(|record| record.revision.main);

        Overlap { compatible_until, last_shared }
    }

    /// The first revision of a record that `other` has in another form, or should have and lacks.
    fn first_missing_in(&self, other: &History) -> Option<i64> {
        let is_missing = |record: &&Record| match other.find(record.revision) {
            Some(theirs) => theirs.checksum != record.checksum,
            None => !other.may_have_removed(record),
        };

        let first_record = self.records.iter().find(is_missing).map(|record| record.revision.main);

        let keys = self.current.iter();
        let of_keys = keys.filter_map(|(key, own)| self.missing_last_put(*key, *own, other));

        let others =
            [first_record, self.first_missing_creation(other), self.hidden_deletion_in(other)];
        of_keys.chain(others.into_iter().flatten()).min()
    }

    /// The first revision that has created a current key, and in which `other` has not written it.
    fn first_missing_creation(&self, other: &History) -> Option<i64> {
        let creations = self.current.iter().map(|(key, own)| (own.created, *key));
        let mut missing: HashSet<_> =
            creations.filter(|(created, _)| *created > other.compacted).collect();

        for record in &other.records {
            missing.remove(&(record.revision.main, record.key));
        }
        missing.into_iter().map(|(created, _)| created).min()
    }

    /// The revision of a current key's last put, if `other` cannot have had that put.
    fn missing_last_put(&self, key: KeyHash, own: Generation, other: &History) -> Option<i64> {
        // Each later put takes a revision of its own, and raises the version by one.
        let theirs = other.current.get(&key).filter(|theirs| theirs.created == own.created)?;
        let changed = self.last_changed[&key];
        let later_revisions = other.last_changed[&key] - changed;
        let later_puts = theirs.version - own.version;

        (later_revisions > 0 && !(1..=later_revisions).contains(&later_puts)).then_some(changed)
    }

    /// Finds a deletion that `other` has compacted, and that this history should have and lacks:
    /// the key was left unchanged here through all of those revisions. Returns the last of them.
    fn hidden_deletion_in(&self, other: &History) -> Option<i64> {
        if self.has_gaps || other.has_gaps || self.revision < other.compacted {
            return None;
        }

        let is_deleted = |key: &KeyHash| {
            self.last_changed[key] <= other.compacted && !other.last_changed.contains_key(key)
        };
        self.current.keys().any(is_deleted).then_some(other.compacted)
    }

    /// Whether this history may once have had a record that it lacks. A compaction removes a record
    /// only together with all older ones of its key.
    fn may_have_removed(&self, record: &Record) -> bool {
        let revision = record.revision.main;
        let has_older_value =
            self.last_changed.get(&record.key).is_some_and(|last| *last < revision);

        revision <= self.compacted && (self.has_gaps || !has_older_value)
    }

    fn has(&self, record: &Record) -> bool {
        self.find(record.revision).is_some_and(|own| own.checksum == record.checksum)
    }

    fn find(&self, revision: Revision) -> Option<&Record> {
        let at = self.records.binary_search_by_key(&revision, |record| record.revision).ok()?;
        Some(&self.records[at])
    }

    /// The records of each revision in `after + 1..=until` that still has some.
    fn revisions(&self, after: i64, until: i64) -> impl Iterator<Item = &[Record]> {
        let all = self.records.chunk_by(|one, next| one.revision.main == next.revision.main);
        all.filter(move |records| (after + 1..=until).contains(&records[0].revision.main))
    }

    pub(super) fn count_revisions(&self, after: i64, until: i64) -> i64 {
        self.revisions(after, until).map(|_| 1).sum()
    }

    /// The number of those revisions that `other` has too.
    pub(super) fn count_shared_revisions(&self, other: &History, after: i64, until: i64) -> i64 {
        let is_shared = |records: &&[Record]| records.iter().all(|record| other.has(record));
        self.revisions(after, until).filter(is_shared).map(|_| 1).sum()
    }

    /// The number of current keys that `other` lacks, and whose deletion it may have compacted.
    pub(super) fn count_unexplained_keys(&self, other: &History) -> usize {
        let is_unexplained = |key: &&KeyHash| {
            self.last_changed[key] <= other.compacted && !other.last_changed.contains_key(key)
        };
        self.current.keys().filter(is_unexplained).count()
    }

    /// Some keys that were written after a revision, and that `other` lacks in this form.
    pub(super) fn keys_missing_in(&self, other: &History, after: i64) -> BTreeSet<Bytes> {
        let is_missing = |record: &Record| record.revision.main > after && !other.has(record);

        let missing = self.last_keys.iter().filter(|(record, _)| is_missing(record));
        missing.map(|(_, key)| key.clone()).collect()
    }
}

#[cfg(test)]
impl History {
    /// A history with a record for each pair of a revision and a checksum.
    pub(super) fn of(records: &[(i64, u32)], compacted: i64) -> History {
        let mut history = History { revision: 1, compacted, ..History::default() };
        for (revision, checksum) in records {
            history.push(Revision::new(*revision, 0), b"key", None, *checksum);
        }

        history.revision = history.revision.max(compacted);
        history
    }

    /// A history that ends at `revision`. A record without a creation revision is a deletion.
    pub(super) fn of_records(records: &[KeyValue], compacted: i64, revision: i64) -> History {
        let mut history = History { compacted, ..History::default() };
        for KeyValue { key, value, create_revision, mod_revision, version, .. } in records {
            let generation = Generation { created: *create_revision, version: *version };
            let generation = (*create_revision > 0).then_some(generation);

            history.push(Revision::new(*mod_revision, 0), key, generation, crc32c::crc32c(value));
        }

        History { revision, ..history }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Puts of keys, each with its revision and the revision at which the key was created.
    fn history(puts: &[(i64, &str, i64)], compacted: i64) -> History {
        let mut history = History { compacted, ..History::default() };
        for (revision, key, created) in puts {
            let generation = Generation { created: *created, version: revision - created + 1 };
            history.push(Revision::new(*revision, 0), key.as_bytes(), Some(generation), 0);
        }
        history
    }

    #[test]
    fn creation_of_a_key_shows_a_conflict_that_is_compacted() {
        let survivor = history(&[(2, "a", 2), (3, "late", 3), (4, "later", 4)], 0);
        let rolled_back = history(&[(2, "a", 2), (9, "heartbeat", 3)], 9);
        assert_eq!(survivor.overlap(&rolled_back).compatible_until, 2);

        // Without such a key, the same could be the result of deletes.
        let cleaned = history(&[(2, "a", 2), (9, "heartbeat", 7)], 9);
        assert_eq!(survivor.overlap(&cleaned).compatible_until, 4);
        assert_eq!(survivor.count_unexplained_keys(&cleaned), 2);
    }

    #[test]
    fn version_of_a_key_shows_updates_that_are_lost() {
        let with_put = |revision, version| {
            let mut history = History { compacted: revision, ..History::default() };
            let generation = Generation { created: 2, version };

            history.push(Revision::new(revision, 0), b"key", Some(generation), 0);
            history
        };

        for (later_version, compatible_until) in [(41, 49), (42, 50), (51, 50), (52, 49)] {
            let overlap = with_put(50, 41).overlap(&with_put(60, later_version));
            assert_eq!(overlap.compatible_until, compatible_until, "version {later_version}");
        }
    }

    #[test]
    fn unchanged_key_shows_a_deletion_that_is_lost() {
        let survivor = history(&[(6, "heartbeat", 3), (7, "heartbeat", 3)], 6);
        let rolled_back = history(&[(2, "deleted", 2), (20, "heartbeat", 3)], 20);
        assert_eq!(survivor.overlap(&rolled_back).compatible_until, 5);

        let created_later = history(&[(10, "deleted", 10), (20, "heartbeat", 3)], 20);
        assert_eq!(survivor.overlap(&created_later).compatible_until, 7);

        let lagging = history(&[(2, "deleted", 2), (3, "heartbeat", 3)], 0);
        assert_eq!(survivor.overlap(&lagging).compatible_until, 3);
    }

    #[test]
    fn older_value_of_a_key_shows_an_update_that_is_lost() {
        let survivor = history(&[(2, "a", 2), (3, "heartbeat", 3), (4, "a", 2)], 0);
        let rolled_back = history(&[(2, "a", 2), (9, "heartbeat", 3)], 9);
        assert_eq!(survivor.overlap(&rolled_back).compatible_until, 3);

        let overwritten = history(&[(8, "a", 2), (9, "heartbeat", 3)], 9);
        assert_eq!(survivor.overlap(&overwritten).compatible_until, 4);

        let damaged = History { has_gaps: true, ..rolled_back };
        assert_eq!(survivor.overlap(&damaged).compatible_until, 4);
    }
}
