//! Runs `smartctl` on each disk of this node, and stores the failing ones for its findings.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use log::warn;

use cluster::alerts::smart::{CHECK_INTERVAL_SECS, FailingDisks, OPTIONS};
use k3s::subprocess;
use node::state::alert_files::AlertFile;
use node::{Paths, files};

const CHECK_INTERVAL: Duration = Duration::from_secs(CHECK_INTERVAL_SECS);
const SMARTCTL_TIMEOUT: Duration = Duration::from_secs(30);

/// The last check. It has a thread of its own, because a failing disk can block a process beyond any timeout.
#[derive(Default)]
pub(super) struct Monitor(Option<(Instant, JoinHandle<()>)>);

impl Monitor {
    pub(super) fn check_if_due(&mut self, paths: &Paths) {
        if self.0.as_ref().is_none_or(|(began, thread)| began.elapsed() >= CHECK_INTERVAL && thread.is_finished()) {
            let paths = paths.clone();
            self.0 = thread::Builder::new().spawn(move || check(&paths)).ok().map(|thread| (Instant::now(), thread));
        }
    }
}

fn check(paths: &Paths) {
    let names =
        files::entries(paths.resolve(Path::new("/sys/block"))).filter_map(|it| it.file_name().into_string().ok());
    let devices =
        names.filter(|name| name.starts_with("sd") || name.starts_with("nvme")).map(|name| format!("/dev/{name}"));
    let mut outputs = Vec::new();
    // A container sees the host's disks in /sys, and usually has no device for them.
    for device in devices.filter(|device| paths.resolve(Path::new(device)).exists()) {
        let mut command = Command::new("smartctl");
        match subprocess::output(command.args(OPTIONS).arg(&device), "", Instant::now() + SMARTCTL_TIMEOUT) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            output => outputs.push((device, output.ok().flatten().map(|output| output.out).unwrap_or_default())),
        }
    }
    let before = FailingDisks::read(paths).unwrap_or_default();
    let after = before.after(outputs);
    if after != before
        && let Err(error) = after.write(paths)
    {
        warn!("unable to write {}: {error}; alerts miss the state of the disks", FailingDisks::PATH);
    }
}
