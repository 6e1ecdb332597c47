//! Tests PID 1 under long load and without any: thousands of orphans, a reader that blocks, floods
//! of signals, and idleness.
//!
//! In tables and commands, `@` stands for the node's directory.
//!
//! Tags: host, loop, guest-slow

use std::time::{Duration, Instant};

use kit::need;
use kit::{EVENTUALLY, Plan, SOON, wait_until};

/// Tags: host, loop
#[test]
fn twenty_thousand_orphans_leave_no_zombie() {
    need!(kit::no_namespaces());
    let script = "i=0; while [ $i -lt 20000 ]; do (true &); i=$((i+1)); done; echo done > @/done; exec sleep 1000";
    let mut node = Plan::new("storm").table(&format!("[unit.storm]\nexec = [\"sh\", \"-c\", \"{script}\"]\n")).start();
    wait_until("the storm is over", EVENTUALLY, || node.read("done").contains("done"));
    // The last orphans may still be exiting.
    wait_until("only the unit and logd are left", SOON, || kit::children(node.pid).len() == 2);
    assert_eq!(kit::zombies(node.pid), 0);
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn an_idle_pid_1_never_wakes_up() {
    need!(kit::no_namespaces());
    let node = Plan::new("idle")
        .table(
            "[unit.web]\nexec = [\"sleep\", \"1000\"]\n[unit.say]\nexec = [\"sleep\", \"1000\"]\nready = \"notify\"\n",
        )
        .start();
    node.wait_state("web", "up");
    let switches = || (node.fact("voluntary_ctxt_switches"), node.fact("nonvoluntary_ctxt_switches"));
    node.wait_state("logd", "up");
    node.running_as("say", "sleep");
    node.wait_idle();

    let before = switches();
    std::thread::sleep(Duration::from_secs(20));
    assert_eq!(switches(), before);
}

#[test]
fn a_stuck_stdout_does_not_stall_pid_1() {
    need!(kit::no_namespaces());
    let table = "[unit.loud]\nexec = [\"sh\", \"-c\", \"yes | head -c 500000; echo over > @/over; exec sleep 1000\"]\n";
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let mut node = Plan::new("stuck").table(table).output(writer.into()).start();
    node.wait_state("loud", "up");

    for _ in 0..50 {
        node.signal(libc::SIGUSR1);
    }
    // The status document can reappear only if PID 1 still handles signals.
    std::fs::remove_file(node.dir.join("run/cluster-os/status.json")).expect("the status document");

    node.signal(libc::SIGUSR1);
    node.wait_state("loud", "up");

    // A reader that has closed the pipe is not waited for.
    drop(reader);
    node.wait_for("over", "over");

    node.signal(libc::SIGTERM);
    node.end();
}

#[test]
fn a_flood_of_signals_fills_no_log() {
    need!(kit::no_namespaces());
    let flood =
        "while [ ! -e @/stop ]; do kill -USR1 1; kill -USR2 1; kill -HUP 1; kill -CHLD 1; done; exec sleep 1000";
    let began = Instant::now();
    let mut node = Plan::new("flood").table(&format!("[unit.flood]\nexec = [\"sh\", \"-c\", \"{flood}\"]\n")).start();
    node.wait_for("out", "2 of 2 units up");

    std::thread::sleep(Duration::from_secs(2));
    let lines = node.read("out").lines().count();
    let took = began.elapsed();

    // The flood may cause fewer than 200 log lines a second.
    assert!((lines as f64) < 200.0 * took.as_secs_f64(), "{lines} lines in {took:?}");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}
