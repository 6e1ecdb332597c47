//! A SplitMix64 generator: a seed determines all random numbers of a simulated run. Preset numbers are returned first,
//! so that proptest can shrink a failing run.

use base::rng::{Rng, SplitMix64};

pub struct RandomSource {
    seeded: SplitMix64,
    given: Vec<u64>,
}

impl RandomSource {
    pub fn new(seed: u64) -> RandomSource {
        RandomSource { seeded: SplitMix64(seed), given: Vec::new() }
    }

    /// Returns these numbers first, then those of seed 0.
    pub fn from_numbers(mut numbers: Vec<u64>) -> RandomSource {
        numbers.reverse();
        RandomSource { seeded: SplitMix64(0), given: numbers }
    }

    pub fn number(&mut self) -> u64 {
        if let Some(number) = self.given.pop() {
            return number;
        }
        self.seeded.next()
    }

    /// A random number less than `below`.
    pub fn below(&mut self, below: u64) -> u64 {
        self.number() % below.max(1)
    }

    /// True with a probability of `percent`.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// A random element.
    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }
}
