//! Runs the command that a command line of `initctl` names, with its options.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

use super::commands::PROGRAM;
use super::display::key_help;
use super::exit_code::Error;
use super::logs::LogOptions;
use super::{check, draw, jobd, logs, man, print_ok, reexec, reload, request, status};
use crate::cli::{Args, Invocation};
use crate::unit::Operation;
use crate::unit::table::SHIPPED_TABLE;

/// The options of `status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StatusOptions {
    pub json: bool,
    pub watch: bool,
    /// Long lines are not truncated.
    pub wide: bool,
    /// The units to show in detail; empty for a table of all units.
    pub units: Vec<String>,
    pub target: Target,
}

/// The options of `start`, `stop`, `restart` and `reload`, if units are named.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnitRequest {
    pub operation: Operation,
    /// The names of the units, without duplicates.
    pub units: Vec<String>,
    /// How long to wait for the outcome; `None` to return at once.
    pub wait: Option<Duration>,
    /// Prints no results.
    pub quiet: bool,
    pub target: Target,
}

impl UnitRequest {
    /// Builds the request of the command `name` for the units in `args`.
    fn from_args(name: &str, args: &Args) -> Result<UnitRequest, String> {
        let operations = [Operation::Stop, Operation::Restart, Operation::Reload];
        let operation = operations.into_iter().find(|operation| operation.word() == name).unwrap_or(Operation::Start);
        let (units, wait) = (args.units()?, parse_wait(args, DEFAULT_WAIT)?);
        Ok(UnitRequest { operation, units, wait, quiet: false, target: Target::for_request(args)? })
    }
}

/// The node that a command reads from or sends requests to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Target {
    pub pid: Option<i32>,
    pub root: Option<PathBuf>,
}

impl Target {
    /// The node that `--pid` and `--root` name.
    pub fn from_args(args: &Args) -> Result<Target, String> {
        Ok(Target {
            pid: args.value("--pid").map(parse_pid).transpose()?,
            root: args.value("--root").map(PathBuf::from),
        })
    }

    /// Like [`Target::from_args`], for a command that sends a request.
    pub fn for_request(args: &Args) -> Result<Target, String> {
        let target = Target::from_args(args)?;
        target.require_pid().map(|()| target)
    }

    /// Fails if only `--root` is given: it names no process to send a request to.
    pub fn require_pid(&self) -> Result<(), String> {
        match self {
            Target { pid: None, root: Some(_) } => Err("--root alone names no PID 1; add --pid".to_owned()),
            _ => Ok(()),
        }
    }

    /// The path of the node's root directory, as seen from here.
    pub fn root(&self) -> PathBuf {
        match (&self.root, self.pid) {
            (Some(root), _) => root.clone(),
            (None, Some(pid)) => PathBuf::from(format!("/proc/{pid}/root")),
            (None, None) => PathBuf::from("/"),
        }
    }
}

/// Runs the command `line`. Returns the exit code.
pub(super) fn run(line: Invocation) -> Result<u8, Error> {
    let (name, args) = match &line {
        Invocation::Help(name) => return print_ok(&PROGRAM.help_of(name.as_deref().unwrap_or_default())),
        Invocation::Version => {
            return print_ok(concat!("initctl ", env!("CARGO_PKG_VERSION"), " (", env!("BUILD"), ")\n"));
        }
        Invocation::Command(name, args) => (name.as_str(), args),
    };
    let files = || args.operands.iter().map(PathBuf::from).collect::<Vec<_>>();
    match name {
        "status" => {
            let (json, watch, wide) = (args.has("--json"), args.has("--watch"), args.has("--wide"));
            status::run(&StatusOptions { json, watch, wide, units: args.units()?, target: Target::from_args(args)? })
        }
        "reload" if args.operands.is_empty() => {
            let target = Target::for_request(args)?;
            match (args.has("--plan"), args.has("--wait")) {
                (_, true) => Err("reload of the table always waits".to_owned().into()),
                (true, false) => reload::print_plan(&target),
                (false, false) => reload::reload(&target),
            }
        }
        "reload" if args.has("--plan") => Err("reload --plan is about the whole table".to_owned().into()),
        "start" | "stop" | "restart" | "reload" => request::run(&UnitRequest::from_args(name, args)?),
        "reexec" => reexec::reexec(
            &Target::for_request(args)?,
            parse_wait(args, reexec::DEFAULT_TIMEOUT)?.unwrap_or(reexec::DEFAULT_TIMEOUT),
        ),
        "shutdown" | "poweroff" | "reboot" | "halt" => request::shut_down(name, &Target::for_request(args)?),
        "logs" => logs::run(LogOptions::from_args(args)?),
        "graph" => {
            let (target, files) = (Target::from_args(args)?, files());
            match (args.has("--dot"), args.has("--svg")) {
                (true, true) => Err("graph takes either --dot or --svg".to_owned().into()),
                _ if !files.is_empty() && target != Target::default() => {
                    Err("graph draws either files or a node".to_owned().into())
                }
                (_, svg) => draw::graph(svg, &files, &target),
            }
        }
        "jobd" => jobd::run(),
        "metrics" => status::metrics(&Target::from_args(args)?),
        "boot-chart" => draw::boot_chart(args.has("--text"), &Target::from_args(args)?),
        "check" => check::run(&Target::from_args(args)?.root(), &files()),
        "table" => print_ok(SHIPPED_TABLE),
        "list" => status::names(&Target::from_args(args)?),
        "completions" => print_ok(&PROGRAM.completions(&args.first_operand())),
        "man" => print_ok(&man::page(&args.first_operand())),
        _ if args.first_operand() == "units" => print_ok(&key_help::help()),
        _ => print_ok(&PROGRAM.help_of(&args.first_operand())),
    }
}

/// The default of `--wait` for units.
const DEFAULT_WAIT: Duration = Duration::from_secs(60);

/// The value of `--wait`, or `default` if it has none; `None` without `--wait`.
fn parse_wait(args: &Args, default: Duration) -> Result<Option<Duration>, String> {
    let span = |value: &OsStr| match value.to_str() {
        Some("") => Ok(default),
        text => text
            .and_then(|text| text.parse().ok())
            .map(Duration::from_secs)
            .ok_or_else(|| "--wait needs a number of seconds".to_owned()),
    };
    args.value("--wait").map(span).transpose()
}

/// Parses the value of `--pid`.
fn parse_pid(value: &OsStr) -> Result<i32, String> {
    let pid = value.to_str().and_then(|text| text.parse().ok()).filter(|pid| *pid > 0);
    pid.ok_or_else(|| "--pid needs a pid".to_owned())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    /// Parses `text` into the name of the command, and its options and operands.
    fn parse(text: &str) -> Result<(String, Args), String> {
        match PROGRAM.parse(text.split_whitespace().map(OsString::from))? {
            Invocation::Command(name, args) => Ok((name, args)),
            other => Err(format!("{other:?}")),
        }
    }

    #[test]
    fn the_table_is_consistent() {
        crate::cli::tests::check(&PROGRAM);
    }

    #[test]
    fn options_and_operands() {
        let (_, logs) = parse("logs -n5 web --follow db --root=/r -n 7 web -- -x").expect("typed well");
        assert_eq!(logs.units().expect("names"), ["web", "db", "-x"]);
        assert_eq!((logs.value("-n"), logs.value("--root")), (Some(OsStr::new("7")), Some(OsStr::new("/r"))));
        assert!(logs.has("-f") && !logs.has("--pid"));
        let (_, bundle) = parse("logs -fn5 web").expect("typed well");
        assert_eq!(
            (bundle.has("-f"), bundle.value("-n"), bundle.operand_strings().len()),
            (true, Some(OsStr::new("5")), 1)
        );
        let (name, first) = parse("--json status web --wide").expect("an option before the command");
        assert!(name == "status" && first.has("--json") && first.has("--wide") && first.operand_strings() == ["web"]);
    }

    #[test]
    fn requests() {
        let read = |text| parse(text).and_then(|(name, args)| UnitRequest::from_args(&name, &args));
        let request = |operation, wait, target| {
            let units = vec!["a".to_owned(), "b".to_owned()];
            Ok(UnitRequest { operation, units, wait, quiet: false, target })
        };
        assert_eq!(read("start a b a"), request(Operation::Start, None, Target::default()));
        assert_eq!(read("reload a b"), request(Operation::Reload, None, Target::default()));
        assert_eq!(read("stop a --wait b"), request(Operation::Stop, Some(DEFAULT_WAIT), Target::default()));
        let target = Target { pid: Some(7), root: Some("/r".into()) };
        let five = Some(Duration::from_secs(5));
        assert_eq!(read("restart --wait=5 a b --pid=7 --root /r"), request(Operation::Restart, five, target));
        for (text, mistake) in [
            ("stop --wait=soon a", "--wait needs a number of seconds"),
            ("stop a --root /r", "--root alone names no PID 1; add --pid"),
            ("stop a --pid", "--pid needs PID"),
            ("stop a --pid 0", "--pid needs a pid"),
            ("stop ../../etc/shadow", "\"../../etc/shadow\" is not a unit name"),
            ("stop a --pid=-1", "--pid needs a pid"),
            ("stop a --root=", "--root needs DIR"),
        ] {
            assert_eq!(read(text), Err(mistake.to_owned()), "{text}");
        }
    }

    #[test]
    fn mistakes() {
        for (text, mistake) in [
            ("", "no command is given"),
            ("stauts", "there is no command \"stauts\" (did you mean \"status\"?)"),
            ("frobnicate", "there is no command \"frobnicate\""),
            ("status --jsno", "status takes no \"--jsno\" (did you mean \"--json\"?)"),
            ("status -j", "status takes no \"-j\""),
            ("--wait status", "status takes no \"--wait\" (did you mean \"--watch\"?)"),
            ("logs -fx web", "logs takes no \"-x\""),
            ("status --json=1", "status takes no \"--json=1\""),
            ("start --bad --help", "start takes no \"--bad\" (did you mean \"--pid\"?)"),
            ("start", "start needs the name of a unit"),
            ("reboot now", "one argument too many after reboot"),
            ("completions", "completions needs one of bash, zsh, fish"),
            ("completions ksh", "completions needs one of bash, zsh, fish"),
            ("help me", "there is no command \"me\""),
            ("help unit", "there is no command \"unit\" (did you mean \"units\"?)"),
            ("help a b", "one argument too many after help"),
        ] {
            assert_eq!(parse(text).map(|(name, _)| name), Err(mistake.to_owned()), "{text}");
        }
        for (text, line) in [
            ("start --help --bad", "Help(Some(\"start\"))"),
            ("--help halt", "Help(Some(\"halt\"))"),
            ("-h", "Help(None)"),
            ("--version", "Version"),
        ] {
            assert_eq!(parse(text).map(|(name, _)| name), Err(line.to_owned()), "{text}");
        }
    }
}
