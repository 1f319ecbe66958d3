//! The simulated disk's RNG: SplitMix64, so that a seed is reproducible on every platform and
//! version.

#[derive(Clone, Debug)]
pub(super) struct Rng(u64);

impl Rng {
    pub(super) fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    pub(super) fn next_u64(&mut self) -> u64 {
        norn_words::splitmix64(&mut self.0)
    }

    /// A number in `0..n`, or 0 if `n` is 0. The modulo bias does not matter here.
    pub(super) fn below(&mut self, n: u64) -> u64 {
        if n == 0 { 0 } else { self.next_u64() % n }
    }

    pub(super) fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.below(denominator) < numerator
    }
}
