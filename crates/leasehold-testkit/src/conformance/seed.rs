//! Reproducible random numbers.

use std::num::ParseIntError;

/// The environment variable with the seed of the randomised cases.
pub const SEED_VAR: &str = "LEASEHOLD_SEED";

/// A splitmix64 random number generator. A seed gives the same numbers on every platform.
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator with the seed in [`SEED_VAR`], or else a random seed. Prints the seed,
    /// so that a failure can be reproduced.
    ///
    /// # Panics
    /// Panics if the variable is set but is not a number.
    pub fn from_env(case: &str) -> Self {
        let seed = match std::env::var(SEED_VAR) {
            Ok(text) => {
                text.parse().unwrap_or_else(|error: ParseIntError| panic!("{SEED_VAR}={text}: {error}"))
            }
            Err(_) => getrandom::u64().expect("randomness"),
        };
        println!("{case}: to run it again, {SEED_VAR}={seed}");
        Self::from_seed(seed)
    }

    /// Creates a generator with the given seed.
    pub fn from_seed(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number below `bound`, which must be greater than 0.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_numbers_and_they_are_spread() {
        let numbers = |seed| {
            let mut rng = SeededRng::from_seed(seed);
            (0..1_000).map(|_| rng.below(10)).collect::<Vec<_>>()
        };
        assert_eq!(numbers(7), numbers(7));
        assert_ne!(numbers(7), numbers(8));
        for number in 0..10 {
            let count = numbers(7).iter().filter(|drawn| **drawn == number).count();
            assert!((60..140).contains(&count), "{number}: {count}");
        }
    }
}
