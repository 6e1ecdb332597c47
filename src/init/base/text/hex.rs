//! Bytes as hexadecimal digits.

/// Two digits in lower case for each byte.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A MAC address as `ip link` shows it.
pub fn format_mac(mac: &[u8; 6]) -> String {
    mac.map(|byte| to_hex(&[byte])).join(":")
}

/// Parses exactly two digits for each of `N` bytes, in either case.
pub fn from_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let digit = |at: usize| char::from(*digits.as_bytes().get(at)?).to_digit(16);
    let byte = |at: usize| u8::try_from(digit(at)? * 16 + digit(at + 1)?).ok();
    (0..digits.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>()?.try_into().ok()
}
