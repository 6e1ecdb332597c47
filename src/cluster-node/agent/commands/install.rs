//! `node-agent install`: moves this node to another disk of the machine. `applianced` does that.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use node::machine::appliance_status;
use node::{Failure, Paths};

/// Only the disk image has this program.
const PROGRAM: &str = "/usr/bin/applianced";

/// Executes `applianced install`. Without a disk it lists the disks.
pub fn install(paths: &Paths, disk: &[OsString], erase: bool) -> Result<(), Failure> {
    if appliance_status::read(paths).is_none() {
        let text = "unable to install: this machine did not boot from a disk with clusteros.img; build one with \
                    images/appliance/build";
        return Err(Failure::failed(text));
    }
    let error = Command::new(PROGRAM).arg("install").args(disk).args(erase.then_some("--erase")).exec();
    Err(Failure::internal(format!("unable to execute {PROGRAM}: {error}; nothing was changed")))
}
