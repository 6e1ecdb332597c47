//! The warnings of `initctl check`: settings that are valid, but probably not intended.

use super::job_lint;
use base::text::placeholder::{variable, variable_length};
use units::unit::parser::diagnostic::{RawDiagnostic, located};
use units::unit::parser::draft::Draft;
use units::unit::parser::parse_and_inspect;
use units::unit::parser::value::{is_program, shell_line_to_argv};
use units::unit::table::attributes::UserOrGroup;
use units::unit::{Diagnostic, Table, Unit, literal};

/// Programs that expand variables themselves.
const SHELLS: [&str; 8] = ["sh", "ash", "bash", "busybox", "dash", "ksh", "mksh", "zsh"];

/// Returns warnings for settings in `files` that are valid, but probably not intended; none if the files have mistakes.
pub fn lint(files: &[(String, String)]) -> Vec<Diagnostic> {
    parse_with_warnings(files).map(|(_, warnings)| warnings).unwrap_or_default()
}

/// Returns the table and its warnings, or its mistakes.
pub(crate) fn parse_with_warnings(files: &[(String, String)]) -> Result<(Table, Vec<Diagnostic>), Vec<Diagnostic>> {
    let mut found = Vec::new();
    let table = parse_and_inspect(files, |drafts| {
        for draft in drafts.iter().filter(|draft| draft.unit.enabled) {
            check_disabled_dependencies(draft, drafts, &mut found);
            job_lint::check(draft, drafts, &mut found);
            check_shell_syntax(draft, &mut found);
            check_unsplit_commands(draft, &mut found);
            check_placeholders(draft, &mut found);
            check_condition(draft, &mut found);
            check_variable_names(draft, &mut found);
            check_early_exec(draft, &mut found);
        }
    })?;
    Ok((table, located(files, found)))
}

/// Warns if an enabled unit waits for a disabled one.
fn check_disabled_dependencies(draft: &Draft, drafts: &[Draft], found: &mut Vec<RawDiagnostic>) {
    let unit = &draft.unit.name;
    for (key, references) in draft.references() {
        for reference in references.iter().filter(|reference| key != "wants" && !reference.optional) {
            let name = &reference.name;
            if drafts.iter().find(|other| other.unit.name == *name).is_none_or(|other| other.unit.enabled) {
                continue;
            }
            let text =
                format!("{key} of unit {unit} has {name}, which is switched off: {unit} waits until it is started");
            let next = match key {
                "needs" => format!("write \"{name}?\" to start without it, or remove enabled = false from unit {name}"),
                _ => format!("remove it, or remove enabled = false from unit {name}"),
            };
            found.push(RawDiagnostic { position: reference.position, text, suggestion: Some(next) });
        }
    }
}

/// The commands of `unit`. Each comes with its key in the unit, and with the innermost key, which the messages name:
/// `probe` for a command inside `ready` or `health`.
fn commands(unit: &Unit) -> [(&'static str, &'static str, Option<&Vec<String>>); 5] {
    [
        ("exec", "exec", Some(&unit.exec)),
        ("stop", "stop", unit.stop.as_ref()),
        ("finish", "finish", unit.finish.as_ref()),
        ("ready", "probe", unit.ready.probe().map(|probe| &probe.argv)),
        ("health", "probe", unit.health.as_ref().map(|health| &health.probe.argv)),
    ]
}

/// Warns of a `$NAME`, or an operator such as `&&`, in a command that runs without a shell.
fn check_shell_syntax(draft: &Draft, found: &mut Vec<RawDiagnostic>) {
    let Unit { name, env, .. } = &draft.unit;
    let position = |key: &str| draft.key_positions.get(key).copied().unwrap_or(draft.name_position);

    for (key, inner_key, command) in commands(&draft.unit) {
        let is_plain = |argv: &&Vec<String>| !argv.iter().any(|word| is_shell(word)) && unsplit(argv).is_none();
        let Some(argv) = command.filter(is_plain) else { continue };
        let text = match (argv.iter().find_map(|word| variable(word)), operator(argv)) {
            (Some(variable), _) => format!("{inner_key} of unit {name} has {variable} in it, and no shell expands it"),
            (None, Some(operator)) => {
                format!(
                    "{inner_key} of unit {name} has {operator:?} in it, which is an argument where there is no shell"
                )
            }
            (None, None) => continue,
        };

        let next = match argv.as_slice() {
            // Suggest the command without `&`: PID 1 does not wait for a service, and loses one that goes into the
            // background.
            [argv @ .., last]
                if last == "&" && operator(argv).is_none() && argv.iter().all(|word| variable(word).is_none()) =>
            {
                argv.iter().map(|word| literal(word)).collect::<Vec<_>>().join(", ")
            }
            _ => ["sh", "-c", &script(argv)].map(literal).join(", "),
        };

        found.push(RawDiagnostic {
            position: position(key),
            text,
            suggestion: Some(format!("write {inner_key} = [{next}]")),
        });
    }

    for (env_name, value) in env {
        let Some(variable) = variable(value) else { continue };
        let text = format!("env of unit {name} has {variable} in the value of {env_name}, and nothing expands it");
        found.push(RawDiagnostic {
            position: position("env"),
            text,
            suggestion: Some("write the whole value".to_owned()),
        });
    }
}

/// Warns of a placeholder of supervisord in any value, and of a variable in a name or a path.
fn check_placeholders(draft: &Draft, found: &mut Vec<RawDiagnostic>) {
    let Unit { name, env, attributes, when, time_zone, .. } = &draft.unit;
    let mut warn = |key: &str, placeholder: Option<&str>| {
        let Some(placeholder) = placeholder else { return };
        found.push(RawDiagnostic {
            position: draft.key_positions.get(key).copied().unwrap_or(draft.name_position),
            text: format!("{key} of unit {name} has {placeholder} in it, and nothing expands it"),
            suggestion: Some("write the value itself".to_owned()),
        });
    };

    for (key, _, command) in commands(&draft.unit) {
        warn(key, command.into_iter().flatten().find_map(|word| expansion(word)));
    }
    warn("env", env.values().find_map(|value| expansion(value)));

    let wanted = when.env.as_ref().and_then(|condition| Some(condition.split_once('=')?.1.to_owned()));
    let values: [(&str, Vec<&String>); 10] = [
        ("user", names(attributes.user.as_slice())),
        ("group", names(attributes.group.as_slice())),
        ("groups", names(attributes.groups.as_deref().unwrap_or_default())),
        ("cwd", attributes.cwd.iter().collect()),
        ("pid-file", attributes.pid_file.iter().collect()),
        ("env-file", attributes.env_file.iter().map(|file| &file.path).collect()),
        ("secrets", attributes.secrets.values().collect()),
        ("folders", attributes.folders.iter().map(|folder| &folder.path).collect()),
        ("time-zone", time_zone.iter().collect()),
        ("when", when.path.iter().chain(&when.program).chain(&wanted).collect()),
    ];
    for (key, texts) in values {
        warn(key, texts.iter().find_map(|text| any_placeholder(text)));
    }
}

/// A variable of a shell in `text`, or else an expansion of supervisord.
fn any_placeholder(text: &str) -> Option<&str> {
    variable(text).or_else(|| braced(text)).or_else(|| expansion(text))
}

/// The users or groups that are given by name.
fn names(ids: &[UserOrGroup]) -> Vec<&String> {
    ids.iter().filter_map(|id| if let UserOrGroup::Name(name) = id { Some(name) } else { None }).collect()
}

/// The first `${...}` in `text`, such as `${PUID:-1000}`.
fn braced(text: &str) -> Option<&str> {
    let rest = text.get(text.find("${")?..)?;
    rest.get(..=rest.find('}')?)
}

/// The first expansion of supervisord in `text`. Other names are meant for the program, as in gunicorn's `%(h)s`.
fn expansion(text: &str) -> Option<&str> {
    let starts =
        ["%(ENV_", "%(here)", "%(program_name)", "%(process_num)", "%(group_name)", "%(host_node_name)", "%(numprocs)"];
    let rest = text.get(starts.iter().find_map(|start| text.find(start))?..)?;
    rest.get(..=rest.find(')')?)
}

fn is_variable_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|letter| letter.is_alphanumeric() || "_.-".contains(letter))
}

/// Warns of a name in `env` that is probably a slip. Names such as `Logging:Level` and `hosts[0]` are in use.
fn check_variable_names(draft: &Draft, found: &mut Vec<RawDiagnostic>) {
    for name in draft.unit.env.keys().filter(|name| !is_variable_name(&name.replace([':', '[', ']'], "_"))) {
        found.push(RawDiagnostic {
            position: draft.key_positions.get("env").copied().unwrap_or(draft.name_position),
            text: format!("env of unit {} takes the name {} literally", draft.unit.name, literal(name)),
            suggestion: Some("write a name of letters, digits and _".to_owned()),
        });
    }
}

/// Warns of a script such as `exec migrate && serve`, whose second command never runs.
fn check_early_exec(draft: &Draft, found: &mut Vec<RawDiagnostic>) {
    for (key, inner_key, command) in commands(&draft.unit) {
        let Some([shell, _, script]) = command.map(Vec::as_slice) else { continue };
        // A redirection alone does not replace the shell, and an operator in quotes belongs to an argument.
        let rest = script
            .strip_prefix("exec ")
            .filter(|rest| rest.starts_with(|first: char| first.is_alphabetic() || "/.".contains(first)));
        let plain = rest.and_then(|rest| rest.split(['"', '\'', '\\', '(', '`', '|']).next()).unwrap_or_default();
        if is_shell(shell) && (plain.contains("&&") || plain.trim_end_matches([' ', ';']).contains(';')) {
            found.push(RawDiagnostic {
                position: draft.key_positions.get(key).copied().unwrap_or(draft.name_position),
                text: format!("{inner_key} of unit {} runs only the first command of its script", draft.unit.name),
                suggestion: Some("move the word exec before the last command".to_owned()),
            });
        }
    }
}

/// Warns of a condition on a name that no variable has.
fn check_condition(draft: &Draft, found: &mut Vec<RawDiagnostic>) {
    let Some(condition) = &draft.unit.when.env else { return };
    let (name, value) = condition.split_once('=').unwrap_or((condition, ""));
    if !is_variable_name(name) || value.starts_with(['=', '"', '\'', ' ']) {
        found.push(RawDiagnostic {
            position: draft.key_positions.get("when").copied().unwrap_or(draft.name_position),
            text: format!(
                "when of unit {} takes {} literally, so the unit is skipped",
                draft.unit.name,
                literal(condition)
            ),
            suggestion: Some("write \"NAME\", \"NAME=value\", or \"NAME=\" for a variable that is not set".to_owned()),
        });
    }
}

/// Warns of commands whose first word is no program.
fn check_unsplit_commands(draft: &Draft, found: &mut Vec<RawDiagnostic>) {
    for (key, inner_key, command) in commands(&draft.unit) {
        let Some((problem, argv)) = command.and_then(|argv| unsplit(argv)) else { continue };
        found.push(RawDiagnostic {
            position: draft.key_positions.get(key).copied().unwrap_or(draft.name_position),
            text: format!("{inner_key} of unit {} {problem}", draft.unit.name),
            suggestion: Some(format!("write {inner_key} = [{}]", argv.join(", "))),
        });
    }
}

/// If `argv` is a whole command line in one word, or a healthcheck of Docker: the problem, and the words to write.
fn unsplit(argv: &[String]) -> Option<(&'static str, Vec<String>)> {
    const DOCKER: &str = "begins with a word of Docker's healthchecks, which is no program";
    let in_shell = |line: &str| ["sh", "-c", line].map(literal).to_vec();
    let split = |line: &str| shell_line_to_argv(line).unwrap_or_else(|| in_shell(line));
    match argv {
        [first, rest @ ..] if first == "CMD-SHELL" => Some((DOCKER, in_shell(&rest.join(" ")))),
        [first, rest @ ..] if first == "CMD" => Some((DOCKER, rest.iter().map(|word| literal(word)).collect())),
        [line] => match line.trim().split_once(char::is_whitespace)? {
            ("CMD-SHELL" | "CMD", rest) => Some((DOCKER, split(rest))),
            _ => Some(("is one program with blanks in its name, and no shell splits it", split(line))),
        },
        _ => None,
    }
}

fn is_shell(word: &str) -> bool {
    word.rsplit('/').next().is_some_and(|name| SHELLS.contains(&name))
}

/// Words that only a shell interprets: separators of commands, and redirections.
const SEPARATORS: [&str; 5] = ["&", "&&", ";", "|", "||"];
const REDIRECTIONS: [&str; 8] = ["&>", "2>", "2>&1", "2>>", "<", ">", ">&2", ">>"];

/// The first of these operators among the arguments of `argv`.
fn operator(argv: &[String]) -> Option<&str> {
    // `find` ends the command of its -exec with `;`.
    let ends_find_command =
        |word: &str| word == ";" && argv.iter().any(|word| word.starts_with("-exec") || word.starts_with("-ok"));
    let is_operator =
        |word: &&str| (SEPARATORS.contains(word) || REDIRECTIONS.contains(word)) && !ends_find_command(word);
    argv.iter().skip(1).map(String::as_str).find(is_operator)
}

/// A shell script that runs `argv` with their variables expanded. If it is a single command, `exec` replaces the
/// shell.
fn script(argv: &[String]) -> String {
    let has_separator = argv.iter().any(|word| SEPARATORS.contains(&word.as_str()));
    let mut words = Vec::with_capacity(argv.len() + 1);
    if !has_separator && argv.first().is_some_and(|first| is_program(first)) {
        words.push("exec".to_owned());
    }

    let assignments = argv.iter().take_while(|word| word.contains('=')).count();
    for (at, word) in argv.iter().enumerate() {
        words.push(match word.split_once('=') {
            Some((name, value)) if at < assignments => format!("{}={}", quoted(name), quoted(value)),
            _ if SEPARATORS.contains(&word.as_str()) || REDIRECTIONS.contains(&word.as_str()) => word.clone(),
            _ => quoted(word),
        });
    }
    words.join(" ")
}

/// Quotes `word` for a shell. Variables in it are still expanded.
fn quoted(word: &str) -> String {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:,@%+=".contains(letter);
    if variable(word).is_none() {
        let bare = !word.is_empty() && word.chars().all(plain);
        return if bare { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) };
    }
    let mut text = "\"".to_owned();
    for (at, letter) in word.char_indices() {
        let begins_variable = letter == '$' && word.get(at..).and_then(variable_length).is_some();
        if "\"\\`$".contains(letter) && !begins_variable {
            text.push('\\');
        }
        text.push(letter);
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use super::lint;

    #[test]
    fn shell_syntax_and_variables_get_the_expected_warning() {
        for (keys, expected) in [
            ("['x', '${P:-80}', '&&', 'y']", Some(r#""x \"${P:-80}\" && y""#)),
            ("['A=a b', 'x', '$Y']", Some(r#""A='a b' x \"$Y\"""#)),
            ("['x']\nenv.A = '${PUID:-1000}'", Some("nothing expands")),
            ("['x']\nenv.'B C' = '1'", Some("literally")),
            ("['sh', '-c', 'exec migrate && serve']", Some("only the first")),
            ("['sh', '-c', 'exec 2>&1; serve']", None),
            ("['sh', '-c', 'exec nginx -g \"a; b\"']", None),
        ] {
            let warning = lint(&[(String::new(), format!("[unit.a]\nexec = {keys}"))]).first().map(ToString::to_string);
            assert_eq!(warning.is_some(), expected.is_some(), "{keys}");
            assert!(warning.as_deref().unwrap_or_default().contains(expected.unwrap_or_default()), "{warning:?}");
        }
    }
}
