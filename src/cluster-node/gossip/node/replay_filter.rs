//! Detects replayed messages: an attacker can record an encrypted message and send it again, and it still decrypts.

use crate::wire::crypt::AuthTag;

/// Number of slots for authentication tags; a new tag overwrites the one in its slot. An idle node receives two
/// datagrams a second, so the filter covers half an hour. A replay of an older message carries only stale state.
const FILTER_SLOTS: usize = 4096;

/// The authentication tags of accepted messages. A tag is stored only after its message was decrypted, so forged
/// packets cannot evict stored tags.
#[derive(Debug, Default)]
pub struct ReplayFilter(Vec<u64>);

impl ReplayFilter {
    /// Stores the tag of a message. Returns false if it was stored already, which means a replay: tags are unique.
    pub fn insert(&mut self, tag: &AuthTag) -> bool {
        let bits = u128::from_be_bytes(*tag);
        let upper_half = (bits >> 64) as u64;
        let lower_half = bits as u64;

        self.0.resize(FILTER_SLOTS, 0);
        let Some(slot) = self.0.get_mut(upper_half as usize % FILTER_SLOTS) else { return true };
        let is_new = *slot != lower_half;
        *slot = lower_half;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::{FILTER_SLOTS, ReplayFilter};

    #[test]
    fn replays_are_detected_in_bounded_memory() {
        let mut filter = ReplayFilter::default();
        let tag = |number: u64| {
            let mixed = u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
            (mixed ^ (mixed >> 61)).to_be_bytes()
        };
        let few = 100;

        assert!((0..few).all(|number| filter.insert(&tag(number))));
        let detected = (0..few).rev().filter(|number| !filter.insert(&tag(*number))).count();
        assert!(detected > 90, "{detected}: few share a slot");

        assert!((few..100_000).all(|number| filter.insert(&tag(number))));
        assert_eq!(filter.0.len(), FILTER_SLOTS);
    }
}
