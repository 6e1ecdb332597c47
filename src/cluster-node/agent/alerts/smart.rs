//! Runs `smartctl` on each disk of this node, and stores the result for its findings.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use log::warn;

use cluster::alerts::smart::{CHECK_INTERVAL_SECS, OPTIONS, is_virtual};
use node::state::stored::{SMART, SMART_STATUS};
use node::{Paths, files, run};

const CHECK_INTERVAL: Duration = Duration::from_secs(CHECK_INTERVAL_SECS);
const SMARTCTL_TIMEOUT: Duration = Duration::from_secs(30);

/// The start time and the thread of the last check. A check runs in a thread of its own, because a failing disk can
/// block a process beyond any timeout.
#[derive(Default)]
pub(super) struct Monitor(Option<(Instant, JoinHandle<()>)>);

impl Monitor {
    pub(super) fn check_if_due(&mut self, paths: &Paths) {
        let is_due =
            self.0.as_ref().is_none_or(|(began, thread)| began.elapsed() >= CHECK_INTERVAL && thread.is_finished());
        if is_due {
            let paths = paths.clone();
            let spawned = thread::Builder::new().spawn(move || check(&paths));
            self.0 = spawned.ok().map(|thread| (Instant::now(), thread));
        }
    }
}

fn check(paths: &Paths) {
    let entries = files::entries(paths.resolve(Path::new("/sys/block")));
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let devices =
        names.filter(|name| name.starts_with("sd") || name.starts_with("nvme")).map(|name| format!("/dev/{name}"));

    let mut outputs = Vec::new();
    // A container sees the host's disks in /sys, and usually has no device for them.
    for device in devices.filter(|device| paths.resolve(Path::new(device)).exists()) {
        let mut command = Command::new("smartctl");
        match run::output(command.args(OPTIONS).arg(&device), "", Instant::now() + SMARTCTL_TIMEOUT) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Ok(Some(output)) => outputs.push((device, output.out)),
            Ok(None) | Err(_) => outputs.push((device, String::new())),
        }
    }

    let before = SMART_STATUS.intact(paths).or_else(|| SMART.intact(paths)).unwrap_or_default();
    let mut updated = before.after(outputs);
    updated.expect_verdicts(|device| is_real_disk(paths, device));

    for (file, value) in [(SMART_STATUS, updated.clone()), (SMART, updated.lasting())] {
        if let Err(error) = file.update(paths, |stored| *stored = value)
            && updated != before
        {
            warn!("unable to write {}: {error}; trying again at the next check", file.path(paths).display());
        }
    }
}

/// Whether `device` should support SMART. USB sticks, card readers and virtual disks do not.
fn is_real_disk(paths: &Paths, device: &str) -> bool {
    let directory = paths.resolve(Path::new(&device.replacen("/dev", "/sys/block", 1)));
    let read = |name| fs::read_to_string(directory.join(name)).unwrap_or_default();
    let is_removable = read("removable").trim() == "1";
    if is_removable {
        return false;
    }

    let vendor_and_model = read("device/vendor") + &read("device/model");
    !is_virtual(&vendor_and_model)
}
