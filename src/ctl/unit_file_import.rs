//! Converts a unit file of systemd to a unit table.

use crate::ctl::display::calendar;
use crate::unit::{Unit, advice, is_valid_name, literal, signal, size};

/// A value in the syntax of the unit table; empty if it is the default there. `Err`: it has no counterpart.
type Converted = Result<String, ()>;

/// A key of `[Service]`, its counterpart in the unit table, and the function that converts the value.
type Counterpart = (&'static str, &'static str, fn(&str) -> Converted);

/// The keys of `[Service]` that have a counterpart.
const KEYS: &[Counterpart] = &[
    ("Restart", "restart", restart),
    ("RestartSec", "backoff", duration),
    ("RestartPreventExitStatus", "permanent-exit", |value| exit_statuses(value, &[])),
    ("SuccessExitStatus", "success-exit", |value| exit_statuses(value, &["TERM", "INT", "HUP", "PIPE"])),
    ("TimeoutStartSec", "start-timeout", timeout),
    ("TimeoutStopSec", "stop-timeout", duration),
    ("KillSignal", "stop-signal", one_signal),
    ("KillMode", "kill", kill),
    ("WatchdogSec", "watchdog", timeout),
    ("EnvironmentFile", "env-file", environment_file),
    ("User", "user", word),
    ("Group", "group", word),
    ("SupplementaryGroups", "groups", |value| Ok(list(value.split_whitespace()))),
    ("UMask", "umask", word),
    ("WorkingDirectory", "cwd", |value| word(value.trim_start_matches('-'))),
    ("Nice", "nice", number),
    ("OOMScoreAdjust", "oom-score-adj", number),
    ("AmbientCapabilities", "capabilities", capabilities),
    (
        "NoNewPrivileges",
        "no-new-privileges",
        |value| if is_true(value) { Ok("true".into()) } else { Ok(String::new()) },
    ),
    ("MemoryMax", "memory-max", memory),
    ("MemoryHigh", "memory-high", memory),
    ("CPUQuota", "cpu-max", word),
    ("CPUWeight", "cpu-weight", number),
    ("TasksMax", "pids-max", tasks),
    ("IOWeight", "io-weight", number),
];

/// Keys that need no counterpart: they have no effect here, ask for the default, or (`Type`) are read by
/// `TableBuilder::kind`.
const IGNORED_KEYS: &[&str] =
    &["GuessMainPID", "PIDFile", "RemainAfterExit", "StandardError", "StandardOutput", "SyslogIdentifier", "Type"];

/// The keys for directories that systemd creates, each with the parent directory.
const DIRECTORY_KEYS: &[(&str, &str)] = &[
    ("RuntimeDirectory", "/run"),
    ("StateDirectory", "/var/lib"),
    ("CacheDirectory", "/var/cache"),
    ("LogsDirectory", "/var/log"),
];

/// Converts `text`, a unit file of systemd called `file`, to a unit table. Settings without a counterpart are listed in
/// comments.
pub(super) fn translate(file: &str, text: &str) -> String {
    let stem = file.rsplit('/').next().and_then(|name| name.split(['.', '@']).next()).unwrap_or_default();
    let name = if is_valid_name(stem) { stem } else { "service" };
    let unit_file = UnitFile::parse(text);
    let mut builder = TableBuilder::default();
    builder.exec(&unit_file);
    builder.kind(&unit_file);
    builder.order(&unit_file);
    for (systemd_key, table_key, convert) in KEYS {
        match unit_file.last(systemd_key).map(convert) {
            Some(Ok(value)) if !value.is_empty() => builder.set(table_key, &value),
            Some(Err(())) => builder.left_out.push((*systemd_key).to_owned()),
            Some(Ok(_)) | None => {}
        }
    }
    if unit_file.last("Restart").is_none() {
        builder.set("restart", "\"never\"");
    }
    builder.commands(&unit_file);
    builder.environment(&unit_file);
    builder.limits(&unit_file);
    if let Some(text) = unit_file.values("Unit", "Description").last() {
        builder.set("description", &literal(text));
    }
    builder.directories(&unit_file);
    let known = |key: &str| {
        KEYS.iter().any(|(systemd_key, ..)| *systemd_key == key)
            || DIRECTORY_KEYS.iter().any(|(systemd_key, _)| key.strip_suffix("Mode").unwrap_or(key) == *systemd_key)
            || IGNORED_KEYS.contains(&key)
            || key.starts_with("Exec")
            || key.starts_with("Limit")
            || ["Environment", "NotifyAccess"].contains(&key)
    };
    let service = unit_file.0.iter().filter(|(section, ..)| section == "Service");
    builder.left_out.extend(service.map(|(_, key, _)| key.clone()).filter(|key| !known(key)));
    builder.left_out.dedup();
    let specifier =
        |value: &str| value.replace("%%", "").split('%').skip(1).any(|rest| rest.starts_with(char::is_alphabetic));
    if unit_file.0.iter().any(|(section, _, value)| section == "Service" && specifier(value)) {
        builder.notes.push("%i and the like stand as they are: write what they mean".to_owned());
    }
    builder.table(name)
}

/// The settings of a unit file: section, key, value.
struct UnitFile(Vec<(String, String, String)>);

impl UnitFile {
    /// Parses the text of a unit file.
    fn parse(text: &str) -> UnitFile {
        let (mut all, mut section, mut whole) = (Vec::new(), String::new(), String::new());
        for line in text.lines() {
            if line.trim_start().starts_with(['#', ';']) {
                continue;
            }
            if let Some(start) = line.trim_end().strip_suffix('\\') {
                whole.push_str(start);
                whole.push(' ');
                continue;
            }
            whole.push_str(line);
            let line = std::mem::take(&mut whole);
            let line = line.trim();
            if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
                name.clone_into(&mut section);
            } else if let Some((key, value)) = line.split_once('=') {
                let (key, value) = (key.trim().to_owned(), value.trim().to_owned());
                if value.is_empty() {
                    // An empty value removes the earlier values of the key.
                    all.retain(|(of, known, _)| (of, known) != (&section, &key));
                } else {
                    all.push((section.clone(), key, value));
                }
            }
        }
        UnitFile(all)
    }

    /// All values of `key` in `section`.
    fn values(&self, section: &str, key: &str) -> Vec<&str> {
        let all = self.0.iter().filter(|(of, name, _)| of == section && name == key);
        all.map(|(.., value)| value.as_str()).collect()
    }

    /// The last value of `key` in `[Service]`.
    fn last(&self, key: &str) -> Option<&str> {
        self.values("Service", key).last().copied()
    }
}

/// The unit table under construction.
#[derive(Default)]
struct TableBuilder {
    lines: Vec<String>,
    needs: Vec<String>,
    /// Comments for the reader of the table.
    notes: Vec<String>,
    /// The keys without a counterpart.
    left_out: Vec<String>,
}

impl TableBuilder {
    /// Adds a key with its value, unless the key has one already.
    fn set(&mut self, key: &str, value: &str) {
        let start = format!("{key} = ");
        if !self.lines.iter().any(|line| line.starts_with(&start)) {
            self.lines.push(start + value);
        }
    }

    /// Adds `exec`. Several commands, or variables in the only one, are run by a shell.
    fn exec(&mut self, unit_file: &UnitFile) {
        let before = unit_file.values("Service", "ExecStartPre");
        let main = unit_file.values("Service", "ExecStart");
        let all: Vec<Command> = before.iter().chain(&main).map(|text| Command::parse(text)).collect();
        let value = match all.as_slice() {
            [] => list(["true"]),
            [one] if !one.expands() => list(one.argv.iter().map(String::as_str)),
            [first @ .., last] => {
                let and =
                    |command: &Command| format!("{}{} ", command.shell(), if command.may_fail { ";" } else { " &&" });
                let script: String = first.iter().map(and).collect();
                list(["sh", "-c", &format!("{script}exec {}", last.shell())])
            }
        };
        self.set("exec", &value);
    }

    /// Adds the keys that follow from `Type` and `NotifyAccess`.
    fn kind(&mut self, unit_file: &UnitFile) {
        match unit_file.last("Type").unwrap_or_default() {
            "oneshot" => self.set("type", "\"oneshot\""),
            "notify" => self.set("ready", "\"notify\""),
            "notify-reload" => {
                self.set("ready", "\"notify\"");
                self.set("reload-signal", "\"HUP\"");
            }
            "forking" if unit_file.last("PIDFile").is_some_and(|path| path.starts_with('/')) => {
                self.set("pid-file", &literal(unit_file.last("PIDFile").unwrap_or_default()));
            }
            "forking" => {
                let argv = Command::parse(unit_file.last("ExecStart").unwrap_or_default()).argv;
                let next = advice(&Unit::new("", argv));
                self.notes.push(format!("Type=forking: keep the program in the foreground: {next}"));
            }
            _ => {}
        }
        if unit_file.last("NotifyAccess").is_some_and(|from| matches!(from, "all" | "exec")) {
            self.set("notify-from", "\"cgroup\"");
        }
    }

    /// Adds the dependencies on other services. Units of other types, such as targets, have no counterpart.
    fn order(&mut self, unit_file: &UnitFile) {
        let services = |key: &str| -> Vec<String> {
            let all = unit_file.values("Unit", key).into_iter().flat_map(str::split_whitespace);
            all.filter_map(|unit| unit.strip_suffix(".service"))
                .filter(|name| is_valid_name(name))
                .map(str::to_owned)
                .collect()
        };
        self.needs = services("Requires");
        let binds = services("BindsTo");
        let mut wants = [services("Wants"), services("After")].concat();
        wants.retain(|name| !self.needs.contains(name) && !binds.contains(name));
        wants.sort_unstable();
        wants.dedup();
        // `wants` becomes a comment: it only sets an order, and most of these units do not exist here.
        for (key, names) in [("binds", binds), ("# wants", wants)] {
            if !names.is_empty() {
                self.set(key, &list(names.iter().map(String::as_str)));
            }
        }
    }

    /// Adds the commands or signals for reload and stop, and the command that runs after the main process has exited.
    fn commands(&mut self, unit_file: &UnitFile) {
        for (systemd_key, table_key, by_signal) in
            [("ExecReload", "", "reload-signal"), ("ExecStop", "stop", "stop-signal"), ("ExecStopPost", "finish", "")]
        {
            let Some(command) = unit_file.last(systemd_key).map(Command::parse) else { continue };
            match command.signal() {
                Some(signal) if !by_signal.is_empty() => self.set(by_signal, &literal(&signal)),
                _ if table_key.is_empty() || command.argv.iter().any(|word| word.contains("$MAINPID")) => {
                    self.left_out.push(systemd_key.to_owned());
                }
                _ if command.expands() => {
                    self.set(table_key, &list(["sh", "-c", &format!("exec {}", command.shell())]))
                }
                _ => self.set(table_key, &list(command.argv.iter().map(String::as_str))),
            }
        }
        if unit_file.last("ExecStartPost").is_some() {
            self.left_out.push("ExecStartPost".to_owned());
        }
    }

    /// Adds `env`, and a note if several files with variables are named.
    fn environment(&mut self, unit_file: &UnitFile) {
        let assignments: Vec<String> =
            unit_file.values("Service", "Environment").into_iter().flat_map(split_words).collect();
        let pairs: Vec<String> = assignments
            .iter()
            .filter_map(|word| word.split_once('='))
            .map(|(name, value)| format!("{} = {}", literal(name), literal(value)))
            .collect();
        if !pairs.is_empty() {
            self.set("env", &format!("{{ {} }}", pairs.join(", ")));
        }
        if unit_file.values("Service", "EnvironmentFile").len() > 1 {
            self.notes.push("it has several EnvironmentFile=, and a unit has one env-file: the last".to_owned());
        }
    }

    /// Adds `rlimits`.
    fn limits(&mut self, unit_file: &UnitFile) {
        let mut limits = Vec::new();
        for (section, key, value) in &unit_file.0 {
            let Some(name) = key.strip_prefix("Limit").filter(|_| section == "Service") else { continue };
            let value = value.replace("infinity", "unlimited");
            if value.split(':').all(|part| part == "unlimited" || part.parse::<u64>().is_ok()) {
                limits.push(format!("{} = {}", name.to_ascii_lowercase(), literal(&value)));
            } else {
                self.left_out.push(key.clone());
            }
        }
        if !limits.is_empty() {
            self.set("rlimits", &format!("{{ {} }}", limits.join(", ")));
        }
    }

    /// Adds `folders`.
    fn directories(&mut self, unit_file: &UnitFile) {
        let mut directories = Vec::new();
        for (key, parent) in DIRECTORY_KEYS {
            let mode = unit_file.last(&format!("{key}Mode"));
            for name in unit_file.values("Service", key).into_iter().flat_map(str::split_whitespace) {
                let path = literal(&format!("{parent}/{name}"));
                directories.push(match mode {
                    Some(mode) => format!("{{ path = {path}, mode = {} }}", literal(mode)),
                    None => path,
                });
            }
        }
        if !directories.is_empty() {
            self.set("folders", &format!("[{}]", directories.join(", ")));
        }
    }

    /// The text of the table with the unit `name`.
    fn table(self, name: &str) -> String {
        let mut table = String::new();
        for note in &self.notes {
            table.push_str(&format!("# {note}\n"));
        }
        if !self.left_out.is_empty() {
            table.push_str(&format!("# Left out, as a unit has nothing for it: {}\n", self.left_out.join(", ")));
        }
        table.push_str(&format!("[unit.{name}]\n"));
        if !self.needs.is_empty() {
            table.push_str(&format!("needs = {}\n", list(self.needs.iter().map(String::as_str))));
        }
        self.lines.iter().for_each(|line| table.push_str(&format!("{line}\n")));
        table
    }
}

/// A command line in a unit file.
struct Command {
    argv: Vec<String>,
    /// Its failure is ignored.
    may_fail: bool,
}

impl Command {
    /// Parses a command line. Its prefix may contain `-`: ignore a failure.
    fn parse(text: &str) -> Command {
        let program = text.trim_start_matches(['@', '-', ':', '+', '!']);
        let prefix = text.get(..text.len().saturating_sub(program.len())).unwrap_or_default();
        Command { argv: split_words(program), may_fail: prefix.contains('-') }
    }

    /// Whether it contains variables, which only a shell expands.
    fn expands(&self) -> bool {
        self.argv.iter().any(|word| word.contains('$'))
    }

    /// The signal that the command sends to the main process, if it is `kill` and has no other target.
    fn signal(&self) -> Option<String> {
        let argv: Vec<&str> = self.argv.iter().map(String::as_str).collect();
        let [program, options @ .., "$MAINPID"] = argv.as_slice() else { return None };
        let name = match options {
            _ if program.rsplit('/').next() != Some("kill") => return None,
            [] => "TERM",
            ["-s", name] => name,
            [option] => option.strip_prefix('-')?,
            _ => return None,
        };
        signal::parse(name).map(signal::name)
    }

    /// The command in the syntax of a shell. `$OPTIONS` without quotes is split into words, as by systemd.
    fn shell(&self) -> String {
        let bare = |word: &str| {
            !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-./:=,+@%".contains(&byte))
        };
        let word = |word: &String| match word.strip_prefix('$') {
            _ if bare(word) => word.clone(),
            Some(name) if bare(name) => word.clone(),
            _ if word.contains('$') => format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"")),
            _ => format!("'{}'", word.replace('\'', "'\\''")),
        };
        self.argv.iter().map(word).collect::<Vec<_>>().join(" ")
    }
}

/// Splits `text` at blanks outside of quotes, and resolves escapes.
fn split_words(text: &str) -> Vec<String> {
    let (mut all, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            ('\\', _) => {
                let next = letters.next().unwrap_or('\\');
                let meant = match next {
                    'n' => '\n',
                    't' => '\t',
                    's' => ' ',
                    other => other,
                };
                word.get_or_insert_default().push(meant);
            }
            (_, Some(open)) if letter == open => quote = None,
            ('"' | '\'', None) => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (_, None) if letter.is_whitespace() => all.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    all.extend(word);
    all.iter().map(|word| word.replace("%%", "%").replace("$$", "$")).collect()
}

/// Writes `words` as a list of the unit table.
fn list<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    format!("[{}]", words.into_iter().map(literal).collect::<Vec<_>>().join(", "))
}

/// Writes `value` as a string of the unit table.
fn word(value: &str) -> Converted {
    Ok(literal(value))
}

fn number(value: &str) -> Converted {
    value.parse::<i64>().map(|number| number.to_string()).map_err(drop)
}

fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "yes" | "true" | "on" | "1")
}

fn restart(value: &str) -> Converted {
    match value {
        "no" => Ok("\"never\"".to_owned()),
        "always" => Ok("\"always\"".to_owned()),
        "on-failure" | "on-abnormal" | "on-abort" | "on-watchdog" => Ok("\"on-failure\"".to_owned()),
        _ => Err(()),
    }
}

fn kill(value: &str) -> Converted {
    match value {
        "control-group" | "mixed" => Ok(String::new()),
        "process" | "none" => Ok("\"main\"".to_owned()),
        _ => Err(()),
    }
}

fn one_signal(value: &str) -> Converted {
    signal::parse(value).map(|signal| literal(&signal::name(signal))).ok_or(())
}

/// Converts a list of exit codes and signals. Adds `defaults`, because a list in the unit table replaces them.
fn exit_statuses(value: &str, defaults: &[&str]) -> Converted {
    let one = |word: &str| match word.parse::<u8>() {
        Ok(code) => Ok(code.to_string()),
        Err(_) => one_signal(word),
    };
    let named = value.split_whitespace().map(one).collect::<Result<Vec<_>, ()>>()?;
    let defaults = defaults.iter().map(|name| literal(name)).filter(|name| !named.contains(name));
    Ok(format!("[{}]", named.iter().cloned().chain(defaults).collect::<Vec<_>>().join(", ")))
}

fn environment_file(value: &str) -> Converted {
    match value.strip_prefix('-') {
        Some(path) => Ok(literal(&format!("{path}?"))),
        None => word(value),
    }
}

fn capabilities(value: &str) -> Converted {
    let names: Option<Vec<&str>> = value.split_whitespace().map(|name| name.strip_prefix("CAP_")).collect();
    names.map(list).ok_or(())
}

fn memory(value: &str) -> Converted {
    match value {
        "infinity" => Ok("\"max\"".to_owned()),
        _ => size::parse(value).map(|_| literal(value)).ok_or(()),
    }
}

fn tasks(value: &str) -> Converted {
    if value == "infinity" { Ok("\"max\"".to_owned()) } else { number(value) }
}

/// Converts a timeout. systemd writes no timeout as `infinity` or 0.
fn timeout(value: &str) -> Converted {
    if matches!(value, "infinity" | "0") { Ok("\"none\"".to_owned()) } else { duration(value) }
}

/// Converts a time span such as `90`, `5min 20s` or `1.5s`; 0 is left out.
fn duration(value: &str) -> Converted {
    match calendar::parse_duration(value).ok_or(())? {
        0 => Ok(String::new()),
        millis => Ok(literal(&format_duration(millis))),
    }
}

/// Writes a time span as a whole number with the largest unit that fits.
fn format_duration(millis: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let unit = units.into_iter().find(|(length, _)| millis.is_multiple_of(*length));
    unit.map_or_else(|| format!("{millis}ms"), |(length, unit)| format!("{}{unit}", millis / length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::parse_table;

    fn lines(text: &str) -> Vec<String> {
        let table = translate("/etc/systemd/system/web@.service", text);
        let files = [("web.toml".to_owned(), table.clone())];
        assert_eq!(parse_table(&files).map(drop).map_err(|mistakes| format!("{mistakes:?}")), Ok(()), "{table}");
        table.lines().map(str::to_owned).collect()
    }

    fn service(text: &str) -> String {
        let all = lines(&format!("[Service]\nExecStart=/web\nRestart=always\n{text}"));
        let defaults = ["[unit.web]", "exec = [\"/web\"]", "restart = \"always\""];
        all.iter().filter(|line| !defaults.contains(&line.as_str())).cloned().collect::<Vec<_>>().join("|")
    }

    #[test]
    fn a_unit_file_as_packages_have_them() {
        let text = "[Unit]\nDescription=OpenBSD Secure Shell server\nAfter=network.target auditd.service\n\
                    ConditionPathExists=!/etc/ssh/sshd_not_to_be_run\n\n[Service]\nEnvironmentFile=-/etc/default/ssh\n\
                    ExecStartPre=/usr/sbin/sshd -t\nExecStart=/usr/sbin/sshd -D $SSHD_OPTS\nExecReload=/bin/kill -HUP $MAINPID\n\
                    KillMode=process\nRestart=on-failure\nRestartPreventExitStatus=255\nType=notify\nRuntimeDirectory=sshd\n\
                    PrivateTmp=yes\n\n[Install]\nWantedBy=multi-user.target\n";
        let table = translate("ssh.service", text);
        let expected = r#"# Left out, as a unit has nothing for it: PrivateTmp
[unit.ssh]
exec = ["sh", "-c", "/usr/sbin/sshd -t && exec /usr/sbin/sshd -D $SSHD_OPTS"]
ready = "notify"
# wants = ["auditd"]
restart = "on-failure"
permanent-exit = [255]
kill = "main"
env-file = "/etc/default/ssh?"
reload-signal = "HUP"
description = "OpenBSD Secure Shell server"
folders = ["/run/sshd"]
"#;
        assert_eq!(table, expected);
    }

    #[test]
    fn every_key_makes_a_good_table() {
        for (systemd_key, table_key) in [
            ("RestartSec=5", "backoff = \"5s\""),
            ("RestartSec=0", ""),
            ("TimeoutStopSec=1min 30s", "stop-timeout = \"90s\""),
            ("TimeoutStartSec=infinity", "start-timeout = \"none\""),
            ("WatchdogSec=1.5s", "watchdog = \"1500ms\""),
            ("SuccessExitStatus=143 SIGTERM", "success-exit = [143, \"TERM\", \"INT\", \"HUP\", \"PIPE\"]"),
            ("KillSignal=SIGQUIT\nKillMode=mixed", "stop-signal = \"QUIT\""),
            (
                "User=www\nGroup=www\nSupplementaryGroups=ssl video",
                "user = \"www\"|group = \"www\"|groups = [\"ssl\", \"video\"]",
            ),
            ("UMask=0027\nNice=-5\nOOMScoreAdjust=-900", "umask = \"0027\"|nice = -5|oom-score-adj = -900"),
            (
                "RuntimeDirectory=a b/c\nStateDirectory=a\nStateDirectoryMode=0700",
                "folders = [\"/run/a\", \"/run/b/c\", { path = \"/var/lib/a\", mode = \"0700\" }]",
            ),
            ("WorkingDirectory=-/srv", "cwd = \"/srv\""),
            ("AmbientCapabilities=CAP_NET_BIND_SERVICE", "capabilities = [\"NET_BIND_SERVICE\"]"),
            ("NoNewPrivileges=true", "no-new-privileges = true"),
            (
                "MemoryMax=1G\nMemoryHigh=infinity\nTasksMax=50",
                "memory-max = \"1G\"|memory-high = \"max\"|pids-max = 50",
            ),
            ("CPUQuota=50%\nCPUWeight=20\nIOWeight=30", "cpu-max = \"50%\"|cpu-weight = 20|io-weight = 30"),
            ("LimitNOFILE=65536\nLimitCORE=0:infinity", "rlimits = { nofile = \"65536\", core = \"0:unlimited\" }"),
            (
                "Environment=A=1 \"B=two words\"\nEnvironment=C.d=",
                "env = { \"A\" = \"1\", \"B\" = \"two words\", \"C.d\" = \"\" }",
            ),
            (
                "ExecStop=/web --stop 'a b'\nExecStopPost=/bin/rm -f ${PIDFILE}",
                "stop = [\"/web\", \"--stop\", \"a b\"]|finish = [\"sh\", \"-c\", \"exec /bin/rm -f \\\"${PIDFILE}\\\"\"]",
            ),
            ("KillSignal=INT\nExecStop=/bin/kill -s QUIT $MAINPID", "stop-signal = \"INT\""),
            ("ExecStop=/bin/kill -s QUIT $MAINPID", "stop-signal = \"QUIT\""),
            (
                "Type=notify-reload\nNotifyAccess=all",
                "ready = \"notify\"|reload-signal = \"HUP\"|notify-from = \"cgroup\"",
            ),
            ("MemoryMax=20%\nDynamicUser=yes", "# Left out, as a unit has nothing for it: MemoryMax, DynamicUser"),
            ("User=%i", "# %i and the like stand as they are: write what they mean|user = \"%i\""),
        ] {
            assert_eq!(service(systemd_key), table_key, "{systemd_key}");
        }
    }

    #[test]
    fn commands_are_split_as_systemd_does_it() {
        let exec = |text: &str| lines(&format!("[Service]\nType=oneshot\n{text}")).get(1).cloned().unwrap_or_default();
        assert_eq!(
            exec("ExecStart=/a \\\n# no\n  --x='b c' \"d\\\"e\" 5%%"),
            r#"exec = ["/a", "--x=b c", "d\"e", "5%"]"#
        );
        assert_eq!(exec("ExecStart=/a\nExecStart=\nExecStart=-/b"), r#"exec = ["/b"]"#);
        assert_eq!(exec("ExecStart=-/a it's\\ 1'\nExecStart=/b"), r#"exec = ["sh", "-c", "/a 'its 1'; exec /b"]"#);
        let forking = lines("[Service]\nType=forking\nExecStart=/usr/sbin/nginx -g 'daemon on;'\n");
        assert!(forking.first().is_some_and(|line| line.contains("daemon off;")), "{forking:?}");
        assert!(forking.contains(&"restart = \"never\"".to_owned()));
        assert_eq!(service("Type=forking\nPIDFile=/run/web.pid"), "pid-file = \"/run/web.pid\"");
    }
}
