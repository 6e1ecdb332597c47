//! Command lines of `initctl` and `node-agent`, and their output. Each program has one table of its commands and
//! options; the parser, the help, the completions and the man page are generated from it. Pure: no input or output.

pub mod columns;
pub mod completions;
pub mod help;
mod parser;
pub mod roff;
pub mod size;
pub mod svg;

pub use parser::{Args, Invocation};

/// A program whose first operand is a command.
pub struct Program {
    /// Its name.
    pub name: &'static str,
    /// Its purpose in one line.
    pub about: &'static str,
    /// Every command, in the order of the help.
    pub commands: &'static [Command],
    /// The command that runs if none is typed; empty if a command is required.
    pub default_command: &'static str,
    /// The options of every command. They may also precede the command.
    pub options: &'static [Flag],
    /// Its exit codes and their meanings.
    pub codes: &'static [(u8, &'static str)],
}

/// A row of the table of commands.
pub struct Command {
    /// The commands of this row. All of them have the same options, operands and exit codes.
    pub names: &'static [&'static str],
    /// Its purpose in one line.
    pub brief: &'static str,
    /// Its description; an empty line separates paragraphs.
    pub text: &'static str,
    /// The options that only this command has.
    pub options: &'static [Flag],
    /// The operands that it accepts.
    pub operands: Operands,
    /// Its exit codes and their meanings, without those of a wrong command line.
    pub codes: &'static [(u8, &'static str)],
}

/// Default values for a row of the table: no options, operands or exit codes.
pub const EMPTY_COMMAND: Command =
    Command { names: &[], brief: "", text: "", options: &[], operands: Operands::None, codes: &[] };

/// An option.
pub struct Flag {
    /// Its names, such as `-f` and `--follow`.
    pub names: &'static [&'static str],
    /// Whether it has a value.
    pub value: Value,
    /// Its description.
    pub text: &'static str,
}

impl Flag {
    /// An option without a value.
    pub const fn new(names: &'static [&'static str], text: &'static str) -> Flag {
        Flag { names, value: Value::None, text }
    }

    /// An option that requires a value of this kind. `label` is the name of the value in the help.
    pub const fn with(
        names: &'static [&'static str],
        label: &'static str,
        kind: ValueKind,
        text: &'static str,
    ) -> Flag {
        Flag { names, value: Value::Required(label, kind), text }
    }
}

/// Whether an option takes a value, and where the value is written. The string is the value's placeholder in the help.
#[derive(Clone, Copy)]
pub enum Value {
    /// No value.
    None,
    /// Required: after a space or `=`.
    Required(&'static str, ValueKind),
    /// Optional: only after `=`.
    Optional(&'static str),
    /// Optional: after `=`, or the next word if the function accepts that word.
    OptionalNextWord(&'static str, fn(&str) -> bool),
}

/// The kind of a value, for completions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// Any text.
    Text,
    /// A pid.
    Pid,
    /// A directory.
    Directory,
    /// A file.
    File,
}

/// The operands that a command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operands {
    /// No operands.
    None,
    /// Names of units.
    Units {
        /// Whether at least one is required.
        required: bool,
    },
    /// Files.
    Files,
    /// At most one file.
    File,
    /// The name of a command, or one of these words.
    HelpTopic(&'static [&'static str]),
    /// One of these words.
    Word {
        /// The words.
        words: &'static [&'static str],
        /// Whether it is required.
        required: bool,
        /// The second operand, as shown in the usage; empty if there is none.
        second: &'static str,
    },
    /// Free text. At least one operand is required.
    Texts {
        /// Their name in the usage.
        label: &'static str,
        /// A description of the operand, for the error message if it is missing.
        missing: &'static str,
        /// The maximum number of operands.
        max: usize,
    },
}

impl Program {
    /// Finds the command `name`.
    pub fn find(&self, name: &str) -> Option<&'static Command> {
        self.commands.iter().find(|command| command.names.contains(&name))
    }

    /// The names of all commands.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.commands.iter().flat_map(|command| command.names).copied()
    }

    /// The options that `command` accepts; without a command, the options of all commands.
    fn options(&self, command: Option<&'static Command>) -> Vec<&'static Flag> {
        let commands = command.map_or(self.commands, std::slice::from_ref);
        let own = commands.iter().flat_map(|command| command.options);
        own.chain(self.options).collect()
    }

    /// The accepted values of the first operand of `command`; empty if any is accepted.
    fn allowed_words(&self, command: &Command) -> Vec<&'static str> {
        match command.operands {
            Operands::HelpTopic(more) => self.names().chain(more.iter().copied()).collect(),
            Operands::Word { words, .. } => words.to_vec(),
            Operands::None | Operands::Units { .. } | Operands::Files | Operands::File | Operands::Texts { .. } => {
                Vec::new()
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{Program, Value, help::PAGE_COLUMNS};

    /// Checks that the table of a program is consistent, and that its help fits the width of a page.
    pub fn check(program: &Program) {
        let mut names: Vec<&str> = program.names().collect();
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "{names:?}");
        for command in program.commands {
            let known = |code: &u8| program.codes.iter().any(|(known, _)| known == code);
            assert!(command.codes.iter().all(|(code, _)| known(code)), "{:?}", command.names);
            assert!(!command.brief.is_empty() && !command.text.is_empty(), "{:?}", command.names);
        }
        // An option before the command is parsed as the first command with this option defines it. All definitions must
        // agree.
        let kind = |value: Value| match value {
            Value::None => None,
            Value::Required(_, kind) => Some(Some(kind)),
            Value::Optional(_) | Value::OptionalNextWord(..) => Some(None),
        };
        let flags = program.options(None);
        for flag in &flags {
            let same = |other: &&&super::Flag| other.names.iter().any(|name| flag.names.contains(name));
            let mut alike = flags.iter().filter(same);
            assert!(
                alike.all(|other| other.names == flag.names && kind(other.value) == kind(flag.value)),
                "{:?}",
                flag.names
            );
        }
        for page in program.names().map(|name| program.help_of(name)).chain([program.help()]) {
            assert!(page.lines().all(|line| line.chars().count() <= PAGE_COLUMNS && line == line.trim_end()), "{page}");
        }
    }
}
