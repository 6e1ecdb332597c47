//! Makes, reads and stores the baseline with which a trial boot is compared.

use k3s::{evidence, k3s_binary};
use node::machine::image::RunningImage;
pub(super) use node::machine::upgrade_state::{store_baseline, stored_baseline};
use node::machine::{appliance_status, upgrade_state};
use node::{Paths, files};
use upkeep::upgrade::{Baseline, Version};

/// What works now, apart from the workloads, as the baseline for a trial boot of `version`.
pub(super) fn present(paths: &Paths, version: &Version) -> Baseline {
    let cards = files::entries("/sys/class/net").filter(|link| link.path().join("device").exists()).count();
    Baseline::new(version.to_string(), health::checks::run(paths, None).passed(), cards)
}

/// The baseline for an upgrade to `version`. An image on trial is no measure, so its own baseline counts too.
pub(super) fn for_upgrade(paths: &Paths, version: &Version) -> Baseline {
    let is_on_trial = appliance_status::read(paths).is_some_and(|status| status.may_roll_back());
    let inherited = of_running_trial(paths).filter(|_| is_on_trial).unwrap_or_default();

    // The probe runs until the checks are done, since it may be the only pod that can answer.
    let (observed, _probe) = inherited.kubernetes.is_none().then(|| evidence::expectation(paths)).flatten().unzip();
    let mut baseline = Baseline { kubernetes: inherited.kubernetes.or(observed), ..present(paths, version) };
    baseline.checks.extend(inherited.checks);
    baseline
}

/// Whether k3s runs during the trial boot of the running image. Otherwise it starts when the image is marked good.
pub(crate) fn trial_includes_k3s(paths: &Paths) -> bool {
    let expectation = of_running_trial(paths).and_then(|baseline| baseline.kubernetes);
    expectation.is_some_and(|it| it.allows_trial(|| k3s_binary::fingerprint(paths)))
}

fn of_running_trial(paths: &Paths) -> Option<Baseline> {
    let running = RunningImage::read(paths)?.version;
    Some(Baseline::for_trial(in_place_of_damaged(paths, &running).or_else(|| stored_baseline(paths)), &running))
}

/// What the configuration implies for a trial of `running`, if the stored baseline cannot be read.
pub(super) fn in_place_of_damaged(paths: &Paths, running: &Version) -> Option<Baseline> {
    upgrade_state::is_baseline_damaged(paths).then(|| Baseline::implied(running.to_string(), evidence::implied(paths)))
}

/// Stores the baseline of the trial of `running`, unless an install has stored that of the next trial meanwhile.
pub(super) fn update_baseline(paths: &Paths, running: &Version, baseline: &Baseline) {
    if !stored_baseline(paths).is_some_and(|stored| stored.is_for_newer_than(running)) {
        store_baseline(paths, baseline);
    }
}
