//! The random numbers of a user's generators.

use norn_harness::rng::Rng;

/// Random numbers that depend only on the seed, on every machine.
#[derive(Debug)]
pub struct Random(pub(crate) Rng);

impl Random {
    /// A number from 0 to `limit - 1`.
    ///
    /// # Panics
    /// `limit` is 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0.below(limit)
    }

    /// True in `percent` of a hundred calls.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// One of the items, or `None` if there is none. A seed repeats its choice only if the items
    /// have a fixed order, which those of a `HashMap` have not.
    pub fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let items: Vec<T> = items.into_iter().collect();
        let position = self.0.next().checked_rem(items.len() as u64)?;

        items.into_iter().nth(position as usize)
    }
}
