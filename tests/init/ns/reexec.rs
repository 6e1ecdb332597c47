//! Tests that PID 1 replaces itself by another program, on request or after a fault, and that no unit is affected.
//!
//! In tables and commands, `@` stands for the node's directory.
//!
//! Tags: host, loop, guest

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kit::need;
use kit::notify_service;
use kit::{Node, Plan, SOON, wait_until};

/// The numbers of re-execs of PID 1.
#[derive(Debug, PartialEq, Eq)]
pub struct Reexecs {
    /// Re-execs that were done on request.
    pub done: u64,
    pub refused: u64,
    pub after_fault: u64,
}

impl Reexecs {
    /// `count` re-execs on request, and no others.
    pub fn on_request(count: u64) -> Reexecs {
        Reexecs { done: count, refused: 0, after_fault: 0 }
    }

    /// `count` re-execs after a fault, and no others.
    pub fn after_faults(count: u64) -> Reexecs {
        Reexecs { done: 0, refused: 0, after_fault: count }
    }
}

/// Reads the numbers of re-execs from the status document.
pub fn reexec_counts(node: &Node) -> Reexecs {
    let head = node.read("run/cluster-os/status.json").lines().next().unwrap_or_default().to_owned();
    let part = head.split("\"renewals\":{").nth(1).unwrap_or_default();
    let number = |name: &str| {
        let value = part.split(&format!("\"{name}\":")).nth(1).unwrap_or_default();
        value.chars().take_while(char::is_ascii_digit).collect::<String>().parse().unwrap_or(u64::MAX)
    };
    Reexecs { done: number("done"), refused: number("refused"), after_fault: number("broken") }
}

/// A table with a silent unit, one that reports readiness, and one that writes lines.
fn table() -> String {
    format!(
        "[unit.sleeper]\nexec = [\"sleep\", \"1000\"]\n\
         [unit.speaker]\nexec = {}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\" }}\n\
         [unit.talker]\nexec = [\"sh\", \"-c\", \"i=0; while :; do i=$((i+1)); echo line $i; sleep 0.01; done\"]\n",
        notify_service::exec()
    )
}

#[test]
fn a_reexec_keeps_processes_and_descriptors() {
    need!(kit::no_namespaces());
    let mut node = Plan::new("renewal").table(&table()).start();
    for unit in ["sleeper", "speaker", "talker", "logd"] {
        node.wait_state(unit, "up");
    }

    let pids = |node: &Node| ["sleeper", "speaker", "talker", "logd"].map(|unit| node.unit_pid(unit));
    let before = pids(&node);
    let open_before = node.open_files();

    for number in 1..=3 {
        node.signal(libc::SIGUSR2);
        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(number));
    }

    assert_eq!(pids(&node), before);
    assert_eq!(node.open_files(), open_before);
    node.wait_for("out", "clusteros-init: info: went on as version");

    kit::kill(before[0].expect("the sleeper"), libc::SIGKILL);
    wait_until("it starts again", SOON, || node.unit_pid("sleeper").is_some_and(|pid| Some(pid) != before[0]));
    node.wait_state("sleeper", "up");
    assert!(node.unit("sleeper").contains("\"restarts\":1"), "{}", node.unit("sleeper"));

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

/// The faults that a signal can inject into PID 1, in the order of `pid1/common/fault_injection.rs`. Each row has the
/// signal's offset from RTMAX, and the logged cause.
const INJECTED_FAULTS: [(i32, &str); 9] = [
    (0, "a panic"),
    (1, "signal 11"),
    (2, "signal 7"),
    (3, "signal 6"),
    (4, "signal 8"),
    (5, "signal 4"),
    (6, "signal 11"),
    (7, "signal 6"),
    (8, "signal 11"),
];
pub const RTMAX: i32 = 64;
/// The signal that makes a PID 1 with `--drill` access an invalid address.
const INJECT_SEGFAULT: i32 = RTMAX - 1;

/// Why this test cannot inject faults into PID 1; `None` if it can.
pub fn no_fault_injection() -> Option<&'static str> {
    if let Some(reason) = kit::no_namespaces() {
        return Some(reason);
    }
    if cfg!(debug_assertions) { None } else { Some("a release build cannot be broken on purpose") }
}

#[test]
fn every_fault_is_survived() {
    need!(no_fault_injection());
    // PID 1 survives three faults within five minutes, but not a fourth.
    for drills in INJECTED_FAULTS.chunks(3) {
        let mut node = Plan::new("fault").table(&table()).arguments(&["--drill"]).start();
        let units = ["sleeper", "speaker", "talker", "logd"];
        for unit in units {
            node.wait_state(unit, "up");
        }
        let pids = |node: &Node| units.map(|unit| node.unit_pid(unit));
        let open_before = node.open_files();

        for (number, (drill, cause)) in (1..).zip(drills) {
            let before = pids(&node);
            node.signal(RTMAX - drill);
            node.wait_for("out", &format!("it had broken ({cause})"));
            wait_until("the status says so", SOON, || reexec_counts(&node) == Reexecs::after_faults(number));
            assert_eq!(pids(&node), before, "drill {drill}");
            kit::kill(before[0].expect("the sleeper"), libc::SIGKILL);
            wait_until("it starts again", SOON, || node.unit_pid("sleeper").is_some_and(|pid| Some(pid) != before[0]));
            node.wait_state("sleeper", "up");
            wait_until("PID 1 has the same open files as before", SOON, || node.open_files() == open_before);
        }

        let talker_lines = |node: &Node| node.read("out").matches("talker  | line").count();
        let before = talker_lines(&node);
        wait_until("lines go on", SOON, || talker_lines(&node) > before);

        node.signal(libc::SIGTERM);
        assert_eq!(node.end(), 0);
    }
}

#[test]
fn the_fourth_fault_in_a_row_makes_a_reaper_that_keeps_the_children() {
    need!(no_fault_injection());
    let table = "[unit.sleeper]\nexec = [\"sh\", \"-c\", \"trap 'echo bye >> @/events; exit' TERM; echo up >> @/events; while :; do sleep 0.02; done\"]\n\
                 [unit.parent]\nexec = [\"sh\", \"-c\", \"while :; do (true &); sleep 0.05; done\"]\n\
                 [unit.talker]\nexec = [\"sh\", \"-c\", \"while :; do echo a line; echo x >> @/spoken; sleep 0.02; done\"]\n";

    let mut node = Plan::new("fourth").table(table).arguments(&["--drill"]).start();
    for unit in ["sleeper", "talker", "logd"] {
        node.wait_state(unit, "up");
    }
    node.wait_for("events", "up");
    let [sleeper, logd] = ["sleeper", "logd"].map(|unit| node.unit_pid(unit).expect("its pid"));

    for number in 1..=3 {
        node.signal(INJECT_SEGFAULT);
        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::after_faults(number));
    }

    node.signal(INJECT_SEGFAULT);
    node.wait_for("out", "unable to go on: it has broken too often within 5 minutes, the last time by signal 11; keeping the children and reaping, no unit is started again");

    // New orphans appear all the time, so the test waits for a moment without a zombie.
    let bytes_written = || node.read("spoken").len();
    let before = bytes_written();
    wait_until("the talker goes on", SOON, || bytes_written() > before + 20);
    wait_until("no zombie is left", SOON, || kit::zombies(node.pid) == 0);
    assert!(kit::lives(sleeper));

    // Nothing reads the units' lines any more. A unit that writes must not die of SIGPIPE.
    kit::kill(logd, libc::SIGKILL);
    wait_until("logd is gone", SOON, || !kit::lives(logd));
    let before = bytes_written();
    wait_until("the talker goes on", SOON, || bytes_written() > before + 20);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 70);
    kit::assert_contains(node.read("events"), "bye");
}

/// Tags: host, loop, command
#[test]
fn a_wrapped_command_outlives_every_fault() {
    need!(no_fault_injection());
    // After the orphan, the kernel reaps the command, so each new PID 1 has to inherit its pidfd.
    let script = "trap 'echo hup >> @/got' HUP; trap 'echo usr1 >> @/got' USR1; trap 'exit 7' INT; (true &); \
                  echo ready >> @/got; while :; do sleep 0.02; done";
    let start = || {
        let node = Plan::new("wrapped").arguments(&["--drill", "sh", "-c", script]).start();
        node.wait_for("got", "ready");
        wait_until("the orphan is reaped", SOON, || kit::children(node.pid).len() == 1);
        node
    };

    for drills in INJECTED_FAULTS.chunks(3) {
        let mut node = start();
        let command = kit::children(node.pid);
        for (number, (drill, cause)) in (1..).zip(drills) {
            node.signal(RTMAX - drill);
            wait_until("PID 1 has re-executed", SOON, || node.read("out").matches("it had broken").count() == number);
            assert!(node.read("out").contains(&format!("it had broken ({cause})")), "{}", node.read("out"));
            assert_eq!(kit::children(node.pid), command);
            // After the fault, PID 1 still forwards signals to the command. It does not forward the signals that inject
            // faults.
            node.signal(if number == 2 { libc::SIGHUP } else { libc::SIGUSR1 });
            wait_until("it is passed on", SOON, || node.read("got").lines().count() == 1 + number);
        }
        node.signal(libc::SIGINT);
        assert_eq!(node.end(), 7);
        assert_eq!(node.read("got"), "ready\nusr1\nhup\nusr1\n");
    }

    let mut node = start();
    for number in 1..=3 {
        node.signal(INJECT_SEGFAULT);
        wait_until("PID 1 has re-executed", SOON, || node.read("out").matches("it had broken").count() == number);
    }

    node.signal(INJECT_SEGFAULT);
    node.wait_for("out", "keeping the children and reaping");
    assert_eq!(kit::children(node.pid).len(), 1);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 70);
}

/// Tags: host, loop, command
#[test]
fn a_fault_ends_neither_a_pause_nor_a_shutdown() {
    need!(no_fault_injection());
    let crash = |node: &Node| {
        node.signal(INJECT_SEGFAULT);
        node.wait_for("out", "it had broken (signal 11)");
    };

    let mut pause = Plan::new("pause").arguments(&["--drill", "-P"]).start();
    wait_until("it waits", SOON, || pause.fact("SigBlk").starts_with('f'));
    crash(&pause);
    pause.signal(libc::SIGTERM);
    assert_eq!(pause.end(), 0);

    // After a fault, the new PID 1 still kills the command at the deadline that the old one has set.
    let deaf = "trap 'echo told >>@/got' TERM; echo up >>@/got; while :; do sleep 0.02; done";
    let mut node = Plan::new("killed").arguments(&["--drill", "-c", "--kill-after=5s", "sh", "-c", deaf]).start();
    node.wait_for("got", "up");
    node.signal(libc::SIGTERM);
    node.wait_for("got", "told");
    crash(&node);
    assert_eq!(node.end(), 128 + libc::SIGKILL);

    // After a fault, PID 1 still knows the exit status of a command whose orphan is still running.
    let orphan = "trap 'echo told >>@/got' TERM; echo up >>@/got; until [ -e @/end ]; do sleep 0.02; done";
    let call = "(setsid sh -c \"$0\" &); until [ -s @/got ]; do sleep 0.02; done; exit 3";
    let mut node = Plan::new("status").arguments(&["--drill", "--kill-after=1m", "sh", "-c", call, orphan]).start();
    node.wait_for("got", "told");
    crash(&node);
    fs::write(node.dir.join("end"), "").expect("the end");
    assert_eq!(node.end(), 3);
}

/// A new directory with copies of `clusteros-init` and `logd`.
pub fn programs(name: &str) -> PathBuf {
    let directory = kit::directory(name);
    for program in [kit::init(), kit::beside_init("logd")] {
        kit::copy_program(&program, directory.join(program.file_name().expect("its name")));
    }
    directory
}

/// Replaces the file `path` by a rename, or removes it if `program` is `None`.
pub fn replace_program(path: &Path, program: Option<&[u8]>) {
    let Some(program) = program else { return fs::remove_file(path).expect("removed") };
    let new = path.with_extension("new");
    kit::write_program(&new, program);
    fs::rename(&new, path).expect("renamed");
}

/// A copy of `program` with every `from` replaced by `to`, which has the same length.
fn patched(program: &[u8], from: &str, to: &str) -> Vec<u8> {
    let from = from.as_bytes();
    let to = to.as_bytes();
    let mut patched = program.to_vec();
    let mut at = 0;
    while let Some(found) = patched[at..].windows(from.len()).position(|window| window == from) {
        patched[at + found..at + found + to.len()].copy_from_slice(to);
        at += found + to.len();
    }
    assert!(at > 0, "{from:?} is not in the program");
    patched
}

#[test]
fn a_reexec_is_refused_unless_the_new_program_can_resume() {
    need!(kit::no_namespaces());
    let directory = programs("refused");
    let path = directory.join("clusteros-init");
    // Only the debug build has its version as one string that can be patched.
    let good = fs::read(kit::INIT).expect("the program");
    // logd stands in for an init that does not support upgrades: it refuses the option of the trial run.
    let not_an_init = fs::read(directory.join("logd")).expect("a program");
    let older = concat!("clusteros-init ", env!("CARGO_PKG_VERSION"));
    let newer = "clusteros-init 9.9.9";

    let mut node = Plan::new("refused").program(&path).table(&table()).start();
    let units = ["sleeper", "speaker", "talker", "logd"];
    for unit in units {
        node.wait_state(unit, "up");
    }
    let pids = |node: &Node| units.map(|unit| node.unit_pid(unit));
    let before = pids(&node);
    let open_before = node.open_files();

    // Each row: the file that replaces the program, if any, and the logged cause of the refusal.
    for (number, (program, cause)) in (1..).zip([
        (Some(&b"#!/bin/sh\nexit 0\n"[..]), "it does not know what it was asked: it exited with status 0"),
        (Some(&b"nothing that runs"[..]), "it could not be run: exec format error"),
        (Some(&not_an_init[..]), "it does not know what it was asked: it exited with status 64"),
        (None, "it could not be run: no such file or directory"),
    ]) {
        replace_program(&path, program);
        node.signal(libc::SIGUSR2);
        node.wait_for("out", &format!("unable to go on as {}: {cause}; going on as before", path.display()));
        wait_until("it is counted", SOON, || {
            reexec_counts(&node) == Reexecs { done: 0, refused: number, after_fault: 0 }
        });
        assert_eq!(pids(&node), before, "{cause}");
    }

    replace_program(&path, Some(&patched(&good, older, newer)));
    node.signal(libc::SIGUSR2);

    wait_until("PID 1 has re-executed", SOON, || {
        reexec_counts(&node) == Reexecs { done: 1, refused: 4, after_fault: 0 }
    });
    kit::assert_contains(node.read("run/cluster-os/status.json"), newer);
    kit::assert_contains(node.read("run/cluster-os/status.json"), "\"refusal\":null,\"broken\":0");
    assert_eq!(pids(&node), before);
    assert_eq!(node.open_files(), open_before);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    fs::remove_dir_all(directory).expect("removed");
}

#[test]
fn a_fault_in_the_middle_of_a_step_does_nothing_twice() {
    need!(no_fault_injection());
    let mut node = Plan::new("middle").table(&table()).arguments(&["--drill"]).start();
    for unit in ["sleeper", "speaker", "talker", "logd"] {
        node.wait_state(unit, "up");
    }
    let open_before = node.open_files();

    // The three drills make PID 1 crash after its next fork, after the next exit of a process, and before its next
    // snapshot.
    for (number, drill) in (1..).zip([9, 10, 11]) {
        let before = node.unit_pid("sleeper").expect("its pid");
        node.signal(RTMAX - drill);
        // The signal must be delivered before the child exits, since PID 1 may be about to reap.
        let pending = || u64::from_str_radix(&node.fact("ShdPnd"), 16).expect("signals");
        let drill_bit: u64 = 1 << (RTMAX - drill - 1);
        wait_until("it was told to break", SOON, || pending() & drill_bit == 0);

        kit::kill(before, libc::SIGKILL);

        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::after_faults(number));
        wait_until("it starts again", SOON, || node.unit_pid("sleeper").is_some_and(|pid| pid != before));
        node.wait_state("sleeper", "up");
        let sleepers = || kit::children(node.pid).into_iter().filter(|pid| kit::fact(*pid, "Name") == "sleep").count();
        wait_until("exactly one sleeper runs", SOON, || sleepers() == 1 && kit::zombies(node.pid) == 0);
        assert!(node.unit("sleeper").contains(&format!("\"restarts\":{number}")), "{}", node.unit("sleeper"));
        wait_until("nothing else is open", SOON, || node.open_files() == open_before);
    }

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_fault_right_after_an_exit_is_survived() {
    need!(no_fault_injection());
    let wait = "while ! [ -e @/go ]; do sleep 0.02; done";
    let job = format!("[unit.job]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"{wait}\"]\n");
    let silent =
        format!("[unit.silent]\nexec = [\"sh\", \"-c\", \"{wait}; exec 5>&-; exec sleep 1000\"]\nready = \"fd:5\"\n");

    for (unit, table) in [("job", job), ("silent", silent)] {
        let mut node = Plan::new("quiet").table(&table).arguments(&["--drill"]).start();
        node.wait_state("logd", "up");
        wait_until("it runs", SOON, || node.unit_pid(unit).is_some_and(|pid| kit::fact(pid, "Name") == "sh"));
        let pid = node.unit_pid(unit).expect("its pid");
        // The readiness pipe of the unit, if it has one. Both the unit and PID 1 have an end of it.
        let readiness_pipe =
            fs::read_link(format!("/proc/{pid}/fd/5")).map(|to| to.display().to_string()).unwrap_or_default();

        fs::write(node.dir.join("go"), "").expect("written");
        match unit {
            "job" => node.wait_state(unit, "done"),
            _ => wait_until("its pipe is closed", SOON, || !node.open_files().contains(&readiness_pipe)),
        }

        node.signal(INJECT_SEGFAULT);
        wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::after_faults(1));

        node.signal(libc::SIGTERM);
        assert_eq!(node.end(), 0);
    }
}

#[test]
fn a_machine_reexecs_with_unknown_kernel_arguments() {
    need!(kit::no_namespaces());
    let node = Plan::new("words").table(&table()).arguments(&["--mode", "appliance", "splash", "-b"]).start();
    node.wait_state("sleeper", "up");
    node.signal(libc::SIGUSR2);
    wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(1));
}

#[test]
fn a_unit_that_a_reload_removed_is_still_killed_after_a_reexec() {
    need!(kit::no_namespaces());
    let deaf_unit = "[unit.deaf]\nexec = [\"sh\", \"-c\", \"trap '' TERM; echo deaf >@/deaf; while :; do sleep 0.05; done\"]\nstop-timeout = \"3s\"\n";
    let mut node = Plan::new("behind").table(&format!("{}{deaf_unit}", table())).start();
    for unit in ["sleeper", "speaker", "deaf", "logd"] {
        node.wait_state(unit, "up");
    }

    let deaf = node.unit_pid("deaf").expect("its pid");

    fs::write(node.dir.join("units.toml"), table()).expect("another table");
    node.wait_for("deaf", "deaf");
    let began = Instant::now();
    node.signal(libc::SIGHUP);
    node.wait_for("run/cluster-os/status.json", "\"generation\":2");
    node.signal(libc::SIGUSR2);

    wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(1));
    let is_stopping = kit::lives(deaf) && node.unit("deaf").contains("\"state\":\"stopping\"");
    // On a busy host its stop timeout may be over by now.
    assert!(is_stopping || began.elapsed() >= Duration::from_secs(3), "{}", node.unit("deaf"));
    wait_until("it is killed in its time", SOON, || !kit::lives(deaf) && node.unit("deaf").is_empty());

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}
