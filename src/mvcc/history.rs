//! The revisions of one key, in generations.
//!
//! A generation is one lifetime of the key: it starts with a put and ends with a tombstone. In this
//! example, `*` marks the revision kept at or below the compacted one:
//!
//! ```text
//!   put 2, put 4, delete 6, put 8, put 9.1, delete 11     [2 4 6t] [8 9.1 11t] []
//!   compact 5                                             [4* 6t] [8 9.1 11t] []
//!   compact 6                                             [6t*] [8 9.1 11t] []
//!   compact 7                                             [8 9.1 11t] []
//!   compact 9                                             [9.1* 11t] []
//!   compact 11                                            [11t*] []
//!   compact 12                                            nothing left: the key leaves the index
//! ```

use std::sync::Arc;

use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::Revision;

/// A key's metadata at some revision. It suffices for counts, filters, and sorting by anything but
/// the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyMeta {
    /// The revision of the last put.
    pub modified: Revision,
    /// Main revision of the put that created the key.
    pub created: i64,
    /// The number of puts since the key was created, starting at 1.
    pub version: i64,
}

/// Whether a tombstone at exactly the compacted revision counts as kept. Compaction keeps it, but
/// HashKV omits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TombstonePolicy {
    /// The tombstone counts as kept.
    Kept,
    /// The tombstone is left out: it does not count as kept.
    Omitted,
}

/// All retained revisions of a key. The newest is stored inline, so a read at the current revision
/// never follows a pointer, however long the history is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHistory {
    /// The live version. If the key is deleted, the tombstone, with version 0.
    newest: KeyMeta,
    /// Older revisions, which most keys do not have. They are reference-counted, so copying a block
    /// during a large read does not copy them.
    older: Option<Arc<OlderRevisions>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OlderRevisions {
    /// Finished generations, oldest first.
    finished: Vec<Generation>,
    /// Revisions of the current generation, ascending, without the newest.
    current: Vec<Revision>,
}

/// One lifetime of a key, from its creation to its deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    pub(crate) created: i64,
    /// Version after the last revision; a tombstone counts as one.
    pub(crate) version: i64,
    /// Revisions, ascending. The last one of a finished generation is the tombstone.
    pub(crate) revisions: Vec<Revision>,
}

/// A view of a key's history as of some revision.
pub(crate) struct Generations<'a> {
    /// Finished generations, oldest first.
    pub(crate) finished: &'a [Generation],
    /// Revisions of the current generation, ascending, without the newest.
    pub(crate) older: &'a [Revision],
    /// Version at that revision. `None`: the key was deleted.
    pub(crate) now: Option<KeyMeta>,
}

impl Generation {
    /// The newest version of this generation up to the change `last`. It may be the tombstone.
    fn as_of(&self, last: Revision) -> Option<KeyMeta> {
        let after = self.revisions.partition_point(|revision| *revision <= last);
        let modified = *self.revisions[..after].last()?;

        let newer = (self.revisions.len() - after) as i64;
        Some(KeyMeta { modified, created: self.created, version: self.version - newer })
    }

    fn tombstone(&self) -> Revision {
        *self.revisions.last().expect("a finished generation ends with its tombstone")
    }
}

/// Removes the first `count` revisions and passes each to `dead`.
fn drop_first(revisions: &mut Vec<Revision>, count: usize, dead: &mut dyn FnMut(Revision)) {
    if count > 0 {
        for revision in revisions.drain(..count) {
            dead(revision);
        }
        revisions.shrink_to_fit();
    }
}

impl KeyHistory {
    /// Creates a history that starts with this put. The create revision and version come from the
    /// record, because older revisions may have been compacted before the log is replayed.
    pub fn new(modified: Revision, created: i64, version: i64) -> KeyHistory {
        // The version is at least 1, because 0 would mark the key as deleted.
        let version = version.max(1);
        KeyHistory { newest: KeyMeta { modified, created, version }, older: None }
    }

    /// Creates a history that starts with a tombstone, because the rest of its generation was
    /// compacted.
    pub fn from_tombstone(revision: Revision) -> KeyHistory {
        let generation =
            Generation { created: revision.main, version: 1, revisions: vec![revision] };
        KeyHistory {
            newest: tombstone(revision),
            older: Some(Arc::new(OlderRevisions {
                finished: vec![generation],
                current: Vec::new(),
            })),
        }
    }

    /// Assembles a history from the finished generations and the current one, which is empty if the
    /// key is deleted. Returns `None` if the generations are inconsistent.
    pub(crate) fn from_generations(
        finished: Vec<Generation>,
        mut current: Generation,
    ) -> Option<KeyHistory> {
        debug_assert!(
            finished
                .iter()
                .chain([&current])
                .all(|generation| generation.revisions.is_sorted_by(|a, b| a < b)),
            "revisions do not ascend in {finished:?} or {current:?}"
        );
        if current.version < current.revisions.len() as i64 {
            return None;
        }

        let newest = match current.revisions.pop() {
            Some(modified) => {
                KeyMeta { modified, created: current.created, version: current.version }
            }
            None => tombstone(*finished.last()?.revisions.last()?),
        };

        let current = current.revisions;
        let has_older = !finished.is_empty() || !current.is_empty();
        Some(KeyHistory {
            newest,
            older: has_older.then(|| Arc::new(OlderRevisions { finished, current })),
        })
    }

    /// The finished generations, oldest first.
    fn finished(&self) -> &[Generation] {
        self.older.as_ref().map_or(&[], |older| &older.finished)
    }

    /// Revisions of the current generation, ascending.
    fn current(&self) -> impl ExactSizeIterator<Item = Revision> + '_ {
        let older: &[Revision] = self.older.as_ref().map_or(&[], |older| &older.current);
        let count = older.len() + usize::from(self.is_live());
        (0..count).map(|i| older.get(i).copied().unwrap_or(self.newest.modified))
    }

    /// Whether there are older revisions that a compaction could remove.
    pub(crate) fn has_older_revisions(&self) -> bool {
        self.older.is_some()
    }

    /// Whether the key exists at the newest revision.
    pub fn is_live(&self) -> bool {
        self.newest.version > 0
    }

    /// Newest revision, tombstones included.
    pub fn last(&self) -> Revision {
        self.newest.modified
    }

    /// The live version now.
    pub fn live(&self) -> Option<KeyMeta> {
        self.is_live().then_some(self.newest)
    }

    /// The live version as of main revision `main`.
    pub fn at(&self, main: i64) -> Option<KeyMeta> {
        self.as_of(Revision::last_of(main))
    }

    /// The live version after the change `last`, which may be in the middle of a transaction.
    pub(crate) fn as_of(&self, last: Revision) -> Option<KeyMeta> {
        if self.newest.modified <= last {
            return self.live();
        }

        let older = self.older.as_ref()?;
        if older.current.first().is_some_and(|first| *first <= last) {
            return self.current_as_of(last);
        }

        // Only the first generation that ends after `last` can have a version that is live then.
        let next = older.finished.partition_point(|generation| generation.tombstone() <= last);
        older.finished.get(next)?.as_of(last)
    }

    /// The version in the current generation after the change `last`.
    fn current_as_of(&self, last: Revision) -> Option<KeyMeta> {
        if self.newest.modified <= last {
            return self.live();
        }

        let current = &self.older.as_ref()?.current;
        let after = current.partition_point(|revision| *revision <= last);
        let modified = *current[..after].last()?;

        // The newest revision is not in `current`, but counts as newer too.
        let newer = (current.len() - after) as i64 + 1;
        let KeyMeta { created, version, .. } = self.newest;
        Some(KeyMeta { modified, created, version: version - newer })
    }

    /// The history as of main revision `main`, if nothing was compacted since. `None`: the key did
    /// not exist yet.
    pub(crate) fn generations_at(&self, main: i64) -> Option<Generations<'_>> {
        let (finished, current): (&[Generation], &[Revision]) =
            self.older.as_ref().map_or((&[], &[]), |older| (&older.finished, &older.current));
        if self.newest.modified.main <= main {
            return Some(Generations { finished, older: current, now: self.live() });
        }

        // Find the generation that was current at `main`, and the key's version then.
        sometimes!("a key changes while its index image is written");
        let next = finished.partition_point(|generation| generation.tombstone().main <= main);
        let (revisions, now) = match finished.get(next) {
            Some(generation) => {
                (&generation.revisions[..], generation.as_of(Revision::last_of(main)))
            }
            None => (current, self.current_as_of(Revision::last_of(main))),
        };

        let count = revisions.partition_point(|revision| revision.main <= main);
        let older = &revisions[..count.saturating_sub(1)];
        debug_assert_eq!(
            now.map(|meta| meta.modified),
            revisions[..count].last().copied(),
            "the version at {main} does not follow its older revisions"
        );

        let finished = &finished[..next];
        (now.is_some() || !finished.is_empty()).then_some(Generations { finished, older, now })
    }

    /// Records a put, and returns the key's new metadata. Panics unless `revision` is newer than
    /// all others.
    pub fn put(&mut self, revision: Revision) -> KeyMeta {
        assert!(revision > self.last(), "put {revision} after {}", self.last());

        if self.is_live() {
            let older = Arc::make_mut(self.older.get_or_insert_default());
            older.current.push(self.newest.modified);
        } else {
            debug_assert_eq!(
                self.current().len(),
                0,
                "a deleted key has a current generation: {self:?}"
            );
            self.newest.created = revision.main;
        }

        self.newest.modified = revision;
        self.newest.version += 1;
        self.newest
    }

    /// Adds a put from its log record. The create revision and version come from the record,
    /// because compaction may have dropped earlier puts of this generation.
    pub fn restore(&mut self, meta: KeyMeta) {
        self.put(meta.modified);
        // The version is at least 1, because 0 would mark the key as deleted.
        self.newest = KeyMeta { version: meta.version.max(1), ..meta };
    }

    /// Adds a tombstone from its log record. The key may be deleted already:
    ///
    /// 1. One transaction deletes the key, puts it, and deletes it again.
    /// 2. A compaction at that revision keeps both tombstones, but not the put between them.
    /// 3. After a restart, the log has two tombstones in a row.
    pub fn restore_tombstone(&mut self, revision: Revision) {
        if self.is_live() {
            self.delete(revision);
            return;
        }

        sometimes!("a tombstone is restored without the put before it");
        let generation =
            Generation { created: revision.main, version: 1, revisions: vec![revision] };
        Arc::make_mut(self.older.get_or_insert_default()).finished.push(generation);
        self.newest = tombstone(revision);
    }

    /// Ends the current generation with a tombstone. The key must be live.
    pub fn delete(&mut self, revision: Revision) {
        assert!(self.is_live() && revision > self.last(), "delete {revision} of {self:?}");

        let KeyMeta { modified, created, version } = self.newest;
        let older = Arc::make_mut(self.older.get_or_insert_default());

        let mut revisions = std::mem::take(&mut older.current);
        // Reserve no spare capacity: a finished generation never grows, and most keys have only
        // one.
        revisions.reserve_exact(2);
        revisions.extend([modified, revision]);
        if older.finished.is_empty() {
            older.finished.reserve_exact(1);
        }
        older.finished.push(Generation { created, version: version + 1, revisions });

        self.newest = tombstone(revision);
    }

    /// Removes the revisions that no read at or above `main` can see, and passes each to `dead`.
    /// Returns true if nothing is left of the key.
    pub fn compact(&mut self, main: i64, dead: &mut dyn FnMut(Revision)) -> bool {
        let Some(older) = &mut self.older else {
            return false;
        };
        let older = Arc::make_mut(older);

        // Remove the generations that ended before `main`.
        let gone = older.finished.partition_point(|generation| generation.tombstone().main < main);
        sometimes!(
            "a compaction is at the revision of a tombstone",
            older.finished.get(gone).is_some_and(|generation| generation.tombstone().main == main)
        );
        for generation in older.finished.drain(..gone) {
            for revision in generation.revisions {
                dead(revision);
            }
        }

        // In the other generations, keep only the newest revision up to `main`. Usually only the
        // first generation has such revisions. Later ones do only if a single transaction deleted
        // the key and put it again.
        for generation in &mut older.finished {
            let after = generation.revisions.partition_point(|revision| revision.main <= main);
            if after == 0 {
                break;
            }
            drop_first(&mut generation.revisions, after - 1, dead);
            debug_assert!(
                !generation.revisions.is_empty(),
                "compaction {main} leaves an empty generation"
            );
        }

        // Do the same in the current generation, whose newest revision is not in `older`.
        let after = older.current.partition_point(|revision| revision.main <= main);
        let is_newest_seen = self.newest.modified.main <= main;
        let dead_count = if is_newest_seen { after } else { after.saturating_sub(1) };
        drop_first(&mut older.current, dead_count, dead);

        if !older.finished.is_empty() || !older.current.is_empty() {
            return false;
        }
        self.older = None;
        !self.is_live()
    }

    /// The revision at or below `main` that a compaction at `main` would keep. HashKV passes `Left`
    /// (for "left out"), which omits a tombstone that ends a generation.
    pub fn kept(&self, main: i64, tombstones: TombstonePolicy) -> Option<Revision> {
        match self.finished().iter().find(|generation| generation.tombstone().main >= main) {
            Some(generation) => {
                let kept = generation.as_of(Revision::last_of(main))?.modified;
                let is_end = kept == generation.tombstone();
                (!is_end || tombstones == TombstonePolicy::Kept).then_some(kept)
            }
            None => Some(self.current_as_of(Revision::last_of(main))?.modified),
        }
    }

    /// Whether this revision of the key is kept.
    pub(crate) fn contains(&self, revision: Revision) -> bool {
        if revision >= self.last() {
            return revision == self.last();
        }
        let Some(older) = &self.older else { return false };

        let next = older.finished.partition_point(|generation| generation.tombstone() < revision);
        let revisions = older.finished.get(next).map_or(&older.current, |found| &found.revisions);
        revisions.binary_search(&revision).is_ok()
    }

    /// The history that the kept revisions alone would restore. `None` if none is kept.
    pub(crate) fn retain(self, is_kept: &mut dyn FnMut(Revision) -> bool) -> Option<KeyHistory> {
        let revisions = self.revisions().map(|(revision, _)| revision);
        let dropped: Vec<Revision> = revisions.filter(|revision| !is_kept(*revision)).collect();
        if dropped.is_empty() {
            return Some(self);
        }

        sometimes!("an index image has revisions that have died since");
        let mut kept: Option<KeyHistory> = None;
        for (revision, is_tombstone) in self.revisions() {
            if dropped.binary_search(&revision).is_ok() {
                continue;
            }

            let put = self.as_of(revision).filter(|_| !is_tombstone);
            match (&mut kept, put) {
                (Some(history), Some(meta)) => history.restore(meta),
                (Some(history), None) => history.restore_tombstone(revision),
                (None, Some(meta)) => {
                    kept = Some(KeyHistory::new(revision, meta.created, meta.version));
                }
                (None, None) => kept = Some(KeyHistory::from_tombstone(revision)),
            }
        }
        kept
    }

    /// Every kept revision with whether it is a tombstone, ascending.
    pub fn revisions(&self) -> impl Iterator<Item = (Revision, bool)> + '_ {
        let finished = self.finished().iter().flat_map(|generation| {
            let tombstone = generation.tombstone();
            generation.revisions.iter().map(move |&revision| (revision, revision == tombstone))
        });
        let current = self.current().map(|revision| (revision, false));
        finished.chain(current)
    }
}

/// The value of `KeyHistory::newest` for a key that was deleted at `revision`. Version 0 marks the
/// key as deleted.
fn tombstone(revision: Revision) -> KeyMeta {
    KeyMeta { modified: revision, created: 0, version: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rev(main: i64, sub: i64) -> Revision {
        Revision::new(main, sub)
    }

    fn example() -> KeyHistory {
        let mut key = KeyHistory::new(rev(2, 0), 2, 1);
        key.put(rev(4, 0));
        key.delete(rev(6, 0));
        key.put(rev(8, 0));
        key.put(rev(9, 1));
        key.delete(rev(11, 0));
        key
    }

    #[test]
    fn reads_at_every_revision() {
        let key = example();
        let at = |main| key.at(main).map(|meta| (meta.modified.main, meta.created, meta.version));
        let want = [
            (1, None),
            (2, Some((2, 2, 1))),
            (3, Some((2, 2, 1))),
            (4, Some((4, 2, 2))),
            (5, Some((4, 2, 2))),
            (6, None),
            (7, None),
            (8, Some((8, 8, 1))),
            (9, Some((9, 8, 2))),
            (10, Some((9, 8, 2))),
            (11, None),
        ];

        for (main, want) in want {
            assert_eq!(at(main), want, "at {main}");
        }
        assert!(!key.is_live());
    }

    #[test]
    fn compaction_matches_module_example() {
        let cases: [(i64, &[i64], &[i64]); 6] = [
            (5, &[4, 6, 8, 9, 11], &[2]),
            (6, &[6, 8, 9, 11], &[2, 4]),
            (7, &[8, 9, 11], &[2, 4, 6]),
            (9, &[9, 11], &[2, 4, 6, 8]),
            (11, &[11], &[2, 4, 6, 8, 9]),
            (12, &[], &[2, 4, 6, 8, 9, 11]),
        ];

        for (main, kept, died) in cases {
            let mut key = example();
            let mut dead = Vec::new();
            let empty = key.compact(main, &mut |revision| dead.push(revision.main));

            assert_eq!(dead, died, "compact {main}");
            assert_eq!(empty, kept.is_empty());
            if !empty {
                let left: Vec<i64> = key.revisions().map(|(revision, _)| revision.main).collect();
                assert_eq!(left, kept, "compact {main}");
            }
        }
    }

    #[test]
    fn compaction_handles_delete_and_puts_in_one_revision() {
        let mut key = KeyHistory::new(rev(2, 0), 2, 1);
        key.delete(rev(3, 0));
        key.put(rev(3, 1));
        key.put(rev(3, 2));
        key.put(rev(4, 0));

        let mut dead = Vec::new();
        assert!(!key.compact(3, &mut |revision| dead.push(revision)));
        assert_eq!(dead, [rev(2, 0), rev(3, 1)]);
    }

    #[test]
    fn hash_omits_final_tombstone() {
        let key = example();
        assert_eq!(key.kept(5, TombstonePolicy::Omitted), Some(rev(4, 0)));
        assert_eq!(key.kept(6, TombstonePolicy::Omitted), None);
        assert_eq!(key.kept(6, TombstonePolicy::Kept), Some(rev(6, 0)));
        assert_eq!(key.kept(9, TombstonePolicy::Omitted), Some(rev(9, 1)));
        assert_eq!(key.kept(12, TombstonePolicy::Omitted), None);
    }
}
