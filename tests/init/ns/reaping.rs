//! Tests both ways of reaping: by the kernel if it supports that, and by the main loop of PID 1 otherwise.
//! `CLUSTEROS_REAP=loop` makes all tests of this directory use the loop.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

use clusteros_init::sys::pidfd::supports_kernel_reaping;
use nix::libc;

use crate::reexec::reexec_counts;
use kit::need;
use kit::{EVENTUALLY, Node, Plan, SOON, wait_until};

/// SIGCHLD as a bit of a mask.
const SIGCHLD_BIT: u64 = 1 << (libc::SIGCHLD - 1);

/// Whether this run tests the loop.
fn is_loop_mode() -> bool {
    std::env::var("CLUSTEROS_REAP").as_deref() == Ok("loop")
}

/// Whether the kernel reaps for this PID 1. PID 1 then does not block SIGCHLD.
fn kernel_reaps(node: &Node) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid)).expect("a status");
    let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:\t")).expect("a mask");
    u64::from_str_radix(mask, 16).expect("a number") & SIGCHLD_BIT == 0
}

/// The other tests and `tests/bench/gate` rely on this probe of the kernel's features.
#[test]
fn the_probe_finds_kernel_reaping_since_linux_6_16() {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").expect("the kernel's release");
    let parts = release.split(|character: char| !character.is_ascii_digit());
    let version: Vec<u32> = parts.take(2).map(|part| part.parse().expect("a number")).collect();
    assert!(supports_kernel_reaping() || version < vec![6, 16], "{release}");
}

#[test]
fn the_kernel_reaps_unless_the_loop_is_chosen() {
    need!(kit::no_namespaces());
    let table = "[unit.a]\nexec = [\"sleep\", \"1000\"]\n";
    let node = Plan::new("reaps").table(table).start();
    node.wait_state("a", "up");
    assert_eq!(kernel_reaps(&node), supports_kernel_reaping() && !is_loop_mode());
    let loops = Plan::new("reaps-itself").table(table).started_as("env CLUSTEROS_REAP=loop {}").start();
    loops.wait_state("a", "up");
    assert!(!kernel_reaps(&loops));
}

/// Tags: host, loop, command, guest
#[test]
fn the_kernel_reaps_after_the_first_orphan_of_a_command_unless_orphans_are_logged() {
    need!(kit::no_namespaces());
    let script = "trap 'exit 7' USR1; trap '(true &); echo orphan >>@/got' USR2; echo up >@/got; while :; do sleep 1000 & wait; done";
    // With `-w` or `-vvv` PID 1 logs each orphan, so it has to reap them itself.
    for (option, logs_orphans) in [("--", false), ("-w", true), ("-vvv", true)] {
        let mut node = Plan::new("reaps-command").arguments(&[option, "sh", "-c", script]).start();
        node.wait_for("got", "up");

        // PID 1 opens its own executable once it is idle, and then sleeps again.
        let has_opened_itself =
            || node.open_files().iter().any(|file| file.contains(kit::init().to_str().expect("text")));
        wait_until("PID 1 has settled", SOON, || has_opened_itself() && node.fact("State").starts_with('S'));
        assert!(!kernel_reaps(&node), "{option}");

        node.signal(libc::SIGUSR2);
        node.wait_for("got", "orphan");
        if !logs_orphans && supports_kernel_reaping() && !is_loop_mode() {
            wait_until("the kernel reaps", SOON, || kernel_reaps(&node));
        } else {
            node.wait_idle();
            assert!(!kernel_reaps(&node), "{option}");
        }

        node.signal(libc::SIGUSR1);
        assert_eq!(node.end(), 7, "{option}");
    }
}

#[test]
fn the_loop_reaps_a_daemon_without_a_pidfd() {
    need!(kit::no_namespaces());
    let table = "[unit.a]\nexec = [\"sh\", \"-c\", \"echo a >> @/starts; sleep 1000 &\"]\n";
    let node = Plan::new("reaps-daemon").table(table).started_as("env CLUSTEROS_REAP=loop {}").start();
    node.wait_for("out", "a goes on as process");
    node.signal(libc::SIGUSR2);
    wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node).done == 1);
    let open = node.open_files();
    assert!(!open.iter().any(|file| file.contains("pidfd") || file.contains("eventpoll")), "{open:?}");

    kit::kill(node.running("a"), libc::SIGKILL);
    node.wait_for("out", "it was killed by SIGKILL");
    node.wait_for("starts", "a\na\n");
}

/// An orphan does not wake PID 1 if the kernel reaps it, which needs Linux 6.16.
///
/// Tags: host
#[test]
fn an_orphan_costs_nothing() {
    need!(kit::no_namespaces());
    let storm = "while [ ! -e @/go ]; do sleep 0.01; done; i=0; while [ $i -lt 2000 ]; do (true &); i=$((i+1)); done; echo done > @/done; exec sleep 1000";
    let node = Plan::new("free").table(&format!("[unit.storm]\nexec = [\"sh\", \"-c\", \"{storm}\"]\n")).start();
    node.wait_state("storm", "up");
    node.wait_state("logd", "up");
    let switches = || node.fact("voluntary_ctxt_switches").parse::<u32>().expect("a number");
    node.wait_idle();
    let before = switches();

    fs::write(node.dir.join("go"), "").expect("go");
    wait_until("the storm is over", EVENTUALLY, || node.read("done").contains("done"));
    wait_until("no zombie is left", SOON, || kit::zombies(node.pid) == 0);

    // PID 1 may still have been doing its startup writes.
    let woken = switches() - before;
    assert_eq!(woken < 10, supports_kernel_reaping() && !is_loop_mode(), "PID 1 was woken {woken} times");
}

#[test]
fn unusual_exits_are_reported_exactly() {
    need!(kit::no_namespaces());
    let exec = kit::notify_service::exec_of(&std::env::current_exe().expect("our own path"))
        .replace("notify_service", "reaping::odd");
    let unit = |name: &str, odd: &str| {
        format!("[unit.{name}]\nexec = {exec}\nenv = {{ ODD = \"{odd}\" }}\nrestart = \"never\"\n")
    };
    let table = [unit("thread", "exec"), unit("abort", "abort")].concat();

    let mut node = Plan::new("odd").table(&table).start();

    node.wait_for("out", "unable to keep up thread: it exited with status 7");
    node.wait_for("out", "unable to keep up abort: it was killed by SIGABRT");

    node.signal(libc::SIGTERM);
    node.end();
}

/// Not a test: the node starts this program with `ODD` in its environment, and it exits in an unusual way.
#[test]
#[ignore = "not a test: the entry point of a service that exits in an unusual way"]
fn odd() {
    let Ok(how) = std::env::var("ODD") else { return };
    match how.as_str() {
        // Libtest runs this function in a thread that is not the leader of its process. exec makes it the leader.
        "exec" => drop(Command::new("sh").args(["-c", "exit 7"]).exec()),
        _ => std::process::abort(),
    }
}

/// Tags: host
#[test]
fn a_pid_that_is_reused_early_belongs_to_its_new_process() {
    need!(kit::no_namespaces());
    // Where PID 1 reaps, a zombie keeps its pid until PID 1 has handled the exit. So no pid can be reused early.
    if is_loop_mode() || !supports_kernel_reaping() {
        return;
    }
    let ns_last_pid = "/proc/sys/kernel/ns_last_pid";
    need!(fs::exists(ns_last_pid).unwrap_or(false), "this kernel has no ns_last_pid");

    let table = "[unit.a]\nexec = [\"sh\", \"-c\", \"echo a >> @/starts; exec sleep 1000\"]\nbackoff = \"10ms\"\nkill = \"main\"\n[unit.b]\nexec = [\"sh\", \"-c\", \"echo b >> @/starts; exec sleep 1000\"]\nbackoff = \"10ms\"\nkill = \"main\"\n";
    let mut node = Plan::new("again").table(table).start();
    node.wait_for("starts", "a");
    node.wait_for("starts", "b");
    node.wait_state("a", "up");
    node.wait_state("b", "up");

    let pid_of = |unit: &str| node.unit_pid(unit).expect("a process");
    let a = pid_of("a");
    let b = pid_of("b");
    let inner_pid_of_a = kit::inner_pid(a).expect("its number there");

    // Both processes exit while PID 1 is stopped, `b` first. `ns_last_pid` is set so that the restart of `b` gets the
    // old pid of `a`.
    node.pause();
    for unit in [b, a] {
        kit::kill(unit, libc::SIGKILL);
        wait_until("it is reaped", SOON, || !fs::exists(format!("/proc/{unit}")).unwrap_or(true));
    }
    let set = format!("echo {} > {ns_last_pid}", inner_pid_of_a - 1);
    let status = Command::new("nsenter").args(["--target", &node.pid.to_string(), "--pid", "sh", "-c", &set]).status();
    assert!(status.expect("nsenter").success());
    node.resume();

    node.wait_for("out", "unable to keep up b: it was killed by SIGKILL");
    node.wait_for("out", "unable to start b: no process could be made: ");
    node.wait_for("out", "unable to keep up a: it was killed by SIGKILL");
    wait_until("both are there again", SOON, || node.read("starts").lines().filter(|line| *line == "a").count() >= 2);
    node.wait_state("a", "up");
    node.wait_state("b", "up");
    // The two units, and logd.
    wait_until("no other process is there", SOON, || kit::children(node.pid).len() == 3);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}
