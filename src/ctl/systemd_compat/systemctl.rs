//! `systemctl`: the table of its commands and options, and the parser.

use std::ffi::OsString;

use super::super::dispatch::Target;
use super::super::exit_code::{Error, report};
use super::super::logs::parse_count;
use super::super::print_ok;
use super::help::{self, SYSTEMCTL};
use super::systemctl_commands::{self, CommandResult};
use super::unsupported;
use crate::cli::{Args, Command, EMPTY_COMMAND, Flag, Invocation, Operands, Program, ValueKind};
use crate::ctl::display::systemd::property::PropertyFilter;
use crate::ctl::display::systemd::{CODES, FAILURE, OK};

/// The command line of `systemctl`. Its options are accepted before and after any command.
pub(in crate::ctl) const PROGRAM: Program = Program {
    name: "systemctl",
    about: SYSTEMCTL,
    commands: COMMANDS,
    default_command: "list-units",
    options: OPTIONS,
    codes: CODES,
};

const COMMANDS: &[Command] = &[
    Command {
        names: &["status"],
        brief: "show each unit's state, its reason, resources and last log lines; without UNIT those of the node",
        operands: Operands::Units { required: false },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["show"],
        brief: "show properties as NAME=VALUE; without UNIT those of the node",
        operands: Operands::Units { required: false },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["cat"],
        brief: "show the definition of the unit in the running table",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["is-active"],
        brief: "print active, activating, deactivating, inactive or failed; exit code 0 if one unit is active",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["is-failed"],
        brief: "print the same; exit code 0 if one unit has failed",
        operands: Operands::Units { required: false },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["is-enabled"],
        brief: "print enabled or disabled, by the running table; static or transient for units that PID 1 adds",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["enable", "disable", "reenable"],
        brief: "succeeds if the running table already says so; otherwise prints what to write into the table",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["is-system-running"],
        brief: "print starting, running, degraded, stopping or offline; exit code 0 if running",
        ..EMPTY_COMMAND
    },
    Command {
        names: &["list-units"],
        brief: "list the units, or those that match UNIT, a pattern; the default command",
        operands: Operands::Units { required: false },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["list-dependencies"],
        brief: "show the units after which it starts, as a tree",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["start", "stop", "restart", "try-restart"],
        brief: "start, stop or restart units, and wait up to 90 s; try-restart only restarts active ones",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["reload"],
        brief: "send the unit its reload-signal",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["reload-or-restart"],
        brief: "reload units that are up and have a reload-signal, restart the others",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["try-reload-or-restart"],
        brief: "the same, for active units only",
        operands: Operands::Units { required: true },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["daemon-reload"],
        brief: "read the unit table again, and apply the differences: initctl reload",
        ..EMPTY_COMMAND
    },
    Command { names: &["daemon-reexec"], brief: "upgrade PID 1 in place: initctl reexec", ..EMPTY_COMMAND },
    Command {
        names: &["poweroff", "reboot", "halt"],
        brief: "shut the node down; in a container each of them ends the container",
        ..EMPTY_COMMAND
    },
];

const OPTIONS: &[Flag] = &[
    Flag::new(&["-q", "--quiet"], "is-active, is-failed, is-enabled, is-system-running: only the exit code"),
    Flag::new(&["-a", "--all"], "list-units: also inactive units; show: also empty properties"),
    Flag::with(
        &["-p", "--property"],
        "NAME",
        ValueKind::Text,
        "show: only these, separated by commas; may be repeated",
    ),
    Flag::with(&["-P"], "NAME", ValueKind::Text, "the same as --value -p NAME"),
    Flag::new(&["--value"], "show: without names"),
    Flag::with(&["-n", "--lines"], "N", ValueKind::Text, "status: the number of log lines; default: 10"),
    Flag::new(&["-l", "--full"], "do not shorten lines"),
    Flag::with(&["-t", "--type"], "TYPE", ValueKind::Text, "list-units: only these; all are of type service"),
    Flag::with(&["--state"], "STATE", ValueKind::Text, "list-units: only units in these states"),
    Flag::new(&["--failed"], "list-units: the same as --state failed"),
    Flag::new(&["--plain"], "print no marks and no tree"),
    Flag::new(&["--no-legend"], "list-units: print no header and no summary"),
    Flag::new(&["--reverse"], "list-dependencies: the units that start after it"),
    Flag::new(&["--no-block"], "start, stop, restart: do not wait"),
    Flag::new(&["--wait"], "is-system-running: wait until the start is over"),
    Flag::new(&["--now"], "enable, disable: also start or stop the unit"),
    Flag::with(
        &["--pid"],
        "PID",
        ValueKind::Pid,
        "the node whose PID 1 is process PID on this host, such as a container",
    ),
    Flag::with(
        &["--root"],
        "DIR",
        ValueKind::Directory,
        "use DIR as the root of the node; without --pid no PID 1 is contacted",
    ),
    Flag::new(&["--no-pager", "--system", "--no-ask-password", "--no-wall"], "accepted without effect"),
    Flag::new(&["--version"], "print the version"),
];

/// The options and operands that were typed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::ctl) struct SystemctlOptions {
    /// Names or patterns, as they were typed.
    pub units: Vec<String>,
    pub quiet: bool,
    pub all: bool,
    pub full: bool,
    pub plain: bool,
    pub legend: bool,
    pub reverse: bool,
    pub wait: bool,
    /// `--wait`: wait until the node has finished starting.
    pub wait_for_startup: bool,
    /// `--now`: also start or stop the unit.
    pub now: bool,
    pub filter: PropertyFilter,
    pub lines: u64,
    /// The accepted states; empty for all.
    pub states: Vec<String>,
    pub kinds: Vec<String>,
    pub target: Target,
}

impl SystemctlOptions {
    /// Reads the options of the command `name`. Fails if one of them is not implemented for this command.
    fn from_args(name: &str, args: &Args) -> Result<SystemctlOptions, Error> {
        let elsewhere = |(option, commands, _): &&(&str, &[&str], &str)| args.has(option) && !commands.contains(&name);
        if let Some((option, _, instead)) = unsupported::COMMAND_SPECIFIC_OPTIONS.iter().find(elsewhere) {
            let text = format!("unable to take {option}: {name} has no such option here; {instead}");
            return Err(Error::new(FAILURE, text));
        }
        let several = |name| args.values(name).flat_map(|names| split_list(&names)).collect::<Vec<_>>();
        let failed = args.has("--failed").then(|| "failed".to_owned());
        let all = args.has("-a");
        Ok(SystemctlOptions {
            units: args.operand_strings(),
            quiet: args.has("-q"),
            all,
            full: args.has("-l"),
            plain: args.has("--plain"),
            legend: !args.has("--no-legend"),
            reverse: args.has("--reverse"),
            wait: !args.has("--no-block"),
            wait_for_startup: args.has("--wait"),
            now: args.has("--now"),
            filter: PropertyFilter {
                names: several("-p").into_iter().chain(several("-P")).collect(),
                value: args.has("--value") || args.has("-P"),
                all,
            },
            lines: args.value("-n").map_or(Ok(10), parse_count).map_err(usage_error)?,
            states: several("--state").into_iter().chain(failed).collect(),
            kinds: several("-t"),
            target: Target::from_args(args).map_err(usage_error)?,
        })
    }
}

/// Splits a list at its commas.
fn split_list(names: &str) -> Vec<String> {
    names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The output of `--version`.
const VERSION: &str = concat!("clusteros-init ", env!("CARGO_PKG_VERSION"), " (systemctl)\n");

/// Runs `systemctl` with `arguments`. Returns the exit code.
pub(super) fn run(arguments: &mut dyn Iterator<Item = OsString>) -> u8 {
    let arguments: Vec<OsString> = arguments.collect();
    report(match PROGRAM.parse(arguments.iter().cloned()) {
        Ok(Invocation::Help(_)) => print_ok(&help::systemctl()),
        Ok(Invocation::Version) => print_ok(VERSION),
        Ok(Invocation::Command(name, args)) => {
            SystemctlOptions::from_args(&name, &args).and_then(|read| dispatch(&name, &read))
        }
        // As in systemd, the help and the version need no valid command.
        Err(_) if contains_option(&arguments, &["--help", "-h"]) => print_ok(&help::systemctl()),
        Err(_) if contains_option(&arguments, &["--version"]) => print_ok(VERSION),
        Err(mistake) => Err(unsupported_error(&arguments).unwrap_or_else(|| usage_error(mistake))),
    })
}

/// Whether one of `options` is among `arguments`.
fn contains_option(arguments: &[OsString], options: &[&str]) -> bool {
    let mut arguments = arguments.iter().take_while(|argument| *argument != "--");
    arguments.any(|argument| options.iter().any(|option| argument == option))
}

/// Logs the error of `result`, if any. Returns the exit code of systemctl: any failure gives [`FAILURE`].
pub(super) fn report_as_systemd(result: Result<u8, Error>) -> u8 {
    if report(result) == OK { OK } else { FAILURE }
}

/// The error for a wrong command line.
fn usage_error(mistake: String) -> Error {
    let next = "\"systemctl --help\" lists what there is";
    Error::new(FAILURE, format!("unable to read the command line: {mistake}; {next}"))
}

/// Runs the command `name`.
fn dispatch(name: &str, options: &SystemctlOptions) -> CommandResult {
    match name {
        "status" => systemctl_commands::status(options),
        "show" => systemctl_commands::show(options),
        "cat" => systemctl_commands::cat(options),
        "is-active" => systemctl_commands::is_active(options),
        "is-failed" => systemctl_commands::is_failed(options),
        "is-enabled" => systemctl_commands::is_enabled(options),
        "enable" | "disable" | "reenable" => systemctl_commands::enable_or_disable(name, options),
        "is-system-running" => systemctl_commands::is_system_running(options),
        "list-dependencies" => systemctl_commands::list_dependencies(options),
        "daemon-reload" => systemctl_commands::reload_table(options),
        "daemon-reexec" => systemctl_commands::reexec(options),
        "poweroff" | "reboot" | "halt" => systemctl_commands::shut_down(name, options),
        "list-units" => systemctl_commands::list_units(options),
        _ => systemctl_commands::request(name, options),
    }
}

/// The error that a command or an option in `arguments` is not implemented here, if systemd has it.
fn unsupported_error(arguments: &[OsString]) -> Option<Error> {
    let mut operands = unsupported::without_options(arguments, OPTIONS);
    // Report the command first: its options have no meaning without it.
    let verb = operands.next().and_then(|verb| {
        let object = operands.next().map(|unit| format!(" {unit}")).unwrap_or_default();
        let instead = unsupported::instead(unsupported::COMMANDS, verb)?;
        Some(format!("unable to {verb}{object}: that is not here; {instead}"))
    });
    let option = || {
        let (name, instead) = unsupported::option(unsupported::OPTIONS, arguments)?;
        Some(format!("unable to take {name}: it is not here; {instead}"))
    };
    verb.or_else(option).map(|text| Error::new(FAILURE, text))
}
