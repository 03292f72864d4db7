//! Reproducible random numbers for tests.

use std::ops::RangeInclusive;
use std::time::Duration;

use leasehold_core::backend::RandomSource;

const SEED_VAR: &str = "LEASEHOLD_SEED";

/// A seeded random number generator for reproducible tests.
///
/// Clones draw from the same sequence. Drawing from an empty range or slice panics.
#[derive(Debug, Clone)]
pub struct SeededRng(RandomSource);

impl SeededRng {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(RandomSource::seeded(seed))
    }

    /// Creates a separate generator for `purpose`, so that drawing from it doesn't affect other
    /// sequences.
    pub fn for_purpose(seed: u64, purpose: u64) -> Self {
        Self::new(Self::new(seed ^ purpose.wrapping_mul(0x2545_f491_4f6c_dd1d)).draw())
    }

    /// Like [`for_purpose`](Self::for_purpose), but identifies the purpose by name.
    pub fn for_actor(seed: u64, actor: &str) -> Self {
        actor.bytes().fold(Self::new(seed), |rng, byte| Self::for_purpose(rng.draw(), byte.into()))
    }

    /// Takes the seed from the environment or picks a new seed, and prints it.
    pub(crate) fn from_env(case: &str) -> Self {
        let seed = match std::env::var(SEED_VAR) {
            Ok(text) => text.parse().unwrap_or_else(|error| panic!("{SEED_VAR}={text}: {error}")),
            Err(_) => getrandom::u64().expect("randomness"),
        };
        println!("{case}: to run it again, {SEED_VAR}={seed}");
        Self::new(seed)
    }

    /// Returns a source of randomness that lets a coordinator draw from this sequence.
    pub fn random_source(&self) -> RandomSource {
        self.0.clone()
    }

    /// Returns a number in `0..end`.
    pub fn below(&self, end: u64) -> u64 {
        self.draw() % end
    }

    /// Returns a number in `first..=last`.
    pub fn between(&self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    /// Returns an index in `0..len`.
    pub fn index(&self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns a duration of less than `end` milliseconds.
    pub fn millis(&self, end: u64) -> Duration {
        Duration::from_millis(self.below(end))
    }

    /// Returns a duration within `range`, which is given in milliseconds.
    pub fn millis_in(&self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.between(*range.start(), *range.end()))
    }

    /// Returns `true` with probability `permille / 1000`.
    pub fn chance(&self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// Returns a random element of `choices`.
    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.index(choices.len())].clone()
    }

    fn draw(&self) -> u64 {
        self.0.next_u64().expect("a seeded source never fails")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_is_determined_by_the_seed_and_the_actor() {
        let rolls = |seed, actor| {
            let rng = SeededRng::for_actor(seed, actor);
            (0..8).map(|_| rng.below(1000)).collect::<Vec<_>>()
        };
        assert_eq!(rolls(7, "nemesis"), rolls(7, "nemesis"));
        assert_ne!(rolls(7, "nemesis"), rolls(7, "a"));
        assert_ne!(rolls(7, "nemesis"), rolls(8, "nemesis"));
    }
}
