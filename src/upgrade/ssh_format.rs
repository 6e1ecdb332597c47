//! Parses the fields of SSH keys and signatures.

/// The one type of key that is supported.
pub(super) const KEY_TYPE: &str = "ssh-ed25519";

/// Takes a field with its length before it (RFC 4251, section 5) from the start of `rest`.
pub(crate) fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk::<4>()?;
    let (field, after) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *rest = after;
    Some(field)
}

/// The bytes of a key or a signature of [`KEY_TYPE`].
pub(super) fn typed(mut blob: &[u8]) -> Option<&[u8]> {
    take(&mut blob).filter(|kind| *kind == KEY_TYPE.as_bytes())?;
    take(&mut blob).filter(|_| blob.is_empty())
}
