//! The random number generator of a seed.

use leasehold_core::RandomSource;

/// A random sequence determined by a seed.
#[derive(Debug, Clone)]
pub(crate) struct SeededRng(RandomSource);

impl SeededRng {
    /// Creates a separate generator for `purpose`, so its draws do not shift other sequences.
    pub(crate) fn new(seed: u64, purpose: u64) -> Self {
        let mixed = RandomSource::seeded(seed ^ purpose.wrapping_mul(0x2545_f491_4f6c_dd1d));
        Self(RandomSource::seeded(draw(&mixed)))
    }

    /// Returns the random source for a coordinator.
    pub(crate) fn random_source(&self) -> RandomSource {
        self.0.clone()
    }

    /// Returns a number below `end`, which must not be 0.
    pub(crate) fn below(&self, end: u64) -> u64 {
        draw(&self.0) % end
    }

    /// Returns a number in `first..=last`.
    pub(crate) fn between(&self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    /// Returns `true` with a probability of `permille` per 1,000.
    pub(crate) fn chance(&self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// Returns a random element.
    pub(crate) fn pick<T: Copy>(&self, of: &[T]) -> T {
        of[usize::try_from(self.below(of.len() as u64)).expect("below the length")]
    }
}

fn draw(entropy: &RandomSource) -> u64 {
    entropy.next_u64().expect("a seeded source always has a number")
}
