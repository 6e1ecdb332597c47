//! The patterns of a shell, for the names of files, units and devices.

/// Whether `text` has a wildcard.
pub fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Matches `name` against a pattern: `*` is any text, `?` any character, and `[0-9]` or `[!a]` one of a set.
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    matches_pattern_by(pattern, name, |wanted, letter| wanted == letter)
}

/// Like [`matches_pattern`], but `is_same` compares the characters outside of sets.
pub fn matches_pattern_by(mut pattern: &str, mut name: &str, is_same: fn(char, char) -> bool) -> bool {
    // `retry` has the pattern from its last `*` on, and the name after that `*` has taken one more character. The match
    // continues there after a mismatch. No earlier `*` has to be tried again.
    let mut retry = None;
    while let Some((letter, rest)) = split_first(name) {
        if let Some(after) = pattern.strip_prefix('*') {
            retry = Some((pattern, rest));
            pattern = after;
        } else if let Some(after) = after_match(pattern, letter, is_same) {
            (pattern, name) = (after, rest);
        } else if let Some(next) = retry.take() {
            (pattern, name) = next;
        } else {
            return false;
        }
    }
    pattern.chars().all(|letter| letter == '*')
}

fn split_first(text: &str) -> Option<(char, &str)> {
    let mut letters = text.chars();
    Some((letters.next()?, letters.as_str()))
}

/// The rest of `pattern`, if its first element matches `letter`.
fn after_match(pattern: &str, letter: char, is_same: fn(char, char) -> bool) -> Option<&str> {
    let (first, rest) = split_first(pattern)?;
    let members = rest.trim_prefix('!');
    // A set ends at the next `]`, unless that `]` is its first member.
    if first == '['
        && let Some((end, _)) = members.match_indices(']').find(|(at, _)| *at > 0)
    {
        let (mut set, after) = members.split_at_checked(end)?;
        let mut is_member = false;
        while let Some((low, more)) = split_first(set) {
            // A member is a range such as `0-9`, or one character, for which `high` is `low`.
            let (high, more) = more.strip_prefix('-').and_then(split_first).unwrap_or((low, more));
            is_member |= (low..=high).contains(&letter);
            set = more;
        }
        let is_negated = members.len() != rest.len();
        return if is_member == is_negated { None } else { after.get(1..) };
    }
    (first == '?' || is_same(first, letter)).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        let cases = [
            ("[0-9]*.conf", "10-a.conf", true),
            ("*[!a-c]", "xb", false),
            ("*[]x-]y", "a-y", true),
            ("a[", "a[", true),
            ("?[ä-ü]", "éö", true),
            ("*", "", true),
            ("k*", "k3s.service", true),
            ("*.service", "k3s.service", true),
            ("k?s.service", "k3s.service", true),
            ("k?s", "k3s.service", false),
            ("*a*b*", "xxaxxbxx", true),
            ("*a*b*", "xxbxxaxx", false),
            ("a*a", "a", false),
            ("a*a", "aa", true),
            ("**", "x", true),
            ("*ab", "aab", true),
            ("*a?*c", "xac", false),
            ("*a?*c", "abacc", true),
            ("", "", true),
            ("", "x", false),
            ("wg0", "wg0", true),
            ("wg0", "wg00", false),
        ];

        for (pattern, name, expected) in cases {
            assert_eq!(matches_pattern(pattern, name), expected, "{pattern} {name}");
        }
    }
}
