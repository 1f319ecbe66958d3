//! The key index: all keys in order, each with its history. Lookups and counts take logarithmic
//! time.
//!
//! The index has three levels: groups, blocks and keys. Groups and blocks track their number of
//! live keys, so counting a range touches only its two ends. They also track whether a key has
//! older revisions, so a compaction skips the others. Both are reference-counted and
//! copy-on-write, so a clone of the index is a cheap, consistent snapshot.

use std::ops::ControlFlow;

use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use crate::block::{Block, KEYS_MAX};
use crate::branch::{Branch, Summary as _};
use crate::history::{KeyHistory, KeyMeta};
use crate::{KeyRange, Revision};

/// Blocks per group. A million keys need about 16,000 blocks, and this is the square root of that.
const BLOCKS_MAX: Knob<usize> = Knob::new(128, 2..=6);

/// A block with fewer keys than this is merged with its neighbour if both fit into one.
fn merge_threshold() -> usize {
    KEYS_MAX.get().div_ceil(4).max(2)
}

/// An ordered map from keys to their histories. Clones are cheap, copy-on-write snapshots.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KeyIndex {
    groups: Branch<Branch<Block>>,
    live_count: usize,
    key_count: usize,
    /// No key was deleted after this revision. So a read from there on sees only keys that are live
    /// now.
    deletions_end: Revision,
}

/// A key's position in the index, or its insertion point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    group: usize,
    block: usize,
    slot: usize,
}

impl KeyIndex {
    /// Creates an empty index.
    pub fn new() -> KeyIndex {
        KeyIndex::default()
    }

    /// Number of keys that are live now.
    pub fn live_count(&self) -> usize {
        self.live_count
    }

    /// Number of keys with any kept revision.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// The history of `key`, if any of its revisions is retained.
    pub fn history(&self, key: &[u8]) -> Option<&KeyHistory> {
        let (position, found) = self.locate(key)?;
        found.then(|| self.block(position).slot(position.slot))
    }

    /// The live version of `key` now.
    pub fn live(&self, key: &[u8]) -> Option<KeyMeta> {
        self.history(key)?.live()
    }

    /// The version of `key` at main revision `main`.
    pub fn at(&self, key: &[u8], main: i64) -> Option<KeyMeta> {
        self.history(key)?.at(main)
    }

    /// Records a put at `revision`, which must be newer than the key's other revisions. Returns the
    /// key's new metadata.
    pub fn put(&mut self, key: &[u8], revision: Revision) -> KeyMeta {
        // This is the result for a new key.
        let mut meta = KeyMeta { modified: revision, created: revision.main, version: 1 };
        self.upsert(
            key,
            |history| meta = history.put(revision),
            || KeyHistory::new(revision, revision.main, 1),
        );
        meta
    }

    /// Deletes a key, which must be live.
    pub fn delete(&mut self, key: &[u8], revision: Revision) {
        self.delete_all([(key, revision)]);
    }

    /// Deletes keys, which must be live. Consecutive keys of one block share the search for that
    /// block, and the update of the counts.
    pub(crate) fn delete_all<'k>(
        &mut self,
        deletions: impl IntoIterator<Item = (&'k [u8], Revision)>,
    ) {
        let mut deletions = deletions.into_iter().peekable();

        while let Some(&(first, revision)) = deletions.peek() {
            let Some((position, true)) = self.locate(first) else {
                panic!("delete {revision} of a key that is not in the index");
            };
            let group = self.groups.get_mut(position.group);
            let block = group.get_mut(position.block);

            let mut hint = position.slot;
            while let Some(&(key, revision)) = deletions.peek()
                && let Ok(slot) = block.find_with_hint(key, hint)
            {
                block.update(slot, |history| history.delete(revision));
                self.live_count -= 1;
                self.deletions_end = self.deletions_end.max(revision);

                hint = slot + 1;
                deletions.next();
            }

            group.recount(position.block);
            self.groups.recount(position.group);
            self.assert_counts();
        }
    }

    /// Adds one record of the log, while the index is being rebuilt in revision order.
    pub fn restore(
        &mut self,
        key: &[u8],
        revision: Revision,
        tombstone: bool,
        created: i64,
        version: i64,
    ) {
        self.deletions_end = self.deletions_end.max(revision);
        self.upsert(
            key,
            |history| {
                if !tombstone {
                    history.restore(KeyMeta { modified: revision, created, version });
                } else {
                    history.restore_tombstone(revision);
                }
            },
            || {
                if tombstone {
                    KeyHistory::from_tombstone(revision)
                } else {
                    KeyHistory::new(revision, created, version)
                }
            },
        );
    }

    /// Adds a key that is greater than all others.
    pub(crate) fn push(&mut self, key: &[u8], history: KeyHistory) {
        self.deletions_end = self.deletions_end.max(history.last());

        let Some(blocks) = self.groups.iter().next_back() else {
            self.upsert(key, |_| unreachable!("the index is empty"), || history);
            return;
        };

        let group = self.groups.len() - 1;
        let block = blocks.len() - 1;
        let slot = blocks.iter().next_back().map_or(0, Block::len);

        self.key_count += 1;
        self.insert(Position { group, block, slot }, key, history);
    }

    /// Visits the keys of `range` that exist at `main`, in order.
    pub fn visit(
        &self,
        range: &KeyRange,
        main: i64,
        mut each: impl FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        let mut key = Vec::new();
        self.walk(range, Revision::last_of(main), |block, slot| match block.slot(slot).at(main) {
            Some(meta) => {
                block.key_into(slot, &mut key);
                each(&key, meta)
            }
            None => ControlFlow::Continue(()),
        });
    }

    /// Like [`KeyIndex::visit`], but examines at most `keys_max` keys. `each` receives
    /// the key bytes only if `needs_key`. Returns the key to resume from, or `None` if the range is
    /// exhausted or `each` stopped. Keys are seen as they were after the change `last`.
    pub(crate) fn visit_bounded(
        &self,
        range: &KeyRange,
        last: Revision,
        keys_max: usize,
        needs_key: bool,
        mut each: impl FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> Option<Vec<u8>> {
        let mut key = Vec::new();
        let mut seen = 0;
        let mut next = None;

        self.walk(range, last, |block, slot| {
            if seen == keys_max {
                let mut next_key = Vec::new();
                block.key_into(slot, &mut next_key);
                next = Some(next_key);
                return ControlFlow::Break(());
            }
            seen += 1;

            let Some(meta) = block.slot(slot).as_of(last) else { return ControlFlow::Continue(()) };
            if needs_key {
                block.key_into(slot, &mut key);
            }
            each(&key, meta)
        });

        next
    }

    /// Like [`KeyIndex::visit`], for callers that do not need the key bytes.
    pub fn visit_versions(
        &self,
        range: &KeyRange,
        main: i64,
        mut each: impl FnMut(KeyMeta) -> ControlFlow<()>,
    ) {
        self.walk(range, Revision::last_of(main), |block, slot| match block.slot(slot).at(main) {
            Some(meta) => each(meta),
            None => ControlFlow::Continue(()),
        });
    }

    /// The keys of `range`, live or not, with their histories, in order.
    pub fn visit_histories(
        &self,
        range: &KeyRange,
        mut each: impl FnMut(&[u8], &KeyHistory) -> ControlFlow<()>,
    ) {
        let mut key = Vec::new();
        self.walk(range, Revision::default(), |block, slot| {
            block.key_into(slot, &mut key);
            each(&key, block.slot(slot))
        });
    }

    /// Number of live keys of `range` now.
    pub fn count_live(&self, range: &KeyRange) -> usize {
        let Some((start, end)) = self.bounds(range) else {
            return 0;
        };
        self.live_before(end) - self.live_before(start)
    }

    /// Number of keys of `range` at `main`. Walks through all of them.
    pub fn count_at(&self, range: &KeyRange, main: i64) -> usize {
        let mut count = 0;
        self.visit_versions(range, main, |_| {
            count += 1;
            ControlFlow::Continue(())
        });
        count
    }

    /// Compacts blocks starting at `from` (`None`: the first key), until the keys examined and the
    /// revisions removed add up to `records_max`. Returns the key to resume from, or `None` when
    /// done. Each removed revision is passed to `dead`.
    pub fn compact(
        &mut self,
        main: i64,
        from: Option<&[u8]>,
        records_max: usize,
        dead: &mut dyn FnMut(Revision),
    ) -> Option<Vec<u8>> {
        let mut position = match from {
            Some(key) => self.locate(key)?.0,
            None if self.groups.is_empty() => return None,
            None => Position { group: 0, block: 0, slot: 0 },
        };

        let mut seen = 0;
        while seen < records_max {
            let found = self.next_with_history(position)?;
            let key_count = self.block(found).len();
            seen += key_count - found.slot;
            seen += self.compact_block(main, found, dead);

            position = Position { slot: self.block(found).len(), ..found };
            // A block that has lost keys may be empty, or small enough to merge.
            if position.slot < key_count {
                position = self.rebalance(position);
                self.assert_counts();
            }
        }

        let next = self.next_with_history(position)?;
        let mut key = Vec::new();
        self.block(next).key_into(next.slot, &mut key);
        debug_assert!(from <= Some(&key[..]), "a compaction goes from {from:?} back to {key:?}");
        Some(key)
    }

    /// Compacts the keys of one block from `position` on. Returns the number of removed revisions.
    fn compact_block(
        &mut self,
        main: i64,
        position: Position,
        dead: &mut dyn FnMut(Revision),
    ) -> usize {
        let mut dead_count = 0;
        let mut count_dead = |revision: Revision| {
            dead_count += 1;
            dead(revision);
        };

        let group = self.groups.get_mut(position.group);
        let block = group.get_mut(position.block);
        let live_count = block.live_count();
        let mut slot = position.slot;
        while slot < block.len() {
            let is_empty = block.update(slot, |history| history.compact(main, &mut count_dead));
            if is_empty {
                block.remove(slot);
                self.key_count -= 1;
            } else {
                slot += 1;
            }
        }
        assert_eq!(block.live_count(), live_count, "compaction removed a live key");

        group.recount(position.block);
        self.groups.recount(position.group);
        dead_count
    }

    /// Advances a position to a block in which some key has older revisions. `None` if there is no
    /// such block.
    fn next_with_history(&self, position: Position) -> Option<Position> {
        let mut position = self.normalize(position)?;

        loop {
            match self.groups.get(position.group)?.next_with_history(position.block) {
                Some(block) if block == position.block => return Some(position),
                Some(block) => return Some(Position { block, slot: 0, ..position }),
                None => {
                    let group = self.groups.next_with_history(position.group + 1)?;
                    position = Position { group, block: 0, slot: 0 };
                }
            }
        }
    }

    fn block(&self, position: Position) -> &Block {
        let group = self.groups.get(position.group).expect("a valid index position");
        group.get(position.block).expect("a valid index position")
    }

    /// The position of a key, and whether it is present. `None` only if the index is empty.
    fn locate(&self, key: &[u8]) -> Option<(Position, bool)> {
        let group = self.groups.find(key);
        let blocks = self.groups.get(group)?;
        let block = blocks.find(key);

        let (slot, found) = match blocks.get(block)?.find(key) {
            Ok(slot) => (slot, true),
            Err(slot) => (slot, false),
        };
        Some((Position { group, block, slot }, found))
    }

    /// Advances a position past the end of a block to the start of the next. `None` at the end of
    /// the index.
    fn normalize(&self, mut position: Position) -> Option<Position> {
        loop {
            let group = self.groups.get(position.group)?;
            match group.get(position.block) {
                None => position = Position { group: position.group + 1, block: 0, slot: 0 },
                Some(block) if position.slot < block.len() => return Some(position),
                Some(_) => position = Position { block: position.block + 1, slot: 0, ..position },
            }
        }
    }

    /// Calls `update` on the key's history, or inserts the result of `create` if the key is new.
    fn upsert(
        &mut self,
        key: &[u8],
        update: impl FnOnce(&mut KeyHistory),
        create: impl FnOnce() -> KeyHistory,
    ) {
        let Some((position, found)) = self.locate(key) else {
            // The index is empty.
            let block = Block::new(key, create());
            self.live_count += block.live_count();
            self.key_count += 1;
            self.groups = Branch::new(Branch::new(block));
            return;
        };

        if !found {
            self.key_count += 1;
            self.insert(position, key, create());
            return;
        }

        let group = self.groups.get_mut(position.group);
        let block = group.get_mut(position.block);
        let before = block.live_count();
        let had_history = block.has_history();
        block.update(position.slot, update);

        let after = block.live_count();
        if after != before || block.has_history() != had_history {
            group.recount(position.block);
            self.groups.recount(position.group);
            self.live_count = self.live_count + after - before;
            self.assert_counts();
        }
    }

    /// Inserts a new key at `position`, and splits a full block or group. Updates `live_count`,
    /// whereas the caller must already have raised `key_count`.
    fn insert(&mut self, position: Position, key: &[u8], history: KeyHistory) {
        if history.is_live() {
            self.live_count += 1;
        }

        // Insert the key into its block. A full block gets a new successor.
        let group = self.groups.get_mut(position.group);
        let block = group.get_mut(position.block);
        let next = position.block + 1;
        let is_appended = position.slot == KEYS_MAX.get();
        if block.len() < KEYS_MAX.get() {
            block.insert(position.slot, key, history);
        } else if is_appended {
            // The key goes after a full block, so it starts a new one. A split would leave every
            // block half empty when keys are inserted in ascending order.
            block.shrink_to_fit();

            // The new block takes every later key. Otherwise each of a series of descending keys
            // would go after the full block again, and start a block of its own.
            let mut fence = Vec::new();
            block.key_into(position.slot - 1, &mut fence);
            fence.push(0);
            group.insert(next, &fence, Block::new(key, history));
        } else {
            let mut upper = block.split();
            if position.slot <= block.len() {
                block.insert(position.slot, key, history);
            } else {
                let slot = position.slot - block.len();
                upper.insert(slot, key, history);
            }

            let mut first = Vec::new();
            upper.key_into(0, &mut first);
            group.insert(next, &first, upper);
        }
        group.recount(position.block);

        // Split a full group. As with blocks, ascending inserts leave the lower group full.
        if group.len() > BLOCKS_MAX.get() {
            let is_last = is_appended && next + 1 == group.len();
            let split_at = if is_last { group.len() - 1 } else { group.len() / 2 };
            let (fence, upper) = group.split_off(split_at);
            self.groups.insert(position.group + 1, &fence, upper);
        }
        self.groups.recount(position.group);

        self.assert_counts();
        debug_assert!(
            self.history(key).is_some(),
            "the new key {} is not found",
            key.escape_ascii()
        );
    }

    /// Checks the numbers of keys against each other and against the groups.
    fn assert_counts(&self) {
        let live = self.live_count;
        let keys = self.key_count;
        let groups = self.groups.len();

        assert!(live <= keys, "{live} of {keys} keys are live");
        assert_eq!(keys == 0, groups == 0, "{keys} keys are in {groups} groups");
        debug_assert_eq!(
            live,
            self.groups.live_count(),
            "live keys of the index and of its groups"
        );
    }

    /// Rebalances after keys were removed from a block: drops it if it is empty, or merges it with
    /// the next if both are small. Returns the position after the last slot visited.
    fn rebalance(&mut self, position: Position) -> Position {
        let group = self.groups.get_mut(position.group);
        let len = group.get_mut(position.block).len();

        if len == 0 {
            group.remove(position.block);
            if group.is_empty() {
                self.groups.remove(position.group);
                return Position { group: position.group, block: 0, slot: 0 };
            }
            return Position { slot: 0, ..position };
        }

        let next = position.block + 1;
        let fits = |next: &Block| len < merge_threshold() && next.len() + len <= KEYS_MAX.get();
        if group.get(next).is_some_and(fits) {
            let absorbed = group.remove(next);
            group.get_mut(position.block).append(absorbed);
            group.recount(position.block);
        }

        Position { slot: len, ..position }
    }

    /// The positions of the first key in the range and of the first key after it. `None` if the
    /// index is empty.
    fn bounds(&self, range: &KeyRange) -> Option<(Position, Position)> {
        let (start, found) = self.locate(range.start())?;
        let end = match range {
            KeyRange::Key(_) if found => Position { slot: start.slot + 1, ..start },
            KeyRange::Key(_) => start,
            KeyRange::Between(key, end) if end <= key => start,
            KeyRange::Between(_, end) => self.locate(end)?.0,
            KeyRange::From(_) => Position { group: self.groups.len(), block: 0, slot: 0 },
        };

        debug_assert!(start <= end, "{range:?} goes from {start:?} back to {end:?}");
        Some((start, end))
    }

    /// Number of live keys before a position, which may be the end of the index.
    fn live_before(&self, position: Position) -> usize {
        let in_groups = self.groups.live_before(position.group);
        let Some(group) = self.groups.get(position.group) else {
            return in_groups;
        };

        let in_blocks = group.live_before(position.block);
        let Some(block) = group.get(position.block) else {
            return in_groups + in_blocks;
        };

        let in_slots = (0..position.slot).filter(|slot| block.slot(*slot).is_live()).count();
        in_groups + in_blocks + in_slots
    }

    /// Calls `each` with the block and the slot of the keys in `range`, in order. It may omit keys
    /// that were deleted by the change `last`, such as the consumed part of a queue.
    fn walk(
        &self,
        range: &KeyRange,
        last: Revision,
        mut each: impl FnMut(&Block, usize) -> ControlFlow<()>,
    ) {
        let Some((start, end)) = self.bounds(range) else {
            return;
        };
        let skips_deleted = last >= self.deletions_end;

        for (group_index, group) in self.groups.iter_from(start.group) {
            let first_block = if group_index == start.group { start.block } else { 0 };
            for (block_index, block) in group.iter_from(first_block) {
                let current = (group_index, block_index);
                if current > (end.group, end.block) {
                    return;
                }

                if skips_deleted && !group.has_live_keys(block_index) {
                    continue;
                }

                let first_slot = if current == (start.group, start.block) { start.slot } else { 0 };
                let end_slot =
                    if current == (end.group, end.block) { end.slot } else { block.len() };
                for slot in first_slot..end_slot {
                    if each(block, slot).is_break() {
                        return;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn descending_keys_after_a_full_block_share_blocks() {
        let mut index = KeyIndex::new();
        let ascending = 0..KEYS_MAX.get();
        let descending = (1_000..50_000).rev();

        for (main, number) in (1..).zip(ascending.chain(descending)) {
            index.put(format!("{number:06}").as_bytes(), Revision::new(main, 0));
        }

        let blocks: usize = index.groups.iter().map(Branch::len).sum();
        assert!(blocks <= index.key_count() / (KEYS_MAX.get() / 2) + 1, "{blocks}");
        assert!(index.groups.len() <= blocks / (BLOCKS_MAX.get() / 2) + 1);
    }

    fn check(index: &KeyIndex, model: &BTreeMap<Vec<u8>, KeyHistory>) {
        assert_eq!(index.key_count(), model.len());
        let live = model.values().filter(|history| history.is_live()).count();
        assert_eq!(index.live_count(), live);

        let mut seen = Vec::new();
        index.visit_histories(&KeyRange::all(), |key, history| {
            seen.push((key.to_vec(), history.clone()));
            ControlFlow::Continue(())
        });
        let want: Vec<_> =
            model.iter().map(|(key, history)| (key.clone(), history.clone())).collect();
        assert_eq!(seen, want);

        let mut ends = Vec::new();
        for (i, group) in index.groups.iter().enumerate() {
            assert!(!group.is_empty() && group.len() <= BLOCKS_MAX.get(), "group {i}");
            assert!(group.iter().all(|block| block.len() > 0 && block.len() <= KEYS_MAX.get()));
            group.check(block_ends);
            let all: Vec<_> = group.iter().map(block_ends).collect();
            ends.push((all[0].0.clone(), all[all.len() - 1].1.clone()));
        }

        if !index.groups.is_empty() {
            let mut ends = ends.into_iter();
            let ends = std::cell::RefCell::new(&mut ends);
            index.groups.check(|_| ends.borrow_mut().next().expect("one per group"));
        }
    }

    fn block_ends(block: &Block) -> (Vec<u8>, Vec<u8>) {
        let mut first = Vec::new();
        let mut last = Vec::new();
        block.key_into(0, &mut first);
        block.key_into(block.len() - 1, &mut last);
        (first, last)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn equals_a_btree_map(ops in prop::collection::vec((0u8..12, 0u32..700), 1..1500)) {
            let mut index = KeyIndex::new();
            let mut model: BTreeMap<Vec<u8>, KeyHistory> = BTreeMap::new();
            let mut main = 1;

            for (kind, number) in ops {
                let key = format!("/{}/{number:03}", number % 3).into_bytes();
                match kind {
                    0..=7 => {
                        main += 1;
                        let revision = Revision::new(main, 0);
                        index.put(&key, revision);
                        model.entry(key)
                            .and_modify(|history| { history.put(revision); })
                            .or_insert_with(|| KeyHistory::new(revision, main, 1));
                    }
                    8..=10 => {
                        if model.get(&key).is_some_and(|history| history.is_live()) {
                            main += 1;
                            index.delete(&key, Revision::new(main, 0));
                            model.get_mut(&key).unwrap().delete(Revision::new(main, 0));
                        }
                    }
                    _ => {
                        let at = main - i64::from(number % 5);

                        let mut died = Vec::new();
                        let mut want = Vec::new();
                        let mut from = None;
                        loop {
                            from = index.compact(at, from.as_deref(), 37, &mut |revision| died.push(revision));
                            if from.is_none() { break; }
                        }
                        model.retain(|_, history| !history.compact(at, &mut |revision| want.push(revision)));
                        prop_assert_eq!(died, want);
                    }
                }

                let end = format!("/{}/{:03}", (number + 1) % 3, number / 2).into_bytes();
                let range = KeyRange::Between(b"/0/1".to_vec().into(), end.clone().into());
                let want = model.iter()
                    .filter(|(key, history)| key.as_slice() >= b"/0/1".as_slice() && **key < end && history.is_live()).count();
                prop_assert_eq!(index.count_live(&range), want);
            }

            check(&index, &model);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn deleting_many_keys_at_once_equals_the_model(
            is_deleted in prop::collection::vec(prop::bool::weighted(0.8), 1..700),
        ) {
            let keys: Vec<_> =
                (0..is_deleted.len()).map(|i| format!("/{i:04}").into_bytes()).collect();
            let mut index = KeyIndex::new();
            let mut model = BTreeMap::new();
            for (sub, key) in (0..).zip(&keys) {
                index.put(key, Revision::new(2, sub));
                model.insert(key.clone(), KeyHistory::new(Revision::new(2, sub), 2, 1));
            }

            let deleted = keys.iter().zip(is_deleted).filter(|(_, is_deleted)| *is_deleted);
            let deletions: Vec<_> = (0..)
                .zip(deleted)
                .map(|(sub, (key, _))| (&key[..], Revision::new(3, sub)))
                .collect();
            for (key, revision) in &deletions {
                model.get_mut(*key).unwrap().delete(*revision);
            }

            index.delete_all(deletions);
            check(&index, &model);
        }
    }

    #[test]
    fn deleted_keys_are_skipped_except_by_a_read_that_saw_them() {
        let mut index = KeyIndex::new();
        for number in 0..10_000i64 {
            index.put(&number.to_be_bytes(), Revision::new(2, number));
        }
        for number in 0..9_999i64 {
            index.delete(&number.to_be_bytes(), Revision::new(3, number));
        }

        let first_key = |last, keys_max| {
            let mut first = None;
            index.visit_bounded(&KeyRange::all(), last, keys_max, false, |_, meta| {
                first = Some(meta.modified.sub);
                ControlFlow::Break(())
            });
            first
        };

        assert_eq!(first_key(Revision::last_of(3), KEYS_MAX.get()), Some(9_999));
        assert_eq!(first_key(Revision::new(3, 4_999), usize::MAX), Some(5_000));
        assert_eq!(first_key(Revision::last_of(2), 1), Some(0));
    }

    #[test]
    fn compaction_step_is_bounded_with_long_histories() {
        let mut index = KeyIndex::new();
        for main in 2..40_002i64 {
            index.put(&(main % 400).to_be_bytes(), Revision::new(main, 0));
        }

        let mut next = None;
        let mut steps = 0;
        let mut died = 0;
        loop {
            let before = died;
            next = index.compact(40_002, next.as_deref(), 1000, &mut |_| died += 1);
            // Blocks are compacted whole, so a step may exceed the limit.
            assert!(died - before < 1000 + KEYS_MAX.get() * 100);
            steps += 1;
            if next.is_none() {
                break;
            }
        }

        assert_eq!(died, 40_000 - 400);
        assert!(steps >= 3);
    }

    #[test]
    fn counts_after_sequential_and_scattered_inserts() {
        for stride in [1u64, 7919] {
            let mut index = KeyIndex::new();
            let count = 40_000u64;
            for i in 0..count {
                let key = format!("/registry/pods/{:08}", (i * stride) % count);
                index.put(key.as_bytes(), Revision::new(i.cast_signed() + 2, 0));
            }

            assert_eq!(index.live_count() as u64, count);
            let all = KeyRange::all();
            assert_eq!(index.count_live(&all) as u64, count);
            let tail = KeyRange::From(b"/registry/pods/00039990".to_vec().into());
            assert_eq!(index.count_live(&tail), 10);

            // A clone does not see later changes.
            let view = index.clone();
            index.delete(b"/registry/pods/00000000", Revision::new(100_000, 0));
            assert_eq!(view.live_count() as u64, count);
            assert_eq!(index.live_count() as u64, count - 1);
        }
    }
}
