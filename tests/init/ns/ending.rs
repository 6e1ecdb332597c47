//! Tests how a node shuts down: by each signal, with services that ignore TERM, with a command beside the table, and on
//! a machine.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest

use clusteros_init::base::signal::RTMIN;
use clusteros_init::units::control::signal::FORCE_SHUTDOWN;
use kit::need;
use kit::{Plan, SOON, wait_until};

const SLEEPER: &str = "[unit.sleeper]\nexec = [\"sh\", \"-c\", \"trap 'echo bye >> @/events; exit' TERM; echo up >> @/events; while :; do sleep 0.02; done\"]\n";

#[test]
fn every_shutdown_signal_stops_a_container() {
    need!(kit::no_namespaces());
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT, libc::SIGPWR, RTMIN + 3, RTMIN + 4] {
        let mut node = Plan::new("ends").table(SLEEPER).start();
        node.wait_for("events", "up");
        node.signal(signal);
        // The status would be 1 if a timeout had expired.
        assert_eq!(node.end(), 0, "signal {signal}");
        assert!(node.read("events").contains("bye"), "signal {signal}");
    }
}

#[test]
fn a_service_that_ignores_term_is_killed() {
    need!(kit::no_namespaces());
    let table = "[unit.deaf]\nexec = [\"sh\", \"-c\", \"trap '' TERM; echo up > @/events; while :; do sleep 1; done\"]\nstop-timeout = \"500ms\"\n";
    let mut node = Plan::new("deaf").table(table).start();
    node.wait_for("events", "up");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 1);
}

#[test]
fn a_stopped_service_ends_too() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("stopped").table(SLEEPER).start();
    node.wait_for("events", "up");
    node.wait_state("sleeper", "up");
    let sleeper = node.unit_pid("sleeper").expect("it runs");
    kit::kill(sleeper, libc::SIGSTOP);
    wait_until("it is stopped", SOON, || kit::fact(sleeper, "State").starts_with('T'));
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    kit::assert_contains(node.read("events"), "bye");
}

/// `db` ends its stop when the file `go` exists.
const SLOW_DB: &str = r#"
[unit.db]
exec = ["sh", "-c", "trap 'until [ -e @/go ]; do sleep 0.02; done; echo saved >> @/events; exit' TERM; echo up >> @/events; while :; do sleep 0.02; done"]
stop-timeout = "60s"
"#;

#[test]
fn asking_twice_is_asking_once() {
    need!(kit::no_namespaces());
    let web = r#"unit.web = { exec = ["sleep", "1000"], needs = ["db"], finish = ["sh", "-c", "kill -INT 1"] }"#;
    let mut node = Plan::new("twice").table(&[web, SLOW_DB].concat()).start();
    node.wait_for("events", "up");
    node.running("web");

    node.signal(RTMIN + 4);
    node.wait_for("out", "stopping db");
    node.wait_for("out", "(INT)");
    // One INT from outside is a runtime's `STOPSIGNAL`.
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGQUIT, libc::SIGPWR, RTMIN + 3, RTMIN + 4, RTMIN + 5] {
        node.signal(signal);
    }
    node.wait_for("out", "RTMIN+5");
    std::fs::write(node.dir.join("go"), "").unwrap();

    assert_eq!(node.end(), 0);
    kit::assert_contains(node.read("events"), "saved");
    kit::assert_lacks(node.read("out"), "hurry");
}

#[test]
fn a_second_ctrl_c_hurries_and_a_further_force_kills_at_once() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("third").table(SLOW_DB).start();
    node.wait_for("events", "up");

    node.signal(libc::SIGINT);
    node.wait_for("out", "stopping db");
    // A hurried shutdown waits only one more second. So the test pauses PID 1, to make both signals pending together.
    node.pause();
    node.signal(libc::SIGINT);
    clusteros_init::sys::signal::queue(node.pid, RTMIN + 4, FORCE_SHUTDOWN).unwrap();
    node.resume();

    assert_eq!(node.end(), 1);
    kit::assert_contains(node.read("out"), "asked again to hurry");
    kit::assert_contains(node.read("out"), "db gently: the shutdown does not wait");
}

#[test]
fn initctl_hurries_a_shutdown_with_force() {
    need!(kit::no_namespaces());
    let script = format!(
        "until [ -e @/events ]; do sleep 0.02; done; {} shutdown --force",
        kit::beside_init("initctl").display()
    );
    let asker = format!("[unit.asker]\nexec = [\"sh\", \"-c\", \"{script}; exec sleep 1000\"]\n");
    let mut node = Plan::new("force").table(&[SLOW_DB, &asker].concat()).start();

    assert_eq!(node.end(), 1);
    kit::assert_contains(node.read("out"), "asked to hurry");
}

/// Like a JVM beside nginx, the helper catches the stop signal of its unit, and continues.
#[test]
fn a_process_that_outlives_another_stop_signal_gets_term() {
    need!(kit::no_namespaces());
    let table = r#"
[unit.web]
exec = ["sh", "-c", "sh -c \"$HELPER\" & trap exit USR1; while :; do sleep 0.02; done"]
env = { HELPER = "trap : USR1; trap 'echo saved >> @/events; exit' TERM; echo up >> @/events; while :; do sleep 0.02; done" }
stop-signal = "USR1"
stop-timeout = "2s"
"#;
    let mut node = Plan::new("jvm").table(table).start();
    node.wait_for("events", "up");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    kit::assert_contains(node.read("events"), "saved");
}

#[test]
fn the_exit_of_the_command_stops_the_units_of_the_table() {
    need!(kit::no_namespaces());
    let call = ["--", "sh", "-c", "grep -q up @/events && exit 6"];
    let table = format!(
        "{SLEEPER}[unit.first]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"while ! grep -q up @/events; do sleep 0.02; done\"]\n"
    );
    let mut node = Plan::new("both").table(&table).arguments(&call).start();
    assert_eq!(node.end(), 6);
    kit::assert_contains(node.read("events"), "bye");
}

#[test]
fn a_fault_signal_from_another_process_has_no_effect() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("sent").table(SLEEPER).start();
    node.wait_for("events", "up");
    for fault in [libc::SIGSEGV, libc::SIGABRT, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGTRAP, libc::SIGSYS] {
        node.signal(fault);
    }
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn the_signal_selects_power_off_halt_or_reboot() {
    need!(kit::no_namespaces());
    // In a pid namespace, reboot(2) kills PID 1: by SIGHUP for a reboot, and otherwise by SIGINT.
    for (signal, status) in [
        (libc::SIGPWR, 128 + libc::SIGINT),
        (RTMIN + 4, 128 + libc::SIGINT),
        (RTMIN + 3, 128 + libc::SIGINT),
        (RTMIN + 5, 128 + libc::SIGHUP),
        (libc::SIGINT, 128 + libc::SIGHUP),
    ] {
        let mut node = Plan::new("machine").table(SLEEPER).arguments(&["--mode", "appliance"]).start();
        node.wait_for("events", "up");

        // A machine ignores TERM.
        node.signal(libc::SIGTERM);
        node.wait_for("out", "TERM");
        kit::assert_lacks(node.read("events"), "bye");

        node.signal(signal);
        assert_eq!(node.end(), status, "signal {signal}");
        kit::assert_contains(node.read("events"), "bye");
    }
}

#[test]
fn a_machine_with_a_damaged_table_starts_the_last_good_one() {
    need!(kit::no_namespaces());
    let with_damaged_table = "sh -c 'echo nonsense > @/units.toml; exec \"$@\"' sh {}";
    let with_last_good_table = "sh -c 'mkdir -p /var/lib/cluster-os/last-good-table && cp @/units.toml /var/lib/cluster-os/last-good-table/000.toml && echo nonsense > @/units.toml && exec \"$@\"' sh {}";

    let node = Plan::new("kept").table(SLEEPER).arguments(&["--mode", "appliance"]).start();
    node.wait_for("events", "up");
    let is_kept = || node.read("lib/cluster-os/last-good-table/000.toml") == node.read("units.toml");
    wait_until("the table is kept", SOON, is_kept);

    let node = Plan::new("damaged")
        .table(SLEEPER)
        .started_as(with_last_good_table)
        .arguments(&["--mode", "appliance"])
        .start();
    node.wait_for("events", "up");
    assert!(node.read("out").contains("the unit table is damaged; starting the last good one"), "{}", node.read("out"));

    let node =
        Plan::new("lost").table(SLEEPER).started_as(with_damaged_table).arguments(&["--mode", "appliance"]).start();
    node.wait_for("out", "unable to find a last good unit table");
    node.wait_state("logd", "up");
}

/// Tags: host, loop, guest, emulated
#[test]
fn a_service_behind_a_shell_gets_its_stop_timeout() {
    need!(kit::no_namespaces());
    // TERM kills the outer shell. The inner shell runs its trap.
    let unit_behind_shell = |name: &str, trap: &str, timeout: &str| {
        let script = format!("trap '{trap}' TERM; echo up >> @/{name}; while :; do sleep 0.02; done");
        format!(
            "[unit.{name}]\nexec = [\"sh\", \"-c\", \"sh -c \\\"{script}\\\"; echo never\"]\nstop-timeout = \"{timeout}\"\n"
        )
    };
    let units = [
        unit_behind_shell("slow", "sleep 0.3; echo flushed >> @/slow; exit", "10s"),
        unit_behind_shell("deaf", "", "2s"),
    ];

    let mut node = Plan::new("behind").table(&units.concat()).start();
    for name in ["slow", "deaf"] {
        node.wait_for(name, "up");
    }

    node.signal(libc::SIGTERM);

    assert_eq!(node.end(), 1, "one had to be killed");
    assert_eq!(node.read("slow"), "up\nflushed\n");
    let out = node.read("out");
    let waited = kit::seconds_after(&out, "unable to stop deaf gently: still there after ");
    assert!(waited.is_some_and(|seconds| seconds >= 2.0), "{out}");
}
