//! The owner's data on a machine: the kept directories (those of the root that survive a reboot), the disks of
//! node.yaml, and the volumes of pods. [`appliance::data`] decides.

mod disks;
mod iscsi;
mod mount_points;
pub(crate) mod pod_files;
pub(crate) mod probe;
pub(crate) mod takeover;

use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use log::warn;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use base::logging::reason;
use config::NodeYaml;
use config::disks::WantedDisks;
use findings::{Finding, Kind};
pub use iscsi::iscsid;
use node::machine::appliance_status::{self, publish};
use node::state::config_file;
use node::{Failure, Paths, files, notify};
use upkeep::disk_takeover::Stage;

/// How long k3s waits for a missing disk. A disk on USB may need 10 s to spin up.
const MISSING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long k3s waits for a check, a format, or a disk that hangs.
const BUSY_TIMEOUT: Duration = Duration::from_secs(300);
/// How often the mounts and the pods are examined without an event.
const POLL_INTERVAL: Duration = Duration::from_secs(20);
/// The time that the kernel gets to read the partition table of a new disk.
const PARTITION_SCAN_TIME: Duration = Duration::from_millis(500);

/// Before any unit starts: mounts the kept directories and links the stored k3s if `/var` is on the disk, and guards
/// the mount points of disks (see [`mount_points`]).
pub fn prepare(paths: &Paths, is_on_disk: bool, is_trial: bool) -> Vec<Finding> {
    let problems = if is_on_disk { mount_points::bind_kept_directories() } else { Vec::new() };
    let file = config_file::read_or_warn(paths).unwrap_or_default();
    if is_on_disk {
        k3s::k3s_binary::select_at_boot(paths, &file);
    }
    if let Err(error) = takeover::record_boot(paths, &file.config.disks) {
        warn!("unable to record the disks in /var: {}; check that file system", reason(&error));
    }

    for (point, disk) in &file.config.disks {
        // A trial boot leaves the mount point of a new disk without a guard, which postpones the copy of its files. A
        // long copy would fail the trial of a good image. A failure of the guard is ignored here, because the unit
        // `data-disks` reports it.
        let postpones_copy =
            is_trial && takeover::stage(paths, point, disk) == Stage::New && mount_points::has_files(point);
        if !postpones_copy {
            drop(mount_points::guard(point));
        }
    }
    problems
}

/// The unit `data-disks`, which also watches the volumes of pods. A change of `disks:` restarts it. It leaves the
/// disks mounted, and PID 1 unmounts them last.
pub fn serve(paths: &Paths) -> Result<(), Failure> {
    let failed = |error| Failure::internal(format!("unable to manage the disks: {}; trying again", reason(&error)));
    let status = appliance_status::read(paths).unwrap_or_default();
    let wanted = wanted(paths).map_err(failed)?;
    if wanted.is_empty() && !status.runs_k3s && mount_points::guarded().is_empty() {
        publish(paths, &Kind::DataDisks, Vec::new());
        notify::ready("node.yaml names no disk");
        return Ok(());
    }
    let Err(error) = watch(paths, disks::Mounter::new(paths, wanted, &status), status.runs_k3s);
    Err(failed(error))
}

fn wanted(paths: &Paths) -> io::Result<WantedDisks> {
    Ok(NodeYaml::parse(&files::read_bytes(&paths.node_yaml())?.unwrap_or_default()).config.disks)
}

fn watch(paths: &Paths, mut mounter: disks::Mounter, runs_k3s: bool) -> io::Result<Infallible> {
    let events = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    events.add_watch("/dev", AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE)?;
    let began = Instant::now();
    let mut is_ready = false;
    let mut pods = pod_files::Volumes::default();
    // The unit becomes ready after the timeout even if the loop below hangs in a disk.
    std::thread::Builder::new().spawn(|| {
        std::thread::sleep(BUSY_TIMEOUT);
        notify::ready("");
    })?;

    loop {
        while events.read_events().is_ok() {}
        iscsi::update_links();
        let time_left = MISSING_TIMEOUT.saturating_sub(began.elapsed());
        let outcome = mounter.converge(!time_left.is_zero());
        publish(paths, &Kind::DataDisks, outcome.problems);

        if !is_ready && (!outcome.is_missing || time_left.is_zero()) {
            is_ready = true;
            notify::ready("");
        }
        if runs_k3s {
            publish(paths, &Kind::PodFiles, pods.problems());
        }

        let timeout = if outcome.is_missing && !time_left.is_zero() { time_left } else { POLL_INTERVAL };
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(events.as_fd(), PollFlags::POLLIN)], timeout) {
            Ok(0) | Err(Errno::EINTR) => {}
            Ok(_) => std::thread::sleep(PARTITION_SCAN_TIME),
            Err(errno) => return Err(errno.into()),
        }
    }
}
