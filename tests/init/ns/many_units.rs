//! Tests the largest possible table: a thousand units start, accept requests, survive a re-exec of PID 1, and stop in
//! order.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop

use std::collections::{HashMap, HashSet};
use std::fs;

use clusteros_init::sys::signal::queue;
use clusteros_init::units::control::request::{self, SIGNAL};
use clusteros_init::units::unit::parser::MAX_UNITS;
use clusteros_init::units::unit::{Operation, Request, UnitId};

use crate::initctl_status::initctl;
use crate::reexec::{RTMAX, Reexecs, no_fault_injection, reexec_counts};
use kit::need;
use kit::{EVENTUALLY, LONG_BUDGET, Node, Plan, SOON, wait_until};

/// A table whose units form a binary tree: unit N needs unit (N - 1) / 2.
fn table() -> String {
    let unit = |at: usize| {
        let needs = if at == 0 { String::new() } else { format!("needs = [\"s{}\"]\n", (at - 1) / 2) };
        // One unit records its limit of open files.
        let record_limit = if at == 7 { "ulimit -Sn >@/limit; " } else { "" };
        format!("[unit.s{at}]\nexec = [\"/bin/sh\", \"-c\", \"{record_limit}exec sleep 10000\"]\n{needs}")
    };
    (0..MAX_UNITS).map(unit).collect()
}

/// The lines of the status document whose units are up.
fn lines_of_up_units(node: &Node) -> Vec<String> {
    let status = node.read("run/cluster-os/status.json");
    let is_up = |line: &&str| line.split("\"state\":\"").nth(1).is_some_and(|rest| rest.starts_with("up\""));
    status.lines().filter(|line| line.starts_with("{\"name\":")).filter(is_up).map(str::to_owned).collect()
}

fn count_up(node: &Node) -> usize {
    lines_of_up_units(node).len()
}

fn pids_of_up_units(node: &Node) -> Vec<String> {
    let pid = |line: &str| line.split("\"pid\":").nth(1).and_then(|rest| rest.split(',').next()).map(str::to_owned);
    lines_of_up_units(node).iter().map(String::as_str).filter_map(pid).collect()
}

/// Checks that each unit has only the descriptors 0, 1 and 2, and its own pipe as 1.
#[track_caller]
fn assert_only_own_descriptors(node: &Node) {
    let mut pipes = HashSet::new();
    let logd = node.running("logd");
    for pid in kit::children(node.pid).into_iter().filter(|pid| *pid != logd) {
        kit::wait_sleeps_with(pid, &[0, 1, 2]);
        pipes.insert(fs::read_link(format!("/proc/{pid}/fd/1")).expect("its output"));
    }
    assert_eq!(pipes.len(), MAX_UNITS);
}

#[test]
fn a_thousand_units_come_up_are_taken_over_and_go_down_in_order() {
    need!(kit::no_namespaces());
    // The usual soft limit in a container. PID 1 and logd raise their own, but the units must not inherit that.
    let limited = "sh -c 'ulimit -Sn 1024; exec \"$0\" \"$@\"' {}";
    let mut node = Plan::new("many").table(&table()).arguments(LONG_BUDGET).started_as(limited).start();
    // The count includes `logd`.
    wait_until("all are up", EVENTUALLY, || count_up(&node) == MAX_UNITS + 1);
    assert_only_own_descriptors(&node);
    assert_eq!(node.read("limit"), "1024\n");

    let pid = node.pid.to_string();
    let (code, out, err) = initctl(&["status", "--pid", &pid]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    // One line for each unit and for logd, a heading and a summary.
    assert_eq!(out.lines().count(), MAX_UNITS + 3);

    let last = format!("s{}", MAX_UNITS - 1);
    let before = node.unit_pid(&last);
    assert_eq!(initctl(&["restart", &last, "--pid", &pid]).0, Some(0));
    wait_until("it is another process", SOON, || node.unit_pid(&last).is_some_and(|now| Some(now) != before));

    wait_until("all are up again", SOON, || count_up(&node) == MAX_UNITS + 1);
    let pids = pids_of_up_units(&node);
    let open_before = node.open_files().len();
    node.signal(libc::SIGUSR2);
    wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(1));
    assert_eq!(pids_of_up_units(&node), pids);
    assert_eq!(node.open_files().len(), open_before);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);

    // Each unit must be stopped only after its two dependents are down. `down` has the log position of each exit.
    let log = node.read("log/cluster-os/init.log");
    let lines = || log.lines().filter_map(|line| line.split("info: ").nth(1)).enumerate();
    let down: HashMap<&str, usize> =
        lines().filter_map(|(at, line)| Some((line.split_once(" is down after ")?.0, at))).collect();
    let mut checked = 0;
    for (at, unit) in lines().filter_map(|(at, line)| Some((at, line.strip_prefix("stopping s")?))) {
        let unit: usize = unit.parse().expect("a number");
        for dependent in [2 * unit + 1, 2 * unit + 2].map(|dependent| format!("s{dependent}")) {
            // A line may be missing if logd did not read it in time.
            let Some(ended) = down.get(dependent.as_str()) else { continue };
            assert!(*ended < at, "s{unit} stopped before {dependent}");
            checked += 1;
        }
    }
    assert!(checked > MAX_UNITS / 4, "{checked} of them");
}

#[test]
fn a_thousand_units_start_once_each_although_pid_1_crashes() {
    need!(no_fault_injection());
    let mut node = Plan::new("breaking").table(&table()).arguments(&[LONG_BUDGET, &["--drill"]].concat()).start();

    // PID 1 crashes three times. Each row: the number of units that start first, and the signal that injects the fault.
    let crash_now = RTMAX - 1;
    let crash_after_fork = RTMAX - 9;
    let crashes = [(30, crash_now), (300, crash_after_fork), (600, crash_after_fork)];
    for (number, (started_units, signal)) in (1..).zip(crashes) {
        wait_until("more have begun", EVENTUALLY, || kit::children(node.pid).len() > started_units);
        node.signal(signal);
        let went_on = || reexec_counts(&node) == Reexecs::after_faults(number);
        wait_until("it went on, or all are up", EVENTUALLY, || went_on() || count_up(&node) == MAX_UNITS + 1);
        if signal == crash_after_fork && !went_on() {
            // The signal came after the last fork. A restart of a unit causes another fork.
            let last = UnitId(u16::try_from(MAX_UNITS - 1).expect("an index"));
            let restart = request::number(Request { unit: last, wish: Operation::Restart }, 1);
            queue(node.pid, SIGNAL, restart).expect("a queued request");
        }
        wait_until("PID 1 has re-executed", EVENTUALLY, went_on);
    }

    wait_until("all are up", EVENTUALLY, || count_up(&node) == MAX_UNITS + 1);
    assert_eq!(kit::children(node.pid).len(), MAX_UNITS + 1, "some were started twice");
    assert_only_own_descriptors(&node);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_unit_on_a_hanging_disk_delays_no_other_unit() {
    let no_fuse = || (!std::path::Path::new("/dev/fuse").exists()).then_some("there is no /dev/fuse");
    need!(kit::no_namespaces().or_else(no_fuse));
    // Mounts a FUSE file system whose server never answers.
    let hang = "sh -c 'mkdir @/disk && exec 3<>/dev/fuse && \
                mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 disk @/disk || exit; \
                sleep 1000 & exec 3>&-; exec \"$0\" \"$@\"' {}";
    // Two of every 16 units use the disk, so 20 of the 160 hang.
    let unit = |at: usize| match at % 16 {
        5 => format!("[unit.s{at}]\nexec = [\"@/disk/program\"]\nready = \"fd:3\"\n"),
        9 => format!("[unit.s{at}]\nexec = [\"sleep\", \"1000\"]\ncwd = \"@/disk\"\n"),
        _ => format!("[unit.s{at}]\nexec = [\"sleep\", \"1000\"]\n"),
    };

    let node = Plan::new("hanging").table(&(0..160).map(unit).collect::<String>()).started_as(hang).start();

    // The other units, and logd.
    wait_until("all others are up", SOON, || count_up(&node) == 140 + 1);
    assert!(node.unit("s9").contains("\"state\":\"starting\""), "{}", node.unit("s9"));
}

#[test]
fn a_shutdown_interrupts_the_start_of_a_thousand_units() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("hurried").table(&table()).arguments(LONG_BUDGET).start();
    wait_until("some have begun", SOON, || kit::children(node.pid).len() > 10);

    node.pause();
    let begun = kit::children(node.pid).len();
    node.signal(libc::SIGTERM);
    node.resume();

    assert_eq!(node.end(), 0);
    let log = node.read("log/cluster-os/init.log");
    assert!(log.contains("shutting down to exit"), "{log}");
    let started = log.matches(" is up after ").count();
    assert!(started < begun + MAX_UNITS / 2, "{started} units were started, only {begun} before the signal");
}

/// The size of a process's descriptor table shows how many descriptors it has copied from PID 1.
#[test]
fn stop_commands_that_one_exit_releases_copy_few_descriptors() {
    need!(kit::no_namespaces());
    const COUNT: usize = 300;
    let stop = "stop = [\"/bin/sh\", \"-c\", \"grep FDSize /proc/$$/status >>@/sizes\"]";
    let mut table: String =
        (0..COUNT).map(|at| format!("[unit.s{at}]\nexec = [\"sleep\", \"10000\"]\n{stop}\n")).collect();
    let all: Vec<String> = (0..COUNT).map(|at| format!("s{at}")).collect();
    table += &format!("[unit.top]\nexec = [\"sleep\", \"10000\"]\nneeds = {all:?}\n");
    let mut node = Plan::new("stop-commands").table(&table).arguments(LONG_BUDGET).start();
    wait_until("all are up", EVENTUALLY, || count_up(&node) == COUNT + 2);

    node.signal(libc::SIGTERM);

    assert_eq!(node.end(), 0);
    let mut sizes: Vec<usize> = node.read("sizes").split_whitespace().filter_map(|word| word.parse().ok()).collect();
    sizes.sort_unstable();
    assert_eq!(sizes.len(), COUNT);
    assert!(sizes[COUNT / 2] <= 256, "{sizes:?}");
}

#[test]
fn many_units_run_where_few_files_may_be_open() {
    need!(kit::no_namespaces());
    // A container without the capability to raise its own limit.
    let limited =
        "sh -c 'ulimit -Sn 1024; ulimit -Hn 1024; exec setpriv --bounding-set=-sys_resource \"$0\" \"$@\"' {}";

    for (count, has_enough_files) in [(400, true), (600, false)] {
        let unit = |at| format!("[unit.s{at}]\nexec = [\"/bin/sh\", \"-c\", \"echo said; exec sleep 10000\"]\n");
        let table: String = (0..count).map(unit).collect();
        let mut node = Plan::new("few").table(&table).arguments(LONG_BUDGET).started_as(limited).start();
        wait_until("all are up", EVENTUALLY, || count_up(&node) == count + 1);

        let has_advice = node.read("out").contains("are allowed (docker run --ulimit nofile=");
        assert_eq!(has_advice, !has_enough_files, "{}", node.read("out"));
        node.wait_for("log/cluster-os/s399.log", "said");

        node.signal(libc::SIGUSR2);
        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(1));
        let (code, out, err) = initctl(&["restart", "s399", "--wait", "--pid", &node.pid.to_string()]);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");

        node.signal(libc::SIGTERM);
        assert_eq!(node.end(), 0);
    }
}
