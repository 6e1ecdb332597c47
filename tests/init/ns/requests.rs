//! Tests requests to PID 1: queued signals with a number as their value.
//!
//! In tables and commands, `@` stands for the node's directory.
//!
//! Tags: host, guest-slow

use clusteros_init::sys::signal::queue;
use clusteros_init::units::control::request::{SIGNAL, number};
use clusteros_init::units::unit::{Operation, Request, UnitId};

use kit::need;
use kit::{Node, Plan, SOON, wait_until};

const TWO_UNITS: &str =
    "[unit.a]\nexec = [\"sleep\", \"1000\"]\n[unit.b]\nexec = [\"sleep\", \"1000\"]\nbinds = [\"a\"]\n";

/// Queues a request for the unit with this index in this generation of the table.
#[track_caller]
fn queue_request(node: &Node, unit: u16, wish: Operation, generation: u64) {
    let number = number(Request { unit: UnitId(unit), wish }, generation);
    let sent = queue(node.pid, SIGNAL, number);
    assert!(sent.is_ok(), "{wish:?} to unit {unit}: {sent:?}");
}

/// Waits until the status document has these numbers of accepted and refused requests.
#[track_caller]
fn wait_counts(node: &Node, taken: u64, refused: u64) {
    let wanted = format!("\"requests\":{{\"taken\":{taken},\"refused\":{refused},");
    let head = || node.read("run/cluster-os/status.json").lines().next().unwrap_or_default().to_owned();
    assert!(kit::within(SOON, || head().contains(&wanted)), "{wanted} is not in {}", head());
}

/// Tags: host
#[test]
fn a_thousand_requests_at_once_lose_none() {
    need!(kit::no_namespaces());
    let table: String = ('a'..='j').map(|name| format!("[unit.{name}]\nexec = [\"sleep\", \"1000\"]\n")).collect();
    let mut node = Plan::new("burst").table(&table).start();
    for unit in 'a'..='j' {
        node.wait_state(&unit.to_string(), "up");
    }

    // PID 1 is stopped until all requests are in its queue.
    node.pause();
    let wishes = [Operation::Restart, Operation::Start, Operation::Stop, Operation::Start];
    for (at, wish) in (0..1_000_u16).zip(wishes.into_iter().cycle()) {
        queue_request(&node, at % 10, wish, 1);
    }
    node.resume();

    wait_counts(&node, 1_000, 0);
    for unit in 'a'..='j' {
        wait_until(&format!("{unit} has counted 100 requests"), SOON, || {
            node.unit(&unit.to_string()).contains("\"requests\":100,")
        });
    }

    // The last request for the unit at `index` is request number 990 + `index`. The operations repeat in a cycle of
    // four, in which the third is a stop.
    for (index, unit) in ('a'..='j').enumerate() {
        let state = if (990 + index) % 4 == 2 { "off" } else { "up" };
        node.wait_state(&unit.to_string(), state);
    }

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn stale_and_invalid_requests_are_refused() {
    need!(kit::no_namespaces());
    let node = Plan::new("stale").table(TWO_UNITS).start();
    node.wait_state("b", "up");
    node.wait_state("logd", "up");
    let before = (node.unit_pid("a"), node.unit_pid("b"));

    // A request for another generation of the table.
    queue_request(&node, 0, Operation::Stop, 2);
    wait_counts(&node, 0, 1);
    node.wait_for("out", "unable to take a request from pid 0 user 0: it was made for another unit table; nothing was changed, ask again");

    // A request for a unit that does not exist.
    queue_request(&node, 3, Operation::Stop, 1);
    wait_counts(&node, 0, 2);
    kit::assert_contains(node.read("run/cluster-os/status.json"), "there is no unit number 3; nothing was changed");

    // A signal without a value, and values that are not requests.
    node.signal(SIGNAL);
    wait_counts(&node, 0, 3);
    for stray in [0, 1, -1, 0x1234_5678] {
        let sent = queue(node.pid, SIGNAL, stray);
        assert!(sent.is_ok(), "{sent:?}");
    }
    wait_counts(&node, 0, 7);
    kit::assert_contains(node.read("run/cluster-os/status.json"), "its number is not a request");

    // logd belongs to PID 1, so the state machine refuses the request.
    queue_request(&node, 2, Operation::Stop, 1);
    wait_counts(&node, 0, 8);
    node.wait_for("out", "pid 0 user 0 asks to stop logd");
    node.wait_for("out", "unable to stop logd: it belongs to PID 1 itself; nothing was changed");

    assert_eq!((node.unit_pid("a"), node.unit_pid("b")), before);
}

#[test]
fn a_start_request_during_a_shutdown_is_refused() {
    need!(kit::no_namespaces());
    let deaf = "[unit.deaf]\nexec = [\"sh\", \"-c\", \"trap '' TERM; echo up > @/events; until [ -e @/go ]; do sleep 0.02; done\"]\nstop-timeout = \"10m\"\n";
    let mut node = Plan::new("late")
        .table(&format!("{deaf}[unit.off]\nexec = [\"sleep\", \"1000\"]\nenabled = false\n"))
        .arguments(kit::LONG_BUDGET)
        .start();
    node.wait_for("events", "up");
    node.wait_state("deaf", "up");

    node.signal(libc::SIGTERM);
    node.wait_state("deaf", "stopping");

    queue_request(&node, 1, Operation::Start, 1);
    wait_counts(&node, 0, 1);
    node.wait_for("out", "unable to start off: the node is shutting down; nothing was changed");

    std::fs::write(node.dir.join("go"), "").expect("a file");
    assert_eq!(node.end(), 0);
}
