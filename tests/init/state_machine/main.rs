//! Compares the state machine's answers to scripted events with `tests/data/golden/machine/*.txt`.
//!
//! Each method of a `Scenario` is one event or setting. For example, `at(20).exec("web").exit("web", 1)` sets the clock
//! to 20 ms, lets the main process of `web` execute its program, and lets it exit with status 1. `tick` jumps to the
//! next deadline, and `assert_golden` compares the transcript with a golden file. `UnitId(N)` is the unit at index N of
//! the table.
//!
//! `BLESS=1` writes the golden files again. Check the diff before you commit it.

mod kill_and_status;
mod scenario;
mod set_up;
mod stop_settings;
mod stop_times;
mod success;

use std::time::Duration;

use clusteros_init::base::signal::RTMIN;
use clusteros_init::units::unit::table::attributes::{Directory, EnvFile, Limit, UserOrGroup};
use clusteros_init::units::unit::{
    Attributes, Event, ExitReason, ExitRule, GiveUp, GiveUpAction, Goal, Health, Kill, Kind, Need, Notice, NotifyFrom,
    Operation, Pid, Probe, Ready, Request, Restart, Rewrite, Role, Signal, Stage, Unit, UnitId,
};
use libc::{
    EACCES, EAGAIN, EFBIG, EILSEQ, EINVAL, ELOOP, ENOENT, ENOEXEC, ENOMEM, EPERM, EROFS, SIGABRT, SIGHUP, SIGIO,
    SIGKILL, SIGSEGV, SIGTERM, SIGURG, SIGUSR1, SIGWINCH,
};
use scenario::Scenario;

/// A unit called `name` with default settings.
fn unit(name: &str) -> Unit {
    Unit::new(name, vec![name.to_owned()])
}

/// A required dependency on the unit with this index.
fn need(unit: u16) -> Need {
    Need { unit: UnitId(unit), optional: false }
}

/// Four units, in this order: identity (a oneshot), wg0 (notify, with a stop command), gossip and k3s. wg0 and gossip
/// need identity, and gossip wants wg0. k3s binds to wg0, and wants gossip.
fn node_units() -> Vec<Unit> {
    let identity = Unit { kind: Kind::Oneshot, start_timeout: Some(Duration::from_secs(30)), ..unit("identity") };
    let wg0 = Unit {
        needs: vec![need(0)],
        ready: Ready::Notify,
        restart: Restart::OnFailure,
        stop: Some(vec!["node-agent".into(), "wg0".into(), "--down".into()]),
        ..unit("wg0")
    };
    let gossip = Unit { needs: vec![need(0)], wants: vec![UnitId(1)], ..unit("gossip") };
    let k3s = Unit {
        binds: vec![UnitId(1)],
        wants: vec![UnitId(2)],
        ready: Ready::Notify,
        permanent_exit: vec![ExitRule::Code(78)],
        ..unit("k3s")
    };
    vec![identity, wg0, gossip, k3s]
}

/// The scenario after all units have started.
fn started() -> Scenario {
    let mut scenario = Scenario::new(node_units());
    scenario.exec("identity").exit("identity", 0);
    scenario.at(20).exec("wg0").ready("wg0").exit("wg0", 0);
    scenario.at(30).exec("gossip");
    scenario.at(40).exec("k3s").ready("k3s");
    scenario
}

/// Runs these steps, 100 ms apart from `at` ms on: k3s exits, wg0 stops and starts again, and k3s starts.
fn restart_wg0_and_k3s(scenario: &mut Scenario, at: u64) {
    scenario.at(at).exit("k3s", 0);
    scenario.exec_stop("wg0").exit_stop("wg0", 0);
    scenario.at(at + 100).exec("wg0").ready("wg0").exit("wg0", 0);
    scenario.at(at + 200).exec("k3s").ready("k3s");
}

#[test]
fn a_node_starts_in_order_and_stops_in_reverse() {
    let mut scenario = started();
    scenario.at(5_000).handle(Event::Shutdown(Goal::Exit));
    scenario.at(5_010).exit("k3s", 0);
    scenario.at(5_020).killed("gossip", SIGTERM);
    scenario.exec_stop("wg0").exit_stop("wg0", 0);
    scenario.assert_golden("start-and-stop");
}

/// k3s binds to wg0, so a restart of wg0 stops k3s first, and starts it again afterwards.
#[test]
fn what_is_bound_stops_with_a_lost_bind_and_comes_back_after_it() {
    let mut scenario = started();
    scenario.at(60_000).handle(Event::Request(Request { unit: UnitId(1), wish: Operation::Restart }));
    restart_wg0_and_k3s(&mut scenario, 60_100);
    scenario.assert_golden("binds");
}

#[test]
fn the_last_transitions_are_remembered_with_why() {
    let mut scenario = started();
    scenario.at(60_000).handle(Event::Request(Request { unit: UnitId(1), wish: Operation::Restart }));
    restart_wg0_and_k3s(&mut scenario, 60_100);
    scenario.at(60_400).killed("gossip", SIGSEGV);
    scenario.handle(Event::Request(Request { unit: UnitId(2), wish: Operation::Stop }));
    scenario.tick().exit("k3s", 78);
    scenario.handle(Event::Request(Request { unit: UnitId(3), wish: Operation::Start })).exec("k3s");
    scenario.at(80_000).handle(Event::Shutdown(Goal::Exit));
    scenario.history("identity").history("wg0").history("gossip").history("k3s");
    scenario.assert_golden("history");
}

#[test]
fn failures_back_off_and_say_what_comes_next() {
    let mut scenario = Scenario::new(vec![
        unit("crash"),
        unit("gone"),
        unit("full"),
        Unit { start_timeout: Some(Duration::from_secs(2)), ready: Ready::Notify, ..unit("slow") },
        Unit { restart: Restart::Never, ..unit("once") },
        Unit { permanent_exit: vec![ExitRule::Code(78)], ..unit("config") },
    ]);

    scenario.exec("crash").exec_failed("gone", ENOENT).exec("full").exec("slow").exec("once").exec("config");
    scenario.next_fork_fails("full", EAGAIN);
    scenario.at(10).exit("crash", 1).killed("once", SIGSEGV).exit("config", 78).exit("full", 1);
    scenario.exec("crash").exit("crash", 1);
    scenario.tick().exec("full").tick().exec("crash").exit("crash", 1);
    scenario.tick().exec("crash").tick().killed("slow", SIGTERM);
    scenario.at(200_000).killed("crash", SIGABRT);

    scenario.assert_golden("failures");
}

#[test]
fn a_unit_that_fails_too_often_is_given_up() {
    let rule = GiveUp { after: 3, within: Duration::from_secs(60), then: GiveUpAction::Stay };
    let mut scenario = Scenario::new(vec![Unit { give_up: Some(rule), ..unit("crash") }, unit("other")]);

    scenario.exec("crash").exec("other").next_fork_fails("crash", EAGAIN).at(10).exit("crash", 1);
    scenario.tick().exec("crash").exit("crash", 1).tick().exec("crash").killed("crash", SIGSEGV);
    scenario.status();

    // After a start request the old failures do not count.
    scenario
        .at(9_000)
        .handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Start }))
        .exec("crash")
        .exit("crash", 2);

    // A failure is forgotten after a minute.
    scenario.exec("crash").at(60_000).exit("crash", 2).tick().exec("crash").at(70_000).exit("crash", 2).status();

    scenario.assert_golden("give-up");
}

#[test]
fn a_unit_that_is_given_up_can_end_the_node_with_its_status() {
    // Each row: a name, the action after giving up, the node's default goal, and the goal with which it ends.
    for (name, then, default_goal, goal) in [
        ("shutdown", GiveUpAction::Shutdown, Goal::Exit, Goal::Exit),
        ("reboot", GiveUpAction::Reboot, Goal::Exit, Goal::Exit),
        ("power-off", GiveUpAction::Shutdown, Goal::PowerOff, Goal::PowerOff),
        ("reboot-machine", GiveUpAction::Reboot, Goal::PowerOff, Goal::Reboot),
    ] {
        let rule = GiveUp { after: 1, within: Duration::from_secs(60), then };
        let main = Unit { main: true, restart: Restart::Never, ..unit("main") };
        let crash = Unit { give_up: Some(rule), ..unit("crash") };
        let mut scenario = Scenario::with_goal(vec![crash, unit("other"), main], default_goal);

        scenario.exec("crash").exec("other").exec("main");
        scenario.at(10).killed("crash", SIGABRT).exit("main", 0).killed("other", SIGTERM);

        scenario.assert_halted_with(goal, u8::try_from(128 + SIGABRT).expect("an exit status"));
        if name == "shutdown" {
            scenario.assert_golden("give-up-shutdown");
        }
    }

    // If the unit's last exit status was 0, the node still exits with 1.
    let rule = GiveUp { after: 1, within: Duration::from_secs(60), then: GiveUpAction::Shutdown };
    let mut scenario = Scenario::new(vec![Unit { give_up: Some(rule), ..unit("a") }]);
    scenario.exec("a").exit("a", 0).assert_halted_with(Goal::Exit, 1);

    // A unit without restarts gives up at its first failure, whatever the count in `give-up`. A permanent failure does
    // not shut the node down.
    let rule = GiveUp { then: GiveUpAction::Shutdown, ..GiveUp::default() };
    let once = || Unit { give_up: Some(rule), restart: Restart::Never, ..unit("once") };
    Scenario::new(vec![once()]).exec("once").exit("once", 3).assert_halted_with(Goal::Exit, 3);
    let mut scenario = Scenario::new(vec![Unit { permanent_exit: vec![ExitRule::Code(3)], ..once() }]);
    scenario.exec("once").exit("once", 3).status().assert_golden("give-up-permanent");
}

#[test]
fn a_readiness_probe_repeats_until_it_succeeds() {
    let ready = Ready::Probe(Probe { argv: vec!["ask".to_owned()], every: Duration::from_secs(1), ..Probe::default() });
    let start_timeout = Some(Duration::from_secs(30));
    let mut scenario = Scenario::new(vec![Unit { ready, start_timeout, ..unit("a") }, unit("b")]);

    scenario.exec("a").exec("b").at(100).exit_probe("a", 1).status().tick().probe_exec_failed("a", ENOENT);
    scenario.next_fork_fails("a", EAGAIN).tick().tick();

    // The probe hangs. It is killed, and the next one starts only after its end.
    scenario.tick().at(9_000).killed_probe("a").tick().at(11_000).exit_probe("a", 0);

    // A unit that is up is not probed. After a restart it is probed again.
    scenario.at(60_000).exit("a", 1).exec("a").status();

    // The probe is killed with its unit, and its result is ignored.
    scenario.at(61_000).exit("a", 1).exit_probe("a", 0).at(62_000).exec("a");
    scenario.handle(Event::Shutdown(Goal::Exit)).killed_probe("a").killed("a", SIGTERM).killed("b", SIGTERM);

    scenario.assert_golden("probe");
}

#[test]
fn a_newline_makes_only_a_unit_with_ready_fd_ready() {
    let fd = Unit { ready: Ready::Fd(3), ..unit("fd") };
    let mut scenario = Scenario::new(vec![fd, Unit { ready: Ready::Notify, ..unit("other") }]);
    scenario.exec("fd").exec("other").ready("fd").newline("other").status().at(50).newline("fd").newline("fd");
    scenario.assert_golden("newline");
}

#[test]
fn a_finish_command_runs_after_each_end() {
    let finish = Some(vec!["clean".to_owned()]);
    let mut scenario = Scenario::new(vec![
        Unit { finish: finish.clone(), stop: Some(vec!["undo".into()]), ..unit("a") },
        Unit { binds: vec![UnitId(0)], finish, stop_timeout: Duration::from_secs(2), ..unit("b") },
    ]);

    scenario.exec("a").at(10).exec("b").at(100).exit("b", 3).status().at(110).exit_finish("b", 0);
    scenario.tick().exec("b");

    // The backoff counts from the last start, so the finish command does not extend it.
    scenario.at(1_000).killed("b", SIGSEGV).at(2_000).exit_finish("b", 9).exec("b");
    scenario.next_fork_fails("b", ENOMEM).at(2_500).exit("b", 0).tick().exec_failed("b", ENOENT);
    scenario.at(40_000).tick().exec("b");

    // The finish command hangs, and is killed.
    scenario.at(50_000).exit("b", 1).tick().tick().killed_finish("b").exec("b");

    // A stopped unit also runs its finish command. The unit that it binds to stops only after that.
    scenario.at(60_000).handle(Event::Shutdown(Goal::Exit)).killed("b", SIGTERM).exit_finish("b", 0);
    scenario.killed("a", SIGKILL).exec_stop("a").exit_stop("a", 0).exit_finish("a", 0);

    scenario.assert_golden("finish");
}

/// The units have the dependencies of k3s in the shipped table: `k3s` binds to `pods`, and the unit `node` needs `k3s`.
/// Each has a stop command.
#[test]
fn a_stop_command_knows_what_the_stop_is_for() {
    let stop = |word: &str| Some(vec![word.to_owned()]);
    let oneshot = |name: &str| Unit { kind: Kind::Oneshot, stop_timeout: Duration::from_secs(30), ..unit(name) };
    let mut scenario = Scenario::new(vec![
        Unit { stop: stop("end"), ..oneshot("pods") },
        Unit { binds: vec![UnitId(0)], ready: Ready::Notify, stop: stop("say"), kill: Kill::Main, ..unit("k3s") },
        Unit { needs: vec![need(1)], stop: stop("drain"), stop_timeout: Duration::from_secs(60), ..oneshot("node") },
    ]);
    let ask = |unit: u16, wish| Event::Request(Request { unit: UnitId(unit), wish });

    scenario.exec("pods").exit("pods", 0).exec("k3s").ready("k3s").exec("node").exit("node", 0);

    // A crash and a restart of k3s affect neither pods nor node.
    scenario.at(100_000).exit("k3s", 0).exec("k3s").ready("k3s");
    scenario
        .at(200_000)
        .handle(ask(1, Operation::Restart))
        .exit_stop("k3s", 0)
        .killed("k3s", SIGTERM)
        .exec("k3s")
        .ready("k3s");

    // A stop of pods also stops k3s.
    scenario
        .at(300_000)
        .handle(ask(0, Operation::Stop))
        .exit_stop("k3s", 0)
        .killed("k3s", SIGTERM)
        .exit_stop("pods", 0);
    scenario.handle(ask(0, Operation::Start)).exec("pods").exit("pods", 0).exec("k3s").ready("k3s");

    // A shutdown runs the stop command of the unit `node` (the drain) first. Each later stop has less time left.
    scenario.at(400_000).handle(Event::Shutdown(Goal::Exit)).at(420_000).exit_stop("node", 0);
    scenario.at(421_000).exit_stop("k3s", 0).at(425_000).exit("k3s", 0).at(426_000).handle(Event::Hurry);
    scenario.exit_stop("pods", 0);

    scenario.assert_golden("stopping");
}

#[test]
fn a_done_unit_stays_done_while_its_finish_command_runs() {
    let finish = Some(vec!["clean".to_owned()]);
    let done = Unit { restart: Restart::OnFailure, ready: Ready::Notify, finish, ..unit("done") };
    let mut scenario = Scenario::new(vec![done, Unit { binds: vec![UnitId(0)], ..unit("bound") }]);

    scenario.exec("done").ready("done").exec("bound").at(10).exit("done", 0).at(20).exit_finish("done", 0);

    // The third request to shut down does not wait for the finish command.
    scenario
        .at(100)
        .handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Restart }))
        .killed("bound", SIGTERM);
    scenario.exec("done").exit("done", 1);
    scenario.handle(Event::Shutdown(Goal::Exit)).handle(Event::Hurry).handle(Event::Hurry);
    scenario.killed_finish("done");

    scenario.assert_golden("finish-done");
}

#[test]
fn a_unit_that_misses_its_watchdog_is_ended() {
    let watchdog = Some(Duration::from_secs(10));
    let stop = Some(vec!["undo".to_owned()]);
    let mut scenario = Scenario::new(vec![
        Unit { watchdog, ready: Ready::Notify, stop, ..unit("a") },
        Unit { watchdog, ..unit("b") },
        unit("c"),
    ]);

    scenario.exec("a").exec("b").exec("c").at(5_000).ready("a").sends("b", Notice::Watchdog);
    scenario.at(14_000).sends("a", Notice::Watchdog);

    // `a` changes its watchdog interval, misses it, and dies of ABRT. `b` ignores ABRT, and is killed.
    scenario.at(14_500).sends("a", Notice::WatchdogSpan(Duration::from_secs(3)));
    scenario.at(15_000).tick().tick().killed("a", SIGABRT).tick().killed("b", SIGKILL);
    scenario.exec("a").exec("b");

    // A unit can trigger the watchdog itself, even before it is ready, and even without `watchdog` in the table.
    scenario.at(40_000).sends("a", Notice::WatchdogTrigger).killed("a", SIGABRT);
    scenario.sends("c", Notice::WatchdogTrigger).killed("c", SIGABRT);

    // `b` disables its watchdog. During a shutdown no watchdog is active.
    scenario.sends("b", Notice::WatchdogSpan(Duration::ZERO)).tick().exec("a").ready("a");
    scenario.handle(Event::Shutdown(Goal::Exit)).tick().status();

    scenario.assert_golden("watchdog");
}

#[test]
fn a_unit_without_restart_fails_at_its_time_limit() {
    let start_timeout = Some(Duration::from_secs(5));
    let slow = Unit { kind: Kind::Oneshot, restart: Restart::Never, start_timeout, ..unit("slow") };
    let silent = Unit { restart: Restart::Never, watchdog: Some(Duration::from_secs(9)), ..unit("silent") };
    let mut scenario = Scenario::new(vec![slow, silent]);
    scenario.exec("slow").exec("silent").tick().killed("slow", SIGTERM).tick().killed("silent", SIGABRT).tick();
    scenario.assert_golden("never-again");
}

#[test]
fn a_start_request_during_the_stop_of_a_failed_unit_skips_the_backoff() {
    let start_timeout = Some(Duration::from_secs(5));
    let mut scenario = Scenario::new(vec![Unit { ready: Ready::Notify, start_timeout, ..unit("slow") }]);
    scenario.exec("slow").tick().handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Start }));
    scenario.killed("slow", SIGTERM).exec("slow");
    scenario.assert_golden("asked-while-it-stops");
}

#[test]
fn a_signal_is_passed_on_as_its_unit_wants_it() {
    let forward = vec![Signal(SIGWINCH), Signal(SIGURG), Signal(RTMIN + 9)];
    let rewrite =
        vec![Rewrite { from: Signal(SIGWINCH), to: Some(Signal(SIGUSR1)) }, Rewrite { from: Signal(SIGURG), to: None }];
    let mut scenario = Scenario::new(vec![Unit { forward, rewrite, ..unit("a") }, unit("b")]);
    scenario.handle(Event::Forwarded(Signal(SIGWINCH)));
    scenario.exec("a").exec("b");
    for signal in [SIGWINCH, SIGURG, RTMIN + 9, SIGIO] {
        scenario.handle(Event::Forwarded(Signal(signal)));
    }
    scenario.assert_golden("forward");
}

#[test]
fn a_reload_signals_a_unit_that_is_up_and_has_a_reload_signal() {
    let mut scenario = Scenario::new(vec![Unit { reload_signal: Some(Signal(SIGHUP)), ..unit("a") }, unit("b")]);
    let reload = |unit| Event::Request(Request { unit: UnitId(unit), wish: Operation::Reload });
    scenario.handle(reload(0)).exec("a").exec("b").handle(reload(0)).handle(reload(1));
    scenario.handle(Event::Shutdown(Goal::Exit)).handle(reload(0)).killed("a", SIGTERM).killed("b", SIGTERM);
    scenario.assert_golden("reload-signal");
}

#[test]
fn every_failure_before_exec_is_named() {
    let named = |name: &str| Some(UserOrGroup::Name(name.to_owned()));
    let mut web = unit("web");
    web.attributes = Attributes {
        user: named("www"),
        group: named("staff"),
        groups: Some(vec![UserOrGroup::Number(44), UserOrGroup::Name("video".to_owned())]),
        cwd: Some("/srv/www".to_owned()),
        nice: Some(-5),
        oom_score_adj: Some(-900),
        rlimits: vec![Limit { resource: 7, soft: 1, hard: 1 }],
        env_file: Some(EnvFile { path: "/etc/web".to_owned(), optional: false }),
        secrets: [("PASSWORD".to_owned(), "/run/secrets/db".to_owned())].into(),
        folders: vec![Directory { path: "/run/web".to_owned(), mode: None }],
        ..Attributes::default()
    };
    let mut scenario = Scenario::new(vec![web]);

    // Each row: the stage that fails, its errno, and a detail such as a line number. Errno 0 means that no system call
    // has failed.
    for (stage, errno, detail) in [
        (Stage::Passwd, ENOENT, 0),
        (Stage::GroupFile, ENOENT, 0),
        (Stage::EnvFile, ENOENT, 0),
        (Stage::EnvFile, 0, 7),
        (Stage::Secret, ENOENT, 0),
        (Stage::Secret, 0, 0),
        (Stage::Secret, EFBIG, 0),
        (Stage::Secret, EILSEQ, 0),
        (Stage::Folder, EROFS, 0),
        (Stage::Folder, EPERM, 0),
        (Stage::Folder, EACCES, 0),
        (Stage::Folder, ELOOP, 0),
        (Stage::OomScoreAdj, EACCES, 0),
        (Stage::Nice, EACCES, 0),
        (Stage::Rlimits, EPERM, 0),
        (Stage::Groups, EPERM, 0),
        (Stage::Groups, 0, 1),
        (Stage::Group, EPERM, 0),
        (Stage::Group, 0, 0),
        (Stage::User, EPERM, 0),
        (Stage::User, 0, 0),
        (Stage::User, EAGAIN, 0),
        (Stage::Capabilities, EPERM, 0),
        (Stage::Cwd, EACCES, 0),
        (Stage::NoNewPrivileges, EINVAL, 0),
        (Stage::Exec, ENOENT, 0),
        (Stage::Exec, ENOENT, 1),
        (Stage::Exec, ENOEXEC, 0),
    ] {
        scenario.failed_before_exec("web", stage, errno, detail).tick();
    }

    scenario.assert_golden("attributes");
}

#[test]
fn a_deaf_unit_is_killed_and_a_stuck_one_is_left_behind() {
    let mut scenario = Scenario::new(vec![unit("deaf"), unit("stuck")]);
    scenario.exec("deaf").exec("stuck");
    scenario.at(1_000).handle(Event::Shutdown(Goal::PowerOff));
    scenario.at(11_000).tick().killed("deaf", SIGKILL);
    scenario.orphans(1);
    scenario.at(21_000).tick().tick().tick();
    scenario.assert_golden("deaf-and-stuck");
}

#[test]
fn asking_again_changes_nothing_but_hurrying_shortens_and_then_kills() {
    let mut scenario = Scenario::new(vec![unit("a"), unit("b")]);
    scenario.exec("a").exec("b");
    scenario.at(1_000).handle(Event::Shutdown(Goal::Exit));
    scenario.at(1_050).handle(Event::Shutdown(Goal::Exit)).handle(Event::Shutdown(Goal::Exit));
    scenario.at(1_100).handle(Event::Hurry);
    scenario.at(1_200).killed("a", SIGTERM);
    scenario.at(1_300).handle(Event::Hurry).killed("b", SIGKILL);
    scenario.assert_golden("hurry");
}

#[test]
fn in_a_hurried_shutdown_each_unit_has_a_second_to_stop() {
    let mut scenario = Scenario::new(vec![unit("a"), Unit { needs: vec![need(0)], ..unit("b") }]);
    scenario.exec("a").exec("b");
    scenario.at(1_000).handle(Event::Shutdown(Goal::Exit));
    scenario.at(1_100).handle(Event::Hurry).tick().killed("b", SIGKILL).at(2_900).killed("a", SIGTERM);
    scenario.assert_golden("hurry-in-order");
}

#[test]
fn the_end_of_the_command_is_the_end_of_the_node() {
    let mut command = Unit { main: true, restart: Restart::Never, ..unit("main") };
    command.wants = vec![UnitId(0)];
    let mut scenario = Scenario::new(vec![unit("side"), command.clone()]);
    scenario.exec("side").exec("main");
    scenario.orphans(2);
    scenario.at(3_000).killed("main", SIGKILL).killed("side", SIGTERM);
    scenario.orphans(0).at(3_200).orphan_ends();
    scenario.assert_golden("command");

    let mut scenario = Scenario::new(vec![Unit { wants: Vec::new(), exec: vec!["/no/such".into()], ..command }]);
    scenario.exec_failed("main", ENOENT);
    scenario.assert_golden("command-not-found");
}

#[test]
fn a_foreign_notification_and_refused_requests_change_nothing() {
    let mut scenario = Scenario::new(vec![Unit { ready: Ready::Notify, ..unit("a") }]);
    scenario.exec("a");
    for _ in 0..2 {
        scenario.notify("a", 4711, vec![Notice::Ready]);
    }
    scenario.ready("a");
    scenario.handle(Event::Shutdown(Goal::Exit));
    scenario.handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Start }));
    scenario.killed("a", SIGTERM);
    scenario.assert_golden("refused");
}

#[test]
fn other_processes_of_a_unit_may_notify_only_with_notify_from_cgroup() {
    let open = Unit { ready: Ready::Notify, notify_from: NotifyFrom::Cgroup, ..unit("open") };
    let mut scenario = Scenario::new(vec![open, Unit { ready: Ready::Notify, ..unit("shut") }]);
    scenario.exec("open").exec("shut");
    scenario.notify("open", 4711, vec![Notice::Ready]);
    scenario.notify_as_kin("shut", 4712, vec![Notice::Ready]);
    scenario.notify_as_kin("open", 4713, vec![Notice::Ready]);
    scenario.status();
    scenario.assert_golden("notify-from");
}

#[test]
fn a_service_hands_over_to_another_process() {
    let mut scenario = Scenario::new(vec![Unit { ready: Ready::Notify, ..unit("web") }]);
    // `MAINPID` with the process group that PID 1 has found for it; `None` if the process is not in the unit.
    let main = |pid, group: Option<i32>| Notice::MainPid { pid: Pid(pid), group: group.map(Pid) };
    scenario.exec("web").ready("web");
    // A process outside the unit is refused as its main process. That is logged once.
    scenario.sends("web", main(500, None)).sends("web", main(500, None));
    // The exit of the old main process has no effect.
    scenario.at(10).sends("web", main(501, Some(101))).exit("web", 1).status();
    scenario.at(20).handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Stop }));
    scenario
        .at(30)
        .handle(Event::Exited { pid: Pid(501), how: ExitReason::Signal { signal: Signal(SIGTERM), core: false } })
        .status();
    scenario.assert_golden("hands-over");

    // One message names the new main process and reports readiness. Then that process crashes.
    let mut scenario = Scenario::new(vec![Unit { ready: Ready::Notify, ..unit("web") }]);
    scenario.exec("web").notify("web", 101, vec![main(501, Some(501)), Notice::Ready]).exit("web", 0).status();
    scenario.at(10).handle(Event::Exited { pid: Pid(501), how: ExitReason::Code(3) });
    scenario.assert_golden("hands-over-and-crashes");
}

#[test]
fn a_reload_is_done_when_the_service_says_so() {
    let reload_signal = Some(Signal(SIGHUP));
    let mut scenario = Scenario::new(vec![Unit { ready: Ready::Notify, reload_signal, ..unit("web") }]);
    let reload = || Event::Request(Request { unit: UnitId(0), wish: Operation::Reload });
    scenario.exec("web").ready("web").at(10).handle(reload()).sends("web", Notice::Reloading).status();
    scenario.at(5_000).tick().status().sends("web", Notice::Ready).status();
    // The service does not report the end of this reload.
    scenario.at(6_000).handle(reload()).at(6_999).tick().at(7_000).tick().status();
    // The service exits during the next reload.
    scenario.at(8_000).sends("web", Notice::Reloading).exit("web", 1).exec("web").ready("web").status();
    scenario.assert_golden("reloads");
}

#[test]
fn a_service_that_goes_into_the_background_is_followed_and_told_how_to_stay() {
    let nginx = Unit { exec: vec!["/usr/sbin/nginx".into()], ..unit("web") };
    let mut scenario = Scenario::new(vec![nginx.clone(), Unit { ready: Ready::Notify, ..unit("late") }]);
    scenario.exec("web").at(10).continues_as(500).group_survives(true).exit("web", 0).status();
    scenario.exec("late").at(20).continues_as(600).exit("late", 0).status().notify("late", 600, vec![Notice::Ready]);
    // This process is the main one now, so its exit counts.
    scenario.group_survives(false).at(5_000).handle(Event::Exited { pid: Pid(500), how: ExitReason::Code(1) });
    scenario.history("web").assert_golden("background");

    // Each service is ready before its parent has exited. One parent names the service as the main process after that.
    let units = ["forks", "names"].map(|name| Unit { ready: Ready::Notify, ..unit(name) });
    let mut scenario = Scenario::new(units.into());
    scenario.exec("forks").at(10).notify("forks", 500, vec![Notice::Ready]).status();
    scenario.at(20).continues_as(500).exit("forks", 0).status();
    let named = Notice::MainPid { pid: Pid(600), group: Some(Pid(600)) };
    scenario.exec("names").at(30).notify("names", 600, vec![Notice::Ready]).sends("names", named).status();
    scenario.assert_golden("ready-before-it-is-followed");

    // With `kill = "main"` a daemonizing service is tracked, too. Otherwise it would be restarted while its daemon
    // runs.
    let nginx_alone = Unit { kill: Kill::Main, ..nginx.clone() };
    let mut scenario = Scenario::new(vec![nginx_alone, Unit { kill: Kill::Main, ..unit("worker") }]);
    scenario.exec("web").exec("worker").at(2_000).continues_as(500).exit("web", 0).exit("worker", 0).status();
    scenario
        .at(3_000)
        .handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Stop }))
        .assert_golden("background-alone");

    // After a crash no leftover process is adopted as the main process. Leftovers get the stop signal before the next
    // start.
    let mut scenario = Scenario::new(vec![nginx]);
    scenario
        .exec("web")
        .at(10)
        .continues_as(500)
        .group_survives(true)
        .exit("web", 1)
        .status()
        .at(100)
        .tick()
        .group_survives(false)
        .tick();
    scenario.exec("web").history("web").assert_golden("left-behind");
}

#[test]
fn a_process_group_is_not_killed_once_another_unit_has_its_number() {
    let mut scenario = Scenario::new(vec![unit("first"), unit("second")]);
    scenario.exec("first").exec("second").at(2_000).group_survives(true).exit("first", 1);

    // The leftovers of the first unit have left its process group, so the kernel can reuse its id as a pid.
    scenario
        .next_pid(101)
        .group_survives(false)
        .exit("second", 0)
        .exec("second")
        .group_survives(true)
        .at(11_999)
        .tick()
        .tick()
        .group_survives(false)
        .tick();

    scenario.status().assert_golden("group-number-reused");
}

#[test]
fn killed_processes_have_ended_before_the_next_start() {
    let mut scenario = Scenario::new(vec![Unit { stop_timeout: Duration::from_secs(2), ..unit("web") }]);
    scenario.exec("web").at(100).group_survives(true).exit("web", 1).at(2_100).tick();
    // Some processes take a moment to exit after SIGKILL.
    scenario.tick().status().group_survives(false).tick().exec("web");
    // Others are in uninterruptible sleep.
    scenario.at(10_000).group_survives(true).exit("web", 1).at(12_000).tick();
    scenario.at(21_999).tick().status().at(22_000).tick().exec("web").assert_golden("killed-leftovers");
}

#[test]
fn a_oneshot_leaves_the_service_that_it_has_started() {
    let exec = ["service", "nginx", "start"].map(str::to_owned).to_vec();
    let start = Unit { kind: Kind::Oneshot, exec, ..unit("start") };
    let mut scenario = Scenario::new(vec![start]);

    scenario.exec("start").at(10).continues_as(500).group_survives(true).exit("start", 0).status();

    // The service runs already.
    scenario.at(1_000).handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Start })).status();

    scenario.at(2_000).handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Restart })).status();
    scenario
        .at(2_010)
        .group_survives(false)
        .tick()
        .exec("start")
        .at(2_020)
        .continues_as(501)
        .group_survives(true)
        .exit("start", 0);

    scenario
        .at(3_000)
        .handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Stop }))
        .at(3_010)
        .group_survives(false)
        .tick();

    scenario.status().history("start").assert_golden("starts-a-service");
}

#[test]
fn a_service_can_extend_its_start_and_stop_timeouts() {
    let extend_timeout = || Notice::ExtendTimeout(Duration::from_secs(20));
    let mut scenario = Scenario::with_goal(vec![Unit { ready: Ready::Notify, ..unit("db") }], Goal::Exit);

    scenario
        .exec("db")
        .at(89_000)
        .sends("db", extend_timeout())
        .at(108_000)
        .sends("db", extend_timeout())
        .at(127_000)
        .sends("db", extend_timeout());
    scenario.at(140_000).ready("db").handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Stop }));
    for second in (150..400).step_by(15) {
        scenario.at(second * 1_000).sends("db", extend_timeout());
    }

    // Only the node's shutdown timeout limits the stop.
    scenario.handle(Event::Shutdown(Goal::Exit)).sends("db", Notice::ExtendTimeout(Duration::from_secs(3600))).status();
    scenario.at(600_000).tick().killed("db", SIGKILL);

    scenario.assert_golden("extended");
}

#[test]
fn endless_timeout_extensions_take_only_half_of_the_shutdown_budget() {
    let web = Unit { ready: Ready::Notify, needs: vec![need(0)], ..unit("web") };
    let mut scenario = Scenario::new(vec![unit("db"), web]);
    scenario.exec("db").exec("web").ready("web").at(100_000).handle(Event::Shutdown(Goal::Exit));
    for second in 101..130 {
        scenario.at(second * 1_000).sends("web", Notice::ExtendTimeout(Duration::from_secs(20)));
    }
    scenario
        .tick()
        .killed("web", SIGKILL)
        .status()
        .at(131_000)
        .killed("db", SIGTERM)
        .assert_golden("extended-without-end");
}

#[test]
fn a_stopping_notice_does_not_apply_to_the_next_main_process() {
    let mut scenario = Scenario::new(vec![Unit { ready: Ready::Notify, ..unit("web") }]);
    let successor = Notice::MainPid { pid: Pid(501), group: Some(Pid(101)) };
    scenario.exec("web").ready("web").at(10).sends("web", Notice::Stopping).sends("web", successor).exit("web", 0);
    scenario.at(60_000).tick().status();
    // After a service has sent STOPPING=1, no leftover process is adopted as its main process.
    scenario.notify("web", 501, vec![Notice::Stopping]).continues_as(600).group_survives(true);
    scenario.handle(Event::Exited { pid: Pid(501), how: ExitReason::Code(0) }).at(60_100).group_survives(false).tick();
    scenario.assert_golden("stops-and-hands-over");
}

#[test]
fn a_stopping_notice_starts_the_stop_timeout() {
    let mut scenario = Scenario::new(vec![Unit { ready: Ready::Notify, ..unit("web") }]);
    scenario.exec("web").ready("web").at(1_000).sends("web", Notice::Stopping).status().at(40_000).tick();
    scenario.killed("web", SIGTERM);
    scenario.assert_golden("says-that-it-stops");
}

#[test]
fn a_want_is_waited_for_thirty_seconds_and_no_longer() {
    let slow = Unit { ready: Ready::Notify, ..unit("slow") };
    let mut scenario = Scenario::new(vec![slow, Unit { wants: vec![UnitId(0)], ..unit("eager") }]);
    scenario.exec("slow");
    scenario.status();
    scenario.at(29_999).tick().status();
    scenario.at(30_000).tick().exec("eager");
    scenario.assert_golden("wants");
}

/// The unit still gets its stop signal if its stop command fails or cannot be forked.
#[test]
fn a_stop_command_that_fails_does_not_stop_the_stop() {
    let with_stop = Unit { stop: Some(vec!["undo".into()]), ..unit("a") };
    let mut scenario = Scenario::new(vec![with_stop.clone()]);
    scenario
        .exec("a")
        .at(100)
        .handle(Event::Shutdown(Goal::Exit))
        .exec_stop("a")
        .exit_stop("a", 3)
        .killed("a", SIGTERM);
    scenario.assert_golden("stop-command-fails");

    let mut scenario = Scenario::new(vec![with_stop]);
    scenario.exec("a");
    scenario.next_fork_fails("a", ENOMEM);
    scenario.at(100).handle(Event::Shutdown(Goal::Exit)).killed("a", SIGTERM);
    scenario.assert_golden("stop-command-not-made");
}

#[test]
fn logd_stops_last() {
    let logd = Unit { last: true, ..unit("logd") };
    let mut scenario = Scenario::new(vec![unit("a"), logd]);
    scenario.exec("logd").exec("a");
    scenario.at(10).killed("logd", SIGKILL).tick().exec("logd");
    scenario.at(2_000).handle(Event::Shutdown(Goal::Exit)).killed("a", SIGTERM).at(2_010).exit("logd", 0);
    scenario.assert_golden("logd");
}

#[test]
fn logd_comes_back_while_others_stop() {
    let logd = Unit { last: true, ..unit("logd") };
    let mut scenario = Scenario::new(vec![unit("a"), logd]);
    scenario.exec("logd").exec("a").at(10_000).handle(Event::Shutdown(Goal::Exit));
    // A unit that stops may write more than its pipe holds, so logd has to run.
    scenario
        .killed("logd", SIGKILL)
        .exec("logd")
        .at(10_500)
        .killed("logd", SIGKILL)
        .exec("logd")
        .at(11_000)
        .killed("a", SIGTERM);
    scenario.assert_golden("logd-comes-back");
}

#[test]
fn an_ending_names_its_signal() {
    let core = ExitReason::Signal { signal: Signal(SIGSEGV), core: true };
    assert_eq!(
        clusteros_init::units::unit::messages::describe_exit(core),
        "was killed by SIGSEGV and left a core dump"
    );
    assert_eq!(clusteros_init::units::unit::messages::describe_exit(ExitReason::Code(3)), "exited with status 3");
}

/// Returns `units` after `change` was applied to them.
fn modified(mut units: Vec<Unit>, change: impl FnOnce(&mut [Unit])) -> Vec<Unit> {
    change(&mut units);
    units
}

#[test]
fn a_reload_restarts_what_changed_and_what_binds_to_it() {
    let mut scenario = started();

    // The same table changes nothing.
    scenario.at(50_000).reload(node_units(), &[]);

    // A changed policy applies without a restart. wg0 is done, and runs again with its new arguments.
    let policy = |units: &mut [Unit]| units[2].restart = Restart::Never;
    scenario.at(60_000).reload(modified(node_units(), policy), &[]);
    let exec = |units: &mut [Unit]| {
        policy(units);
        units[1].exec.push("--mtu=1380".into());
    };
    scenario.at(70_000).reload(modified(node_units(), exec), &[]);
    restart_wg0_and_k3s(&mut scenario, 70_100);

    scenario.assert_golden("reload-restarts");
}

#[test]
fn stop_and_start_requests_do_not_cancel_the_restart_of_a_changed_unit() {
    let units = || vec![unit("below"), Unit { binds: vec![UnitId(0)], ..unit("above") }];
    let mut scenario = Scenario::new(units());
    scenario.exec("below").exec("above");
    scenario.at(10).reload(modified(units(), |units| units[0].exec.push("-v".into())), &[]);
    let request = |wish| Event::Request(Request { unit: UnitId(0), wish });
    scenario.at(20).handle(request(Operation::Stop)).handle(request(Operation::Start));
    scenario.at(30).killed("above", SIGTERM).killed("below", SIGTERM).exec("below").exec("above");
    scenario.assert_golden("reload-and-stop-and-start");
}

#[test]
fn a_failed_unit_that_a_reload_skips_does_not_shut_the_node_down() {
    let rule = GiveUp { after: 1, within: Duration::from_secs(60), then: GiveUpAction::Reboot };
    let start_timeout = Some(Duration::from_secs(5));
    let once =
        Unit { restart: Restart::Never, give_up: Some(rule), start_timeout, ready: Ready::Notify, ..unit("web") };
    let when = clusteros_init::units::unit::When { path: Some("/a".to_owned()), ..Default::default() };
    let mut scenario = Scenario::new(vec![once.clone()]);
    // The unit has failed, and its condition becomes false before it has stopped.
    scenario.exec("web").at(5_000).tick();
    scenario.at(6_000).reload(vec![Unit { when, ..once }], &[("web", "there is no /a")]);
    scenario.at(7_000).killed("web", SIGTERM).assert_golden("failed-and-skipped");
}

#[test]
fn a_reload_stops_what_is_removed_in_reverse_and_forgets_it() {
    let mut scenario = started();

    // The reload removes gossip and wg0, and adds web. k3s stays without its dependencies.
    let k3s = Unit { binds: vec![], wants: vec![], ..node_units().remove(3) };
    let units = || vec![unit("web"), node_units().remove(0), k3s.clone()];
    scenario.at(60_000).reload(units(), &[]).status();
    scenario.handle(Event::Request(Request { unit: UnitId(4), wish: Operation::Start }));

    // A second reload does not report the units that are still stopping.
    scenario.at(60_050).reload(units(), &[]);
    scenario.exec("web");

    // Gossip wants wg0, so it stops first.
    scenario.at(60_100).killed("gossip", SIGTERM);
    scenario.exec_stop("wg0").exit_stop("wg0", 0);
    scenario.at(60_200).handle(Event::Shutdown(Goal::Exit)).reload(node_units(), &[]);

    scenario.assert_golden("reload-removes");
}

#[test]
fn a_reload_takes_up_failed_units_and_conditions() {
    let when = |path: &str| clusteros_init::units::unit::When { path: Some(path.to_owned()), ..Default::default() };
    let units = || {
        let config = Unit { permanent_exit: vec![ExitRule::Code(78)], ..unit("config") };
        vec![config, unit("crash"), unit("disk"), Unit { enabled: false, ..unit("off") }, unit("on")]
    };
    let mut scenario = Scenario::new(units());

    scenario.at(10).exec("config").exec("crash").exec("disk").exec("on");
    scenario.at(20).exit("config", 78).exit("crash", 1).exec("crash").exit("crash", 1).status();

    let second = modified(units(), |units| {
        units[0].env.insert("FIXED".into(), "1".into());
        units[1].exec = vec!["fine".into()];
        units[2].when = when("/data");
        units[3].enabled = true;
        units[4].enabled = false;
    });
    scenario.at(30).reload(second.clone(), &[("disk", "there is no /data")]);
    scenario.at(40).killed("disk", SIGTERM).killed("on", SIGTERM).status();

    // The disk exists now: each reload checks the conditions of skipped units again.
    scenario.at(50).reload(second.clone(), &[]);
    scenario.assert_golden("reload-conditions");

    // The disk exists again before the unit has stopped.
    let mut scenario = Scenario::new(units());
    scenario.at(10).exec("disk").at(30).reload(second.clone(), &[("disk", "there is no /data")]);
    scenario.at(35).reload(second, &[]).at(40).killed("disk", SIGTERM).exec("disk");
}

#[test]
fn a_unit_that_does_not_stop_leaves_time_for_the_others() {
    // The node's shutdown timeout is one minute, and `web`, which stops first, has a stop timeout of the same length.
    let needs = vec![Need { unit: UnitId(0), optional: false }];
    let web = Unit { needs, stop_timeout: Duration::from_secs(60), ..unit("web") };
    let mut scenario = Scenario::new(vec![unit("db"), web]);
    scenario.exec("db").exec("web").at(1_000).handle(Event::Shutdown(Goal::Exit)).tick().killed("web", SIGKILL);
    scenario.at(35_000).exit("db", 0).assert_golden("shared-budget");
}

#[test]
fn a_service_that_outlives_its_shell_gets_the_stop_timeout() {
    let finish = Some(vec!["clean".to_owned()]);
    let shell = Unit { binds: vec![UnitId(0)], finish, ..unit("shell") };
    let mut scenario = Scenario::new(vec![unit("base"), shell]);
    let restart = |scenario: &mut Scenario| {
        scenario.handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Restart }));
    };

    scenario.exec("base").exec("shell").at(100);

    // The service ends after a while.
    restart(&mut scenario);
    scenario
        .group_survives(true)
        .killed("shell", SIGTERM)
        .status()
        .tick()
        .group_survives(false)
        .tick()
        .exit_finish("shell", 0);
    scenario.killed("base", SIGTERM).exec("base").exec("shell");

    // The service does not end.
    scenario.at(20_000);
    restart(&mut scenario);
    scenario.group_survives(true).killed("shell", SIGTERM).at(29_999).tick().tick();
    scenario.group_survives(false).tick().exit_finish("shell", 0).killed("base", SIGTERM);

    scenario.assert_golden("behind-a-shell");
}

#[test]
fn a_stop_command_that_hangs_is_no_reason_to_kill() {
    let stop = Some(vec!["wait".to_owned()]);
    let mut scenario = Scenario::new(vec![Unit { stop, stop_timeout: Duration::from_secs(3), ..unit("a") }]);
    scenario.exec("a").at(10).handle(Event::Request(Request { unit: UnitId(0), wish: Operation::Stop })).exec_stop("a");
    scenario.tick().tick().killed_stop("a").at(8_000).exit("a", 0).assert_golden("stop-command-hangs");
}

#[test]
fn a_unit_that_announced_its_stop_has_no_watchdog() {
    let watchdog = Some(Duration::from_secs(1));
    let mut scenario = Scenario::new(vec![Unit { watchdog, restart: Restart::OnFailure, ..unit("a") }]);
    scenario.exec("a");
    scenario.at(500).sends("a", Notice::Stopping).tick().assert_golden("stopping-watched");
}

#[test]
fn at_the_end_of_the_node_a_stop_command_leaves_time_for_its_service() {
    let stop = Some(vec!["wait".to_owned()]);
    let mut scenario = Scenario::new(vec![Unit { stop, stop_timeout: Duration::from_secs(90), ..unit("a") }]);

    scenario.exec("a").at(10).handle(Event::Shutdown(Goal::Exit)).exec_stop("a").tick().tick();

    // The shell exits before the killed stop command does, and the service still runs.
    scenario
        .group_survives(true)
        .killed("a", SIGTERM)
        .killed_stop("a")
        .at(40_000)
        .group_survives(false)
        .tick()
        .assert_golden("stop-command-hangs-at-the-end");
}

#[test]
fn done_units_take_no_share_of_the_shutdown_budget() {
    let once = |name: &str| Unit { kind: Kind::Oneshot, ..unit(name) };
    let long = |name: &str| Unit { stop_timeout: Duration::from_secs(60), ..unit(name) };
    // No unit has to wait for `web` to stop, since `first` is done. `last` has to wait for `shares`, which needs it
    // through the completed oneshot `behind`.
    let web = Unit { needs: vec![need(0)], ..long("web") };
    let behind = Unit { needs: vec![need(2)], ..once("behind") };
    let shares = Unit { needs: vec![need(3)], ..long("shares") };
    let mut scenario = Scenario::new(vec![once("first"), web, unit("last"), behind, shares]);

    scenario.exec("first").exit("first", 0).exec("web").exec("last").exec("behind").exit("behind", 0).exec("shares");
    scenario
        .handle(Event::Shutdown(Goal::Exit))
        .tick()
        .killed("shares", SIGKILL)
        .exit("last", 0)
        .at(50_000)
        .exit("web", 0);

    scenario.assert_golden("shared-budget-done");
}

#[test]
fn a_suspended_node_misses_no_deadline() {
    let watched = |name: &str| Unit { watchdog: Some(Duration::from_secs(3)), ..unit(name) };
    let once = Unit { kind: Kind::Oneshot, start_timeout: Some(Duration::from_secs(12)), ..unit("migrate") };
    let mut scenario = Scenario::new(vec![watched("a"), watched("b"), once]);

    scenario.exec("a").exec("b").exec("migrate").at(1_000).suspend(20_000);
    scenario
        .sends("a", Notice::Watchdog)
        .sends("b", Notice::Watchdog)
        .at(30_000)
        .sends("a", Notice::Watchdog)
        .exit("migrate", 0);

    scenario.assert_golden("asleep");
}

#[test]
fn a_short_delay_of_pid_1_does_not_extend_the_watchdog() {
    let mut scenario = Scenario::new(vec![Unit { watchdog: Some(Duration::from_secs(3)), ..unit("hangs") }]);
    scenario.exec("hangs").suspend(3_250).handle(Event::Tick);
    scenario.assert_golden("awake-a-little-late");
}

#[test]
fn a_deadline_is_extended_only_once() {
    let watched = Unit { watchdog: Some(Duration::from_secs(3)), ..unit("hangs") };
    let deaf = Unit { stop_timeout: Duration::from_secs(3), ..unit("deaf") };
    let once = Unit { kind: Kind::Oneshot, start_timeout: Some(Duration::from_secs(5)), ..unit("once") };
    let mut scenario = Scenario::new(vec![watched, deaf, once]);

    scenario
        .exec("hangs")
        .exec("deaf")
        .exec("once")
        .handle(Event::Request(Request { unit: UnitId(1), wish: Operation::Stop }));
    for _ in 0..4 {
        scenario.suspend(3_300).handle(Event::Tick);
    }

    scenario.assert_golden("asleep-again-and-again");
}

#[test]
fn a_unit_stuck_in_the_kernel_has_failed() {
    let start_timeout = Some(Duration::from_secs(5));
    let once = |restart, name: &str| Unit { kind: Kind::Oneshot, restart, start_timeout, ..unit(name) };
    let mut scenario = Scenario::new(vec![once(Restart::Never, "migrate"), once(Restart::Never, "asked")]);
    scenario.exec("migrate").exec("asked").tick().tick().tick().status();
    scenario.at(50_000).handle(Event::Request(Request { unit: UnitId(1), wish: Operation::Start }));
    // The processes finally exit. Only the unit with a start request runs again.
    scenario.at(60_000).killed("migrate", SIGKILL).killed("asked", SIGKILL).assert_golden("stuck-and-failed");
}

#[test]
fn a_oneshot_that_completes_with_a_stop_pending_runs_its_stop_command() {
    let mount = Unit { kind: Kind::Oneshot, stop: Some(vec!["umount".to_owned()]), ..unit("mount") };
    let finish = Some(vec!["tell".to_owned()]);
    let other = Unit { name: "other".to_owned(), finish, ..mount.clone() };
    let mut scenario = Scenario::new(vec![mount, Unit { wants: vec![UnitId(0)], ..unit("web") }, other]);
    let request = |wish| Event::Request(Request { unit: UnitId(2), wish });

    // A stop request while the finish command runs.
    scenario
        .exec("mount")
        .exec("other")
        .exit("other", 0)
        .handle(request(Operation::Stop))
        .exit_finish("other", 0)
        .exit_stop("other", 0);
    scenario
        .handle(request(Operation::Start))
        .exec("other")
        .exit("other", 0)
        .handle(request(Operation::Restart))
        .exit_finish("other", 0);
    scenario
        .exit_stop("other", 0)
        .exec("other")
        .exit("other", 1)
        .exit_finish("other", 0)
        .handle(request(Operation::Stop));

    // The node shuts down before `mount` is done. `web`, which no longer waited for it, stops first.
    scenario.at(30_000).tick().exec("web").at(40_000).handle(Event::Shutdown(Goal::Exit)).at(40_100).exit("mount", 0);
    scenario.killed("web", SIGTERM).exit_stop("mount", 0).assert_golden("done-and-undone");
}

#[test]
fn stop_and_start_requests_do_not_cancel_a_pending_restart() {
    let mut scenario = Scenario::new(vec![unit("db"), Unit { binds: vec![UnitId(0)], ..unit("web") }]);
    let request = |wish| Event::Request(Request { unit: UnitId(0), wish });

    scenario
        .exec("db")
        .exec("web")
        .at(10)
        .handle(request(Operation::Restart))
        .handle(request(Operation::Stop))
        .handle(request(Operation::Start));
    scenario.at(20).killed("web", SIGTERM).killed("db", SIGTERM).exec("db").exec("web");

    // A pending stop request is kept, too.
    scenario.at(30).handle(request(Operation::Stop)).handle(request(Operation::Start));
    scenario.at(40).killed("web", SIGTERM).killed("db", SIGTERM).exec("db").exec("web").assert_golden("stop-and-start");
}

#[test]
fn a_suspension_during_the_start_changes_neither_order_nor_time_limits() {
    let start_timeout = Some(Duration::from_secs(10));
    let ready = Ready::Probe(Probe { argv: vec!["ask".to_owned()], every: Duration::from_secs(1), ..Probe::default() });
    let mut scenario = Scenario::new(vec![
        Unit { ready: Ready::Notify, start_timeout, ..unit("db") },
        Unit { wants: vec![UnitId(0)], ..unit("web") },
        Unit { ready, start_timeout, ..unit("probed") },
    ]);
    scenario.exec("db").exec("probed").at(1_000).suspend(60_000).handle(Event::Tick);
    scenario.sends("db", Notice::ExtendTimeout(Duration::from_secs(5))).exit_probe("probed", 0);
    scenario.at(62_000).ready("db").exec("web").assert_golden("asleep-at-the-start");
}

#[test]
fn a_unit_whose_health_probes_fail_in_a_row_is_started_again() {
    let probe = Probe { argv: vec!["ask".to_owned()], every: Duration::from_secs(10), ..Probe::default() };
    let mut scenario = Scenario::new(vec![Unit { health: Some(Health { probe, fails: 2 }), ..unit("web") }]);
    scenario.exec("web").tick().exit_probe("web", 1).tick().exit_probe("web", 0);
    // A probe that cannot start for lack of resources does not count as a failure.
    scenario.tick().probe_exec_failed("web", ENOMEM).tick().exit_probe("web", 1);
    // The next probe hangs, which is the second failure.
    scenario.tick().tick().killed_probe("web").killed("web", SIGTERM).exec("web");
    scenario.tick().exit_probe("web", 0).assert_golden("health");
}

/// A service that is probed every ten seconds, and stopped after this many failures.
fn probed(fails: u32) -> Unit {
    let probe = Probe { argv: vec!["ask".to_owned()], every: Duration::from_secs(10), ..Probe::default() };
    Unit { health: Some(Health { probe, fails }), ..unit("web") }
}

#[test]
fn a_reload_of_health_counts_from_zero() {
    let mut scenario = Scenario::new(vec![probed(9)]);
    scenario.exec("web").tick().exit_probe("web", 1).tick().exit_probe("web", 1).status();
    scenario.at(21_000).reload(vec![probed(2)], &[]).status().tick().exit_probe("web", 1).status();
    // The reload kills the running probe, which does not count as a failure.
    scenario.tick().reload(vec![probed(1)], &[]).killed_probe("web").status();
    scenario.tick().reload(vec![unit("web")], &[]).killed_probe("web").status();
    // A reload adds a probe to a service that is up.
    scenario.at(60_000).reload(vec![probed(3)], &[]).tick().exit_probe("web", 0).assert_golden("health-reload");
}

#[test]
fn a_suspended_node_fails_no_health_probe() {
    let mut scenario = Scenario::new(vec![probed(1)]);
    scenario.exec("web").tick().suspend(60_000).handle(Event::Tick).exit_probe("web", 0);
    scenario.tick().suspend(60_000).handle(Event::Tick).exit_probe("web", 0);
    // A suspend extends the timeout of a probe only once.
    scenario
        .tick()
        .suspend(6_000)
        .handle(Event::Tick)
        .suspend(6_000)
        .handle(Event::Tick)
        .assert_golden("health-asleep");
}

#[test]
fn a_health_probe_that_cannot_be_executed_harms_no_service() {
    let mut scenario = Scenario::new(vec![probed(1)]);
    scenario
        .exec("web")
        .tick()
        .probe_exec_failed("web", ENOENT)
        .status()
        .tick()
        .probe_exec_failed("web", EACCES)
        .status();
    scenario.tick().exit_probe("web", 0).assert_golden("health-not-run");
}

#[test]
fn a_unit_with_a_pid_file_is_up_when_its_daemon_is_known() {
    let mut daemon = Unit { ready: Ready::Notify, ..unit("daemon") };
    daemon.attributes.pid_file = Some("/run/daemon.pid".to_owned());
    let main_pid = |pid, group| Notice::MainPid { pid: Pid(pid), group };
    let mut scenario = Scenario::new(vec![daemon]);
    scenario.exec("daemon").sends("daemon", main_pid(1, None)).sends("daemon", main_pid(900, Some(Pid(900))));
    scenario.handle(Event::Shutdown(Goal::Exit)).assert_golden("pid-file");
}

#[test]
fn a_daemon_that_wrote_no_pid_file_is_up_when_it_is_found() {
    let mut daemon = Unit { ready: Ready::Notify, ..unit("daemon") };
    daemon.attributes.pid_file = Some("/run/daemon.pid".to_owned());
    let mut scenario = Scenario::new(vec![daemon, Unit { needs: vec![need(0)], ..unit("web") }]);
    scenario.exec("daemon").at(10_000).continues_as(900).exit("daemon", 0).exec("web").assert_golden("no-pid-file");
}

#[test]
fn a_stop_command_is_not_told_of_a_restart_that_never_comes() {
    let start_timeout = Some(Duration::from_secs(5));
    let slow = Unit { ready: Ready::Notify, start_timeout, stop: Some(vec!["undo".to_owned()]), ..unit("slow") };
    let mut scenario = Scenario::new(vec![
        Unit { restart: Restart::Never, ..slow.clone() },
        Unit { name: "again".to_owned(), ..slow },
    ]);
    scenario.exec("slow").exec("again").tick().assert_golden("stopping-for-good");
}

#[test]
fn a_unit_that_is_no_longer_skipped_waits_for_its_wants() {
    let when = |path: &str| clusteros_init::units::unit::When { path: Some(path.to_owned()), ..Default::default() };
    let units = |path: &str| {
        let db = Unit { ready: Ready::Notify, when: when(path), ..unit("db") };
        vec![db, Unit { when: when(path), wants: vec![UnitId(0)], ..unit("web") }]
    };
    let mut scenario = Scenario::new(units("/a"));

    // At the first start, `web` times out waiting for `db`.
    scenario.exec("db").at(30_000).tick().exec("web").at(40_000).ready("db");

    scenario.at(50_000).reload(units("/b"), &[("db", "there is no /b"), ("web", "there is no /b")]);
    scenario.killed("db", SIGTERM).killed("web", SIGTERM).at(90_000).reload(units("/b"), &[]).exec("db").status();
    scenario.at(91_000).ready("db").exec("web").assert_golden("wants-after-skip");
}

#[test]
fn a_reload_does_not_report_stopped_units_as_restarted() {
    let when = |path: &str| clusteros_init::units::unit::When { path: Some(path.to_owned()), ..Default::default() };
    let units = |path: &str, word: &str| {
        let disk = Unit { when: when(path), exec: vec![word.to_owned()], ..unit("disk") };
        vec![disk, Unit { needs: vec![need(0)], exec: vec![word.to_owned()], ..unit("web") }]
    };
    let mut scenario = Scenario::new(units("/a", "old"));
    let skip = [("disk", "there is no /b")];
    scenario.exec("disk").at(10).reload(units("/b", "old"), &skip).killed("disk", SIGTERM).killed("web", SIGTERM);
    scenario.handle(Event::Request(Request { unit: UnitId(1), wish: Operation::Restart }));
    scenario.at(20).reload(units("/b", "new"), &skip).assert_golden("reload-idle");
}

#[test]
fn the_cause_is_named_where_a_program_may_not_be_executed_or_has_a_tilde() {
    let home = Unit { exec: vec!["~/web".to_owned()], ..unit("home") };
    let mut scenario = Scenario::new(vec![unit("web"), home]);
    scenario.exec_failed("web", EACCES).exec_failed("home", ENOENT).assert_golden("not-executable");
}

#[test]
fn a_missing_stop_or_finish_command_causes_one_warning() {
    let gone = Some(vec!["gone".to_owned()]);
    let mut scenario = Scenario::new(vec![Unit { stop: gone.clone(), finish: gone, ..unit("a") }]);
    let request = |wish| Event::Request(Request { unit: UnitId(0), wish });

    scenario
        .exec("a")
        .handle(request(Operation::Restart))
        .command_not_found("a", Role::Stop)
        .killed("a", SIGTERM)
        .command_not_found("a", Role::Finish);

    // A different error is logged again.
    scenario.exec("a").handle(request(Operation::Stop)).exit_stop("a", 3).killed("a", SIGTERM).exit_finish("a", 4);

    scenario.assert_golden("commands-not-there");
}
