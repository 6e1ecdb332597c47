//! Tests units without failures: a long start is allowed, and an exit with success is not a failure.

use std::time::Duration;

use clusteros_init::units::unit::{
    Backoff, Event, Goal, Kind, Operation, Options, Probe, Ready, Request, Restart, Table, Time, Unit, UnitId,
};
use libc::SIGTERM;

use crate::scenario::Scenario;
use crate::{need, unit};

fn request(unit: u16, wish: Operation) -> Event {
    Event::Request(Request { unit: UnitId(unit), wish })
}

#[test]
fn a_successful_exit_restarts_a_service_at_once() {
    let pause = Backoff { first: Duration::from_secs(10), cap: Duration::from_secs(300) };
    let mut scenario = Scenario::new(vec![unit("queue"), Unit { backoff: pause, ..unit("hourly") }, unit("true")]);
    scenario.exec("queue").exec("hourly").exec("true");
    scenario.at(10).exit("true", 0).exec("true").exit("true", 0);
    for round in 1..4 {
        scenario.at(round * 1_200).exit("queue", 0).exec("queue");
    }
    // Death by SIGTERM also counts as success.
    scenario.at(5_000).killed("queue", SIGTERM).exec("queue").exit("hourly", 0).tick();
    scenario.at(12_000).exec("hourly").at(15_000).exit("hourly", 0).assert_golden("work-ends");
}

#[test]
fn death_by_term_counts_as_success_only_for_a_service() {
    let once = |name: &str| Unit { kind: Kind::Oneshot, restart: Restart::Never, ..unit(name) };
    let service = |name: &str, restart| Unit { restart, ..unit(name) };
    let strict = Unit { success_exit: Some(Vec::new()), ..service("strict", Restart::OnFailure) };
    let mut scenario = Scenario::new(vec![
        service("web", Restart::OnFailure),
        service("never", Restart::Never),
        service("early", Restart::Never),
        strict,
        once("job"),
    ]);

    scenario.exec("web").exec("never").exec("strict").exec("job").at(5_000);
    for name in ["web", "never", "early", "strict", "job"] {
        scenario.killed(name, SIGTERM);
    }

    scenario.assert_golden("ended-by-term");
}

#[test]
fn a_slow_start_is_logged_once() {
    let ready =
        Ready::Probe(Probe { argv: vec!["ask".to_owned()], every: Duration::from_secs(60), ..Probe::default() });
    let migrate = Unit { kind: Kind::Oneshot, ..unit("migrate") };
    let limited = Unit { ready: Ready::Notify, start_timeout: Some(Duration::from_secs(40)), ..unit("limited") };
    let mut scenario = Scenario::new(vec![migrate, Unit { ready, ..unit("db") }, limited]);
    scenario.exec("migrate").exec("db").exec("limited").at(10).exit_probe("db", 1);
    scenario.at(29_999).handle(Event::Tick).status().at(30_000).handle(Event::Tick).status();
    scenario.at(40_000).handle(Event::Tick).at(50_000).killed("limited", SIGTERM);
    scenario.at(60_010).handle(Event::Tick).exit_probe("db", 0).at(3_600_000).exit("migrate", 0);
    scenario.assert_golden("slow-start");
}

#[test]
fn a_job_that_is_done_runs_again_when_it_is_asked_for() {
    let once = |name: &str| Unit { kind: Kind::Oneshot, ..unit(name) };
    let mount = Unit { stop: Some(vec!["umount".to_owned()]), ..once("mount") };
    let base = Unit { restart: Restart::OnFailure, ..unit("base") };
    let bound = Unit { binds: vec![UnitId(2)], ..unit("web") };
    let job = Unit { schedule: Some("@daily".to_owned()), run_at_start: true, ..once("job") };
    let mut scenario = Scenario::new(vec![job, mount, base, bound, Unit { needs: vec![need(0)], ..unit("after") }]);

    scenario
        .exec("job")
        .exec("mount")
        .exec("base")
        .exit("job", 0)
        .exit("mount", 0)
        .exit("base", 0)
        .exec("web")
        .exec("after");

    // Two start requests at the same time result in one run.
    scenario
        .at(1_000)
        .handle(request(0, Operation::Start))
        .handle(request(0, Operation::Start))
        .exec("job")
        .exit("job", 0);

    scenario.at(2_000).handle(request(1, Operation::Start)).handle(request(2, Operation::Start)).status();
    scenario.at(3_000).handle(request(1, Operation::Restart)).exit_stop("mount", 0).exec("mount").exit("mount", 0);

    // No running unit binds to `base` any more, so a start request runs it again.
    scenario
        .at(4_000)
        .handle(request(3, Operation::Stop))
        .killed("web", SIGTERM)
        .handle(request(2, Operation::Start))
        .exec("base");
    scenario.exit("base", 0).assert_golden("job-again");
}

#[test]
fn a_job_with_a_schedule_starts_only_on_request() {
    let job = |name: &str| Unit { kind: Kind::Oneshot, schedule: Some("@daily".into()), ..unit(name) };
    // A job cannot have `stop`, but a unit that a reload has turned into a job keeps the one from its start.
    let undone = Unit { stop: Some(vec!["undo".into()]), ..job("undone") };
    let mut scenario = Scenario::new(vec![unit("db"), Unit { binds: vec![UnitId(0)], ..job("backup") }, undone]);
    scenario.exec("db").at(1_000).handle(request(1, Operation::Start)).exec("backup").exit("backup", 0);
    scenario.at(2_000).handle(request(0, Operation::Restart)).killed("db", SIGTERM).exec("db").status();
    scenario.at(3_000).handle(request(1, Operation::Start)).exec("backup").exit("backup", 0);
    scenario.at(4_000).handle(request(2, Operation::Start)).exec("undone").exit("undone", 0);
    scenario.at(5_000).handle(request(2, Operation::Start)).exit_stop("undone", 0).exec("undone").exit("undone", 0);
    scenario.assert_golden("job-with-a-schedule");
}

#[test]
fn stop_timeouts_beyond_the_shutdown_budget_cause_a_warning() {
    let unit = |name: &str, seconds| Unit { stop_timeout: Duration::from_secs(seconds), ..unit(name) };
    // The warning that the shutdown budget, in seconds, is too short for these units.
    let warning = |units: Vec<Unit>, budget, goal| {
        let options = Options { seed: 1, budget: Some(Duration::from_secs(budget)), goal };
        clusteros_init::units::unit::Machine::new(Table { units }, Vec::new(), options, Time::ZERO).budget_warning()
    };
    let off = Unit { enabled: false, ..unit("off", 90) };
    let units =
        || vec![unit("db", 30), Unit { needs: vec![need(0)], ..unit("web", 20) }, unit("plain", 10), off.clone()];

    assert_eq!(
        warning(units(), 9, Goal::Exit).as_deref(),
        Some(
            "unable to grant the stop-timeout of db (30 s), web (20 s) at the end of the node: all units together have 9 s; \
             start clusteros-init with --budget 50s, and give the container 55 s: Docker waits 10 s (--stop-timeout 55), \
             Kubernetes 30 s (terminationGracePeriodSeconds: 55)"
        )
    );
    assert_eq!(warning(units(), 50, Goal::Exit), None);

    // `db` stops after `web`, so `web` gets half of the shutdown timeout.
    assert_eq!(
        warning(units(), 39, Goal::PowerOff).as_deref(),
        Some(
            "unable to grant the stop-timeout of web (20 s) at the end of the node: all units together have 39 s; \
             start clusteros-init with --budget 50s"
        )
    );
    assert_eq!(warning(vec![unit("plain", 10)], 9, Goal::Exit), None);
}
