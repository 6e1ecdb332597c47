//! Hashes short texts with FNV-1a.

/// The FNV-1a hash, to distinguish short texts. It is the same on every machine.
pub fn hash(text: impl IntoIterator<Item = u8>) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.into_iter().fold(0xcbf2_9ce4_8422_2325, mix)
}
