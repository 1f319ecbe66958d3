//! An inner node of the index: its children in key order, with separator keys (fences) and live
//! counts stored alongside.
//!
//! ```text
//!   children      [a .. f]   [g .. p]   [q .. z]
//!   fences               "g"        "q"
//!   live_counts       6         10         9
//! ```
//!
//! A search or count never dereferences a child that it skips. Each dereference would cost several
//! cache misses, which dominate a read in a large index.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// What a branch caches about each of its children.
pub(crate) trait Summary {
    /// Number of keys that are live now.
    fn live_count(&self) -> usize;

    /// Whether some key has older revisions, which a compaction could remove.
    fn has_history(&self) -> bool;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Branch<T> {
    children: Vec<Arc<T>>,
    live_counts: Vec<u32>,
    has_history: Vec<bool>,
    fences: Fences,
}

/// Separator keys, stored contiguously. Each is greater than all keys to its left, and not greater
/// than any key to its right.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Fences {
    bytes: Vec<u8>,
    /// Fence `i` is `bytes[ends[i - 1]..ends[i]]`.
    ends: Vec<u32>,
}

impl<T> Default for Branch<T> {
    fn default() -> Branch<T> {
        Branch {
            children: Vec::new(),
            live_counts: Vec::new(),
            has_history: Vec::new(),
            fences: Fences::default(),
        }
    }
}

impl<T: Summary> Summary for Branch<T> {
    fn live_count(&self) -> usize {
        self.live_before(self.len())
    }

    fn has_history(&self) -> bool {
        self.has_history.contains(&true)
    }
}

impl<T: Clone + Summary> Branch<T> {
    pub(crate) fn new(only: T) -> Branch<T> {
        let live_counts = vec![only.live_count() as u32];
        let has_history = vec![only.has_history()];
        Branch {
            children: vec![Arc::new(only)],
            live_counts,
            has_history,
            fences: Fences::default(),
        }
    }

    pub(crate) fn get(&self, i: usize) -> Option<&T> {
        self.children.get(i).map(|child| &**child)
    }

    /// Mutable access to child `i`, copy-on-write if a clone of the index shares it. Call
    /// [`Branch::recount`] afterwards if its summary may have changed.
    pub(crate) fn get_mut(&mut self, i: usize) -> &mut T {
        Arc::make_mut(&mut self.children[i])
    }

    /// Updates the cached summary of child `i`.
    pub(crate) fn recount(&mut self, i: usize) {
        self.live_counts[i] = self.children[i].live_count() as u32;
        self.has_history[i] = self.children[i].has_history();
    }

    /// Index of the child that contains `key`, or would contain it. 0 if there are no children.
    pub(crate) fn find(&self, key: &[u8]) -> usize {
        self.fences.upper_bound(key)
    }

    /// Inserts a child at `i`, which must not be 0. All of its keys are at least `fence`.
    pub(crate) fn insert(&mut self, i: usize, fence: &[u8], child: T) {
        debug_assert_eq!(self.find(fence), i - 1, "position of the fence {}", fence.escape_ascii());

        self.fences.insert(i - 1, fence);
        self.live_counts.insert(i, child.live_count() as u32);
        self.has_history.insert(i, child.has_history());
        self.children.insert(i, Arc::new(child));
        self.assert_lengths();
    }

    /// Removes child `i` and returns it, as a copy if a clone of the index shares it.
    pub(crate) fn remove(&mut self, i: usize) -> T {
        // Remove the fence before the child. The first child has only a fence after it.
        if self.len() > 1 {
            self.fences.remove(i.saturating_sub(1));
        }

        self.has_history.remove(i);
        let counted = self.live_counts.remove(i);
        let child = self.children.remove(i);

        assert_eq!(counted as usize, child.live_count(), "child {i} was not recounted");
        self.assert_lengths();
        Arc::unwrap_or_clone(child)
    }

    /// Splits off the children from `i` on, and returns them with the fence before them. There must
    /// be children on both sides.
    pub(crate) fn split_off(&mut self, i: usize) -> (Vec<u8>, Branch<T>) {
        assert!((1..self.len()).contains(&i), "{} children are split at {i}", self.len());

        let mut fences = self.fences.split_off(i - 1);
        let fence = fences.get(0).to_vec();
        fences.remove(0);

        let children = self.children.split_off(i);
        let live_counts = self.live_counts.split_off(i);
        let has_history = self.has_history.split_off(i);
        let upper = Branch { children, live_counts, has_history, fences };

        self.assert_lengths();
        upper.assert_lengths();
        (fence, upper)
    }

    /// Checks that each child has a count, and that there is one fence between neighbours.
    fn assert_lengths(&self) {
        let children = self.len();
        let fences = self.fences.ends.len();
        assert_eq!(self.live_counts.len(), children, "counts and children of a branch");
        assert_eq!(fences, children.saturating_sub(1), "fences between {children} children");
        assert_eq!(self.fences.start(fences), self.fences.bytes.len(), "end of the last fence");
    }
}

impl<T> Branch<T> {
    pub(crate) fn len(&self) -> usize {
        self.children.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.children.is_empty()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        self.children.iter().map(|child| &**child)
    }

    /// The children from `i` on, with their indexes.
    pub(crate) fn iter_from(&self, i: usize) -> impl Iterator<Item = (usize, &T)> {
        let children = self.children.get(i..).unwrap_or_default();
        children.iter().enumerate().map(move |(offset, child)| (i + offset, &**child))
    }

    pub(crate) fn has_live_keys(&self, i: usize) -> bool {
        self.live_counts[i] > 0
    }

    /// The first child from `i` on that has a key with older revisions.
    pub(crate) fn next_with_history(&self, i: usize) -> Option<usize> {
        (i..self.len()).find(|child| self.has_history[*child])
    }

    /// Number of live keys in the children before `i`.
    pub(crate) fn live_before(&self, i: usize) -> usize {
        self.live_counts[..i].iter().map(|count| *count as usize).sum()
    }
}

impl Fences {
    fn start(&self, i: usize) -> usize {
        if i == 0 { 0 } else { self.ends[i - 1] as usize }
    }

    fn get(&self, i: usize) -> &[u8] {
        &self.bytes[self.start(i)..self.ends[i] as usize]
    }

    /// Number of fences that are not greater than `key`.
    fn upper_bound(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.ends.len();
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.get(middle) <= key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Inserts `fence` as fence `i`, and shifts the later fences.
    fn insert(&mut self, i: usize, fence: &[u8]) {
        let start = self.start(i);
        insert_bytes(&mut self.bytes, start, fence);
        self.ends.insert(i, start as u32);
        for end in &mut self.ends[i..] {
            *end += fence.len() as u32;
        }
    }

    fn remove(&mut self, i: usize) {
        let start = self.start(i);
        let end = self.ends[i] as usize;
        self.bytes.drain(start..end);
        self.ends.remove(i);
        for other in &mut self.ends[i..] {
            *other -= (end - start) as u32;
        }
    }

    /// Removes the fences from `i` on and returns them, with offsets that begin at 0.
    fn split_off(&mut self, i: usize) -> Fences {
        let start = self.start(i);
        let bytes = self.bytes.split_off(start);
        let ends = self.ends.split_off(i).into_iter().map(|end| end - start as u32).collect();
        Fences { bytes, ends }
    }
}

#[cfg(test)]
impl<T: Summary> Branch<T> {
    /// Checks the invariants. `ends` gives the first and the last key of a child.
    pub(crate) fn check(&self, ends: impl Fn(&T) -> (Vec<u8>, Vec<u8>)) {
        assert_eq!(self.fences.ends.len() + 1, self.len());
        for (child, count) in self.iter().zip(&self.live_counts) {
            assert_eq!(child.live_count(), *count as usize);
        }
        assert!(self.iter().map(T::has_history).eq(self.has_history.iter().copied()));

        let ends: Vec<_> = self.iter().map(ends).collect();
        for (i, pair) in ends.windows(2).enumerate() {
            let fence = self.fences.get(i);
            assert!(pair[0].1 < fence.to_vec() && fence <= &pair[1].0[..], "fence {i}");
        }
    }
}

/// Inserts `new` before the byte `at`. `Vec::splice` would copy it byte by byte.
pub(crate) fn insert_bytes(bytes: &mut Vec<u8>, at: usize, new: &[u8]) {
    let old_len = bytes.len();
    bytes.extend_from_slice(new);

    bytes.copy_within(at..old_len, at + new.len());
    bytes[at..at + new.len()].copy_from_slice(new);
}
