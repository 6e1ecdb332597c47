//! Decodes a text file: UTF-16 after its byte order mark, and else UTF-8. The text has no mark, and its lines end with
//! line feeds.

use zeroize::Zeroizing;

use base::text::{NotText, with_line_feeds};

/// The text, and whether the file has invalid bytes, which become U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> (Zeroizing<String>, bool) {
    let (text, _, is_lossy) = encoding_rs::UTF_8.decode(bytes);
    (Zeroizing::new(with_line_feeds(text).into_owned()), is_lossy)
}

/// The text of a file that may have no invalid byte.
pub fn decode(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    let (text, is_lossy) = decode_lossy(bytes);
    if is_lossy { Err(NotText::in_lossy(&text)) } else { Ok(text) }
}
