//! Adapts clap for `initctl` and `node-agent`: options may precede the command, and a usage error is one line that
//! shows no secret. Pure: the caller prints the help or the error, and chooses the exit code.
#![forbid(unsafe_code)]

pub mod help;

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Parser};

use base::suggest::nearest;
use base::text::printable;

/// A parsed command line.
#[derive(Debug, PartialEq, Eq)]
pub enum Invocation<T> {
    /// Asks for the help of the command with this name. Any other name stands for the program.
    Help(String),
    Version,
    Run(T),
}

/// Parses the `arguments` after the program's name. The error says what is wrong with them.
pub fn parse<T: Parser>(arguments: Vec<OsString>) -> Result<Invocation<T>, String> {
    parse_without_suggesting(arguments, &[])
}

/// Like [`parse`]. A typo that is nearest to one of the commands `internal` gets no suggestion.
pub fn parse_without_suggesting<T: Parser>(
    mut arguments: Vec<OsString>,
    internal: &[&str],
) -> Result<Invocation<T>, String> {
    let mut program = T::command().no_binary_name(true).args_override_self(true).disable_help_subcommand(true);
    let mut name = program.get_name().to_owned();

    if program.has_subcommands() {
        let position = first_operand(&program, &arguments);
        if contains_option(&arguments[..position.unwrap_or(arguments.len())], VERSION) {
            return Ok(Invocation::Version);
        }
        // clap accepts the options of a command only after its name.
        if let Some(position) = position {
            arguments[..=position].rotate_right(1);
            name = arguments[0].to_string_lossy().into_owned();
        }
    }

    let matches = program.try_get_matches_from_mut(&arguments);
    let error = match matches.and_then(|mut matches| T::from_arg_matches_mut(&mut matches)) {
        Ok(parsed) => return Ok(Invocation::Run(parsed)),
        Err(error) => error,
    };

    let invalid = error_context(&error, ContextKind::InvalidArg).first().copied().unwrap_or_default();
    // `--version` is not declared to clap, which therefore reports it as an unknown option.
    let stopped_at_version = VERSION.contains(&invalid);
    // `--help` and `--version` work even if operands or values are invalid, but not after an unknown command or option.
    let are_names_known = match error.kind() {
        ErrorKind::UnknownArgument => stopped_at_version || !is_option(invalid),
        kind => kind != ErrorKind::InvalidSubcommand,
    };

    // clap stops at the first error, so it may not have reached either option.
    let has_help = are_names_known && contains_option(&arguments, HELP);
    let has_version = are_names_known && contains_option(&arguments, VERSION);
    if error.kind() == ErrorKind::DisplayHelp || has_help {
        Ok(Invocation::Help(name))
    } else if stopped_at_version || has_version {
        Ok(Invocation::Version)
    } else {
        let command = program.find_subcommand(&name).unwrap_or(&program);
        Err(printable(&message(&error, command, &name, internal)))
    }
}

/// Describes a usage error of `command` in one line. `name` is the name that was typed for it. An operand may be a key,
/// so the message quotes an unexpected one only if it resembles a valid word.
fn message(error: &clap::Error, command: &Command, name: &str, internal: &[&str]) -> String {
    let invalid = error_context(error, ContextKind::InvalidArg).first().copied().unwrap_or_default();
    let suggestion = |near: Option<&str>| near.map(|near| format!(" (did you mean {near:?}?)")).unwrap_or_default();
    let operand = command.get_positionals().find(|operand| operand.to_string() == invalid);
    let values = operand.map(Arg::get_possible_values).unwrap_or_default();
    let words: Vec<&str> = values.iter().map(PossibleValue::get_name).collect();

    match error.kind() {
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            "no command is given".to_owned()
        }
        ErrorKind::InvalidSubcommand => {
            let near = nearest(name, command.get_subcommands().map(Command::get_name));
            format!("there is no command {name:?}{}", suggestion(near.filter(|near| !internal.contains(near))))
        }
        ErrorKind::UnknownArgument if is_option(invalid) => {
            let longs = command.get_arguments().filter(|option| !option.is_hide_set()).filter_map(Arg::get_long);
            let options: Vec<String> = longs.map(|long| format!("--{long}")).collect();
            format!("{name} takes no {invalid:?}{}", suggestion(nearest(invalid, options.iter().map(String::as_str))))
        }
        ErrorKind::UnknownArgument => format!("one argument too many after {name}"),
        ErrorKind::InvalidValue | ErrorKind::MissingRequiredArgument if !words.is_empty() => {
            let word = error_context(error, ContextKind::InvalidValue).first().copied();
            match word.and_then(|word| Some((word, nearest(word, words.iter().copied())?))) {
                Some((word, near)) => format!("{name} has no {word:?}{}", suggestion(Some(near))),
                None => format!("{name} needs one of {}", words.join(", ")),
            }
        }
        // clap's own message is the first paragraph; the others point to the help.
        _ => {
            let text = error.to_string();
            let paragraph = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
            paragraph.split_whitespace().collect::<Vec<_>>().join(" ")
        }
    }
}

/// The texts that `error` has of this `kind`.
fn error_context(error: &clap::Error, kind: ContextKind) -> Vec<&str> {
    match error.get(kind) {
        Some(ContextValue::String(text)) => vec![text],
        Some(ContextValue::Strings(texts)) => texts.iter().map(String::as_str).collect(),
        _ => Vec::new(),
    }
}

/// Whether `word` is an option. A single `-` is an operand.
fn is_option(word: &str) -> bool {
    word.starts_with('-') && word != "-"
}

pub const HELP: &[&str] = &["--help", "-h"];
pub const VERSION: &[&str] = &["--version", "-V"];

/// Whether one of `options` is among the `arguments` before `--`.
pub fn contains_option(arguments: &[OsString], options: &[&str]) -> bool {
    let mut arguments = arguments.iter().take_while(|argument| *argument != "--");
    arguments.any(|argument| options.iter().any(|option| argument == option))
}

/// The index of the first argument that is neither an option nor the value of one.
pub fn first_operand(program: &Command, arguments: &[OsString]) -> Option<usize> {
    let mut indexed = arguments.iter().enumerate();
    while let Some((index, argument)) = indexed.next() {
        match argument.as_encoded_bytes() {
            b"--" => return indexed.next().map(|(index, _)| index),
            [b'-', _, ..] if takes_next_word(program, argument) => _ = indexed.next(),
            [b'-', _, ..] => {}
            _ => return Some(index),
        }
    }
    None
}

/// Whether the argument after `option` is its value. `option` may be a bundle such as `-fn`. The first command of
/// `program` that has the option decides; the later ones are not built.
pub fn takes_next_word(program: &Command, option: &OsStr) -> bool {
    let option = option.to_string_lossy();
    match (option.strip_prefix("--"), option.strip_prefix('-')) {
        (Some(long), _) => {
            let is_alias = |argument: &Arg| argument.get_all_aliases().is_some_and(|aliases| aliases.contains(&long));
            !long.contains('=')
                && takes_value(program, &|argument| argument.get_long() == Some(long) || is_alias(argument))
        }
        (None, Some(letters)) => {
            // In a bundle, the first letter that takes a value takes the rest of the bundle. So the next word is the
            // value only if that letter is the last one.
            let with_value =
                letters.find(|letter| takes_value(program, &|argument| argument.get_short() == Some(letter)));
            with_value.is_some_and(|index| index + 1 == letters.len())
        }
        (None, None) => false,
    }
}

/// Whether the option that `is_named` selects takes a separate value, in `program` or else in one of its commands.
fn takes_value(program: &Command, is_named: &dyn Fn(&Arg) -> bool) -> bool {
    if let Some(answer) = takes_value_in(program, is_named) {
        return answer;
    }

    for command in program.get_subcommands() {
        let mut command = command.clone();
        command.build();
        if let Some(answer) = takes_value_in(&command, is_named) {
            return answer;
        }
    }
    false
}

/// Like [`takes_value`], for `command` alone; `None` if it has no such option.
fn takes_value_in(command: &Command, is_named: &dyn Fn(&Arg) -> bool) -> Option<bool> {
    let option = command.get_arguments().find(|argument| is_named(argument))?;
    Some(option.get_action().takes_values() && !option.is_require_equals_set())
}

/// A parser of text that replaces bytes that are not UTF-8. Such a name is then unknown, instead of a usage error.
pub fn lossy_text() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|text| text.to_string_lossy().into_owned())
}

/// Parses the value of an option such as `--wait[=SECONDS]`. An empty value gives `default`.
pub fn seconds_or(text: &str, default: Duration) -> Result<Duration, &'static str> {
    if text.is_empty() {
        return Ok(default);
    }
    text.parse().map(Duration::from_secs).map_err(|_| "it is not a number of seconds")
}
