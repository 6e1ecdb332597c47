//! Parses the value of a key: checks its type, and reports errors.

use toml::Spanned;
use toml::de::DeValue;

use super::diagnostic::{Position, RawDiagnostic, literal, quoted};
use super::draft::Draft;
use crate::unit::snapshot::codec::Scalar;
use base::suggest;

/// Characters, beside letters and digits, that separate words or have no special meaning to a shell.
const SHELL_SAFE_CHARS: &str = " \t-_./:,@%+=";
/// Built-in commands of a shell. There are no programs with these names, and `exec` must not precede them.
const SHELL_BUILTINS: [&str; 16] = [
    "!", ".", ":", "cd", "command", "eval", "exec", "exit", "export", "read", "set", "source", "trap", "ulimit",
    "umask", "wait",
];

/// A value from the TOML parser, with its position.
pub type Value<'a> = Spanned<DeValue<'a>>;

/// One key of a unit.
#[derive(Debug)]
pub struct Key {
    pub name: &'static str,
    /// The accepted values, as they follow "write" in a message.
    pub values: &'static str,
    /// The default, in words.
    pub default: &'static str,
    /// Its purpose.
    pub what: &'static str,
    /// Names of this key in other programs, for suggestions.
    pub(crate) aliases: &'static [&'static str],
    /// Parses the value and stores it in the draft.
    pub(crate) parse: fn(&mut Field<'_>, &mut Draft),
}

/// The value of `key` in `unit`, and the list to which its errors are added.
pub(crate) struct Field<'a> {
    pub key: &'static Key,
    pub unit: &'a str,
    pub file: usize,
    pub value: &'a Value<'a>,
    pub found: &'a mut Vec<RawDiagnostic>,
}

impl<'a> Field<'a> {
    /// The position of `value`.
    pub fn position(&self, value: &Value<'_>) -> Position {
        Position { file: self.file, byte: value.span().start }
    }

    /// Reports an error at `value`. `next` says what to do.
    pub fn refuse(&mut self, value: &Value<'_>, cause: impl Into<String>, next: impl Into<String>) {
        let position = self.position(value);
        let text = format!("unable to read {} of unit {}: {}", self.key.name, self.unit, cause.into());
        self.found.push(RawDiagnostic { position, text, suggestion: Some(next.into()) });
    }

    /// Reports an error at `value`, and the accepted values of the key.
    pub fn reject(&mut self, value: &Value<'_>, cause: impl Into<String>) {
        self.refuse(value, cause, format!("write {}", self.key.values));
    }

    /// Reports that `value` has the wrong type, or is not among the accepted values.
    pub fn wrong(&mut self, value: &Value<'_>) {
        self.reject(value, described(value));
    }

    /// Reports a `word` in the value that is not among `known`. `what` is the kind of word.
    pub fn unknown(&mut self, value: &Value<'_>, what: &str, word: &str, known: &[&str]) {
        let next = suggest::meant(word, known.iter().copied(), || format!("write {}", self.key.values));
        self.refuse(value, format!("unknown {what} {}", quoted(word)), next);
    }

    /// Parses the value as a string without NUL.
    pub fn text(&mut self) -> Option<&'a str> {
        self.text_at(self.value)
    }

    /// Parses the value and stores it in `to`. Reports a value of the wrong type.
    pub fn set<T: Scalar>(&mut self, to: &mut T) {
        match T::read(self.value.get_ref()) {
            Some(read) => *to = read,
            None => self.wrong(self.value),
        }
    }

    /// Parses the value as an integer between `min` and `max`.
    pub fn between<T: TryFrom<i64>>(&mut self, min: i64, max: i64) -> Option<T> {
        let DeValue::Integer(number) = self.value.get_ref() else {
            self.wrong(self.value);
            return None;
        };
        let value = match integer::<i64>(self.value) {
            Some(parsed) if (min..=max).contains(&parsed) => T::try_from(parsed).ok(),
            _ => None,
        };
        if value.is_none() {
            self.reject(self.value, format!("{number} is not between {min} and {max}"));
        }
        value
    }

    /// Parses the value as a list, with items of any type.
    pub fn list(&mut self) -> Option<&'a [Value<'a>]> {
        match self.value.get_ref() {
            DeValue::Array(items) => Some(items),
            _ => {
                self.wrong(self.value);
                None
            }
        }
    }

    /// Parses the value as a list of strings. Reports every other item, and then returns `None`.
    pub fn texts(&mut self) -> Option<Vec<(&'a str, &'a Value<'a>)>> {
        let items = self.list()?;
        let texts: Vec<_> = items.iter().filter_map(|item| Some((self.text_at(item)?, item))).collect();
        (texts.len() == items.len()).then_some(texts)
    }

    /// Parses the value as a command: a list of strings, the first not empty.
    pub fn argv(&mut self) -> Option<Vec<String>> {
        if self.value.get_ref().is_str() {
            let next = match shell_line_to_argv(self.text()?) {
                Some(literals) => format!("write a list: {} = [{}]", self.key.name, literals.join(", ")),
                None => "write a list of the program and its arguments".to_owned(),
            };
            self.refuse(self.value, "it is one text, and no shell will split it", next);
            return None;
        }

        let words = self.texts()?;
        match words.first() {
            None => {
                self.refuse(self.value, "the list is empty", "write the program and its arguments");
                None
            }
            Some((program, at)) if program.trim().is_empty() => {
                self.refuse(at, "the program's name is empty", "write the program and its arguments");
                None
            }
            Some(_) => Some(words.into_iter().map(|(word, _)| word.to_owned()).collect()),
        }
    }

    /// Parses `value` as a string without NUL.
    pub fn text_at(&mut self, value: &'a Value<'a>) -> Option<&'a str> {
        match value.get_ref().as_str() {
            Some(text) if text.contains('\0') => {
                self.refuse(value, format!("{} has a zero byte in it", quoted(text)), "remove it");
                None
            }
            Some(text) => Some(text),
            None => {
                self.wrong(value);
                None
            }
        }
    }
}

/// Parses `value` as an integer; `None` if it has another type or is out of range.
pub(crate) fn integer<T: TryFrom<i64>>(value: &Value<'_>) -> Option<T> {
    let DeValue::Integer(number) = value.get_ref() else { return None };
    T::try_from(i64::from_str_radix(number.as_str(), number.radix()).ok()?).ok()
}

/// Describes an invalid value, for a message.
pub(crate) fn described(value: &Value<'_>) -> String {
    match value.get_ref() {
        DeValue::String(text) => format!("{} is not one of its values", quoted(text)),
        DeValue::Integer(_) => "a whole number is not one of its values".to_owned(),
        DeValue::Float(_) => "a number is not one of its values".to_owned(),
        DeValue::Boolean(flag) => format!("{flag} is not one of its values"),
        DeValue::Datetime(_) => "a date is not one of its values".to_owned(),
        DeValue::Array(_) => "a list is not one of its values".to_owned(),
        DeValue::Table(_) => "a table is not one of its values".to_owned(),
    }
}

/// The words, in TOML syntax, of a command that does the same as `line` in a shell. `None` if `line` is not valid input
/// for a shell.
pub fn shell_line_to_argv(line: &str) -> Option<Vec<String>> {
    let line = line.trim_matches([' ', '\t', '\n']);
    let is_single = is_one_command(line)?;
    let first = line.split_ascii_whitespace().next()?;
    let runs_one_program = is_single && is_program(first);
    if runs_one_program && line.chars().all(|letter| letter.is_alphanumeric() || SHELL_SAFE_CHARS.contains(letter)) {
        return Some(line.split_ascii_whitespace().map(literal).collect());
    }
    // With `exec` the program replaces the shell, so that it gets the signals.
    let script = if runs_one_program { format!("exec {line}") } else { line.to_owned() };
    Some(["sh", "-c", &script].map(literal).to_vec())
}

/// Whether a shell takes the first `word` of a command for a program, and not for an assignment or a built-in command.
pub fn is_program(word: &str) -> bool {
    !word.contains('=') && !SHELL_BUILTINS.contains(&word)
}

/// Whether `line` is a single simple command for a shell, as far as this can be found without a shell. `None` if a
/// quotation is not closed.
fn is_one_command(line: &str) -> Option<bool> {
    let mut is_single = true;
    let mut quote = None;
    let mut previous = ' ';
    let mut letters = line.chars();

    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (None | Some('"'), '\\') => {
                letters.next()?;
            }
            (Some(open), _) if open == letter => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(letter),
            // `2>&1` is a redirection.
            (None, '&') if "<>".contains(previous) => {}
            (None, '&' | '|' | ';' | '(' | ')' | '`' | '\n') => is_single = false,
            (None, _) => {}
        }
        previous = letter;
    }

    quote.is_none().then_some(is_single)
}
