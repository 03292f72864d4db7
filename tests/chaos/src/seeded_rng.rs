//! Repeatable random numbers.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The random number generator of an actor, determined by the run's seed and the actor's name.
#[derive(Debug)]
pub struct SeededRng(fastrand::Rng);

impl SeededRng {
    /// Creates the generator of `actor`.
    pub fn for_actor(seed: u64, actor: &str) -> Self {
        // FNV-1a: the same on every machine and with every compiler.
        let name = actor.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Self(fastrand::Rng::with_seed(name ^ seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    /// Returns a number below `end`, which must not be 0.
    pub fn below(&mut self, end: usize) -> usize {
        self.0.usize(..end)
    }

    /// Returns a number that every JSON parser represents exactly.
    pub fn number(&mut self) -> u64 {
        self.0.u64(..1 << 53)
    }

    /// Returns `true` with a probability of `percent` percent.
    pub fn percent(&mut self, percent: u32) -> bool {
        self.0.u32(..100) < percent
    }

    /// Returns a duration within `range`, in milliseconds.
    pub fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.0.u64(range))
    }

    /// Returns an element of `from`, which must not be empty.
    pub fn one_of<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_and_actors_differ() {
        let rolls = |seed, actor| {
            let mut rng = SeededRng::for_actor(seed, actor);
            (0..8).map(|_| rng.below(1000)).collect::<Vec<_>>()
        };
        assert_eq!(rolls(7, "nemesis"), rolls(7, "nemesis"));
        assert_ne!(rolls(7, "nemesis"), rolls(7, "a"));
        assert_ne!(rolls(7, "nemesis"), rolls(8, "nemesis"));
    }
}
