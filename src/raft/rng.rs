//! The election jitter: a small generator that gives the same numbers for the same seed,
//! everywhere.
//!
//! SplitMix64 (Steele, Lea, Flood 2014). Not for secrets.

use serde::{Deserialize, Serialize};

/// State of the generator; any value is a good start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    fn next(&mut self) -> u64 {
        norn_words::splitmix64(&mut self.0)
    }

    /// A number in `0..bound`. It scales by multiplication, which uses the generator's high bits.
    pub(crate) fn below(&mut self, bound: u32) -> u32 {
        assert!(bound > 0, "no number is below {bound}");

        let high = self.next() >> 32;
        ((high * u64::from(bound)) >> 32) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::Rng;

    #[test]
    fn rng_is_deterministic_and_covers_range() {
        let mut rng = Rng::new(7);
        let mut twin = Rng::new(7);
        let mut seen = [0u32; 10];

        for _ in 0..1000 {
            let number = rng.below(10);
            assert_eq!(number, twin.below(10));
            seen[number as usize] += 1;
        }

        assert!(seen.iter().all(|&count| count > 50), "{seen:?}");
    }
}
