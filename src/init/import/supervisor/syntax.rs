//! The syntax inside Supervisor's values, which is that of Python's `%` operator and of its module `shlex`.

use std::collections::BTreeMap;

const BLANKS: [char; 4] = [' ', '\t', '\r', '\n'];
const QUOTES: [char; 2] = ['"', '\''];
const UNCLOSED: &str = "a quotation is not closed; close it, and note that ; or # after a blank begins a comment";
/// The expansions that are numbers.
const NUMBERS: [&str; 2] = ["process_num", "numprocs"];
/// The kernel's limit on one argument or variable of a program.
const MAX_VALUE_BYTES: usize = 128 << 10;

/// Replaces `%%`, and each expansion such as `%(ENV_HOME)s` or `%(process_num)02d`.
pub fn expand<'a>(text: &str, value_of: &dyn Fn(&str) -> Option<&'a String>) -> base::Result<String> {
    let mut expanded = String::new();
    let mut rest = text;

    while expanded.len() <= MAX_VALUE_BYTES
        && let Some((before, after)) = rest.split_once('%')
    {
        expanded.push_str(before);
        if let Some(after) = after.strip_prefix('%') {
            expanded.push('%');
            rest = after;
            continue;
        }

        let named = after.strip_prefix('(').and_then(|after| after.split_once(')'));
        let (name, after) = named.ok_or("a % begins no expansion; write %% for a percent sign")?;
        let value = value_of(name).ok_or_else(|| match name.strip_prefix("ENV_") {
            Some(variable) => format!("the variable {variable} is not set; set it in the container's environment"),
            None => format!("%({name}) cannot be expanded here; for a variable, write %(ENV_{name})s"),
        })?;

        let mut tail =
            after.trim_start_matches(|letter: char| letter.is_ascii_digit() || "-.".contains(letter)).chars();
        let layout = &after[..after.len() - tail.as_str().len()];
        let shown = match tail.next() {
            Some('s') => padded(value, layout, false),
            Some('d' | 'i' | 'u') if NUMBERS.contains(&name) => padded(value, layout, true),
            _ => None,
        };
        expanded.push_str(&shown.ok_or_else(|| format!("%({name}) has no valid format; write %({name})s"))?);
        rest = tail.as_str();
    }

    if expanded.len() + rest.len() > MAX_VALUE_BYTES {
        return Err("it is longer than 128 KiB; shorten it".into());
    }
    Ok(expanded + rest)
}

/// Formats `value` by the flags, the width and the precision in `layout`, such as `02` or `-8.3`.
fn padded(value: &str, layout: &str, is_number: bool) -> Option<String> {
    let number = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u8>().ok().map(usize::from) };
    let (width, value) = match layout.split_once('.') {
        Some((width, digits)) if is_number => (width, format!("{value:0>0$}", number(digits)?)),
        Some((width, length)) => (width, value.chars().take(number(length)?).collect()),
        None => (layout, value.to_owned()),
    };
    Some(match width.strip_prefix('-') {
        Some(width) => format!("{value:<0$}", number(width)?),
        None if is_number && width.starts_with('0') => format!("{value:0>0$}", number(width)?),
        None => format!("{value:>0$}", number(width)?),
    })
}

/// Splits a command into its arguments, as `shlex.split` does.
pub fn split_command(text: &str) -> base::Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut letters = text.chars();

    while let Some(letter) = letters.next() {
        if quote.is_none() && BLANKS.contains(&letter) {
            words.extend(word.take());
            continue;
        }

        let word = word.get_or_insert_default();
        match (quote, letter) {
            (None | Some('"'), '\\') => {
                let next = letters.next().ok_or("it ends in a backslash; remove that")?;
                if quote.is_some() && !['"', '\\'].contains(&next) {
                    word.push('\\');
                }
                word.push(next);
            }
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            _ => word.push(letter),
        }
    }

    words.extend(word);
    match quote {
        Some(_) => Err(UNCLOSED.into()),
        None if words.is_empty() => Err("it is empty; name a program".into()),
        None => Ok(words),
    }
}

/// Parses `environment`. Like Supervisor, it takes any token for the comma, and knows no escapes.
pub fn variables(text: &str) -> base::Result<BTreeMap<String, String>> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_/.+-():".contains(letter);
    let mut tokens = Vec::<String>::new();
    let mut in_word = false;
    let mut letters = text.chars();

    while let Some(letter) = letters.next() {
        match tokens.last_mut() {
            _ if letter == '#' => {
                let (_comment, next_lines) = letters.as_str().split_once('\n').unwrap_or_default();
                letters = next_lines.chars();
            }
            _ if BLANKS.contains(&letter) => in_word = false,
            Some(word) if in_word && (is_plain(letter) || QUOTES.contains(&letter)) => word.push(letter),
            _ if QUOTES.contains(&letter) => {
                let (inside, rest) = letters.as_str().split_once(letter).ok_or(UNCLOSED)?;
                tokens.push(format!("{letter}{inside}{letter}"));
                letters = rest.chars();
            }
            _ => {
                tokens.push(letter.to_string());
                in_word = is_plain(letter);
            }
        }
    }

    let mut variables = BTreeMap::new();
    // Each variable has four tokens: the name, `=`, the value and the comma.
    for tokens in tokens.chunks(4) {
        match tokens {
            [name, sign, value, ..] if sign == "=" => {
                variables.insert(name.clone(), value.trim_matches(QUOTES).to_owned())
            }
            _ => return Err("it is no list of variables; write A=\"1\",B=\"2\", with each value in quotes".into()),
        };
    }

    Ok(variables)
}
