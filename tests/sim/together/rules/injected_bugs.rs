//! Each test runs a scenario twice: the rules hold with the normal agent, and one of them breaks when a bug is
//! injected.

use std::time::Duration;

use super::scenario::{Outcome, Scenario};
use super::two_clusters::{AfterMove, FirstKey, Story};
use crate::regression::Regression;
use crate::seed;

/// Time for a change of the key to reach all connected nodes.
const CHANGE_TIME: Duration = Duration::from_secs(10);

#[track_caller]
fn assert_found(regression: Regression, rule: u8, script: fn(&mut Scenario) -> Outcome) {
    let seed = seed();
    Scenario::run(seed, 5, script).unwrap();
    let regressed = Scenario::run(seed, 5, |scenario| {
        scenario.cluster.regression = Some(regression);
        script(scenario)
    });
    let violation = regressed.expect_err("the oracles notice the fault");
    assert_eq!(violation.rule, rule, "{violation:?}");
}

/// Node 0 expels node 4 while node 3 is partitioned. Node 0 then loses power, and boots again when the partition heals.
fn expel_during_an_absence(scenario: &mut Scenario) -> Outcome {
    scenario.steal(4);
    scenario.partition(&[3], 1);
    assert!(scenario.expel(0, 4)?);
    scenario.pass(CHANGE_TIME)?;
    scenario.power_off(0);
    scenario.conclude()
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
fn carrying_expulsions_into_another_cluster_breaks_rule_8() {
    assert_found(Regression::CarriesExpulsions, 8, |scenario| {
        let mut story = Story::begin(scenario, FirstKey::Different)?;
        story.move_away(0, 1, AfterMove::Expel)?;
        story.settle()?;
        story.move_away(0, 2, AfterMove::Nothing)?;
        story.settle()
    });
}

#[test]
fn taking_the_word_of_an_expelled_node_breaks_rule_5() {
    assert_found(Regression::TakesRelayedExpulsion, 5, |scenario| {
        scenario.steal_and_ignore_expulsion(4);
        scenario.partition(&[3, 4], 1);

        assert!(scenario.expel(0, 4)?);
        scenario.pass(CHANGE_TIME)?;

        assert!(scenario.expel(4, 1)?);
        scenario.pass(CHANGE_TIME)?;

        scenario.repair();
        scenario.pass(3 * CHANGE_TIME)?;
        scenario.conclude()
    });
}
