//! A leaf of the index: a sorted run of adjacent keys, with their common prefix stored once.
//!
//! ```text
//!   prefix    "/registry/pods/"
//!   suffixes  "default/adefault/bkube-system/c"      ends  9, 18, 31
//!   slots     [history of .../a] [history of .../b] [history of .../c]
//! ```
//!
//! A block never holds more than [`KEYS_MAX`] keys, so an insert moves a few kilobytes at most.

use std::cmp::Ordering;

use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use crate::branch::{Summary, insert_bytes};
use crate::history::KeyHistory;

/// Keys per block. Larger blocks save memory (fewer prefixes, fuller vectors) but slow down
/// inserts. For keys of 16 to 60 bytes, 128 measured best among 32 to 512.
pub(crate) const KEYS_MAX: Knob<usize> = Knob::new(128, 4..=12);
/// Slots by which a block grows. If it doubled, the first insert after a split would leave nearly
/// half of its memory unused, and only keys that arrive in ascending order avoid splits.
const GROWTH_SLOTS: usize = 16;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Block {
    prefix: Box<[u8]>,
    suffixes: Vec<u8>,
    /// `suffixes[ends[i - 1]..ends[i]]` is what follows the prefix in key `i`.
    ends: Vec<u32>,
    slots: Vec<KeyHistory>,
    /// Slots whose key is live now.
    live_count: u32,
    /// Slots whose key has older revisions.
    history_count: u32,
}

impl Block {
    /// A block with one key. The whole key is the prefix, so its suffix is empty.
    pub(crate) fn new(key: &[u8], history: KeyHistory) -> Block {
        Block {
            prefix: key.into(),
            suffixes: Vec::new(),
            ends: vec![0],
            live_count: u32::from(history.is_live()),
            history_count: u32::from(history.has_older_revisions()),
            slots: vec![history],
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn slot(&self, i: usize) -> &KeyHistory {
        &self.slots[i]
    }

    /// Changes the history in slot `i`, and updates the counts.
    pub(crate) fn update<T>(&mut self, i: usize, change: impl FnOnce(&mut KeyHistory) -> T) -> T {
        let slot = &mut self.slots[i];
        self.live_count -= u32::from(slot.is_live());
        self.history_count -= u32::from(slot.has_older_revisions());

        let result = change(slot);

        self.live_count += u32::from(slot.is_live());
        self.history_count += u32::from(slot.has_older_revisions());
        result
    }

    /// Writes key `i` into `out` (cleared first).
    pub(crate) fn key_into(&self, i: usize, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.prefix);
        out.extend_from_slice(self.suffix(i));
    }

    /// Binary search for `key`: `Ok` with its index, or `Err` with its insertion point.
    pub(crate) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        // A key without the block's prefix lies before or after all keys of the block.
        let shared = key.len().min(self.prefix.len());
        match key[..shared].cmp(&self.prefix[..shared]) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(self.len()),
            Ordering::Equal if key.len() < self.prefix.len() => return Err(0),
            Ordering::Equal => {}
        }

        let rest = &key[shared..];
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.suffix(middle).cmp(rest) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// Like [`Block::find`], but tries slot `i` first.
    pub(crate) fn find_with_hint(&self, key: &[u8], i: usize) -> Result<usize, usize> {
        let is_hit = i < self.len() && key.strip_prefix(&*self.prefix) == Some(self.suffix(i));

        if is_hit { Ok(i) } else { self.find(key) }
    }

    /// Inserts at the position that [`Block::find`] gave.
    pub(crate) fn insert(&mut self, i: usize, key: &[u8], history: KeyHistory) {
        assert!(self.len() < KEYS_MAX.get(), "a key is added to a block of {}", self.len());
        debug_assert_eq!(self.find(key), Err(i), "position of the new key {}", key.escape_ascii());

        let common = common_prefix(&self.prefix, key);
        if common < self.prefix.len() {
            self.shorten_prefix(common);
        }

        if self.slots.len() == self.slots.capacity() {
            let additional = self.slots.len().min(GROWTH_SLOTS);
            self.slots.reserve_exact(additional);
            self.ends.reserve_exact(additional);
        }

        let suffix = &key[common..];
        let start = self.start(i);
        insert_bytes(&mut self.suffixes, start, suffix);
        self.ends.insert(i, start as u32);
        for end in &mut self.ends[i..] {
            *end += suffix.len() as u32;
        }

        self.live_count += u32::from(history.is_live());
        self.history_count += u32::from(history.has_older_revisions());
        self.slots.insert(i, history);
        self.assert_lengths();
    }

    /// Removes key `i` and its history. The prefix stays, even if the other keys share a longer
    /// one.
    pub(crate) fn remove(&mut self, i: usize) {
        let start = self.start(i);
        let end = self.ends[i] as usize;
        self.suffixes.drain(start..end);
        self.ends.remove(i);
        for other in &mut self.ends[i..] {
            *other -= (end - start) as u32;
        }

        let history = self.slots.remove(i);
        self.live_count -= u32::from(history.is_live());
        self.history_count -= u32::from(history.has_older_revisions());
        self.assert_lengths();
    }

    /// Splits the upper half off into a block of its own.
    pub(crate) fn split(&mut self) -> Block {
        let middle = self.len() / 2;

        // Insert the keys one by one, so that the new block finds its own prefix.
        let mut upper: Option<Block> = None;
        let mut key = Vec::new();
        let slots = self.slots.split_off(middle);
        for (i, slot) in slots.into_iter().enumerate() {
            self.key_into(middle + i, &mut key);
            match &mut upper {
                None => upper = Some(Block::new(&key, slot)),
                Some(block) => block.insert(block.len(), &key, slot),
            }
        }
        let upper = upper.expect("a block that is split has two keys");

        self.suffixes.truncate(self.start(middle));
        self.ends.truncate(middle);
        self.live_count -= upper.live_count;
        self.history_count -= upper.history_count;
        self.shrink_to_fit();

        upper
    }

    /// Appends all of `next`, whose keys are all greater.
    pub(crate) fn append(&mut self, next: Block) {
        let mut key = Vec::new();
        for i in 0..next.len() {
            next.key_into(i, &mut key);
            self.insert(self.len(), &key, next.slots[i].clone());
        }
    }

    /// Extends the common prefix and frees unused capacity. For blocks that will not grow soon.
    pub(crate) fn shrink_to_fit(&mut self) {
        // The keys are sorted, so all of them share what the first and the last share.
        let common = match self.len() {
            0 => return,
            1 => self.suffix(0).len(),
            len => common_prefix(self.suffix(0), self.suffix(len - 1)),
        };

        if common > 0 {
            let mut prefix = self.prefix.to_vec();
            prefix.extend_from_slice(&self.suffix(0)[..common]);

            let mut suffixes = Vec::new();
            let mut ends = Vec::with_capacity(self.len());
            for i in 0..self.len() {
                debug_assert_eq!(
                    self.suffix(i)[..common],
                    self.suffix(0)[..common],
                    "prefix of key {i}"
                );
                suffixes.extend_from_slice(&self.suffix(i)[common..]);
                ends.push(suffixes.len() as u32);
            }

            self.prefix = prefix.into();
            self.suffixes = suffixes;
            self.ends = ends;
        }

        move_to_exact_allocation(&mut self.suffixes);
        move_to_exact_allocation(&mut self.ends);
        move_to_exact_allocation(&mut self.slots);

        self.assert_lengths();
        debug_assert_eq!(
            self.slots.iter().filter(|slot| slot.is_live()).count(),
            self.live_count(),
            "live keys of a block"
        );
    }

    /// Checks that each slot has a suffix, and that no bytes follow the last suffix.
    fn assert_lengths(&self) {
        assert_eq!(self.ends.len(), self.slots.len(), "keys and histories of a block");
        assert_eq!(self.start(self.len()), self.suffixes.len(), "end of the last suffix");
    }

    /// The offset of suffix `i` in `suffixes`.
    fn start(&self, i: usize) -> usize {
        if i == 0 { 0 } else { self.ends[i - 1] as usize }
    }

    fn suffix(&self, i: usize) -> &[u8] {
        &self.suffixes[self.start(i)..self.ends[i] as usize]
    }

    /// Cuts the prefix to `to` bytes, and prepends the rest of it to every suffix.
    fn shorten_prefix(&mut self, to: usize) {
        let tail = self.prefix[to..].to_vec();
        let mut suffixes = Vec::with_capacity(self.suffixes.len() + tail.len() * self.len());
        let mut ends = Vec::with_capacity(self.ends.capacity());
        for i in 0..self.len() {
            suffixes.extend_from_slice(&tail);
            suffixes.extend_from_slice(self.suffix(i));
            ends.push(suffixes.len() as u32);
        }

        self.prefix = self.prefix[..to].into();
        self.suffixes = suffixes;
        self.ends = ends;
    }
}

impl Summary for Block {
    fn live_count(&self) -> usize {
        self.live_count as usize
    }

    fn has_history(&self) -> bool {
        self.history_count > 0
    }
}

/// The length of the common prefix of two keys.
pub(crate) fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// Frees a vector's unused capacity. `Vec::shrink_to_fit` may free nothing: mimalloc keeps an
/// allocation that stays at least half full, as the lower half of a split block does.
fn move_to_exact_allocation<T>(items: &mut Vec<T>) {
    if items.capacity() > items.len() {
        let mut exact = Vec::with_capacity(items.len());
        exact.append(items);
        *items = exact;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Revision;

    #[test]
    fn insert_after_a_split_leaves_little_memory_unused() {
        let history = || KeyHistory::new(Revision::new(2, 0), 2, 1);
        let key = |number: usize| number.to_be_bytes();

        let mut block = Block::new(&key(1), history());
        for number in 2..=KEYS_MAX.get() {
            block.insert(block.len(), &key(number), history());
        }

        let upper = block.split();
        block.insert(0, &key(0), history());
        for half in [block, upper] {
            assert!(half.slots.capacity() < half.len() + GROWTH_SLOTS, "{}", half.slots.capacity());
        }
    }
}
