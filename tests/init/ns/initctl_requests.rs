//! Tests `initctl start`, `stop`, `restart`, `kill` and `shutdown`, from outside a node's namespaces and from inside.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, guest-slow

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use crate::initctl_status::initctl;
use kit::need;
use kit::{Node, Plan, SOON, wait_until};

/// The exit code, stdout and stderr of a command.
type Outcome = (Option<i32>, String, String);

/// Runs `initctl` from outside the node.
fn run_from_outside(node: &Node, arguments: &[&str]) -> Outcome {
    let pid = node.pid.to_string();
    initctl(&[arguments, &["--pid", &pid]].concat())
}

/// The result of a command without errors.
fn quiet(code: i32, out: &str) -> Outcome {
    (Some(code), out.to_owned(), String::new())
}

/// The result of a command that fails with this message.
fn error(code: i32, err: &str) -> Outcome {
    (Some(code), String::new(), format!("initctl: error: {err}\n"))
}

/// The output of `initctl start UNIT --wait` for a unit that is up.
fn up(node: &Node, unit: &str) -> String {
    let line = node.unit(unit);
    let pid = line.split("\"pid\":").nth(1).and_then(|rest| rest.split(',').next()).unwrap_or_default();
    format!("{unit} is up (pid {pid})\n")
}

/// Tags: host, guest-slow, emulated
#[test]
fn initctl_starts_stops_and_restarts_units() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"trap 'sleep 0.3; while [ -e @/hold ]; do sleep 0.02; done; exit' TERM; echo up >> @/events; while :; do sleep 0.02; done\"]\n\
                 [unit.side]\nexec = [\"sleep\", \"1000\"]\nbinds = [\"web\"]\n";
    let mut node = Plan::new("person").table(table).start();
    node.wait_state("side", "up");
    node.wait_state("logd", "up");
    let wait_for_trap = |starts: usize| node.wait_for("events", &"up\n".repeat(starts));
    wait_for_trap(1);
    let before = node.unit_pid("web").expect("its pid");
    let side = node.unit_pid("side").expect("its pid");

    assert_eq!(run_from_outside(&node, &["stop", "web", "--wait"]), quiet(0, "web is off\n"));
    assert!(!kit::lives(before));
    node.wait_state("side", "waiting");
    assert!(!kit::lives(side));
    // The unit is off already.
    assert_eq!(run_from_outside(&node, &["stop", "web", "--wait"]), quiet(0, "web is off\n"));

    // `side` waits for `web`, which is off. The command exits after its time limit, but PID 1 keeps the request.
    assert_eq!(
        run_from_outside(&node, &["start", "side", "--wait=1"]),
        error(1, "unable to start side within 1s: it is waiting for web (off); the request stands")
    );

    let (code, out, err) = run_from_outside(&node, &["start", "web", "side", "--wait"]);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains(&up(&node, "web")), "{out}");
    assert!(out.contains(&up(&node, "side")), "{out}");
    assert_ne!(node.unit_pid("web"), Some(before));

    // The unit is up, so it is not started again.
    let now = node.unit_pid("web");
    assert_eq!(run_from_outside(&node, &["start", "web", "--wait"]), quiet(0, &up(&node, "web")));
    assert_eq!(node.unit_pid("web"), now);

    wait_for_trap(2);
    let outcome = run_from_outside(&node, &["restart", "web", "--wait"]);
    assert_eq!(outcome, quiet(0, &up(&node, "web")));
    assert!(node.unit_pid("web").is_some_and(|pid| Some(pid) != now), "{}", node.unit("web"));

    // Without `--wait` the command exits while the unit is still stopping.
    wait_for_trap(3);
    let stopping = node.running("web");
    std::fs::write(node.dir.join("hold"), "").expect("a file");
    assert_eq!(run_from_outside(&node, &["restart", "web"]), quiet(0, ""));
    assert!(kit::lives(stopping));
    std::fs::remove_file(node.dir.join("hold")).expect("the file");
    node.wait_for("out", "pid 0 user 0 asks to restart web");

    assert_eq!(
        run_from_outside(&node, &["stop", "side", "wbe"]),
        error(64, "unable to find a unit called \"wbe\": the table has none; did you mean \"web\"?")
    );
    kit::assert_lacks(node.read("out"), "asks to stop side");

    assert_eq!(
        run_from_outside(&node, &["stop", "logd"]),
        error(1, "unable to stop logd: it belongs to PID 1 itself; nothing was changed")
    );

    assert_eq!(run_from_outside(&node, &["shutdown"]), quiet(0, ""));
    assert_eq!(node.end(), 0);
    assert!(node.read("out").contains("pid 0 user 0 asks to shut down (RTMIN+4)"), "{}", node.read("out"));
}

#[test]
fn shutdown_terminates_a_command_without_a_table() {
    need!(kit::no_namespaces());
    let script = "trap 'echo asked; exit 3' TERM; echo ready; while :; do sleep 0.02; done";
    let mut node = Plan::new("bare").arguments(&["sh", "-c", script]).start();
    node.wait_for("out", "ready");
    assert_eq!(run_from_outside(&node, &["shutdown"]), quiet(0, ""));
    assert_eq!(node.end(), 3);
    assert!(node.read("out").ends_with("\nasked\n"), "{}", node.read("out"));
}

#[test]
fn kill_signals_the_main_process_alone() {
    need!(kit::no_namespaces());
    let table = r#"
        [unit.web]
        exec = ["sh", "-c", "trap 'echo usr1 >>@/events' USR1; sleep 1000 & echo up >>@/events; while kill -0 $!; do wait $!; done"]
        [unit.spare]
        exec = ["true"]
        enabled = false"#;
    let node = Plan::new("kill").table(table).start();
    node.wait_for("events", "up\n");
    let web = node.running("web");

    // The signal would end the child, and with it the shell.
    for events in ["up\nusr1\n", "up\nusr1\nusr1\n"] {
        assert_eq!(run_from_outside(&node, &["kill", "-s", "USR1", "web"]), quiet(0, ""));
        node.wait_for("events", events);
    }
    node.wait_for("out", "pid 0 user 0 asks to send USR1 to web");
    assert_eq!(node.unit_pid("web"), Some(web));

    assert_eq!(
        run_from_outside(&node, &["kill", "logd"]),
        error(1, "unable to send TERM to logd: it belongs to PID 1 itself")
    );
    assert_eq!(
        run_from_outside(&node, &["kill", "-s9", "spare", "web"]),
        error(1, "unable to send KILL to spare: it is off, and has no main process")
    );
    node.wait_for("events", "usr1\nup\n");
}

#[test]
fn shutdown_sets_the_exit_status_also_from_a_finish_command() {
    need!(kit::no_namespaces());
    let web = "[unit.web]\nexec = [\"sleep\", \"1000\"]\n";
    let mut node = Plan::new("status").table(web).start();
    node.wait_state("web", "up");
    assert_eq!(run_from_outside(&node, &["shutdown", "--status", "7"]), quiet(0, ""));
    assert_eq!(node.end(), 7);

    let initctl = env!("CARGO_BIN_EXE_initctl");
    let finish = format!("finish = [\"sh\", \"-c\", \"{initctl} shutdown --status 143; echo $? >@/code\"]");
    let mut node = Plan::new("late-status").table(&format!("{web}{finish}")).start();
    node.wait_state("web", "up");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 143, "{}", node.read("out"));
    assert_eq!(node.read("code"), "0\n");
}

#[test]
fn wait_reports_a_failed_start() {
    need!(kit::no_namespaces());
    let table = "[unit.crash]\nexec = [\"sh\", \"-c\", \"exit 3\"]\nready = \"notify\"\nbackoff = \"1h\"\nenabled = false\n\
                 [unit.config]\nexec = [\"sh\", \"-c\", \"exit 78\"]\npermanent-exit = [78]\nready = \"notify\"\nenabled = false\n\
                 [unit.job]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"echo x >> @/jobs\"]\n\
                 [unit.skipped]\nexec = [\"sleep\", \"9\"]\nwhen = { env = \"NOT_THERE\" }\n";
    let node = Plan::new("failure").table(table).start();
    node.wait_state("job", "done");

    let (code, out, err) = run_from_outside(&node, &["start", "crash", "--wait"]);
    assert_eq!((code, out.as_str()), (Some(1), ""), "{err}");
    assert!(
        err.starts_with(
            "initctl: error: unable to start crash: it exited with status 3 before it was ready; again in "
        ),
        "{err}"
    );

    assert_eq!(
        run_from_outside(&node, &["start", "config", "--wait"]),
        error(1, "unable to start config: it exited with status 78 before it was ready; it is not tried again")
    );
    node.wait_for("out", "permanent-exit says so; `initctl start config` tries again");

    assert_eq!(
        run_from_outside(&node, &["start", "skipped"]),
        error(
            1,
            "unable to start skipped: its `when` did not hold when the table was read; `initctl reload` evaluates it \
             again; nothing was changed"
        )
    );

    let already = "job is done already; `initctl restart job` runs it again\n";
    assert_eq!(run_from_outside(&node, &["start", "job", "--wait"]), quiet(0, already));
    assert_eq!(node.read("jobs"), "x\n");
    assert_eq!(run_from_outside(&node, &["restart", "job", "--wait"]), quiet(0, "job is done\n"));
    assert_eq!(node.read("jobs"), "x\nx\n");
    assert_eq!(run_from_outside(&node, &["stop", "crash", "--wait"]), quiet(0, "crash is off\n"));
}

#[test]
fn requests_from_inside_are_logged_and_those_of_other_users_refused() {
    need!(kit::no_namespaces());
    let node = Plan::new("inside").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_state("web", "up");
    node.wait_state("logd", "up");

    // Another user must be able to execute the copy.
    let scratch = tempfile::tempdir().expect("a directory");
    let copy = scratch.path().join("initctl");
    kit::copy_program(kit::beside_init("initctl"), &copy);
    // Runs the copy in the node's namespaces, with the command `wrapper` in front of it.
    let inside = |wrapper: &[&str], arguments: &[&str]| {
        let pid = node.pid.to_string();
        let output = Command::new("nsenter")
            .args(["--target", &pid, "--pid", "--mount"])
            .args(wrapper)
            .arg(&copy)
            .args(arguments)
            .output()
            .expect("nsenter");
        (output.status.code(), String::from_utf8_lossy_owned(output.stderr))
    };

    let before = node.unit_pid("web");
    assert_eq!(inside(&[], &["restart", "web", "--wait"]), (Some(0), String::new()));
    assert_ne!(node.unit_pid("web"), before);
    wait_until("the log names the sender", SOON, || {
        let out = node.read("out");
        let line = out.lines().find(|line| line.ends_with("asks to restart web")).unwrap_or_default().to_owned();
        // A sender inside the namespace has a pid. A sender outside would be logged as pid 0.
        line.contains(" user 0 asks") && line.contains("info: pid ") && !line.contains("info: pid 0 ")
    });

    let as_other_user = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"];
    let no_setpriv = Command::new("setpriv").arg("--version").output().is_err().then_some("no setpriv(1)");
    if no_setpriv.is_none() {
        let before = node.unit_pid("web");
        let refused = |what: &str, next: &str| {
            let text = format!("initctl: error: unable to ask process 1 for {what}: operation not permitted; {next}\n");
            (Some(1), text)
        };
        assert_eq!(inside(&as_other_user, &["stop", "web"]), refused("its status", "nothing was asked"));
        assert_eq!(inside(&as_other_user, &["reboot"]), refused("a shutdown", "try as root"));

        // Another user cannot send the signal directly either.
        let number = clusteros_init::units::control::request::SIGNAL.to_string();
        let sent = Command::new("setpriv")
            .args(&as_other_user[1..])
            .args(["sh", "-c", &format!("kill -{number} {}", node.pid)])
            .output()
            .expect("setpriv");
        assert!(!sent.status.success());
        assert_eq!(inside(&[], &["start", "web"]), (Some(0), String::new()));
        assert_eq!(node.unit_pid("web"), before);
        assert!(node.unit("web").contains("\"requests\":2,"), "{}", node.unit("web"));
        kit::assert_contains(node.read("run/cluster-os/status.json"), "\"refused\":0,");
    }

    drop(std::fs::remove_file(&copy));
    need!(no_setpriv);
}

#[test]
fn a_closed_stdout_does_not_change_the_exit_code() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sleep\", \"1000\"]\n[unit.bad]\nexec = [\"false\"]\nready = \"notify\"\nrestart = \"never\"\n";
    let node = Plan::new("enough").table(table).start();
    node.wait_state("web", "up");
    node.wait_state("bad", "failed");

    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let output = Command::new(kit::beside_init("initctl"))
        .args(["restart", "web", "bad", "--wait", "--pid", &node.pid.to_string()])
        .stdout(writer)
        .stderr(Stdio::piped())
        .output()
        .expect("initctl");

    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{err}");
    assert!(err.starts_with("initctl: error: unable to restart bad: "), "{err}");
    assert_eq!(err.lines().count(), 1, "{err}");
}

#[test]
fn a_full_queue_is_waited_for() {
    need!(kit::no_namespaces());
    need!(Command::new("prlimit").arg("--version").output().is_ok(), "no prlimit(1)");
    // With a limit of 0 queued signals the queue is always full. The kernel still delivers USR1, since standard signals
    // need no entry in the queue.
    let node = Plan::new("full")
        .table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n")
        .started_as("prlimit --sigpending=0: {}")
        .start();
    node.wait_state("web", "up");
    node.wait_state("logd", "up");

    let pid = node.pid.to_string();
    let mut child = Command::new(kit::beside_init("initctl"))
        .args(["restart", "web", "--wait", "--pid", &pid])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("initctl");

    let mut line = String::new();
    let mut stderr = BufReader::new(child.stderr.take().expect("piped"));
    stderr.read_line(&mut line).expect("a line");
    assert_eq!(line, format!("initctl: warning: the signal queue of process {pid} is full; waiting for room for 5s\n"));

    let raised = Command::new("prlimit").args(["--pid", &pid, "--sigpending=1000:"]).status().expect("prlimit");
    assert!(raised.success());

    let output = child.wait_with_output().expect("initctl");
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(String::from_utf8_lossy(&output.stdout), up(&node, "web"));
}

/// Tags: host, guest-slow, emulated
#[test]
fn reexec_waits_for_the_new_program() {
    need!(kit::no_namespaces());
    let node = Plan::new("reexec").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_state("web", "up");
    let pid = node.pid.to_string();
    let reexec =
        || Command::new(kit::beside_init("initctl")).args(["reexec", "--pid", &pid]).output().expect("initctl");

    let output = reexec();
    let expected = concat!("went on as clusteros-init ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stdout).as_ref()), (Some(0), expected));

    node.signal(libc::SIGTERM);
    node.wait_for("out", "going to exit");
}

#[test]
fn initctl_waits_and_follows_logs_without_inotify() {
    need!(kit::no_namespaces());
    let init = kit::public_init();
    let initctl = init.with_file_name("initctl").display().to_string();
    let script = format!(
        "until [ -s /var/log/cluster-os/web.log ]; do sleep 0.02; done; \
         {initctl} restart web --wait && {initctl} reload && {initctl} logs --follow --lines 1 web | head -n 5 | wc -l; \
         echo instances: $(cat /proc/sys/user/max_inotify_instances)"
    );
    let table = format!(
        "[unit.web]\nexec = [\"sh\", \"-c\", \"while :; do echo line; sleep 0.05; done\"]\n\
         [unit.asks]\ntype = \"oneshot\"\nneeds = [\"web\"]\nexec = [\"sh\", \"-c\", {script:?}]\n"
    );
    let without =
        "unshare --user --map-root-user sh -c 'echo 0 >/proc/sys/user/max_inotify_instances; exec \"$@\"' sh {}";

    let node = Plan::new("inotify").program(&init).table(&table).started_as(without).start();

    node.wait_for("log/cluster-os/asks.log", "instances: 0");
    let log = node.read("log/cluster-os/asks.log");
    let log: Vec<&str> = log.lines().filter_map(|line| line.split_once(' ')).map(|(_, text)| text).collect();
    assert!(log.first().is_some_and(|line| line.starts_with("web is up (pid ")), "{log:?}");
    assert_eq!(log[1..], ["nothing changes", "5", "instances: 0"]);
}
