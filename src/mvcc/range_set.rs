//! A union of key ranges, in which a key is looked up in logarithmic time.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

/// The exclusive end of each range, by its start. The ranges are disjoint and not empty.
#[derive(Debug, Default)]
pub(crate) struct RangeSet(BTreeMap<Bytes, Bytes>);

impl RangeSet {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.last_starting_by(key).is_some_and(|(_, end)| key < &end[..])
    }

    pub(crate) fn insert_key(&mut self, key: &Bytes) {
        let successor = [&key[..], &[0]].concat();
        self.insert(key.clone(), successor.into());
    }

    /// Adds the keys from `start` up to, but not including, `end`.
    pub(crate) fn insert(&mut self, mut start: Bytes, mut end: Bytes) {
        if start >= end {
            return;
        }

        // Absorb every range that overlaps or touches the new one.
        while let Some((other_start, other_end)) = self.last_starting_by(&end)
            && *other_end >= start
        {
            let other_start = other_start.clone();
            end = end.max(other_end.clone());

            self.0.remove(&other_start);
            start = start.min(other_start);
        }

        self.0.insert(start, end);
    }

    pub(crate) fn extend(&mut self, other: RangeSet) {
        for (start, end) in other.0 {
            self.insert(start, end);
        }
    }

    fn last_starting_by(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0..4_u8, 0..4).prop_map(Bytes::from)
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn set_agrees_with_a_list(
            ranges in prop::collection::vec((key(), prop::option::of(key())), 0..8),
            probes in prop::collection::vec(key(), 32),
        ) {
            let mut set = RangeSet::default();
            for (start, end) in &ranges {
                match end {
                    Some(end) => set.insert(start.clone(), end.clone()),
                    None => set.insert_key(start),
                }
            }

            for probe in &probes {
                let is_listed = ranges.iter().any(|(start, end)| match end {
                    Some(end) => start <= probe && probe < end,
                    None => start == probe,
                });
                prop_assert_eq!(set.contains(probe), is_listed);
            }
        }
    }
}
