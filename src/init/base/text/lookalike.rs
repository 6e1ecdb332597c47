//! Finds characters that look like those of a syntax, as word processors insert them, for the message of a parser.

/// Advice for a text that could not be parsed: finds a character that looks like one of the syntax, such as a
/// typographic quote.
pub fn lookalike(text: &str) -> Option<&'static str> {
    text.chars().find_map(|letter| match letter {
        '\u{201c}'..='\u{201f}' | '\u{ab}' | '\u{bb}' | '\u{ff02}' => {
            Some("it has typographic quotes: write \" in their place")
        }
        '\u{2018}'..='\u{201b}' | '\u{2039}' | '\u{203a}' | '\u{ff07}' => {
            Some("it has typographic quotes: write ' in their place")
        }
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => {
            Some("it has an unusual blank, such as a no-break space: write an ordinary one")
        }
        '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => {
            Some("it has an invisible letter, such as a byte-order mark: remove it, or write the line anew")
        }
        '\u{ff01}' | '\u{ff03}'..='\u{ff06}' | '\u{ff08}'..='\u{ff5e}' => {
            Some("it has full-width letters: write plain ones")
        }
        '\0' => Some("it has a zero byte, as UTF-16 without a byte order mark does: save the file as UTF-8"),
        _ => None,
    })
}

/// The advice of [`lookalike`] for one line of `text` (from 1), to append to a parser's message.
pub fn advice(text: &str, line: usize) -> String {
    let advice = text.lines().nth(line.saturating_sub(1)).and_then(lookalike);
    advice.map(|advice| format!("; {advice}")).unwrap_or_default()
}
