//! `logd` reads the log pipes of the units, shows their lines on standard output and writes them to files.
//!
//! logd does not exit on the usual termination signals, because they are meant for the node. It exits when every pipe
//! is at EOF. PID 1 has both ends of all pipes, and closes them as the last step of a shutdown.
//!
//! A killed logd loses no line. What it had not read is still in the pipes. What it had read is in [`Stage`], memory
//! that PID 1 keeps open. The next logd continues from there. If PID 1 replaces a running logd, it sends
//! [`HAND_OVER`] first.
//!
//! One thread runs the event loop, one writes to standard output, and one watches that no pipe blocks the loop
//! (`lock_watch.rs`).
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::expect_used, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod claim;
mod event_loop;
pub mod file;
mod layout;
pub mod line;
mod lock_watch;
mod own_messages;
mod relay;
mod staging_buffer;
mod stdout_writer;
mod syslog;

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};

use base::logging::reason;
use event_loop::Logd;
use file::Retention;
use layout::Layout;
use own_messages::{log_to_stderr, output};
use staging_buffer::Stage;
use stdout_writer::{Reader, StdoutWriter};
use sys::file::safe_directory;
use sys::program::inherited;
use sys::seccomp;
use units::logs::output;
use units::logs::reader_pause::MAX_READER_PAUSE;
use units::logs::usage::{USAGE, help};

/// The variable with which `initctl run` replaces a `--dir` that cannot be written.
const SPARE_DIRECTORY: &str = "LOGD_SPARE_DIRECTORY";
/// The retention in that directory, which is usually in memory.
const SPARE_RETENTION: Retention = Retention { size: 128 << 10, keep: 1 };

/// The parsed command line.
#[derive(Debug, PartialEq, Eq)]
struct Options {
    dir: PathBuf,
    stdout: bool,
    reader: Reader,
    max_pause: Duration,
    stage: Option<RawFd>,
    pipes: Vec<Pipe>,
}

/// A pipe to read: its descriptor, the name of its unit, and the retention of its log.
#[derive(Debug, PartialEq, Eq)]
struct Pipe {
    number: RawFd,
    name: String,
    retention: Retention,
    /// Its lines are shown without the name.
    bare: bool,
}

/// Runs logd with these arguments (without the name of the program) until every pipe is at EOF or another logd takes
/// over. Exits with 0, with 64 for a wrong command line, or with 75 if no thread could be created: nothing was read
/// then, and a later start may succeed.
pub fn run(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.collect();
    if let Some(text) = help_or_version(&arguments) {
        return if io::stdout().write_all(text.as_bytes()).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }

    let options = match parse(arguments.into_iter()) {
        Ok(options) => options,
        Err(error) => {
            log_to_stderr(&format!("error: unable to start: {error}; usage: {USAGE}"));
            return ExitCode::from(64);
        }
    };

    seccomp::force_clone_fallback();
    // Caught, not ignored, because an ignored signal is inherited. Calls of poll and write continue after it.
    let caught = Arc::new(AtomicBool::new(false));
    let mut messages = Vec::new();
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT, libc::SIGXFSZ] {
        if let Err(error) = signal_hook::flag::register(signal, Arc::clone(&caught)) {
            messages.push(format!("warning: unable to catch signal {signal}: {}; it would end logd", reason(&error)));
        }
    }

    let hand_over = match hand_over_socket() {
        Ok(hand_over) => Some(hand_over),
        Err(error) => {
            messages.push(format!(
                "warning: unable to catch signal {HAND_OVER}: {}; the next logd misses what is not shown yet",
                reason(&error)
            ));
            None
        }
    };

    let mut pipes = Vec::new();
    let mut sources = Vec::new();
    for Pipe { number, name, retention, bare } in options.pipes {
        match inherited::take(number).and_then(nonblocking) {
            Ok(pipe) => {
                sources.push((name.clone(), bare));
                pipes.push((pipe, name, retention));
            }
            Err(error) => messages.push(format!(
                "error: unable to read descriptor {number}: {}; the lines of {name} are lost",
                reason(&error)
            )),
        }
    }

    // A unit named `syslog` is a log service that binds `/dev/log` itself.
    let has_syslog_unit = pipes.iter().any(|(pipe, name, _)| name == syslog::NAME && !syslog::is_socket(pipe));
    if options.stdout
        && !has_syslog_unit
        && let Some(socket) = syslog::open()
    {
        // PID 1 may have passed a socket that no longer has the name `/dev/log`. The new socket replaces it.
        match pipes.iter_mut().find(|(_, name, _)| name == syslog::NAME) {
            Some((unreachable, ..)) => *unreachable = socket,
            None => {
                pipes.push((socket, syslog::NAME.to_owned(), Retention::default()));
                sources.push((syslog::NAME.to_owned(), false));
            }
        }
    }

    check_output_variable(&mut messages);

    let opened = if options.stdout {
        let layout = Layout::new(sources, has_syslog_unit, output());
        StdoutWriter::open(layout, options.reader, options.max_pause).map(Some)
    } else {
        Ok(None)
    };
    let mut writer = match opened {
        Ok(writer) => writer,
        // Without the thread nothing would be shown before logd exits. The pipes keep their lines for the next logd.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::ENOMEM)) => {
            log_to_stderr(
                "error: unable to show lines: no pid or no memory is left for a thread; the next logd tries again",
            );
            return ExitCode::from(75);
        }
        Err(error) => {
            messages.push(format!("error: unable to use standard output: {}; lines go to files alone", reason(&error)));
            None
        }
    };

    let stage = open_stage(options.stage, &mut messages);

    if let Some(writer) = &mut writer {
        writer.set_heartbeat(stage.as_ref().and_then(Stage::heartbeat));
        let init = pipes.first().filter(|(_, name, _)| name == output::INIT);
        writer.set_init_pipe(init.and_then(|(pipe, ..)| pipe.try_clone().ok()));
    }

    let spare = std::env::var_os(SPARE_DIRECTORY);
    if spare.is_some() {
        pipes.iter_mut().for_each(|(.., retention)| *retention = SPARE_RETENTION);
    }
    let dir = spare.map_or(options.dir, PathBuf::from);
    // If this fails, the first write to a file reports the cause.
    let dir = safe_directory::pin(&dir).unwrap_or(dir);

    let mut logd = Logd::new(pipes, &dir, writer, stage);
    logd.set_hand_over_socket(hand_over);
    for text in messages {
        logd.log(&text);
    }

    logd.run();
    ExitCode::SUCCESS
}

/// Opens the stage in the descriptor `number`, or else a private one. Adds a warning to `messages` if that descriptor
/// is unusable.
fn open_stage(number: Option<RawFd>, messages: &mut Vec<String>) -> Option<Stage> {
    if let Some(number) = number {
        match inherited::take(number).and_then(Stage::open) {
            Ok(stage) => return Some(stage),
            Err(error) => messages.push(format!(
                "warning: unable to use the stage memfd: {}; unwritten lines are lost if logd is killed",
                reason(&error)
            )),
        }
    }
    Stage::own().ok()
}

/// Adds a warning to `messages` if [`output::VARIABLE`] has an invalid value.
fn check_output_variable(messages: &mut Vec<String>) {
    if let Some(value) = std::env::var_os(output::VARIABLE)
        && !value.is_empty()
        && output().is_none()
    {
        messages.push(format!(
            "warning: unable to use {}={value:?}: it is none of stdout, stderr and json; it is ignored",
            output::VARIABLE
        ));
    }
}

/// The signal by which another logd takes over the pipes: this one reads no more, shows what it has read, and exits.
pub const HAND_OVER: i32 = libc::SIGUSR1;

/// Returns a socket that becomes readable when [`HAND_OVER`] arrives.
fn hand_over_socket() -> io::Result<UnixStream> {
    let (hand_over, notifier) = UnixStream::pair()?;
    signal_hook::low_level::pipe::register(HAND_OVER, notifier)?;
    Ok(hand_over)
}

/// Makes `pipe` non-blocking. Poll may report the same bytes to a logd that is being killed and to the next one. The
/// one that reads last must not block.
fn nonblocking(pipe: OwnedFd) -> io::Result<OwnedFd> {
    let flags = OFlag::from_bits_retain(fcntl(&pipe, FcntlArg::F_GETFL)?);
    fcntl(&pipe, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(pipe)
}

/// The output of `--help` or `--version`; `None` if neither is among the arguments.
fn help_or_version(arguments: &[OsString]) -> Option<String> {
    arguments.iter().find_map(|argument| match argument.to_str()? {
        "-h" | "--help" => Some(help()),
        "-V" | "--version" => Some(concat!("clusteros-init ", env!("CARGO_PKG_VERSION"), " (logd)\n").to_owned()),
        _ => None,
    })
}

fn parse(arguments: impl Iterator<Item = OsString>) -> Result<Options, String> {
    let mut options = Options {
        dir: PathBuf::new(),
        stdout: false,
        reader: Reader::detect(),
        max_pause: MAX_READER_PAUSE,
        stage: None,
        pipes: Vec::new(),
    };
    let mut arguments = arguments;

    while let Some(argument) = arguments.next() {
        let text = argument.to_string_lossy();
        match text.as_ref() {
            "--stdout" => options.stdout = true,
            "--console" => options.reader = Reader::Console,
            "--dir" => options.dir = arguments.next().ok_or("--dir needs a directory")?.into(),
            stage if stage.starts_with("--stage=") => {
                let number = stage.strip_prefix("--stage=").and_then(parse_descriptor);
                options.stage = Some(number.ok_or("--stage needs a descriptor")?);
            }
            pause if pause.starts_with("--max-pause=") => {
                let millis = pause.strip_prefix("--max-pause=").and_then(parse_digits);
                options.max_pause = Duration::from_millis(millis.ok_or("--max-pause needs milliseconds")?);
            }
            option if option.starts_with('-') => return Err(format!("there is no option {option}")),
            pipe => options.pipes.push(parse_pipe(pipe)?),
        }
    }

    if options.dir.is_empty() {
        return Err("--dir is missing".into());
    }
    if options.pipes.is_empty() {
        return Err("there is no pipe to read".into());
    }
    Ok(options)
}

/// Parses `FD=NAME`, `FD=NAME:SIZE:KEEP` or `FD=NAME:SIZE:KEEP:bare`.
fn parse_pipe(text: &str) -> Result<Pipe, String> {
    let wrong = || format!("{text} is not FD=NAME or FD=NAME:SIZE:KEEP");
    let (number, name) = text.split_once('=').ok_or_else(wrong)?;
    let number = parse_descriptor(number).ok_or_else(wrong)?;
    let (name, bare) = name.strip_suffix(":bare").map_or((name, false), |name| (name, true));

    let (name, retention) = match name.split_once(':') {
        None => (name, Retention::default()),
        Some((name, retention)) => {
            let (size, keep) = retention.split_once(':').ok_or_else(wrong)?;
            let size = parse_digits(size).filter(|size| *size > 0).ok_or_else(wrong)?;
            let keep = parse_digits(keep).and_then(|keep| keep.try_into().ok()).ok_or_else(wrong)?;
            (name, Retention { size, keep })
        }
    };

    // The name becomes part of a path.
    let fits = |letter: char| letter.is_ascii_alphanumeric() || "-_.@".contains(letter);
    if name.is_empty() || name.len() > 64 || name.starts_with('.') || !name.chars().all(fits) {
        return Err(wrong());
    }
    Ok(Pipe { number, name: name.to_owned(), retention, bare })
}

/// Parses a number that has only digits.
fn parse_digits(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    text.parse().ok()
}

/// Parses the number of a descriptor above 2.
fn parse_descriptor(text: &str) -> Option<RawFd> {
    parse_digits(text).and_then(|number| number.try_into().ok()).filter(|number| *number > 2)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::{Options, Pipe, Retention, parse};

    fn parse_line(text: &str) -> Result<Options, String> {
        parse(text.split_whitespace().map(OsString::from))
    }

    #[test]
    fn a_valid_command_line_is_parsed() {
        let options =
            parse_line("--dir /var/log/cluster-os --stdout --stage=9 5=init 7=node-agent:65536:2 8=web:65536:2:bare")
                .expect("fine");

        let pipe =
            |number, name: &str, retention| Pipe { number, name: name.to_owned(), retention, bare: name == "web" };
        let retention = Retention { size: 65_536, keep: 2 };
        assert_eq!(
            options.pipes,
            [pipe(5, "init", Retention::default()), pipe(7, "node-agent", retention), pipe(8, "web", retention)]
        );
        assert!(options.stdout);
        assert_eq!(options.stage, Some(9));
        assert!(options.max_pause.as_secs() > 60, "{:?}", options.max_pause);

        assert!(!parse_line("--dir /x 5=init").expect("fine").stdout);
    }

    #[test]
    fn an_invalid_command_line_is_refused() {
        let cases = [
            ("", "--dir is missing"),
            ("--dir", "--dir needs a directory"),
            ("--dir /x", "there is no pipe to read"),
            ("--dir /x --loud", "there is no option --loud"),
            ("--dir /x init", "init is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x 1=init", "1=init is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x 5=../../etc/passwd", "5=../../etc/passwd is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x --stage=x 5=a", "--stage needs a descriptor"),
            ("--dir /x --max-pause=1s 5=a", "--max-pause needs milliseconds"),
            ("--dir /x 5=a:1", "5=a:1 is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x 5=a:0:1", "5=a:0:1 is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x 5=a:+9:1", "5=a:+9:1 is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x 5=a:9:1:1", "5=a:9:1:1 is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x +5=a", "+5=a is not FD=NAME or FD=NAME:SIZE:KEEP"),
            ("--dir /x 5=", "5= is not FD=NAME or FD=NAME:SIZE:KEEP"),
        ];

        for (text, error) in cases {
            assert_eq!(parse_line(text), Err(error.to_owned()), "{text}");
        }
    }
}
