//! Tests that one stop is one signal for each process, and that a refused signal is logged.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, command, guest-slow, emulated

use std::time::Duration;

use clusteros_init::units::control::signal::FORCE_SHUTDOWN;
use kit::need;
use kit::{Node, Plan, SOON, wait_until};

/// The script of a server. `sh @/script NAME` appends the stop signals that it gets to the file NAME, and exits once
/// the file `end` or `NAME.end` exists.
const SERVER: &str = "for signal in HUP INT QUIT TERM; do trap \"echo $signal >>@/$1\" $signal; done
    echo up >@/$1.up
    until [ -e @/end ] || [ -e @/$1.end ]; do sleep 0.02; done";

/// Starts a node whose command is a shell. The shell starts a daemon in a new session, and then runs `script`. At a
/// signal, the shell exits only after the server has recorded that signal. Otherwise a second, equal signal could be
/// pending at the same time, and the kernel would merge the two.
#[track_caller]
fn start(plan: Plan, options: &[&str], script: &str) -> Node {
    let shell = format!(
        "cat >@/script <<'END'\n{SERVER}\nEND
         finish() {{ until [ -s @/server ]; do sleep 0.02; done; exit; }}
         trap finish HUP INT QUIT TERM
         setsid sh @/script daemon &
         {script}
         wait"
    );
    let node = plan.arguments(&[options, &["sh", "-c", &shell]].concat()).start();
    node.wait_for("daemon.up", "up");
    node.wait_for("server.up", "up");
    leave_the_tick();
    node
}

/// A process that has started in the same clock tick as a signal counts as started after it.
fn leave_the_tick() {
    std::thread::sleep(Duration::from_millis(10));
}

/// Starts a server in the shell's process group. Without `--default-signal`, a background job ignores INT and QUIT.
const IN_THE_GROUP: &str = "env --default-signal sh @/script server &";

/// Lets all processes exit once PID 1 has signalled the orphans.
#[track_caller]
fn end_after_the_sweep(node: &mut Node) {
    node.wait_for("daemon", "TERM");
    node.wait_idle();
    std::fs::write(node.dir.join("end"), "").expect("the end");
    node.end();
    assert_eq!(node.read("daemon"), "TERM\n");
}

#[test]
fn a_server_behind_a_shell_gets_only_the_stop_signal() {
    need!(kit::no_namespaces());
    // Each row: the options of PID 1, the signal that the test sends, and the signals that the server records.
    for (options, sent, expected) in [
        (&[][..], libc::SIGTERM, "TERM\n"),
        (&["--budget", "1h"], libc::SIGQUIT, "QUIT\n"),
        (&["--budget", "1h", "-r", "TERM:QUIT"], libc::SIGTERM, "QUIT\n"),
        (&["-r", "TERM:INT", "--kill-after", "1h"], libc::SIGTERM, "INT\n"),
        // A server reloads at HUP, so it still needs its stop signal.
        (&[], libc::SIGHUP, "HUP\nTERM\n"),
    ] {
        let mut node = start(Plan::new("behind"), options, IN_THE_GROUP);

        node.signal(sent);
        end_after_the_sweep(&mut node);

        assert_eq!(node.read("server"), expected, "{options:?} {sent}");
    }
}

/// Tags: host, loop, guest-slow, emulated
#[test]
fn the_server_of_a_command_beside_a_table_gets_one_signal() {
    need!(kit::no_namespaces());
    let plan = Plan::new("beside").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n");
    let mut node = start(plan, kit::LONG_BUDGET, IN_THE_GROUP);

    node.signal(libc::SIGTERM);
    node.wait_for("server", "TERM");
    std::fs::write(node.dir.join("server.end"), "").expect("the end of the server");
    node.wait_for("daemon", "TERM");
    std::fs::write(node.dir.join("end"), "").expect("the end");
    node.end();
    assert_eq!(node.read("server"), "TERM\n");
}

/// Tags: host, loop, guest-slow, emulated
#[test]
fn the_units_stop_after_the_group_of_the_command() {
    need!(kit::no_namespaces());
    // `late` starts only after the TERM was sent.
    let script = format!(
        "{IN_THE_GROUP}
         trap 'sh @/script late & until [ -s @/late.up ]; do sleep 0.02; done; finish' TERM
         echo up >@/shell.up"
    );
    let plan = Plan::new("order").table("[unit.db]\nexec = [\"sleep\", \"1000\"]\n");
    let mut node = start(plan, kit::LONG_BUDGET, &script);
    node.wait_for("shell.up", "up");

    node.signal(libc::SIGTERM);
    node.wait_for("late", "TERM");
    node.wait_state("main", "stopping");
    node.wait_state("db", "up");

    std::fs::write(node.dir.join("end"), "").expect("the end");
    node.end();
    assert_eq!(["server", "late"].map(|name| node.read(name)), ["TERM\n"; 2]);
}

#[test]
fn members_that_the_stop_signal_has_missed_get_term() {
    need!(kit::no_namespaces());
    // `deaf` ignores INT, as a background job does. `late` starts only after the INT was sent.
    let script = format!(
        "{IN_THE_GROUP}
         sh @/script deaf &
         trap 'env --default-signal sh @/script late & until [ -s @/late.up ]; do sleep 0.02; done; finish' INT
         echo up >@/shell.up"
    );
    let mut node = start(Plan::new("missed"), &["--kill-after", "1h"], &script);
    node.wait_for("deaf.up", "up");
    node.wait_for("shell.up", "up");

    node.signal(libc::SIGINT);
    end_after_the_sweep(&mut node);
    assert_eq!(["server", "deaf", "late"].map(|name| node.read(name)), ["INT\n", "TERM\n", "TERM\n"]);
}

#[test]
fn a_server_still_gets_term_if_the_command_exits_long_after_quit() {
    need!(kit::no_namespaces());
    let script = format!("{IN_THE_GROUP}\n trap 'sleep 3; exit' QUIT; echo up >@/shell.up");
    let mut node = start(Plan::new("outlived"), &["--kill-after", "2s"], &script);
    node.wait_for("shell.up", "up");

    node.signal(libc::SIGQUIT);
    node.wait_for("server", "QUIT\nTERM\n");
    node.end();
}

/// Starts a node whose command runs `server` in the background, with the default action for every signal. The server
/// has to write `up` to the file `got`.
#[track_caller]
fn start_behind_a_shell(plan: Plan, options: &[&str], server: &str) -> Node {
    let shell = ["sh", "-c", "env --default-signal sh -c \"$0\" & wait", server];
    let node = plan.arguments(&[options, &shell].concat()).start();
    node.wait_for("got", "up");
    leave_the_tick();
    node
}

/// Like a JVM, it catches QUIT without stopping.
const JVM: &str = "trap 'echo QUIT >>@/got' QUIT; trap 'echo TERM >>@/got; exit' TERM
    echo up >>@/got; while :; do sleep 0.02; done";
/// It records each TERM, and exits once the file `end` exists.
const SLOW: &str = "trap 'echo TERM >>@/got' TERM
    echo up >>@/got; until [ -e @/end ]; do sleep 0.02; done; echo saved >>@/got";

#[test]
fn a_process_that_outlives_its_stop_signal_gets_term() {
    need!(kit::no_namespaces());
    // The nodes wait at the same time.
    let nodes = [
        (Plan::new("jvm"), &[][..], libc::SIGQUIT),
        (Plan::new("jvm"), &["-r", "TERM:QUIT"], libc::SIGTERM),
        (Plan::new("jvm"), &["--kill-after", "10s"], libc::SIGQUIT),
        (Plan::new("jvm").without_proc(), &[], libc::SIGQUIT),
    ]
    .map(|(plan, options, signal)| {
        let node = start_behind_a_shell(plan, options, JVM);
        node.signal(signal);
        node
    });

    for mut node in nodes {
        node.end();
        assert_eq!(node.read("got"), "up\nQUIT\nTERM\n", "{}", node.read("out"));
    }
}

/// Tags: host, loop, command
#[test]
fn the_child_of_a_killed_orphan_gets_term() {
    need!(kit::no_namespaces());
    let deaf = "trap '' TERM; env --default-signal sh -c \"$0\"; true";
    let command = "sh -c \"$0\" \"$1\" & until [ -s @/got ]; do sleep 0.02; done";
    let mut node = Plan::new("below").arguments(&["--kill-after", "300ms", "sh", "-c", command, deaf, JVM]).start();

    assert_eq!(node.end(), 0);
    assert_eq!(node.read("got"), "up\nTERM\n", "{}", node.read("out"));
}

#[test]
fn the_orphans_of_a_stopped_command_have_as_long_as_the_runtime_waits() {
    need!(kit::no_namespaces());
    let nodes = [&[][..], &["-c"], &[]].map(|options| {
        let node = start_behind_a_shell(Plan::new("slow"), options, SLOW);
        let shell = kit::children(node.pid)[0];
        node.signal(libc::SIGTERM);
        node.wait_for("got", "TERM");
        wait_until("the shell is reaped", SOON, || !kit::children(node.pid).contains(&shell));
        node
    });
    // The last node is asked twice. Until PID 1 has handled the shell's exit, it would forward that to the group.
    nodes[2].wait_idle();
    nodes[2].signal(libc::SIGTERM);

    // The orphan of a command that has ended by itself is killed, although its time began later.
    let command = "sh -c \"$0\" & until [ -s @/got ]; do sleep 0.02; done; exit 3";
    let mut ended = Plan::new("ended").arguments(&["sh", "-c", command, SLOW]).start();
    assert_eq!(ended.end(), 3);

    for mut node in nodes {
        std::fs::write(node.dir.join("end"), "").expect("the end");
        assert_eq!(node.end(), 128 + libc::SIGTERM);
        assert_eq!(node.read("got"), "up\nTERM\nsaved\n", "{}", node.read("out"));
    }
}

#[test]
fn a_second_term_is_forwarded_and_only_ctrl_c_hurries() {
    need!(kit::no_namespaces());
    let command = format!("trap 'echo INT >>@/got' INT; {SLOW}");
    let mut node = Plan::new("twice").arguments(&["--kill-after", "1h", "sh", "-c", &command]).start();
    node.wait_for("got", "up");

    for expected in ["TERM\n", "TERM\nTERM\n", "TERM\nTERM\nTERM\n"] {
        node.signal(libc::SIGTERM);
        node.wait_for("got", expected);
    }
    // One INT from outside is a runtime's `STOPSIGNAL`.
    node.signal(libc::SIGINT);
    node.wait_for("got", "INT");
    assert!(!node.read("out").contains("warning"), "{}", node.read("out"));

    node.signal(libc::SIGINT);
    assert_eq!(node.end(), 128 + libc::SIGKILL);
}

const WITHOUT_CAP_KILL: &str = "setpriv --bounding-set -kill {}";
const REFUSAL: &str = "operation not permitted; a process of another user needs CAP_KILL";

#[test]
fn a_refused_signal_to_the_command_is_logged_once() {
    need!(kit::no_namespaces());
    let arguments = ["--kill-after", "10ms", "setpriv", "--reuid=65534", "sh", "-c", "echo up; exec sleep 1000"];
    let mut node = Plan::new("refused").started_as(WITHOUT_CAP_KILL).arguments(&arguments).start();
    node.wait_for("out", "up");

    node.signal(libc::SIGUSR1);
    node.wait_for("out", REFUSAL);
    node.signal(libc::SIGTERM);
    node.wait_for("out", "is still there");
    clusteros_init::sys::signal::queue(node.pid, libc::SIGTERM, FORCE_SHUTDOWN).unwrap();
    node.end();
    assert_eq!(node.read("out").matches(REFUSAL).count(), 1, "{}", node.read("out"));
}

/// Tags: host, loop, guest-slow
#[test]
fn a_refused_signal_to_a_unit_is_logged_once() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sleep\", \"1000\"]\nuser = 65534\ngroup = 65534\nstop-timeout = \"10ms\"\n";
    let mut node =
        Plan::new("refused").table(table).started_as(WITHOUT_CAP_KILL).arguments(&["--budget", "1s"]).start();
    node.wait_state("web", "up");

    node.signal(libc::SIGTERM);
    node.end();
    let out = node.read("out");
    assert_eq!(out.matches(REFUSAL).count(), 1, "{out}");
    assert!(out.contains("unable to kill web"), "{out}");
    assert!(!out.contains("sleeps in the kernel"), "{out}");
}
