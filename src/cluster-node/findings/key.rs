//! Derives the key of a finding from words.

/// Every message of the project has this between its cause and its remedy.
pub(crate) const SEPARATOR: &str = "; ";

/// The text and the remedy of a message.
pub(crate) fn split(message: &str) -> (&str, &str) {
    message.split_once(SEPARATOR).unwrap_or((message, ""))
}

/// The key for a `pattern` of fixed words and variable parts, such as `format!("unable-to-mount {point} ({name})")`.
///
/// Spaces, commas, parentheses and apostrophes become hyphens. A word that starts with a digit is left out, and so is
/// everything after a `": "` or a `"; "`. Mutes are stored by key, so these rules and released patterns cannot change.
pub fn key_of(pattern: impl AsRef<str>) -> String {
    let (text, _) = split(pattern.as_ref());
    let start = text.split(": ").next().unwrap_or_default();
    let words =
        start.split([' ', ',', '(', ')', '\'']).filter(|word| word.starts_with(|it: char| !it.is_ascii_digit()));
    words.collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::key_of;

    #[test]
    fn a_variable_part_is_normalised_and_may_end_the_key() {
        let key = |name: &str| key_of(format!("the-disk-of /data ({name}) is-unused"));
        assert_eq!(key("label Bob's 2nd"), "the-disk-of-/data-label-Bob-s-is-unused");
        assert_eq!([key("a: b"), key("a; b")], ["the-disk-of-/data-a"; 2]);
    }
}
