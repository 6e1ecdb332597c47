//! Tests a thousand re-execs of PID 1 in a row, under load: no child, log line, request or descriptor may be lost.
//!
//! Tags: host, loop

use std::time::{Duration, Instant};

use clusteros_init::sys::signal::queue;
use clusteros_init::units::control::request::{SIGNAL, number};
use clusteros_init::units::control::status::Status;
use clusteros_init::units::unit::{Operation, Request, UnitId};

use crate::reexec::{Reexecs, reexec_counts};
use kit::need;
use kit::notify_service;
use kit::{Node, Plan, SOON, wait_until};

const REEXEC_COUNT: u64 = 1_000;

/// A table with silent, writing, crashing and missing programs.
fn table() -> String {
    let counts = "i=0; while :; do i=$((i+1)); echo line $i; [ $((i%100)) -ne 0 ] || sleep 0.01; done";
    let counter = |name: &str| {
        format!("[unit.{name}]\nexec = [\"sh\", \"-c\", \"{counts}\"]\nlog = {{ size = \"256M\", keep = 1 }}\n")
    };
    format!(
        "[unit.quiet]\nexec = [\"sleep\", \"10000\"]\n{}{}\
         [unit.crasher]\nexec = [\"false\"]\nbackoff = \"20ms..50ms\"\n\
         [unit.absent]\nexec = [\"/no/such/program\"]\nbackoff = \"1s..10m\"\n\
         [unit.speaker]\nexec = {}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\" }}\n\
         [unit.dier]\nexec = [\"sh\", \"-c\", \"(true &); sleep 0.05\"]\nbackoff = \"20ms..50ms\"\n",
        counter("one"),
        counter("two"),
        notify_service::exec()
    )
}

/// The number `key` in the line of `unit` in the status document.
fn unit_field(node: &Node, unit: &str, key: &str) -> u64 {
    let line = node.unit(unit);
    let value = line.split(&format!("\"{key}\":")).nth(1).unwrap_or_default();
    value.chars().take_while(char::is_ascii_digit).collect::<String>().parse().unwrap_or(0)
}

/// The milliseconds from the start of PID 1 to the end of the backoff of `absent`. Both times are from one status
/// document, because each document converts them to the wall clock anew.
fn backoff_deadline(node: &Node) -> u64 {
    let status: Status = serde_json::from_str(&node.read("run/cluster-os/status.json")).expect("a status document");
    let unit = status.units.iter().find(|unit| unit.name == "absent");
    unit.and_then(|unit| unit.until).expect("a deadline") - status.started
}

/// The number of lines in the log of `unit`. They must be numbered without a gap. An incomplete
/// last line does not count.
#[track_caller]
fn count_numbered_lines(node: &Node, unit: &str) -> u64 {
    let files = [format!("log/cluster-os/{unit}.log.1"), format!("log/cluster-os/{unit}.log")];
    let text: String = files.iter().map(|file| node.read(file)).collect();
    let mut count = 0;
    let whole = text.rfind('\n').map_or("", |end| &text[..=end]);
    for line in whole.lines() {
        count += 1;
        let number = line.rsplit_once("line ").and_then(|(_, number)| number.parse::<u64>().ok());
        assert_eq!(number, Some(count), "{unit}: {line}");
    }
    count
}

/// Values from before the first re-exec. One reading of them is not reliable, so each is chosen from many samples.
struct Baseline {
    /// The open files of PID 1. While a unit starts, PID 1 also has an exec pipe open. So this is the smallest sample.
    open_files: Vec<String>,
    /// The end of the backoff of `absent` on the wall clock. A status document has times that are too early if PID 1
    /// was preempted between reading its two clocks. So this is the latest sample.
    wall_deadline: u64,
}

/// Takes samples until `crasher` and `dier` have each restarted twice.
#[track_caller]
fn sample_baseline(node: &Node) -> Baseline {
    let restarts = |unit: &str| unit_field(node, unit, "restarts");
    let crasher_goal = restarts("crasher") + 2;
    let dier_goal = restarts("dier") + 2;
    let mut open_files = node.open_files();
    let mut wall_deadline = unit_field(node, "absent", "until");

    wait_until("both have started twice more", SOON, || {
        wall_deadline = wall_deadline.max(unit_field(node, "absent", "until"));
        let fewest = (0..100).map(|_| node.open_files()).min_by_key(Vec::len).expect("a sample");
        if fewest.len() <= open_files.len() {
            open_files = fewest;
        }
        restarts("crasher") >= crasher_goal && restarts("dier") >= dier_goal
    });
    Baseline { open_files, wall_deadline }
}

#[test]
fn a_thousand_reexecs_under_load_lose_nothing() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("thousand").table(&table()).output(std::process::Stdio::null()).start();
    let lasting = ["quiet", "one", "two", "speaker", "logd"];
    for unit in lasting {
        node.wait_state(unit, "up");
    }
    node.wait_state("absent", "backoff");

    let pids = |node: &Node| lasting.map(|unit| node.unit_pid(unit));
    let Baseline { open_files: open_before, wall_deadline } = sample_baseline(&node);
    let pids_before = pids(&node);
    let deadline_before = backoff_deadline(&node);

    let mut requests_sent = 0;
    let mut restarts = 0;
    let mut slowest = Duration::ZERO;
    let began = Instant::now();
    for round in 1..=REEXEC_COUNT {
        let sent = Instant::now();
        node.signal(libc::SIGUSR2);
        for unit in 0..4 {
            // A start request for a running unit changes nothing, but PID 1 counts it.
            let signal_value = number(Request { unit: UnitId(unit), wish: Operation::Start }, 1);
            queue(node.pid, SIGNAL, signal_value).expect("a queued request");
            requests_sent += 1;
        }
        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node).done == round);
        slowest = slowest.max(sent.elapsed());
        let restarts_now = unit_field(&node, "crasher", "restarts");
        assert!(restarts_now >= restarts, "renewal {round}: {restarts_now} restarts after {restarts}");
        restarts = restarts_now;
    }

    let took = began.elapsed();
    assert_eq!(reexec_counts(&node), Reexecs::on_request(REEXEC_COUNT));
    assert_eq!(pids(&node), pids_before);
    wait_until("every request is taken", SOON, || {
        let head = node.read("run/cluster-os/status.json").lines().next().unwrap_or_default().to_owned();
        head.contains(&format!("\"requests\":{{\"taken\":{requests_sent},\"refused\":0,"))
    });

    let mut open_now = Vec::new();
    // Takes many samples again, since a moment without an exec pipe may last less than a millisecond.
    let is_unchanged = kit::within(SOON, || {
        (0..100).any(|_| {
            open_now = node.open_files();
            open_now == open_before
        })
    });
    assert!(is_unchanged, "it had open {open_before:?}\nit has open {open_now:?}");

    // Each of the two times is rounded to a millisecond.
    let moved = backoff_deadline(&node).abs_diff(deadline_before);
    assert!(moved <= 2, "the deadline of a backoff moved by {moved} ms");
    wait_until("the deadline is at the same time of day", SOON, || {
        unit_field(&node, "absent", "until").abs_diff(wall_deadline) <= 20
    });
    assert!(restarts > 100, "{restarts}");
    wait_until("no zombie is left", SOON, || kit::zombies(node.pid) == 0);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);

    let one = count_numbered_lines(&node, "one");
    let two = count_numbered_lines(&node, "two");
    assert!(one > 1_000, "{one} lines");
    assert!(two > 1_000, "{two} lines");

    let init_log = node.read("log/cluster-os/init.log");
    // The duration of a re-exec in milliseconds, from its log line.
    let span = |line: &str| {
        let text = line.split("went on as version").nth(1)?.split("after ").nth(1)?;
        text.strip_suffix(" ms")?.parse::<u64>().ok()
    };
    let spans: Vec<u64> = init_log.lines().filter_map(span).collect();
    eprintln!(
        "{REEXEC_COUNT} renewals in {took:.1?}: {:.1?} each with its trial, the slowest {slowest:.1?}; from exec to \
         the next turn {:.1} ms; {requests_sent} requests taken, {one} + {two} lines, each there once and whole, \
         {restarts} restarts of a crasher",
        took / REEXEC_COUNT as u32,
        spans.iter().sum::<u64>() as f64 / spans.len().max(1) as f64,
    );
}
