//! Tests that a running unit is stopped and cleaned up with the settings from its start, even after a reload.

use clusteros_init::units::unit::{Event, Kind, Operation, Request, Restart, Signal, Unit, UnitId};
use libc::{SIGINT, SIGQUIT, SIGTERM};

use crate::scenario::Scenario;
use crate::unit;

fn request(unit: u16, wish: Operation) -> Event {
    Event::Request(Request { unit: UnitId(unit), wish })
}

/// Marks the stop and finish commands of `unit` and their environment with `word`.
fn with_cleanup_word(word: &str, unit: Unit) -> Unit {
    let command = |name: &str| Some(vec![name.to_owned(), word.to_owned()]);
    let mut unit = Unit { stop: command("undo"), finish: command("clean"), ..unit };
    unit.env.insert("AT".to_owned(), word.to_owned());
    unit
}

#[test]
fn a_changed_unit_is_stopped_with_its_old_commands() {
    let units = |word: &str| {
        let mount = Unit { kind: Kind::Oneshot, restart: Restart::OnFailure, ..unit("mount") };
        vec![with_cleanup_word(word, mount), with_cleanup_word(word, unit("web"))]
    };
    let mut scenario = Scenario::new(units("old"));

    scenario.exec("mount").exec("web").exit("mount", 0).exit_finish("mount", 0).at(10).reload(units("new"), &[]);
    scenario.stop_settings("mount").stop_settings("web");

    // The table changes again while the old stop command runs.
    scenario.at(20).reload(units("newer"), &[]).stop_settings("mount").stop_settings("web");
    scenario.exit_stop("mount", 0).exec("mount").stop_settings("mount").exit("mount", 0).exit_finish("mount", 0);
    scenario
        .exit_stop("web", 0)
        .killed("web", SIGTERM)
        .stop_settings("web")
        .exit_finish("web", 0)
        .exec("web")
        .stop_settings("web");

    scenario.assert_golden("reload-undoes-the-old");
}

#[test]
fn changed_stop_settings_apply_from_the_next_start() {
    let web = |signal, stop: Option<&str>| {
        vec![Unit { stop_signal: Signal(signal), stop: stop.map(|word| vec![word.to_owned()]), ..unit("web") }]
    };
    let mut scenario = Scenario::new(web(SIGQUIT, None));

    scenario.exec("web").at(10).reload(web(SIGINT, Some("new")), &[]).stop_settings("web");
    scenario.at(20).handle(request(0, Operation::Restart)).killed("web", SIGQUIT).exec("web").stop_settings("web");

    // A change that is reverted has no effect.
    scenario.at(30).reload(web(SIGQUIT, None), &[]).reload(web(SIGINT, Some("new")), &[]).stop_settings("web");

    // The unit is removed, and added again before it has stopped.
    scenario.at(40).reload(vec![unit("other")], &[]).exec("other").at(50);
    let both = |web: Vec<Unit>| web.into_iter().chain([unit("other")]).collect::<Vec<Unit>>();
    scenario
        .reload(both(web(SIGTERM, Some("newest"))), &[])
        .stop_settings("web")
        .exit_stop("web", 0)
        .killed("web", SIGINT)
        .exec("web");

    scenario.stop_settings("web").assert_golden("stop-changes");
}
