//! Sums up usage by name in bounded memory, keeping the heaviest names. This is the Space-Saving
//! algorithm, with evictions in batches so that an update takes amortized logarithmic time.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use norn_proto::nornpb::top_request::Order;

use super::Usage;

/// Number of names that survive an eviction. A name with more than about 1/500 of the total weight
/// is always among them, and a terminal shows far fewer.
pub(super) const NAMES_KEPT: usize = 512;

#[derive(Debug)]
pub(super) struct HeavyHitters<K> {
    order: Order,
    rows: BTreeMap<K, Row>,
    /// Upper bound of the weight of any name that is not in `rows`.
    evicted_weight: u64,
    pub(super) has_evicted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) usage: Usage,
    pub(super) user: String,
    /// Weight that the name may have had before this row was created.
    possibly_lost: u64,
}

impl<K: Ord + Clone> HeavyHitters<K> {
    pub(super) fn new(order: Order) -> HeavyHitters<K> {
        HeavyHitters { order, rows: BTreeMap::new(), evicted_weight: 0, has_evicted: false }
    }

    pub(super) fn add<Q>(&mut self, name: &Q, usage: &Usage) -> &mut Row
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
    {
        if !self.rows.contains_key(name) {
            if self.rows.len() >= 2 * NAMES_KEPT {
                self.evict();
            }
            let row = Row { possibly_lost: self.evicted_weight, ..Row::default() };
            self.rows.insert(name.to_owned(), row);
        }

        let row = self.rows.get_mut(name).expect("the row exists or was just inserted");
        row.usage.add(usage);
        row
    }

    fn evict(&mut self) {
        let order = self.order;
        let bound = |row: &Row| row.usage.weight(order) + row.possibly_lost;
        let mut rows: Vec<(K, Row)> = std::mem::take(&mut self.rows).into_iter().collect();
        rows.sort_by_key(|(_, row)| Reverse(bound(row)));

        self.evicted_weight = self.evicted_weight.max(bound(&rows[NAMES_KEPT].1));
        self.has_evicted = true;
        rows.truncate(NAMES_KEPT);
        self.rows = rows.into_iter().collect();
    }

    pub(super) fn usage(&self, name: &K) -> Usage {
        self.rows.get(name).map(|row| row.usage).unwrap_or_default()
    }

    /// The heaviest names, in descending order.
    pub(super) fn heaviest(&self, limit: usize) -> Vec<(&K, &Row)> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        rows.sort_by_key(|(_, row)| Reverse(row.usage.weight(self.order)));
        rows.truncate(limit);
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_name_is_found_among_many_in_bounded_memory() {
        let mut table = HeavyHitters::<u32>::new(Order::Requests);
        let requests = |requests| Usage { requests, ..Usage::default() };
        // It starts when the table is full of names that are each heavier than one of its updates.
        for name in 1..=100_000 {
            table.add(&name, &requests(5));
            if name > 10_000 && name % 10 == 0 {
                table.add(&0, &requests(1));
            }
            assert!(table.rows.len() <= 2 * NAMES_KEPT);
        }
        let (name, row) = table.heaviest(1)[0];
        assert_eq!(*name, 0);
        assert!((8_000..=9_000).contains(&row.usage.requests), "{row:?}");
        assert!(table.has_evicted);
    }
}
