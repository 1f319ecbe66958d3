//! A map by sequence number. Nearly all are added at its end and removed at its beginning, which
//! here takes neither a search nor an allocation.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// postcard encodes it like any other map.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SortedQueue<V>(VecDeque<(u64, V)>);

/// A queue keeps memory for this many values, however few it has.
const IDLE_CAPACITY: usize = 256;

impl<V> Default for SortedQueue<V> {
    fn default() -> SortedQueue<V> {
        SortedQueue(VecDeque::new())
    }
}

impl<V> SortedQueue<V> {
    pub(super) fn first(&self) -> Option<u64> {
        self.0.front().map(|(sequence, _)| *sequence)
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.0.back().map(|(sequence, _)| *sequence)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }

    pub(super) fn get(&self, sequence: u64) -> Option<&V> {
        Some(&self.0[self.find(sequence).ok()?].1)
    }

    /// Returns the value that this one replaces.
    pub(super) fn insert(&mut self, sequence: u64, value: V) -> Option<V> {
        match self.find(sequence) {
            Ok(at) => Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => {
                self.0.insert(at, (sequence, value));
                None
            }
        }
    }

    pub(super) fn remove(&mut self, sequence: u64) -> Option<V> {
        let (_, value) = self.0.remove(self.find(sequence).ok()?)?;

        if self.0.is_empty() {
            self.0.shrink_to(IDLE_CAPACITY);
        }
        Some(value)
    }

    /// Removes the values that `is_taken` accepts, in their order.
    pub(super) fn take_if(&mut self, is_taken: impl Fn(&V) -> bool, taken: &mut Vec<V>) {
        if !self.values().any(&is_taken) {
            return;
        }

        for (sequence, value) in std::mem::take(&mut self.0) {
            if is_taken(&value) {
                taken.push(value);
            } else {
                self.0.push_back((sequence, value));
            }
        }
    }

    fn find(&self, sequence: u64) -> Result<usize, usize> {
        if self.last().is_none_or(|last| last < sequence) {
            return Err(self.0.len());
        }

        // Without a gap before it, the number tells the position.
        let guess = sequence.saturating_sub(self.0[0].0) as usize;
        if self.0.get(guess).is_some_and(|(found, _)| *found == sequence) {
            return Ok(guess);
        }

        self.0.binary_search_by_key(&sequence, |(sequence, _)| *sequence)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn queue_behaves_and_is_stored_like_a_map(
            steps in prop::collection::vec((0..8, 0..24_u64, any::<u8>()), 1..100),
        ) {
            let (mut queue, mut twin) = (SortedQueue::default(), BTreeMap::new());

            for (kind, sequence, value) in steps {
                match kind {
                    0..5 => prop_assert_eq!(queue.insert(sequence, value), twin.insert(sequence, value)),
                    5..7 => prop_assert_eq!(queue.remove(sequence), twin.remove(&sequence)),
                    _ => {
                        let mut taken = Vec::new();
                        queue.take_if(|own| *own < value, &mut taken);

                        let expected = twin.extract_if(.., |_, own| *own < value);
                        prop_assert!(expected.map(|(_, own)| own).eq(taken));
                    }
                }

                prop_assert_eq!(queue.get(sequence / 2), twin.get(&(sequence / 2)));
                prop_assert_eq!(postcard::to_vec(&queue).unwrap(), postcard::to_vec(&twin).unwrap());
            }
        }
    }
}
