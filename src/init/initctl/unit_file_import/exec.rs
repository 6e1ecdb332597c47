//! Converts the `Exec` lines and the environment of a service. A unit has one user, so commands that run as another one
//! become oneshots that the unit needs.

use super::command::{Command, Variables, invocation, is_variable_name, used_variables};
use super::draft::{Draft, list};
use super::syntax::{UnitFile, split_words};
use super::values::{exit_code, is_true, one_signal, word};
use units::unit::{Unit, advice, literal};

/// The keys that say as whom a command runs.
const ACCOUNT_KEYS: [&str; 4] = ["user", "group", "groups", "capabilities"];
/// The other keys that all commands of a service share.
const SHARED_KEYS: [&str; 17] = [
    "start-timeout",
    "env",
    "env-file",
    "cwd",
    "umask",
    "folders",
    "rlimits",
    "no-new-privileges",
    "nice",
    "oom-score-adj",
    "log",
    "memory-max",
    "memory-high",
    "cpu-max",
    "cpu-weight",
    "pids-max",
    "io-weight",
];
/// The keys that make a oneshot a job.
const JOB_KEYS: [&str; 5] = ["schedule", "time-zone", "catch-up", "run-at-start", "kill"];
/// A container's environment has these, so a script cannot tell whether the `env-file` has set them.
const INHERITED_VARIABLES: [&str; 8] = ["PATH", "HOME", "LANG", "TZ", "TERM", "USER", "HOSTNAME", "PWD"];

/// The commands of a service.
pub struct Commands {
    /// `ExecCondition`, `ExecStartPre` and `ExecStart`, and for a oneshot also `ExecStartPost`.
    start: Vec<Command>,
    post: Vec<Command>,
    reload: Vec<Command>,
    stop: Vec<Command>,
    finish: Vec<Command>,
    /// The values of `Environment=` that arguments use, and that the `env-file` may replace.
    defaults: Variables,
    is_oneshot: bool,
}

impl Commands {
    /// Reads the commands, and gives `unit` its environment. `variables` are those that systemd sets itself.
    pub fn read(file: &UnitFile, is_oneshot: bool, mut variables: Variables, unit: &mut Draft) -> Commands {
        let has_file = environment_file(file, unit);

        let mut assigned = Variables::new();
        for value in file.take_all("Service", "Environment") {
            let words = split_words(value);
            let is_valid = |word: &String| word.split_once('=').is_some_and(|(name, _)| is_variable_name(name));
            let (valid, invalid): (Vec<_>, Vec<_>) =
                words.iter().flatten().map(|word| file.expand(&word.text)).partition(is_valid);
            assigned.extend(
                valid.iter().filter_map(|word| word.split_once('=')).map(|(name, value)| (name.into(), value.into())),
            );
            if words.is_none() || !invalid.is_empty() {
                unit.note(format!("Environment={value} is not only NAME=VALUE: the rest is left out, as by systemd"));
            }
        }

        // The values that are certain now. An env-file may replace those of `Environment=`.
        let mut known = variables.clone();
        known.extend(assigned.clone());
        if has_file {
            known.retain(|name, _| !assigned.contains_key(name));
        }

        let has_account = unit.has("user") || unit.has("group") || unit.has("capabilities");
        let is_confined = unit.has("no-new-privileges");
        let is_start_only = file.take("PermissionsStartOnly").is_some_and(is_true);

        let mut read = |keys: &[&'static str]| {
            let mut commands = Vec::new();
            for &key in keys {
                for line in file.take_all("Service", key) {
                    let mut parsed = Command::parse(file, key, line, &known);
                    if parsed.is_none() {
                        unit.note(format!("{key}={line} cannot be read, and fails"));
                        parsed = Command::parse(file, key, "/bin/false", &known);
                    }
                    commands.extend(parsed.unwrap_or_default());
                }
            }

            for command in &mut commands {
                command.is_unconfined |= is_start_only && command.key != "ExecStart";
                // A prefix matters only if the unit has a restriction that it lifts.
                let lifts_account = has_account && (command.is_privileged || command.is_unconfined);
                let lifts_confinement = is_confined && command.is_unconfined;
                command.is_privileged = lifts_account || lifts_confinement;
            }
            commands
        };

        let mut start = read(&["ExecCondition", "ExecStartPre", "ExecStart"]);
        let mut post = read(&["ExecStartPost"]);
        if is_oneshot {
            start.append(&mut post);
        }
        let [reload, mut stop, mut finish] = ["ExecReload", "ExecStop", "ExecStopPost"].map(|key| read(&[key]));

        // `finish` would run as soon as the oneshot is done, and undo its work.
        if is_oneshot && !finish.is_empty() && file.take("RemainAfterExit").is_some_and(is_true) {
            unit.note("ExecStopPost: it is the end of stop, so it does not run after a failure".to_owned());
            stop.append(&mut finish);
        }
        let mut commands = Commands { start, post, reload, stop, finish, defaults: Variables::new(), is_oneshot };

        if assigned.contains_key("PATH") {
            let is_bare = |command: &&Command| command.fixed_words().first().is_some_and(|name| !name.contains('/'));
            for Command { key, .. } in commands.all().filter(is_bare) {
                unit.note(format!(
                    "{key}: its program is looked up in the unit's PATH, not in systemd's; write its path"
                ));
            }
        }

        let used = used_variables(commands.all());
        let is_default = |name: &String| used.contains(name.as_str()) && !INHERITED_VARIABLES.contains(&name.as_str());
        let (defaults, fixed): (Variables, Variables) = assigned.into_iter().partition(|(name, _)| is_default(name));
        if has_file && !defaults.is_empty() {
            let names = defaults.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            unit.note(format!("Environment: the container's environment overrides {names}, as env-file does"));
        }
        commands.defaults = defaults;

        if has_file && !fixed.is_empty() {
            unit.note("Environment: here env overrides env-file; remove from env what that file is to set".to_owned());
        }

        variables.extend(fixed);
        let pairs: Vec<String> = variables.iter().map(|(name, value)| format!("{name} = {}", literal(value))).collect();
        if !pairs.is_empty() {
            unit.set("Environment", "env", Some(format!("{{ {} }}", pairs.join(", "))));
        }

        commands
    }

    fn all(&self) -> impl Iterator<Item = &Command> {
        [&self.start, &self.post, &self.reload, &self.stop, &self.finish].into_iter().flatten()
    }

    /// Whether the service has a command to stop it.
    pub const fn has_stop(&self) -> bool {
        !self.stop.is_empty()
    }

    /// How to keep the main program in the foreground.
    pub fn foreground_advice(&self) -> &'static str {
        advice(&Unit::new("", self.start.last().map(Command::fixed_words).unwrap_or_default()))
    }

    /// Gives `unit` its commands, each script beginning with `guard`. Returns the oneshots that run before it, and those
    /// that run after it, in order.
    pub fn convert(&self, file: &UnitFile, is_job: bool, guard: &str, unit: &mut Draft) -> (Vec<Draft>, Vec<Draft>) {
        self.note_changes(unit);

        let template = unit.clone();
        let oneshot = |suffix: &str, commands: &[Command]| {
            let mut draft = Draft::new(format!("{}-{suffix}", template.name));
            draft.try_set("type", literal("oneshot"));
            draft.try_set("restart", literal("never"));
            self.set_exec(&mut draft, commands, false, guard);
            if let Some(last) = commands.last().filter(|last| !last.success_codes.is_empty()) {
                draft.set("SuccessExitStatus", "success-exit", Some(format!("[{}]", last.success_codes.join(", "))));
            }
            draft.inherit(&template, &SHARED_KEYS);
            draft.inherit(&template, &ACCOUNT_KEYS);
            lift_restrictions(&mut draft, commands);
            draft
        };

        let groups: Vec<&[Command]> = self.start.chunk_by(|a, b| a.is_privileged == b.is_privileged).collect();
        // The commands are grouped by their user, and one group becomes the unit itself: usually the last. For a job it
        // is the group with the first `ExecStart`, because only the units after the job can share its schedule.
        let is_start_of_job = |group: &&[Command]| is_job && group.iter().any(|command| command.key == "ExecStart");
        let main_index = groups.iter().position(is_start_of_job).unwrap_or(groups.len().saturating_sub(1));
        let (earlier, rest) = groups.split_at(main_index);
        let main: &[Command] = rest.first().copied().unwrap_or_default();
        let later = rest.get(1..).unwrap_or_default();

        let numbered = |word: &str, index| if index == 0 { word.to_owned() } else { format!("{word}{}", index + 1) };
        let mut before: Vec<Draft> = Vec::new();
        // A unit gives its `folders` to its own user, so one that runs as root cannot create them for the service.
        if self.start.first().is_some_and(|first| first.is_privileged) && has_own_folders(&template) {
            let mut draft = oneshot("folders", &[]);
            draft.remove(&["env", "env-file", "cwd", "capabilities"]);
            draft.note("This unit creates the directories, which belong to User and Group".to_owned());
            before.push(draft);
        }

        for (index, commands) in earlier.iter().enumerate() {
            let mut draft = oneshot(&numbered("pre", index), commands);
            draft.refer("needs", before.last().map(|last| last.name.clone()).as_slice());
            for command in *commands {
                draft.note(format!(
                    "{}: another user runs it, so it is a unit; that runs once, not at each start",
                    command.key
                ));
            }
            before.push(draft);
        }

        let is_privileged = main.iter().any(|command| command.is_privileged);
        lift_restrictions(unit, main);
        self.note_script(file, main, unit);
        if !main.is_empty() || !file.is_drop_in {
            self.set_exec(unit, main, !self.is_oneshot, guard);
        }
        self.convert_signals_and_stop(file, is_privileged, unit);

        let mut after: Vec<Draft> = Vec::new();
        for (index, commands) in later.iter().enumerate() {
            let mut draft = oneshot(&numbered("post", index), commands);
            let previous = after.last().map_or(&unit.name, |last| &last.name);
            draft.inherit(&template, &JOB_KEYS);
            draft.refer("needs", std::slice::from_ref(previous));
            for Command { key, .. } in *commands {
                draft.note(format!(
                    "{key}: another user runs it, so it is a job that waits for {previous}; initctl start {previous} does not run it"
                ));
            }
            after.push(draft);
        }

        let is_uniform = self.post.chunk_by(|a, b| a.is_privileged == b.is_privileged).count() == 1;
        if is_uniform && !self.post.iter().any(Command::needs_main_pid) {
            let mut draft = oneshot("post", &self.post);
            draft.remove(&["folders"]);
            draft.refer("binds", std::slice::from_ref(&unit.name));
            draft.note("ExecStartPost: the service counts as up without it, and stays up if it fails".to_owned());
            after.push(draft);
        } else if !self.post.is_empty() {
            unit.leave_out("ExecStartPost");
        }

        (before, after)
    }

    fn set_exec(&self, unit: &mut Draft, commands: &[Command], keeps_pid: bool, guard: &str) {
        if !unit.try_set("exec", list(invocation(commands, keeps_pid, &self.defaults, guard))) {
            unit.note("ExecStart cannot be written as exec, and fails".to_owned());
            unit.try_set("exec", list(["/bin/false"]));
        }
    }

    fn convert_signals_and_stop(&self, file: &UnitFile, is_privileged: bool, unit: &mut Draft) {
        let signal = |commands: &[Command]| if let [one] = commands { one.signal() } else { None };
        let stop_signal = signal(&self.stop).map(|name| literal(&name));
        let kill_signal = file.take("KillSignal");
        if stop_signal.is_some() {
            if kill_signal.is_some_and(|name| one_signal(name) != stop_signal) {
                unit.leave_out("KillSignal");
            }
            unit.set("ExecStop", "stop-signal", stop_signal.clone());
        } else if let Some(name) = kill_signal {
            unit.set("KillSignal", "stop-signal", one_signal(name));
        }

        if !self.reload.is_empty() {
            unit.set("ExecReload", "reload-signal", signal(&self.reload).as_deref().and_then(word));
        }

        let stop: &[Command] = if stop_signal.is_some() { &[] } else { &self.stop };
        for (key, commands) in [("stop", stop), ("finish", &self.finish)] {
            let Some(first) = commands.first() else { continue };
            let fits = |command: &Command| command.is_privileged == is_privileged && !command.needs_main_pid();
            if commands.iter().all(fits) {
                let argv = invocation(commands, false, &self.defaults, "");
                unit.set(first.key, key, Some(list(argv)));
            } else {
                for command in commands {
                    unit.leave_out(command.key);
                }
            }
        }

        if unit.has("stop") && !self.is_oneshot {
            unit.note("ExecStop: it gets no MAINPID, and does not run if the program exits by itself".to_owned());
        }
    }

    /// Names what changes because the commands `main` are one script, whose shell is the main process.
    fn note_script(&self, file: &UnitFile, main: &[Command], unit: &mut Draft) {
        let [earlier @ .., _] = main else { return };
        let kind = file.take("Type").unwrap_or("simple");
        let reports_readiness = kind.starts_with("notify") || kind == "forking" && file.take("PIDFile").is_some();
        let mut successes = file.take_all("Service", "SuccessExitStatus").into_iter().flat_map(str::split_whitespace);
        let has_signal = successes.any(|status| exit_code(status).is_none());

        for Command { key, .. } in earlier {
            if !self.is_oneshot && !reports_readiness {
                unit.note(format!(
                    "{key}: the unit counts as up while this still runs, so its dependents start; set ready"
                ));
            }
            if has_signal {
                unit.note("SuccessExitStatus: its signals count only for the last command".to_owned());
            }
            if unit.has("permanent-exit") {
                unit.note("RestartPreventExitStatus: it also applies if an earlier command ends the script".to_owned());
            }
        }
    }

    /// Names what the commands lose.
    fn note_changes(&self, unit: &mut Draft) {
        for command in self.all() {
            let key = command.key;
            if command.is_renamed {
                unit.note(format!("{key}: the program gets its own name as argv[0], not the one after @"));
            }
            for name in command.split_variables().filter(|name| *name != "MAINPID") {
                unit.note(format!("{key}: ${name} is split at every blank, also between quotes in its value"));
            }

            match key {
                "ExecCondition" => unit.note(format!("{key}: if it fails, the unit fails, and is not skipped")),
                "ExecStart" if command.may_fail && !self.is_oneshot => {
                    unit.note(format!(
                        "{key}: in spite of the prefix -, a failure counts; list its code in success-exit"
                    ));
                }
                _ => {}
            }
        }
    }
}

/// Whether `unit` has directories that belong to another user or group than root.
fn has_own_folders(unit: &Draft) -> bool {
    unit.has("folders") && (unit.has("user") || unit.has("group"))
}

/// Removes the keys that do not apply to `commands`, because they have the prefix `+` or `!`.
fn lift_restrictions(unit: &mut Draft, commands: &[Command]) {
    if !commands.iter().any(|command| command.is_privileged) {
        return;
    }
    if has_own_folders(unit) {
        unit.remove(&["folders"]);
    }
    if ACCOUNT_KEYS.iter().any(|key| unit.has(key)) {
        unit.remove(&ACCOUNT_KEYS);
        let text = "User, Group and the capabilities are left out, with the user's HOME, USER and groups";
        unit.note(format!("{text}: the command has the prefix + or !, or PermissionsStartOnly applies"));
    }
    if commands.iter().all(|command| command.is_unconfined) {
        unit.remove(&["no-new-privileges"]);
    }
}

/// Gives `unit` the last `EnvironmentFile=`, and returns whether there is one.
fn environment_file(file: &UnitFile, unit: &mut Draft) -> bool {
    let mut files = file.take_all("Service", "EnvironmentFile");
    let Some(last) = files.pop().map(|path| file.expand(path)) else { return false };
    for other in files {
        unit.note(format!("EnvironmentFile={other} is not read: a unit has one env-file"));
    }
    let path = last.strip_prefix('-').map_or_else(|| last.clone(), |path| format!("{path}?"));
    let is_pattern = last.contains(['*', '?', '[']);
    unit.set("EnvironmentFile", "env-file", if is_pattern { None } else { word(&path) });
    if unit.has("env-file") {
        unit.note(
            r"EnvironmentFile: unlike in systemd, A=a # c sets a, and A=a\ b keeps the \; check lines with #, \, export or two quoted parts"
                .to_owned(),
        );
    }
    true
}
