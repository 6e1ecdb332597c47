//! Replaces the characters that could control a terminal.

use std::fmt;

/// Replaces a control character or a character that changes the text direction by `?`.
pub const fn replace_control(letter: char) -> char {
    match letter {
        '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' => '?',
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => '?',
        _ => letter,
    }
}

/// Replaces all control characters in `text`, so that it can be printed on one line of a terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(replace_control).collect()
}

/// Like [`printable`], but keeps line feeds and tabs.
pub fn lines(text: &str) -> String {
    text.chars().map(|letter| if matches!(letter, '\n' | '\t') { letter } else { replace_control(letter) }).collect()
}

/// A writer that replaces control characters as [`printable`] does, without allocating.
pub struct PrintableWriter<W>(pub W);

impl<W: fmt::Write> fmt::Write for PrintableWriter<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for (at, part) in text.split(|letter| replace_control(letter) != letter).enumerate() {
            if at > 0 {
                self.0.write_char('?')?;
            }
            self.0.write_str(part)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_replaced() {
        let text = "a\u{1b}[2J\u{9b}\u{202e}b\n\u{2028}ä\t";
        assert_eq!(printable(text).as_str(), "a?[2J??b??ä?");
        assert_eq!(lines(text).as_str(), "a?[2J??b\n?ä\t");
        let mut tamed = PrintableWriter(String::new());
        fmt::Write::write_str(&mut tamed, text).unwrap();
        assert_eq!(tamed.0, printable(text));
    }
}
