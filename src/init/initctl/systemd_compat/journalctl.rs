//! `journalctl`: prints the lines of units, with the options of systemd's journalctl.

use std::ffi::OsString;
use std::time::SystemTime;

use clap::{CommandFactory, Parser};

use super::systemctl_commands::report_as_systemd;
use super::unsupported::{self, missing};
use crate::arguments::without_duplicates;
use crate::commands::logs::{self, JournalOptions, LogOptions, parse_count};
use crate::display::calendar::{self, TIME_FORMATS};
use crate::display::systemd::strip_service_suffix;
use crate::exit_code::Error;
use crate::output::print_ok;
use crate::readers::log_reader::{self, TimeRange};
use crate::readers::status_document::Document;
use crate::target::Target;
use cli::help::{page, section};
use cli::lossy_text;

const OK: u8 = 0;
const FAILURE: u8 = 1;

/// The number of lines for `-n` without a number, and for `-f` without `-n`.
const DEFAULT_LINES: u64 = 10;

pub(crate) const CODES: &[(u8, &str)] = &[
    (OK, "success, even if there are no lines"),
    (FAILURE, "there is no such unit, the logs cannot be read, or the command line is wrong"),
];

// clap shows the doc comments of the options as their help.
#[derive(Debug, Parser)]
#[command(name = "journalctl", about = JOURNALCTL)]
pub(crate) struct CommandLine {
    /// Matches of fields, which systemd's journalctl has. They are parsed for the advice in the error.
    #[arg(hide = true)]
    matches: Vec<OsString>,
    /// Show only lines of this unit; may be repeated.
    #[arg(short, long, value_parser = lossy_text(), allow_hyphen_values = true)]
    unit: Vec<String>,
    /// Also show new lines, until interrupted; begins with the last 10 lines unless --since is given.
    #[arg(short, long)]
    follow: bool,
    /// Show the last N lines; -n alone means 10. The default is "all".
    #[arg(short = 'n', long, value_name = "N", num_args = 0..=1, default_missing_value = "")]
    #[arg(value_parser = |text: &str| if text.is_empty() { Ok(DEFAULT_LINES) } else { parse_count(text) })]
    lines: Option<u64>,
    /// Show only lines since TIME: "10 min ago", -1h, today, "2026-01-31 12:30".
    #[arg(short = 'S', long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// Show only lines until TIME.
    #[arg(short = 'U', long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "follow")]
    until: Option<String>,
    /// Show only lines since PID 1 started. Earlier boots cannot be selected.
    #[arg(short, long, value_name = "0", num_args = 0..=1, default_missing_value = "", allow_negative_numbers = true)]
    boot: Option<String>,
    /// The format `cat` shows only the text of each line. `short` and its variants change nothing.
    #[arg(short, long, value_name = "FORMAT", allow_hyphen_values = true)]
    output: Option<OsString>,
    /// Print no message if there are no lines.
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    target: Target,
    /// Accepted without effect, like -a, --all, -l, --full, -e, --pager-end, -x, --catalog, -m, --merge, --utc,
    /// --system and --no-hostname.
    #[arg(long, short_aliases = ['a', 'l', 'e', 'x', 'm'])]
    #[arg(aliases = ["all", "full", "pager-end", "catalog", "merge", "utc", "system", "no-hostname"])]
    no_pager: bool,
}

/// Runs `journalctl` with `arguments`. Returns the exit code.
pub(super) fn run(arguments: &mut dyn Iterator<Item = OsString>) -> u8 {
    let arguments: Vec<OsString> = arguments.collect();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    report_as_systemd(match Invocation::parse(&arguments, now) {
        Ok(Invocation::Help) => print_ok(&help()),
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
    fn parse(arguments: &[OsString], now: u64) -> base::Result<Invocation> {
        let usage_error = |mistake: base::Error| {
            format!("unable to read the command line: {mistake}; \"journalctl --help\" lists what there is")
        };
        let parsed = cli::parse(arguments.to_vec()).map_err(|mistake| {
            match unsupported::option(unsupported::JOURNALCTL_OPTIONS, arguments) {
                Some((name, instead)) => format!("unable to take {name}: this option is not supported; {instead}"),
                None => usage_error(mistake.into()),
            }
        })?;

        match parsed {
            cli::Invocation::Help(_) => Ok(Invocation::Help),
            cli::Invocation::Version => Ok(Invocation::Version),
            cli::Invocation::Run(line) => Ok(Invocation::logs(line, now).map_err(usage_error)?),
        }
    }

    /// Translates the options to those of `initctl logs`.
    fn logs(line: CommandLine, now: u64) -> base::Result<Invocation> {
        let CommandLine { follow, quiet, target, .. } = line;
        if let Some(field) = line.matches.first() {
            base::bail!("lines have no fields to look for {field:?} in (did you mean -u?)");
        }

        let count = line.lines.unwrap_or(if follow && line.since.is_none() { DEFAULT_LINES } else { u64::MAX });
        let time = |text: String| {
            calendar::parse(&text, now).ok_or_else(|| format!("{text:?} is not a time (it is {TIME_FORMATS})"))
        };
        let range = TimeRange { since: line.since.map(time).transpose()?, until: line.until.map(time).transpose()? };

        let boot = match line.boot.as_deref() {
            None | Some("all") => false,
            Some("" | "0" | "-0") => true,
            Some(_) => return Err("lines do not say which boot they are of: -b takes no number".into()),
        };

        let cat = match line.output.as_ref().and_then(|format| format.to_str()) {
            Some("cat") => true,
            Some(format) if !format.starts_with("short") => {
                base::bail!("there is no output {format:?}, only short and cat");
            }
            _ => false,
        };

        let names = without_duplicates(line.unit);
        let journal = Some(JournalOptions { cat, quiet });
        let options = LogOptions { names, follow, previous: false, count, range, journal, target };
        Ok(Invocation::Logs { options, boot })
    }
}

/// Prints the lines that `options` selects, after its names are resolved; with `boot` only those since PID 1 started.
fn show(mut options: LogOptions, boot: bool) -> Result<u8, Error> {
    let known = log_reader::names(&log_reader::files(&options.target)).unwrap_or_default();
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

/// The description of `journalctl`, for its help and its man page.
pub(crate) const JOURNALCTL: &str = "\
This is initctl of clusteros-init under the name journalctl. It shows the output of units, oldest line first. Each \
line has its time in UTC. If several units are shown, it also has the unit's name. -u init shows the lines of PID 1 \
itself.";

fn help() -> String {
    let sections = missing(&[unsupported::JOURNALCTL_OPTIONS]) + &section("Exit codes", CODES);
    page(CommandLine::command(), "", &sections)
}

#[cfg(test)]
mod tests {
    use super::Invocation;
    use kit::command_line::{meanings, words};
    use kit::golden::{assert_golden, golden};

    /// Mon 2026-11-23 05:33:11.500 UTC.
    const NOW_MS: u64 = 1_795_411_991_500;

    #[test]
    fn released_command_lines_keep_their_meaning() {
        let parse = |line: &str| Invocation::parse(&words(line), NOW_MS).map_err(String::from);
        assert_golden("command-lines/journalctl.txt", &meanings(&golden("command-lines/journalctl.txt"), parse));
    }
}
