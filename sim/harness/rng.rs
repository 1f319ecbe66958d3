//! The only source of randomness: SplitMix64, which is small, fast, and the same on every machine.

pub use norn_words::mix64 as mix;

#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        let mut rng = Rng(seed ^ 0x6e6f_726e_2d73_696d);
        rng.next();
        rng
    }

    #[expect(clippy::should_implement_trait, reason = "the sequence has no end")]
    pub fn next(&mut self) -> u64 {
        norn_words::splitmix64(&mut self.0)
    }

    /// The whole state, so that a reduced run can go on where the whole run did.
    pub fn state(&mut self) -> &mut u64 {
        &mut self.0
    }

    /// Forks an independent RNG: draws from it do not affect this one.
    pub fn fork(&mut self, name: u64) -> Rng {
        Rng::new(self.next() ^ mix(name))
    }

    /// A number in `0..below`. `below` must not be 0.
    pub fn below(&mut self, below: u64) -> u64 {
        assert!(below > 0, "nothing to draw from");
        self.next() % below
    }

    /// A number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// True with a chance of `n` in a thousand.
    pub fn chance_permille(&mut self, n: u64) -> bool {
        self.below(1000) < n
    }

    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }

    /// A heavy-tailed number: mostly near `typical`, with each doubling half as likely as the one
    /// before.
    pub fn heavy_tailed(&mut self, typical: u64) -> u64 {
        let doublings = self.next().leading_zeros().min(6);
        let most = typical.max(1) << doublings.saturating_sub(1);
        self.between(typical / 4, most)
    }
}
