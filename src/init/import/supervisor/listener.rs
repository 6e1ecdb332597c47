//! Recognises the event listeners that end the container. No listener is run: `give-up` has the same effect.

use super::settings::Settings;
use super::syntax::split_command;
use crate::host::{Host, join};
use crate::plan::{Plan, is_word};

/// The event that ends the container. A later one includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    Never,
    /// A program has used up its `startretries`.
    Fatal,
    /// A program has exited.
    Exit,
}

/// What a listener does.
pub struct Effect {
    ending: Ending,
    /// The programs to which it is limited, in lower case. An empty list stands for all.
    programs: Vec<String>,
}

/// The event of the program `name` that ends the container.
pub fn ending(listeners: &[Effect], name: &str) -> Ending {
    let applies = |effect: &&Effect| effect.programs.is_empty() || effect.programs.contains(&name.to_lowercase());
    listeners.iter().filter(applies).map(|effect| effect.ending).max().unwrap_or(Ending::Never)
}

/// Finds the effect of a listener from its command and its script, and says in a note what has become of it.
pub fn effect(listener: &Settings<'_>, host: &Host<'_>, plan: &mut Plan) -> Result<Effect, String> {
    if !listener.flag("autostart", true)? {
        plan.note(&listener.header(), NOT_RUN);
        return Ok(Effect { ending: Ending::Never, programs: Vec::new() });
    }
    let events = listener.required("events")?.to_lowercase();
    let has = |state: &str| {
        let mut events = events.split(',').map(str::trim);
        events.any(|event| event.strip_prefix("process_state_") == Some(state))
    };
    let has_all = events.split(',').any(|event| ["process_state", "event"].contains(&event.trim()));
    let code = code(listener, host)?;
    let statements = final_statements(&code);
    let programs =
        statements.iter().map(|statement| selected_program(statement)).collect::<Option<Vec<_>>>().unwrap_or_default();
    let mentions = |wanted: &[&str]| words(&code).any(|word| wanted.contains(&word));
    // Such a script may spare some programs or exits, and a oneshot must not end the container by mistake.
    let selects = has_all
        || mentions(&["expected"])
        || programs.is_empty() && mentions(&["processname", "groupname", "case", "grep"]);
    let subject = if programs.is_empty() { "any program".to_owned() } else { programs.join(" or ") };
    let (ending, text) = match (has("exited"), has("fatal") || has_all) {
        _ if statements.is_empty() => (Ending::Never, String::new()),
        (false, false) => (Ending::Never, String::new()),
        (true, _) if !selects => {
            (Ending::Exit, format!("; the container ends when {subject} exits, but not at a requested stop"))
        }
        _ => (Ending::Fatal, format!("; the container ends when {subject} is FATAL, and at no other event")),
    };
    plan.note(&listener.header(), &format!("{NOT_RUN}{text}"));
    Ok(Effect { ending, programs })
}

const NOT_RUN: &str = "is not run, and supervisorctl does not list it";

/// The command of the listener and the scripts that it names, in lower case and without comment lines.
fn code(listener: &Settings<'_>, host: &Host<'_>) -> Result<String, String> {
    let mut code = listener.required("command")?;
    let directory = join(&host.context.directory, listener.text("directory")?.as_deref().unwrap_or("."));
    for word in split_command(&code).unwrap_or_default() {
        let script = (host.read)(&join(&directory, &word)).ok().or_else(|| (host.read)(&host.program(&word)?).ok());
        for line in script.unwrap_or_default().lines().filter(|line| !line.trim_start().starts_with('#')) {
            code.extend(["\n", line]);
        }
    }
    Ok(code.to_lowercase())
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_ascii_alphanumeric() && !"_-&>".contains(letter))
}

/// The statements of `code` that end supervisord by a signal or a request.
fn final_statements(code: &str) -> Vec<&str> {
    let knows_pid = words(code).any(|word| ["ppid", "getppid"].contains(&word))
        || ["supervisord.pid", "supervisor.pid", "supervisorctl pid"].iter().any(|way| code.contains(way));
    let is_final = |command: &str| {
        let has = |wanted: &[&str]| words(command).any(|word| wanted.contains(&word));
        let signals = has(&["kill"]) && (knows_pid || has(&["1"]))
            || has(&["kill", "pkill", "killall"]) && has(&["supervisord", "supervisor"]);
        signals && !has(&["-0", "hup", "-hup", "sighup", "-sighup"])
            || has(&["shutdown"]) && has(&["supervisor", "supervisorctl"])
    };
    code.split(['\n', ';'])
        .filter(|statement| statement.split("&&").flat_map(|part| part.split("||")).any(is_final))
        .collect()
}

/// The one program for which `statement` runs, as in `processname:web\ *) kill $PPID`.
fn selected_program(statement: &str) -> Option<String> {
    let (before, after) = statement.split_once("processname:")?;
    let (name, rest) = after.split_at(after.find(|letter: char| !is_word(letter))?);
    let is_plain = !before.contains('!')
        && !words(before).any(|word| word.starts_with('-') && word.contains('v'))
        && !rest.contains('|');
    (is_plain && !name.is_empty() && rest.starts_with([' ', '\\'])).then(|| name.to_owned())
}
