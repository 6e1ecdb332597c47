//! Performs the last step of a shutdown: returns the exit status in a container, and powers off, reboots or halts a
//! machine.

use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::common::platform::{self, Platform};
use base::mounts::{self, unescape};
use sys::file::kernel_files;
use sys::machine::power::{self, RebootMode};
use sys::process;
use units::unit::{Goal, Verdict};

/// If the sync makes no progress for this long, the shutdown continues without it. An unmount gets a quarter of this
/// time. That limit is halved after each unmount that hangs; the root file system gets a full quarter again.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Completes the shutdown as `verdict` requests. Returns the exit status in a container, or if the kernel refuses
/// reboot(2).
pub fn halt(verdict: Verdict) -> u8 {
    let how = match verdict.goal {
        Goal::Exit => return verdict.status,
        Goal::PowerOff => RebootMode::RB_POWER_OFF,
        Goal::Reboot => RebootMode::RB_AUTOBOOT,
        Goal::Halt => RebootMode::RB_HALT_SYSTEM,
    };

    let mut log_progress = |left: u64| log::info!("writing to disk: {} MiB are left", left / 1024);
    if !power::sync_with_timeout(SYNC_TIMEOUT, &mut log_progress) {
        log::warn!(
            "unable to write everything to disk: nothing was written for {} s; going on",
            SYNC_TIMEOUT.as_secs()
        );
    }

    // `--mode appliance` can also be set in a container, where the disks belong to another machine.
    if platform::detect() == Platform::Appliance {
        unmount_disks();
    }

    if process::own_pid() != 1 {
        log::error!("unable to shut down the machine: this process is not its PID 1; exiting");
        return verdict.status;
    }
    let errno = power::reboot_with(how);
    log::error!("unable to shut down the machine: {}; exiting", errno.desc());
    verdict.status
}

/// Unmounts every file system on a disk, the last one first. Makes it read-only if it cannot be unmounted.
fn unmount_disks() {
    let Some(table) = kernel_files::read_text("/proc/self/mountinfo") else { return };
    let mut timeout = SYNC_TIMEOUT / 4;
    for mount_point in disk_mount_points(&table) {
        if mount_point == "/" {
            timeout = SYNC_TIMEOUT / 4;
        }
        let work: &dyn Fn() = &|| unmount_or_remount_read_only(&mount_point);
        match power::run_with_timeout(timeout, work) {
            Ok(true) => {}
            Ok(false) => {
                timeout /= 2;
                log::warn!("unable to unmount {mount_point} in time; going on");
            }
            Err(_) => work(),
        }
    }
}

/// Unmounts the file system at `mount_point`. Makes it read-only if that fails, or if it is the root.
fn unmount_or_remount_read_only(mount_point: &str) {
    if mount_point != "/" && umount2(mount_point, MntFlags::UMOUNT_NOFOLLOW).is_ok() {
        return;
    }
    let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    if let Err(errno) = mount(None::<&str>, mount_point, None::<&str>, read_only, None::<&str>) {
        log::warn!("unable to make {mount_point} read-only: {}; going on", errno.desc());
    }
}

/// The mount points in `mountinfo` whose source is a device, the last one first.
fn disk_mount_points(mountinfo: &str) -> impl Iterator<Item = String> {
    let disks = mounts::lines(mountinfo).filter(|line| line.source().is_some_and(|source| source.starts_with("/dev/")));
    disks.rev().map(|line| unescape(line.point))
}

#[cfg(test)]
mod tests {
    use super::disk_mount_points;

    #[test]
    fn mount_points_of_disks_are_listed_last_first() {
        let text = "1 0 8:2 / / rw - ext4 /dev/sda2 rw\n2 1 0:3 / /run rw - tmpfs tmpfs rw\nnonsense\n\
                    3 1 8:1 / /mnt/my\\040disk rw shared:1 - ext4 /dev/sda1 rw\n";
        assert_eq!(disk_mount_points(text).collect::<Vec<_>>(), ["/mnt/my disk", "/"]);
    }
}
