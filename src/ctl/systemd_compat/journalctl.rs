//! `journalctl`: prints the lines of units, with the options of systemd's journalctl.

use std::ffi::{OsStr, OsString};
use std::time::SystemTime;

use super::super::dispatch::Target;
use super::super::exit_code::Error;
use super::super::log_reader;
use super::super::logs::{self, JournalOptions, LogOptions, TimeRange, parse_count};
use super::super::print_ok;
use super::super::status_document::Document;
use super::systemctl::report_as_systemd;
use super::{help, unsupported};
use crate::cli::{Args, Flag, Value, ValueKind};
use crate::ctl::display::calendar::{self, TIME_FORMATS};
use crate::ctl::display::systemd::strip_service_suffix;

const OK: u8 = 0;
const FAILURE: u8 = 1;

/// The number of lines for `-n` without a number, and for `-f` without `-n`.
const DEFAULT_LINES: u64 = 10;

/// Every exit code and its meaning.
pub(in crate::ctl) const CODES: &[(u8, &str)] = &[
    (OK, "shown, or there is nothing to show"),
    (FAILURE, "there is no such unit, nothing can be read, a wrong command line"),
];

/// The accepted options.
pub(in crate::ctl) const OPTIONS: &[Flag] = &[
    Flag::with(&["-u", "--unit"], "UNIT", ValueKind::Text, "only lines of this unit; may be repeated"),
    Flag::new(
        &["-f", "--follow"],
        "also show new lines, until interrupted; begins with the last 10 lines unless --since is given",
    ),
    Flag {
        names: &["-n", "--lines"],
        value: Value::OptionalNextWord("N", is_count),
        text: "the number of lines, or \"all\"; default: 10, without this option all",
    },
    Flag::with(
        &["-S", "--since"],
        "TIME",
        ValueKind::Text,
        "only lines since TIME: \"10 min ago\", -1h, today, \"2026-01-31 12:30\"",
    ),
    Flag::with(&["-U", "--until"], "TIME", ValueKind::Text, "only lines until TIME"),
    Flag {
        names: &["-b", "--boot"],
        value: Value::OptionalNextWord("0", is_boot),
        text: "only lines since this PID 1 started",
    },
    Flag::with(
        &["-o", "--output"],
        "FORMAT",
        ValueKind::Text,
        "cat: only the text; short and similar formats have no effect",
    ),
    Flag::new(&["-q", "--quiet"], "print no message if there are no lines"),
    Flag::with(
        &["--pid"],
        "PID",
        ValueKind::Pid,
        "the node whose PID 1 is process PID on this host, such as a container",
    ),
    Flag::with(&["--root"], "DIR", ValueKind::Directory, "use DIR as the root of the node"),
    Flag::new(
        &[
            "--no-pager",
            "-a",
            "--all",
            "-l",
            "--full",
            "-e",
            "--pager-end",
            "-x",
            "--catalog",
            "-m",
            "--merge",
            "--utc",
            "--system",
            "--no-hostname",
        ],
        "accepted without effect",
    ),
    Flag::new(&["--version"], "print the version"),
];

/// Runs `journalctl` with `arguments`. Returns the exit code.
pub(super) fn run(arguments: &mut dyn Iterator<Item = OsString>) -> u8 {
    let arguments: Vec<OsString> = arguments.collect();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    report_as_systemd(match Invocation::parse(&arguments, now) {
        Ok(Invocation::Help) => print_ok(&help::journalctl()),
        Ok(Invocation::Version) => print_ok(concat!("clusteros-init ", env!("CARGO_PKG_VERSION"), " (journalctl)\n")),
        Ok(Invocation::Logs { options, boot }) => show(options, boot),
        Err(mistake) => Err(Error::new(FAILURE, mistake)),
    })
}

/// A parsed command line.
#[derive(Debug, PartialEq, Eq)]
enum Invocation {
    Help,
    Version,
    Logs {
        options: LogOptions,
        /// Only lines since the start of PID 1.
        boot: bool,
    },
}

impl Invocation {
    /// Parses `arguments`. `now` is the time in milliseconds since 1970. The error is a whole sentence.
    fn parse(arguments: &[OsString], now: u64) -> Result<Invocation, String> {
        let usage_error = |mistake: String| {
            format!("unable to read the command line: {mistake}; \"journalctl --help\" lists what there is")
        };
        let args = Args::parse(OPTIONS, "journalctl", arguments.iter().cloned());
        let args = args.map_err(|mistake| match unsupported::option(unsupported::JOURNALCTL_OPTIONS, arguments) {
            Some((name, instead)) => format!("unable to take {name}: it is not here; {instead}"),
            None => usage_error(mistake),
        })?;
        match () {
            () if args.help => Ok(Invocation::Help),
            () if args.has("--version") => Ok(Invocation::Version),
            () => Invocation::logs(&args, now).map_err(usage_error),
        }
    }

    /// Translates the options to those of `initctl logs`.
    fn logs(args: &Args, now: u64) -> Result<Invocation, String> {
        if let Some(more) = args.operands.first() {
            return Err(format!("lines have no fields to look for {more:?} in (did you mean -u?)"));
        }
        let follow = args.has("-f");
        let count = match args.value("-n") {
            Some(none) if none.is_empty() => DEFAULT_LINES,
            Some(lines) => parse_count(lines)?,
            None if follow && !args.has("-S") => DEFAULT_LINES,
            None => u64::MAX,
        };
        let moment = |option: &str| {
            let text = args.value(option).map(OsStr::to_string_lossy);
            let read = |text: &str| {
                calendar::parse(text, now).ok_or_else(|| format!("{text:?} is not a time (it is {TIME_FORMATS})"))
            };
            text.map(|text| read(&text)).transpose()
        };
        let range = TimeRange { since: moment("-S")?, until: moment("-U")? };
        if follow && range.until.is_some() {
            return Err("journalctl takes either --follow or --until".to_owned());
        }
        let boot = args.value("-b").map(|boot| match boot.to_str() {
            Some("" | "0" | "-0" | "all") => Ok(boot != "all"),
            _ => Err("lines do not say which boot they are of: -b takes no number".to_owned()),
        });
        let cat = match args.value("-o").and_then(OsStr::to_str) {
            Some("cat") => true,
            Some(format) if !format.starts_with("short") => {
                return Err(format!("there is no output {format:?}, only short and cat"));
            }
            _ => false,
        };
        let mut names: Vec<String> = Vec::new();
        for name in args.values("-u") {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let journal = Some(JournalOptions { cat, quiet: args.has("-q") });
        let options =
            LogOptions { names, follow, previous: false, count, range, journal, target: Target::from_args(args)? };
        Ok(Invocation::Logs { options, boot: boot.transpose()?.unwrap_or(false) })
    }
}

/// Whether `text` can be the value of `-n`.
fn is_count(text: &str) -> bool {
    text == "all" || is_number(text)
}

/// Whether `text` can be the value of `-b`.
fn is_boot(text: &str) -> bool {
    is_number(text.strip_prefix(['-', '+']).unwrap_or(text))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Prints the lines that `options` selects, after its names are resolved; with `boot` only those since PID 1 started.
fn show(options: LogOptions, boot: bool) -> Result<u8, Error> {
    let mut options = options;
    let known = log_reader::names(&logs::files(&options.target)).unwrap_or_default();
    let status = || Document::open(&options.target).and_then(|document| document.read()).map(|parsed| parsed.status);
    let mut names = Vec::new();
    for typed in &options.names {
        let name = logs::resolve_name(typed, &known, &options.target).ok_or_else(|| not_found(typed, &known))?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    if boot {
        let started = status()?.started;
        options.range.since = Some(options.range.since.map_or(started, |since| since.max(started)));
    }
    options.names = names;
    logs::run(options)
}

/// The error that there is no unit `typed`, with advice.
fn not_found(typed: &str, known: &[String]) -> Error {
    let next = logs::advice(strip_service_suffix(typed), known);
    Error::new(FAILURE, format!("unable to show the lines of {typed}: there is no such unit; {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Mon 2026-11-23 05:33:11.500 UTC.
    const NOW_MS: u64 = 1_795_411_991_500;

    fn parse(text: &str) -> Result<Invocation, String> {
        let arguments: Vec<OsString> = text.split_whitespace().map(|word| word.replace('_', " ").into()).collect();
        Invocation::parse(&arguments, NOW_MS)
    }

    fn logs(text: &str) -> LogOptions {
        match parse(text) {
            Ok(Invocation::Logs { options, .. }) => options,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn common_command_lines_are_parsed() {
        let names = |text: &str| logs(text).names;
        assert_eq!(names("-xeu k3s"), ["k3s"]);
        assert_eq!(names("-u a.service --unit=b -u a.service -ugossipn"), ["a.service", "b", "gossipn"]);
        for (text, count) in [
            ("", u64::MAX),
            ("-f", 10),
            ("-n", 10),
            ("-fn 5", 5),
            ("-n5", 5),
            ("-n 20 -f", 20),
            ("--lines 7", 7),
            ("--lines=8", 8),
            ("-n all -f", u64::MAX),
            ("-n --no-pager", 10),
            ("-fu n -n 3", 3),
            ("-f --since today", u64::MAX),
            ("-f --since today -n 4", 4),
        ] {
            assert_eq!(logs(text).count, count, "{text}");
        }
        let range = |text| (logs(text).range.since, logs(text).range.until);
        assert_eq!(range("--since 10_min_ago"), (Some(NOW_MS - 600_000), None));
        assert_eq!(range("-S -1h --until=now"), (Some(NOW_MS - 3_600_000), Some(NOW_MS)));
        assert_eq!(logs("-o cat -q").journal, Some(JournalOptions { cat: true, quiet: true }));
        assert_eq!(logs("-o short-iso").journal, Some(JournalOptions::default()));
        for (text, expected) in
            [("-b", true), ("-b 0", true), ("-b -u web", true), ("-xb", true), ("-b -n 5", true), ("-n 5", false)]
        {
            assert!(matches!(parse(text), Ok(Invocation::Logs { boot, .. }) if boot == expected), "{text}");
        }
        assert_eq!(parse("--help"), Ok(Invocation::Help));
    }

    #[test]
    fn invalid_and_unsupported_options_are_reported() {
        for (text, mistake) in [
            ("-k", "unable to take -k: it is not here; see dmesg, or on the appliance journalctl -u kernel-events"),
            ("-p err", "unable to take -p: it is not here; lines have no priority"),
            ("--vacuum-size=1G", "unable to take --vacuum-size: it is not here; a unit's log"),
            (
                "k3s",
                "unable to read the command line: lines have no fields to look for \"k3s\" in (did you mean -u?); ",
            ),
            (
                "--sicne today",
                "unable to read the command line: journalctl takes no \"--sicne\" (did you mean \"--since\"?); ",
            ),
            ("--since soon", "unable to read the command line: \"soon\" is not a time (it is \"10 min ago\", "),
            ("-b -1", "unable to read the command line: lines do not say which boot they are of: "),
            ("-o json", "unable to read the command line: there is no output \"json\", only short and cat; "),
            ("-n x", "unable to read the command line: lines have no fields"),
            ("-nx", "unable to read the command line: -n needs a number of lines, or \"all\"; "),
            ("-f --until now", "unable to read the command line: journalctl takes either --follow or --until; "),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.starts_with(mistake), "{text}: {error}");
        }
    }
}
