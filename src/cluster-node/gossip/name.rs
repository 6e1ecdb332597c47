//! The name of a member.

use std::fmt;
use std::sync::Arc;

use base::text::replace_control;

/// The bytes of a name, as received. Serf compares names by their bytes, which need not be UTF-8.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<[u8]>);

impl Name {
    /// The bytes, as they are sent.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the name has 1 to 128 bytes, all of them ASCII letters, digits, `-` or `.`. Serf's option
    /// `validate_node_names` requires this.
    pub fn is_host_name(&self) -> bool {
        let fits = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
        (1..=128).contains(&self.0.len()) && self.0.iter().all(fits)
    }
}

impl From<&[u8]> for Name {
    fn from(bytes: &[u8]) -> Name {
        Name(bytes.into())
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Name {
        Name(text.as_bytes().into())
    }
}

/// Formats the name for a log line: invalid UTF-8 is replaced, and characters that control a terminal become `?`.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use fmt::Write;
        let text = String::from_utf8_lossy(&self.0);
        text.chars().map(replace_control).try_for_each(|letter| f.write_char(letter))
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Name({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::Name;

    #[test]
    fn a_name_is_shown_on_one_line() {
        assert_eq!(Name::from("node1").to_string(), "node1");
        assert_eq!(Name::from(&b"a\nb\xff\x1b"[..]).to_string(), "a?b\u{fffd}?");
    }
}
