//! `node-agent install`: moves this node to another disk of the machine, by executing the appliance's install script.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::Failure;

/// The install script. Only the disk image has it.
const SCRIPT: &str = "/usr/libexec/cluster-os/install";

/// Executes the script. Without a disk it lists the disks.
pub fn install(disk: &[OsString], erase: bool) -> Result<(), Failure> {
    let error = Command::new(SCRIPT).args(disk).args(erase.then_some("--erase")).exec();
    Err(match error.kind() {
        ErrorKind::NotFound => Failure {
            code: 1,
            text: "unable to install: this machine did not boot from a disk with clusteros.img; build one with \
                   images/appliance/build"
                .to_owned(),
        },
        _ => Failure::internal(format!("unable to execute {SCRIPT}: {error}; nothing was changed")),
    })
}
