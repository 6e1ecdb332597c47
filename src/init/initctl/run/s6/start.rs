//! `initctl run` and `initctl check` for a tree of s6-overlay.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::{IntoRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{self, Path};
use std::process::{self, Command};

use log::warn;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{AccessFlags, access, dup, geteuid};

use super::container::{HALT_NAMES, first_settings};
use super::disk::{self, Disk, failure, refusal};
use crate::exit_code::{CONFIGURATION, Error, FAILURE};
use crate::output::print_ok;
use crate::run::init_program::{self, find_program, unable};
use crate::run::spare_logs;
use crate::run::translation::own_context;
use base::text::printable;
use import::host::{join, parent};
use import::s6::paths::{
    ENVIRONMENT, EXIT_CODE, LIVE, PREINIT, PRIVATE, PROGRAMS, SCAN, SCAN_CONTROL, STATE, SUEXEC, WITH_CONTENV,
    WORKING_DIRECTORY,
};
use import::s6::{self, COMMAND, CommandRole, Files, Record, Settings, translate};
use sys::program::arguments;
use units::logs::syslog;

/// Is set once s6-overlay's `preinit` has run.
const PREINIT_MARK: &str = "INITCTL_S6_PREINIT";

pub(crate) fn is_tree(path: &Path) -> bool {
    s6::is_tree(&Disk, &absolute(path))
}

fn absolute(path: &Path) -> String {
    let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.components().as_path().to_string_lossy().into_owned()
}

/// Splits the command line of `initctl run` after a tree. The rest is the container's command, with options of its own.
pub(crate) fn split_command(mut arguments: Vec<OsString>) -> (Vec<OsString>, Vec<OsString>) {
    let is_run = arguments.first().is_some_and(|command| command == "run");
    let tree = if is_run { arguments.iter().position(|path| is_tree(Path::new(path))) } else { None };
    let Some(tree) = tree else { return (arguments, Vec::new()) };

    // No program is called like one of our options, so these may also follow the tree.
    let mut end = tree + 1;
    while let Some(word) = arguments.get(end).and_then(|word| word.to_str()) {
        match word {
            "--budget" | "--only" => end += 2,
            "--help" => end += 1,
            _ if word.starts_with("--budget=") || word.starts_with("--only=") => end += 1,
            _ => break,
        }
    }

    let mut command = arguments.split_off(end.min(arguments.len()));
    if command.first().is_some_and(|word| word == "--") {
        command.remove(0);
    }
    (arguments, command)
}

/// `PATH` with the directories that s6-overlay's `/init` adds.
fn search_path() -> String {
    let mut path = env::var("PATH").ok().filter(|path| !path.is_empty()).unwrap_or_else(|| "/bin".to_owned());
    for directory in ["/bin", "/usr/bin", "/command"] {
        if !path.split(':').any(|entry| entry == directory) {
            path = format!("{directory}:{path}");
        }
    }
    path
}

/// Checks the tree at `root`, and prints its services.
pub(crate) fn check(root: &Path) -> Result<u8, Error> {
    let settings = first_settings();
    let empty = Record::new(absolute(root), "initctl".to_owned(), CommandRole::Absent);
    let tree = translate(&Disk, &empty, &settings, &search_path()).map_err(|mistake| {
        refusal(mistake).with_hint(match settings.hook {
            Some(_) => "`initctl run` would start nothing, unless S6_STAGE2_HOOK mends this",
            None => "`initctl run` would start nothing",
        })
    })?;
    settings.notes.lines().chain(tree.notes.lines()).for_each(|note| warn!("{note}"));

    let wanted = tree.database.wanted();
    let compiled = tree.record.services().enumerate().map(|(index, service)| (service, wanted.contains(&index)));
    let mut text = String::new();
    for (service, is_wanted) in compiled.chain(tree.record.expected().iter().map(|service| (service, true))) {
        let kind = if service.is_oneshot() { "oneshot" } else { "longrun" };
        let unit = if service.unit == service.name { String::new() } else { format!(", as the unit {}", service.unit) };
        let start = if is_wanted { "" } else { ", not in the bundle user" };
        text += &format!("{}: {kind}{unit}{start}\n", printable(&service.name));
    }
    print_ok(&text)
}

/// Runs the tree at `root`, and then `command`. Returns only after a failure.
pub(crate) fn start(root: &Path, budget: Option<String>, command: &[OsString]) -> Result<u8, Error> {
    let mut init = prepare(root, budget, command).map_err(|error| error.with_hint("nothing was started"))?;
    Err(unable("execute clusteros-init", &init.exec()))
}

/// Returns the command line of PID 1.
fn prepare(root: &Path, budget: Option<String>, command: &[OsString]) -> Result<Command, Error> {
    let context = own_context();
    let initctl = find_program("initctl", &context)?;
    let mut init = init_program::command(&context)?;
    let settings = first_settings();
    let path = search_path();

    // The boot reads the tree again. A hook may change it before that, so only the boot can judge such a tree.
    settings.check().map_err(refusal)?;
    let role = match command {
        [] => CommandRole::Absent,
        _ if settings.command_gets_signals => CommandRole::StopsFirst,
        _ => CommandRole::StopsLast,
    };
    let empty = Record::new(absolute(root), initctl.clone(), role);
    let tree = match settings.hook {
        Some(_) => None,
        None => Some(translate(&Disk, &empty, &settings, &path).map_err(refusal)?),
    };

    if disk::fifo_writer(SCAN_CONTROL).is_ok() {
        let cause = "s6-overlay's /init or another `initctl run` supervises it; use this command as the entrypoint";
        return Err(Error::new(FAILURE, format!("unable to use {SCAN}: {cause}")));
    }
    require_writable_run(&initctl, &path)?;
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    create_state(&initctl, &context.directory)?;
    if !settings.keeps_environment {
        dump_environment(&path, &context.directory)?;
    }
    disk::write_record(&empty)?;
    disk::write_table(tree.as_ref().map_or(&empty, |tree| &tree.record))?;

    init.arg("--units").arg(disk::table_path()).arg("--log-level").arg(log_level(&settings));
    init_program::set_budget(&mut init, budget, true);
    if !command.is_empty() {
        let stdout = keep_stdout().map_err(failure("duplicate", "stdout"))?;
        init.args(["--", &initctl, COMMAND, "command", &stdout.to_string()]).args(command).stdout(io::stderr());
    }
    spare_logs::provide(&mut init, Path::new(PRIVATE));
    init.env("PATH", path).env("PWD", &context.directory).env(syslog::DISABLING_VARIABLE, "1").env_remove(PREINIT_MARK);
    Ok(init)
}

/// Returns a copy of stdout, which PID 1 passes on to the command alone. A unit's log mixes both of its streams, so it
/// would spoil the file of `docker run IMAGE pg_dump >FILE`.
fn keep_stdout() -> io::Result<RawFd> {
    Ok(dup(io::stdout())?.into_raw_fd())
}

/// The level of PID 1's messages. At `info` it tells of each restart, on which s6 is silent.
fn log_level(settings: &Settings) -> &'static str {
    match settings.verbosity {
        0 => "error",
        1 | 2 => "warn",
        _ => "info",
    }
}

/// An image with `USER` relies on s6-overlay's `preinit` to give `/run` to that user. If that is needed, executes it as
/// `/init` does, and then this command line again.
fn require_writable_run(initctl: &str, path: &str) -> Result<(), Error> {
    drop(fs::create_dir("/run"));
    let Err(errno) = access("/run", AccessFlags::W_OK | AccessFlags::X_OK) else { return Ok(()) };

    let may_gain_privileges = geteuid().is_root() || !nix::sys::prctl::get_no_new_privs().unwrap_or(true);
    let has_preinit = Disk.is_executable(SUEXEC) && Disk.is_executable(PREINIT);
    if process::id() == 1 && may_gain_privileges && has_preinit && env::var_os(PREINIT_MARK).is_none() {
        let mut suexec = Command::new(SUEXEC);
        suexec.args([&format!(" {PREINIT}"), "", initctl]).args(arguments::all().iter().skip(1));
        return Err(failure("execute", SUEXEC)(suexec.env("PATH", path).env(PREINIT_MARK, "1").exec()));
    }

    let cause = base::logging::reason(&errno.into());
    let remedy = "add --tmpfs /run:mode=1777, or an emptyDir on /run";
    Err(Error::new(CONFIGURATION, format!("/run: {cause}, and the scripts of s6-overlay write there; {remedy}")))
}

/// Replaces what an earlier start has left in `/run`.
fn create_state(initctl: &str, working_directory: &str) -> Result<(), Error> {
    let in_run = disk::entries("/run")?.into_iter().map(|name| join("/run", &name));
    for path in in_run.filter(|path| path == STATE || path == SCAN || path.starts_with(LIVE)) {
        disk::remove(&path)?;
    }

    for directory in [PROGRAMS, parent(SCAN_CONTROL), parent(EXIT_CODE)] {
        disk::create_directory(directory)?;
    }
    DirBuilder::new().mode(0o700).create(PRIVATE).map_err(failure("create", PRIVATE))?;
    for name in HALT_NAMES {
        disk::link(initctl, &join(PROGRAMS, name))?;
    }
    disk::write(WORKING_DIRECTORY, format!("{working_directory}\n"))?;
    disk::write(EXIT_CODE, "0\n")
}

/// Writes the variables for `with-contenv`. Since s6-overlay 3.2.2, that removes a line feed from each file.
fn dump_environment(path: &str, working_directory: &str) -> Result<(), Error> {
    disk::create_directory(ENVIRONMENT)?;
    let script = Disk.read(WITH_CONTENV).unwrap_or_default();
    let end = if String::from_utf8_lossy(&script).contains("s6-envdir -Lf ") { "\n" } else { "" };

    let own = [("PATH", path), ("PWD", working_directory)].map(|(name, value)| (name.into(), value.into()));
    for (name, value) in env::vars_os().chain(own).filter(|(name, _)| name != PREINIT_MARK) {
        let file = Path::new(ENVIRONMENT).join(&name);
        if file.file_name() != Some(OsStr::new(&name)) {
            warn!("the variable {} cannot be a file's name, so with-contenv lacks it", name.display());
            continue;
        }
        fs::write(&file, [value.as_bytes(), end.as_bytes()].concat()).map_err(failure("write", &file))?;
    }
    Ok(())
}
