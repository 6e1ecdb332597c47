//! Translates a `[program:x]` into one unit for each of its processes.

use std::collections::BTreeMap;

use super::control::parse_signal;
use super::settings::Settings;
use super::shared::Shared;
use super::syntax::split_command;
use super::{listener, output, restarts};
use crate::host::{Host, User, file_name, join};
use crate::plan::{COMMAND_VARIABLE, Plan, Program, STOP_SECONDS};
use crate::table::{MAX_SECONDS, READY_FD, list};
use base::Context;
use base::signal;
use base::text::placeholder::variable;
use units::unit::literal;
use units::unit::parser::MAX_UNITS;
use units::unit::parser::value::is_program;

/// Adds the processes of a program to `plan`, in the order of their names. `priority` is that of its `group`.
pub fn translate(
    mut settings: Settings<'_>,
    group: &str,
    priority: i64,
    shared: &Shared<'_>,
    plan: &mut Plan,
) -> base::Result<()> {
    let name = settings.name()?;
    settings.define("program_name", &name);
    settings.define("group_name", group);
    let own_priority = settings.integer("priority", 999)?;

    let is_listener = settings.section.name.starts_with("eventlistener:");
    if is_listener && listener::prints_log_events(&settings) {
        settings.take_all();
        return Ok(());
    }

    let pool = if is_listener { listener::pool(&settings, plan)? } else { None };
    if is_listener && (pool.is_none() || shared.host.context.helper.is_none()) {
        plan.note(&settings.header(), if pool.is_none() { "is not run" } else { "only initctl run runs a listener" });
        settings.take_all();
        return Ok(());
    }

    let count = settings.count("numprocs", 1)?;
    let first = settings.integer("numprocs_start", 0)?;
    if count as usize > MAX_UNITS {
        return Err(settings.mistake("numprocs", format!("it is too large; write at most {MAX_UNITS}")));
    }
    if count == 0 {
        settings.take_all();
    }

    settings.define("numprocs", &count.to_string());
    let mut processes = BTreeMap::new();
    for number in first..first.saturating_add(count.into()) {
        settings.define("process_num", &number.to_string());
        let program =
            Program { priority: Some(priority), own_priority, pool: pool.clone(), ..Program::new(group, &name) };
        let process = complete_process(settings.clone(), program, shared, plan)?;
        if processes.insert(process.name.clone(), process).is_some() {
            let text = "each of the numprocs needs its own name; write process_name=%(program_name)s_%(process_num)02d";
            return Err(settings.mistake("process_name", text));
        }
    }

    for (process_name, process) in processes {
        let stem = if process_name.contains(&name) { process_name } else { format!("{name}-{process_name}") };
        plan.add(&stem, process).context(&settings.section.place)?;
    }
    Ok(())
}

/// The `user` of a section, if a process that runs as the user of `host` has to change to it.
pub fn other_user(settings: &Settings<'_>, host: &Host<'_>, plan: &mut Plan) -> base::Result<Option<User>> {
    let current_uid = host.context.user;
    let Some(name) = settings.text("user")?.filter(|name| *name != current_uid.to_string()) else { return Ok(None) };
    let unknown = || settings.mistake("user", format!("/etc/passwd has no user {name:?}; add the user to the image"));
    let user = host.user(&name).ok_or_else(unknown)?;
    let changes_user = plan.change_of_user(&settings.header(), current_uid, user.uid).is_some();
    Ok(changes_user.then_some(user))
}

/// Completes `program` as one process of the section.
fn complete_process(
    mut settings: Settings<'_>,
    mut program: Program,
    shared: &Shared<'_>,
    plan: &mut Plan,
) -> base::Result<Program> {
    let context = shared.host.context;
    let own_variables = settings.define_variables(&settings.text("environment")?.unwrap_or_default())?;
    if let Some(name) = settings.text("process_name")? {
        program.name = settings.valid_name("process_name", &name)?;
    }

    let mut argv = split_command(&settings.required("command")?).map_err(|cause| settings.mistake("command", cause))?;
    let user = other_user(&settings, &shared.host, plan)?;

    // Supervisor's script `pidproxy` is missing in an image without Python.
    let is_proxied = argv.len() > 2 && file_name(&argv[0]) == "pidproxy";
    if is_proxied && let Some(helper) = &context.helper {
        argv.splice(..1, [&helper.initctl, "pidproxy", "--"].map(str::to_owned));
    } else if is_proxied {
        plan.note(
            &settings.header(),
            "only initctl run has pidproxy: here a stop signals all processes of the program",
        );
        argv.drain(..2);
    }

    let is_shell = |word: &String| file_name(word).ends_with("sh") && !word.ends_with(".sh");
    let has_shell = argv.iter().any(|word| is_shell(word) || word == "-c");
    let is_shell_syntax =
        |word: &String| ["&&", "||", "|", ">", ">>", "2>&1"].contains(&word.as_str()) || variable(word).is_some();
    if !is_program(&argv[0]) || (!has_shell && argv.iter().any(is_shell_syntax)) {
        plan.note(
            &settings.header(),
            "no shell reads command, as under supervisord; write sh -c '...' for $X, && or cd",
        );
    }
    if own_variables.values().any(|value| variable(value).is_some()) {
        plan.note(&settings.header(), "$X in environment is not expanded, as under supervisord; write %(ENV_X)s");
    }

    let mut options = output::translate(&settings, shared, &mut program, plan)?;
    if let Some(mask) = settings.umask()?.or(shared.umask) {
        program.set_text("umask", &format!("{:03o}", mask & 0o777));
    }

    program.is_manual = !settings.flag("autostart", true)?;
    if program.is_manual {
        program.set("enabled", false);
    }

    restarts::translate(&settings, &mut program)?;
    start_and_stop(&settings, is_proxied && context.helper.is_none(), &mut program)?;

    let url = match settings.text("serverurl")? {
        Some(url) if !url.eq_ignore_ascii_case("auto") => Some(url),
        _ => shared.server_url.clone(),
    };
    let mut variables = BTreeMap::new();
    for (name, value) in [
        ("SUPERVISOR_ENABLED", "1"),
        ("SUPERVISOR_GROUP_NAME", &program.group),
        ("SUPERVISOR_PROCESS_NAME", &program.name),
        ("SUPERVISOR_SERVER_URL", &url.unwrap_or_default()),
    ] {
        if !value.is_empty() {
            variables.insert(name.to_owned(), value.to_owned());
        }
    }
    variables.extend(shared.variables.clone());
    variables.extend(own_variables);

    let directory = join(&context.directory, settings.text("directory")?.as_deref().unwrap_or("."));
    program.executable.clone_from(&argv[0]);

    if let Some(helper) = &context.helper {
        if program.pool.is_some() {
            options.push(format!("--listener={}/{}", helper.directory, program.group));
        }
        options.extend(user.map(|user| format!("--user={}", user.uid)));
        // The trailing slash keeps PID 1 from taking the directory's name for that of a program.
        options.push(format!("--directory={directory}/"));
        let words: Vec<_> = argv.iter().map(|word| format!("'{}'", word.replace('\'', "'\\''"))).collect();
        variables.insert(COMMAND_VARIABLE.to_owned(), words.join(" "));
        argv = [vec![helper.initctl.clone(), "launch".to_owned()], options].concat();
        program.set_text("ready", &format!("fd:{READY_FD}"));
        program.set_surroundings("/", &variables);
    } else {
        // The user is given by number. With a name, PID 1 would set HOME and USER, which supervisord does not.
        if let Some(user) = user {
            program.set("user", user.uid);
            program.set("group", user.gid);
        }
        program.set_surroundings(&directory, &variables);
    }

    program.keys.set_first("exec", list(&argv));
    Ok(program)
}

/// Sets the keys for a start and a stop. `stops_all`: all processes of the program get the stop signal.
fn start_and_stop(settings: &Settings<'_>, stops_all: bool, program: &mut Program) -> base::Result<()> {
    if let Some(signal) = settings.parsed("stopsignal", "a signal such as TERM or QUIT", parse_signal)? {
        program.set_text("stop-signal", &signal::name(signal));
    }
    program.stop_seconds = settings.count("stopwaitsecs", STOP_SECONDS)?.min(MAX_SECONDS);
    if program.stop_seconds != STOP_SECONDS {
        program.set_text("stop-timeout", &format!("{}s", program.stop_seconds));
    }
    let as_group = settings.flag("stopasgroup", false)?;
    if !stops_all {
        program.set_text("kill", if as_group { "group" } else { "main" });
    }

    program.start_seconds = settings.count("startsecs", 1)?.min(MAX_SECONDS);
    let rules = format!(
        "{{ start-time = \"{}s\", start-retries = {}, kill-group = {}, stop-group = {} }}",
        program.start_seconds,
        settings.count("startretries", 3)?,
        settings.flag("killasgroup", as_group)?,
        literal(&program.group),
    );
    program.set("supervisor", rules);
    Ok(())
}
