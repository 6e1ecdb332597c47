//! Reads the findings that only a machine has.

use crate::addresses;
use config::Config;
use findings::{Finding, Kind};
use network::removed;
use node::machine::image::RunningImage;
use node::machine::{appliance_status, shared_config, soak_state, upgrade_state};
use node::state::membership_file;
use node::{Paths, clock};

/// What the boot and the machine's own units have put into the status document.
pub(crate) fn published(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let status = appliance_status::read(paths).unwrap_or_default();
    let mut all = Vec::new();
    if let Some(disks) = &status.disks
        && disks.boot != disks.node
    {
        let stick_advice = if paths.resolve(&disks.boot).exists() { "take the stick out, and " } else { "" };
        let disk = disks.node.display();
        let text = format!("this node is on {disk} now: {stick_advice}reboot");
        all.push(Finding::warning(Kind::Install, format!("this-node-is-on-{disk}-now"), text, ""));
    }

    // The reason for running from memory is left out, because the finding about the data partition has it already.
    all.extend(status.problems.into_iter().filter(|finding| status.in_memory != Some(finding.to_string())));
    all.retain(|finding| !addresses::is_outdated(finding, config));
    all
}

pub(crate) fn shared_config(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    shared_config::view(paths).findings()
}

/// The findings about the image: its age, a rollback, and what a failed image has broken.
pub(crate) fn image(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    let Some(status) = appliance_status::read(paths) else { return Vec::new() };
    let Some(RunningImage { version, .. }) = RunningImage::read(paths) else { return Vec::new() };

    let trial = upgrade_state::ledger(paths).failed_trial;
    let mut findings =
        upkeep::upgrade::image_findings::findings(&version, status.upgrade.as_ref(), trial, clock::unix_time());
    let record = soak_state::FILE.intact(paths);
    if let Some(record) = &record
        && record.soak.version > version
        && let Some(rollback) = findings.iter_mut().find(|finding| finding.kind == Kind::Rollback)
    {
        rollback.remedy = record.remedy(paths);
    }
    findings.extend(record.and_then(|it| it.finding(paths, &version)));
    findings.extend(upgrade_state::harm(paths).and_then(|harm| harm.finding()));
    findings
}

pub(crate) fn channel(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let Some(config) = config else { return Vec::new() };
    if !paths.is_machine() {
        return Vec::new();
    }
    let settings = upkeep::upgrade::channel_settings::settings(config, || node::state::time_zone::local(paths));
    let Some(settings) = settings else { return Vec::new() };

    upgrade_state::scheduler(paths, removed::names).findings(&settings, &upgrade_state::ledger(paths).ledger)
}

/// Warns of a key in node.yaml that an expelled node knows. With that key, the expelled node can create a repair stick.
pub(crate) fn repair_keys(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let Some(config) = config else { return Vec::new() };
    if !paths.is_machine() || !paths.expelled().exists() {
        return Vec::new();
    }

    let Ok(Some(membership)) = membership_file::read(&paths.membership()) else { return Vec::new() };
    Vec::from_iter(upkeep::settings::repair::leaked_key(config, &membership))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Finding, Paths, appliance_status, published};
    use upkeep::machine_status::Disks;

    #[test]
    fn the_advice_to_remove_the_stick_needs_its_device() {
        let scratch = tempfile::tempdir().unwrap();
        fs::create_dir(scratch.path().join("dev")).unwrap();
        let paths = Paths::new(scratch.path().to_owned());
        let warnings = |node: &str| {
            let disks = Disks { boot: "/dev/sdb".into(), node: node.into(), ..Disks::default() };
            appliance_status::update(&paths, |status| status.disks = Some(disks)).unwrap();
            published(&paths, None).iter().map(Finding::to_string).collect::<Vec<_>>()
        };

        assert_eq!(warnings("/dev/sda"), ["this node is on /dev/sda now: reboot"]);

        fs::write(paths.resolve("/dev/sdb".as_ref()), "").unwrap();
        assert_eq!(warnings("/dev/sda"), ["this node is on /dev/sda now: take the stick out, and reboot"]);

        assert!(warnings("/dev/sdb").is_empty());
    }
}
