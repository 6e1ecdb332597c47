//! Tests restarts, readiness, watchdogs, and the keys that decide when PID 1 gives up on a unit.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest-slow

use std::time::Duration;

use clusteros_init::base::signal::RTMIN;
use clusteros_init::sys::signal::queue;
use clusteros_init::units::control::request::{SIGNAL, number};
use clusteros_init::units::unit::{Operation, Request, UnitId};

use crate::reexec::{Reexecs, reexec_counts};
use kit::need;
use kit::notify_service;
use kit::{Plan, SOON, wait_until};

#[test]
fn giving_up_leaves_the_others_alone() {
    need!(kit::no_namespaces());
    let table = "[unit.crash]\nexec = [\"sh\", \"-c\", \"echo run >> @/runs; exit 7\"]\nbackoff = \"20ms\"\n\
                 give-up = { after = 3 }\n[unit.other]\nexec = [\"sleep\", \"1000\"]\n";
    let node = Plan::new("gave-up").table(table).start();

    node.wait_state("crash", "failed");
    assert!(
        node.unit("crash").contains("gave up after 3 failures in 5m: it exited with status 7"),
        "{}",
        node.unit("crash")
    );
    assert_eq!(node.read("runs").lines().count(), 3);
    node.wait_state("other", "up");

    // After a start request the failures are counted from zero.
    let sent = queue(node.pid, SIGNAL, number(Request { unit: UnitId(0), wish: Operation::Start }, 1));
    assert!(sent.is_ok(), "{sent:?}");
    node.wait_for("runs", &"run\n".repeat(6));
    node.wait_state("crash", "failed");
    assert_eq!(node.read("runs").lines().count(), 6);
}

#[test]
fn giving_up_ends_the_container_with_the_status_of_the_unit() {
    need!(kit::no_namespaces());
    // Each row: the unit's script, the arguments of PID 1, the action after giving up, and the exit status of PID 1.
    for (what, arguments, then, status) in [
        ("exit 9", &[][..], "shutdown", 9),
        ("kill -SEGV $$", &[], "reboot", 128 + libc::SIGSEGV),
        ("exit 0", &[], "shutdown", 1),
        ("exit 9", &["--", "sh", "-c", "trap 'exit 5' TERM; while :; do sleep 0.02; done"], "shutdown", 9),
    ] {
        let table = format!(
            "[unit.crash]\nexec = [\"sh\", \"-c\", \"{what}\"]\nbackoff = \"20ms\"\ngive-up = {{ after = 2, then = \"{then}\" }}\n\
             [unit.other]\nexec = [\"sleep\", \"1000\"]\n"
        );
        let mut node = Plan::new("gave-up-all").table(&table).arguments(arguments).start();
        assert_eq!(node.end(), status, "{what} {arguments:?}: {}", node.read("out"));
    }
}

#[test]
fn a_service_that_does_not_answer_any_more_is_started_again() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sleep\", \"1000\"]\nlog = \"none\"\n\
                 health = { probe = [\"test\", \"!\", \"-e\", \"@/ill\"], every = \"20ms\", fails = 3 }\n\
                 [unit.blind]\nexec = [\"sleep\", \"1000\"]\nhealth = { probe = [\"/no/such\"], every = \"20ms\", fails = 1 }\n";
    let node = Plan::new("health").table(table).start();
    node.wait_state("web", "up");

    // The probes continue after an upgrade.
    node.signal(libc::SIGUSR2);
    wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node) == Reexecs::on_request(1));
    assert!(node.unit("web").contains("\"failed_probes\":0"), "{}", node.unit("web"));

    let first = node.unit_pid("web");
    std::fs::write(node.dir.join("ill"), "").expect("a file");
    node.wait_for("out", "unable to keep up web: its health probe has failed 3 times in a row; stopping it");
    std::fs::remove_file(node.dir.join("ill")).expect("the file");
    let is_new_and_healthy =
        |web: &str| web.contains("\"failed_probes\":0") && web.contains("\"up\"") && node.pid_in(web) != first;
    wait_until("another process answers", SOON, || is_new_and_healthy(&node.unit("web")));

    // A probe that cannot be executed does not cause a restart of its service.
    let blind = || node.unit("blind");
    wait_until("it is shown", SOON, || blind().contains("unable to run its health probe: its program /no/such"));
    assert!(blind().contains("\"restarts\":0"), "{}", node.read("out"));
}

#[test]
fn a_reload_signal_and_rewritten_signals_arrive() {
    need!(kit::no_namespaces());
    let table = "[unit.a]\nexec = [\"sh\", \"-c\", \"trap 'echo heard HUP' HUP; trap 'echo heard USR1' USR1; \
                 trap 'echo heard WINCH' WINCH; trap 'echo heard URG' URG; echo listens; while :; do sleep 0.02; done\"]\n\
                 reload-signal = \"HUP\"\nforward = [\"WINCH\", \"URG\", \"RTMIN+9\"]\nrewrite = { WINCH = \"USR1\", \"RTMIN+9\" = \"drop\" }\n";
    let node = Plan::new("reload-signal").table(table).start();
    node.wait_for("out", "| listens");
    node.wait_state("a", "up");

    let sent = queue(node.pid, SIGNAL, number(Request { unit: UnitId(0), wish: Operation::Reload }, 1));
    assert!(sent.is_ok(), "{sent:?}");
    node.wait_for("out", "heard HUP");
    node.wait_for("out", "a was sent its reload-signal, HUP");

    for signal in [libc::SIGWINCH, RTMIN + 9, libc::SIGURG] {
        node.signal(signal);
    }

    // Without the rewrite, RTMIN+9 would have killed the unit.
    node.wait_for("out", "heard USR1");
    node.wait_for("out", "heard URG");
    node.wait_state("a", "up");
    assert!(!node.read("out").contains("heard WINCH"), "{}", node.read("out"));
    assert!(node.unit("a").contains("\"restarts\":0"), "{}", node.unit("a"));
}

/// A finish command that records the variables and the user that it gets.
const RECORDING_FINISH: &str = "finish = [\"sh\", \"-c\", \"echo $UNIT $SERVICE_RESULT $EXIT_CODE $EXIT_STATUS >> @/finished; id -u >> @/finished\"]\nuser = 3333\ngroup = 3333\n";

#[test]
fn a_finish_command_learns_what_happened() {
    need!(kit::no_namespaces());
    let table = format!(
        "[unit.bad]\nexec = [\"sh\", \"-c\", \"exit 3\"]\nrestart = \"never\"\n{RECORDING_FINISH}\
         [unit.good]\nexec = [\"true\"]\nrestart = \"never\"\n{RECORDING_FINISH}\
         [unit.shot]\nexec = [\"sh\", \"-c\", \"kill -KILL $$\"]\nrestart = \"never\"\n{RECORDING_FINISH}\
         [unit.late]\nexec = [\"sleep\", \"1000\"]\nready = \"notify\"\nstart-timeout = \"50ms\"\nbackoff = \"1h\"\n{RECORDING_FINISH}\
         [unit.stays]\nexec = [\"sleep\", \"1000\"]\n{RECORDING_FINISH}"
    );
    let may_write = "sh -c 'touch @/finished; chmod 666 @/finished; chmod 755 @/. && exec \"$@\"' sh {}";

    let mut node = Plan::new("finish").table(&table).started_as(may_write).start();

    for recorded in
        ["bad exit-code exited 3", "good success exited 0", "shot signal killed KILL", "late timeout killed TERM"]
    {
        node.wait_for("finished", &format!("{recorded}\n"));
    }
    node.wait_state("bad", "failed");
    node.wait_state("good", "done");
    node.wait_state("stays", "up");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);

    let recorded = node.read("finished");
    assert!(recorded.contains("stays success killed TERM"), "{recorded}");
    assert_eq!(recorded.matches("3333\n").count(), 5, "{recorded}");
}

#[test]
fn a_finish_command_that_hangs_is_killed() {
    need!(kit::no_namespaces());
    let table = "[unit.a]\nexec = [\"sh\", \"-c\", \"echo run >> @/runs; exec sleep 1000\"]\nbackoff = \"20ms\"\n\
                 finish = [\"sleep\", \"1000\"]\nstop-timeout = \"200ms\"\n";
    let mut node = Plan::new("finish-hangs").table(table).start();
    node.wait_for("runs", "run");
    node.wait_state("a", "up");

    kit::kill(node.unit_pid("a").expect("its pid"), libc::SIGKILL);
    let killed = "unable to run the finish command of a: it takes too long";
    node.wait_for("out", killed);
    node.wait_for("runs", "run\nrun\n");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 1);
    assert_eq!(node.read("runs"), "run\nrun\n");
    assert_eq!(node.read("out").matches(killed).count(), 2);
}

#[test]
fn the_watchdog_aborts_only_units_that_miss_or_trigger_it() {
    need!(kit::no_namespaces());
    let exec = notify_service::exec();
    let record_watchdog = "[\"sh\", \"-c\", \"echo $$ $WATCHDOG_PID $WATCHDOG_USEC > @/told; exec sleep 1000\"]";
    let table = format!(
        "[unit.silent]\nexec = {exec}\nready = \"notify\"\nwatchdog = \"400ms\"\nenv = {{ SPEAK = \"READY=1\" }}\nbackoff = \"1h\"\n\
         [unit.lives]\nexec = {exec}\nwatchdog = \"2s\"\nenv = {{ SPEAK = \"STATUS=well\", SPEAK_EVERY = \"50\", SPEAK_TRACE = \"@/lives\" }}\nbackoff = \"1h\"\n\
         [unit.asks]\nexec = {exec}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\\nWATCHDOG=trigger\" }}\nbackoff = \"1h\"\n\
         [unit.told]\nexec = {record_watchdog}\nwatchdog = \"1h\"\n\
         [unit.other]\nexec = [\"sh\", \"-c\", \"env > @/env; exec sleep 1000\"]\n"
    );

    let node = Plan::new("watchdog").table(&table).started_as("env WATCHDOG_USEC=1 WATCHDOG_PID=1 {}").start();

    node.wait_for("out", "unable to keep up silent: it sent no WATCHDOG=1 for 400 ms; ending it with SIGABRT");
    node.wait_state("silent", "backoff");
    assert!(node.unit("silent").contains("signal ABRT"), "{}", node.unit("silent"));

    node.wait_for("out", "unable to keep up asks: it asked for its end (WATCHDOG=trigger); ending it with SIGABRT");

    // `WATCHDOG_PID` is the pid of the unit's main process, and `WATCHDOG_USEC` is one hour.
    node.wait_for("told", "3600000000");
    let recorded = node.read("told");
    let fields: Vec<&str> = recorded.split_whitespace().collect();
    assert_eq!(fields.first(), fields.get(1), "{recorded}");

    node.wait_for("env", "PATH=");
    assert!(!node.read("env").contains("WATCHDOG"), "{}", node.read("env"));

    // Waits longer than the watchdog interval of `lives`. PID 1 may kill that unit only if a busy host has really kept
    // it from sending.
    if kit::within(Duration::from_millis(2500), || node.read("out").contains("unable to keep up lives")) {
        let was_silent = match node.dir.join("lives").metadata().and_then(|trace| trace.modified()) {
            Ok(last_message) => last_message.elapsed().unwrap_or_default() >= Duration::from_secs(1),
            // The unit has not sent any message.
            Err(_) => true,
        };
        assert!(was_silent, "{}", node.read("out"));
    } else {
        assert!(node.unit("lives").contains("\"restarts\":0"), "{}", node.unit("lives"));
    }
}

#[test]
fn a_newline_on_a_descriptor_is_readiness() {
    need!(kit::no_namespaces());
    let unit_keys = |number: u8, what: &str| {
        format!("exec = [\"bash\", \"-c\", \"{what}\"]\nready = \"fd:{number}\"\nbackoff = \"1h\"\n")
    };
    let waits = "until [ -e @/go ]; do sleep 0.02; done; echo >&3; echo more >&3; exec sleep 1000";
    let table = format!(
        "[unit.low]\n{}[unit.high]\n{}[unit.every]\n{}[unit.closes]\n{}[unit.loud]\n{}[unit.bare]\nexec = [\"sh\", \"-c\", \"ls /proc/self/fd > @/bare; exec sleep 1000\"]\n",
        unit_keys(3, &format!("trap '' PIPE; {waits}")),
        unit_keys(255, "echo >&255; exec sleep 1000"),
        unit_keys(77, "echo some text >&77; exec sleep 1000"),
        unit_keys(5, "exec 5>&-; exec sleep 1000"),
        unit_keys(4, "head -c 100000 /dev/zero >&4; exec sleep 1000"),
    );

    let node = Plan::new("fd").table(&table).start();

    node.wait_state("high", "up");
    node.wait_state("every", "up");
    node.wait_for("out", "unable to learn whether loud is ready: it wrote 4096 bytes without a newline");
    node.wait_state("low", "starting");

    // After a re-exec PID 1 still reads the readiness pipes.
    node.signal(libc::SIGUSR2);
    wait_until("PID 1 has re-executed", SOON, || reexec_counts(&node).done == 1);
    std::fs::write(node.dir.join("go"), "").expect("the sign");
    node.wait_state("low", "up");

    node.wait_state("closes", "starting");
    // PID 1 has closed the pipe, so SIGPIPE may have killed the unit. It never counted as ready.
    assert!(node.unit("loud").contains("\"ready_ms\":null"), "{}", node.unit("loud"));

    // A unit inherits neither the readiness pipe of another unit nor PID 1's end of its own.
    node.wait_for("bare", "2");
    assert_eq!(node.read("bare").split_whitespace().collect::<Vec<_>>(), ["0", "1", "2", "3"], "3 is that of ls");
    kit::wait_sleeps_with(node.running("high"), &[0, 1, 2, 255]);
}

#[test]
fn a_probe_makes_ready_and_does_not_outlive_its_unit() {
    need!(kit::no_namespaces());
    let table = "[unit.a]\nexec = [\"sleep\", \"1000\"]\nuser = 3333\ngroup = 3333\nenv = { OWN = \"x\" }\n\
                 ready = { probe = [\"sh\", \"-c\", \"echo probed $OWN $(id -u); test -e @/go\"], every = \"20ms\" }\n\
                 [unit.after]\nexec = [\"sleep\", \"1000\"]\nneeds = [\"a\"]\n\
                 [unit.hangs]\nexec = [\"sleep\", \"1000\"]\nready = { probe = [\"sh\", \"-c\", \"echo $$ > @/probe; exec sleep 1000\"] }\n\
                 [unit.absent]\nexec = [\"sleep\", \"1000\"]\nready = { probe = [\"/no/such\"], every = \"20ms\" }\n";
    let mut node = Plan::new("probe").table(table).start();

    node.wait_for("log/cluster-os/a.log", "probed x 3333");
    node.wait_state("a", "starting");
    node.wait_state("after", "waiting");

    std::fs::write(node.dir.join("go"), "").expect("the sign");
    node.wait_state("a", "up");
    node.wait_state("after", "up");
    assert!(node.unit("a").contains("\"restarts\":0"), "{}", node.unit("a"));

    node.wait_for("out", "unable to run the probe of absent: its program /no/such could not be executed: ");
    assert_eq!(node.read("out").matches("unable to run the probe of absent").count(), 1);

    // A probe that hangs is killed, and the next one is started.
    node.wait_for("probe", "\n");
    let first = node.read("probe");
    node.wait_for("out", "unable to wait for the probe of hangs: it is not done within 5 s; killing it");
    wait_until("there is another one", SOON, || node.read("probe") != first && node.read("probe").ends_with('\n'));

    let pid = node.outer_pid(node.read("probe").trim().parse().expect("a pid")).expect("the probe");
    kit::kill(node.unit_pid("hangs").expect("its pid"), libc::SIGKILL);
    wait_until("the probe has gone with its unit", SOON, || !kit::lives(pid));

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn descriptors_that_units_pass_do_not_block_pid_1() {
    need!(kit::no_namespaces());
    let exec = notify_service::exec();
    let argv = exec.trim_start_matches('[').trim_end_matches(']');
    // The units pass their sockets while PID 1 is stopped, so PID 1 holds the last reference to each when it continues.
    let unit = |name: &str, ready: &str| {
        format!(
            "[unit.{name}]\nexec = [\"sh\", \"-c\", \"until [ -e @/go ]; do sleep 0.01; done; exec \\\"$0\\\" $1 $2 $3 $4\", {argv}]\n\
             ready = \"{ready}\"\nenv = {{ SPEAK = \"x\", SPEAK_BURDEN = \"@/{name}\" }}\n"
        )
    };
    let table =
        format!("{}{}[unit.other]\nexec = [\"sleep\", \"1000\"]\n", unit("notify", "notify"), unit("line", "fd:3"));

    let mut node = Plan::new("burden").table(&table).start();
    node.wait_state("other", "up");
    node.running_as("notify", "sh");
    node.running_as("line", "sh");

    node.pause();
    std::fs::write(node.dir.join("go"), "").expect("a file");
    for name in ["notify", "line"] {
        wait_until("it has passed them", SOON, || node.dir.join(name).exists());
    }
    node.resume();

    node.wait_for(
        "out",
        "unable to learn whether line is ready: it wrote 4096 bytes without a newline, or passed descriptors",
    );
    kit::kill(node.unit_pid("other").expect("its pid"), libc::SIGKILL);
    node.wait_for("out", "unable to keep up other");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

/// Whether the stopped process `pid` was in ppoll, which is the only call of PID 1 that blocks.
fn is_stopped_in_ppoll(pid: i32) -> bool {
    use std::os::unix::fs::FileExt;
    let call = std::fs::read_to_string(format!("/proc/{pid}/syscall")).expect("its system call");
    if !cfg!(target_arch = "aarch64") {
        return call.starts_with(&format!("{} ", nix::libc::SYS_ppoll));
    }
    // arm64 forgets the number of an interrupted call, and moves the program counter back to the instruction `svc #0`.
    const SVC_0: u32 = 0xd400_0001;
    let counter = call.trim().rsplit_once("0x").and_then(|(_, counter)| u64::from_str_radix(counter, 16).ok());
    let memory = std::fs::File::open(format!("/proc/{pid}/mem")).expect("its memory");
    let Some(counter) = counter else { return false };
    let mut instruction = [0; 4];
    memory.read_exact_at(&mut instruction, counter).is_ok() && u32::from_le_bytes(instruction) == SVC_0
}

#[test]
fn a_pause_of_pid_1_trips_no_watchdog() {
    need!(kit::no_namespaces());
    let exec = notify_service::exec();
    let unit = |name: &str| {
        format!(
            "[unit.{name}]\nexec = {exec}\nwatchdog = \"600ms\"\nenv = {{ SPEAK = \"WATCHDOG=1\", SPEAK_EVERY = \"50\", SPEAK_TRACE = \"@/{name}\" }}\n"
        )
    };
    let names = ["one", "two", "three"];

    let node = Plan::new("pause").table(&names.map(unit).concat()).start();
    names.iter().for_each(|name| node.wait_state(name, "up"));

    // The same as a paused container, except that the units keep running. Their messages wait in the socket.
    // PID 1 notices a pause only if it was stopped in ppoll. So the test pauses and resumes it until that is the case.
    kit::wait_until("PID 1 is paused in ppoll", kit::EVENTUALLY, || {
        node.pause();
        let is_waiting = is_stopped_in_ppoll(node.pid);
        if !is_waiting {
            node.resume();
        }
        is_waiting
    });

    // The `.hush` file makes each unit send a last message, which turns its watchdog off. Otherwise a busy host could
    // trip the watchdog after the pause.
    for name in names {
        std::fs::write(node.dir.join(format!("{name}.hush")), "").expect("a file");
    }
    // PID 1 stays paused for longer than the watchdog interval.
    kit::within(Duration::from_millis(1500), || false);
    let is_ended = |name: &str| node.read("out").contains(&format!("unable to keep up {name}"));
    wait_until("all are hushed", SOON, || names.iter().all(|name| node.read(name) == "hushed" || is_ended(name)));
    // A busy host may also have tripped a watchdog before the pause. So the test only checks that no further unit is
    // killed.
    let before = names.map(is_ended);

    node.resume();
    // Waits longer than the watchdog interval: PID 1 would have killed a unit that it considers silent.
    kit::within(Duration::from_millis(900), || false);
    node.signal(libc::SIGUSR1);
    node.wait_for("out", " of 4 units up");

    assert_eq!(names.map(is_ended), before, "{}", node.read("out"));
}
