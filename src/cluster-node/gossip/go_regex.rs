//! Compiles Go's regular expressions with `regex-lite`, which lacks `\Q..\E` and the categories of Unicode.

use std::fmt::Write;
use std::iter::Peekable;
use std::str::Chars;

use regex_lite::{Regex, RegexBuilder};

/// The general category of every character, from the Unicode Character Database 16.0 (DerivedGeneralCategory.txt, under
/// the Unicode License v3, <https://www.unicode.org/license.txt>), run-length encoded. Each run has one byte: the upper
/// 5 bits are the index in [`CATEGORIES`], the lower 3 bits are the length of the run. If those are 0, the length
/// follows as a LEB128 varint.
const CATEGORY_RUNS: &[u8] = include_bytes!("categories");

/// The categories, by their index in [`CATEGORY_RUNS`]. The first one stands for code points without a character.
const CATEGORIES: [&str; 29] = [
    "", "Cc", "Cf", "Co", "Ll", "Lm", "Lo", "Lt", "Lu", "Mc", "Me", "Mn", "Nd", "Nl", "No", "Pc", "Pd", "Pe", "Pf",
    "Pi", "Po", "Ps", "Sc", "Sk", "Sm", "So", "Zl", "Zp", "Zs",
];

/// Compiles a regular expression in Go's syntax. `None` if it is invalid, or if the compiled form exceeds `max_bytes`.
pub fn compile(text: &str, max_bytes: usize) -> Option<Regex> {
    RegexBuilder::new(&translate(text, max_bytes)?).size_limit(max_bytes).build().ok()
}

/// Translates Go's syntax to that of `regex-lite`. `None` if an escape is invalid, or if the result is too long to
/// compile within `max_bytes`.
fn translate(text: &str, max_bytes: usize) -> Option<String> {
    let mut letters = text.chars().peekable();
    let mut out = String::with_capacity(text.len());
    let mut in_class = false;

    while let Some(letter) = letters.next() {
        match letter {
            '\\' => match letters.next()? {
                'Q' if !in_class => {
                    let rest: String = letters.clone().collect();
                    let literal = rest.split_once("\\E").map_or(rest.as_str(), |(literal, _)| literal);
                    out.push_str(&regex_lite::escape(literal));
                    // Continue after the literal, and skip the two characters of `\E`.
                    let literal_start = text.len() - rest.len();
                    letters = text.get(literal_start + literal.len()..)?.chars().peekable();
                    letters.nth(1);
                }
                kind @ ('p' | 'P') => {
                    let ranges = category(&mut letters, kind == 'P')?;
                    out += &if in_class { ranges } else { format!("[{ranges}]") };
                    // A range takes 8 bytes when compiled, and at most 21 as text, so this text cannot fit into
                    // `max_bytes`.
                    if out.len() > max_bytes.saturating_mul(4) {
                        return None;
                    }
                }
                letter => out.extend(['\\', letter]),
            },
            '[' if !in_class => {
                in_class = true;
                out.push('[');
                out.extend(letters.next_if_eq(&'^'));
                // Go takes a `]` at the start of a class literally.
                if letters.next_if_eq(&']').is_some() {
                    out.push_str("\\]");
                }
            }
            '[' if letters.peek() != Some(&':') => out.push_str("\\["),
            '[' => {
                // A named class, such as `[:alpha:]`, is copied.
                out.push('[');
                out.extend(std::iter::from_fn(|| letters.next_if(|letter| *letter != ']')));
                out.extend(letters.next());
            }
            ']' => {
                in_class = false;
                out.push(']');
            }
            // `regex-lite` reserves `&&` and `~~` in a class for set operators. In Go they are literals.
            '&' | '~' if in_class => out.extend(['\\', letter]),
            '{' if !in_class && !is_count(letters.clone()) => out.push_str("\\{"),
            letter => out.push(letter),
        }
    }

    Some(out)
}

/// Whether the characters after a `{` are a repetition count: `3}`, `3,}` or `3,5}`. Otherwise the `{` is a literal.
fn is_count(letters: impl Iterator<Item = char>) -> bool {
    let text: String = letters.take(16).collect();
    let Some((text, _)) = text.split_once('}') else { return false };
    let (min, max) = text.split_once(',').unwrap_or((text, ""));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    !min.is_empty() && is_number(min) && is_number(max)
}

/// Parses the name of a category (`L`, `{Lu}` or `{^Lu}`), and returns its character ranges in the syntax of a class.
/// With `negated`, returns the complement. `None` if there is no such category.
fn category(letters: &mut Peekable<Chars<'_>>, mut negated: bool) -> Option<String> {
    let name: String = match letters.next()? {
        '{' => {
            negated ^= letters.next_if_eq(&'^').is_some();
            let name = std::iter::from_fn(|| letters.next_if(|letter| *letter != '}')).collect();
            letters.next()?;
            name
        }
        letter => letter.into(),
    };
    // A name of one letter, such as `L`, selects all categories that start with that letter.
    let is_selected = |known: &&str| name == "Any" || (!name.is_empty() && known.starts_with(&name));
    if !CATEGORIES.iter().any(is_selected) {
        return None;
    }

    let mut ranges = String::new();
    let mut start = 0_u32;
    let mut end = 0_u32;

    // `start..end` grows over adjacent runs that belong to the result. A run that does not belong to it ends the range.
    for (length, kind) in runs() {
        let belongs = CATEGORIES.get(kind).is_some_and(&is_selected) != negated;
        if !belongs {
            write_range(&mut ranges, start, end);
            start = end + length;
        }
        end += length;
    }
    write_range(&mut ranges, start, end);

    // `regex-lite` rejects an empty class, so a negated full range stands in for it.
    Some(if ranges.is_empty() { "^\\x{0}-\\x{10ffff}".to_owned() } else { ranges })
}

/// Appends the code points `start..end` to a class. Surrogates are left out: they are not characters, and `regex-lite`
/// refuses them.
fn write_range(class: &mut String, start: u32, end: u32) {
    let below_surrogates = start..end.min(0xd800);
    let above_surrogates = start.max(0xe000)..end;
    for part in [below_surrogates, above_surrogates] {
        if !part.is_empty() {
            write!(class, "\\x{{{:x}}}-\\x{{{:x}}}", part.start, part.end - 1).unwrap_or_default();
        }
    }
}

/// Decodes [`CATEGORY_RUNS`]: returns the length of each run and the index of its category.
fn runs() -> impl Iterator<Item = (u32, usize)> {
    let mut bytes = CATEGORY_RUNS.iter().copied();
    std::iter::from_fn(move || {
        let head = bytes.next()?;
        let mut length = u32::from(head & 0b111);
        if length == 0 {
            for position in 0..4 {
                let byte = bytes.next()?;
                length |= u32::from(byte & 0x7f) << (7 * position);
                let is_last = byte & 0x80 == 0;
                if is_last {
                    break;
                }
            }
        }
        Some((length, usize::from(head >> 3)))
    })
}

#[cfg(test)]
mod tests {
    use super::{CATEGORIES, compile, runs};

    #[test]
    fn expressions_have_go_syntax() {
        for (expression, text, fits) in [
            (r"^\Qa.b\E.$", "a.bc", true),
            (r"^\Qa.b\E.$", "axbc", false),
            (r"^\Q(*", "(*", true),
            (r"^\Qa\\E$", r"a\", true),
            (r"^\pL+$", "häuser", true),
            (r"^\pL+$", "a1", false),
            (r"^\p{Lu}\p{^Lu}$", "Ää", true),
            (r"^\PL$", "ä", false),
            (r"^[\pN_-]+$", "1_٣-", true),
            (r"^[^\pL]$", "é", false),
            (r"^[\PL]$", "é", false),
            (r"^\p{Any}$", "\u{378}", true),
            (r"^\P{Any}$", "a", false),
            (r"^[]a[]+$", "[]a", true),
            (r"^[a&&b]+$", "a&b", true),
            (r"^[[:digit:]x]+$", "1x", true),
            (r"^[[:^digit:]]+$", "1", false),
            (r"^a{2}{b{,3}$", "aa{b{,3}", true),
            (r"^\.\]\\$", r".]\", true),
        ] {
            let regex = compile(expression, 256 << 10).unwrap_or_else(|| panic!("{expression}"));
            assert_eq!(regex.is_match(text), fits, "{expression} {text}");
        }

        assert!(compile(&r"\pL".repeat(1000), 64 << 10).is_none());
        for wrong in [r"\p", r"\p{", r"\p{L", r"\pX", r"\p{}", r"\", "[", "(", r"\E"] {
            assert!(compile(wrong, 256 << 10).is_none(), "{wrong}");
        }
    }

    #[test]
    fn categories_are_those_of_the_standard_library() {
        let mut next = 0;
        for (length, kind) in runs() {
            let kind = CATEGORIES[kind];
            let run = next..next + length;
            next += length;
            if kind.is_empty() {
                continue;
            }

            for letter in run.filter_map(char::from_u32) {
                assert_eq!(letter.is_numeric(), kind.starts_with('N'), "{letter:?} {kind}");
                assert_eq!(letter.is_control(), kind == "Cc", "{letter:?} {kind}");
                assert!(letter.is_alphabetic() || !kind.starts_with('L'), "{letter:?} {kind}");
                assert!(letter.is_uppercase() || kind != "Lu", "{letter:?} {kind}");
            }
        }
        assert_eq!(next, 0x11_0000);
    }
}
