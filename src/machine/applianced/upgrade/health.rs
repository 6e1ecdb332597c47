//! Observes the health of the machine, and stores the baseline with which a trial boot is compared.

use std::net::IpAddr;

use appliance::k3s_binary::supply::Demand;
use k3s::binary;
use node::files;
use node::machine::appliance_status;
use node::machine::image::RunningImage;
pub(super) use node::machine::upgrade_state::{store_baseline, stored_baseline};
use node::{Paths, supervisor};
use sys::socket::address::addresses;
use upgrade::pod_evidence::Expectation;
use upgrade::trial::Health;
use upgrade::{Baseline, Version};

/// The health of the machine now.
pub(super) fn current(paths: &Paths, demand: Demand) -> Health {
    let has_address = addresses().iter().any(|(name, address)| {
        let is_local = match address {
            IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local(),
        };
        !is_local && name != "lo"
    });
    let k3s_shortfall = binary::supply(paths).shortfall(demand);
    let units = supervisor::fresh_status().unwrap_or_default().units;
    Health { findings: health::local(paths, None), units, cards: cards(), has_address, k3s_shortfall, kubernetes: None }
}

/// The number of network cards that have a driver.
pub(super) fn cards() -> usize {
    files::entries("/sys/class/net").filter(|link| link.path().join("device").exists()).count()
}

/// Stores the present health as the baseline for a trial boot of `version`.
pub(super) fn store_present(paths: &Paths, demand: Demand, version: &Version, kubernetes: Option<Expectation>) {
    let health = current(paths, demand);
    let baseline = Baseline::new(version.to_string(), &health.units, health.cards);
    store_baseline(paths, &Baseline { lacked_k3s: health.k3s_shortfall.is_some(), kubernetes, ..baseline });
}

/// Whether k3s runs during the trial boot of the running image. Otherwise it starts when the image is marked good.
pub(crate) fn trial_includes_k3s(paths: &Paths) -> bool {
    trial_expectation(paths).is_some_and(|it| it.allows_trial(|| binary::fingerprint(paths)))
}

/// What a trial of the running image expects of Kubernetes.
fn trial_expectation(paths: &Paths) -> Option<Expectation> {
    Baseline::for_trial(stored_baseline(paths), &RunningImage::read(paths)?.version).kubernetes
}

/// What to expect of Kubernetes with the next image. An image on trial is no measure, since it may have broken the pods.
pub(super) fn next_expectation(paths: &Paths) -> Option<Expectation> {
    let is_on_trial = appliance_status::read(paths).is_some_and(|status| status.may_roll_back());
    trial_expectation(paths).filter(|_| is_on_trial).or_else(|| k3s::evidence::expectation(paths))
}

/// Stores the baseline of the trial of `running`, unless an install has stored that of the next trial meanwhile.
pub(super) fn update_baseline(paths: &Paths, running: &Version, baseline: &Baseline) {
    if !stored_baseline(paths).is_some_and(|stored| stored.is_for_newer_than(running)) {
        store_baseline(paths, baseline);
    }
}
