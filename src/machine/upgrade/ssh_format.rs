//! Parses the fields of SSH keys and signatures.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// The one type of key that is supported.
pub const KEY_TYPE: &str = "ssh-ed25519";

/// Takes a field with its length before it (RFC 4251, section 5) from the start of `rest`.
pub fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk::<4>()?;
    let (field, after) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *rest = after;
    Some(field)
}

/// The bytes of a key or a signature of [`KEY_TYPE`].
pub fn typed(mut blob: &[u8]) -> Option<&[u8]> {
    take(&mut blob).filter(|kind| *kind == KEY_TYPE.as_bytes())?;
    take(&mut blob).filter(|_| blob.is_empty())
}

/// The bytes with their length before them.
pub fn field(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or_default().to_be_bytes()[..], bytes].concat()
}

/// The key of a line of `authorized_keys`; `None` unless it is of [`KEY_TYPE`], and has no options.
pub fn key_of_line(line: &str) -> Option<[u8; 32]> {
    let mut words = line.split_whitespace();
    words.next().filter(|kind| *kind == KEY_TYPE)?;
    typed(&STANDARD.decode(words.next()?).ok()?)?.try_into().ok()
}

/// The line of `authorized_keys` for a key, without a comment.
pub fn line_of_key(key: &[u8; 32]) -> String {
    format!("{KEY_TYPE} {}", STANDARD.encode([field(KEY_TYPE.as_bytes()), field(key)].concat()))
}
