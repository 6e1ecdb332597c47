//! The unit `s6-boot`, which does the work of s6-overlay's `rc.init`: it runs the hook, and starts the services.

use std::env;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use log::{error, info, warn};

use super::container::{self, halt_with};
use super::copy::Copier;
use super::disk::{self, Disk, failure, refusal};
use super::protocol::{self, Message, Outcome};
use super::requests::Requests;
use super::served::{self, CONTROL};
use super::{live_directory, oneshot, scripts};
use crate::exit_code::{Error, FAILURE, OK};
use import::host::join;
use import::s6::paths::SCAN;
use import::s6::{Boot, CommandRole, Database, Kind, Record, SUPERVISOR, Script, Service, Settings, Stage, translate};
use import::table::READY_FD;
use sys::{Wait, descriptor};
use units::unit::Operation;

/// The exit code of `s6-rc` after its timeout.
const TIMED_OUT: u8 = 2;

pub(super) fn run() -> Result<u8, Error> {
    // The hook is not to inherit the descriptor for readiness.
    descriptor::adopt_inherited();
    let record = disk::read_record()?;
    let code = if record.compiled.is_empty() {
        boot().or_else(|error| {
            error!("{error}; stopping the container");
            halt_with(error.code)
        })?
    } else {
        repeat(&record)?
    };

    if code == OK && record.command == CommandRole::Absent {
        // The write fails only if PID 1 is stopping the unit.
        let _ = descriptor::write_once(READY_FD, b"\n");
    }
    Ok(code)
}

/// Returns the exit code. After an error, the container has to exit.
fn boot() -> Result<u8, Error> {
    // The document of an earlier PID 1 may still be there.
    let mut requests = Requests::default();
    requests.refresh()?;
    requests.send(SUPERVISOR, Operation::Start)?;

    let first = container::settings();
    first.notes.lines().for_each(|note| warn!("{note}"));
    if let Some(hook) = &first.hook {
        run_hook(hook, &first)?;
    }

    let settings = container::settings();
    let search_path = env::var("PATH").unwrap_or_default();
    let tree = translate(&Disk, &disk::read_record()?, &settings, &search_path).map_err(refusal)?;
    tree.notes.lines().for_each(|note| warn!("{note}"));

    let _lock = live_directory::create()?;
    create_services(&tree.database)?;
    disk::write_record(&tree.record)?;
    let outcomes = disk::hold_fifo(&protocol::outcomes_path())?;
    protocol::ask(&Message::Load)?;

    let database = &tree.database;
    let mut boot = Boot::new(database);
    let etc = settings.etc(&tree.record.root);
    let skipped = skip_idle_stages(database, &mut boot, &etc)?;
    start_services(database, &mut boot, &outcomes, settings.boot_timeout);

    // No service needs the rest, so it comes last.
    for index in skipped {
        control(&database.services[index].service, b'u');
    }
    live_directory::complete(database, boot.up(), &search_path);
    conclude(database, &boot, &settings)
}

/// `initctl start s6-boot` after a failed boot: starts the services that are not up.
fn repeat(record: &Record) -> Result<u8, Error> {
    let settings = container::settings();
    let search_path = env::var("PATH").unwrap_or_default();
    let tree = translate(&Disk, record, &settings, &search_path).map_err(refusal)?;
    if tree.record.compiled != record.compiled {
        let text =
            format!("unable to repeat the boot: the services in {} have changed; restart the container", record.root);
        return Err(Error::new(FAILURE, text));
    }

    let _lock = live_directory::create()?;
    let outcomes = disk::hold_fifo(&protocol::outcomes_path())?;
    let mut boot = Boot::new(&tree.database);
    start_services(&tree.database, &mut boot, &outcomes, settings.boot_timeout);
    live_directory::complete(&tree.database, boot.up(), &search_path);
    conclude(&tree.database, &boot, &settings)
}

fn run_hook(hook: &str, settings: &Settings) -> Result<(), Error> {
    let status =
        scripts::shell("exec $1").arg(hook).current_dir("/").status().map_err(failure("execute", "/bin/sh"))?;
    let code = scripts::shell_status(status);
    let text = format!("the hook {hook} has exited with {code}");
    match code {
        OK => info!("{text}"),
        _ if settings.exits_at_failure => return Err(Error::new(code, text)),
        _ => warn!("{text}"),
    }
    Ok(())
}

fn create_services(database: &Database) -> Result<(), Error> {
    let copier = Copier::new();
    let wanted = database.wanted();
    for (index, definition) in database.services.iter().enumerate() {
        let service = &definition.service;
        copier.compile(definition)?;
        if !wanted.contains(&index) {
            // `s6-rc` expects this file in a service that is down.
            disk::write(&join(&service.directory, "down"), "")?;
        }
        if !service.is_oneshot() {
            disk::link(&service.directory, &join(SCAN, &service.name))?;
        }
    }
    Ok(())
}

/// Counts the first stages as up if they have no scripts, which saves the services their wait. Returns their indexes.
fn skip_idle_stages(database: &Database, boot: &mut Boot<'_>, etc: &str) -> Result<Vec<usize>, Error> {
    let is_empty = |name: &&str| disk::entries(&join(etc, name)).is_ok_and(|scripts| scripts.is_empty());
    let skipped = boot.skip(&|service| match service.kind {
        Kind::Oneshot { up: Script::Stage(Stage::FixAttrs), down: Script::Empty } => is_empty(&"fix-attrs.d"),
        Kind::Oneshot { up: Script::Stage(Stage::ContInit), down: Script::Stage(Stage::ContFinish) } => {
            ["cont-init.d", "cont-finish.d"].iter().all(is_empty)
        }
        _ => false,
    });
    skipped.iter().try_for_each(|index| oneshot::skip_next_up(&database.services[*index].service))?;
    Ok(skipped)
}

/// Returns when nothing more can start, or after `timeout`.
fn start_services(database: &Database, boot: &mut Boot<'_>, outcomes: &File, timeout: Option<Duration>) {
    let service = |index: usize| &database.services[index].service;
    let began = Instant::now();

    loop {
        while let Some(index) = boot.next_due(began.elapsed()) {
            // A script or an earlier boot may have started it.
            if served::read_state(service(index)).is_ready() {
                boot.settle(index, true);
            } else if !control(service(index), b'u') {
                boot.settle(index, false);
            }
        }
        if boot.is_over() {
            return;
        }
        if timeout.is_some_and(|timeout| began.elapsed() >= timeout) {
            // As in s6-rc, a longrun goes on starting.
            boot.starting().map(service).filter(|one| one.is_oneshot()).for_each(abort);
            return;
        }

        let end = timeout.into_iter().chain(boot.next_timeout().map(|(end, _)| end)).min();
        let mut wait = Wait::default();
        wait.add(outcomes.as_raw_fd());
        let _ = wait.sleep(end.map(|end| end.saturating_sub(began.elapsed())));

        let bytes = disk::drain(outcomes);
        for (index, is_up) in serde_json::Deserializer::from_slice(&bytes).into_iter::<Outcome>().flatten() {
            if boot.settle(index, is_up) && is_up {
                info!("service {} successfully started", service(index).name);
            }
        }
        while let Some((_, index)) = boot.next_timeout().filter(|(end, _)| *end <= began.elapsed()) {
            warn!("unable to start {}: its timeout-up has passed", service(index).name);
            boot.settle(index, false);
            abort(service(index));
        }
    }
}

fn abort(service: &Service) {
    control(service, if service.is_oneshot() { b't' } else { b'd' });
}

/// Sends a command of `s6-svc`. Returns whether the supervisor has got it.
fn control(service: &Service, letter: u8) -> bool {
    let path = join(&service.directory, CONTROL);
    // This waits for a supervisor that restarts.
    let sent = File::options().write(true).open(&path).and_then(|mut fifo| fifo.write_all(&[letter]));
    sent.map_err(|cause| warn!("{}", failure("write", path)(cause))).is_ok()
}

/// Names the services that are not up, and returns the exit code.
fn conclude(database: &Database, boot: &Boot<'_>, settings: &Settings) -> Result<u8, Error> {
    let names = |indexes: &mut dyn Iterator<Item = usize>| {
        indexes.map(|index| database.services[index].service.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let groups = [
        ("failed", names(&mut boot.failed())),
        ("not up within S6_CMD_WAIT_FOR_SERVICES_MAXTIME", names(&mut boot.starting())),
        ("not started", names(&mut boot.waiting())),
    ];
    let parts = groups.iter().filter(|(_, names)| !names.is_empty()).map(|(what, names)| format!("{what}: {names}"));
    let parts = parts.collect::<Vec<_>>().join("; ");
    if parts.is_empty() {
        return Ok(OK);
    }

    let code = if boot.is_over() { FAILURE } else { TIMED_OUT };
    let text = format!("unable to start all services ({parts})");
    if settings.exits_at_failure {
        return Err(Error::new(code, text));
    }
    warn!("{text}");
    Ok(code)
}
