//! Translates a whole configuration: its includes, `[supervisord]`, and the groups in the order of their start.

use std::collections::BTreeMap;

use super::ini::{DEFAULTS, Ini, Section};
use super::program::{self, other_user};
use super::settings::Settings;
use super::shared::Shared;
use super::{defaults, listener, locale, sockets};
use crate::host::{Context, Host, join, parent};
use crate::plan::{LogFile, Plan, Process};
use crate::server::{Address, Level, Login};
use base::suggest::nearest;
use base::text::lookalike::lookalike;
use base::text::pattern::is_pattern;

const MAIN: &str = "supervisord";
const DEFAULT_PRIORITY: i64 = 999;
/// Listeners start first, and stop last.
const LISTENER_PRIORITY: i64 = -1;

/// Adds the programs of `files` to `plan`. Each file is given as its absolute path and its text.
pub fn translate(files: &[(String, &str)], host: &Host<'_>, plan: &mut Plan) -> base::Result<()> {
    let mut ini = match files {
        [(path, text)] => defaults::preceding(path, text, host, plan)?,
        _ => Ini::default(),
    };

    for (path, text) in files {
        ini.read(path, text)?;
        include(&mut ini, parent(path), host, plan)?;
    }

    let index = ini.open(MAIN, "the command line");
    for (key, value) in &host.context.options {
        ini.set(index, key, value.replace('%', "%%"), "the command line".to_owned());
    }

    let mut main = Settings::new(&ini, &ini.sections[index], &host.context.variables);
    main.define("host_node_name", &host.context.host_name);
    let context = own_process(&main, host, plan)?;

    // Supervisor expands this value twice.
    let expanded_once = main.text("environment")?.unwrap_or_default();
    let expanded_twice = main.expand("environment", &expanded_once)?;
    let mut variables = main.define_variables(&expanded_twice)?;
    if let Some(locale) = locale::coerced(host) {
        variables.entry("LC_CTYPE".to_owned()).or_insert_with(|| locale.to_owned());
    }

    // The programs need neither the log nor a socket, and 0.2.0 started them despite a mistake there.
    if let Err(mistake) = own_log(&main, host, plan) {
        plan.note(&main.header(), &format!("ignores settings of its log: {mistake}"));
        main.take_all();
    }
    plan.server.is_shown = !plan.server.is_silent && !plan.process.detaches;
    for section in of_kind(&ini, "unix_http_server").chain(of_kind(&ini, "inet_http_server")) {
        let settings = main.of(section);
        match sockets::socket(&settings, host) {
            Ok(socket) => plan.server.sockets.push(socket),
            Err(mistake) => {
                plan.note(&settings.header(), &format!("is not opened: {mistake}"));
                settings.take_all();
            }
        }
    }

    // supervisord applies its umask only when it goes into the background.
    let umask = main.umask()?;
    let shared = Shared {
        host: Host { context: &context, ..*host },
        variables,
        server_url: plan.server.sockets.first().map(|socket| socket.address.url()),
        umask: if plan.process.detaches { Some(umask.unwrap_or(0o22)) } else { None },
        prints_log_events: of_kind(&ini, "eventlistener").any(|section| listener::prints_log_events(&main.of(section))),
    };

    for ((priority, group), members) in groups(&ini, &main)? {
        for section in members {
            program::translate(main.of(section), &group, priority, &shared, plan)?;
        }
    }

    if context.helper.is_none() {
        plan.note(
            &main.header(),
            "with this table, stdin is /dev/null, and there is no socket, logfile or supervisorctl",
        );
    }

    ini.sections.iter().for_each(|section| note_the_rest(section, host, plan));
    Ok(())
}

/// The part of a header before the colon.
fn kind(section: &Section) -> &str {
    section.name.split(':').next().unwrap_or_default()
}

fn of_kind<'a>(ini: &'a Ini, wanted: &'a str) -> impl Iterator<Item = &'a Section> {
    ini.sections.iter().filter(move |section| kind(section) == wanted)
}

/// Reads the files that `[include]` names, relative to `directory`, and removes that section.
fn include(ini: &mut Ini, directory: &str, host: &Host<'_>, plan: &mut Plan) -> base::Result<()> {
    let Some(section) = ini.section("include") else { return Ok(()) };
    let mut settings = Settings::new(ini, section, &host.context.variables);
    settings.define("host_node_name", &host.context.host_name);
    let patterns = settings.required("files")?;
    let place = section.place.clone();

    note_the_rest(section, host, plan);
    ini.sections.retain(|section| section.name != "include");

    for pattern in patterns.split_whitespace().map(|pattern| join(directory, pattern)) {
        let paths = host.glob(&pattern);
        if paths.is_empty() && !may_match_nothing(&pattern, host) {
            plan.note("[include]", &format!("no file matches {pattern}"));
        }
        for path in paths.iter().filter(|path| (host.list)(path).is_none()) {
            let text = (host.read)(path).map_err(|cause| format!("{place}: unable to include {cause}"))?;
            ini.read(path, &text)?;
        }
    }

    if let Some(nested) = ini.section("include").filter(|nested| nested.place != place) {
        plan.note(&nested.place, "[include] has no effect in an included file, as under supervisord");
    }
    ini.sections.retain(|section| section.name != "include");
    Ok(())
}

/// Whether `pattern` may match no file without a note. That is so if its directory has a wildcard, because such
/// directories may come later. It is also so for a wildcard in an empty directory, such as a new `conf.d`.
fn may_match_nothing(pattern: &str, host: &Host<'_>) -> bool {
    let directory = parent(pattern);
    is_pattern(directory) || (is_pattern(pattern) && (host.list)(directory).is_some_and(|names| names.is_empty()))
}

/// Reads the settings for PID 1 itself. Returns the context in which it starts the programs.
fn own_process(main: &Settings<'_>, host: &Host<'_>, plan: &mut Plan) -> base::Result<Context> {
    let mut context = host.context.clone();
    plan.process = Process {
        user: other_user(main, host, plan)?.map(|user| user.uid),
        pid_file: main.text("pidfile")?.map(|path| join(&context.directory, &path)),
        min_files: main.count("minfds", 0)?,
        min_processes: main.count("minprocs", 0)?,
        detaches: !main.flag("nodaemon", false)? && context.may_detach,
    };

    for key in ["user", "pidfile", "minfds", "minprocs"] {
        let has_effect = key != "user" || plan.process.user.is_some();
        if context.helper.is_none() && main.take(key) && has_effect {
            plan.note(&main.header(), &format!("only initctl run applies {key}; it is not in this table"));
        }
    }

    if context.helper.is_some() {
        context.user = plan.process.user.unwrap_or(context.user);
    }
    // supervisord changes its directory and its umask only when it goes into the background.
    if let Some(directory) = main.text("directory")?
        && plan.process.detaches
    {
        context.directory = join(&context.directory, &directory);
    }
    Ok(context)
}

/// Reads the settings for the log of supervisord.
fn own_log(main: &Settings<'_>, host: &Host<'_>, plan: &mut Plan) -> base::Result<()> {
    let level = main.parsed("loglevel", "critical, error, warn, info, debug, trace or blather", |text| match text {
        "critical" | "error" => Some(Level::Error),
        "warn" | "warning" => Some(Level::Warn),
        "info" => Some(Level::Info),
        "debug" | "trace" | "blather" => Some(Level::Debug),
        _ => None,
    })?;
    let path = main.text("logfile")?.map(|path| join(&host.context.directory, &path));
    let is_stream = path.as_ref().is_some_and(|path| (host.is_stream)(path));
    let max_bytes = main.size("logfile_maxbytes")?.unwrap_or(50 << 20);
    let backups = main.count("logfile_backups", 10)?;

    let server = &mut plan.server;
    server.level = level.unwrap_or_default();
    // With `logfile=/dev/stdout`, `silent` only keeps supervisord from showing each line twice, so the log is shown.
    server.is_silent = main.flag("silent", false)? && (!is_stream || path.as_deref() == Some("/dev/null"));
    server.log = if is_stream { None } else { path.map(|path| LogFile::new(path, max_bytes, backups)) };
    if main.text("logfile")?.as_deref() == Some("syslog") {
        server.log = Some(LogFile { syslog: Some(String::new()), ..LogFile::new("/dev/null".to_owned(), 0, 0) });
    }
    server.identifier = main.text("identifier")?.unwrap_or_else(|| "supervisor".to_owned());
    // These concern only the files of automatic logs, whose names are random.
    main.take("childlogdir");
    main.take("nocleanup");
    if main.flag("strip_ansi", false)? {
        plan.note(&main.header(), "strip_ansi is ignored: the logs keep their colours");
    }
    Ok(())
}

/// The address and the login in the `[supervisorctl]` of the file at `path`.
///
/// # Errors
/// The first mistake.
pub fn client(path: &str, text: &str, host: &Host<'_>) -> base::Result<(Option<Address>, Option<Login>)> {
    let mut ini = defaults::preceding(path, text, host, &mut Plan::default())?;
    ini.read(path, text)?;
    include(&mut ini, parent(path), host, &mut Plan::default())?;
    let Some(section) = ini.section("supervisorctl") else { return Ok((None, None)) };
    let settings = Settings::new(&ini, section, &host.context.variables);
    Ok((settings.text("serverurl")?.and_then(|url| Address::from_url(&url)), sockets::login(&settings)?))
}

/// The programs of each group, by the group's priority and name.
type Groups<'a> = BTreeMap<(i64, String), Vec<&'a Section>>;

/// Finds the groups. A program that no `[group:x]` lists is a group by itself.
fn groups<'a>(ini: &'a Ini, main: &Settings<'a>) -> base::Result<Groups<'a>> {
    let mut groups = Groups::new();
    let mut listed = Vec::new();
    let key =
        |settings: &Settings<'_>| Ok::<_, String>((settings.integer("priority", DEFAULT_PRIORITY)?, settings.name()?));

    for group in of_kind(ini, "group").map(|section| main.of(section)) {
        let members = groups.entry(key(&group)?).or_default();
        for name in group.text("programs")?.unwrap_or_default().split_terminator(',').map(str::trim) {
            if let Some(section) = ini.section(&format!("program:{name}")) {
                members.push(section);
                listed.push(&section.name);
            } else if ini.section(&format!("fcgi-program:{name}")).is_none() {
                return Err(
                    group.mistake("programs", format!("there is no [program:{name}]; add it, or remove the name"))
                );
            }
        }
    }

    for section in of_kind(ini, "program").filter(|section| !listed.contains(&&section.name)) {
        groups.entry(key(&main.of(section))?).or_default().push(section);
    }

    for listener in of_kind(ini, "eventlistener").map(|section| main.of(section)) {
        let key = (listener.integer("priority", LISTENER_PRIORITY)?, listener.name()?);
        groups.entry(key).or_default().push(listener.section);
    }

    Ok(groups)
}

/// Names the settings of `section` that the translation has not used, and values that are probably not as intended.
fn note_the_rest(section: &Section, host: &Host<'_>, plan: &mut Plan) {
    let mut note = |text: &str| plan.note(&format!("[{}]", section.name), text);
    match kind(section) {
        "supervisorctl" => {}
        "rpcinterface" if section.name == "rpcinterface:supervisor" => {}
        "fcgi-program" => note("is not run: write a [program:NAME] that opens its socket itself"),
        MAIN | DEFAULTS | "program" | "group" | "include" | "eventlistener" | "unix_http_server"
        | "inet_http_server" => {
            let mut unused = Vec::new();
            for (key, entry) in &section.entries {
                let is_setting =
                    |line: &str| line.split_once('=').is_some_and(|(key, _)| USUAL_KEYS.contains(&key.trim()));
                if let Some((_, advice)) = GO_PORT_KEYS.iter().find(|(known, _)| known == key) {
                    note(advice);
                } else if !entry.is_used.get() {
                    let meant = nearest(key, USUAL_KEYS).filter(|meant| meant != key);
                    unused.push(meant.map_or_else(|| key.clone(), |meant| format!("{key} (did you mean {meant}?)")));
                } else if let Some(advice) = lookalike(&entry.value) {
                    note(&format!("{key} is taken as it is, but {advice}"));
                } else if entry.value.lines().skip(1).any(is_setting) {
                    note(&format!(
                        "an indented setting is a part of {key}, as under supervisord; remove the indentation"
                    ));
                }
            }

            // supervisord ignores these silently, so only `initctl check` names them.
            if !unused.is_empty() && host.context.helper.is_none() {
                note(&format!("ignored: {}", unused.join(", ")));
            }
        }
        _ => note("is ignored"),
    }
}

/// The keys of ochinchina's supervisord without which a program would not work, in lower case, and the note for each.
const GO_PORT_KEYS: [(&str, &str); 2] = [
    (
        "depends_on",
        "depends_on is ignored: give the other program a lower priority, or use a unit table with needs, which also waits \
         until it is ready",
    ),
    ("envfiles", "envFiles is ignored: pass the file with docker run --env-file, or use a unit table with env-file"),
];

/// The usual keys. A line that continues a value and sets one of them is probably indented by mistake.
const USUAL_KEYS: [&str; 14] = [
    "autorestart",
    "autostart",
    "command",
    "directory",
    "environment",
    "priority",
    "numprocs",
    "startretries",
    "startsecs",
    "stderr_logfile",
    "stdout_logfile",
    "stopsignal",
    "stopwaitsecs",
    "user",
];
