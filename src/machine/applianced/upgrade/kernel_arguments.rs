//! Puts the running image on trial again if node.yaml has other kernel arguments than the running kernel.

use std::fs;
use std::path::Path;

use super::esp::{Esp, command_line};
use super::health;
use base::bail;
use base::logging::reason;
use node::Paths;
use node::files::{self, Location};
use node::machine::image::{NOT_AN_APPLIANCE, RunningImage};
use upkeep::machine_status::ApplianceStatus;
use upkeep::upgrade::Baseline;
use upkeep::upgrade::esp::EspFacts;
use upkeep::upgrade::kernel_arguments::added;

/// The arguments of a trial that has not succeeded. Without this file the machine would repeat that trial forever.
const TRIED: &str = "/var/lib/cluster-os/tried-kernel-arguments";

/// Prepares a trial of `wanted` if one is due, and returns whether the machine must reboot for it. The error says why
/// the arguments are not applied, and what to do.
pub(crate) fn stage(paths: &Paths, status: &ApplianceStatus, wanted: &[String]) -> base::Result<bool> {
    if added(&command_line(paths)) == wanted {
        if !status.is_trial_boot {
            forget_trial(paths);
        }
        return Ok(false);
    }
    if status.is_trial_boot {
        bail!("this boot was the trial of another change; reboot");
    }

    let record = paths.resolve(Path::new(TRIED));
    let line = wanted.join(" ");
    if fs::read_to_string(&record).is_ok_and(|tried| tried == line) {
        let why = health::stored_baseline(paths).unwrap_or_default().reason();
        bail!(
            "its trial boot has failed: {why}; correct it with 'node-agent config edit', or try again with 'rm {TRIED}; \
             reboot'"
        );
    }

    let running = RunningImage::read(paths).ok_or(NOT_AN_APPLIANCE)?.version;
    let esp = Esp::open(paths, status.esp_for_upgrade()?, true)?;
    let unwritable = |error| format!("unable to write to the disk: {}; mend that, and reboot", reason(&error));
    esp.change(&running, &[EspFacts::restore_fallback, EspFacts::remove_leftovers, EspFacts::extend_loader])
        .map_err(unwritable)?;
    let plan = esp.facts().map_err(unwritable)?.try_again(&running, &running, wanted);
    let plan = plan.ok_or("the boot loader prefers another image; reboot, or type 'node-agent rollback'")?;

    // The record is written under a temporary name before the ESP changes, so that a full disk prevents the trial. It
    // gets its real name only when the trial is certain.
    let planned = record.with_extension("planned");
    files::replace(&planned, &line, false, Location::State).map_err(unwritable)?;
    // The image stays the same, so it cannot lose k3s. `lacked_k3s` turns the check for that off.
    let baseline = Baseline { lacked_k3s: true, ..Baseline::unknown(running.to_string()) };
    health::store_baseline(paths, &baseline);
    esp.perform(&plan, None).and_then(|()| fs::rename(planned, record)).map_err(unwritable)?;
    Ok(true)
}

/// Allows any arguments to be tried again.
pub(super) fn forget_trial(paths: &Paths) {
    files::remove_or_warn(&paths.resolve(Path::new(TRIED)), "the arguments in it get no other trial");
}

#[cfg(test)]
mod tests {
    use super::{ApplianceStatus, Esp, EspFacts, Paths, fs, stage};
    use upkeep::machine_status::Disks;
    use upkeep::upgrade::esp::{ENTRY_DIRECTORY, IMAGE_DIRECTORY};

    #[test]
    fn an_interrupted_preparation_is_no_failed_trial() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let obstacle = format!("{ENTRY_DIRECTORY}/clusteros-fallback.env");
        for directory in ["etc", "var/lib/cluster-os", IMAGE_DIRECTORY, &obstacle] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        fs::write(root.join("etc/os-release"), "ID=clusteros\nVERSION_ID=1\n").unwrap();
        fs::write(root.join(IMAGE_DIRECTORY).join("grub.cfg"), "").unwrap();
        let paths = Paths::new(root.clone());
        Esp::open(&paths, &root, true).unwrap().change(&"1".parse().unwrap(), &[EspFacts::mark_good]).unwrap();
        let [boot, node, esp, config, data] = std::array::from_fn(|_| root.clone());
        let status = ApplianceStatus { disks: Some(Disks { boot, node, esp, config, data }), ..Default::default() };
        let boot = || stage(&paths, &status, &["nomodeset".to_owned()]);

        let message = boot().unwrap_err().to_string();
        assert!(message.starts_with("unable to write to the disk"), "{message}");
        fs::remove_dir(root.join(obstacle)).unwrap();
        assert_eq!(boot(), Ok(true));
        let message = boot().unwrap_err().to_string();
        assert!(message.starts_with("its trial boot has failed"), "{message}");
    }
}
