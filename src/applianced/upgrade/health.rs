//! Observes the health of the machine, and stores the baseline with which a trial boot is compared.

use std::net::IpAddr;

use appliance::k3s_binary::supply::Demand;
use k3s::binary;
use node::files;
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
    Health { units, cards: cards(), has_address, k3s_shortfall, kubernetes: None }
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
    let running = RunningImage::read(paths).map(|image| image.version.to_string());
    let baseline = stored_baseline(paths).filter(|baseline| Some(&baseline.version) == running.as_ref());
    baseline.and_then(|it| it.kubernetes).is_some_and(|it| it.allows_trial(|| binary::fingerprint(paths)))
}
