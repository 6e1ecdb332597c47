//! Raises the limit of open files of PID 1 for many units. Processes of units get the limit that PID 1 was
//! started with.

use super::platform::Platform;
use sys::program::own_limits;
use sys::{Errno, descriptor};
use units::unit::Unit;

/// The maximum number of descriptors that PID 1 holds for a unit: both ends of its log pipe, its notify socket, the
/// socket for its readiness, and two each for its main process and for another command.
const FDS_PER_UNIT: u64 = 8;
/// The maximum number of descriptors that PID 1 holds for itself.
const OWN_FDS: u64 = 64;

/// From this many units on, PID 1 keeps their descriptors under high numbers. A new process then does not inherit these
/// descriptors, which is faster than copying and closing them.
const MIN_UNITS_FOR_HIGH_FDS: usize = 128;

/// Raises the limit of open files for this number of units. On a machine, also gives all processes the limits that
/// services have under systemd. If the limit cannot be raised, a later call fails with EMFILE.
pub fn raise(units: usize, platform: Platform) {
    if platform == Platform::Appliance {
        own_limits::raise_to_service_limits();
    }
    let raised = own_limits::raise_open_files(wanted(units));
    if units >= MIN_UNITS_FOR_HIGH_FDS && raised.is_ok() {
        descriptor::separate_long_lived();
    }
}

/// The limit of open files that this number of units needs.
fn wanted(units: usize) -> u64 {
    let low_range =
        if units >= MIN_UNITS_FOR_HIGH_FDS { descriptor::FIRST_LONG_LIVED_FD.unsigned_abs().into() } else { 0 };
    OWN_FDS + FDS_PER_UNIT * units as u64 + low_range
}

/// The cause of a failed call that opens a file. If the limit of open files is too low, the text says how to raise it.
pub fn cause(errno: Errno, units: usize) -> String {
    let allowed = own_limits::allowed();
    let wanted = wanted(units);
    if errno != Errno::EMFILE || allowed >= wanted {
        return errno.desc().to_owned();
    }
    format!(
        "{units} units take up to {wanted} open files, and {allowed} are allowed (docker run --ulimit nofile={wanted}:{wanted})"
    )
}

/// The limit of open files to set for a process of `unit`: the one that PID 1 was started with. `None` if the process
/// keeps the present limit of PID 1. `logd`, the unit with `last`, keeps it, because it needs as many descriptors as
/// PID 1.
pub fn limit(unit: &Unit) -> Option<(u64, u64)> {
    if unit.last { None } else { own_limits::inherited() }
}
