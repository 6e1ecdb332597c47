//! Translates a Procfile: each line is a name and a command for the shell.

use std::collections::BTreeMap;

use crate::host::{Host, file_name, join, parent};
use crate::lines;
use crate::plan::{Plan, Program};
use crate::table::{is_word, list};
use base::Context;
use base::text::lookalike::{advice, lookalike};
use base::text::placeholder::variable;
use units::unit::env_file::Assignments;
use units::unit::parser::value::shell_line_to_argv;

/// The name of the command that runs once before the others, as on Heroku.
const RELEASE: &str = "release";
/// The service that gets the first port, if the owner has chosen that port.
const WEB: &str = "web";
/// The ports that foreman and honcho assign.
const FIRST_PORT: u32 = 5000;
const PORT_STEP: usize = 100;

/// The name and the command in `line`.
pub(crate) fn entry(line: &str) -> Option<(&str, &str)> {
    let (name, command) = line.split_once(':').map(|(name, command)| (name.trim(), command.trim()))?;
    (!name.is_empty() && name.chars().all(is_word) && !command.is_empty()).then_some((name, command))
}

/// Adds the programs of the Procfile at `path` to `plan`.
pub(crate) fn translate(path: &str, text: &str, host: &Host<'_>, plan: &mut Plan) -> base::Result<()> {
    let mut entries = Vec::new();
    if !file_name(path).to_ascii_lowercase().contains("procfile") {
        plan.note(path, "is taken for a Procfile, because each line is NAME: COMMAND");
    }

    for (place, line) in lines::entries(path, text)? {
        if line.strip_suffix(':').is_some_and(|name| name.chars().all(is_word)) {
            plan.note(&place, "has no command, and is skipped");
            continue;
        }
        let wrong = || format!("{place}: this is no line of a Procfile; write NAME: COMMAND{}", advice(line, 1));
        let (name, command) = entry(line).ok_or_else(wrong)?;
        let position = if name == RELEASE { 0 } else { entries.len() };
        entries.insert(position, (place, name, command));
    }

    let env_path = join(parent(path), ".env");
    let env_file = if (host.exists)(&env_path) { Some(env_path) } else { None };
    let port_in_file = match &env_file {
        Some(file) => inspect_env_file(file, host, plan)?,
        None => None,
    };
    let chosen_port = port_in_file.or_else(|| host.context.variables.get("PORT").cloned());
    // If the chosen port is not a valid number, no process is assigned a port.
    let first_port = match &chosen_port {
        Some(port) => port.parse::<u16>().ok().map(u32::from),
        None => Some(FIRST_PORT),
    };
    let mut ports = first_port.into_iter().flat_map(|first| (first..).step_by(PORT_STEP));
    if chosen_port.is_some() {
        // The order is `release`, `web`, and then the others.
        entries.sort_by_key(|(_, name, _)| (*name != RELEASE, *name != WEB));
    }

    let mut release = None;
    for (place, name, command) in entries {
        if let Some(text) = lookalike(command) {
            plan.note(&place, text);
        }

        let mut program = Program { is_task: name == RELEASE, ..Program::new(name, name) };
        let argv = shell_line_to_argv(command).map(|words| format!("[{}]", words.join(", ")));
        program.set("exec", argv.unwrap_or_else(|| list(["sh", "-c", command])));
        // A Procfile cannot ask for a time.
        program.set_text("stop-timeout", "runtime");

        let mut variables = BTreeMap::new();
        if program.is_task {
            program.set_text("type", "oneshot");
            program.set("give-up", "{ after = 1, then = \"shutdown\" }");
        } else if let Some(port) = ports.next() {
            variables.insert("PORT".to_owned(), port.to_string());
        }

        // A process keeps its port, whichever others are chosen.
        let only = &host.context.only;
        if !program.is_task && !only.is_empty() && !only.iter().any(|chosen| chosen == name) {
            continue;
        }

        if let Some(release) = &release {
            program.set("needs", list([release]));
        }
        if let Some(file) = &env_file {
            program.set_text("env-file", file);
        }
        program.set_surroundings(parent(path), &variables);

        let unit = plan.add(name, program).context(&place)?;
        if name == RELEASE {
            release = Some(unit);
        }
    }

    Ok(())
}

/// Notes the lines of the `.env` at `path` that may surprise. Returns its value of `PORT`.
fn inspect_env_file(path: &str, host: &Host<'_>, plan: &mut Plan) -> base::Result<Option<String>> {
    let text = (host.read)(path).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let mut bytes = [text.as_bytes(), &[0]].concat();
    let mut port = None;

    for assignment in Assignments::new(&mut bytes) {
        let assignment = assignment.context(path)?;
        let whole = assignment.text.to_string_lossy();
        let (name, value) = whole.split_once('=').unwrap_or_default();
        let line = lines.get(assignment.line.saturating_sub(1) as usize).unwrap_or(&"");

        if host.context.variables.get(name).is_some_and(|inherited| inherited != value) {
            plan.note(
                path,
                &format!("{name} overrides the container's variable; remove it from this file to use that"),
            );
        }
        if value.contains("\\n") || variable(value).is_some() {
            plan.note(path, "variables and \\n in a value are not expanded");
        }
        if line.contains(" #") && !value.contains(" #") {
            plan.note(path, "a # after a blank begins a comment; put the value in quotes to keep the #");
        }

        if name == "PORT" {
            port = Some(value.to_owned());
        }
    }

    Ok(port)
}
