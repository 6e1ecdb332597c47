//! The command's wait for the oneshots, and the exit status of a container whose set-up was cut short.

use std::time::Duration;

use clusteros_init::units::unit::{Event, Goal, Kind, Operation, Ready, Request, Restart, Table, Unit, UnitId};
use libc::SIGTERM;

use crate::scenario::Scenario;
use crate::{need, unit};

fn oneshot(name: &str) -> Unit {
    Unit { kind: Kind::Oneshot, restart: Restart::OnFailure, ..unit(name) }
}

/// A service that is up when it says so.
fn slow(name: &str) -> Unit {
    Unit { ready: Ready::Notify, ..unit(name) }
}

fn with_command(units: Vec<Unit>) -> Scenario {
    Scenario::new(Table { units }.with_main(vec!["app".to_owned()]).units)
}

fn request(unit: u16, wish: Operation) -> Event {
    Event::Request(Request { unit: UnitId(unit), wish })
}

#[test]
fn the_command_waits_for_a_chain_behind_a_slow_service_and_for_what_needs_it() {
    let migrate = Unit { needs: vec![need(0)], ..oneshot("migrate") };
    let seed = Unit { needs: vec![need(1)], ..oneshot("seed") };
    let web = Unit { needs: vec![need(2)], ..slow("web") };
    let mut scenario = with_command(vec![slow("db"), migrate, seed, web]);
    scenario.tick().at(100_000).ready("db").tick().status();
    scenario.at(200_000).exit("migrate", 0).tick().at(300_000).exit("seed", 0).status();
    scenario.at(310_000).ready("web").exit("main", 0).killed("web", SIGTERM).killed("db", SIGTERM);
    scenario.assert_halted_with(Goal::Exit, 0).assert_golden("set-up-chain");
}

#[test]
fn an_early_retry_is_awaited_and_endless_retries_are_not() {
    let mut scenario = with_command(vec![oneshot("migrate")]);
    scenario.at(1_000).exit("migrate", 1).tick().at(90_000).exit("migrate", 0).exit("main", 0);
    scenario.assert_halted_with(Goal::Exit, 0).assert_golden("set-up-retry");

    let mut scenario = with_command(vec![oneshot("migrate")]);
    scenario.at(20_000).exit("migrate", 1).tick().at(40_000).exit("migrate", 1);
    scenario.exit("main", 0).killed("migrate", SIGTERM);
    scenario.assert_halted_with(Goal::Exit, 1).assert_golden("set-up-fails-for-ever");
}

#[test]
fn a_start_timeout_bounds_the_wait_and_fails_the_container() {
    let migrate = Unit { start_timeout: Some(Duration::from_secs(60)), ..oneshot("migrate") };
    let mut scenario = with_command(vec![migrate.clone()]);
    scenario.tick().tick().killed("migrate", SIGTERM).exit("main", 0).killed("migrate", SIGTERM);
    scenario.assert_halted_with(Goal::Exit, 1).assert_golden("set-up-timeout");

    for (command, container) in [(0, 1), (5, 5)] {
        let mut scenario = with_command(vec![Unit { restart: Restart::Never, ..migrate.clone() }]);
        scenario.tick().tick().killed("migrate", SIGTERM).exit("main", command);
        scenario.assert_halted_with(Goal::Exit, container);
    }
}

#[test]
fn a_stop_request_ends_the_wait() {
    let mut scenario = with_command(vec![oneshot("migrate")]);
    scenario.tick().handle(request(0, Operation::Stop)).killed("migrate", SIGTERM).exit("main", 0);
    scenario.assert_halted_with(Goal::Exit, 1);
}

#[test]
fn jobs_services_and_oneshots_that_cannot_start_are_awaited_for_thirty_seconds() {
    let job = Unit { schedule: Some("@daily".to_owned()), run_at_start: true, ..oneshot("job") };
    let broken = Unit { restart: Restart::Never, ..oneshot("broken") };
    let blocked = Unit { needs: vec![need(2)], ..oneshot("blocked") };
    let mut scenario = with_command(vec![job, slow("web"), broken, blocked]);
    scenario.exit("broken", 1).tick().exit("main", 0).killed("web", SIGTERM).tick().killed("job", SIGTERM);
    scenario.assert_halted_with(Goal::Exit, 0).assert_golden("set-up-none");
}

#[test]
fn a_shutdown_during_the_set_up_is_no_success() {
    let shutdown = || Event::Shutdown(Goal::Exit);
    for start in [with_command, Scenario::new] {
        // The oneshot handles its stop signal.
        start(vec![oneshot("migrate")]).handle(shutdown()).exit("migrate", 0).assert_halted_with(Goal::Exit, 1);

        let migrate = Unit { needs: vec![need(0)], ..oneshot("migrate") };
        start(vec![slow("db"), migrate]).handle(shutdown()).exit("db", 0).assert_halted_with(Goal::Exit, 1);
    }

    with_command(vec![slow("db")]).handle(shutdown()).exit("db", 0).assert_halted_with(Goal::Exit, 1);
    Scenario::new(vec![slow("db")]).handle(shutdown()).exit("db", 0).assert_halted_with(Goal::Exit, 0);
    Scenario::new(vec![oneshot("migrate")]).exit("migrate", 0).handle(shutdown()).assert_halted_with(Goal::Exit, 0);
}

#[test]
fn a_start_repeats_a_job_and_a_service_but_no_other_oneshot() {
    let job = Unit { schedule: Some("@daily".to_owned()), run_at_start: true, ..oneshot("job") };
    let service = Unit { restart: Restart::OnFailure, ..unit("service") };
    let mut scenario = Scenario::new(vec![oneshot("migrate"), job, service]);
    scenario.exit("migrate", 0).exit("job", 0).exec("service").exit("service", 0).at(1_000);
    for unit in 0..3 {
        scenario.handle(request(unit, Operation::Start));
    }
    scenario.status().at(2_000).handle(request(0, Operation::Restart));
    scenario.assert_golden("start-when-done");
}
