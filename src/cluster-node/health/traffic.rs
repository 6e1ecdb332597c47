//! The checks before and after the owner's trial of a change to the network or the firewall. They have a time limit,
//! because the owner waits at a terminal, and may be repairing the network.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::checks;
use node::Paths;
use upkeep::checks::{Check, Results};
use upkeep::settings::change::State;
use upkeep::settings::difference::Difference;

const CHECKS: [Check; 4] = [Check::Peer, Check::Kubernetes, Check::PodTraffic, Check::Channel];
/// The timeout of the checks before the change. A check that takes longer does not count as working.
const BEFORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which the checks must pass again.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The checks that a change with this `difference` from the confirmed settings must not break.
pub fn working(paths: &Paths, state: &State, difference: &Difference) -> BTreeSet<Check> {
    if !difference.changes_traffic() {
        return BTreeSet::new();
    }
    // This change may replace a trial that has broken the checks already. Then the checks that worked before that trial
    // count.
    if state.awaits_confirmation() && !state.worked_before.is_empty() {
        return state.worked_before.clone();
    }
    run_until(paths, CHECKS.into(), Instant::now() + BEFORE_TIMEOUT).iter().flat_map(Results::passed).collect()
}

/// Waits until the checks `before` pass again. Returns what does not work after `timeout`.
pub fn regression(paths: &Paths, before: &BTreeSet<Check>, timeout: Duration) -> Option<String> {
    let deadline = Instant::now() + timeout;
    let mut problem = "the checks of peers, pods and the channel have not ended in time".to_owned();
    loop {
        let results = run_until(paths, before.clone(), deadline);
        match results.iter().find_map(|results| results.regressions(before).next()) {
            Some((_, finding)) => problem.clone_from(&finding.text),
            None if results.len() == before.len() => return None,
            None => {}
        }

        if Instant::now() + POLL_INTERVAL >= deadline {
            return Some(problem);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Runs the `wanted` checks, and returns one entry for each that has ended by `deadline`. A slower check goes on in its
/// thread until the command exits.
fn run_until(paths: &Paths, wanted: BTreeSet<Check>, deadline: Instant) -> Vec<Results> {
    let (sender, receiver) = mpsc::channel();
    let paths = paths.clone();
    let count = wanted.len();
    drop(thread::Builder::new().spawn(move || {
        for check in wanted {
            let results = checks::run(&paths, Some(&[check].into()));
            if sender.send(results).is_err() {
                break;
            }
        }
    }));

    let mut ended = Vec::new();
    for _ in 0..count {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let Ok(results) = receiver.recv_timeout(time_left) else { break };
        ended.push(results);
    }
    ended
}
