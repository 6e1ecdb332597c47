//! `initctl reload`: makes PID 1 read its unit table again, or prints what that would change.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use log::warn;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, posix_spawn};
use nix::sys::wait::{WaitStatus, waitpid};

use super::check::{self, mistake_count};
use crate::display::reload_plan::plan;
use crate::exit_code::{CONFIGURATION, Error, FAILURE, UNAVAILABLE};
use crate::output::print_ok;
use crate::readers::status_document::Document;
use crate::readers::table_files::{self, paths, running};
use crate::target::Target;
use base::duration::short;
use base::logging::reason;
use base::text::printable;
use units::control::{Change, Reload, Status};
use units::unit::{ReloadEffect, Table, difference, parse_table};

/// The timeout for the outcome. PID 1 allows 30 s for reading the table, and an earlier reload may have to finish
/// first.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(65);

/// How long to wait for the start of the reload before the signal is sent again.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);

/// Makes PID 1 read its table again, and prints the outcome. Returns the exit code.
pub(crate) fn reload(target: &Target) -> Result<u8, Error> {
    copy_tables_of_partition(target)?;
    print_ok(&plan(&apply(target)?))
}

/// Makes PID 1 read its table again, and returns what has changed.
pub(crate) fn apply(target: &Target) -> Result<Vec<Change>, Error> {
    let document = Document::open(target)?;
    document.probe_or_send(libc::SIGHUP, "for a reload")?;
    let before = document.read()?.status.table;
    document.send_signal(libc::SIGHUP, "for a reload")?;

    let unable =
        |code, cause: String| Error::new(code, format!("unable to tell whether the unit table was reloaded: {cause}"));

    // A reload that was already in progress may have read the old files: wait for the next one.
    let awaited_count = if before.reading { before.ended + 2 } else { before.ended + 1 };
    let since = Instant::now();
    let mut resend_at = RESEND_INTERVAL;

    loop {
        let status = document.read()?.status;
        let table = &status.table;
        if table.ended >= awaited_count {
            warn_of_replaced(target, &status);
            return outcome(table);
        }

        // The signal may be lost: the kernel keeps only one pending HUP, and that may have been one for a unit.
        if !table.reading && since.elapsed() >= resend_at {
            document.send_signal(libc::SIGHUP, "for a reload")?;
            resend_at = since.elapsed() + RESEND_INTERVAL;
        }

        let Some(left) = RELOAD_TIMEOUT.checked_sub(since.elapsed()).filter(|left| !left.is_zero()) else {
            let text = format!(
                "no outcome within {}; PID 1 may still do it: are its files on a disk that is stuck?",
                short(RELOAD_TIMEOUT)
            );
            return Err(unable(UNAVAILABLE, text));
        };

        document
            .wait_for_change(Some(left.min(RESEND_INTERVAL)))
            .map_err(|cause| unable(FAILURE, format!("{}; PID 1 may still do it", reason(&cause))))?;
    }
}

/// On a machine that has booted from `clusteros.img`, copies `units.d` of the partition `config` to where PID 1 reads
/// it. Fails if that table has a mistake, which `applianced` has printed then.
fn copy_tables_of_partition(target: &Target) -> Result<(), Error> {
    let is_own_node = target.pid.is_none() && target.root.is_none();
    if !is_own_node || !Path::new("/run/appliance/status.json").exists() || !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    match run_applianced() {
        Ok(WaitStatus::Exited(_, code)) if code == i32::from(CONFIGURATION) => {
            return Err(Error::new(CONFIGURATION, String::new()));
        }
        Ok(_) => {}
        Err(errno) => {
            warn!("unable to execute applianced: {}; the partition config is not read", reason(&errno.into()))
        }
    }
    Ok(())
}

/// Runs `applianced config units`. `std::process::Command` would make this program 3 % larger.
fn run_applianced() -> nix::Result<WaitStatus> {
    let actions = PosixSpawnFileActions::init()?;
    let attributes = PosixSpawnAttr::init()?;
    let arguments = [c"applianced", c"config", c"units"];
    let child = posix_spawn(c"/usr/bin/applianced", &actions, &attributes, &arguments, &[c"PATH=/usr/bin"])?;
    waitpid(child, None)
}

/// The changes of a reload. If it has failed, prints the mistakes.
fn outcome(table: &Reload) -> Result<Vec<Change>, Error> {
    match &table.error {
        None => Ok(table.changes.clone()),
        Some(cause) if table.mistakes == 0 => {
            Err(Error::new(FAILURE, format!("unable to reload the unit table: {cause}; the running one stays")))
        }
        Some(lines) => {
            let lines: String = lines.lines().map(|line| format!("{}\n", printable(line))).collect();
            drop(io::stderr().write_all(lines.as_bytes()));
            let text =
                format!("unable to reload the unit table: {}; the running one stays", mistake_count(table.mistakes));
            Err(Error::new(CONFIGURATION, text))
        }
    }
}

/// Prints what a reload would change. `translated` is the new table, if it is in no file yet. Returns the exit code.
pub(crate) fn print_plan(target: &Target, translated: Option<String>) -> Result<u8, Error> {
    copy_tables_of_partition(target)?;
    let (_, parsed) = Document::latest(target)?;
    let running = running(target, &parsed.status)?;
    let root = target.root();
    warn_of_replaced(target, &parsed.status);
    let texts = match translated {
        Some(text) => Ok(vec![(String::new(), text)]),
        None => paths(&root, &parsed.status).and_then(|paths| table_files::read_node_files(&paths)),
    };
    let texts = texts
        .map_err(|cause| Error::new(CONFIGURATION, format!("unable to read {cause}; a reload would change nothing")))?;
    let table = parse_table(&texts).map_err(|found| check::report_mistakes(&found, "a reload would change nothing"))?;
    print_ok(&plan(&changes(&running, &table, &parsed.status)))
}

/// Warns of a bind-mounted file that was replaced on the host, as most editors and `sed -i` do: the mount still shows
/// the old file.
fn warn_of_replaced(target: &Target, status: &Status) {
    let root = target.root();
    for path in paths(&root, status).unwrap_or_default() {
        if fs::metadata(&path).is_ok_and(|metadata| metadata.nlink() == 0) {
            let name = path.trim_prefix(&root).display().to_string();
            let next = "start the container anew, and mount the directory of the file instead";
            warn!(
                "/{} is still the old file: it is mounted by itself, and was replaced outside; {next}",
                printable(&name)
            );
        }
    }
}

/// The differences between the tables, as PID 1 would apply them. A reload does not start a unit that is off, so such a
/// unit is reported as changed in place, not as restarted.
fn changes(running: &Table, new: &Table, status: &Status) -> Vec<Change> {
    let off = |name: &str| status.units.iter().any(|unit| unit.name == name && unit.off());
    let mut all = difference(running, new);
    for found in &mut all {
        if found.fate == ReloadEffect::Restarted && off(&found.unit) {
            found.fate = ReloadEffect::Changed;
        }
    }
    all.iter().filter(|found| found.fate != ReloadEffect::Same).map(Change::new).collect()
}
