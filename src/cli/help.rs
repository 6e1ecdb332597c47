//! Generates the help from the table of commands.

use super::{Command, Flag, Operands, Program, Value};
use crate::cli::columns::wrap_words;

/// The width of a page in columns.
pub const PAGE_COLUMNS: usize = 80;

impl Program {
    /// The output of `help`.
    pub fn help(&self) -> String {
        let Program { name, about, .. } = self;
        let mut page = format!("usage: {name} COMMAND [OPTION...] [ARGUMENT...]\n\n{about}\n\n");
        rows(&mut page, self.commands.iter().map(|command| (command.names.join("|"), command.brief)));
        page.push('\n');
        if !self.options.is_empty() {
            rows(&mut page, self.options.iter().map(|flag| (flag.signature(), flag.text)));
            page.push('\n');
        }
        page.push_str(&format!("`{name} COMMAND --help` says more, `{name} --version` the version.\n\nexit codes:\n"));
        codes(&mut page, self.codes);
        page
    }

    /// The output of `COMMAND --help`; for an unknown command, the help of the program.
    pub fn help_of(&self, name: &str) -> String {
        let Some(command) = self.find(name) else { return self.help() };
        let usage = command.usage();
        let first = format!("usage: {} ", self.name);
        let mut page = wrap_words(usage.iter().map(String::as_str), PAGE_COLUMNS, &first, "           ");
        page.push_str(&format!("\n{}\n\n", command.brief));
        for paragraph in command.text.split("\n\n") {
            page.push_str(&wrapped(paragraph, "", ""));
            page.push('\n');
        }
        if !command.options.is_empty() {
            rows(&mut page, command.options.iter().map(|flag| (flag.signature(), flag.text)));
            page.push('\n');
        }
        if !command.codes.is_empty() {
            page.push_str("exit codes:\n");
            codes(&mut page, command.codes);
        }
        page.trim_end().to_owned() + "\n"
    }
}

impl Command {
    /// The parts of the usage line: the names of the command, its options and its operands.
    pub fn usage(&self) -> Vec<String> {
        let mut parts = vec![self.names.join("|")];
        parts.extend(self.options.iter().map(|flag| {
            let name = flag.names.first().copied().unwrap_or_default();
            match flag.value {
                Value::None => format!("[{name}]"),
                Value::Required(label, _) => format!("[{name} {label}]"),
                Value::Optional(label) | Value::OptionalNextWord(label, _) => format!("[{name}[={label}]]"),
            }
        }));
        parts.extend(match self.operands {
            Operands::None => None,
            Operands::Units { required: false } => Some("[UNIT...]".to_owned()),
            Operands::Units { required: true } => Some("UNIT...".to_owned()),
            Operands::Files => Some("[FILE...]".to_owned()),
            Operands::File => Some("[FILE]".to_owned()),
            Operands::HelpTopic(more) => Some(format!("[{}]", [&["COMMAND"], more].concat().join("|"))),
            Operands::Word { words, required: false, .. } => Some(format!("[{}]", words.join("|"))),
            Operands::Word { words, required: true, second } => {
                Some(format!("{} {second}", words.join("|")).trim_end().to_owned())
            }
            Operands::Texts { label, .. } => Some(label.to_owned()),
        });
        parts
    }
}

impl Flag {
    /// All names of the option, and its value.
    pub fn signature(&self) -> String {
        let names = self.names.join(", ");
        match self.value {
            Value::None => names,
            Value::Required(label, _) => format!("{names} {label}"),
            Value::Optional(label) | Value::OptionalNextWord(label, _) => format!("{names}[={label}]"),
        }
    }
}

/// Appends a table of exit codes and their meanings.
pub fn codes(page: &mut String, codes: &[(u8, &'static str)]) {
    rows(page, codes.iter().map(|(code, text)| (code.to_string(), *text)));
}

/// Appends rows of two columns. The right column is wrapped.
pub fn rows(page: &mut String, rows: impl Iterator<Item = (String, &'static str)>) {
    let rows: Vec<(String, &str)> = rows.collect();
    let width = rows.iter().map(|(left, _)| left.len()).max().unwrap_or(0);
    let rest = " ".repeat(width + 4);
    for (left, right) in rows {
        page.push_str(&wrapped(right, &format!("  {left:width$}  "), &rest));
    }
}

/// Wraps `text` at [`PAGE_COLUMNS`] columns. The first line begins with `first`, the others with `rest`.
pub fn wrapped(text: &str, first: &str, rest: &str) -> String {
    wrap_words(text.split_whitespace(), PAGE_COLUMNS, first, rest)
}
