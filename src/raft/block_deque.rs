//! A deque that grows without moving its elements. A leader that keeps a million entries for a
//! joining member must not copy them all to append one more.
//!
//! ```text
//!   [. . c d]  [e f g h]  [i j]      the first and the last block may be short, those between are full
//! ```

use std::collections::{VecDeque, vec_deque};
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
}

impl<T> Default for BlockDeque<T> {
    fn default() -> BlockDeque<T> {
        BlockDeque { blocks: VecDeque::new(), len: 0 }
    }
}

impl<T> BlockDeque<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get(&self, index: usize) -> Option<&T> {
        let (block, offset) = self.locate(index);
        self.blocks.get(block)?.get(offset)
    }

    /// The block index and the offset in that block of element `index`.
    fn locate(&self, index: usize) -> (usize, usize) {
        let first = self.blocks.front().map_or(0, VecDeque::len);
        match index.checked_sub(first) {
            Some(later) => (1 + later / BLOCK_LEN.get(), later % BLOCK_LEN.get()),
            None => (0, index),
        }
    }

    pub(crate) fn last(&self) -> Option<&T> {
        self.blocks.back()?.back()
    }

    /// # Panics
    /// If the queue has fewer elements.
    pub(crate) fn range(&self, range: Range<usize>) -> impl ExactSizeIterator<Item = &T> {
        assert!(range.end <= self.len, "{range:?} of {}", self.len);

        let (block, offset) = self.locate(range.start);
        let mut blocks = self.blocks.range(block.min(self.blocks.len())..);
        let block =
            blocks.next().map_or_else(vec_deque::Iter::default, |first| first.range(offset..));

        Iter { block, blocks, left: range.len() }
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
            let dropped = left.min(first.len());
            first.drain(..dropped);
            if first.is_empty() {
                self.blocks.pop_front();
            }
            left -= dropped;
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

impl<T> Extend<T> for BlockDeque<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, elements: I) {
        let mut elements = elements.into_iter().peekable();
        while elements.peek().is_some() {
            if self.blocks.back().is_none_or(|last| last.len() == BLOCK_LEN.get()) {
                self.blocks.push_back(VecDeque::new());
            }

            let Some(last) = self.blocks.back_mut() else { return };
            let before = last.len();
            last.extend(elements.by_ref().take(BLOCK_LEN.get() - before));
            self.len += last.len() - before;
        }

        self.assert_shape();
    }
}

struct Iter<'a, T> {
    block: vec_deque::Iter<'a, T>,
    blocks: vec_deque::Iter<'a, VecDeque<T>>,
    left: usize,
}

impl<'a, T> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        self.left = self.left.checked_sub(1)?;
        loop {
            match self.block.next() {
                Some(element) => return Some(element),
                None => self.block = self.blocks.next()?.iter(),
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<T> ExactSizeIterator for Iter<'_, T> {}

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
                        blocks.extend(next..next + count as u64);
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
                prop_assert_eq!(tail.len(), model.len() - from);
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
