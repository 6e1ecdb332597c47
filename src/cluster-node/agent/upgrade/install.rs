//! Fetches an upgrade file, and passes it to `applianced`, which verifies and installs it.

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::source::{self, Source, UpgradeFile, refused};
use base::logging::reason;
use node::http::Route;
use node::machine::image::NOT_AN_APPLIANCE;
use node::machine::soak_state::{FILE, Record};
use node::machine::{appliance_status, upgrade_state};
use node::{Failure, Paths, files};
use upkeep::upgrade::progress::{Message, Transfer};
use upkeep::upgrade::soak::{Soak, Stage};

/// Opens or downloads an upgrade for this machine, unless the machine cannot install any upgrade now.
pub(crate) fn fetch(
    paths: &Paths,
    source: Source,
    route: Route,
    progress: &mut dyn FnMut(Transfer),
) -> Result<UpgradeFile, Failure> {
    if !program(paths).exists() {
        return Err(refused(&source.name, NOT_AN_APPLIANCE));
    }
    if let Some(status) = appliance_status::read(paths) {
        status.esp_for_upgrade().map_err(|cause| refused(&source.name, cause))?;
    }
    source.open(paths, route, progress)
}

pub(crate) fn program(paths: &Paths) -> PathBuf {
    paths.resolve(Path::new("/usr/bin/applianced"))
}

pub(crate) fn applianced(paths: &Paths, words: &[&str]) -> Command {
    let mut command = Command::new(program(paths));
    command.args(words).arg("--root").arg(paths.resolve(Path::new("/")));
    source::hide_urls(&mut command);
    command
}

/// What `applianced` does with an upgrade file.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// Verifies its signature and its checksum.
    Verify,
    /// Also writes it to the ESP, if it is newer than the running image and all good ones.
    Install,
}

/// Installs an image. If `needs_soak`, it also records a soak, the period in which the machine runs the image before
/// others get it. The record is written first, because a power cut after the install boots the image.
pub(crate) fn install_image(
    paths: &Paths,
    upgrade: &UpgradeFile,
    needs_soak: bool,
    progress: &mut dyn FnMut(Transfer),
) -> Result<(), Failure> {
    let earlier = FILE.intact(paths);
    if needs_soak {
        let soak = Soak::installed(upgrade.claim()?.version, earlier.as_ref().map(|record| &record.soak));
        let unwritable =
            |error| format!("unable to write {}: {}; check the disk", FILE.path(paths).display(), reason(&error));
        let written = FILE.write(paths, &Record::new(soak, Some(std::process::id())));
        written.map_err(|error| refused(&upgrade.source.name, unwritable(error)))?;
    }

    let result = call(paths, Step::Install, upgrade, progress);

    // An install without a soak removes the record of an earlier soak below. If that soak has failed, the ledger must
    // block its release from now on.
    if result.is_ok()
        && !needs_soak
        && let Some(Record { soak, .. }) = &earlier
        && matches!(soak.stage, Stage::Failed { .. })
        && upgrade.claim().is_ok_and(|claim| claim.version != soak.version)
    {
        upgrade_state::record_rollback(paths, &soak.version);
    }

    // A failed install with a soak restores the earlier record. A successful install without one ends any earlier soak.
    if needs_soak && result.is_err() {
        match earlier {
            Some(earlier) => _ = earlier.store(paths),
            None => remove_soak_record(paths),
        }
    } else if !needs_soak && result.is_ok() {
        remove_soak_record(paths);
    }
    result
}

fn remove_soak_record(paths: &Paths) {
    let path = FILE.path(paths);
    if let Err(error) = files::ignore_missing(std::fs::remove_file(&path)) {
        log::warn!("unable to remove {}: {}; check the disk", path.display(), reason(&error));
    }
}

/// Runs `applianced upgrade`, and passes its progress on.
pub(crate) fn call(
    paths: &Paths,
    step: Step,
    upgrade: &UpgradeFile,
    progress: &mut dyn FnMut(Transfer),
) -> Result<(), Failure> {
    let step = match step {
        Step::Verify => "verify",
        Step::Install => "install",
    };

    let name = &upgrade.source.name;
    match run_applianced(paths, step, upgrade, progress) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(refusal)) => Err(refused(name, refusal)),
        Err(error) => Err(refused(name, format!("unable to run applianced: {}; nothing was changed", reason(&error)))),
    }
}

/// Runs `applianced upgrade STEP`. The outer error is a failure to run it, and the inner error is its refusal.
fn run_applianced(
    paths: &Paths,
    step: &str,
    upgrade: &UpgradeFile,
    progress: &mut dyn FnMut(Transfer),
) -> io::Result<base::Result<()>> {
    let mut child =
        applianced(paths, &["upgrade", step]).stdin(upgrade.file.try_clone()?).stdout(Stdio::piped()).spawn()?;
    let mut result = None;
    if let Some(stdout) = child.stdout.take() {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(Message::Progress(transfer)) => progress(transfer),
                Ok(Message::Done) => result = Some(Ok(())),
                Ok(Message::Refused(cause)) => result = Some(Err(cause.into())),
                Err(_) => {}
            }
        }
    }

    let status = child.wait()?;
    Ok(result.unwrap_or_else(|| Err(format!("applianced ended with {status}; run the command again").into())))
}

/// Removes the image `version`, if it still waits for its first boot. `applianced` logs its own failure.
pub(crate) fn discard(paths: &Paths, version: &str) {
    if let Err(error) = applianced(paths, &["upgrade", "discard", version]).stdin(Stdio::null()).status() {
        log::warn!("unable to run applianced: {}; the next boot tries {version}", reason(&error));
    }
}
