//! Converts a service: its type, restarts, timeouts, user, limits and directories.

use super::command::Variables;
use super::draft::{Draft, unit_name};
use super::exec::Commands;
use super::syntax::{UnitFile, split_words};
use super::values::{self, account, duration, is_true, is_unlimited, memory, number, tasks, timeout, word};
use super::{conditions, dependencies, timer};
use units::unit::literal;

/// A key of `[Service]`, its counterpart in the unit table, and the function that converts the value.
type Counterpart = (&'static str, &'static str, fn(&str) -> Option<String>);

/// The keys of `[Service]` whose last value alone decides.
const KEYS: [Counterpart; 10] = [
    ("WatchdogSec", "watchdog", timeout),
    ("UMask", "umask", word),
    ("Nice", "nice", number),
    ("OOMScoreAdjust", "oom-score-adj", number),
    ("MemoryMax", "memory-max", memory),
    ("MemoryHigh", "memory-high", memory),
    ("CPUQuota", "cpu-max", word),
    ("CPUWeight", "cpu-weight", number),
    ("TasksMax", "pids-max", tasks),
    ("IOWeight", "io-weight", number),
];

/// The keys for directories that systemd creates, each with the parent directory and the variable that names them.
const DIRECTORY_KEYS: [(&str, &str, &str); 4] = [
    ("RuntimeDirectory", "/run", "RUNTIME_DIRECTORY"),
    ("StateDirectory", "/var/lib", "STATE_DIRECTORY"),
    ("CacheDirectory", "/var/cache", "CACHE_DIRECTORY"),
    ("LogsDirectory", "/var/log", "LOGS_DIRECTORY"),
];

/// The longest `stop-timeout`, a year.
const LONGEST_TIMEOUT: &str = "8760h";

/// The units for the service `file`, in TOML. `timers` start it. `names` are the units of this table.
pub fn convert(file: &UnitFile, timers: &[UnitFile], names: &[String]) -> String {
    let unit = &mut Draft::new(unit_name(file.stem()));
    let has_command = file.take("ExecStart").is_some();
    let default_type = if has_command || file.is_drop_in { "simple" } else { "oneshot" };
    let mut kind = file.take("Type").unwrap_or(default_type);
    if !timers.is_empty() && kind != "oneshot" {
        if !["simple", "exec", "idle"].contains(&kind) {
            unit.leave_out("Type");
        }
        kind = "oneshot";
    }

    if kind == "oneshot" {
        unit.try_set("type", literal("oneshot"));
    }
    if !has_command && !timers.is_empty() {
        unit.note(format!("{} was not found: write its command as exec", file.file_name()));
    }

    timer::convert(timers, unit);
    restarts(file, kind, unit);
    timeouts(file, unit);
    // systemd kills the processes that a timer's service leaves in the background. By default a job would keep them.
    if unit.has("schedule") && !unit.has("kill") {
        unit.set("KillMode", "kill", word("cgroup"));
    }

    user(file, unit);
    attributes(file, unit);
    let mut variables = directories(file, unit);
    let pid_file = file.take("PIDFile").map(|path| file.expand(path));
    let pid_file = pid_file.map(|path| if path.starts_with('/') { path } else { format!("/run/{path}") });
    if let Some(path) = &pid_file {
        variables.insert("PIDFILE".to_owned(), path.clone());
    }

    let commands = Commands::read(file, kind == "oneshot", variables, unit);
    let is_job = !timers.is_empty();
    let guard = conditions::convert(file, is_job, unit);
    let (before, after) = commands.convert(file, is_job, &guard, unit);

    readiness(file, kind, pid_file, &commands, unit);
    let needs: Vec<String> = before.last().map(|last| last.name.clone()).into_iter().collect();
    dependencies::convert(file, names, needs, unit);
    dependencies::name_the_rest(file, unit);
    for timer in timers {
        dependencies::name_the_rest(timer, unit);
    }

    // A condition, or a missing schedule, also applies to the oneshots that have the service's other commands.
    let oneshot_text = |mut other: Draft| {
        other.inherit(unit, &["when", "enabled"]);
        other.text()
    };
    let mut texts: Vec<String> = before.into_iter().map(oneshot_text).collect();
    texts.push(unit.text());
    texts.extend(after.into_iter().map(oneshot_text));
    texts.join("\n")
}

/// Converts `Type` and the keys that belong to it.
fn readiness(file: &UnitFile, kind: &str, pid_file: Option<String>, commands: &Commands, unit: &mut Draft) {
    if pid_file.is_some() && kind != "forking" {
        unit.note("PIDFile: it is neither read nor removed".to_owned());
    }

    match kind {
        "simple" | "exec" | "idle" => {}
        "oneshot" => {
            let remains = file.take("RemainAfterExit").is_some_and(is_true);
            if remains && !unit.has("kill") {
                unit.note(
                    "RemainAfterExit: a task started with & ends with the command; kill = \"main\" keeps it".to_owned(),
                );
            } else if !remains && commands.has_stop() {
                unit.note("ExecStop: it runs when the unit is stopped, not as soon as it is done".to_owned());
            }
        }
        "notify" | "notify-reload" => {
            unit.set("Type", "ready", word("notify"));
            if kind == "notify-reload" && !unit.has("reload-signal") {
                unit.set(
                    "ReloadSignal",
                    "reload-signal",
                    values::one_signal(file.take("ReloadSignal").unwrap_or("HUP")),
                );
            }
        }
        "forking" => match pid_file {
            Some(path) => unit.set("PIDFile", "pid-file", word(&path)),
            None => {
                unit.note(format!("Type=forking: keep the program in the foreground: {}", commands.foreground_advice()))
            }
        },
        _ => unit.note(format!("Type={kind}: the unit is up as soon as its program is executed")),
    }

    match file.take("NotifyAccess") {
        Some("all" | "exec") => unit.set("NotifyAccess", "notify-from", word("cgroup")),
        Some("main") if unit.has("ready") || unit.has("watchdog") => {}
        Some(_) => unit.leave_out("NotifyAccess"),
        None => {}
    }
}

fn restarts(file: &UnitFile, kind: &str, unit: &mut Draft) {
    let policy = file.take("Restart");
    let (restart, is_same) = match policy.unwrap_or("no") {
        "no" => ("never", true),
        same @ ("always" | "on-failure") => (same, true),
        "on-abnormal" | "on-abort" | "on-watchdog" => ("on-failure", false),
        _ => ("never", false),
    };

    if policy.is_some() || !file.is_drop_in {
        unit.set("Restart", "restart", word(restart));
    }
    if !is_same {
        unit.note(format!("Restart={}: the nearest policy is {restart}", policy.unwrap_or_default()));
    }

    if let Some(delay) = file.take("RestartSec") {
        unit.set("RestartSec", "backoff", duration(delay));
    }

    let clean_signals: &[&str] = if kind == "oneshot" { &[] } else { &["TERM", "INT", "HUP", "PIPE"] };
    for (source, key, defaults) in
        [("RestartPreventExitStatus", "permanent-exit", &[][..]), ("SuccessExitStatus", "success-exit", clean_signals)]
    {
        let statuses = file.take_all("Service", source);
        if !statuses.is_empty() {
            unit.set(source, key, values::exit_statuses(&statuses, defaults));
        }
    }
}

fn timeouts(file: &UnitFile, unit: &mut Draft) {
    let last =
        |key: &str| file.take_where(|one| one.section == "Service" && [key, "TimeoutSec"].contains(&&*one.key)).pop();
    if let Some(start) = last("TimeoutStartSec") {
        unit.set(&start.key, "start-timeout", timeout(&start.value));
    }

    if let Some(stop) = last("TimeoutStopSec") {
        let value = if is_unlimited(&stop.value) { word(LONGEST_TIMEOUT) } else { duration(&stop.value) };
        unit.set(&stop.key, "stop-timeout", value);
        if is_unlimited(&stop.value) {
            unit.note(format!("{}: a shutdown waits only as long as the container's runtime, or --budget", stop.key));
        }
    }

    match file.take("KillMode") {
        None | Some("control-group") => {}
        Some("process") => unit.set("KillMode", "kill", word("main")),
        Some("none") => {
            unit.set("KillMode", "kill", word("main"));
            unit.note("KillMode=none: the main process is stopped all the same".to_owned());
        }
        Some(mode) => unit.note(format!("KillMode={mode}: all processes of the unit get the stop signal")),
    }
}

/// Converts the user, its groups and its capabilities. A user that cannot be converted must not become root.
fn user(file: &UnitFile, unit: &mut Draft) {
    let is_dynamic = file.take("DynamicUser").is_some_and(is_true);
    let [user, group] = ["User", "Group"].map(|key| file.take(key).map(|name| file.expand(name)));
    if !is_dynamic && let Some(group) = group {
        unit.set("Group", "group", Some(account(&group)));
    } else if !is_dynamic
        && let Some(id) = &user
        && id.parse::<u32>().is_ok()
    {
        unit.note(format!("User={id}: a numeric user needs a group; correct it if /etc/passwd has another"));
        unit.try_set("group", account(id));
    }

    if is_dynamic {
        unit.note("DynamicUser: the unit runs as nobody, not as User or Group; better make a user for it".to_owned());
        unit.try_set("user", literal("nobody"));
    } else if let Some(user) = &user
        && !unit.try_set("user", account(user))
    {
        unit.note(format!("User={user} is no valid name: the unit runs as nobody"));
        unit.try_set("user", literal("nobody"));
    }
    if user.is_some() {
        unit.note("User: it does not set SHELL".to_owned());
    }

    let groups = file.take_all("Service", "SupplementaryGroups").into_iter().flat_map(str::split_whitespace);
    let groups: Vec<String> = groups.map(|name| account(&file.expand(name))).collect();
    if !groups.is_empty() {
        unit.set("SupplementaryGroups", "groups", Some(format!("[{}]", groups.join(", "))));
        unit.note("SupplementaryGroups: these replace the user's groups of /etc/group".to_owned());
    }

    // `capabilities` limits root, and is granted to any other user. Root has the ambient ones anyway.
    let is_root = !is_dynamic && user.is_none_or(|user| user == "root" || user == "0");
    let source = if is_root { "CapabilityBoundingSet" } else { "AmbientCapabilities" };
    let is_set = file.untaken().any(|setting| setting.key == source);
    let capabilities = file.take_all("Service", source);
    if is_set {
        unit.set(source, "capabilities", values::capabilities(&capabilities));
        if is_root && !capabilities.is_empty() && unit.has("capabilities") {
            unit.note(format!("{source}: the start fails if the container lacks one of these; remove it then"));
        }
    }
}

fn attributes(file: &UnitFile, unit: &mut Draft) {
    for (source, key, convert) in KEYS {
        if let Some(value) = file.take(source) {
            unit.set(source, key, convert(value));
        }
    }
    if file.take("NoNewPrivileges").is_some_and(is_true) {
        unit.set("NoNewPrivileges", "no-new-privileges", Some("true".to_owned()));
    }

    if let Some(directory) = file.take("WorkingDirectory") {
        unit.set("WorkingDirectory", "cwd", word(&file.expand(directory.trim_start_matches('-'))));
        if directory.starts_with('-') {
            unit.note("WorkingDirectory: in spite of the prefix -, the directory must exist".to_owned());
        }
    }

    limits(file, unit);
    let is_logged = |target: &str| ["journal", "syslog", "kmsg"].contains(&target.trim_end_matches("+console"));
    let output = file.take("StandardOutput").unwrap_or("journal");
    let errors = file.take("StandardError").filter(|target| *target != "inherit");
    if output == "null" && errors.is_none_or(|target| target == "null") {
        unit.set("StandardOutput", "log", word("none"));
        return;
    }

    for (key, target) in [("StandardOutput", Some(output)), ("StandardError", errors)] {
        if let Some(target) = target
            && !is_logged(target)
        {
            unit.note(format!("{key}={target}: it goes to the log"));
        }
    }
}

fn limits(file: &UnitFile, unit: &mut Draft) {
    let keys = file.untaken().filter(|setting| setting.section == "Service" && setting.key.starts_with("Limit"));
    let mut limits = Vec::new();
    for key in keys.map(|setting| setting.key.as_str()).collect::<std::collections::BTreeSet<_>>() {
        let Some(value) = file.take(key) else { continue };
        let name = key.trim_start_matches("Limit").to_ascii_lowercase();
        let limit = values::limit(value).map(|limit| format!("{name} = {limit}"));
        let is_valid = |limit: &String| Draft::default().try_set("rlimits", format!("{{ {limit} }}"));
        match limit.filter(is_valid) {
            Some(limit) => limits.push(limit),
            None => unit.leave_out(key),
        }
    }
    if !limits.is_empty() {
        unit.set("Limit", "rlimits", Some(format!("{{ {} }}", limits.join(", "))));
    }
}

/// Adds `folders`. Returns the variables with which systemd names them.
fn directories(file: &UnitFile, unit: &mut Draft) -> Variables {
    let mut folders = Vec::new();
    let mut variables = Variables::new();

    for (key, parent, variable) in DIRECTORY_KEYS {
        let mode = file.take(&format!("{key}Mode"));
        let mut paths = Vec::new();
        for name in file.take_all("Service", key).into_iter().filter_map(split_words).flatten() {
            let path = format!("{parent}/{}", file.expand(&name.text).trim_end_matches('/'));
            let folder = match mode {
                Some(mode) => format!("{{ path = {}, mode = {} }}", literal(&path), literal(mode)),
                None => literal(&path),
            };

            // `NAME:LINK` also asks for a symlink.
            if !name.text.contains(':') && Draft::default().try_set("folders", format!("[{folder}]")) {
                folders.push(folder);
                paths.push(path);
            } else {
                unit.leave_out(&format!("{key}={}", name.text));
            }
        }
        if !paths.is_empty() {
            variables.insert(variable.to_owned(), paths.join(":"));
        }
    }

    if variables.contains_key("RUNTIME_DIRECTORY") && !file.take("RuntimeDirectoryPreserve").is_some_and(is_true) {
        unit.note("RuntimeDirectory: it is not removed at a stop".to_owned());
    }
    if !folders.is_empty() && !unit.try_set("folders", format!("[{}]", folders.join(", "))) {
        DIRECTORY_KEYS.iter().for_each(|(key, ..)| unit.leave_out(key));
    }

    variables
}
