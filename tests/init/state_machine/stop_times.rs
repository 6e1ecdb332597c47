//! The time that a unit gets to stop, without a budget.

use super::*;

fn with_timeout(seconds: u64, unit: Unit) -> Unit {
    Unit { stop_timeout: Duration::from_secs(seconds), ..unit }
}

/// `web` needs `api`, which needs `db`. Each asks for 90 s.
fn chain() -> Vec<Unit> {
    let units =
        [unit("db"), Unit { needs: vec![need(0)], ..unit("api") }, Unit { needs: vec![need(1)], ..unit("web") }];
    units.map(|unit| with_timeout(90, unit)).into()
}

#[test]
fn a_container_signals_every_unit_within_nine_seconds_and_kills_by_its_timeout() {
    let mut scenario = Scenario::without_budget(chain(), Goal::Exit);
    scenario.exec("db").exec("api").exec("web").handle(Event::Shutdown(Goal::Exit)).tick().tick();
    scenario.at(50_000).exit("db", 0).exit("api", 0).tick().killed("web", SIGKILL);
    scenario.assert_golden("signal-window");
}

#[test]
fn a_machine_keeps_the_order_however_long_a_stop_takes() {
    let mut scenario = Scenario::without_budget(chain(), Goal::PowerOff);
    scenario.exec("db").exec("api").exec("web").handle(Event::Shutdown(Goal::PowerOff)).tick().killed("web", SIGKILL);
    scenario.at(170_000).exit("api", 0).at(250_000).exit("db", 0);
    scenario.assert_golden("machine-without-budget");
}

#[test]
fn a_running_job_gets_its_time_before_the_signal() {
    let job = |name| Unit { kind: Kind::Oneshot, schedule: Some("@daily".into()), ..unit(name) };
    let mut scenario =
        Scenario::without_budget(vec![job("short"), job("endless"), with_timeout(60, job("long"))], Goal::Exit);
    for id in 0..3 {
        scenario.handle(Event::Request(Request { unit: UnitId(id), wish: Operation::Start }));
    }
    scenario.exec("short").exec("endless").exec("long").handle(Event::Shutdown(Goal::Exit));
    scenario.at(7_000).exit("short", 0).tick().killed("endless", SIGTERM).tick().killed("long", SIGTERM);
    scenario.assert_golden("job-at-shutdown");
}

#[test]
fn a_slow_stop_command_delays_the_signal_only_with_a_raised_timeout() {
    let stopped = |name| Unit { stop: Some(vec!["stop".into()]), ..unit(name) };
    let mut scenario =
        Scenario::without_budget(vec![stopped("usual"), with_timeout(60, stopped("raised"))], Goal::Exit);
    scenario.exec("usual").exec("raised").handle(Event::Shutdown(Goal::Exit)).tick();
    scenario.at(8_000).exit_stop("usual", 0).exit("usual", 0).at(40_000).exit_stop("raised", 0).exit("raised", 0);
    scenario.assert_golden("slow-stop-command");
}

#[test]
fn another_stop_signal_has_the_whole_timeout_and_is_followed_by_term() {
    let nginx = Unit { stop_signal: Signal(libc::SIGQUIT), ..unit("nginx") };
    let mut scenario = Scenario::without_budget(vec![nginx], Goal::Exit);
    scenario.exec("nginx").handle(Event::Shutdown(Goal::Exit)).tick().tick().killed("nginx", SIGKILL);
    scenario.assert_golden("term-before-kill");
}

/// `db`, and a command beside it.
fn with_command() -> Vec<Unit> {
    clusteros_init::units::unit::Table { units: vec![unit("db")] }.with_main(vec!["app".to_owned()]).units
}

#[test]
fn the_command_has_as_long_as_the_runtime_waits_also_if_that_asks_second() {
    let mut scenario = Scenario::without_budget(with_command(), Goal::Exit);
    scenario.exec("db").exec("main").handle(Event::Shutdown(Goal::Exit));
    scenario.at(2_000).handle(Event::RuntimeWaits).tick().exit("db", 0);
    scenario.at(3_600_000).handle(Event::Tick).exit("main", 0).assert_halted_with(Goal::Exit, 0);
    scenario.assert_golden("runtime-waits");
}

#[test]
fn without_the_runtime_a_stop_is_bounded() {
    let mut scenario = Scenario::without_budget(vec![Unit { follows_runtime: true, ..unit("web") }], Goal::Exit);
    scenario.exec("web").handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Restart }));
    scenario.tick().killed("web", SIGKILL).exec("web");
    scenario.handle(Event::Shutdown(Goal::Exit)).tick().killed("web", SIGKILL);
    scenario.assert_golden("runtime-does-not-wait");
}

#[test]
fn the_stop_of_the_command_lasts_until_the_server_behind_its_shell_has_exited() {
    let mut scenario = Scenario::new(with_command());
    scenario.exec("db").exec("main").handle(Event::Shutdown(Goal::Exit)).handle(Event::RuntimeWaits);
    scenario.group_survives(true).killed("main", SIGTERM).at(25_000).handle(Event::Tick);
    scenario.group_survives(false).tick().exit("db", 0).assert_halted_with(Goal::Exit, 143);
    scenario.assert_golden("server-behind-the-command");
}

#[test]
fn term_follows_the_exit_of_the_main_process_only_if_a_process_is_left() {
    let quits = |name| Unit { stop_signal: Signal(libc::SIGQUIT), ..unit(name) };
    let found = |id, left| Event::LeftoversFound { unit: UnitId(id), left, new_main: None };
    let mut scenario = Scenario::without_budget(vec![quits("alone"), quits("parent")], Goal::Exit);
    scenario.exec("alone").exec("parent").handle(Event::Shutdown(Goal::Exit)).delay_scans();
    scenario.at(9_500).exit("parent", 0).handle(found(1, true)).handle(found(1, false));
    scenario.tick().at(12_000).exit("alone", 0).handle(found(0, false));
    scenario.assert_golden("term-only-for-leftovers");
}
