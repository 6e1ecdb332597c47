//! Parses unsigned decimal numbers strictly.

use std::str::FromStr;

/// Parses a number that consists of digits only. Unlike `parse`, refuses a sign.
pub fn number<T: FromStr>(text: impl AsRef<[u8]>) -> Option<T> {
    let text = text.as_ref();
    if !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}
