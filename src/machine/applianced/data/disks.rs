//! Formats, checks, mounts and unmounts the disks of node.yaml, as [`appliance::data::disks`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;

use log::info;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount, umount2};

use super::probe::{self, Listed};
use super::{mount_points, takeover};
use crate::drivers::entries;
use crate::storage;
use appliance::data::disks::{self, Drive, Facts, Obstacle, Step, Volume};
use base::logging::reason;
use base::text::printable;
use config::disks::{WantedDisk, WantedDisks};
use findings::{Finding, Kind, Severity, key_of};
use node::Paths;
use node::files::{self, Location};
use node::machine::appliance_status::publish;
use upkeep::disk_takeover::Stage;
use upkeep::machine_status::ApplianceStatus;

/// The serial numbers of the disks whose format has begun, and that were not mounted since, one on each line.
const FORMATTING: &str = "/var/lib/cluster-os/formatting";
/// The steps of one entry: at most an unmount, a format, a mount, and a last step that finds nothing left to do.
const MAX_STEPS: usize = 4;
const RETRY: &str = "run 'initctl restart data-disks'";

/// The state of all entries after a pass.
#[derive(Default)]
pub struct Outcome {
    /// What the owner should know.
    pub problems: Vec<Finding>,
    /// Whether a disk has not appeared.
    pub is_missing: bool,
}

/// Makes the mounts follow `disks:`.
pub struct Mounter {
    paths: Paths,
    wanted: WantedDisks,
    /// Whether `/var` is on the data partition, and not in memory.
    is_on_disk: bool,
    /// The disks as they were listed when `drives` was read.
    listed: Option<Vec<Listed>>,
    drives: Vec<Drive>,
    /// Why a format or a mount has failed, by mount point. It is tried again when the disks change.
    failures: BTreeMap<String, base::Error>,
    /// The mount points whose disks were found to be new. They are kept here because a full `/var` cannot record them.
    new_disks: BTreeSet<String>,
}

impl Mounter {
    /// A mounter that has not looked at any disk.
    pub fn new(paths: &Paths, wanted: WantedDisks, status: &ApplianceStatus) -> Mounter {
        let is_on_disk = status.in_memory.is_none();
        Mounter {
            paths: paths.clone(),
            wanted,
            is_on_disk,
            listed: None,
            drives: Vec::new(),
            failures: BTreeMap::new(),
            new_disks: BTreeSet::new(),
        }
    }

    /// Brings each entry as close to node.yaml as is possible now. While `is_early`, a missing disk is only a warning.
    pub fn converge(&mut self, is_early: bool) -> Outcome {
        let mut outcome = Outcome::default();
        for point in mount_points::guarded().iter().rev().filter(|point| !self.wanted.contains_key(*point)) {
            if let Err(errno) = release(point) {
                let key = format!("unable-to-unmount-{point}");
                let text = format!("unable to unmount {point}: {}", errno.desc());
                let remedy = "stop what uses it, or reboot";
                outcome.problems.push(Finding::warning(Kind::DataDisks, key, text, remedy));
            }
        }

        if self.wanted.is_empty() {
            return outcome;
        }

        let listed = Some(probe::list());
        if listed != self.listed {
            self.listed = listed;
            self.failures.clear();
            self.read_drives();
        }

        for (point, wanted) in self.wanted.clone() {
            if takeover::awaits_boot(&self.paths, &point, &wanted) {
                self.record(&point, &wanted, Stage::New);
                outcome.problems.push(self.unused_disk(&point, &wanted));
                continue;
            }

            let mut is_missing = false;
            let result = self.converge_entry(&point, &wanted, &mut is_missing);
            let name = printable(&disks::name(&wanted));
            outcome.problems.extend(match result {
                Err(_) if is_missing && is_early => Some(awaited_disk(&point, &name)),
                // If a new disk has failed, the files in its mount point are made visible again.
                Err(_) if self.lift_guard(&point, &wanted) => Some(self.unused_disk(&point, &wanted)),
                Err(cause) => Some(failed_disk(&point, &name, &cause)),
                Ok(()) => {
                    self.record(&point, &wanted, Stage::Established);
                    hidden_files(&point)
                }
            });
            outcome.is_missing |= is_missing;
        }
        outcome
    }

    /// Stores the stage of a disk. A failed write is ignored, so that a full `/var` does not keep the disk from being
    /// used. The next pass writes again.
    fn record(&self, point: &str, wanted: &WantedDisk, stage: Stage) {
        if takeover::stage(&self.paths, point, wanted) != stage {
            drop(takeover::record(&self.paths, point, wanted, stage));
        }
    }

    /// Whether the disk is known never to have been in use here. The files that the data partition has in its mount
    /// point are then the current ones, and not leftovers from before the disk.
    fn is_new(&self, point: &str, wanted: &WantedDisk) -> bool {
        match takeover::stage(&self.paths, point, wanted) {
            Stage::Unknown => self.new_disks.contains(point),
            stage => stage == Stage::New,
        }
    }

    /// Unmounts the guard (see [`mount_points`]) if the disk is new, and the guard hides files. Those files are still
    /// the current ones. Returns whether the guard was unmounted.
    fn lift_guard(&self, point: &str, wanted: &WantedDisk) -> bool {
        let is_on_top = mount_points::is_guarded(point) && mount_points::disk_at(point).is_none();
        let hides_files = is_on_top && mount_points::hiding_marker(point).exists();
        hides_files && self.is_new(point, wanted) && umount2(point, MntFlags::MNT_DETACH).is_ok()
    }

    /// The warning about a new disk whose mount point has files in use.
    fn unused_disk(&self, point: &str, wanted: &WantedDisk) -> Finding {
        let facts = Facts { drives: &self.drives, mounted: None, is_formatting: is_formatting(wanted) };
        let remedy = match (self.failures.get(point), disks::next(wanted, facts)) {
            (Some(failure), _) => format!("{failure}; then reboot"),
            (None, Step::Report(obstacle)) => format!("{obstacle}; then reboot"),
            _ => "reboot to move them to the disk".to_owned(),
        };
        let name = printable(&disks::name(wanted));
        let text = format!("the disk of {point} ({name}) is unused, and the files there stay on the system disk");
        let key = key_of(format!("the-disk-of {point} ({name}) is-unused-and-the-files-there-stay-on-the-system-disk"));
        Finding::warning(Kind::DataDisks, key, text, remedy)
    }

    fn read_drives(&mut self) {
        let may_format =
            |serial: &str| self.wanted.values().any(|disk| disk.format && disk.serial.as_deref() == Some(serial));
        self.drives = self.listed.iter().flatten().map(|listed| probe::drive(listed, may_format)).collect();
    }

    /// Performs the steps of one entry. The error has a cause and a remedy. Sets `is_missing` if the disk has not
    /// appeared, or if the disks have changed just before a format.
    fn converge_entry(&mut self, point: &str, wanted: &WantedDisk, is_missing: &mut bool) -> base::Result<()> {
        mount_points::guard(point).map_err(|error| format!("{}; choose another mount point", reason(&error)))?;
        let mut has_formatted = false;
        for _ in 0..MAX_STEPS {
            if let Some(failure) = self.failures.get(point) {
                return Err(failure.clone());
            }

            let mounted = mount_points::disk_at(point);
            // The owner may have mounted the partition `config` there, to correct the entry.
            if mounted.as_ref().is_some_and(|mount| !matches!(mount.fstype.as_str(), "ext4" | "xfs")) {
                base::bail!("that is another mount; unmount it");
            }

            let number = mounted.as_ref().map(|mount| storage::mapping::disk_number(&mount.device));
            let facts =
                Facts { drives: &self.drives, mounted: number.as_deref(), is_formatting: is_formatting(wanted) };
            let unmount = |flags| umount2(point, flags).map_err(|errno| format!("{}; stop what uses it", errno.desc()));
            let performed = match disks::next(wanted, facts) {
                Step::Keep if mounted.as_ref().is_some_and(|mount| mount.read_only()) => {
                    base::bail!("it has become read-only; see 'initctl logs kernel-events', and reboot");
                }
                Step::Keep => return Ok(()),
                Step::Report(obstacle @ Obstacle::Missing(_)) => {
                    *is_missing = true;
                    return Err(obstacle.to_string().into());
                }
                Step::Report(obstacle) => base::bail!("{obstacle}; then {RETRY}"),
                Step::Unmount => Ok(unmount(MntFlags::empty())?),
                Step::Detach => Ok(unmount(MntFlags::MNT_DETACH)?),
                Step::Mount(volume) => self.mount(point, wanted, &volume.clone()),
                Step::Format(disk) if has_formatted => {
                    Err(format!("{} does not keep what is written; replace it", disk.path).into())
                }
                Step::Format(_) if !self.is_on_disk => Err("a machine that runs from memory formats no disk".into()),
                // Checking an earlier entry may have taken minutes, and another disk may have this device name by now.
                // Such a change has caused an event in /dev, so another pass follows.
                Step::Format(_) if self.listed != Some(probe::list()) => {
                    *is_missing = true;
                    base::bail!("the disks have changed; {RETRY}");
                }
                Step::Format(disk) => {
                    let formatted = format(wanted, disk);
                    has_formatted = true;
                    self.read_drives();
                    formatted
                }
            };
            if let Err(failure) = performed {
                self.failures.insert(point.to_owned(), failure);
            }
        }

        match self.failures.get(point) {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    fn mount(&mut self, point: &str, wanted: &WantedDisk, volume: &Volume) -> base::Result<()> {
        let device = &volume.path;
        let kind = volume.signature.as_deref().unwrap_or_default();
        let drive = self.drives.iter().find(|drive| drive.volumes().any(|other| other == volume));
        if let Some(serial) = drive.and_then(|drive| drive.serial.as_ref()) {
            record_format(serial, false)?;
        }

        // A volume in use is not checked. A unit of the owner may have mounted it elsewhere, or a pod may still use it.
        if kind != "xfs" && !storage::block::is_in_use(Path::new(device)) {
            storage::tools::check(Path::new(device))
                .map_err(|error| format!("{device}: {}; run 'e2fsck {device}', then {RETRY}", reason(&error)))?;
        }

        let (driver, options) = if kind == "xfs" { (kind, "") } else { ("ext4", "errors=remount-ro") };
        let flags = MsFlags::MS_NOATIME | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let mount_on =
            |device: &Path, directory: &str| mount(Some(device), directory, Some(driver), flags, Some(options));

        let stage = takeover::stage(&self.paths, point, wanted);
        if stage == Stage::Copied || (stage.may_be_new() && mount_points::hiding_marker(point).exists()) {
            let key = key_of(format!("moving-the-files-in {point} to {device}"));
            let message = format!("moving the files in {point} to {device}");
            let note = Finding::from_message(Severity::Note, Kind::DataDisks, key, message);
            publish(&self.paths, &Kind::DataDisks, vec![note]);

            let mut is_new = self.is_new(point, wanted);
            let moved =
                takeover::move_files(&self.paths, point, wanted, &mut is_new, |at| Ok(mount_on(device.as_ref(), at)?));
            if is_new {
                self.new_disks.insert(point.to_owned());
            }
            moved.map_err(|error| {
                let cause = printable(&reason(&error));
                format!("moving the files to {device} has failed: {cause}; correct that, or name another disk")
            })?;
        }

        match storage::mapping::mount_disk(device.as_ref(), |device| mount_on(device, point)) {
            Ok(()) => info!("mounted {device} on {point}"),
            Err(Errno::ENODEV) => base::bail!("this image has no driver for {kind}; build it with --k3s"),
            Err(errno) => {
                base::bail!("{device}: {}; see 'initctl logs kernel-events', then {RETRY}", errno.desc());
            }
        }
        Ok(())
    }
}

/// Unmounts the disk and the guard of a mount point that node.yaml no longer has.
fn release(point: &str) -> Result<(), Errno> {
    while mount_points::is_guarded(point) {
        umount(point)?;
    }
    info!("unmounted {point}");
    Ok(())
}

fn awaited_disk(point: &str, name: &str) -> Finding {
    let key = key_of(format!("waiting-for-the-disk-of {point} ({name})"));
    Finding::from_message(Severity::Warning, Kind::DataDisks, key, format!("waiting for the disk of {point} ({name})"))
}

fn failed_disk(point: &str, name: &str, cause: &base::Error) -> Finding {
    let (key, what) = match mount_points::disk_at(point) {
        Some(disk) => (
            key_of(format!("the-disk-of {point} ({name}) mounted-from {}", disk.source)),
            format!("the disk of {point} ({name}), mounted from {}", disk.source),
        ),
        None => (key_of(format!("unable-to-mount {point} ({name})")), format!("unable to mount {point} ({name})")),
    };
    Finding::from_message(Severity::Error, Kind::DataDisks, key, format!("{what}: {cause}"))
}

/// The warning about files on the data partition that a mounted disk hides. They were not moved, because the disk may
/// have been in use before.
fn hidden_files(point: &str) -> Option<Finding> {
    // Outside /var, the hidden files can still be reached in /var/kept. Files below a mount in /var have no such second
    // path.
    if point.starts_with("/var/") {
        if !mount_points::hiding_marker(point).exists() {
            return None;
        }
        let key = format!("the-disk-of-{point}-hides-the-files-that-were-there");
        let text = format!("the disk of {point} hides the files that were there");
        let remedy = "give it another mount point with 'node-agent config edit', move them to it, and change it back";
        return Some(Finding::warning(Kind::DataDisks, key, text, remedy));
    }

    let kept = mount_points::kept(point);
    let _first_hidden_file = entries(&kept).next()?;
    let key = format!("the-disk-of-{point}-hides-the-files-in-{}", kept.display());
    let text = format!("the disk of {point} hides the files in {}", kept.display());
    Some(Finding::warning(Kind::DataDisks, key, text, "move or delete them"))
}

fn format(wanted: &WantedDisk, disk: &Volume) -> base::Result<()> {
    let device = Path::new(&disk.path);
    if storage::block::is_in_use(device) {
        base::bail!("{} is in use; release it, then {RETRY}", disk.path);
    }
    record_format(wanted.serial.as_deref().unwrap_or_default(), true)?;
    info!("formatting {}, which is empty", disk.path);
    // Without -F, mke2fs itself refuses a disk that has come into use since.
    let arguments = ["-q", "-t", "ext4", "-b", "4096", "-m", "0", "-L", wanted.label.as_deref().unwrap_or_default()];
    let made = storage::tools::tool("mke2fs", &arguments, device).and_then(storage::tools::succeed);
    made.and_then(|()| File::open(device)?.sync_all()).map_err(|error| {
        format!("formatting {} has failed: {}; check the disk, then {RETRY}", disk.path, reason(&error)).into()
    })
}

fn is_formatting(wanted: &WantedDisk) -> bool {
    wanted.serial.as_ref().is_some_and(|serial| formatting().unwrap_or_default().contains(serial))
}

fn formatting() -> io::Result<BTreeSet<String>> {
    Ok(files::read(Path::new(FORMATTING))?.unwrap_or_default().lines().map(str::to_owned).collect())
}

/// Stores durably whether a disk is being formatted.
fn record_format(serial: &str, is_formatting: bool) -> base::Result<()> {
    update_formatting(serial, is_formatting)
        .map_err(|error| format!("{FORMATTING}: {}; make room in /var, then {RETRY}", reason(&error)).into())
}

/// Adds the serial number to [`FORMATTING`], or removes it.
fn update_formatting(serial: &str, is_formatting: bool) -> io::Result<()> {
    let mut serials = formatting()?;
    let has_changed = if is_formatting { serials.insert(serial.to_owned()) } else { serials.remove(serial) };
    let text: String = serials.iter().map(|serial| format!("{serial}\n")).collect();
    if has_changed { files::replace(Path::new(FORMATTING), &text, false, Location::State) } else { Ok(()) }
}
