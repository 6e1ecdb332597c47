//! Parses a command line into a command, its options and its operands, by the table of a program.

use std::ffi::{OsStr, OsString};
use std::iter::Peekable;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use super::{Command, Flag, Operands, Program, Value, ValueKind};
use crate::unit::suggest;

/// A parsed command line.
#[derive(Debug)]
pub enum Invocation {
    /// Help was requested, for the command with this name or for the program.
    Help(Option<String>),
    /// The version was requested.
    Version,
    /// A command, by the name that the user typed, with its options and operands.
    Command(String, Args),
}

/// The parsed options and operands. Each option is stored by its first name, with its value.
#[derive(Debug, Default)]
pub struct Args {
    options: Vec<(&'static str, Option<OsString>)>,
    /// The arguments that are not options, in order.
    pub operands: Vec<OsString>,
    /// `--help` was typed; the arguments after it are not parsed.
    pub help: bool,
}

impl Program {
    /// Parses the arguments of the program. The error says what is wrong with them.
    pub fn parse(&self, arguments: impl Iterator<Item = OsString>) -> Result<Invocation, String> {
        let (mut args, mut arguments) = (Args::default(), arguments.peekable());
        let options = |command| -> Vec<&'static Flag> { self.options(command).into_iter().chain([&VERSION]).collect() };
        // Parses up to the command, which defines the remaining options and operands.
        args.parse_arguments(&options(None), self.name, &mut arguments, 1)?;
        let name = if args.operands.is_empty() { arguments.next() } else { Some(args.operands.remove(0)) };
        let name = name.map_or_else(|| self.default_command.to_owned(), |name| name.to_string_lossy().into_owned());
        match args {
            Args { help: true, .. } if name.is_empty() => return Ok(Invocation::Help(None)),
            _ if args.has("--version") => return Ok(Invocation::Version),
            _ if name.is_empty() => return Err("no command is given".to_owned()),
            _ => {}
        }
        let command = self.find(&name).ok_or_else(|| unknown_command(&name, self.names()))?;
        let options = options(Some(command));
        if !args.help {
            let unsupported =
                args.options.iter().find(|(option, _)| !options.iter().any(|flag| flag.names[0] == *option));
            if let Some((option, _)) = unsupported {
                return Err(unknown_option(&options, &name, OsStr::new(option)));
            }
            args.parse_arguments(&options, &name, &mut arguments, usize::MAX)?;
        }
        match args {
            Args { help: true, .. } => Ok(Invocation::Help(Some(name))),
            args if args.has("--version") => Ok(Invocation::Version),
            args => {
                self.check_operands(command, &name, &args.operands)?;
                Ok(Invocation::Command(name, args))
            }
        }
    }

    /// Checks that `command` accepts these operands. An error about surplus operands does not show them: one may be a
    /// key.
    fn check_operands(&self, command: &Command, name: &str, operands: &[OsString]) -> Result<(), String> {
        let (missing, max) = match command.operands {
            Operands::None => (None, 0),
            Operands::Units { required } => (required.then_some("the name of a unit"), usize::MAX),
            Operands::Files => (None, usize::MAX),
            Operands::File | Operands::HelpTopic(_) => (None, 1),
            Operands::Word { second, .. } => (None, if second.is_empty() { 1 } else { 2 }),
            Operands::Texts { missing, max, .. } => (Some(missing), max),
        };
        if operands.len() > max {
            return Err(format!("one argument too many after {name}"));
        }
        let first = operands.first().map(|word| word.to_string_lossy());
        match (command.operands, first) {
            (Operands::HelpTopic(_), Some(page)) if !self.allowed_words(command).contains(&&*page) => {
                Err(unknown_command(&page, self.allowed_words(command)))
            }
            (Operands::Word { words, required, .. }, word)
                if word.as_ref().map_or(required, |word| !words.contains(&&**word)) =>
            {
                Err(format!("{name} needs one of {}", words.join(", ")))
            }
            (_, None) => missing.map_or(Ok(()), |missing| Err(format!("{name} needs {missing}"))),
            _ => Ok(()),
        }
    }
}

/// The message for an unknown command, with the nearest of `names` as a suggestion.
fn unknown_command(name: &str, names: impl IntoIterator<Item = &'static str>) -> String {
    format!("there is no command {name:?}{}", suggestion(name, names))
}

impl Args {
    /// Parses the arguments of `name`, a program without commands. The error says what is wrong with them.
    pub fn parse(
        options: &'static [Flag],
        name: &str,
        arguments: impl Iterator<Item = OsString>,
    ) -> Result<Args, String> {
        let (mut args, mut arguments) = (Args::default(), arguments.peekable());
        args.parse_arguments(&options.iter().collect::<Vec<_>>(), name, &mut arguments, usize::MAX)?;
        Ok(args)
    }

    /// Parses `arguments` by these `options` and adds them, until there are `max` operands. `name` is the command or
    /// program for error messages.
    fn parse_arguments(
        &mut self,
        options: &[&'static Flag],
        name: &str,
        arguments: &mut Peekable<impl Iterator<Item = OsString>>,
        max: usize,
    ) -> Result<(), String> {
        while self.operands.len() < max
            && let Some(word) = arguments.next()
        {
            match word.as_bytes() {
                b"--help" | b"-h" => {
                    self.help = true;
                    return Ok(());
                }
                b"--" => self.operands.extend(arguments.by_ref()),
                [b'-', _, ..] => {
                    let mut word = word;
                    while let Some((letter, rest)) = split_bundle(options, &word) {
                        self.options.push((letter, None));
                        word = rest;
                    }
                    let (flag, attached) =
                        find_option(options, &word).ok_or_else(|| unknown_option(options, name, &word))?;
                    let value = match flag.value {
                        Value::None if attached.is_some() => return Err(format!("{name} takes no {word:?}")),
                        Value::None | Value::Optional(_) => attached,
                        Value::OptionalNextWord(_, is_value) => {
                            attached.or_else(|| arguments.next_if(|next| next.to_str().is_some_and(is_value)))
                        }
                        Value::Required(label, kind) => {
                            let value = attached.or_else(|| arguments.next());
                            let value = value.filter(|value| kind == ValueKind::Text || !value.is_empty());
                            Some(value.ok_or_else(|| format!("{} needs {label}", flag.names[0]))?)
                        }
                    };
                    self.options.extend(flag.names.first().map(|first| (*first, value)));
                }
                _ => self.operands.push(word),
            }
        }
        Ok(())
    }

    /// Whether this option, given by its first name, was typed.
    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|(name, _)| *name == option)
    }

    /// The last value of this option, given by its first name; empty if it was typed without a value.
    pub fn value(&self, option: &str) -> Option<&OsStr> {
        let last = self.options.iter().rev().find(|(name, _)| *name == option);
        last.map(|(_, value)| value.as_deref().unwrap_or_default())
    }

    /// Every value of this option, given by its first name, in order.
    pub fn values(&self, option: &str) -> impl Iterator<Item = String> {
        let all = self.options.iter().filter(move |(name, _)| *name == option);
        all.map(|(_, value)| value.as_deref().unwrap_or_default().to_string_lossy().into_owned())
    }

    /// The operands as strings.
    pub fn operand_strings(&self) -> Vec<String> {
        self.operands.iter().map(|word| word.to_string_lossy().into_owned()).collect()
    }

    /// The first operand; empty if there is none.
    pub fn first_operand(&self) -> String {
        self.operand_strings().into_iter().next().unwrap_or_default()
    }

    /// The operands as names of units, without duplicates. Fails if one cannot be the name of a unit.
    pub fn units(&self) -> Result<Vec<String>, String> {
        if let Some(other) = self.operands.iter().find(|unit| !is_unit_name(unit)) {
            return Err(format!("{other:?} is not a unit name"));
        }
        let mut units: Vec<String> = Vec::new();
        for name in self.operand_strings() {
            if !units.contains(&name) {
                units.push(name);
            }
        }
        Ok(units)
    }
}

const VERSION: Flag = Flag { names: &["--version", "-V"], value: Value::None, text: "the version" };

/// Finds the option in `word`, and the value attached to it: `--name=value`, `-nVALUE`.
fn find_option(options: &[&'static Flag], word: &OsStr) -> Option<(&'static Flag, Option<OsString>)> {
    let bytes = word.as_bytes();
    let (name, mut attached) = match bytes.iter().position(|byte| *byte == b'=') {
        Some(at) if bytes.starts_with(b"--") => (bytes.get(..at)?, bytes.get(at + 1..)),
        _ => (bytes, None),
    };
    let find = |name: &[u8]| options.iter().find(|flag| flag.names.iter().any(|known| known.as_bytes() == name));
    let flag = match (find(name), bytes) {
        (Some(flag), _) => flag,
        (None, [b'-', letter, rest @ ..]) if *letter != b'-' => {
            attached = Some(rest);
            find(&[b'-', *letter]).filter(|flag| !matches!(flag.value, Value::None))?
        }
        (None, _) => return None,
    };
    Some((flag, attached.map(|value| OsString::from_vec(value.to_vec()))))
}

/// Splits the first letter off a bundle such as `-fn5`, if it is an option without a value. Returns the first name of
/// that option, and the rest with its own `-`.
fn split_bundle(options: &[&'static Flag], word: &OsStr) -> Option<(&'static str, OsString)> {
    let [b'-', letter, rest @ ..] = word.as_bytes() else { return None };
    let (b'a'..=b'z' | b'A'..=b'Z', [b'a'..=b'z' | b'A'..=b'Z', ..]) = (letter, rest) else { return None };
    let whole = options.iter().any(|flag| flag.names.iter().any(|name| name.as_bytes() == word.as_bytes()));
    let (flag, _) = find_option(options, OsStr::from_bytes(&[b'-', *letter])).filter(|_| !whole)?;
    let first = flag.names.first().filter(|_| matches!(flag.value, Value::None))?;
    Some((first, OsString::from_vec([b"-", rest].concat())))
}

/// The message for an unknown option, with the nearest long option as a suggestion.
fn unknown_option(options: &[&'static Flag], name: &str, word: &OsStr) -> String {
    let text = word.to_string_lossy();
    let given = text.split('=').next().unwrap_or_default();
    let long = options.iter().flat_map(|flag| flag.names).copied().filter(|name| name.len() > 2);
    format!("{name} takes no {word:?}{}", suggestion(given, long))
}

/// A suggestion for the end of a message: the nearest of `names` to `word`; empty if none is near.
fn suggestion<'a>(word: &str, names: impl IntoIterator<Item = &'a str>) -> String {
    suggest::nearest(word, names).map(|near| format!(" (did you mean {near:?}?)")).unwrap_or_default()
}

/// Whether this can be the name of a unit. A path cannot: the name becomes part of a file name.
fn is_unit_name(word: &OsStr) -> bool {
    let bytes = word.as_bytes();
    !bytes.is_empty() && !bytes.starts_with(b".") && !bytes.contains(&b'/')
}
