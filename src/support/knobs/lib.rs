//! Knobs: internal sizes and thresholds that the simulator can make tiny.
//!
//! A simulated run is too short to fill a block of 128 keys or a buffer of a megabyte, so the code
//! that splits, pauses and resumes would never run. With tiny values it runs all the time.
//!
//! ```
//! use norn_knobs::Knob;
//!
//! const BATCH_RECORDS: Knob<usize> = Knob::new(256, 1..=16);
//! assert_eq!(BATCH_RECORDS.get(), 256);
//! ```
//!
//! A knob must not change a file format or a limit that clients can observe.
//!
//! A simulation can also hold a task of one member between two of its steps: see [`is_held`]. And
//! it can count the runs that reach a rare state: see [`sometimes!`].

pub mod conditions;

use std::ops::RangeInclusive;

#[cfg(feature = "simulation")]
pub use simulation::{Randomized, hold, randomize};

/// A failpoint: whether a simulation keeps this task of a member from advancing. Always false in
/// production.
#[inline]
#[cfg_attr(not(feature = "simulation"), allow(unused_variables))]
pub fn is_held(task: &str, member: u64) -> bool {
    #[cfg(feature = "simulation")]
    if let Some(held) = simulation::HELD.get() {
        return held == (task, member);
    }
    false
}

/// A constant, except in a simulation.
#[derive(Clone, Copy, Debug)]
pub struct Knob<T> {
    production: T,
    #[cfg(feature = "simulation")]
    tiny: simulation::TinyRange,
}

impl<T: Copy> Knob<T> {
    /// A knob with the value `production`, which a simulation may replace with one from `tiny`.
    #[track_caller]
    pub const fn new(production: T, tiny: RangeInclusive<u32>) -> Self {
        assert!(*tiny.start() <= *tiny.end(), "the range is empty");
        Knob {
            production,
            #[cfg(feature = "simulation")]
            tiny: simulation::TinyRange::new(std::panic::Location::caller().file(), &tiny),
        }
    }

    /// The value in production. Use it where only a constant will do, as in an array's length.
    pub const fn production(self) -> T {
        self.production
    }

    /// The current value. It never changes during a simulated run.
    #[inline]
    pub fn get(self) -> T
    where
        T: TryFrom<u32>,
    {
        #[cfg(feature = "simulation")]
        if let Some(Ok(tiny)) = self.tiny.draw().map(T::try_from) {
            return tiny;
        }
        self.production
    }
}

#[cfg(feature = "simulation")]
mod simulation {
    use std::cell::Cell;
    use std::marker::PhantomData;
    use std::ops::RangeInclusive;

    thread_local! {
        /// The seed, and how many of 256 knobs are tiny. A run stays on one thread.
        static SETTING: Cell<(u64, u8)> = const { Cell::new((0, 0)) };
        pub(super) static HELD: Cell<Option<(&'static str, u64)>> = const { Cell::new(None) };
    }

    /// Holds one task of one member on this thread, or none.
    pub fn hold(task: Option<(&'static str, u64)>) {
        HELD.set(task);
    }

    /// Restores this thread's knobs when it is dropped, and releases a held task.
    #[derive(Debug)]
    #[must_use]
    pub struct Randomized {
        before: (u64, u8),
        _not_send: PhantomData<*const ()>,
    }

    /// Makes each knob tiny on this thread with a probability of `share` / 256. The seed selects
    /// the knobs and their values.
    pub fn randomize(seed: u64, share: u8) -> Randomized {
        Randomized { before: SETTING.replace((seed, share)), _not_send: PhantomData }
    }

    impl Drop for Randomized {
        fn drop(&mut self) {
            SETTING.set(self.before);
            HELD.set(None);
        }
    }

    #[derive(Clone, Copy, Debug)]
    pub(super) struct TinyRange {
        /// Derived from the file and the range, so that other edits do not change a seed's values.
        id: u64,
        low: u32,
        count: u32,
    }

    impl TinyRange {
        pub(super) const fn new(file: &str, range: &RangeInclusive<u32>) -> TinyRange {
            let low = *range.start();
            let high = *range.end();
            let mut id = (low as u64) << 32 | high as u64;
            let mut rest = file.as_bytes();
            while let [first, tail @ ..] = rest {
                // The directory that groups the support crates does not count, so a crate can move
                // into it without invalidating the regression seeds.
                if let [b's', b'u', b'p', b'p', b'o', b'r', b't', b'/', below @ ..] = rest {
                    rest = below;
                    continue;
                }

                id = mix(id ^ *first as u64);
                rest = tail;
            }
            TinyRange { id, low, count: high - low + 1 }
        }

        #[inline]
        pub(super) fn draw(self) -> Option<u32> {
            let (seed, share) = SETTING.get();
            let bits = mix(seed ^ self.id);
            ((bits as u8) < share).then(|| self.low + (bits >> 32) as u32 % self.count)
        }
    }

    /// One round of multiplication and xorshift. Every input bit affects the low and high bits.
    #[inline]
    const fn mix(value: u64) -> u64 {
        let product = (value ^ value >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ product >> 29
    }

    #[cfg(test)]
    mod tests {
        use std::collections::BTreeSet;

        use super::randomize;
        use crate::Knob;

        const FIRST: Knob<usize> = Knob::new(100, 1..=2);
        const SECOND: Knob<i64> = Knob::new(200, 3..=4);

        #[test]
        fn seeds_reach_every_combination_and_production_values_return() {
            let values = |seed| {
                let _knobs = randomize(seed, 128);
                (FIRST.get(), SECOND.get())
            };
            let all = [1, 2, 100].into_iter().flat_map(|a| [3, 4, 200].map(|b| (a, b)));
            assert_eq!(
                (0..200).map(values).collect::<BTreeSet<_>>(),
                all.into_iter().collect::<BTreeSet<_>>()
            );
            assert_eq!((FIRST.get(), SECOND.get()), (100, 200));
        }
    }
}
