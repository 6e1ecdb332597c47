//! Records and watches the harm of a failed release: the checks that it may have broken for good, so that they also
//! fail after the rollback. [`upkeep::upgrade::harm`] decides.

use std::thread::sleep;
use std::time::{Duration, Instant};

use log::warn;

use node::machine::own_units;
use node::machine::upgrade_state::{harm, record_rollback, store_harm, stored_baseline};
use node::{Paths, supervisor};
use units::control::status::UnitStatus;
use upkeep::checks::Check;
use upkeep::upgrade::Version;
use upkeep::upgrade::harm::{Harm, Look, Streaks};

/// The pause between two runs of the checks.
const PAUSE: Duration = Duration::from_secs(10);

/// Records that the image `running` has failed, by these checks if they are known.
pub(super) fn record(paths: &Paths, running: &Version, failed: impl IntoIterator<Item = Check>) {
    let Some(baseline) = stored_baseline(paths) else { return };
    if baseline.version == running.to_string() && baseline.is_of_upgrade() {
        let mut possible = Harm::possible(running, &baseline, harm(paths));
        possible.blame(failed);
        store_harm(paths, &possible);
    }
}

/// Before the install of `version`, drops the suspected checks of what the owner has turned off.
pub(super) fn forget_excused(paths: &Paths, version: &Version) {
    let Some(mut harm) = harm(paths) else { return };
    let results = health::checks::run(paths, Some(&harm.expected(version)));
    let Some(units) = running_units() else { return };

    let look = Look { results: &results, units: &units, own_units: &own_units::present(paths) };
    if let Some(culprit) = harm.forget_excused(look) {
        record_rollback(paths, &culprit);
    }
    store_harm(paths, &harm);
}

/// Repeats the checks that a failed release may have broken, until each has worked or the owner has given them up.
pub(super) fn watch(paths: &Paths) {
    let mut streaks = Streaks::default();
    let mut last = Instant::now();

    while let Some(before) = harm(paths).filter(|harm| !harm.suspects().is_empty()) {
        let mut results = health::checks::run(paths, Some(before.suspects()));
        results.excuse_mistakes(false);

        let mut after = before.clone();
        if let Some(units) = running_units() {
            let look = Look { results: &results, units: &units, own_units: &own_units::present(paths) };
            if let Some(culprit) = after.observe(&mut streaks, look, last.elapsed()) {
                record_rollback(paths, &culprit);
            }
        }
        last = Instant::now();

        // The owner or an install may have changed the file during the checks.
        if after != before && harm(paths).as_ref() == Some(&before) {
            store_harm(paths, &after);
            if after.finding() != before.finding()
                && let Some(finding) = after.finding()
            {
                warn!("{finding}");
            }
        }
        sleep(PAUSE);

        // The owner gives the checks up by removing the file. That blocks the failed release if a check still fails.
        if harm(paths).is_none()
            && let Some(culprit) = after.culprit()
        {
            record_rollback(paths, culprit);
        }
    }
}

/// The units; `None` during a shutdown, which stops them, or if PID 1 has no status.
fn running_units() -> Option<Vec<UnitStatus>> {
    supervisor::status().filter(|status| status.goal.is_none()).map(|status| status.units)
}
