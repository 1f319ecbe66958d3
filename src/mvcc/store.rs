//! The store: the key index, the current and compacted revision, and the transactions that change
//! them.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::compaction::{Compaction, NEVER_COMPACTED, Target};
use crate::count_deltas::KeyCountDeltas;
use crate::digest_cache::{DigestCache, Records};
use crate::hash::{HashScan, KvHash, keeps_any};
use crate::history::{KeyHistory, KeyMeta, TombstonePolicy};
use crate::key_value::encode_tombstone;
use crate::leases::RevisionLeases;
use crate::page_counts::PageCounts;
use crate::range::View;
use crate::{
    Error, KeyIndex, KeyRange, KeyValue, RangeRequest, RangeResult, RangeScan, Revision, Values,
};

/// Number of compaction hashes kept, as in etcd.
pub const COMPACTION_HASHES_MAX: usize = 10;

/// The MVCC key space; see the crate documentation. Methods that need values take a [`Values`]
/// implementation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Store {
    index: KeyIndex,
    leases: RevisionLeases,
    count_deltas: KeyCountDeltas,
    current: i64,
    /// Compacted revision. -1 until the first compaction.
    compacted: i64,
    /// See [`Store::purged`].
    purged: i64,
    /// Accepted compactions that are still removing revisions in the background, oldest first.
    compactions: VecDeque<Compaction>,
    hashes: VecDeque<KvHash>,
    digests: DigestCache,
    #[serde(skip)]
    page_counts: PageCounts,
}

/// Result of a step of background compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactProgress {
    /// There was nothing to do.
    Idle,
    /// There is more to do: call again.
    More,
    /// The compaction at this revision is complete: nothing below it is kept any more.
    Finished(i64),
}

/// One change of a transaction, to be logged and sent to watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the change is a delete.
    pub tombstone: bool,
    /// The changed key.
    pub key: Bytes,
    /// The encoded `KeyValue`. A tombstone has only the key.
    pub record: Bytes,
    /// The lease of a put. 0: none.
    pub lease: i64,
    /// Whether this put created the key.
    pub is_create: bool,
}

impl Default for Store {
    fn default() -> Store {
        Store::new()
    }
}

impl Store {
    /// Creates an empty store at revision 1.
    pub fn new() -> Store {
        Store {
            index: KeyIndex::new(),
            leases: RevisionLeases::default(),
            count_deltas: KeyCountDeltas::starting_after(1),
            current: 1,
            compacted: NEVER_COMPACTED,
            purged: NEVER_COMPACTED,
            compactions: VecDeque::new(),
            hashes: VecDeque::new(),
            digests: DigestCache::default(),
            page_counts: PageCounts::default(),
        }
    }

    /// Recovers a store from the records of its changes. `compacted` is its last
    /// [`Store::compacted`], and that compaction runs again.
    ///
    /// # Errors
    /// A record cannot be read, or is not a `KeyValue`.
    pub fn from_values<V: Values>(values: &V, compacted: i64) -> Result<Store, Error<V::Error>> {
        let mut index = KeyIndex::default();
        let mut leases = RevisionLeases::default();
        let mut last = 0;
        let mut corruption = None;

        let mut visit = |revision: Revision, tombstone: bool, record: &Bytes| {
            match KeyValue::decode(record) {
                Ok(kv) => {
                    index.restore(&kv.key, revision, tombstone, kv.create_revision, kv.version);
                    leases.insert(revision, kv.lease);
                }
                Err(error) => corruption = Some(error),
            }

            last = revision.main;
            if corruption.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        values.scan(Revision::default(), i64::MAX, &mut visit).map_err(Error::Values)?;

        match corruption {
            Some(error) => Err(Error::Corrupt(error)),
            None => Ok(Store { leases, ..Store::restore(index, last, -1, compacted) }),
        }
    }

    /// Creates a store from an index that was rebuilt from the log. `finished` and `scheduled` are
    /// the last finished and the last accepted compaction, or -1. An interrupted compaction
    /// resumes. `last` is the log's last main revision.
    pub fn restore(index: KeyIndex, last: i64, finished: i64, scheduled: i64) -> Store {
        let current = last.max(finished).max(scheduled).max(1);
        sometimes!(
            "a restored store is compacted beyond its last record",
            scheduled.max(finished) > last.max(1)
        );
        let count_deltas = KeyCountDeltas::starting_after(current);
        let leases = RevisionLeases::unknown();
        let mut store =
            Store { index, leases, count_deltas, current, compacted: finished, ..Store::new() };

        // Rerun even a finished compaction: the log may still hold compacted revisions that garbage
        // collection had not removed yet.
        let resumed = scheduled.max(finished);
        if resumed >= 0 {
            sometimes!("an unfinished compaction resumes after a restart", scheduled > finished);
            store.compacted = resumed;
            store.purged = resumed;
            store.compactions.push_back(Compaction::restored(resumed, resumed == finished));
            store.digests.extend_to(resumed);
        }

        store
    }

    /// Tells a store from [`Store::restore`] every live key that has a lease. Reads with
    /// `keys_only` at the current revision and later ones then need no records.
    pub fn restore_leases<'k>(&mut self, attached: impl IntoIterator<Item = (&'k [u8], i64)>) {
        let of_last_put = |(key, lease)| Some((self.index.live(key)?.modified, lease));
        let leases = attached.into_iter().filter_map(of_last_put).collect();

        self.leases = RevisionLeases::visible_at(self.current, leases);
    }

    /// Completes the compaction that [`Store::restore`] has queued, in one step, if it had finished
    /// before the restart. This reads no value. The compacted revisions that were still in the log
    /// are passed to `dead`.
    pub fn skip_finished_compaction(&mut self, dead: &mut dyn FnMut(Revision)) {
        let Store { index, digests, leases, purged, compactions, .. } = self;
        let Some(compaction) = compactions.front().filter(|first| first.had_finished()) else {
            return;
        };

        let mut target = Target { index, digests, leases, purged };
        // The removal begins at the first key, and has no limit on records.
        let rest = target.remove(compaction.main, None, usize::MAX, dead);
        assert_eq!(rest, None, "a compaction without a budget has stopped");
        compactions.pop_front();
    }

    /// Reads about `records_max` more of the compacted records that the next compaction would
    /// otherwise have to read for its hash. Returns `true` when none is left. `values` must have
    /// dropped every revision that was reported as dead.
    pub fn prepare_compaction_hash<V: Values>(
        &mut self,
        values: &V,
        records_max: usize,
    ) -> Result<bool, Error<V::Error>> {
        // `NEVER_COMPACTED` is below all revisions: no record needs a lookup in the index, and
        // every stale digest is selected.
        let records = Records { values, index: &self.index, removed_up_to: NEVER_COMPACTED };

        self.digests.refresh_after(NEVER_COMPACTED, &records, records_max)
    }

    pub(crate) fn page_counts(&self) -> &PageCounts {
        &self.page_counts
    }

    #[cfg(test)]
    pub(crate) fn digests(&self) -> &DigestCache {
        &self.digests
    }

    /// The current main revision.
    pub fn current(&self) -> i64 {
        self.current
    }

    /// Compacted revision. -1 until the first compaction.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// The revision below which records are gone or being removed. It is lower than
    /// [`Store::compacted`] until the last compaction starts removing, so that scans in progress
    /// can finish.
    pub fn purged(&self) -> i64 {
        self.purged
    }

    pub(crate) fn check_not_purged<E>(&self, main: i64) -> Result<(), Error<E>> {
        sometimes!("a compaction removes revisions that a scan still needs", main < self.purged);
        if main < self.purged { Err(Error::Compacted) } else { Ok(()) }
    }

    /// The key index.
    pub fn index(&self) -> &KeyIndex {
        &self.index
    }

    /// Starts an incremental range read.
    pub fn range_scan<E>(&self, request: &RangeRequest) -> Result<RangeScan, Error<E>> {
        // Starting a scan reads no value, so the view needs no way to fetch one.
        RangeScan::new(&self.view(|_: &[Revision], _: &mut Vec<Bytes>| Ok(())), request)
    }

    /// Reads a whole range at once. Fails if the revision is compacted or in the future.
    pub fn range<V: Values>(
        &self,
        values: &V,
        request: &RangeRequest,
    ) -> Result<RangeResult, Error<V::Error>> {
        let fetch = |revisions: &[Revision], out: &mut Vec<Bytes>| values.read_all(revisions, out);
        self.view(fetch).range(request)
    }

    /// The encoded `KeyValue` of `key` at main revision `main`, if it existed then and that
    /// revision is not compacted.
    pub fn value_at<V: Values>(
        &self,
        values: &V,
        key: &[u8],
        main: i64,
    ) -> Result<Option<Bytes>, V::Error> {
        if main < self.compacted {
            sometimes!("a previous value is compacted and not yet removed", main >= self.purged);
            return Ok(None);
        }

        match self.index.at(key, main) {
            Some(meta) => values.read(meta.modified).map(Some),
            None => Ok(None),
        }
    }

    /// Begins a transaction. Its changes enter the index at once, and [`WriteTxn::finish`] returns
    /// them.
    pub fn write(&mut self) -> WriteTxn<'_> {
        WriteTxn { store: self, changes: Vec::new() }
    }

    /// Accepts a compaction. Reads below `main` fail from now on, and [`Store::compact_step`]
    /// removes the revisions.
    pub fn compact(&mut self, main: i64) -> Result<(), Error<std::convert::Infallible>> {
        if main <= self.compacted {
            sometimes!("a compaction repeats the compacted revision", main == self.compacted);
            return Err(Error::Compacted);
        }
        if main > self.current {
            sometimes!("a compaction is for a future revision");
            return Err(Error::Future);
        }

        let before = self.compactions.back().map(|compaction| compaction.main);
        assert!(before < Some(main), "compaction {main} is queued after {before:?}");
        sometimes!("a compaction is accepted while another is unfinished", before.is_some());
        self.compactions.push_back(Compaction::new(main, self.compacted));
        self.compacted = main;
        Ok(())
    }

    /// Whether an accepted compaction is not complete yet.
    pub fn is_compacting(&self) -> bool {
        !self.compactions.is_empty()
    }

    /// The revision of the oldest accepted compaction that is not complete.
    pub fn next_compaction(&self) -> Option<i64> {
        self.compactions.front().map(|compaction| compaction.main)
    }

    /// Advances the oldest accepted compaction by about `records_max` revisions or keys. Each
    /// removed revision is passed to `dead`. The compaction's hash is stored as soon as it is
    /// known.
    pub fn compact_step<V: Values>(
        &mut self,
        values: &V,
        records_max: usize,
        dead: &mut dyn FnMut(Revision),
    ) -> Result<CompactProgress, Error<V::Error>> {
        let Store { index, digests, leases, purged, compactions, compacted, .. } = self;
        let Some(compaction) = compactions.front_mut() else {
            return Ok(CompactProgress::Idle);
        };
        let main = compaction.main;
        assert!(main <= *compacted, "compaction {main} runs, and {compacted} is readable");

        let mut target = Target { index, digests, leases, purged };
        let outcome = compaction.step(&mut target, values, records_max, dead)?;

        if let Some(hash) = outcome.hash {
            self.hashes.push_back(hash);
        }
        if self.hashes.len() > COMPACTION_HASHES_MAX {
            self.hashes.pop_front();
        }

        if !outcome.is_finished {
            return Ok(CompactProgress::More);
        }
        self.compactions.pop_front();
        Ok(CompactProgress::Finished(main))
    }

    /// Describes everything that reads can observe, except values, as named rows of text. Stores
    /// with the same changes and compactions have the same rows. The format is not stable.
    pub fn rows(&self, add: &mut dyn FnMut(String, String)) {
        let Store {
            index,
            count_deltas,
            current,
            compacted,
            // These depend on how far the removal of compacted revisions has come.
            purged: _,
            compactions: _,
            hashes: _,
            // These are caches.
            leases: _,
            digests: _,
            page_counts: _,
        } = self;

        add("revision".into(), format!("{current}, compacted {compacted}"));

        let all = KeyRange::all();
        index.visit_histories(&all, |key, history| {
            let changes = describe_changes(history, *compacted);
            if !changes.is_empty() {
                add(format!("key {}", key.escape_ascii()), format!("{changes:?}"));
            }
            ControlFlow::Continue(())
        });

        // Also show the count at the previous revision, so that a mistake in `count_deltas` changes
        // the row.
        let live = index.count_live(&all);
        let before = (current - 1).max(*compacted);
        let derived = count_deltas.delta_since(&all, before).map(|delta| live as i64 - delta);
        let earlier = derived.unwrap_or_else(|| index.count_at(&all, before) as i64);
        add("live keys".into(), format!("{live} = {}, before {earlier}", index.live_count()));
    }

    /// Number of compaction hashes kept.
    pub fn compaction_hash_count(&self) -> usize {
        self.hashes.len()
    }

    /// The hashes computed by recent compactions, newest first.
    pub fn compaction_hashes(&self) -> impl Iterator<Item = &KvHash> {
        self.hashes.iter().rev()
    }

    /// The hash computed by the compaction at this revision, if it is still kept.
    pub fn compaction_hash(&self, main: i64) -> Option<KvHash> {
        self.hashes.iter().rev().find(|hash| hash.hash_revision == main).copied()
    }

    /// Whether identical data can have two different hashes at `main` with the same compacted
    /// revision. As in etcd, this happens if no key remains after the deletes of `main`. A
    /// compaction at `main` then keeps the tombstone, whereas a scan keeps nothing, so the two omit
    /// different compacted records.
    pub fn is_hash_ambiguous(&self, main: i64, compacted: i64) -> bool {
        // `Left` leaves the tombstones at `main` out, as a scan does. `Kept` counts them.
        (1..main).contains(&compacted)
            && !keeps_any(&self.index, main, TombstonePolicy::Omitted)
            && keeps_any(&self.index, main, TombstonePolicy::Kept)
    }

    /// Prepares HashKV at `revision` (0: the current one). The inner result is `Ok` with a cached
    /// hash, or `Err` with a scan to run.
    pub fn hash<E>(&self, revision: i64) -> Result<Result<KvHash, HashScan>, Error<E>> {
        // As in etcd, revision 0 means the current one, unless a compaction at 0 has left a hash:
        // then it means that hash.
        if let Some(hash) = self.compaction_hash(revision) {
            return Ok(Ok(hash));
        }

        if revision > 0 && revision < self.compacted {
            sometimes!("a hash is requested for a compacted revision");
            return Err(Error::Compacted);
        }
        if revision > self.current {
            return Err(Error::Future);
        }

        let main = if revision == 0 { self.current } else { revision };
        // Unlike a compaction, HashKV leaves tombstones out of the records that count as kept.
        Ok(Err(HashScan::new(main, self.compacted, TombstonePolicy::Omitted)))
    }

    pub(crate) fn view<F>(&self, fetch: F) -> View<'_, F> {
        let Store { index, leases, count_deltas, current, compacted, .. } = self;
        View { index, leases, count_deltas, current: *current, compacted: *compacted, fetch }
    }
}

/// Lists a key's mod revision, create revision and version: first as of the compacted revision,
/// then after each later change. A delete has zeros for the last two.
fn describe_changes(history: &KeyHistory, compacted: i64) -> Vec<(i64, i64, i64)> {
    let describe = |meta: KeyMeta| (meta.modified.main, meta.created, meta.version);

    let mut mains: Vec<i64> = history.revisions().map(|(revision, _)| revision.main).collect();
    mains.retain(|main| *main > compacted);
    mains.dedup();

    let mut changes = Vec::new();
    if let Some(meta) = history.at(compacted) {
        changes.push(describe(meta));
    }
    for main in mains {
        changes.push(history.at(main).map_or((main, 0, 0), describe));
    }
    changes
}

/// A write transaction in progress: one main revision, with a sub revision per change.
#[derive(Debug)]
pub struct WriteTxn<'a> {
    store: &'a mut Store,
    changes: Vec<Change>,
}

impl WriteTxn<'_> {
    /// The revision of this transaction's changes.
    pub fn next_main(&self) -> i64 {
        self.store.current + 1
    }

    /// The revision for response headers. It is the transaction's own once the transaction has
    /// changed something, and the store's until then.
    pub fn revision(&self) -> i64 {
        if self.changes.is_empty() { self.store.current } else { self.next_main() }
    }

    /// The store, whose index already includes this transaction's changes.
    pub fn store(&self) -> &Store {
        self.store
    }

    /// Puts a key and returns its new metadata.
    pub fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> KeyMeta {
        let revision = self.next_revision();
        let meta = self.store.index.put(&key, revision);
        self.store.leases.insert(revision, lease);

        let is_create = meta.version == 1;
        if is_create {
            self.store.count_deltas.record(revision.main, &key, is_create);
        }

        let record = KeyValue {
            key: key.clone(),
            create_revision: meta.created,
            mod_revision: revision.main,
            version: meta.version,
            value,
            lease,
        };
        self.changes.push(Change {
            revision,
            tombstone: false,
            key,
            record: record.encode(),
            lease,
            is_create,
        });

        meta
    }

    /// Deletes the live keys of a range, in key order. Returns their number.
    pub fn delete_range(&mut self, range: &KeyRange) -> usize {
        let mut tombstones = Tombstones::default();
        match range {
            KeyRange::Key(key) => {
                if self.store.index.live(key).is_some() {
                    tombstones.add(key);
                }
            }
            // `i64::MAX` selects the newest state, which includes this transaction's changes.
            _ => self.store.index.visit(range, i64::MAX, |key, _| {
                tombstones.add(key);
                ControlFlow::Continue(())
            }),
        }

        self.delete(tombstones)
    }

    /// Deletes these keys in the given order. That is fastest if they ascend.
    ///
    /// # Panics
    /// A key is not live.
    pub fn delete_keys(&mut self, keys: &[Bytes]) {
        let mut tombstones = Tombstones::default();
        for key in keys {
            tombstones.add(key);
        }

        self.delete(tombstones);
    }

    /// Reads the state that the transaction has made so far.
    pub fn range<V: Values>(
        &self,
        values: &V,
        request: &RangeRequest,
    ) -> Result<RangeResult, Error<V::Error>> {
        self.check_revision(request)?;

        let fetch = |revisions: &[Revision], out: &mut Vec<Bytes>| {
            if self.changes.is_empty() {
                return values.read_all(revisions, out);
            }
            for revision in revisions {
                out.push(self.fetch(values, *revision)?);
            }
            Ok(())
        };
        self.view(fetch).range(request)
    }

    /// Starts an incremental read of the state that the transaction has made so far. Its later
    /// changes stay invisible to the scan.
    pub fn range_scan<E>(&self, request: &RangeRequest) -> Result<RangeScan, Error<E>> {
        self.check_revision(request)?;

        // Starting a scan reads no value, so the view needs no way to fetch one.
        let view = self.view(|_: &[Revision], _: &mut Vec<Bytes>| Ok(()));
        let mut scan = RangeScan::new(&view, request)?;

        if let Some(last) = self.changes.last() {
            sometimes!("a deferred range follows a write of its transaction");
            scan.hide_changes_after(last.revision);
        }
        Ok(scan)
    }

    /// Rejects a request that names this transaction's revision, which does not exist yet.
    fn check_revision<E>(&self, request: &RangeRequest) -> Result<(), Error<E>> {
        if request.revision == self.next_main() { Err(Error::Future) } else { Ok(()) }
    }

    fn view<F>(&self, fetch: F) -> View<'_, F> {
        View { current: self.revision(), ..self.store.view(fetch) }
    }

    /// The live `KeyValue` of `key` in the state so far.
    pub fn live<V: Values>(&self, values: &V, key: &[u8]) -> Result<Option<Bytes>, V::Error> {
        let Some(meta) = self.store.index.live(key) else {
            return Ok(None);
        };
        self.fetch(values, meta.modified).map(Some)
    }

    /// Ends the transaction, and returns its changes in order. Without changes, the revision stays
    /// as it was.
    pub fn finish(self) -> Vec<Change> {
        if let Some(last) = self.changes.last() {
            self.store.current += 1;
            let end = Revision::new(self.store.current, self.changes.len() as i64 - 1);
            assert_eq!(last.revision, end, "the last change of a transaction");
        }
        self.changes
    }

    /// Reads a record. This transaction's own records are not in `values` yet.
    fn fetch<V: Values>(&self, values: &V, revision: Revision) -> Result<Bytes, V::Error> {
        if revision.main == self.next_main() {
            sometimes!("a transaction reads a record that it has written");
            return Ok(self.changes[revision.sub as usize].record.clone());
        }
        values.read(revision)
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.next_main(), self.changes.len() as i64)
    }

    /// Adds the tombstones to the changes, and deletes their keys, which must be live. Returns
    /// their number.
    fn delete(&mut self, tombstones: Tombstones) -> usize {
        let first = self.changes.len();
        let mut records = Bytes::from(tombstones.records);

        self.changes.reserve(tombstones.lengths.len());
        for (record_len, key_len) in tombstones.lengths {
            let record = records.split_to(record_len);
            self.changes.push(Change {
                revision: self.next_revision(),
                tombstone: true,
                key: record.slice(record_len - key_len..),
                record,
                lease: 0,
                is_create: false,
            });
        }

        let main = self.next_main();
        let deletions = &self.changes[first..];
        let keys = deletions.iter().map(|change| &change.key[..]);
        self.store.index.delete_all(deletions.iter().map(|change| (&*change.key, change.revision)));
        self.store.count_deltas.record_deletions(main, keys);

        deletions.len()
    }
}

/// The records of a deletion, encoded into one buffer. Each record ends with its key, so the key
/// can be a slice of the same buffer.
#[derive(Default)]
struct Tombstones {
    records: Vec<u8>,
    /// The length of each record, and that of its key.
    lengths: Vec<(usize, usize)>,
}

impl Tombstones {
    fn add(&mut self, key: &[u8]) {
        let start = self.records.len();
        encode_tombstone(key, &mut self.records);

        self.lengths.push((self.records.len() - start, key.len()));
    }
}

#[cfg(test)]
mod compaction_tests;
#[cfg(test)]
mod lease_tests;
