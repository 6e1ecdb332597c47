//! The requests of `initctl kill` and `initctl shutdown --status`.

use clusteros_init::units::unit::{Event, Goal, Kind, Signal, Table, Unit, UnitId};
use libc::{SIGHUP, SIGTERM};

use crate::scenario::Scenario;
use crate::unit;

#[test]
fn a_signal_reaches_a_main_process_in_any_state_and_stops_no_unit() {
    let kill = |unit, signal| Event::Kill { unit: UnitId(unit), signal: Signal(signal) };
    let mut scenario = Scenario::new(vec![unit("web"), Unit { enabled: false, ..unit("spare") }]);
    scenario.exec("web").handle(kill(0, SIGHUP)).handle(kill(1, SIGHUP));
    scenario.at(5_000).handle(kill(0, SIGTERM)).killed("web", SIGTERM).exec("web");
    scenario.at(6_000).handle(Event::Shutdown(Goal::Exit)).handle(kill(0, SIGHUP)).exit("web", 0);
    scenario.assert_halted_with(Goal::Exit, 0).assert_golden("kill");
}

#[test]
fn the_last_requested_status_counts_and_hurries_nothing() {
    let table = Table { units: vec![unit("web")] }.with_main(vec!["app".to_owned()]);
    let mut scenario = Scenario::new(table.units);
    scenario.exec("web").exec("main").handle(Event::ShutdownWith(3)).killed("main", SIGTERM);
    scenario.at(100).handle(Event::ShutdownWith(4)).handle(Event::ShutdownWith(5)).at(3_000).exit("web", 0);
    scenario.assert_halted_with(Goal::Exit, 5).assert_golden("shutdown-with-status");
}

#[test]
fn a_oneshot_can_end_the_container_with_success() {
    let mut scenario = Scenario::new(vec![Unit { kind: Kind::Oneshot, ..unit("task") }]);
    scenario.handle(Event::ShutdownWith(0)).killed("task", SIGTERM).assert_halted_with(Goal::Exit, 0);
}
