//! The JSON files that a node can run without. The identity, the keyring and the membership have their own rules.

use super::{advertised_name, alert_urls, backup, boots, config_store, copies, local_node, node_restore, thefts};
use crate::Paths;
use crate::files::json::{JsonFile, damaged_copy_finding};
use crate::machine::{shared_config, soak_state, upgrade_state};
use cluster::alerts::smart::FailingDisks;
use cluster::alerts::{journal, status};
use cluster::sightings::Sightings;
use findings::Finding;
use findings::unit::FailedJobs;
use k3s_policy::killed_pods::KilledPods;
use k3s_policy::{leaks, renewal, restore, transition};
use upkeep::disk_takeover::Takeovers;
use upkeep::k3s_binary;

/// The alerts that were sent to the owner.
pub const ALERTS: JsonFile<journal::Stored> =
    JsonFile::new(|paths| paths.state("alerts.json"), "alerts may be repeated, also muted ones");
/// The state of alerts on this node.
pub const ALERT_STATUS: JsonFile<status::Status> = JsonFile::volatile(|paths| paths.runtime("alerts.json"));
/// The disks that fail their SMART check.
pub const SMART: JsonFile<FailingDisks> =
    JsonFile::new(|paths| paths.state("smart.json"), "a failing disk is not reported while it sleeps");
/// The whole result of the last SMART check. It is in `/run`, since the disk that it is about may fail.
pub const SMART_STATUS: JsonFile<FailingDisks> = JsonFile::volatile(|paths| paths.runtime("smart.json"));
/// The jobs whose last run has failed.
pub const FAILED_JOBS: JsonFile<FailedJobs> =
    JsonFile::new(|paths| paths.state("failed-jobs.json"), "a job that failed before this boot is not reported");
/// When and where each member was last seen.
pub const LAST_SEEN: JsonFile<Sightings> = JsonFile::new(Paths::last_seen, "it is unknown when members were last seen");
/// The rollouts for which this machine has installed an image.
pub const ROLLOUTS: JsonFile<Vec<String>> = JsonFile::new(Paths::rollouts, "a repeated request may install again");
/// The restart of k3s that is to renew its certificates.
pub const K3S_RENEWAL: JsonFile<renewal::Attempt> =
    JsonFile::new(Paths::k3s_renewal, "k3s may restart once more for its certificates");
/// Which token of k3s each node knew that was expelled before 0.5.0. It is only read.
pub const K3S_LEAKS: JsonFile<leaks::Leaks> =
    JsonFile::new(|paths| paths.state("k3s-leaks.json"), "an 'expel' from before 0.5.0 may have to be repeated")
        .secret();
/// The restores of etcd that this server knows of.
pub const K3S_ETCD: JsonFile<restore::History> =
    JsonFile::new(Paths::k3s_etcd, "this server asks again whether it is a member of etcd").secret();
/// The settings with which k3s last ran on its data. The file is beside that data, so that both are kept or removed
/// together.
pub const K3S_SETUP: JsonFile<transition::Setup> = JsonFile::new(
    |paths| paths.resolve("/var/lib/rancher/k3s/clusteros-setup.json".as_ref()),
    "one start of k3s is not checked against its data",
);
/// The trial of a new k3s on a machine.
pub const K3S_TRIAL: JsonFile<Option<k3s_binary::trial::Trial>> =
    JsonFile::new(|paths| paths.state("k3s-trial.json"), "a k3s that fails may stay, or be tried again");
/// The last k3s release, among those that an image lists, that has failed its trial on this machine.
pub const K3S_FAILED: JsonFile<Option<k3s_policy::version::Version>> =
    JsonFile::new(|paths| paths.state("k3s-failed.json"), "another machine may try a k3s that has failed here");
/// The pods that the last stops have killed.
pub const KILLED_PODS: JsonFile<KilledPods> =
    JsonFile::new(|paths| paths.state("killed-pods.json"), "a pod that a stop has killed is not reported");
/// Which disks have taken over their mount points.
pub const DISK_TAKEOVERS: JsonFile<Takeovers> = JsonFile::new(
    |paths| paths.state("disks.json"),
    "a new disk that is not empty may hide the files in its mount point",
);

/// A finding for each file below `/var` that is damaged, or was set aside.
pub fn findings(paths: &Paths) -> Vec<Finding> {
    let all = [
        ALERTS.finding(paths),
        SMART.finding(paths),
        FAILED_JOBS.finding(paths),
        LAST_SEEN.finding(paths),
        ROLLOUTS.finding(paths),
        K3S_RENEWAL.finding(paths),
        K3S_LEAKS.finding(paths),
        K3S_ETCD.finding(paths),
        K3S_SETUP.finding(paths),
        K3S_TRIAL.finding(paths),
        K3S_FAILED.finding(paths),
        KILLED_PODS.finding(paths),
        DISK_TAKEOVERS.finding(paths),
        advertised_name::FILE.finding(paths),
        alert_urls::FILE.finding(paths),
        backup::FILE.finding(paths),
        backup::HOST_PATHS.finding(paths),
        boots::FILE.finding(paths),
        config_store::RESTORED.finding(paths),
        copies::SCHEDULE.finding(paths),
        copies::RUNS.finding(paths),
        copies::ADOPTIONS.finding(paths),
        node_restore::FILE.finding(paths),
        thefts::FILE.finding(paths),
        local_node::ADDRESS_FILE.finding(paths),
        damaged_copy_finding(&paths.membership(), "the other members supply what was lost"),
        shared_config::HISTORY.finding(paths),
        shared_config::unstored(paths),
        soak_state::FILE.finding(paths),
        upgrade_state::LEDGER.finding(paths),
        upgrade_state::SCHEDULE.finding(paths),
        upgrade_state::BASELINE.finding(paths),
        upgrade_state::HARM.finding(paths),
    ];
    all.into_iter().flatten().collect()
}
