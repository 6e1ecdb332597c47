//! Checks the command lines of `initctl` and `node-agent`, in their unit tests.

use std::ffi::OsString;
use std::fmt::Debug;
use std::os::unix::ffi::OsStringExt;

use clap::Command;
use cli::help::{PAGE_COLUMNS, built, page};

/// Splits `line` at its spaces. `''` is an empty argument, `_` a space, and `%` a byte that is not UTF-8.
pub fn words(line: &str) -> Vec<OsString> {
    let bytes = |word: &str| {
        word.replace("''", "").replace('_', " ").bytes().map(|byte| if byte == b'%' { 0xff } else { byte }).collect()
    };
    line.split_whitespace().map(|word| OsString::from_vec(bytes(word))).collect()
}

/// Rewrites each row `LINE => MEANING` of `table` with the result of `parse`. Fields with their default are left
/// out, so that a new option changes no row.
pub fn meanings<T: Debug>(table: &str, parse: impl Fn(&str) -> Result<T, String>) -> String {
    let is_default = |field: &&str| [": false,", ": None,", ": [],"].iter().any(|value| field.ends_with(value));
    let rewrite_row = |row: &str| {
        let line = match row.split_once("=>") {
            Some((line, _)) if !row.starts_with('#') => line,
            _ => return format!("{row}\n"),
        };
        let meaning = match parse(line) {
            Ok(parsed) => {
                let text = format!("{parsed:#?}");
                let fields: Vec<&str> = text.lines().map(str::trim).filter(|field| !is_default(field)).collect();
                // Joins the pretty-printed fields on one line, and removes the commas and spaces next to brackets.
                let replacements = [(", )", ")"), (", ]", "]"), (", }", " }"), ("( ", "("), ("[ ", "[")];
                replacements.iter().fold(fields.join(" "), |text, (from, to)| text.replace(from, to))
            }
            Err(mistake) => format!("usage error: {mistake}"),
        };
        format!("{line}=> {meaning}\n")
    };
    table.lines().map(rewrite_row).collect()
}

/// Checks that clap accepts the definition of `program`, and that each of its help pages fits a terminal.
#[track_caller]
pub fn check(program: &Command) {
    let all = built(program.clone());
    for command in all.get_subcommands().chain([&all]) {
        let text = page(program.clone(), command.get_name(), "");
        assert!(text.lines().all(|line| line.chars().count() <= PAGE_COLUMNS), "{text}");
        assert!(!text.contains('…'), "{text}");
        // clap would replace the declared description by the doc comment of the arguments' struct, if it had one.
        let declared = program.find_subcommand(command.get_name()).unwrap_or(program);
        assert!(declared.get_about().is_some(), "{text}");
        assert_eq!(declared.get_about(), command.get_about(), "{text}");
        assert!(command.get_arguments().all(|argument| argument.get_help().is_some()), "{text}");
    }
}
