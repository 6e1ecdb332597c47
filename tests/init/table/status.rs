//! Tests the status document, and the table that `initctl status` prints from it.

use std::sync::LazyLock;
use std::time::Duration;

use clusteros_init::initctl::display::status_table;
use clusteros_init::units::control::{Node, ReexecCounts, Reload, Status};
use clusteros_init::units::unit::{
    DependencyNames, ExitReason, Goal, History, Operation, Pid, Reason, RequestCounts, Signal, Time, UnitState,
    UnitView,
};

use kit::golden::assert_golden;

/// The current time on the monotonic clock.
const NOW: Time = Time::from_nanos(1_000_000_000_000);
/// The same moment on the wall clock, in milliseconds since 1970.
const WALL: u64 = 1_700_000_000_000;
static NO_HISTORY: LazyLock<History> = LazyLock::new(History::default);
static NOTHING: RequestCounts = RequestCounts { taken: 0, refused: 0, refusal: None };

/// The time `span` before `NOW`.
fn ago(span: Duration) -> Time {
    Time::ZERO + NOW.since(Time::ZERO).saturating_sub(span)
}

fn view<'a>(name: &'a str, state: &'static str, seconds_ago: u64) -> UnitView<'a> {
    UnitView {
        name,
        description: "",
        state: UnitState::named(state).expect("a state"),
        why: None,
        reason: None,
        pid: None,
        since: ago(Duration::from_secs(seconds_ago)),
        until: None,
        restarts: 0,
        last_exit: None,
        ready_after: None,
        failed_probes: None,
        schedule: None,
        catch_up: false,
        time_zone: None,
        gave_up: false,
        blocked: false,
        started: None,
        status: None,
        stop_failed: None,
        requests: &NOTHING,
        pending: None,
        history: &NO_HISTORY,
        dependencies: DependencyNames::default(),
    }
}

/// One unit in each state.
fn everything() -> Vec<UnitView<'static>> {
    vec![
        UnitView {
            description: "this node's identity",
            last_exit: Some(ExitReason::Code(0)),
            ready_after: Some(Duration::from_millis(41)),
            ..view("identity", "done", 190)
        },
        UnitView {
            pid: Some(Pid(23)),
            ready_after: Some(Duration::from_micros(1_500_400)),
            status: Some("wg0 in user space: no WireGuard in this kernel \u{1b}[31m\"red\" \\ ä"),
            ..view("wg0", "up", 12)
        },
        UnitView {
            pid: Some(Pid(40_321)),
            restarts: 3,
            last_exit: Some(ExitReason::Signal { signal: Signal(libc::SIGSEGV), core: true }),
            ..view("gossip", "up", 2)
        },
        UnitView { why: Some("waiting for gossip (up)".to_owned()), ..view("node-agent", "waiting", 7_500) },
        UnitView {
            why: Some("it exited with status 1; again in 3.2 s".to_owned()),
            until: Some(NOW + Duration::from_millis(3_250)),
            restarts: 12,
            last_exit: Some(ExitReason::Code(1)),
            ..view("k3s", "backoff", 0)
        },
        UnitView { why: Some("NODE_K3S_ENABLED is not set".to_owned()), ..view("extra", "skipped", 190) },
        view("unused", "off", 190),
        UnitView {
            pid: Some(Pid(9)),
            why: Some("not ready yet".to_owned()),
            until: Some(NOW + Duration::from_secs(29)),
            ..view("slow", "starting", 1)
        },
        UnitView {
            why: Some("SIGKILL did not end it".to_owned()),
            requests: Box::leak(Box::new(RequestCounts { taken: 2, refused: 1, refusal: Some("\"no\"".into()) })),
            pending: Some(Operation::Stop),
            last_exit: Some(ExitReason::Signal { signal: Signal(libc::SIGKILL), core: false }),
            ..view("disk", "stuck", 400_000)
        },
        UnitView { why: Some("exit 78 is permanent".to_owned()), ..view("broken", "failed", 5) },
    ]
}

#[test]
fn the_table_for_a_terminal() {
    let status = status(&everything(), None);
    let pages: Vec<String> = [120, 80, 50, 30]
        .iter()
        .map(|width| format!("{width}:\n{}", status_table::fitted(&status, *width, false)))
        .collect();
    assert_golden("status-fitted.txt", &pages.join("\n"));
}

#[test]
fn the_history_is_in_the_document() {
    let mut history = History::default();
    history.record(ago(Duration::from_secs(90)), UnitState::Waiting, None);
    history.record(ago(Duration::from_millis(88_500)), UnitState::Starting, None);
    history.record(ago(Duration::from_secs(80)), UnitState::Up, Some(Pid(23)));
    history.record(ago(Duration::from_secs(2)), UnitState::Backoff, None);
    history.explain("it was killed by SIGSEGV");
    let status = status(&[UnitView { history: &history, ..view("gossip", "backoff", 2) }], None);
    assert_golden("status-history.json", &status.to_json());
}

#[test]
fn a_status_without_a_known_reason_is_read() {
    let why = Some("it was not ready within 3 s; again in 1 s".to_owned());
    let text = status(&[UnitView { why, reason: Some(Reason::Watchdog), ..view("a", "backoff", 1) }], None).to_json();
    let reason = |member: &str| {
        let text = text.replace(r#""reason":"watchdog","#, member);
        serde_json::from_str::<Status>(&text).expect("a document").units[0].reason
    };
    assert_eq!(reason(r#""reason":"gave-up","#), Some(Reason::GaveUp));
    assert_eq!(reason(""), None);
    assert_eq!(reason(r#""reason":"of-tomorrow","#), None);
}

fn node() -> Node {
    Node {
        program: "clusteros-init 0.1.0".to_owned(),
        pid: 1,
        started: ago(Duration::from_secs(191)),
        requests: RequestCounts {
            taken: 2,
            refused: 1,
            refusal: Some("unable to stop disk: \"no\"; nothing was changed".into()),
        },
        table: Reload { generation: 1, ..Reload::default() },
        renewals: ReexecCounts { done: 1, refused: 1, refusal: Some("unable".to_owned()), broken: 0 },
        ..Node::default()
    }
}

fn status(views: &[UnitView<'_>], goal: Option<Goal>) -> Status {
    Status::new(views, goal, NOW, WALL, &node())
}

#[test]
fn the_table() {
    assert_golden("status-table.txt", &status(&everything(), None).table());
}

#[test]
fn the_document() {
    assert_golden("status.json", &status(&everything(), Some(Goal::PowerOff)).to_json());
}

#[test]
fn the_summary_counts_the_units_and_names_a_problem() {
    let summary = |views: &[UnitView<'_>], goal| status(views, goal).summary();
    let up = view("a", "up", 1);
    let waiting = UnitView { why: Some("waiting for identity (starting)".to_owned()), ..view("gossip", "waiting", 1) };
    assert_eq!(summary(&[], None), "0 of 0 units up");
    assert_eq!(summary(std::slice::from_ref(&up), None), "1 of 1 units up");
    assert_eq!(summary(&[up.clone(), waiting], None), "1 of 2 units up; gossip is waiting for identity (starting)");
    let why = Some("its health probe has failed".to_owned());
    let unhealthy = UnitView { why, failed_probes: Some(1), ..view("web", "up", 1) };
    assert_eq!(summary(&[unhealthy], None), "1 of 1 units up; web is unhealthy: its health probe has failed");
    assert_eq!(summary(&[up, view("b", "off", 1)], Some(Goal::Exit)), "stopping (exit): 1 of 1 units up");
}

#[test]
fn times_before_the_epoch_and_after_now() {
    let late = UnitView { since: NOW + Duration::from_secs(1), until: Some(Time::ZERO), ..view("a", "up", 0) };
    // The wall clock is at 5 ms, so times in the past would be negative. They become 0.
    let status = Status::new(&[late], None, NOW, 5, &node());
    assert_eq!(status.units[0].since, 1_005);
    assert_eq!(status.units[0].until, Some(0));
    assert_eq!(status.started, 0);
    kit::assert_contains(status.table(), "0ms");
}

#[cfg(feature = "ctl")]
#[test]
fn what_was_written_reads_back_equal() {
    for goal in [None, Some(Goal::Halt)] {
        let status = status(&everything(), goal);
        let back: Status = serde_json::from_str(&status.to_json()).unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(back, status);
    }
    // Unknown JSON fields, which a newer version may write, are ignored.
    let text = status(&[], None).to_json().replacen('{', "{\"new\":{\"x\":[1]},", 1);
    serde_json::from_str::<Status>(&text).expect("a status");
}

#[cfg(feature = "ctl")]
#[test]
fn every_character_reads_back_equal() {
    let mut all = String::new();
    for letter in (0..=0x17f).chain([0x2028, 0x2029, 0xfeff, 0xfffd, 0x1f600]).filter_map(char::from_u32) {
        all.push(letter);
    }
    let status = status(&[UnitView { why: Some(all), ..view("a", "up", 0) }], None);
    let back: Status = serde_json::from_str(&status.to_json()).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(back, status);
}
