//! The oneshots of s6-overlay itself, which run `fix-attrs.d`, `cont-init.d`, `services.d` and `cont-finish.d`.

use std::time::Duration;
use std::{fs, thread};

use log::{info, warn};

use super::container;
use super::copy::Copier;
use super::disk::{self, failure};
use super::protocol::{self, Message};
use super::{scripts, served, waiting};
use crate::exit_code::{Error, FAILURE, OK};
use base::Signal;
use import::host::join;
use import::s6::paths::{FIX_ATTRS, LEGACY_SERVICES, ONESHOT_RUNNER, SCAN};
use import::s6::{Record, Settings, Stage};

pub(super) fn run(stage: Stage) -> Result<u8, Error> {
    let settings = container::settings();
    let record = disk::read_record()?;
    let directory = |name| join(&settings.etc(&record.root), name);

    match stage {
        Stage::FixAttrs if disk::entries(&directory("fix-attrs.d"))?.is_empty() => Ok(OK),
        Stage::FixAttrs => run_script(FIX_ATTRS, None),
        Stage::ContInit => {
            let has_succeeded = run_scripts(&directory("cont-init.d"), None)?;
            Ok(verdict(has_succeeded, "a script of cont-init.d has failed", &settings))
        }
        Stage::ContFinish => run_scripts(&directory("cont-finish.d"), settings.cont_finish_timeout).map(|_| OK),
        Stage::ServicesUp => {
            let services = start_services(&directory("services.d"))?;
            let are_up = !settings.awaits_legacy_services || await_services(services, &settings)?;
            Ok(verdict(are_up, "a service of services.d has not come up", &settings))
        }
        Stage::ServicesDown => stop_services(&record, &settings).map(|()| OK),
    }
}

/// The exit code of a stage, by `S6_BEHAVIOUR_IF_STAGE2_FAILS`.
fn verdict(has_succeeded: bool, text: &str, settings: &Settings) -> u8 {
    // A script of this stage may have changed the variable.
    let settings = if has_succeeded { settings } else { &container::settings() };
    if !has_succeeded && settings.warns_of_failure {
        warn!("{text}");
    }
    if !has_succeeded && settings.exits_at_failure { FAILURE } else { OK }
}

/// Runs all scripts in `directory` by name, also after a failure. Returns whether all have succeeded.
fn run_scripts(directory: &str, limit: Option<Duration>) -> Result<bool, Error> {
    let mut have_succeeded = true;
    for name in disk::entries(directory)? {
        let script = join(directory, &name);
        info!("running {script}");
        let code = run_script(&script, limit)?;
        info!("{script} exited {code}");
        have_succeeded &= code == OK;
    }
    Ok(have_succeeded)
}

fn run_script(script: &str, limit: Option<Duration>) -> Result<u8, Error> {
    let child = scripts::shell("exec \"$1\"").arg(script).current_dir(ONESHOT_RUNNER).spawn();
    let status = child.and_then(|mut child| scripts::wait_within(&mut child, limit, Signal::KILL));
    status.map(scripts::shell_status).map_err(failure("execute", script))
}

/// Copies and starts the services in `source`. Returns their directories.
fn start_services(source: &str) -> Result<Vec<String>, Error> {
    disk::remove(LEGACY_SERVICES)?;
    disk::create_directory(LEGACY_SERVICES)?;

    let copier = Copier::new();
    let mut directories = Vec::new();
    for name in disk::entries(source)? {
        let definition = join(source, &name);
        if fs::metadata(&definition).is_ok_and(|found| found.is_dir()) {
            let directory = join(LEGACY_SERVICES, &name);
            copier.tree(&definition, &directory)?;
            disk::link(&directory, &join(SCAN, &name))?;
            directories.push(directory);
        }
    }

    protocol::ask(&Message::Scan { prunes: false })?;
    Ok(directories)
}

/// Returns whether all services are up, and ready if they notify that, within the time for it.
fn await_services(directories: Vec<String>, settings: &Settings) -> Result<bool, Error> {
    thread::sleep(settings.legacy_ready_time);
    let limit = settings.boot_timeout.unwrap_or_default().as_millis().to_string();
    let notifies = |directory: &String| fs::exists(join(directory, "notification-fd")).unwrap_or(false);
    let (notifying, others): (Vec<_>, Vec<_>) = directories.into_iter().partition(notifies);

    let mut are_up = true;
    for (option, directories) in [("-u", others), ("-U", notifying)] {
        if !directories.is_empty() {
            let status = scripts::command("s6-svwait").args([option, "-t", &limit, "--"]).args(directories).status();
            are_up &= status.map_err(failure("execute", "s6-svwait"))?.success();
        }
    }
    Ok(are_up)
}

/// Stops the services of `services.d`, and waits for them for `S6_SERVICES_GRACETIME`. A shutdown stops them anyway.
fn stop_services(record: &Record, settings: &Settings) -> Result<(), Error> {
    let mut running: Vec<_> = record.scanned.iter().collect();
    if !protocol::is_shutdown() {
        running.retain(|service| service.directory.starts_with(LEGACY_SERVICES));
        for name in disk::entries(LEGACY_SERVICES)? {
            disk::remove(&join(SCAN, &name))?;
        }
        protocol::ask(&Message::Scan { prunes: true })?;
    }

    waiting::poll(settings.legacy_stop_timeout, || {
        while running.pop_if(|service| served::read_state(service).is_down()).is_some() {}
        running.is_empty()
    });
    Ok(())
}
