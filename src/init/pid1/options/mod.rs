//! Parses the command line of `clusteros-init`.

pub(crate) mod progress;

use std::ffi::{OsStr, OsString};
use std::os::fd::RawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::vec::IntoIter;

use log::LevelFilter;

use crate::children::sweep::ForeignChild;
use crate::common::platform::Platform;
use crate::table::table_files::TABLE_DIRECTORY;
use base::{Signal, duration};
use progress::Progress;
use sys::program::arguments;
use sys::program::reexec::FaultReport;
use units::control::{CompatInit, Recipient, WrapOptions, wrap_options};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `--units FILE`: read this unit table instead of the default one.
    pub units: Option<PathBuf>,
    /// `--units /etc/cluster-os`: read the default table, also below another init.
    pub reads_default_table: bool,
    /// `--mode`: overrides what [`crate::common::platform::detect`] finds.
    pub platform: Option<Platform>,
    /// `--budget`: the maximum duration of a shutdown.
    pub budget: Option<Duration>,
    /// The command and its arguments; empty if there is none.
    pub command: Vec<OsString>,
    pub task: Task,
    /// `--drill`: signals crash PID 1, see [`crate::common::fault_injection`]. Debug builds only.
    pub drill: bool,
    /// How to run the command without a unit table.
    pub wrap: WrapOptions,
    /// The first option on the command line that is only allowed without a unit table.
    pub wrapping: Option<String>,
    /// `-p`: the signal that this process gets when its parent exits.
    pub parent_death: Option<Signal>,
    /// Passed by PID 1 itself: continue from the snapshot in this descriptor.
    pub resume: Option<RawFd>,
    /// Passed by PID 1 itself: check whether this program could continue from the snapshot in this descriptor.
    pub check_snapshot: Option<RawFd>,
    /// Passed by PID 1 itself: continue with the command, after `fault`.
    pub resume_command: Option<Progress>,
    /// Passed by the fault handler.
    pub fault: Option<FaultReport>,
    /// How many arguments a re-exec passes to the next program. Those that were not understood are left out.
    pub passed_arguments: usize,
    /// Passed by PID 1 itself: children that are never signalled.
    pub spare: Vec<ForeignChild>,
    /// `-s`: adopt orphans.
    pub adopt: bool,
    /// How often `-v` was typed.
    pub verbose: usize,
    /// `--log-level`: the most detailed lines that are logged with a unit table.
    pub log_level: Option<LevelFilter>,
}

/// The action to run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Task {
    /// Run as an init.
    #[default]
    Run,
    /// `--rescue`: only reap the children that a crashed init has left.
    Rescue,
    /// `--help`.
    Help,
    Version,
    License,
    /// `--read-table`: read the unit table for PID 1, which must not wait for a disk.
    ReadTable,
    /// `--check`: read the unit table, print its errors, start nothing.
    Check,
}

/// The init that this program replaces, such as tini, according to the name in `argv[0]`.
pub fn peer() -> Option<CompatInit> {
    CompatInit::called(arguments::own_name().as_bytes())
}

/// The descriptor and the text for `--version`. The text is `own`, unless this program replaces another init.
/// `docker info` accepts only tini's format from its `docker-init`; catatonit prints the same format. The version after
/// `git.` must not contain dots.
pub fn version(peer: Option<CompatInit>, own: &'static str) -> (RawFd, &'static str) {
    match peer {
        None => (1, own),
        Some(CompatInit::DumbInit) => (2, concat!("dumb-init v", env!("CARGO_PKG_VERSION"), "_clusteros-init\n")),
        Some(CompatInit::Tini | CompatInit::Catatonit) => (
            1,
            concat!(
                "tini version ",
                env!("CARGO_PKG_VERSION"),
                "_clusteros-init - git.v",
                env!("CARGO_PKG_VERSION_MAJOR"),
                "-",
                env!("CARGO_PKG_VERSION_MINOR"),
                "-",
                env!("CARGO_PKG_VERSION_PATCH"),
                "\n"
            ),
        ),
    }
}

/// Parses our own command line, like [`parse`].
pub fn parse_own() -> Result<Options, String> {
    let given = arguments::all().get(1..).unwrap_or_default();
    let options = parse(given.iter().map(OsString::from))?;
    Ok(Options { passed_arguments: given.len(), ..options })
}

/// Parses the arguments after the program's name. The options end at the first argument that is not an option.
///
/// # Errors
/// What is wrong, in the form `unable to VERB OBJECT: CAUSE`.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Options, String> {
    let peer = peer();
    if peer == Some(CompatInit::Catatonit) && std::env::var_os("CATATONIT_LOG").is_some() {
        return Err("unable to start as catatonit: CATATONIT_LOG is set, which is reserved for future use".into());
    }
    parse_as(peer, arguments)
}

/// The exit status for a wrong command line or table: 1 if this program replaces another init, otherwise `usual`.
pub fn usage_status(usual: u8) -> u8 {
    if peer().is_some() { 1 } else { usual }
}

/// Parses the arguments as a replacement for `peer`.
fn parse_as(peer: Option<CompatInit>, arguments: impl IntoIterator<Item = OsString>) -> Result<Options, String> {
    let mut options = Options::default();
    options.wrap.peer = peer;
    let mut parser = Parser { options, arguments: arguments.into_iter().collect::<Vec<_>>().into_iter() };

    while let Some(argument) = parser.arguments.next() {
        match argument.as_bytes() {
            b"--" => {
                parser.options.command = parser.arguments.collect();
                break;
            }
            [b'-', b'-', long @ ..] => parser.long(long)?,
            [b'-', letters @ ..] if !letters.is_empty() => parser.short_options(letters)?,
            _ => {
                parser.options.command = std::iter::once(argument).chain(parser.arguments).collect();
                break;
            }
        }
    }

    let mut options = parser.options;
    // `--check FILE` works like `initctl check FILE`. If the file were taken for a command, it would not be read, and
    // "no mistake" would be reported.
    if options.task == Task::Check
        && options.units.is_none()
        && let [file] = options.command.as_slice()
        && file.as_bytes().ends_with(b".toml")
    {
        options.units = Some(file.into());
        options.command.clear();
    }

    if options.units.as_deref() == Some(Path::new(TABLE_DIRECTORY)) {
        options.units = None;
        options.reads_default_table = true;
    }
    if options.wrap.pause && peer == Some(CompatInit::Catatonit) {
        options.command.clear();
    }
    if options.wrap.pause && !options.command.is_empty() {
        return Err("unable to read the option -P: it takes no command".into());
    }

    Ok(options)
}

impl Options {
    /// Logs debug lines from now on, if `-v` was typed.
    pub fn apply_verbosity(&self) {
        if self.verbose > 0 {
            log::set_max_level(LevelFilter::Debug);
        }
    }

    /// Whether there is something to do without a unit table.
    pub fn has_command(&self) -> bool {
        !self.command.is_empty() || self.wrap.pause
    }

    /// The children that are never signalled. After a re-exec, they are those that the first program has found.
    pub fn foreign_children(&mut self) -> Vec<ForeignChild> {
        let is_reexec = self.resume.is_some() || self.resume_command.is_some() || self.task == Task::Rescue;
        if is_reexec { std::mem::take(&mut self.spare) } else { ForeignChild::find() }
    }

    /// Reads the settings of tini, dumb-init and catatonit from the environment. They apply only without a unit table,
    /// and options on the command line override them.
    pub fn apply_environment(&mut self, variable: impl Fn(&str) -> Option<OsString>) {
        let is = |name: &str, value: &str| variable(name).is_some_and(|found| found == value);
        if self.wrap.to.is_none() {
            let is_peer_default = self.wrap.peer.is_some_and(|peer| peer.recipient() == Recipient::Child);
            let only_child = is_peer_default || is("DUMB_INIT_SETSID", "0");
            if only_child && variable("TINI_KILL_PROCESS_GROUP").is_none() {
                self.wrap.to = Some(Recipient::Child);
            }
        }
        let debug = is("DUMB_INIT_DEBUG", "1") || variable("CATATONIT_DEBUG").is_some();
        let tini = variable("TINI_VERBOSITY").and_then(|text| text.to_str()?.parse().ok());
        let from_environment = if debug { 3 } else { tini.unwrap_or(1) };
        self.wrap.verbosity = self.verbose.saturating_add(from_environment);
    }

    /// Whether this process adopts orphans if it is not PID 1.
    pub fn adopts(&self, variable: impl Fn(&str) -> Option<OsString>) -> bool {
        // In the place of an init that adopts no orphans, and without a unit table, we adopt them only on request.
        let has_table = self.units.is_some() || self.reads_default_table;
        let adopts_by_default = has_table || self.wrap.peer.is_none_or(CompatInit::adopts);
        adopts_by_default || self.adopt || variable("TINI_SUBREAPER").is_some()
    }

    /// The log level for a command without a unit table, whose output we share.
    pub fn level(&self) -> LevelFilter {
        match self.wrap.verbosity {
            0 => LevelFilter::Error,
            1 => LevelFilter::Warn,
            // More detailed lines are written in the format of the replaced init instead.
            _ if self.wrap.peer.is_some_and(CompatInit::has_messages) => LevelFilter::Warn,
            2 => LevelFilter::Info,
            _ => LevelFilter::Debug,
        }
    }
}

/// Parses the arguments one after the other.
struct Parser {
    options: Options,
    arguments: IntoIter<OsString>,
}

impl Parser {
    /// Parses `--NAME` or `--NAME=VALUE`; `text` is the part after the dashes.
    fn long(&mut self, text: &[u8]) -> Result<(), String> {
        let mut parts = text.splitn(2, |byte| *byte == b'=');
        let name = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
        let option = format!("--{name}");
        let value = parts.next();

        match name.as_str() {
            "units" => self.options.units = Some(self.value(&option, value)?.into()),
            "mode" => {
                let platform = self.value(&option, value)?.to_str().and_then(Platform::named);
                let cause = "unable to read the option --mode: it is neither container nor appliance";
                self.options.platform = Some(platform.ok_or(cause)?);
            }
            "budget" => {
                let text = self.value(&option, value)?;
                let span = text.to_str().and_then(duration::parse).filter(|span| !span.is_zero());
                let cause = || {
                    format!("unable to read the option --budget: {} is not {}", text.display(), duration::SYNTAX_HINT)
                };
                self.options.budget = Some(span.ok_or_else(cause)?);
            }
            "log-level" => {
                let level = self.value(&option, value)?.to_str().and_then(|name| name.parse().ok());
                let cause = "unable to read the option --log-level: it is none of off, error, warn, info and debug";
                self.options.log_level = Some(level.ok_or(cause)?);
            }
            "resume" => self.options.resume = Some(number(&option, &self.value(&option, value)?)?),
            "check-snapshot" => self.options.check_snapshot = Some(number(&option, &self.value(&option, value)?)?),
            "resume-command" => {
                let progress = self.value(&option, value)?.to_str().and_then(Progress::parse);
                self.options.resume_command = Some(progress.ok_or_else(|| unknown(&option))?);
            }
            "fault" => {
                let fault = self.value(&option, value)?.to_str().and_then(FaultReport::parse);
                self.options.fault = Some(fault.ok_or_else(|| unknown(&option))?);
            }
            "spare" => {
                let text = self.value(&option, value)?;
                let foreign = text.to_str().and_then(ForeignChild::parse);
                self.options.spare.push(foreign.ok_or("unable to read the option --spare: it is not PID:START")?);
            }
            "rewrite" => self.option_with_value(&option, 'r', value)?,
            "kill-after" => self.option_with_value(&option, 'k', value)?,
            _ if value.is_some() => return Err(unknown(&format!("--{}", String::from_utf8_lossy(text)))),
            "check" => self.options.task = Task::Check,
            "rescue" => self.options.task = Task::Rescue,
            "read-table" => self.options.task = Task::ReadTable,
            "drill" if cfg!(debug_assertions) => self.options.drill = true,
            "help" => self.short_option(&option, 'h')?,
            "version" => self.short_option(&option, 'V')?,
            "verbose" => self.short_option(&option, 'v')?,
            "single-child" => self.short_option(&option, 'c')?,
            _ => return Err(unknown(&option)),
        }

        Ok(())
    }

    /// Parses `-abc` or `-eVALUE`; `letters` is the part after the dash.
    fn short_options(&mut self, mut letters: &[u8]) -> Result<(), String> {
        while let [letter, rest @ ..] = letters {
            let letter = char::from(*letter);
            let option = format!("-{letter}");
            // `-r`, `-e` and `-p` take a value.
            if matches!(letter, 'r' | 'e' | 'p') {
                let attached = if rest.is_empty() { None } else { Some(rest) };
                return self.option_with_value(&option, letter, attached);
            }
            self.short_option(&option, letter)?;
            letters = rest;
        }
        Ok(())
    }

    /// Sets an option that has no value.
    fn short_option(&mut self, option: &str, letter: char) -> Result<(), String> {
        let Options { wrap, task, adopt, verbose, .. } = &mut self.options;
        match letter {
            'h' => *task = Task::Help,
            'V' => *task = Task::Version,
            'l' | 'L' => *task = Task::License,
            's' => *adopt = true,
            'v' => *verbose = verbose.saturating_add(1),
            'c' => wrap.to = Some(Recipient::Child),
            'g' => wrap.to = Some(Recipient::Group),
            'w' => wrap.warn_on_reap = true,
            'P' => wrap.pause = true,
            _ => return Err(unknown(option)),
        }
        // `-c`, `-g`, `-w` and `-P` are only allowed without a unit table.
        if matches!(letter, 'c' | 'g' | 'w' | 'P') {
            self.record_wrap_option(option);
        }
        Ok(())
    }

    /// Sets an option that has a value. `letter` is `r`, `e`, `p`, or `k` for `--kill-after`.
    fn option_with_value(&mut self, option: &str, letter: char, attached: Option<&[u8]>) -> Result<(), String> {
        let value = self.value(option, attached)?;
        let text = value.to_string_lossy();
        let result = match letter {
            'r' => self.options.wrap.rewrite(&text),
            'e' => self.options.wrap.add_success_status(&text),
            'k' => self.options.wrap.kill_after(&text),
            _ => match wrap_options::signal(&text) {
                Ok(signal) => {
                    self.options.parent_death = Some(signal);
                    Ok(())
                }
                Err(cause) => Err(cause),
            },
        };
        self.record_wrap_option(option);
        result.map_err(|cause| format!("unable to read the option {option}: {cause}"))
    }

    /// The value of an option: the `attached` text, otherwise the next argument.
    fn value(&mut self, option: &str, attached: Option<&[u8]>) -> Result<OsString, String> {
        let attached = attached.map(|value| OsString::from_vec(value.to_vec()));
        let missing = || format!("unable to read the option {option}: its value is missing");
        attached.or_else(|| self.arguments.next()).ok_or_else(missing)
    }

    /// Records an option that is only allowed without a unit table.
    fn record_wrap_option(&mut self, option: &str) {
        self.options.wrapping.get_or_insert_with(|| option.to_owned());
    }
}

/// Parses the number of a descriptor above 2.
fn number(option: &str, text: &OsStr) -> Result<RawFd, String> {
    let number = text.to_str().and_then(|text| text.parse().ok()).filter(|number| *number > 2);
    number.ok_or_else(|| format!("unable to read the option {option}: it is not a descriptor"))
}

fn unknown(option: &str) -> String {
    format!("unable to read the option {option}: there is no such option")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::platform::Platform;
    use units::control::CompatInit;
    use units::control::init_compat::Recipient;

    fn typed(arguments: &[&str]) -> Result<Options, String> {
        typed_as(None, arguments)
    }

    fn typed_as(peer: Option<CompatInit>, arguments: &[&str]) -> Result<Options, String> {
        parse_as(peer, arguments.iter().map(OsString::from))
    }

    /// The first argument that is not an option begins the command.
    #[test]
    fn options_end_at_the_first_that_is_none() {
        let options = typed(&["--mode", "container", "sh", "-c", "exit 3", "--help"]).unwrap();
        assert_eq!(options.command, ["sh", "-c", "exit 3", "--help"]);
        assert_eq!(options.platform, Some(Platform::Container));
        assert_eq!(options.task, Task::Run);
    }

    #[test]
    fn two_dashes_end_the_options() {
        assert_eq!(typed(&["--", "--help"]).unwrap().command, ["--help"]);
        assert!(typed(&["--"]).unwrap().command.is_empty());
    }

    #[test]
    fn a_table_is_checked_with_and_without_its_option() {
        for arguments in [&["--check", "my.toml"][..], &["--check", "--units", "my.toml"]] {
            let options = typed(arguments).unwrap();
            assert_eq!((options.units, options.command.len()), (Some("my.toml".into()), 0), "{arguments:?}");
        }
        assert_eq!(typed(&["--check", "my-service"]).unwrap().command, ["my-service"]);
        assert_eq!(typed(&["my.toml"]).unwrap().units, None);
    }

    #[test]
    fn a_mistake_is_named() {
        assert_eq!(typed(&["--nope"]).unwrap_err(), "unable to read the option --nope: there is no such option");
        assert_eq!(typed(&["--budget=55s", "--units=x"]).unwrap().budget, Some(Duration::from_secs(55)));
        assert_eq!(
            typed(&["--budget", "0s"]).unwrap_err(),
            "unable to read the option --budget: 0s is not a whole number and ms, s, m or h, such as \"10s\" or \"1m30s\""
        );
        assert_eq!(typed(&["--units"]).unwrap_err(), "unable to read the option --units: its value is missing");
    }

    #[test]
    fn a_mistake_in_a_value_is_named() {
        for (arguments, expected) in [
            (&["-r", "15"][..], "unable to read the option -r: 15 is not FROM:TO"),
            (&["--rewrite", "TREM:0"], "unable to read the option --rewrite: there is no signal TREM"),
            (
                &["--kill-after=9"],
                "unable to read the option --kill-after: 9 is not a whole number and ms, s, m or h, such as \"10s\" or \"1m30s\"",
            ),
            (&["-e256"], "unable to read the option -e: 256 is not an exit status from 0 to 255"),
            (&["-gp"], "unable to read the option -p: its value is missing"),
            (&["-gx"], "unable to read the option -x: there is no such option"),
            (&["--verbose=2"], "unable to read the option --verbose=2: there is no such option"),
            (&["-P", "sh"], "unable to read the option -P: it takes no command"),
        ] {
            assert_eq!(typed(arguments).unwrap_err(), expected);
        }
    }

    #[test]
    fn values_are_attached_or_follow() {
        for arguments in [
            &["-e143", "-pSIGTERM", "-r15:3", "sh"][..],
            &["-e", "143", "-p", "15", "-r", "TERM:QUIT", "sh"],
            &["-e", "143", "-pTERM", "--rewrite=TERM:SIGQUIT", "sh"],
            &["-se143", "-sp15", "--rewrite", "15:QUIT", "--", "sh"],
        ] {
            let options = typed(arguments).unwrap();
            assert_eq!((options.wrap.status(143), options.wrap.status(3)), (0, 3), "{arguments:?}");
            assert_eq!(options.wrap.passes(libc::SIGTERM), Some(Signal(libc::SIGQUIT)), "{arguments:?}");
            assert_eq!(options.parent_death, Some(Signal(libc::SIGTERM)), "{arguments:?}");
            assert_eq!(options.command, ["sh"], "{arguments:?}");
        }

        assert_eq!(typed(&["--units=/a=b"]).unwrap().units, Some("/a=b".into()));
    }

    #[test]
    fn letters_are_combined() {
        let options = typed(&["-vgvsw", "--verbose", "sh", "-c", "x"]).unwrap();
        assert_eq!((options.verbose, options.wrap.to), (3, Some(Recipient::Group)));
        assert!(options.wrap.warn_on_reap);
        assert_eq!(options.wrapping.as_deref(), Some("-g"));
        assert_eq!(options.command, ["sh", "-c", "x"]);
        assert_eq!(typed(&["-gc"]).unwrap().wrap.to, Some(Recipient::Child));
        assert_eq!(typed(&["--single-child"]).unwrap().wrapping.as_deref(), Some("--single-child"));
        assert!(typed(&["-P"]).unwrap().wrap.pause);
        assert_eq!(typed(&["-sv"]).unwrap().wrapping, None);
        assert_eq!(typed(&["-", "x"]).unwrap().command, ["-", "x"]);
    }

    #[test]
    fn the_environment_sets_what_the_command_line_leaves_open() {
        let switched_as = |own: &str, arguments: &[&str], variables: &[(&str, &str)]| {
            let mut options = typed_as(CompatInit::called(own.as_bytes()), arguments).unwrap();
            let find = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
            options.apply_environment(find);
            (options.wrap.to, options.level())
        };

        let switched =
            |arguments: &[&str], variables: &[(&str, &str)]| switched_as("/clusteros-init", arguments, variables);
        let group = Some(Recipient::Group);
        let child = Some(Recipient::Child);
        for (arguments, variables, expected) in [
            (&[][..], &[][..], (None, LevelFilter::Warn)),
            (&["-vv"], &[("TINI_SUBREAPER", "")], (None, LevelFilter::Debug)),
            (&[], &[("DUMB_INIT_SETSID", "0"), ("TINI_VERBOSITY", "2")], (child, LevelFilter::Info)),
            (&["-g"], &[("DUMB_INIT_SETSID", "0"), ("TINI_VERBOSITY", "0")], (group, LevelFilter::Error)),
            (&["-v"], &[("DUMB_INIT_SETSID", "1"), ("TINI_VERBOSITY", "1")], (None, LevelFilter::Info)),
            (&["-c"], &[("TINI_KILL_PROCESS_GROUP", ""), ("DUMB_INIT_DEBUG", "1")], (child, LevelFilter::Debug)),
            (&[], &[("TINI_KILL_PROCESS_GROUP", ""), ("CATATONIT_DEBUG", "")], (None, LevelFilter::Debug)),
        ] {
            assert_eq!(switched(arguments, variables), expected, "{arguments:?} {variables:?}");
        }

        for (own, arguments, variables, expected) in [
            ("/sbin/docker-init", &["--"][..], &[][..], child),
            ("tini", &["-g"], &[], group),
            ("catatonit", &[], &[("TINI_KILL_PROCESS_GROUP", "1")], None),
            ("/usr/bin/dumb-init", &[], &[], None),
        ] {
            assert_eq!(switched_as(own, arguments, variables).0, expected, "{own} {arguments:?} {variables:?}");
        }
    }

    #[test]
    fn the_version_has_the_format_that_docker_parses() {
        assert_eq!(version(None, "ours"), (1, "ours"));
        for peer in [CompatInit::Tini, CompatInit::Catatonit] {
            let (1, text) = version(Some(peer), "ours") else { panic!("not to stdout") };
            let (version, commit) = text.trim().split_once(" - ").unwrap();
            assert_eq!(version, concat!("tini version ", env!("CARGO_PKG_VERSION"), "_clusteros-init"));
            // There is only one dot. Older versions of docker cut their own commit, which has 7 letters, to the length
            // of ours.
            assert!(commit.starts_with("git."), "{commit}");
            assert_eq!(commit.matches('.').count(), 1, "{commit}");
            assert!(commit.len() <= 11, "{commit}");
        }
    }

    #[test]
    fn catatonit_runs_no_command_in_a_pause() {
        assert!(typed_as(Some(CompatInit::Catatonit), &["-P", "true"]).unwrap().command.is_empty());
        assert!(typed_as(Some(CompatInit::Tini), &["-P", "true"]).is_err());
    }

    #[test]
    fn orphans_are_adopted_as_the_peer_does_it() {
        for (peer, arguments, variable, adopts) in [
            (None, &[][..], "", true),
            (Some(CompatInit::Catatonit), &[], "", true),
            (Some(CompatInit::Tini), &[], "", false),
            (Some(CompatInit::Tini), &["-s"], "", true),
            (Some(CompatInit::Tini), &[], "TINI_SUBREAPER", true),
            (Some(CompatInit::DumbInit), &["-v"], "", false),
        ] {
            let found = |name: &str| (name == variable).then(OsString::new);
            assert_eq!(typed_as(peer, arguments).unwrap().adopts(found), adopts, "{peer:?} {arguments:?} {variable}");
        }
    }
}
