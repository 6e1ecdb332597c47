//! The command line of `initctl`. clap shows the doc comments of the commands and options as their help.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Args, CommandFactory, Parser, ValueHint};

use crate::commands::instant_request::parse_signal;
use crate::commands::logs::{parse_count, parse_since};
use crate::commands::reexec;
use crate::exit_code::{CODES, CONFIGURATION, FAILURE, OK, UNAVAILABLE, UNIT_DOWN, USAGE};
use crate::target::{Recipient, Target};
use base::Signal;
use cli::help::{self, ExitCodes, Shell};
use cli::{Invocation, seconds_or};
use import::plan::LogFile;
use units::unit::is_valid_name;

/// The default of `--wait` for units.
const DEFAULT_WAIT: Duration = Duration::from_secs(60);

/// Shows and controls the units of PID 1, and checks unit tables.
// With `defer`, clap builds only the options of the command that was typed. The structs of arguments have no doc
// comments, because clap would show those instead of the description of the command.
#[derive(Debug, PartialEq, Eq, Parser)]
#[command(name = "initctl", defer = true)]
#[command(after_help = "`initctl COMMAND --help` says more, `initctl --version` the version.")]
pub(crate) enum Command {
    /// Show the units, their states and the reasons.
    ///
    /// Asks PID 1 for its status, and shows a line for each unit. For a UNIT that you name, it shows the last changes
    /// of state and the end of the log. If you lack the permission to signal PID 1, it shows the last saved status,
    /// with a warning.
    ///
    /// On a terminal, long lines are shortened, and states are coloured. Set NO_COLOR to turn the colours off.
    Status(StatusOptions),
    /// Start units.
    ///
    /// Returns as soon as PID 1 has accepted or refused the request. A unit that is waiting to be restarted starts at
    /// once. A job runs now, but another oneshot that is done does not run again. If one UNIT does not exist, none is
    /// started.
    Start(RequestArgs),
    /// Stop units.
    ///
    /// The units stay stopped. Like `start`, the command does not wait unless you add --wait.
    Stop(RequestArgs),
    /// Restart units.
    ///
    /// A oneshot that is done runs again. Like `start`, the command does not wait unless you add --wait.
    Restart(RequestArgs),
    /// Read the unit table again, or reload units.
    ///
    /// Without UNIT, PID 1 reads the unit table again, and the command shows what has changed. A unit restarts only if
    /// you have changed how its process starts, as with `exec` or `env`. If `db` restarts and `web` binds `db`, `web`
    /// restarts too. Keys that control supervision, such as `backoff`, apply at once. A removed unit is stopped. A
    /// table with a mistake changes nothing.
    Reload {
        /// Send this unit its reload-signal, and do not read the table.
        #[arg(value_name = "UNIT", value_parser = unit_name())]
        units: Vec<String>,
        /// Only show what a reload of the table would change.
        #[arg(long, conflicts_with_all = ["units", "wait"])]
        plan: bool,
        /// With UNIT: wait until the units are up, for at most SECONDS (default: 60).
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "")]
        #[arg(requires = "units", value_parser = |text: &str| seconds_or(text, DEFAULT_WAIT))]
        wait: Option<Duration>,
        #[command(flatten)]
        to: Recipient,
    },
    /// Send a signal to units.
    ///
    /// PID 1 sends the signal to the main process of each UNIT, also during a shutdown. If the process exits, the
    /// unit's `restart` applies. To keep a unit down, use `stop`.
    Kill {
        /// The name of a unit, or a pattern such as 'worker-*'.
        #[arg(required = true, value_name = "UNIT", value_parser = unit_name())]
        units: Vec<String>,
        /// The name or the number of the signal.
        #[arg(short, long, default_value = "TERM", value_parser = parse_signal, value_hint = ValueHint::Other)]
        signal: Signal,
        #[command(flatten)]
        to: Recipient,
    },
    /// Upgrade PID 1 in place.
    ///
    /// Run this after you have replaced the file of clusteros-init. PID 1 checks that the new program can take over,
    /// and then executes it. All units keep running. If the check fails, nothing changes. The command waits for the
    /// result.
    Reexec {
        /// Wait at most SECONDS for the result (default: 15).
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "")]
        #[arg(value_parser = |text: &str| seconds_or(text, reexec::DEFAULT_TIMEOUT))]
        wait: Option<Duration>,
        #[command(flatten)]
        to: Recipient,
    },
    /// Shut the node down.
    ///
    /// Asks PID 1 to shut down, with the signal RTMIN+4, and returns at once. A machine powers off, and a
    /// container ends. A repeated request changes nothing.
    Shutdown {
        /// The exit status of the container, from 0 to 255. During a shutdown it replaces the status so far. PID 1 must
        /// run a unit table.
        #[arg(long, value_name = "N", value_parser = parse_status, conflicts_with = "force")]
        #[arg(value_hint = ValueHint::Other, allow_hyphen_values = true)]
        status: Option<u8>,
        #[command(flatten)]
        args: ShutdownArgs,
    },
    /// The same as shutdown.
    Poweroff(ShutdownArgs),
    /// Shut the node down, and reboot a machine.
    ///
    /// Like `shutdown`, but sends the signal RTMIN+5. A container just exits.
    Reboot(ShutdownArgs),
    /// Shut the node down, and halt a machine.
    ///
    /// Like `shutdown`, but sends the signal RTMIN+3. A container just exits.
    Halt(ShutdownArgs),
    /// Show the output of units.
    ///
    /// Shows the last lines of each UNIT, oldest first, including those from before a restart. With several units
    /// each line begins with the name of its unit.
    Logs(LogsArgs),
    /// Draw the units and their dependencies.
    ///
    /// Draws the units of the node, coloured by state. An arrow leads from a unit to each one that it needs, wants or
    /// is bound to.
    Graph {
        /// Draw the units in these files instead of the running ones.
        #[arg(value_name = "FILE", value_parser = path(), value_hint = ValueHint::FilePath)]
        #[arg(conflicts_with_all = ["pid", "root"])]
        files: Vec<PathBuf>,
        /// Print the graph in Graphviz's format (default).
        #[arg(long, conflicts_with = "svg")]
        dot: bool,
        /// Print the graph as SVG, for a browser.
        #[arg(long)]
        svg: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Draw a timeline of how the units started.
    ///
    /// Draws a bar for each unit, which shows how long it was waiting, starting and up. Time
    /// counts from the start of PID 1.
    BootChart {
        /// Print text instead of SVG.
        #[arg(long)]
        text: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Print the status as metrics for Prometheus.
    ///
    /// Prints the metrics of PID 1 and of each unit in Prometheus's text format. To feed the textfile collector of
    /// node_exporter: `initctl metrics >node.new && mv node.new /var/lib/node_exporter/node.prom`
    Metrics(Target),
    /// Run a supervisord.conf, a Procfile, a crontab or /etc/s6-overlay.
    ///
    /// Use this as the entrypoint of a container. It translates the files into one unit table, and executes
    /// clusteros-init in its own place. A warning names each setting that does not keep its meaning.
    ///
    /// The directory of s6-overlay runs alone. The words after it are the container's command, which starts after the
    /// services.
    Run {
        /// A supervisord.conf, a Procfile, a crontab, a unit table or the directory of s6-overlay.
        #[arg(required = true, value_name = "FILE", value_parser = path(), value_hint = ValueHint::FilePath)]
        files: Vec<PathBuf>,
        /// The time limit for a shutdown, such as 40s.
        #[arg(long, value_name = "TIME", value_hint = ValueHint::Other)]
        budget: Option<String>,
        /// Run only these processes of a Procfile, such as web,worker.
        #[arg(long, value_name = "NAMES", value_delimiter = ',', value_hint = ValueHint::Other)]
        only: Vec<String>,
    },
    /// Check a unit table.
    ///
    /// Reads the table of the node (/etc/cluster-os/units.toml, then /etc/cluster-os/units.d/*.toml), and its
    /// env-files. Prints every mistake, and warns of probable ones.
    ///
    /// If a FILE is a supervisord.conf, a Procfile or a crontab, the command prints it as a unit table. For
    /// /etc/s6-overlay, it lists the services, or says why `initctl run` would refuse them.
    Check {
        /// Check these files instead. Together they form one table.
        #[arg(value_name = "FILE", value_parser = path(), value_hint = ValueHint::FilePath)]
        files: Vec<PathBuf>,
        /// Read the node's files under DIR.
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, allow_hyphen_values = true)]
        root: Option<PathBuf>,
        /// Print the findings as JSON, for applianced.
        #[arg(long, hide = true, conflicts_with = "files")]
        json: bool,
    },
    /// Print the files of another supervisor as a unit table.
    ///
    /// Converts services and timers of systemd, or a supervisord.conf, a Procfile or a crontab. Comments name what does
    /// not keep its meaning.
    Convert {
        /// The files to convert.
        #[arg(required = true, value_name = "FILE", value_parser = path(), value_hint = ValueHint::FilePath)]
        files: Vec<PathBuf>,
    },
    /// Print the built-in unit table of a cluster node.
    ///
    /// Prints the unit table that clusteros-init has built in for the nodes of a cluster. A node without a table of its
    /// own runs this one. Before you add units to such a node, save this output as /etc/cluster-os/units.toml.
    /// Otherwise a file in /etc/cluster-os/units.d would replace all the built-in units.
    Table,
    /// List the names of the units.
    ///
    /// Prints one name per line, in the order of the table. This is for scripts and completions.
    List(Target),
    /// Run the scheduler that starts jobs.
    ///
    /// PID 1 runs this as the unit jobd if a unit of the table has a schedule. It starts each job on time, as `initctl
    /// start` would. A job without `time-zone` uses the zone in TZ or /etc/localtime.
    Jobd,
    /// Print a completion script for a shell.
    ///
    /// For the running shell: `source <(initctl completions bash)`, or in fish: `initctl completions fish | source`. To
    /// install it, write it to /usr/share/bash-completion/completions/initctl, to _initctl in a directory of zsh's
    /// fpath, or to ~/.config/fish/completions/initctl.fish.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print a man page.
    ///
    /// The output is roff source. To read it: `initctl man units | man -l -`
    Man {
        /// A program, or `units` for the unit table.
        #[arg(default_value = "initctl", value_parser = PossibleValuesParser::new(PAGES))]
        page: String,
    },
    /// Show help on initctl, a command, or the unit table.
    Help {
        /// A command, or `units` for the keys of the unit table.
        #[arg(value_parser = help::topics(&Command::command(), &["units"]), hide_possible_values = true)]
        topic: Option<String>,
    },
}

// The commands that only the tables of `initctl run` use. They are apart, so that no help or completion offers them.
#[derive(Parser)]
#[command(name = "initctl")]
pub(crate) enum Internal {
    Detached { name: OsString, program: OsString, arguments: Vec<OsString> },
    Launch(LaunchArgs),
    LogFiles(LogFilesArgs),
    Pidproxy { pid_file: PathBuf, program: String, arguments: Vec<String> },
    SupervisorServer { directory: PathBuf },
    SupervisorReload { directory: PathBuf },
}

#[derive(Args)]
pub(crate) struct LogFilesArgs {
    pub directory: String,
    #[arg(value_parser = log_file)]
    pub files: Vec<LogFile>,
    /// A file that gets the output of all programs.
    #[arg(long, value_parser = log_file)]
    pub copy: Option<LogFile>,
    /// Print the output of all programs.
    #[arg(long)]
    pub show: bool,
}

fn log_file(text: &str) -> Result<LogFile, &'static str> {
    LogFile::parse(text).ok_or("it is not MAX_BYTES:BACKUPS:PATH")
}

#[derive(Args)]
pub(crate) struct LaunchArgs {
    #[arg(long)]
    pub stdout: Option<String>,
    #[arg(long)]
    pub stderr: Option<String>,
    #[arg(long)]
    pub user: Option<u32>,
    /// The private directory, and below it the name of the pool.
    #[arg(long)]
    pub listener: Option<String>,
    #[arg(long)]
    pub directory: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[group(skip)]
pub(crate) struct StatusOptions {
    /// A unit to show in detail, or a pattern such as 'worker-*'.
    #[arg(value_name = "UNIT", value_parser = unit_name())]
    pub units: Vec<String>,
    /// Print the status as JSON.
    #[arg(long)]
    pub json: bool,
    /// Repeat at every change, until interrupted.
    #[arg(long)]
    pub watch: bool,
    /// Do not shorten lines.
    #[arg(long)]
    pub wide: bool,
    #[command(flatten)]
    pub target: Target,
}

// The arguments of `shutdown`, `poweroff`, `reboot` and `halt`. clap would take a doc comment for their help.
#[derive(Args, Debug, PartialEq, Eq)]
pub(crate) struct ShutdownArgs {
    /// Give each unit only a second to stop. If repeated, kill all units.
    #[arg(short, long)]
    pub force: bool,
    #[command(flatten)]
    pub to: Recipient,
}

#[derive(Debug, PartialEq, Eq, Args)]
pub(crate) struct RequestArgs {
    /// The name of a unit, or a pattern such as 'worker-*'.
    #[arg(required = true, value_name = "UNIT", value_parser = unit_name())]
    pub units: Vec<String>,
    /// Wait until the units are up, done or off, for at most SECONDS (default: 60).
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    #[arg(value_parser = |text: &str| seconds_or(text, DEFAULT_WAIT))]
    pub wait: Option<Duration>,
    #[command(flatten)]
    pub to: Recipient,
}

#[derive(Debug, PartialEq, Eq, Args)]
pub(crate) struct LogsArgs {
    /// A unit or a pattern; default: all units, and PID 1 itself (init).
    #[arg(value_name = "UNIT", value_parser = unit_name())]
    pub units: Vec<String>,
    /// Also show new lines, until interrupted.
    #[arg(short, long)]
    pub follow: bool,
    /// Show the last N lines, or "all". The default is 100, or all if you give --since. Alias: --tail.
    #[arg(short = 'n', long, alias = "tail", value_name = "N", value_parser = parse_count)]
    #[arg(value_hint = ValueHint::Other, allow_hyphen_values = true)]
    pub lines: Option<u64>,
    /// Show only lines since TIME: 10m, 1h, today, 12:30, "2026-01-31 12:30" (UTC).
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    #[arg(value_hint = ValueHint::Other, allow_hyphen_values = true)]
    pub since: Option<u64>,
    /// Show only lines from the previous process of each UNIT.
    #[arg(long, requires = "units", conflicts_with_all = ["follow", "since"])]
    pub previous: bool,
    #[command(flatten)]
    pub target: Target,
}

/// Parses the `arguments` after the program's name. The error says what is wrong with them.
pub(crate) fn parse(arguments: Vec<OsString>) -> Result<Invocation<Command>, String> {
    match health_check(&arguments) {
        Some(command) => Ok(Invocation::Run(command)),
        None => cli::parse(arguments),
    }
}

/// Recognises `status [UNIT...]` without options. Container engines run it every few seconds, and clap would add a
/// sixth to its page faults.
fn health_check(arguments: &[OsString]) -> Option<Command> {
    let (command, names) = arguments.split_first()?;
    if command != "status" {
        return None;
    }

    let unit =
        |name: &OsString| name.to_str().filter(|name| !name.starts_with('-') && is_valid_name(name)).map(str::to_owned);
    let units = names.iter().map(unit).collect::<Option<_>>()?;
    Some(Command::Status(StatusOptions { units, ..StatusOptions::default() }))
}

/// The exit codes of the command `name`, without that of a wrong command line.
pub(crate) fn exit_codes(name: &str) -> ExitCodes {
    const NO_ANSWER: (u8, &str) = (UNAVAILABLE, "PID 1 does not answer, or is not clusteros-init");
    const NO_STATUS: (u8, &str) = (UNAVAILABLE, "there is no status");
    const NO_UNIT: (u8, &str) = (USAGE, "there is no such unit");
    const UNREADABLE: (u8, &str) = (FAILURE, "the status cannot be read");

    match name {
        "status" => &[
            (OK, "all units that should run, or all that you named, are up, done or skipped"),
            (FAILURE, "a unit that should run is down or unhealthy, or the status cannot be read"),
            (UNIT_DOWN, "a unit that you named is down or unhealthy"),
            NO_STATUS,
        ],
        "start" | "stop" | "restart" => &[
            (OK, "PID 1 has accepted the request; with --wait, the request has succeeded"),
            (FAILURE, "the request was refused, failed or timed out"),
            NO_UNIT,
            NO_ANSWER,
        ],
        "reload" => &[
            (OK, "success, even if nothing has changed; with --plan, the table is valid"),
            (FAILURE, "not permitted, or refused"),
            NO_UNIT,
            (CONFIGURATION, "there are mistakes in the table"),
            NO_ANSWER,
        ],
        "kill" => &[
            (OK, "PID 1 has sent the signal"),
            (FAILURE, "a unit has no main process, or the request was refused"),
            NO_UNIT,
            NO_ANSWER,
        ],
        "reexec" => &[
            (OK, "PID 1 is upgraded"),
            (FAILURE, "the upgrade has failed or is not permitted; the old program keeps running"),
            NO_ANSWER,
        ],
        "shutdown" | "poweroff" | "reboot" | "halt" => {
            &[(OK, "the request was sent"), (FAILURE, "not permitted, or refused"), NO_ANSWER]
        }
        "logs" => &[(OK, "success"), (FAILURE, "there is no such log, or it cannot be read")],
        "graph" => &[(OK, "success"), UNREADABLE, (CONFIGURATION, "the table is wrong"), NO_STATUS],
        "boot-chart" => &[(OK, "success"), UNREADABLE, NO_STATUS],
        "metrics" => &[(OK, "success"), UNREADABLE, (UNAVAILABLE, "there is no status, or PID 1 does not answer")],
        "convert" => &[(OK, "the table is printed"), (CONFIGURATION, "a file cannot be read or converted")],
        "check" => &[(OK, "there is no mistake"), (CONFIGURATION, "there is a mistake in the table or in an env-file")],
        "run" => &[(FAILURE, "clusteros-init cannot be started"), (CONFIGURATION, "there is a mistake in a file")],
        "list" => &[(OK, "success"), UNREADABLE, NO_STATUS],
        "jobd" => &[
            (FAILURE, "waiting for the next scheduled run has failed"),
            (UNAVAILABLE, "there is no status, or the node has ended"),
        ],
        _ => &[],
    }
}

/// The help of the command `name`, or else of the program.
pub(crate) fn help_page(name: &str) -> String {
    let program = Command::command();
    let codes = if program.find_subcommand(name).is_some() { exit_codes(name) } else { CODES };
    help::page(program, name, &help::section("Exit codes", codes))
}

/// A parser of the name of a unit. It rejects a path, because the name becomes part of a file name.
fn unit_name() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().try_map(|name: OsString| match name.as_bytes() {
        bytes if bytes.is_empty() || bytes.starts_with(b".") || bytes.contains(&b'/') => Err("it is not a unit name"),
        _ => Ok(name.to_string_lossy().into_owned()),
    })
}

fn parse_status(text: &str) -> Result<u8, &'static str> {
    text.parse().map_err(|_| "it is not a number from 0 to 255")
}

/// A parser of a path. Unlike clap's own it accepts an empty one, which is then a file that cannot be read.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// The first occurrence of each of `names`, in order.
pub(crate) fn without_duplicates(names: Vec<String>) -> Vec<String> {
    let mut unique = Vec::new();
    for name in names {
        if !unique.contains(&name) {
            unique.push(name);
        }
    }
    unique
}

/// The names of the man pages.
pub(crate) const PAGES: &[&str] = &["initctl", "clusteros-init", "logd", "units", "systemctl", "journalctl"];

#[cfg(test)]
mod tests {
    use super::*;
    use cli::Invocation;
    use kit::command_line::{meanings, words};
    use kit::golden::{assert_golden, golden};

    #[test]
    fn the_definition_is_consistent() {
        kit::command_line::check(&Command::command());
    }

    #[test]
    fn a_health_check_means_the_same_without_clap() {
        for line in ["status", "status web db.1 web"] {
            assert_eq!(health_check(&words(line)).map(Invocation::Run), cli::parse(words(line)).ok(), "{line}");
        }
        for line in ["", "stop web", "status --json", "status web -h", "status ../web", "status .web", "status ''"] {
            assert_eq!(health_check(&words(line)), None, "{line}");
        }
    }

    #[test]
    fn released_command_lines_keep_their_meaning() {
        let table = meanings(&golden("command-lines/initctl.txt"), |line| parse(words(line)));
        assert_golden("command-lines/initctl.txt", &table);
    }
}
