//! Restores one volume. Its files are fetched beside the present ones, and one rename exchanges the two, so a power cut
//! leaves either whole.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use super::lock::Lock;
use super::placement::STAGE;
use super::restic::Restic;
use super::sources;
use appliance::backup::copy::{Kind, Snapshot};
use appliance::backup::{date, volume};
use base::logging::reason;
use base::mounts;
use config::Config;
use node::state::backup::{self, Settings};
use node::state::succession;
use node::{Paths, clock, files};

/// The directory beside the volumes for the files that were replaced.
const ASIDE: &str = ".set-aside";

/// Restores `claim` as it was at `until`, and returns the report for the owner.
pub(crate) fn volume(
    paths: &Paths,
    config: &Config,
    settings: &Settings,
    claim: &str,
    until: u64,
) -> Result<String, String> {
    let lock = Lock::take(paths)?;
    sources::require_data_partition(paths)?;
    if succession::holds_k3s(paths) {
        return Err("this whole node is being restored; see 'node-agent backup status'".to_owned());
    }
    let restic = Restic::new(paths, settings, Some(&lock))?;
    if !restic.exists()? {
        return Err(format!(
            "there is no repository {}; run this on the node that had the volume",
            settings.shown_repository()
        ));
    }

    let all = restic.snapshots()?;
    let snapshot = volume::choose(&all, claim, until).ok_or_else(|| {
        let when = if volume::choose(&all, claim, u64::MAX).is_some() { " until that time" } else { "" };
        format!("this node has no backup with files of that claim{when}; 'node-agent backup list' shows the backups")
    })?;
    let saved_name = Path::new(&snapshot.path).file_name().unwrap_or_default();
    let present = present_directory(paths, config, claim)?;
    let directory = paths.resolve(Path::new(backup::volume_directory(config)));
    let target = present.clone().unwrap_or_else(|| directory.join(saved_name));
    sources::require_disk(paths, config, &target)?;
    require_unused(&target)?;

    let stage = target.with_file_name(STAGE);
    create_private(&stage).map_err(|error| format!("{}: {}", stage.display(), reason(&error)))?;
    let fetched = restic.restore(snapshot, &stage, &mut lock.step(format!("restoring {claim}"), snapshot.bytes));
    fetched.map_err(|cause| {
        format!("{cause}; the volume is unchanged, and the same command goes on in {}", stage.display())
    })?;

    require_unused(&target)?;
    let aside = exchange(&stage.join(saved_name), &target)
        .map_err(|error| format!("{}: {}", target.display(), reason(&error)))?;
    drop(fs::remove_dir(&stage));
    Ok(report(claim, snapshot, &all, &target, aside.as_deref()))
}

/// The directory that the claim has now. A claim that was created again has another than in its backup.
fn present_directory(paths: &Paths, config: &Config, claim: &str) -> Result<Option<PathBuf>, String> {
    let mut found = backup::volumes(paths, config);
    found.retain(|path| volume::claim(&path.to_string_lossy()).as_deref() == Some(claim));

    match found.as_slice() {
        [one, other, ..] => Err(format!(
            "both {} and {} belong to it; move away the one whose volume 'kubectl get pvc' does not name",
            one.display(),
            other.display()
        )),
        _ => Ok(found.pop()),
    }
}

/// Fails if a container has mounted the directory, or a part of it. It would go on with the files that are set aside.
fn require_unused(directory: &Path) -> Result<(), String> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let has_mount = |process: fs::DirEntry| {
        let table = fs::read(process.path().join("mountinfo")).unwrap_or_default();
        mounts::lines(&String::from_utf8_lossy(&table)).any(|line| line.root.split('/').any(|part| part == name))
    };

    match files::entries("/proc").any(has_mount) {
        true => Err("a pod uses it; scale its workload to 0, wait until the pod is gone, and try again".to_owned()),
        false => Ok(()),
    }
}

pub(super) fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Puts `restored` in the place of `target`, and returns where the former files are.
fn exchange(restored: &Path, target: &Path) -> io::Result<Option<PathBuf>> {
    let file_system = File::open(restored)?;
    let rename = |from: &Path, to: &Path, flags| {
        nix::unistd::syncfs(&file_system)?;
        renameat2(AT_FDCWD, from, AT_FDCWD, to, flags)?;
        io::Result::Ok(nix::unistd::syncfs(&file_system)?)
    };
    if target.symlink_metadata().is_err() {
        return rename(restored, target, RenameFlags::RENAME_NOREPLACE).map(|()| None);
    }

    // The former files must never be in the stage, which the next restore overwrites.
    let name = format!("{}.{}", target.file_name().unwrap_or_default().display(), date::format(clock::now()));
    let mut aside = target.with_file_name(ASIDE).join(name);
    // Another restore may have ended in the same second.
    while aside.symlink_metadata().is_ok() {
        aside.as_mut_os_string().push("+");
    }
    create_private(&target.with_file_name(ASIDE))?;
    rename(restored, &aside, RenameFlags::RENAME_NOREPLACE)?;
    rename(&aside, target, RenameFlags::RENAME_EXCHANGE)?;
    Ok(Some(aside))
}

fn report(claim: &str, snapshot: &Snapshot, all: &[Snapshot], target: &Path, aside: Option<&Path>) -> String {
    let (kind, time) = (snapshot.kind.word(), date::format(snapshot.time));
    let mut lines = vec![format!("restored {claim} from the {kind} backup of {time} UTC into {}", target.display())];

    lines.push(match aside {
        Some(aside) => format!("the former files are in {}; remove them when all is well", aside.display()),
        None => {
            "the claim had no directory here; if you have deleted the claim, remove this directory, create the claim \
                 again, let its pod run once on this node, and restore again"
                .to_owned()
        }
    });
    if snapshot.kind != Kind::Complete {
        let flaw = if snapshot.kind == Kind::Live { "files changed while it was made" } else { "it may lack files" };
        let complete =
            all.iter().rfind(|it| it.path == snapshot.path && it.kind == Kind::Complete && it.time <= snapshot.time);
        let other = complete.map(|it| format!("; --at {} takes the last complete one", date::format(it.time)));
        lines.push(format!("warning: {flaw}, so check a database in it{}", other.unwrap_or_default()));
    }
    lines.join("\n") + "\n"
}
