//! Each test tells a story twice: the rules hold with the real shell, and one breaks when a fault is put back.

use std::time::Duration;

use super::trial::{Outcome, Trial};
use crate::regression::Regression;
use crate::seed;

/// Time for a change of the key to reach all connected nodes.
const CHANGE_TIME: Duration = Duration::from_secs(10);

fn assert_found(regression: Regression, rule: u8, story: fn(&mut Trial) -> Outcome) {
    let seed = seed();
    Trial::run(seed, 5, story).unwrap();
    let regressed = Trial::run(seed, 5, |trial| {
        trial.village.regression = Some(regression);
        story(trial)
    });
    let violation = regressed.expect_err("the oracles notice the fault");
    assert_eq!(violation.rule, rule, "{violation:?}");
}

/// The node 3 is away while the node 4 is expelled. The node that has taken the command reboots before it is back.
fn expel_during_an_absence(trial: &mut Trial) -> Outcome {
    trial.steal(4, false);
    trial.partition(&[3], 1);
    assert!(trial.expel(0, 4)?);
    trial.pass(CHANGE_TIME)?;
    trial.power_off(0);
    trial.conclude()
}

#[test]
fn a_new_key_under_the_old_one_breaks_rule_1() {
    assert_found(Regression::InstallUnderOldKey, 1, expel_during_an_absence);
}

#[test]
fn a_change_that_stops_with_its_caller_breaks_rule_3() {
    assert_found(Regression::StopsWithCaller, 3, expel_during_an_absence);
}

#[test]
fn a_grace_period_for_an_expelled_peer_breaks_rule_4() {
    assert_found(Regression::GracePeriod, 4, expel_during_an_absence);
}

#[test]
fn taking_the_word_of_an_expelled_node_breaks_rule_5() {
    assert_found(Regression::TakesRelayedExpulsion, 5, |trial| {
        trial.steal(4, true);
        trial.partition(&[3, 4], 1);
        assert!(trial.expel(0, 4)?);
        trial.pass(CHANGE_TIME)?;
        assert!(trial.expel(4, 1)?);
        trial.pass(CHANGE_TIME)?;
        trial.repair();
        trial.pass(3 * CHANGE_TIME)?;
        trial.conclude()
    });
}
