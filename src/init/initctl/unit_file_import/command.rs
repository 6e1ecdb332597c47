//! The command lines of a unit file, as in systemd.service(5), and the same commands as an argument list or a script.

use std::collections::{BTreeMap, BTreeSet};

use super::syntax::{UnitFile, split_value, split_words};
use super::values::exit_code;
use base::signal;

/// A part of an argument.
#[derive(Clone, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// `${NAME}`: the value as it is.
    Variable(String),
    /// `$NAME` as a whole word: as many arguments as the value has words.
    Words(String),
}

#[derive(Clone)]
pub struct Command {
    /// The key that it comes from.
    pub key: &'static str,
    /// The program and its arguments, each in pieces.
    words: Vec<Vec<Piece>>,
    /// The prefix `-`: a failure counts as success.
    pub may_fail: bool,
    /// The exit codes of `SuccessExitStatus=`, after which the next command runs.
    pub success_codes: Vec<String>,
    /// The prefix `+` or `!`: it runs as root, whatever `User=` says.
    pub is_privileged: bool,
    /// The prefix `+`: `NoNewPrivileges=` does not apply to it either.
    pub is_unconfined: bool,
    /// The prefix `@` has given it another `argv[0]`, which is lost.
    pub is_renamed: bool,
}

impl Command {
    /// Parses one value of `key`, which may have several commands with `;` between them. `known` has the variables whose
    /// values are certain. `None` if systemd would refuse the line.
    pub fn parse(file: &UnitFile, key: &'static str, line: &str, known: &Variables) -> Option<Vec<Command>> {
        let words = split_words(line)?;
        let statuses = file.take_all("Service", "SuccessExitStatus").into_iter().flat_map(str::split_whitespace);
        let codes: Vec<String> = statuses.filter_map(exit_code).map(|code| code.to_string()).collect();
        let commands = words.split(|word| word.source == ";").filter_map(|words| words.split_first());

        let mut parsed = Vec::new();
        for (first, arguments) in commands {
            let program = first.text.trim_start_matches(['@', '-', ':', '+', '!']);
            let prefix = first.text.strip_suffix(program)?;
            let is_renamed = prefix.contains('@');

            let mut words = vec![vec![Piece::Text(file.expand(program))]];
            // With `@`, the first argument is the `argv[0]`.
            let skipped = if is_renamed { 1 } else { 0 };
            for word in arguments.iter().skip(skipped) {
                let text = if word.source == "\\;" { ";".to_owned() } else { file.expand(&word.text) };
                if prefix.contains(':') {
                    words.push(vec![Piece::Text(text)]);
                } else {
                    words.extend(substitute(&text, known));
                }
            }

            // Of the prefixes, `!!` is ignored: it has an effect only on kernels without ambient capabilities.
            let may_fail = prefix.contains('-');
            let is_unconfined = prefix.contains('+');
            let is_privileged = is_unconfined || prefix.matches('!').count() == 1;
            let command = Command {
                key,
                words,
                may_fail,
                success_codes: codes.clone(),
                is_privileged,
                is_unconfined,
                is_renamed,
            };

            // `|` asks for the user's login shell.
            if program.is_empty() || program.starts_with('|') {
                return None;
            }
            parsed.push(command);
        }

        Some(parsed)
    }

    /// The program and its arguments; `None` if they depend on a variable.
    pub fn argv(&self) -> Option<Vec<String>> {
        let text = |piece: &Piece| if let Piece::Text(text) = piece { Some(text.clone()) } else { None };
        self.words.iter().map(|word| word.iter().map(text).collect()).collect()
    }

    /// The program, and those arguments that depend on no variable.
    pub fn fixed_words(&self) -> Vec<String> {
        let text =
            |word: &Vec<Piece>| if let [Piece::Text(text)] = word.as_slice() { Some(text.clone()) } else { None };
        self.words.iter().filter_map(text).collect()
    }

    /// The variables in its arguments.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.words.iter().flatten().filter_map(|piece| match piece {
            Piece::Variable(name) | Piece::Words(name) => Some(name.as_str()),
            Piece::Text(_) => None,
        })
    }

    /// The variables that are split into words.
    pub fn split_variables(&self) -> impl Iterator<Item = &str> {
        self.words
            .iter()
            .flatten()
            .filter_map(|piece| if let Piece::Words(name) = piece { Some(&**name) } else { None })
    }

    /// Whether it needs the pid of the main process, which no command of a unit gets.
    pub fn needs_main_pid(&self) -> bool {
        let mentions = |piece: &Piece| match piece {
            Piece::Text(text) => text.contains("$MAINPID") || text.contains("${MAINPID"),
            Piece::Variable(name) | Piece::Words(name) => name == "MAINPID",
        };
        self.words.iter().flatten().any(mentions)
    }

    /// The signal that it sends to the main process, if it is `kill` and has no other target.
    pub fn signal(&self) -> Option<String> {
        let (target, words) = self.words.split_last()?;
        let [Piece::Variable(target) | Piece::Words(target)] = target.as_slice() else { return None };
        if target != "MAINPID" {
            return None;
        }
        let argv = Command { words: words.to_vec(), ..self.clone() }.argv()?;
        let argv: Vec<&str> = argv.iter().map(String::as_str).collect();
        let (program, options) = argv.split_first()?;
        if program.rsplit('/').next() != Some("kill") {
            return None;
        }

        let name = match options {
            [] => "TERM",
            ["-s" | "--signal", name] => name,
            [option] => option.strip_prefix("--signal=").or_else(|| option.strip_prefix('-'))?,
            _ => return None,
        };
        let by_number = name.parse::<i32>().ok().and_then(|number| nix::sys::signal::Signal::try_from(number).ok());
        let name = by_number.map_or(name, |known| known.as_str());
        signal::parse(name).map(signal::name)
    }

    /// The command in the syntax of a shell.
    fn shell(&self) -> String {
        let piece = |piece: &Piece| match piece {
            Piece::Text(text) => quoted(text),
            Piece::Variable(name) => format!("\"${{{name}}}\""),
            Piece::Words(name) => format!("${name}"),
        };
        self.words.iter().map(|word| word.iter().map(piece).collect::<String>()).collect::<Vec<_>>().join(" ")
    }

    /// The command as a step of a script, after which the script goes on.
    fn step(&self) -> String {
        let text = self.shell();
        // For a name without a path the shell would prefer its builtin, such as `echo` or `test`. `exec` runs the
        // program.
        let text = if text.trim_start_matches('\'').starts_with('/') { text } else { format!("(exec {text})") };
        match self.success_codes.join("|") {
            _ if self.may_fail => format!("{{ {text} || true; }}"),
            codes if codes.is_empty() => text,
            codes => format!("{{ {text} || {{ set -- $?; case $1 in {codes}) ;; *) exit $1;; esac; }}; }}"),
        }
    }
}

pub type Variables = BTreeMap<String, String>;

/// The arguments that run `commands` in order until one fails. With `keeps_pid` the last one replaces the shell, even if
/// it may fail. `defaults` are set first, unless the environment has them. `guard` is the start of the script.
pub fn invocation(commands: &[Command], keeps_pid: bool, defaults: &Variables, guard: &str) -> Vec<String> {
    let Some((last, first)) = commands.split_last() else { return vec!["/bin/true".to_owned()] };
    let replaces_shell = keeps_pid || !last.may_fail;
    let is_alone = first.is_empty() && defaults.is_empty() && guard.is_empty();
    if is_alone
        && replaces_shell
        && let Some(argv) = last.argv()
    {
        return argv;
    }

    let mut script = guard.to_owned();
    // systemd does not expand `*` in the value of a variable.
    if commands.iter().flat_map(Command::split_variables).next().is_some() {
        script.push_str("set -f; ");
    }
    for (name, value) in defaults {
        script.push_str(&format!("[ \"${{{name}+set}}\" ] || export {name}={}; ", quoted(value)));
    }

    script.extend(first.iter().map(|command| command.step() + " && "));
    script.push_str(&if replaces_shell { format!("exec {}", last.shell()) } else { last.step() });
    // The path is absolute, because the unit's own `PATH` may lack the shell.
    vec!["/bin/sh".to_owned(), "-c".to_owned(), script]
}

/// The names of the variables in the arguments of `commands`.
pub fn used_variables<'a>(commands: impl IntoIterator<Item = &'a Command>) -> BTreeSet<&'a str> {
    commands.into_iter().flat_map(Command::variables).collect()
}

/// Whether systemd and a shell accept this name of a variable.
pub fn is_variable_name(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && name.bytes().next().is_some_and(|first| !first.is_ascii_digit())
}

/// The arguments that one word becomes. Only `$NAME` as a whole word and `${NAME}` are variables, and `$$` is `$`.
fn substitute(word: &str, known: &Variables) -> Vec<Vec<Piece>> {
    if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
        return match known.get(name).and_then(|value| split_value(value)) {
            Some(words) => words.into_iter().map(|word| vec![Piece::Text(word.text)]).collect(),
            None if is_variable_name(name) => vec![vec![Piece::Words(name.to_owned())]],
            // No variable has such a name, so the word vanishes.
            None => Vec::new(),
        };
    }

    let mut pieces = Vec::new();
    let mut text = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('$') {
        text.push_str(before);

        match split_braced_name(after) {
            Some((name, later)) => {
                rest = later;
                if let Some(value) = known.get(name) {
                    text.push_str(value);
                } else if is_variable_name(name) {
                    if !text.is_empty() {
                        pieces.push(Piece::Text(std::mem::take(&mut text)));
                    }
                    pieces.push(Piece::Variable(name.to_owned()));
                }
            }
            None => {
                text.push('$');
                rest = after.trim_prefix('$');
            }
        }
    }

    text.push_str(rest);
    if pieces.is_empty() || !text.is_empty() {
        pieces.push(Piece::Text(text));
    }
    vec![pieces]
}

/// Splits `{NAME}REST` into `NAME` and `REST`. `None` for any other text: systemd leaves `${NAME:-default}` to the
/// program.
fn split_braced_name(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.strip_prefix('{')?.split_once('}')?;
    if name.contains(':') { None } else { Some((name, rest)) }
}

/// `text` as one word of a shell.
pub fn quoted(text: &str) -> String {
    let is_bare = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:=,+@%".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_bare) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}
