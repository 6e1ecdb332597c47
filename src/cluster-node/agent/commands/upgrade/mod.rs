//! `node-agent upgrade`: upgrades this machine, or with `--all` every machine of the cluster.

pub(crate) mod channel;
mod channel_files;
pub(crate) mod rollout;
mod signing;

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::Duration;

use log::info;

use crate::upgrade::install::{applianced, fetch, install_image, program};
use crate::upgrade::progress::Meter;
use crate::upgrade::source::Source;
use base::logging::reason;
use node::http::Route;
use node::machine::appliance_status;
use node::machine::image::{NOT_AN_APPLIANCE, RunningImage};
use node::{Failure, Host, Paths, print_text};

/// Installs the image in `operand`, a file or a URL. The next boot is its trial boot.
pub fn upgrade(paths: &Paths, operand: &OsStr) -> Result<(), Failure> {
    let source =
        Source::from_command_line(&[operand.to_owned()]).pop().unwrap_or_else(|| Source::new(operand.to_owned()));
    let mut meter = Meter::new();
    let file = fetch(paths, source, Route::Environment, &mut |transfer| meter.show(transfer))?;
    let file = signing::by_agent(paths, file)?;
    install_image(paths, &file, false, &mut |transfer| meter.show(transfer))?;
    drop(meter);

    let new = file.claim()?.version;
    let old = RunningImage::read(paths).map(|image| image.version.to_string());
    print_text(&format!(
        "{new} is installed: 'initctl reboot' boots it. If its trial boot fails, the machine rolls back to {}.\n",
        old.unwrap_or_default()
    ))
}

/// `node-agent upgrade --confirm`: executes the program of the unit `upgrade`.
pub fn confirm(paths: &Paths, timeout: Duration) -> Result<(), Failure> {
    if appliance_status::read(paths).is_none() {
        info!("this node is not a disk appliance: there is nothing to confirm");
        return Ok(());
    }
    execute(paths, &["trial-boot", &timeout.as_secs().to_string()])
}

/// `node-agent rollback`, which `applianced` performs.
pub fn rollback(host: &Host) -> Result<(), Failure> {
    // With `--root`, the user does not mean the machine that would reboot.
    if !host.is_machine() || host.paths.resolve(Path::new("/")) != Path::new("/") {
        return Err(Failure::failed(format!("unable to roll back: {NOT_AN_APPLIANCE}")));
    }
    execute(&host.paths, &["upgrade", "rollback"])
}

/// Executes `applianced`. Returns only if that fails.
fn execute(paths: &Paths, words: &[&str]) -> Result<(), Failure> {
    let error = applianced(paths, words).exec();
    Err(Failure::internal(format!(
        "unable to execute {}: {}; nothing was changed",
        program(paths).display(),
        reason(&error)
    )))
}
