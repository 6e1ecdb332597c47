//! Makes, reads and stores the baseline: what has worked before an upgrade, and must work in the trial boot, too.

use log::warn;

use super::harm;
use base::logging::reason;
use k3s::{evidence, k3s_binary};
use node::machine::image::RunningImage;
pub(super) use node::machine::upgrade_state::{store_baseline, stored_baseline};
use node::machine::{appliance_status, own_units, upgrade_state};
use node::{Host, Paths, files};
use upkeep::checks::Check;
use upkeep::upgrade::{Baseline, Version};

/// What works now, apart from the workloads, as the baseline for a trial boot of `version`.
pub(super) fn present(paths: &Paths, version: &Version) -> Baseline {
    let cards = files::entries("/sys/class/net").filter(|link| link.path().join("device").exists()).count();
    let checks = health::checks::run(paths, None).passed();
    Baseline { own_units: Some(own_units::lasting(paths)), ..Baseline::new(version.to_string(), checks, cards) }
}

/// The baseline for an upgrade to `version`. If the running image is itself on trial, it may be broken, so the baseline
/// of that trial is included.
pub(super) fn for_upgrade(paths: &Paths, version: &Version) -> Baseline {
    let is_on_trial = appliance_status::read(paths).is_some_and(|status| status.may_roll_back());
    let inherited = match of_running_trial(paths) {
        Some(baseline) if is_on_trial => baseline,
        _ => Baseline::default(),
    };
    if !is_on_trial {
        harm::forget_excused(paths, version);
    }

    // The probe pod is kept until the checks are done, since it may be the only pod that can answer them.
    let expectation = if inherited.kubernetes.is_none() { evidence::expectation(paths) } else { None };
    let (observed, _probe) = expectation.unzip();
    let mut baseline = Baseline { kubernetes: inherited.kubernetes.or(observed), ..present(paths, version) };
    baseline.checks.extend(inherited.checks);
    baseline.own_units = inherited.own_units.or(baseline.own_units);
    if baseline.kubernetes.is_some() {
        baseline.checks.extend(settled_workloads(paths));
    }
    baseline
}

fn settled_workloads(paths: &Paths) -> Vec<Check> {
    let pods = Host::new(paths).config_or_warn().and_then(|config| evidence::workload_pods(paths, config).ok());
    pods.into_iter().flatten().filter(|pod| pod.is_settled).map(|pod| Check::Workload(pod.revision)).collect()
}

/// The baseline for the trial boot of `running`. The previous image has stored it, and may not have known all of its
/// fields, so those are filled in.
pub(super) fn for_trial(paths: &Paths, stored: Option<Baseline>, running: &Version) -> Baseline {
    let mut baseline = with_harm(paths, stored, running);
    if baseline.own_units.is_none() && baseline.is_of_upgrade() {
        baseline.own_units = Some(crate::settings::units_on_partition(paths).unwrap_or_else(|error| {
            warn!("unable to read the partition config: {}; the trial may miss a unit of yours", reason(&error));
            own_units::lasting(paths)
        }));
        update_baseline(paths, running, &baseline);
    }
    baseline
}

fn with_harm(paths: &Paths, stored: Option<Baseline>, running: &Version) -> Baseline {
    let mut baseline = Baseline::for_trial(stored, running);
    if baseline.is_of_upgrade()
        && let Some(harm) = upgrade_state::harm(paths)
    {
        harm.expect_kubernetes(running, &mut baseline, || evidence::implied(paths));
    }
    baseline
}

/// Removes from the baseline of a pending trial the units that the owner has just removed.
pub(crate) fn forget_removed_units(paths: &Paths) {
    let Some((mut baseline, image)) = stored_baseline(paths).zip(RunningImage::read(paths)) else { return };
    let before = baseline.clone();
    if let Some(units) = &mut baseline.own_units {
        units.forget_removed(&own_units::lasting(paths));
    }
    if baseline != before && baseline.is_for_newer_than(&image.version) {
        store_baseline(paths, &baseline);
    }
}

/// Whether k3s runs during the trial boot of the running image. Otherwise it starts when the image is marked good.
pub(crate) fn trial_includes_k3s(paths: &Paths) -> bool {
    let expectation = of_running_trial(paths).and_then(|baseline| baseline.kubernetes);
    expectation.is_some_and(|it| it.allows_trial(|| k3s_binary::fingerprint(paths)))
}

fn of_running_trial(paths: &Paths) -> Option<Baseline> {
    let running = RunningImage::read(paths)?.version;
    let stored = in_place_of_damaged(paths, &running).or_else(|| stored_baseline(paths));
    Some(with_harm(paths, stored, &running))
}

/// What the configuration implies for a trial of `running`, if the stored baseline cannot be read.
pub(super) fn in_place_of_damaged(paths: &Paths, running: &Version) -> Option<Baseline> {
    if !upgrade_state::is_baseline_damaged(paths) {
        return None;
    }
    Some(Baseline::implied(running.to_string(), evidence::implied(paths)))
}

/// Stores the baseline of the trial of `running`, unless an install has stored that of the next trial meanwhile.
pub(super) fn update_baseline(paths: &Paths, running: &Version, baseline: &Baseline) {
    let is_superseded = stored_baseline(paths).is_some_and(|stored| stored.is_for_newer_than(running));
    if !is_superseded {
        store_baseline(paths, baseline);
    }
}
