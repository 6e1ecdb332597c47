//! The command line of `systemctl`. clap shows the doc comments of the commands and options as their help.

use std::ffi::OsString;
use std::ops::RangeInclusive;

use clap::{CommandFactory, Parser, ValueEnum};

use super::systemctl_commands::{self, CommandResult, SystemctlOptions};
use super::unsupported::{self, missing};
use crate::commands::instant_request::parse_signal;
use crate::commands::logs::parse_count;
use crate::display::systemd::property::PropertyFilter;
use crate::display::systemd::{CODES, FAILURE};
use crate::exit_code::{Error, report};
use crate::output::print_ok;
use crate::target::Target;
use base::Signal;
use cli::help::{page, section};
use cli::{Invocation, contains_option, lossy_text};

// The command is an operand and not a subcommand: as in systemd, every option may precede or follow any command.
#[derive(Debug, Parser)]
#[command(name = "systemctl", about = SYSTEMCTL)]
pub(crate) struct CommandLine {
    /// One of the commands.
    #[arg(value_name = "COMMAND", default_value = "list-units", hide_possible_values = true)]
    verb: Verb,
    /// The name of a unit, or a pattern.
    #[arg(value_name = "UNIT", value_parser = lossy_text())]
    units: Vec<String>,
    /// With is-active, is-failed, is-enabled or is-system-running: print nothing.
    #[arg(short, long)]
    quiet: bool,
    /// With list-units: include inactive units. With show: include empty properties.
    #[arg(short, long)]
    all: bool,
    /// With show: print only these properties, separated by commas; may be repeated.
    #[arg(short, long, value_name = "NAME", value_parser = lossy_text(), allow_hyphen_values = true)]
    property: Vec<String>,
    /// The same as --value -p NAME.
    #[arg(short = 'P', value_name = "NAME", value_parser = lossy_text(), allow_hyphen_values = true)]
    value_of: Vec<String>,
    /// With show: print values without their names.
    #[arg(long)]
    value: bool,
    /// With status: show this many log lines.
    #[arg(short = 'n', long, value_name = "N", default_value = "10", value_parser = parse_count)]
    #[arg(allow_hyphen_values = true)]
    lines: u64,
    /// Do not shorten lines.
    #[arg(short = 'l', long)]
    full: bool,
    /// With list-units: list only this type. Every unit has the type service.
    #[arg(short, long = "type", value_name = "TYPE", value_parser = lossy_text(), allow_hyphen_values = true)]
    types: Vec<String>,
    /// With list-units: list only units in these states.
    #[arg(long, value_parser = lossy_text(), allow_hyphen_values = true)]
    state: Vec<String>,
    /// With list-units: the same as --state failed.
    #[arg(long)]
    failed: bool,
    /// Leave out the status bullets and the lines of a tree.
    #[arg(long)]
    plain: bool,
    /// With list-units: print no header and no summary.
    #[arg(long)]
    no_legend: bool,
    /// With list-dependencies: show the units that depend on UNIT.
    #[arg(long)]
    reverse: bool,
    /// With start, stop or restart: do not wait for the result.
    #[arg(long)]
    no_block: bool,
    /// With is-system-running: wait until the node has finished starting.
    #[arg(long)]
    wait: bool,
    /// With enable or disable: also start or stop the unit.
    #[arg(long)]
    now: bool,
    /// With kill: the name or the number of the signal (default: TERM).
    #[arg(short, long, value_parser = parse_signal)]
    signal: Option<Signal>,
    #[command(flatten)]
    target: Target,
    /// Accepted without effect, like --system, --no-ask-password and --no-wall.
    #[arg(long, aliases = ["system", "no-ask-password", "no-wall"])]
    no_pager: bool,
}

/// A command of `systemctl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Verb {
    /// Show each unit's state, resource usage and last log lines. Without UNIT, show the state of the node.
    Status,
    /// Show each unit's properties as NAME=VALUE. Without UNIT, show those of the node.
    Show,
    /// Show the definition of the unit in the running table.
    Cat,
    /// Print active, activating, deactivating, inactive or failed. Exit with 0 if any of the units is active.
    IsActive,
    /// Print the state, like is-active. Exit with 0 if any of the units has failed.
    IsFailed,
    /// Print enabled or disabled, as the running table says. Print static for a built-in unit such as logd, and
    /// transient for the command that you gave PID 1.
    IsEnabled,
    /// Succeed if the unit is already enabled. Otherwise fail, and print how to enable it in the unit table.
    Enable,
    /// Succeed if the unit is already disabled. Otherwise fail, and print how to disable it in the unit table.
    Disable,
    /// The same as enable.
    Reenable,
    /// Print starting, running, degraded, stopping or offline. Exit with 0 if running.
    IsSystemRunning,
    /// List the units, or those that match UNIT.
    ListUnits,
    /// Show the units that UNIT depends on, as a tree.
    ListDependencies,
    /// Start units, and wait up to 90 s.
    Start,
    /// Stop units, and wait up to 90 s.
    Stop,
    /// Restart units, and wait up to 90 s.
    Restart,
    /// Like restart, but skip units that are not active.
    TryRestart,
    /// Send the unit its reload-signal.
    Reload,
    /// Reload units that are up and have a reload-signal, restart the others.
    ReloadOrRestart,
    /// Like reload-or-restart, but skip units that are not active.
    TryReloadOrRestart,
    /// Send a signal, but only to the main process of each unit.
    Kill,
    /// Read the unit table again, and apply the changes, like initctl reload.
    DaemonReload,
    /// Upgrade PID 1 in place, like initctl reexec.
    DaemonReexec,
    /// Shut the node down. A machine powers off, and a container exits.
    Poweroff,
    /// Shut the node down. A machine reboots, and a container exits.
    Reboot,
    /// Shut the node down. A machine halts, and a container exits.
    Halt,
}

impl Verb {
    /// The command as it is typed.
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The numbers of units that the command accepts.
    fn unit_count(self) -> RangeInclusive<usize> {
        match self {
            Verb::IsSystemRunning | Verb::DaemonReload | Verb::DaemonReexec => 0..=0,
            Verb::Poweroff | Verb::Reboot | Verb::Halt => 0..=0,
            Verb::Status | Verb::Show | Verb::IsFailed | Verb::ListUnits => 0..=usize::MAX,
            _ => 1..=usize::MAX,
        }
    }
}

/// The usage and the description of each command.
pub(crate) fn commands() -> Vec<(String, String)> {
    let row = |verb: &Verb| {
        let operands = match verb.unit_count().into_inner() {
            (_, 0) => "",
            (0, _) => " [UNIT...]",
            _ => " UNIT...",
        };
        Some((verb.name() + operands, verb.to_possible_value()?.get_help()?.to_string()))
    };
    Verb::value_variants().iter().filter_map(row).collect()
}

impl CommandLine {
    /// The command and its options. Fails if the command does not take these operands or options.
    fn validated(self) -> Result<(Verb, SystemctlOptions), Error> {
        let verb = self.verb;
        let name = self.verb.name();
        let refuse = |option: &str, instead: &str| {
            Err(Error::new(FAILURE, format!("unable to take {option}: {name} has no such option here; {instead}")))
        };

        if !verb.unit_count().contains(&self.units.len()) {
            return Err(usage_error(if self.units.is_empty() {
                format!("{name} needs the name of a unit")
            } else {
                format!("one argument too many after {name}")
            }));
        }
        if self.wait && verb != Verb::IsSystemRunning {
            return refuse("--wait", "start, stop and restart wait by themselves, unless --no-block is given");
        }
        if self.now && !matches!(verb, Verb::Enable | Verb::Disable | Verb::Reenable) {
            return refuse("--now", "only enable and disable accept it");
        }
        if self.signal.is_some() && verb != Verb::Kill {
            return refuse("--signal", "only kill accepts it");
        }

        let mut states = split_lists(&self.state);
        if self.failed {
            states.push("failed".to_owned());
        }

        let value = self.value || !self.value_of.is_empty();
        let options = SystemctlOptions {
            units: self.units,
            quiet: self.quiet,
            all: self.all,
            full: self.full,
            plain: self.plain,
            legend: !self.no_legend,
            reverse: self.reverse,
            wait: !self.no_block,
            wait_for_startup: self.wait,
            now: self.now,
            signal: self.signal,
            filter: PropertyFilter {
                names: split_lists(&[self.property, self.value_of].concat()),
                value,
                all: self.all,
            },
            lines: self.lines,
            states,
            kinds: split_lists(&self.types),
            target: self.target,
        };
        Ok((verb, options))
    }
}

fn split_lists(lists: &[String]) -> Vec<String> {
    lists.iter().flat_map(|list| list.split(',')).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

const VERSION: &str = concat!("clusteros-init ", env!("CARGO_PKG_VERSION"), " (systemctl)\n");

/// Runs `systemctl` with `arguments`. Returns the exit code.
pub(super) fn run(arguments: &mut dyn Iterator<Item = OsString>) -> u8 {
    let arguments: Vec<OsString> = arguments.collect();
    report(parse(&arguments).and_then(|invocation| match invocation {
        Invocation::Help(_) => print_ok(&help()),
        Invocation::Version => print_ok(VERSION),
        Invocation::Run((verb, options)) => dispatch(verb, &options),
    }))
}

/// Parses the `arguments` after the program's name.
fn parse(arguments: &[OsString]) -> Result<Invocation<(Verb, SystemctlOptions)>, Error> {
    match cli::parse::<CommandLine>(arguments.to_vec()) {
        Ok(Invocation::Run(line)) => line.validated().map(Invocation::Run),
        // As in systemd, the help and the version need no valid options.
        _ if contains_option(arguments, cli::HELP) => Ok(Invocation::Help(String::new())),
        _ if contains_option(arguments, &["--version"]) => Ok(Invocation::Version),
        Ok(Invocation::Help(name)) => Ok(Invocation::Help(name)),
        Ok(Invocation::Version) => Ok(Invocation::Version),
        Err(mistake) => Err(unsupported_error(arguments).unwrap_or_else(|| usage_error(mistake))),
    }
}

/// The error for a wrong command line.
fn usage_error(mistake: String) -> Error {
    let next = "\"systemctl --help\" lists what there is";
    Error::new(FAILURE, format!("unable to read the command line: {mistake}; {next}"))
}

fn dispatch(verb: Verb, options: &SystemctlOptions) -> CommandResult {
    match verb {
        Verb::Status => systemctl_commands::status(options),
        Verb::Show => systemctl_commands::show(options),
        Verb::Cat => systemctl_commands::cat(options),
        Verb::IsActive => systemctl_commands::is_active(options),
        Verb::IsFailed => systemctl_commands::is_failed(options),
        Verb::IsEnabled => systemctl_commands::is_enabled(options),
        Verb::Enable | Verb::Disable | Verb::Reenable => systemctl_commands::enable_or_disable(&verb.name(), options),
        Verb::IsSystemRunning => systemctl_commands::is_system_running(options),
        Verb::ListUnits => systemctl_commands::list_units(options),
        Verb::ListDependencies => systemctl_commands::list_dependencies(options),
        Verb::Start
        | Verb::Stop
        | Verb::Restart
        | Verb::TryRestart
        | Verb::Reload
        | Verb::ReloadOrRestart
        | Verb::TryReloadOrRestart => systemctl_commands::request(&verb.name(), options),
        Verb::Kill => systemctl_commands::kill(options),
        Verb::DaemonReload => systemctl_commands::reload_table(options),
        Verb::DaemonReexec => systemctl_commands::reexec(options),
        Verb::Poweroff | Verb::Reboot | Verb::Halt => systemctl_commands::shut_down(&verb.name(), options),
    }
}

/// The error that a command or an option in `arguments` is not implemented here, if systemd has it.
fn unsupported_error(arguments: &[OsString]) -> Option<Error> {
    let known = CommandLine::command();
    let mut operands = unsupported::without_options(arguments, &known);
    // Report the command first: its options have no meaning without it.
    if let Some(verb) = operands.next()
        && let Some(instead) = unsupported::instead(unsupported::COMMANDS, verb)
    {
        let object = operands.next().map(|unit| format!(" {unit}")).unwrap_or_default();
        let text = format!("unable to {verb}{object}: this command is not supported; {instead}");
        return Some(Error::new(FAILURE, text));
    }

    let (name, instead) = unsupported::option(unsupported::OPTIONS, arguments)?;
    Some(Error::new(FAILURE, format!("unable to take {name}: this option is not supported; {instead}")))
}

/// The description of `systemctl`, for its help and its man page.
pub(crate) const SYSTEMCTL: &str = "\
This systemctl is a link to the initctl of clusteros-init. It has the output and exit codes of systemd, and names an \
alternative for everything that is missing. NAME and NAME.service are the same unit. In names, * matches any text, and \
? any one character.";

fn help() -> String {
    let commands = section("Commands", &commands());
    let sections = commands + &missing(&[unsupported::COMMANDS, unsupported::OPTIONS]) + &section("Exit codes", CODES);
    page(CommandLine::command(), "", &sections)
}

#[cfg(test)]
mod tests {
    use kit::command_line::{meanings, words};
    use kit::golden::{assert_golden, golden};

    #[test]
    fn released_command_lines_keep_their_meaning() {
        let parse = |line: &str| super::parse(&words(line)).map_err(|error| error.to_string());
        assert_golden("command-lines/systemctl.txt", &meanings(&golden("command-lines/systemctl.txt"), parse));
    }
}
