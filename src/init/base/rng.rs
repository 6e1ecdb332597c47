//! The interface for random numbers, and a seeded generator.
//!
//! State machines take their random numbers from the caller: `gossipd` passes the kernel's, simulations a seeded
//! generator.

/// A source of random numbers.
pub trait Rng {
    /// Returns a random number; all 2^64 values are equally likely.
    fn next(&mut self) -> u64;

    /// Returns a random number from 0 to `count` - 1, or 0 if `count` is 0.
    fn below(&mut self, count: usize) -> usize {
        // The bias of the remainder is at most `count` / 2^64.
        (self.next() % (count as u64).max(1)) as usize
    }

    /// Returns a random number from 0 up to, but not including, 1.
    fn fraction(&mut self) -> f64 {
        // The fraction of an `f64` has 53 bits.
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            let number = self.next().to_le_bytes();
            chunk.iter_mut().zip(number).for_each(|(to, from)| *to = from);
        }
    }
}

/// Shuffles `items`: each order is equally likely (Fisher-Yates).
pub fn shuffle<T>(rng: &mut dyn Rng, items: &mut [T]) {
    for last in (1..items.len()).rev() {
        items.swap(last, rng.below(last + 1));
    }
}

/// The generator SplitMix64; the field is the seed, and then the state. It is not cryptographically secure.
///
/// Recorded seeds of simulations depend on the exact sequence.
#[derive(Debug)]
pub struct SplitMix64(pub u64);

impl Rng for SplitMix64 {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }
}

/// The output function of SplitMix64: similar arguments give unrelated results.
pub const fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::{Rng, SplitMix64, shuffle};

    #[test]
    fn the_sequence_is_that_of_splitmix64() {
        let mut rng = SplitMix64(0);
        let expected = [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f];
        assert_eq!([rng.next(), rng.next(), rng.next()], expected);
    }

    #[test]
    fn below_and_fraction_stay_in_range_and_below_reaches_every_number() {
        let mut rng = SplitMix64(1);
        let mut seen = [0; 7];
        (0..700).for_each(|_| seen[rng.below(7)] += 1);
        assert!(seen.iter().all(|count| *count > 50), "{seen:?}");
        assert_eq!(rng.below(0), 0);
        assert!((0..1000).map(|_| rng.fraction()).all(|number| (0.0..1.0).contains(&number)));
    }

    #[test]
    fn shuffling_keeps_every_item() {
        let mut items: Vec<u32> = (0..100).collect();
        shuffle(&mut SplitMix64(2), &mut items);
        assert_ne!(items, (0..100).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn a_buffer_is_filled_to_its_last_byte() {
        let mut bytes = [0; 13];
        SplitMix64(3).fill(&mut bytes);
        assert_ne!(bytes[8..], [0; 5]);
    }
}
