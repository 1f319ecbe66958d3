//! A deque that grows without moving its elements. A leader that keeps a million entries for a
//! joining member must not copy them all to append one more.
//!
//! ```text
//!   [. . c d]  [e f g h]  [i j]      the first and the last block may be short, those between are full
//! ```

use std::collections::VecDeque;
use std::ops::Range;

use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

/// Elements per block: the most that are copied at once while a block grows, or freed at once.
const BLOCK_LEN: Knob<usize> = Knob::new(1024, 1..=8);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlockDeque<T> {
    /// Blocks in order. No block is empty.
    blocks: VecDeque<VecDeque<T>>,
    len: usize,
    /// An emptied block, for reuse. The unstable log becomes empty after nearly every write.
    #[serde(skip, default = "VecDeque::new")]
    spare: VecDeque<T>,
}

impl<T> Default for BlockDeque<T> {
    fn default() -> BlockDeque<T> {
        BlockDeque { blocks: VecDeque::new(), len: 0, spare: VecDeque::new() }
    }
}

impl<T> BlockDeque<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<&T> {
        let (block, offset) = self.locate(index)?;
        block.get(offset)
    }

    /// The block of element `index`, and the offset in that block.
    #[inline]
    fn locate(&self, index: usize) -> Option<(&VecDeque<T>, usize)> {
        // Nearly all elements that are asked for are near the end.
        let last = self.blocks.back()?;
        match index.checked_sub(self.len - last.len()) {
            Some(offset) => Some((last, offset)),
            None => Some(self.locate_from_front(index)),
        }
    }

    fn locate_from_front(&self, index: usize) -> (&VecDeque<T>, usize) {
        let first = &self.blocks[0];

        match index.checked_sub(first.len()) {
            Some(later) => (&self.blocks[1 + later / BLOCK_LEN.get()], later % BLOCK_LEN.get()),
            None => (first, index),
        }
    }

    pub(crate) fn last(&self) -> Option<&T> {
        self.blocks.back()?.back()
    }

    /// # Panics
    /// If the queue has fewer elements.
    pub(crate) fn range(&self, range: Range<usize>) -> impl Iterator<Item = &T> {
        self.slices(range).flatten()
    }

    /// The elements of a range as consecutive slices, over which a loop is much faster.
    ///
    /// # Panics
    /// If the queue has fewer elements.
    pub(crate) fn slices(&self, range: Range<usize>) -> impl Iterator<Item = &[T]> {
        assert!(range.end <= self.len, "{range:?} of {}", self.len);

        let mut left = range;
        std::iter::from_fn(move || {
            if left.is_empty() {
                return None;
            }

            let (block, offset) = self.locate(left.start)?;
            let (front, back) = block.as_slices();
            let rest = front.get(offset..).filter(|rest| !rest.is_empty());
            let rest = rest.unwrap_or_else(|| &back[offset - front.len()..]);

            let slice = &rest[..rest.len().min(left.len())];
            left.start += slice.len();
            Some(slice)
        })
    }

    /// Adds elements at the end.
    pub(crate) fn append(&mut self, mut elements: impl ExactSizeIterator<Item = T>) {
        self.len += elements.len();

        while elements.len() > 0 {
            if self.blocks.back().is_none_or(|last| last.len() == BLOCK_LEN.get()) {
                self.blocks.push_back(std::mem::take(&mut self.spare));
            }

            let last = self.blocks.back_mut().expect("there is a block with room");
            let room = BLOCK_LEN.get() - last.len();
            if elements.len() <= room {
                last.extend(elements);
                break;
            }
            last.extend(elements.by_ref().take(room));
        }

        self.assert_shape();
    }

    /// Drops all elements but the first `len`.
    pub(crate) fn truncate(&mut self, len: usize) {
        while self.len > len {
            let Some(last) = self.blocks.back_mut() else { return };
            let excess = self.len - len;
            if last.len() <= excess {
                self.len -= last.len();
                self.blocks.pop_back();
            } else {
                last.truncate(last.len() - excess);
                self.len = len;
            }
        }

        self.assert_shape();
    }

    /// Drops the first `count` elements.
    ///
    /// # Panics
    /// If the queue has fewer elements.
    pub(crate) fn drop_first(&mut self, count: usize) {
        assert!(count <= self.len, "the first {count} of {}", self.len);

        let mut left = count;
        while left > 0 {
            let Some(first) = self.blocks.front_mut() else { return };
            if left < first.len() {
                first.drain(..left);
                break;
            }

            left -= first.len();
            first.clear();
            self.spare = self.blocks.pop_front().expect("it has just been emptied");
        }

        self.len -= count;
        self.assert_shape();
    }

    /// Checks the layout shown in the module documentation, on which index arithmetic relies.
    fn assert_shape(&self) {
        let lens = self.blocks.iter().map(VecDeque::len);
        debug_assert_eq!(lens.clone().sum::<usize>(), self.len, "elements in all blocks");

        let between = lens.skip(1).take(self.blocks.len().saturating_sub(2));
        debug_assert!(
            between.clone().all(|len| len == BLOCK_LEN.get()),
            "a short block between others"
        );
    }

    pub(crate) fn clear(&mut self) {
        *self = BlockDeque::default();
    }

    /// Like [`slice::partition_point`].
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let mut low = 0;
        let mut high = self.len;
        while low < high {
            let middle = low + (high - low) / 2;
            if self.get(middle).is_some_and(&is_before) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Op {
        Extend(usize),
        Truncate(usize),
        DropFirst(usize),
        Clear,
    }

    fn op() -> impl Strategy<Value = Op> {
        let count = prop_oneof![0..4usize, 1020..1030usize, 0..5000usize];
        prop_oneof![
            6 => count.clone().prop_map(Op::Extend),
            2 => count.clone().prop_map(Op::Truncate),
            4 => count.prop_map(Op::DropFirst),
            1 => Just(Op::Clear),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

        /// Compares with a plain deque.
        #[test]
        fn matches_vec_deque_model(ops in prop::collection::vec(op(), 1..30), probe in 0..6000usize) {
            let mut blocks = BlockDeque::default();
            let mut model = VecDeque::new();
            let mut next = 0u64;

            for op in ops {
                match op {
                    Op::Extend(count) => {
                        blocks.append((0..count).map(|offset| next + offset as u64));
                        model.extend(next..next + count as u64);
                        next += count as u64;
                    }
                    Op::Truncate(less) => {
                        blocks.truncate(model.len().saturating_sub(less));
                        model.truncate(model.len().saturating_sub(less));
                    }
                    Op::DropFirst(count) => {
                        let count = count.min(model.len());
                        blocks.drop_first(count);
                        model.drain(..count);
                    }
                    Op::Clear => {
                        blocks.clear();
                        model.clear();
                    }
                }

                prop_assert_eq!(blocks.len(), model.len());
                prop_assert_eq!(blocks.is_empty(), model.is_empty());
                prop_assert_eq!(blocks.last(), model.back());
                prop_assert_eq!(blocks.get(probe), model.get(probe));
                prop_assert_eq!(blocks.get(model.len()), None);

                prop_assert!(blocks.range(0..model.len()).eq(model.iter()));
                let from = probe.min(model.len());
                let tail = blocks.range(from..model.len());
                prop_assert!(tail.eq(model.range(from..)));

                let pivot = model.get(from).copied().unwrap_or(next);
                let point = blocks.partition_point(|element| *element < pivot);
                prop_assert_eq!(point, model.partition_point(|element| *element < pivot));

                // No block is empty or too large, and all blocks but the first and the last are
                // full.
                let sizes: Vec<usize> = blocks.blocks.iter().map(VecDeque::len).collect();
                prop_assert!(sizes.iter().all(|size| (1..=BLOCK_LEN.get()).contains(size)));
                prop_assert!(sizes.iter().rev().skip(1).rev().skip(1).all(|size| *size == BLOCK_LEN.get()));
            }
        }
    }
}
