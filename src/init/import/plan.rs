//! The result of translating a `supervisord.conf`, a Procfile and a crontab: their units, and what `supervisorctl` has to
//! know of them.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::host::Helper;
pub use crate::log_file::LogFile;
use crate::notes::Notes;
use crate::server::{Pool, Server};
use crate::table::{Keys, READY_FD, key, list, unit_name, with_suffix};
use units::unit::parser::MAX_UNITS;

/// The unit that writes the log files of the programs, and the command of `initctl` that it runs.
const LOG_FILES: &str = "log-files";
/// The unit that serves the socket, feeds the listeners and keeps the private directory. This is also the command of
/// `initctl` that it runs.
pub const SERVER: &str = "supervisor-server";
/// The keys of both units. Before they exit, they wait for a reader of the container's output that has paused.
const HELPER_KEYS: &str = "log = \"inherit\"\nstop-timeout = \"70s\"\n";
/// The keys of the server's unit if there are listeners. The server sets the container's exit status, because it knows
/// which program's exit has made a listener end the container.
const SERVER_RULES: &str = "supervisor = { start-time = \"0s\", start-retries = 1000, sets-status = true }\n";
/// The variable in which `initctl launch` gets its command. The command is not in `exec`, because PID 1 would then
/// mistake a child that the program leaves behind for its daemon, and would not restart the program.
pub const COMMAND_VARIABLE: &str = "INITCTL_COMMAND";
/// The default of both `stopwaitsecs` and `stop-timeout`.
pub(crate) const STOP_SECONDS: u32 = 10;

/// All that the translated files ask for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// The programs, in the order of their start.
    pub programs: Vec<Program>,
    /// The files that are unit tables already: the path and the text of each.
    pub tables: Vec<(String, String)>,
    /// The sockets and the log of supervisord.
    #[serde(default)]
    pub server: Server,
    /// [`Context::units`](crate::host::Context::units).
    #[serde(skip)]
    pub(crate) former_units: BTreeMap<String, String>,
    /// The settings for PID 1 itself.
    #[serde(skip)]
    pub process: Process,
    notes: Notes,
}

/// The settings of `[supervisord]` that apply to PID 1, and that its units inherit.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// The uid to change to.
    pub user: Option<u32>,
    /// The file for its pid.
    pub pid_file: Option<String>,
    /// The lowest limit of open files.
    pub min_files: u32,
    /// The lowest limit of processes.
    pub min_processes: u32,
    /// Whether it goes into the background.
    pub detaches: bool,
}

/// One unit, with what `supervisorctl` has to know of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The name of the unit.
    pub unit: String,
    /// supervisord's name of the group.
    pub group: String,
    /// supervisord's name of the process.
    pub name: String,
    /// The first word of its `command`.
    pub(crate) executable: String,
    /// Whether it is a oneshot. `supervisorctl` leaves those out, since a health check would take them for down.
    pub is_task: bool,
    /// The priority of the group; `None` unless this is a program of supervisord.
    pub priority: Option<i64>,
    /// The priority within the group.
    #[serde(default)]
    pub own_priority: i64,
    /// The line of the crontab, for a job.
    pub line: Option<String>,
    /// The events that it gets, for a listener.
    pub pool: Option<Pool>,
    /// `exitcodes`.
    #[serde(default)]
    pub exit_codes: Vec<u8>,
    /// Whether it starts only on request.
    pub is_manual: bool,
    /// `startsecs`.
    pub start_seconds: u32,
    /// The files of stdout and stderr.
    pub log_files: [Option<LogFile>; 2],
    /// Whether its output bypasses `logd`.
    pub has_no_log: bool,
    pub(crate) stop_seconds: u32,
    pub(crate) keys: Keys,
}

impl Program {
    pub(crate) fn new(group: &str, name: &str) -> Program {
        Program { group: group.to_owned(), name: name.to_owned(), ..Program::default() }
    }

    /// The name that `supervisorctl` shows and takes.
    pub fn full_name(&self) -> String {
        if self.group == self.name { self.name.clone() } else { format!("{}:{}", self.group, self.name) }
    }

    /// Adds a key with a value in TOML.
    pub(crate) fn set(&mut self, key: &str, value: impl Display) {
        self.keys.set(key, value);
    }

    pub(crate) fn set_text(&mut self, key: &str, text: &str) {
        self.keys.set_text(key, text);
    }

    /// Sets the working directory and the variables.
    pub(crate) fn set_surroundings(&mut self, directory: &str, variables: &BTreeMap<String, String>) {
        if directory != "/" {
            self.set_text("cwd", directory);
        }
        for (name, value) in variables {
            self.set_text(&format!("env.{}", key(name)), value);
        }
    }
}

impl Plan {
    /// Adds `program` as a unit whose name resembles `stem`, and returns that name.
    pub(crate) fn add(&mut self, stem: &str, program: Program) -> base::Result<String> {
        if self.programs.len() >= MAX_UNITS {
            base::bail!("there are more than {MAX_UNITS} programs; run fewer");
        }
        let full_name = program.full_name();
        if self.programs.iter().any(|other| other.group == program.group && other.name == program.name) {
            base::bail!("there are two programs called {full_name}; rename one");
        }

        let mut unit = unit_name(stem, &[LOG_FILES, SERVER]);
        let is_taken = self.programs.iter().any(|other| other.unit == unit)
            || self.former_units.values().any(|former| *former == unit);
        if let Some(former) = self.former_units.get(&full_name) {
            unit.clone_from(former);
        } else if is_taken {
            unit = with_suffix(&unit, &full_name);
        }

        self.programs.push(Program { unit: unit.clone(), ..program });
        Ok(unit)
    }

    /// Whether it has a group of this name.
    pub fn has_group(&self, group: &str) -> bool {
        self.programs.iter().any(|program| program.group == group)
    }

    /// Whether the files send a log to syslog.
    pub fn uses_syslog(&self) -> bool {
        let files = self.programs.iter().flat_map(|program| &program.log_files).chain([&self.server.log]);
        files.flatten().any(|file| file.syslog.is_some())
    }

    /// Records that a setting at `place` does not keep its meaning.
    pub(crate) fn note(&mut self, place: &str, text: &str) {
        self.notes.add(place, text);
    }

    /// The uid to which a program has to change in order to run as `wanted`, if PID 1 runs as `own`. Only root can
    /// change the user, so any other `own` gets a note, and `None`.
    pub(crate) fn change_of_user(&mut self, place: &str, own: u32, wanted: u32) -> Option<u32> {
        if own != 0 && own != wanted {
            self.note(place, &format!("user is ignored: only root can change it, and all programs run as uid {own}"));
        }
        (own == 0 && wanted != 0).then_some(wanted)
    }

    /// One line for each difference in meaning.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.notes.lines()
    }

    /// Whether a program comes from a `supervisord.conf`.
    pub fn has_supervised_program(&self) -> bool {
        self.programs.iter().any(|program| program.priority.is_some())
    }

    /// The programs as a unit table. The server is its last unit, so that a caller can append keys to it.
    pub fn table(&self, helper: Option<&Helper>) -> String {
        let mut units = Vec::new();
        let mut files = BTreeMap::new();
        for file in self.programs.iter().flat_map(|program| &program.log_files).flatten() {
            files.insert(file.destinations(), file.argument());
        }

        let mut helpers = Vec::new();
        let mut server = None;
        if let Some(Helper { initctl, directory }) = helper {
            if !files.is_empty() {
                let mut exec = vec![initctl.clone(), LOG_FILES.to_owned(), directory.clone()];
                exec.extend(self.server.copy_options());
                exec.extend(files.into_values());
                units.push(format!("[unit.{LOG_FILES}]\nexec = {}\n{HELPER_KEYS}", list(&exec)));
                helpers.push(LOG_FILES);
            }
            let has_listeners = self.programs.iter().any(|program| program.pool.is_some());
            let exec = list([initctl, SERVER, directory]);
            let rules = if has_listeners { SERVER_RULES } else { "" };
            // `kill = "group"` spares a running reload, which has its own process group. If the reload ended with the
            // server, the programs would stay stopped.
            server = Some(format!(
                "[unit.{SERVER}]\nexec = {exec}\n{HELPER_KEYS}ready = \"fd:{READY_FD}\"\nkill = \"group\"\n{rules}"
            ));
            helpers.push(SERVER);
        }

        // All programs wait for the same units, so they start in the order of the table.
        for program in &self.programs {
            let mut text = program.keys.section(&program.unit);
            // A listener is bound to the server, because its pipes end with it. Any other helper is only wanted.
            let (binds, wants): (Vec<&str>, _) =
                helpers.iter().partition(|name| **name == SERVER && program.pool.is_some());
            for (key, names) in [("binds", binds), ("wants", wants)] {
                if program.priority.is_some() && !names.is_empty() {
                    text.push_str(&format!("{key} = {}\n", list(names)));
                }
            }
            units.push(text);
        }

        units.extend(server);
        units.join("\n")
    }
}
