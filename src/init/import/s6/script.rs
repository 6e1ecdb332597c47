//! What can be known of a script before it runs.

const BYTE_ORDER_MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

/// The first line of a script without its `#!`.
fn interpreter_line(script: &[u8]) -> Option<&[u8]> {
    script.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()
}

/// The interpreter of `script` and its one argument, as the kernel reads them.
pub fn interpreter(script: &[u8]) -> Option<Vec<String>> {
    let line = String::from_utf8_lossy(interpreter_line(script)?);
    let words = line.trim_matches([' ', '\t']).splitn(2, [' ', '\t']);
    Some(words.map(|word| word.trim_start().to_owned()).collect())
}

/// Why the way in which `script` was saved keeps it from running, with the remedy.
pub(super) fn saving_mistake(script: &[u8]) -> Option<&'static str> {
    if BYTE_ORDER_MARKS.iter().any(|mark| script.starts_with(mark)) {
        Some("it begins with a byte order mark, which hides its #! line; save it as UTF-8 without one")
    } else if interpreter_line(script)?.contains(&b'\r') {
        Some("its #! line ends in CR LF; save it with Unix line endings")
    } else {
        None
    }
}

/// Why the exec of `script` has failed, if the cause is in its text. `is_not_found`: the error was `ENOENT`.
pub fn script_mistake(script: &[u8], is_not_found: bool) -> Option<String> {
    match (saving_mistake(script), interpreter(script)) {
        (Some(mistake), _) => Some(mistake.to_owned()),
        (None, Some(words)) => is_not_found.then(|| format!("its interpreter {} is missing", words[0])),
        (None, None) => (!script.starts_with(b"\x7fELF")).then(|| "it has no #! line; add one".to_owned()),
    }
}

/// The first word of a command line of execline, if that is a plain absolute path.
pub(super) fn first_program(command_line: &[u8]) -> Option<String> {
    let text = base::text::decode(command_line).ok()?;
    let word = text.lines().filter_map(|line| line.split_whitespace().next()).find(|word| !word.starts_with('#'))?;
    (word.starts_with('/') && !word.contains(['"', '\\'])).then(|| word.to_owned())
}

/// Checks the quotes and blocks of a command line of execline. Returns whether it has a word.
pub(super) fn check_execline(text: &str) -> Result<bool, &'static str> {
    let mut letters = text.chars().peekable();
    let mut depth = 0_usize;
    let mut has_word = false;

    while let Some(first) = letters.next() {
        if first <= ' ' {
            continue;
        }
        if first == '#' {
            letters.find(|letter| *letter == '\n');
            continue;
        }

        has_word = true;
        let stands_alone = letters.peek().is_none_or(|next| *next <= ' ');
        match first {
            '{' if stands_alone => depth += 1,
            '}' if stands_alone => depth = depth.checked_sub(1).ok_or("a } closes no block; remove it")?,
            _ => skip_word(&mut std::iter::once(first).chain(&mut letters))?,
        }
    }

    if depth > 0 { Err("a { is not closed; put a } at the end of its block, after a blank") } else { Ok(has_word) }
}

fn skip_word(letters: &mut impl Iterator<Item = char>) -> Result<(), &'static str> {
    let mut is_quoted = false;
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => _ = letters.next().ok_or("it ends in a backslash; remove that")?,
            '"' => is_quoted = !is_quoted,
            ..=' ' if !is_quoted => break,
            _ => {}
        }
    }
    if is_quoted { Err("a \" is not closed; add the second one") } else { Ok(()) }
}
