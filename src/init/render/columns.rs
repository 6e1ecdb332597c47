//! Measures text in terminal columns, and truncates, pads and wraps it.

use unicode_width::UnicodeWidthChar;

/// Marks truncated text.
const ELLIPSIS: char = '…';

/// The number of columns of `text`: two for each East Asian wide character and emoji, none for combining marks.
pub fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

/// Truncates `text` to at most `limit` columns, with `…` at its end if it was cut.
pub fn truncated(text: &str, limit: usize) -> String {
    if width(text) <= limit {
        return text.to_owned();
    }
    // One column is reserved for the ellipsis.
    let Some(room) = limit.checked_sub(1) else { return String::new() };
    format!("{}{ELLIPSIS}", split_at_column(text, room).0)
}

/// Splits `text` after the characters that fit into `columns`.
pub fn split_at_column(text: &str, columns: usize) -> (&str, &str) {
    let mut used = 0;
    for (at, character) in text.char_indices() {
        used += char_width(character);
        if used > columns {
            return text.split_at(at);
        }
    }
    (text, "")
}

/// Pads `text` with spaces to `limit` columns.
pub fn padded(text: &str, limit: usize) -> String {
    format!("{text}{}", " ".repeat(limit.saturating_sub(width(text))))
}

/// Formats `rows` as lines with aligned columns, separated by `gap`.
pub fn aligned<const N: usize>(rows: &[[String; N]], gap: &str) -> Vec<String> {
    let mut widths = [0; N];
    for row in rows {
        for (widest, cell) in widths.iter_mut().zip(row) {
            *widest = width(cell).max(*widest);
        }
    }
    let line = |row: &[String; N]| {
        row.iter().zip(widths).map(|(cell, width)| padded(cell, width)).collect::<Vec<_>>().join(gap)
    };
    rows.iter().map(line).collect()
}

/// Formats `rows` as aligned lines, with two spaces between the columns and none at the ends of lines.
pub fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let mut text = String::new();
    for line in aligned(rows, "  ") {
        push_line(&mut text, &line);
    }
    text
}

/// Wraps `words` into lines of at most `limit` columns. The first line begins with `first`, the others with `rest`. A
/// word longer than a line is truncated.
pub fn wrap_words<'a>(words: impl IntoIterator<Item = &'a str>, limit: usize, first: &str, rest: &str) -> String {
    let mut out = String::new();
    let mut line = first.to_owned();
    let mut has_word = false;
    for word in words {
        if has_word && width(&line) + 1 + width(word) > limit {
            push_line(&mut out, &line);
            line = rest.to_owned();
            has_word = false;
        }
        if has_word {
            line.push(' ');
        }
        line.push_str(&truncated(word, limit.saturating_sub(width(&line))));
        has_word = true;
    }
    push_line(&mut out, &line);
    out
}

/// Appends `line` and a newline to `out`, without the spaces at the end of the line.
fn push_line(out: &mut String, line: &str) {
    out.push_str(line.trim_end());
    out.push('\n');
}

/// The number of columns that a terminal uses for `character`: never more than two, although Unicode gives U+17D8
/// three. A control character counts as the `?` that replaces it.
fn char_width(character: char) -> usize {
    character.width().unwrap_or(1).min(2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::text::printable;

    #[test]
    fn display_width_of_characters() {
        for (text, columns) in [("", 0), ("web", 3), ("größe", 5), ("e\u{301}", 1), ("漢字", 4), ("a🚀", 3), ("한", 2)]
        {
            assert_eq!(width(text), columns, "{text}");
        }

        // A Thai vowel above its consonant, an emoji among narrow symbols, and the one character of three columns.
        assert_eq!(["\u{e01}\u{e34}", "\u{2705}", "\u{17d8}"].map(width), [1, 2, 2]);
    }

    #[test]
    fn output_respects_the_width_limit() {
        let text = "web 漢字 größe 🚀 e\u{301}nd";
        for limit in 0..30 {
            let short = truncated(text, limit);
            assert!(width(&short) <= limit, "{limit}: {short}");
            assert_eq!(short == text, limit >= width(text), "{limit}: {short}");
            assert_eq!(width(&padded(&short, limit)), limit);
            for line in wrap_words(text.split(' '), limit, "> ", "  ").lines() {
                assert!(width(line) <= limit.max(1), "{limit}: {line}");
            }
        }

        assert_eq!(truncated("漢字漢字", 6), "漢字…");
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(printable("a\u{1b}[31m\u{202e}b\u{9b}\n"), "a?[31m?b??");
    }
}
