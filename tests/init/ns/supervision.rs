//! Tests the supervision of units: order, readiness, main processes, restarts, and the status document.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest-slow

use std::os::unix::fs::PermissionsExt;

use clusteros_init::sys::pidfd;

use crate::seccomp_filter::refusing;
use kit::need;
use kit::notify_service;
use kit::{EVENTUALLY, Plan, SOON, wait_until};

#[test]
fn notify_from_cgroup_accepts_all_processes_of_a_unit() {
    need!(kit::no_namespaces());
    // The units have no cgroups here, so a process belongs to a unit if it is in the unit's process group. In each unit
    // a child of the main process notifies. In `left` that child has left the group.
    let unit = |name: &str, start: &str, from: &str| {
        // Inserts a shell at the start of the list `exec`, so that the service becomes its arguments.
        let exec = notify_service::exec().replacen(
            '[',
            &format!("[\"sh\", \"-c\", '{start} \"$0\" \"$1\" \"$2\" \"$3\" \"$4\" & exec sleep 1000', "),
            1,
        );
        format!("[unit.{name}]\nexec = {exec}\nready = \"notify\"\n{from}env = {{ SPEAK = \"READY=1\" }}\n")
    };
    let from = "notify-from = \"cgroup\"\n";
    let units = [unit("open", "", from), unit("left", "setsid", from), unit("shut", "", "")];
    let table = units.concat();

    let mut node = Plan::new("kin").table(&table).start();

    node.wait_state("open", "up");
    node.wait_for("out", "unable to take a notification for left: process ");
    node.wait_for("out", "unable to take a notification for shut: process ");
    kit::assert_contains(
        node.read("out"),
        "is not one of its processes; ignoring further ones until it starts again\n",
    );
    kit::assert_contains(node.read("out"), "is not its main process; ignoring further ones until it is (notify-from");
    let main = node.unit_pid("open").expect("its pid");
    assert!(kit::children(node.pid).contains(&main), "{main} is not among the children {:?}", kit::children(node.pid));

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn units_start_in_order_and_stop_in_reverse() {
    need!(kit::no_namespaces());
    let service = |name: &str| {
        format!(
            "exec = [\"sh\", \"-c\", \"trap 'sleep 0.1; echo stop {name} >> @/events; exit' TERM; echo start {name} >> @/events; while :; do sleep 0.02; done\"]"
        )
    };
    let table = format!(
        "[unit.c]\n{}\nneeds = [\"b\"]\n[unit.b]\n{}\nneeds = [\"prepare\"]\n[unit.prepare]\ntype = \"oneshot\"\nneeds = [\"a\"]\nexec = [\"sh\", \"-c\", \"sleep 0.1; echo done prepare >> @/events\"]\n[unit.a]\n{}\n",
        service("c"),
        service("b"),
        service("a")
    );

    let mut node = Plan::new("order").table(&table).arguments(kit::LONG_BUDGET).start();
    ["start a", "start b", "start c"].iter().for_each(|event| node.wait_for("events", event));

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);

    let events = node.read("events");
    let events: Vec<&str> = events.lines().collect();
    let position =
        |event: &str| events.iter().position(|seen| *seen == event).unwrap_or_else(|| panic!("{event}: {events:?}"));
    assert!(position("done prepare") < position("start b"), "{events:?}");
    assert_eq!(&events[events.len() - 3..], ["stop c", "stop b", "stop a"]);
}

/// By default, only the main process of a unit can report its readiness.
#[test]
fn ready_counts_from_the_main_process_alone() {
    need!(kit::no_namespaces());
    let speaker = notify_service::exec();
    let socket_of_quiet = "/run/cluster-os/notify/quiet.sock";
    let table = format!(
        "[unit.honest]\nexec = {speaker}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\\nSTATUS=serving\" }}\n\
         [unit.quiet]\nexec = [\"sleep\", \"1000\"]\nready = \"notify\"\n\
         [unit.forger]\nexec = {speaker}\nenv = {{ SPEAK = \"READY=1\", SPEAK_TO = \"{socket_of_quiet}\" }}\n\
         [unit.plain]\nexec = [\"sh\", \"-c\", \"env > @/plain; exec sleep 1000\"]\n"
    );

    let node = Plan::new("notify")
        .table(&table)
        .started_as("env NOTIFY_SOCKET=/theirs LISTEN_FDS=1 INVOCATION_ID=x {}")
        .start();

    node.wait_state("honest", "up");
    node.wait_for("log/cluster-os/init.log", "quiet");
    wait_until("the status line is there", SOON, || node.unit("honest").contains("serving"));
    node.wait_state("quiet", "starting");

    node.wait_for("plain", "PATH=");
    for name in ["NOTIFY_SOCKET", "LISTEN_FDS", "INVOCATION_ID"] {
        assert!(!node.read("plain").contains(name), "{}", node.read("plain"));
    }
}

#[cfg(feature = "ctl")]
#[test]
fn a_service_that_a_command_starts_in_the_background_runs_until_its_unit_is_stopped() {
    need!(kit::no_namespaces());
    // The command exits when its service is ready, like pg_ctl.
    let script = "setsid sh -c 'echo > @/$0; exec sleep 1000' $1 & until [ -e @/$1 ]; do sleep 0.02; done";
    let unit = |name: &str, kind: &str| {
        format!("[unit.{name}]\ntype = \"{kind}\"\nexec = [\"sh\", \"-c\", {script:?}, \"start\", \"{name}\"]\n")
    };

    let mut node = Plan::new("starters").table(&[unit("web", "service"), unit("job", "oneshot")].concat()).start();

    node.wait_for("out", "web goes on as process ");
    node.wait_for("out", "job left a service in the background");
    node.wait_state("job", "done");
    let count_sleepers = |pid| kit::children(pid).iter().filter(|pid| kit::fact(**pid, "Name") == "sleep").count();
    wait_until("both run", SOON, || count_sleepers(node.pid) == 2);

    let (code, _, err) = crate::initctl_status::initctl(&["stop", "job", "--wait", "--pid", &node.pid.to_string()]);
    assert_eq!(code, Some(0), "{err}");
    assert_eq!(count_sleepers(node.pid), 1, "{err}");
    assert!(node.unit_pid("web").is_some_and(|pid| kit::fact(pid, "Name") == "sleep"), "{}", node.unit("web"));

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn the_background_job_of_a_script_becomes_the_main_process() {
    need!(kit::no_namespaces());
    // The shell exits when its background job runs. That program is not named in `exec`.
    let script = "sleep 1000 & until [ \"$(cat /proc/$!/comm)\" = sleep ]; do :; done";
    let unit = |name: &str, limit: &str| {
        format!("[unit.{name}]\nexec = [\"sh\", \"-c\", {script:?}]\nstop-timeout = \"{limit}\"\n")
    };

    let node = Plan::new("ampersand").table(&[unit("web", "5s"), unit("hurry", "0s")].concat()).start();

    for name in ["web", "hurry"] {
        node.wait_for("out", &format!("{name} goes on as process "));
        wait_until("the status has it", SOON, || {
            node.unit_pid(name).is_some_and(|pid| kit::fact(pid, "Name") == "sleep")
        });
    }
}

#[test]
fn a_daemon_is_followed_whatever_its_readiness_unless_pid_file_is_false() {
    need!(kit::no_namespaces());
    let keys = "exec = [\"sh\", \"-c\", \"setsid sleep 1000 & echo >&3\"]\nready = \"fd:3\"\nrestart = \"never\"\n";
    let (main, none) = ("kill = \"main\"\n", "pid-file = false\n");
    let table = format!("[unit.forks]\n{keys}{main}[unit.spares]\n{keys}{main}{none}[unit.ends]\n{keys}{none}");
    let node = Plan::new("pid-file-false").table(&table).start();

    node.running_as("forks", "sleep");
    node.wait_state("spares", "done");
    node.wait_state("ends", "done");
}

#[test]
fn a_daemon_is_followed_by_its_pid_file() {
    need!(kit::no_namespaces());
    // The program exits before its daemon writes the pid file. The daemon's name does not match the command.
    let daemon = "setsid sh -c 'sleep 0.3; echo $$ > @/daemon.pid; exec tail -f /dev/null' & sleep 1000 & exit 0";
    let unit = |name: &str, exec: &str| {
        format!("[unit.{name}]\nexec = {exec}\npid-file = \"@/{name}.pid\"\nbackoff = \"1h\"\n")
    };
    let table = unit("daemon", &format!("[\"sh\", \"-c\", {daemon:?}]"))
        + "user = 3333\ngroup = 3333\n"
        + &unit("fails", "[\"sh\", \"-c\", \"exit 3\"]")
        + &unit("missing", "[\"no-such-program\"]")
        // `foreign` copies the pid of `daemon` into its own pid file, which PID 1 must reject. Until `daemon` has
        // started, its file has the stale pid 1.
        + &unit("foreign", "[\"sh\", \"-c\", \"until pid=$(grep -svx 1 @/daemon.pid); do sleep 0.02; done; echo $pid > @/foreign.pid\"]");
    let prepared = "sh -c 'chmod 777 @/.; echo 1 > @/daemon.pid; chmod 666 @/daemon.pid; exec \"$@\"' sh {}";

    let mut node = Plan::new("pid-file").table(&table).started_as(prepared).start();

    node.wait_state("daemon", "up");
    let pid = node.running_as("daemon", "tail");
    for line in [
        "/daemon.pid names",
        "unable to start fails: it exited with status 3 before it was ready",
        "unable to start missing: its program no-such-program could not be executed: no such file or directory",
        " as the main process of foreign: it is not one of the unit's processes",
    ] {
        node.wait_for("out", line);
    }

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{}", node.read("out"));
    assert!(!kit::lives(pid), "{}", node.read("out"));
}

#[test]
fn a_daemon_gets_its_stop_signal_where_a_pidfd_cannot_signal_a_group() {
    need!(kit::no_namespaces());
    let daemon = "setsid sh -c 'echo $$ > @/daemon.pid; exec sleep 1000' & exit 0";
    let table = format!("[unit.daemon]\nexec = [\"sh\", \"-c\", {daemon:?}]\npid-file = \"@/daemon.pid\"\n");
    let filter = refusing("pidfd_send_signal", &std::env::current_exe().expect("our own path"));
    let mut node = Plan::new("old-pidfd").table(&table).started_as(&filter).start();
    node.wait_state("daemon", "up");
    node.running_as("daemon", "sleep");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{}", node.read("out"));
}

#[test]
fn a_daemon_with_a_pid_file_is_ready_by_probe_or_descriptor() {
    need!(kit::no_namespaces());
    let unit = |name: &str, ready: &str, then: &str| {
        let daemon = format!("setsid sh -c 'echo $$ > @/{name}.pid; {then} exec tail -f /dev/null' & exit 0");
        format!("[unit.{name}]\nexec = [\"sh\", \"-c\", {daemon:?}]\npid-file = \"@/{name}.pid\"\nready = {ready}\n")
    };
    let table = unit("probed", "{ probe = [\"test\", \"-e\", \"@/go\"], every = \"20ms\" }", "")
        + &unit("wired", "\"fd:3\"", "until [ -e @/go ]; do sleep 0.02; done; echo >&3;");

    let mut node = Plan::new("signs").table(&table).start();
    for name in ["probed", "wired"] {
        node.wait_for("out", &format!("/{name}.pid names"));
        assert!(!node.read("out").contains(&format!("{name} is up")), "{}", node.read("out"));
    }

    std::fs::write(node.dir.join("go"), "").expect("the sign");

    for name in ["probed", "wired"] {
        node.wait_state(name, "up");
        let named = node.read(&format!("{name}.pid")).trim().parse().ok();
        assert_eq!(node.unit_pid(name).and_then(kit::inner_pid), named);
    }

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_stop_ends_a_daemon_that_is_still_starting() {
    need!(kit::no_namespaces());
    // In `here` the program is in the foreground and has not written its pid. In `there` it starts a daemon and keeps
    // running.
    let variants = [
        ("here", "echo > @/NAME.pid; exec tail -f @/NAME.pid"),
        ("there", "setsid sh -c 'echo $$ > @/NAME.pid; exec tail -f @/NAME.pid' & exec sleep 1000"),
    ];
    let kills = ["main", "group", "cgroup"];
    let mut names = Vec::new();
    let mut table = String::new();
    for kill in kills {
        for (variant, exec) in variants {
            let name = format!("{kill}-{variant}");
            let exec = exec.replace("NAME", &name);
            table += &format!(
                "[unit.{name}]\nexec = [\"sh\", \"-c\", {exec:?}]\npid-file = \"@/{name}.pid\"\nkill = \"{kill}\"\n"
            );
            names.push(name);
        }
    }

    let mut node = Plan::new("unborn").table(&table).start();

    for name in &names {
        let file = format!("{name}.pid");
        let command = format!("tail\0-f\0{}\0", node.dir.join(&file).display());
        let is_running = || {
            let processes = std::fs::read_dir("/proc").expect("/proc").flatten();
            let mut cmdlines = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
            cmdlines.any(|cmdline| cmdline == command.as_bytes())
        };
        node.wait_for(&file, "\n");
        wait_until("its program runs", SOON, is_running);
        node.wait_state(name, "starting");

        let (code, _, err) = crate::initctl_status::initctl(&["stop", name, "--wait", "--pid", &node.pid.to_string()]);
        assert_eq!(code, Some(0), "{name}: {err}{}", node.read("out"));
        assert!(!is_running(), "{name}: {err}{}", node.read("out"));
    }

    assert!(!node.read("out").contains("killing"), "{}", node.read("out"));
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_daemon_is_followed_through_every_change() {
    need!(kit::no_namespaces());
    // The pid file first names an exited process, then no process, and then the daemon.
    let daemon = "setsid sh -c 'true & wait; echo $! > @/d.pid; sleep 0.05; : > @/d.pid; sleep 0.05; printf \"  %s \\n\\n\" $$ > @/d.pid; exec tail -f /dev/null' & exit 0";
    let table = format!("[unit.d]\nexec = [\"sh\", \"-c\", {daemon:?}]\npid-file = \"@/d.pid\"\n");
    let mut node = Plan::new("changes").table(&table).start();

    let pid_in_file = || node.outer_pid(node.read("d.pid").trim().parse().ok()?);
    // Waits until the unit is up with the process in the pid file, other than `former`, and returns that pid.
    let wait_followed = |former: Option<i32>| {
        wait_until("it is up as the process in the file", SOON, || {
            let pid = node.unit_pid("d");
            pid.is_some() && pid == pid_in_file() && pid != former && node.unit("d").contains("\"up\"")
        });
        pid_in_file()
    };
    let first = wait_followed(None);

    let initctl = |arguments: &[&str]| {
        let (code, _, err) = crate::initctl_status::initctl(&[arguments, &["--pid", &node.pid.to_string()]].concat());
        assert_eq!(code, Some(0), "{arguments:?}: {err}{}", node.read("out"));
    };

    initctl(&["restart", "d"]);
    let second = wait_followed(first);

    kit::kill(second.expect("a pid"), libc::SIGKILL);
    let third = wait_followed(second);

    initctl(&["reload"]);
    initctl(&["reexec"]);
    assert_eq!(wait_followed(None), third);

    kit::kill(third.expect("a pid"), libc::SIGKILL);
    wait_followed(third);
    assert!(!node.read("out").contains("unable to follow"), "{}", node.read("out"));

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

/// Tags: host, loop
#[test]
fn daemons_that_fork_twice_run_once_each() {
    need!(kit::no_namespaces());
    // The forks and exits happen while PID 1 searches for the processes that each main process has left.
    let script = "import os, sys, time\nif os.fork(): os._exit(0)\nos.setsid()\nif os.fork(): os._exit(0)\n\
                  made = os.open('@/made', os.O_WRONLY | os.O_APPEND | os.O_CREAT)\nos.write(made, b'x\\n'); time.sleep(1000)";
    const COUNT: usize = 40;
    let unit = |number| format!("[unit.d{number}]\nexec = [\"python3\", \"-c\", {script:?}]\n");

    let mut node =
        Plan::new("forks").table(&(0..COUNT).map(unit).collect::<String>()).arguments(kit::LONG_BUDGET).start();

    let out = || node.read("out");
    wait_until("all are followed", EVENTUALLY, || out().matches(" goes on as process ").count() >= COUNT);
    wait_until("all run", SOON, || node.read("made").lines().count() >= COUNT);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    assert!(!node.read("out").contains("unable to keep up"), "{}", node.read("out"));
    assert_eq!(node.read("made").lines().count(), COUNT);
}

#[test]
fn a_leftover_session_does_not_become_the_main_process() {
    need!(kit::no_namespaces());
    // The same behaviour as sshd, which exits with 0 when an administrator sends it TERM.
    let script = "signal.signal(signal.SIGTERM, lambda *_: os._exit(0))\nif os.fork() == 0:\n  os.setsid(); open('@/session', 'w').write(str(os.getpid())); time.sleep(1000)\n\
                  while not os.path.exists('@/session') or not open('@/session').read(): time.sleep(0.01)\nsay('READY=1'); time.sleep(1000)";
    let unit = python(&format!("import signal\n{script}"));
    let node = Plan::new("session").table(&format!("[unit.sshd]\nkill = \"main\"\n{unit}")).start();
    node.wait_state("sshd", "up");
    let main = node.unit_pid("sshd").expect("it runs");
    let session = kit::children(main)[0];
    let sessions = || kit::children(node.pid).into_iter().filter(|pid| kit::fact(*pid, "Name") == "python3").count();

    kit::kill(main, libc::SIGTERM);

    wait_until("it is started again, and the session is left alone", SOON, || {
        node.unit_pid("sshd").is_some_and(|pid| pid != main && pid != session) && sessions() == 2
    });
    assert!(!node.read("out").contains("sshd goes on as"), "{}", node.read("out"));
}

/// The keys of a service written in Python. `script` can call `say(text)` to send a message to the notify socket.
pub fn python(script: &str) -> String {
    let prelude = "import os, socket, time\ndef say(text): socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(text.encode(), os.environ['NOTIFY_SOCKET'])\n";
    format!("exec = [\"python3\", \"-c\", {:?}]\nready = \"notify\"\n", format!("{prelude}{script}"))
}

#[test]
fn a_daemon_can_notify_after_changing_its_user() {
    need!(kit::no_namespaces());
    let dropped = python("os.setgid(65534); os.setuid(65534); say('READY=1'); time.sleep(1000)");
    let node = Plan::new("dropped").table(&format!("[unit.d]\n{dropped}")).start();
    node.wait_state("d", "up");
}

#[test]
fn a_new_main_process_is_followed() {
    need!(kit::no_namespaces());
    let script = "say('READY=1'); new = os.fork()\nif new == 0:\n  while not os.path.exists('@/end'): time.sleep(0.01)\n  os._exit(3)\n";
    let unit = python(&format!("{script}say('MAINPID=%d' % new)"));

    let node = Plan::new("new-main").table(&format!("[unit.web]\n{unit}backoff = \"1h\"\n")).start();

    node.wait_for("out", "web goes on as process ");
    let is_child = |pid| kit::children(node.pid).contains(&pid);
    // The old main process has exited, so PID 1 has only the new one and logd.
    wait_until("PID 1 is its parent", SOON, || {
        node.unit_pid("web").is_some_and(is_child) && kit::children(node.pid).len() == 2
    });
    node.wait_state("web", "up");

    std::fs::write(node.dir.join("end"), "").expect("a file");
    node.wait_for("out", "unable to keep up web: it exited with status 3");
}

#[test]
fn the_exit_status_of_an_unreaped_main_process_is_known() {
    need!(kit::no_namespaces());
    let script = "say('READY=1'); new = os.fork()\nif new == 0:\n  while not os.path.exists('@/end'): time.sleep(0.01)\n  os._exit(78)\n";
    let unit = python(&format!("{script}say('MAINPID=%d' % new); time.sleep(1000)"));
    let node = Plan::new("unreaped").table(&format!("[unit.web]\n{unit}permanent-exit = [78]\n")).start();
    node.wait_for("out", "web goes on as process ");
    std::fs::write(node.dir.join("end"), "").expect("a file");
    node.wait_state("web", "failed");
    assert!(!node.read("out").contains("taken for lost"), "{}", node.read("out"));
}

/// Before Linux 6.16 a pidfd has no exit status, so the exit counts as an ordinary failure.
///
/// Tags: host, loop
#[test]
fn the_exit_status_of_a_main_process_is_known_without_ptrace_access() {
    need!(kit::no_namespaces());
    let script = "os.setgid(65534); os.setuid(65534); say('READY=1'); new = os.fork()\nif new == 0:\n  while not os.path.exists('@/end'): time.sleep(0.01)\n  os._exit(78)\nsay('MAINPID=%d' % new)\n";
    let unit = python(&format!(
        "{script}os.waitid(os.P_PID, new, os.WEXITED | os.WNOWAIT); time.sleep(0.2); os.waitpid(new, 0); time.sleep(1000)"
    ));

    let plan = Plan::new("few-rights").table(&format!("[unit.web]\n{unit}permanent-exit = [78]\n"));
    let node = plan.started_as("setpriv --bounding-set=-sys_ptrace {}").start();
    node.wait_for("out", "web goes on as process ");

    std::fs::write(node.dir.join("end"), "").expect("a file");

    if !pidfd::reports_exit_status() {
        node.wait_for("out", "taken for lost");
        return;
    }
    node.wait_state("web", "failed");
    assert!(!node.read("out").contains("taken for lost"), "{}", node.read("out"));
}

#[test]
fn a_daemon_is_followed_with_kill_main_and_kill_group() {
    need!(kit::no_namespaces());
    let script =
        "setsid sh -c 'echo $$ >> @/made; exec sleep 1000' & until [ -s @/made ]; do sleep 0.02; done; sleep 1";
    let unit = |name: &str, kill: &str| {
        let script = script.replace("made", name);
        format!("[unit.{name}]\nkill = \"{kill}\"\nexec = [\"sh\", \"-c\", {script:?}, \"start\"]\n")
    };

    let mut node = Plan::new("alone").table(&[unit("web", "main"), unit("db", "group")].concat()).start();

    for name in ["web", "db"] {
        node.wait_for("out", &format!("{name} goes on as process "));
        assert_eq!(node.read(name).lines().count(), 1, "it was started once");
        let daemon = || node.unit_pid(name).is_some_and(|pid| kit::fact(pid, "Name") == "sleep");
        wait_until("it is the daemon that is followed", SOON, daemon);
    }

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[cfg(feature = "ctl")]
#[test]
fn a_stop_kills_the_group_of_a_main_process_that_is_not_its_leader() {
    need!(kit::no_namespaces());
    // The leader of the process group ignores the stop signal. The main process is in its group.
    let script = "import signal\nsay('READY=1'); read, write = os.pipe()\nif os.fork() == 0:\n  os.setsid(); signal.signal(signal.SIGTERM, signal.SIG_IGN); new = os.fork()\n  if new == 0: signal.signal(signal.SIGTERM, signal.SIG_DFL)\n  else: os.write(write, str(new).encode())\n  time.sleep(1000)\n";
    let unit = python(&format!("{script}say('MAINPID=%d' % int(os.read(read, 9)))"));
    let table = format!("[unit.web]\n{unit}kill = \"group\"\nstop-timeout = \"300ms\"\n");

    let node = Plan::new("leader").table(&table).start();
    node.wait_for("out", "web goes on as process ");
    let daemons =
        || kit::children(node.pid).iter().filter(|pid| kit::fact(**pid, "Name").starts_with("python")).count();
    wait_until("its leader is an orphan", SOON, || daemons() > 0);

    let (code, _, err) = crate::initctl_status::initctl(&["stop", "web", "--wait", "--pid", &node.pid.to_string()]);
    assert_eq!(code, Some(0), "{err}");
    assert_eq!(daemons(), 0, "{err}");
}

#[test]
fn an_old_main_process_that_stays_is_asked_to_end() {
    need!(kit::no_namespaces());
    // The new main process leaves the process group after `MAINPID` has named it. The old main process stays as its
    // parent, and never reaps it.
    let script = "say('READY=1'); new = os.fork()\nif new == 0:\n  while not os.path.exists('@/go'): time.sleep(0.01)\n  os.setsid(); open('@/gone', 'w').close()\n  time.sleep(1000)\n";
    let unit = python(&format!("{script}say('MAINPID=%d' % new); time.sleep(1000)"));

    let mut node = Plan::new("stays").table(&format!("[unit.web]\n{unit}")).start();
    node.wait_for("out", "web goes on as process ");
    std::fs::write(node.dir.join("go"), "").expect("a file");
    wait_until("it has a session of its own", SOON, || node.dir.join("gone").exists());

    node.signal(libc::SIGTERM);
    // The status would be 1 if a process had been killed.
    assert_eq!(node.end(), 0, "{}", node.read("out"));
}

#[test]
fn a_daemon_can_report_readiness_before_its_parent_exits() {
    need!(kit::no_namespaces());
    let script = "read, write = os.pipe()\nif os.fork() == 0:\n  os.setsid(); say('READY=1'); os.write(write, b'.'); time.sleep(1000)\n";
    let unit = python(&format!("{script}os.read(read, 1)"));
    let node = Plan::new("early").table(&format!("[unit.d]\n{unit}")).start();
    node.wait_state("d", "up");
    node.wait_for("out", "d goes on as process ");
}

#[test]
fn the_manager_of_the_node_is_notified() {
    need!(kit::no_namespaces());
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path().to_owned();
    let path = dir.join("socket");
    let socket = std::os::unix::net::UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(SOON)).expect("set");
    let received = || {
        let mut text = [0; 99];
        let length = socket.recv(&mut text).expect("it says something");
        String::from_utf8_lossy(&text[..length]).into_owned()
    };

    let table = "[unit.slow]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"until [ -e @/go ]; do sleep 0.01; done\"]\n\
                 [unit.web]\nexec = [\"sh\", \"-c\", \"echo socket:$NOTIFY_SOCKET.; exec sleep 1000\"]\n";
    let mut node =
        Plan::new("manager").table(table).started_as(&format!("env NOTIFY_SOCKET={} {{}}", path.display())).start();

    node.wait_state("web", "up");
    node.wait_for("out", "socket:.\n");
    socket.set_nonblocking(true).expect("set");
    let early = socket.recv(&mut [0; 9]);
    assert!(early.is_err(), "one unit is not done yet: {early:?}");
    socket.set_nonblocking(false).expect("set");

    std::fs::write(node.dir.join("go"), "").expect("a file");
    assert_eq!(received(), "READY=1");

    node.signal(libc::SIGTERM);
    assert_eq!(received(), "STOPPING=1");
    assert_eq!(node.end(), 0);
}

#[test]
fn a_program_that_is_not_there_waits_in_backoff() {
    need!(kit::no_namespaces());
    let node = Plan::new("absent")
        .table("[unit.a]\nexec = [\"/no/such\"]\n[unit.b]\nexec = [\"sleep\", \"9\"]\nneeds = [\"a\"]\n")
        .start();
    node.wait_state("a", "backoff");
    assert!(node.unit("a").contains("no such file"), "{}", node.unit("a"));
    node.wait_state("b", "waiting");
}

#[test]
fn a_killed_unit_is_restarted() {
    need!(kit::no_namespaces());
    let talker = "[unit.talker]\nexec = [\"sh\", \"-c\", \"while :; do echo line; sleep 0.05; done\"]\n";
    let node = Plan::new("killed").table(talker).start();

    for unit in ["talker", "logd"] {
        node.wait_state(unit, "up");
        let before = node.unit_pid(unit).expect("its pid");
        // The unit has its own session, so no other unit can join its process group and delay its stop.
        assert_eq!(
            nix::unistd::getsid(Some(nix::unistd::Pid::from_raw(before))).map(nix::unistd::Pid::as_raw),
            Ok(before)
        );

        kit::kill(before, libc::SIGKILL);
        wait_until("it is another process", SOON, || {
            node.unit_pid(unit).is_some_and(|now| now != before) && node.unit(unit).contains("\"state\":\"up\"")
        });
    }

    let seen = node.read("log/cluster-os/talker.log").lines().count();
    wait_until("lines arrive again", SOON, || node.read("log/cluster-os/talker.log").lines().count() > seen + 3);
    node.wait_for("out", "talker | line");
}

#[test]
fn a_bad_table_starts_nothing() {
    need!(kit::no_namespaces());
    let table =
        "[unit.good]\nexec = [\"touch\", \"@/started\"]\n[unit.bad]\nexek = [\"x\"]\nneeds = [\"absent-unit\"]\n";
    let mut node = Plan::new("bad").table(table).start();
    assert_eq!(node.end(), 78);
    assert!(!node.dir.join("started").exists());
    let out = node.read("out");
    assert!(out.contains("exek"), "{out}");
    assert!(out.contains("absent-unit"), "{out}");
}

#[test]
fn usr1_writes_the_status_and_prints_it() {
    need!(kit::no_namespaces());
    let node = Plan::new("usr1").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").start();
    node.wait_state("web", "up");
    node.wait_state("logd", "up");
    std::fs::remove_file(node.dir.join("run/cluster-os/status.json")).expect("the status document");
    node.signal(libc::SIGUSR1);
    node.wait_state("web", "up");
    node.wait_for("out", "2 of 2 units up");
}

#[test]
fn the_runtime_directory_is_made_anew_and_links_are_not_followed() {
    need!(kit::no_namespaces());
    let precious = kit::directory("precious");
    std::fs::write(precious.join("kept"), "x").expect("a file");
    let link = format!(
        "sh -c 'mkdir -p /run/cluster-os/old && touch /run/cluster-os/status.json && ln -s {} /run/cluster-os/link && exec \"$@\"' sh {{}}",
        precious.display()
    );
    let node = Plan::new("anew").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").started_as(&link).start();
    node.wait_state("web", "up");
    assert!(precious.join("kept").exists());
    assert!(!node.dir.join("run/cluster-os/old").exists(), "{}", node.read("out"));
    assert!(!node.dir.join("run/cluster-os/link").exists(), "{}", node.read("out"));

    let link = format!("sh -c 'ln -s {} /run/cluster-os && exec \"$@\"' sh {{}}", precious.display());
    let node = Plan::new("linked").table("[unit.web]\nexec = [\"sleep\", \"1000\"]\n").started_as(&link).start();
    node.wait_for("out", "unable to make /run/cluster-os anew");
    assert!(precious.join("kept").exists(), "{}", node.read("out"));
    assert!(!precious.join("status.json").exists(), "{}", node.read("out"));
    drop(std::fs::remove_dir_all(precious));
}

/// Lets the unit `thief` begin, by creating the file `go`. It first waits for a line from logd, because logd creates
/// its directory first and protects it only afterwards.
#[track_caller]
fn release_thief(node: &kit::Node) {
    node.wait_for("log/cluster-os/init.log", "thief is up");
    std::fs::write(node.dir.join("go"), "").expect("a file");
}

/// `/run` is like a Kubernetes volume: world-writable without the sticky bit.
#[test]
fn other_users_cannot_replace_the_directories_of_pid_1() {
    need!(kit::no_namespaces());
    let table = "[unit.thief]\nuser = 65534\ngroup = 65534\nexec = [\"sh\", \"-c\", \"until [ -e @/go ]; do sleep 0.01; done; \
                 for to in run log; do mv @/$to/cluster-os @/$to/x || \
                 echo refused; done; ln -s / /run/cluster-os/status.new || echo refused; exec sleep 1000\"]\n";
    let open = "sh -c 'umask 0; chmod 0777 /run /var/log; exec \"$@\"' sh {}";
    let mut node = Plan::new("open").table(table).started_as(open).start();

    release_thief(&node);
    wait_until("it has tried", SOON, || node.read("out").matches("refused").count() == 3);
    node.wait_state("thief", "up");

    let mode = |name: &str| {
        std::fs::metadata(node.dir.join("run/cluster-os").join(name)).map(|known| known.permissions().mode() & 0o7777)
    };
    let modes = ["", "notify", "status.json"].map(|name| mode(name).expect("it is there"));
    assert_eq!(modes, [0o755, 0o711, 0o644]);

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

/// On a file system such as CIFS, permissions cannot keep other users from replacing the directories of PID 1.
#[test]
fn a_symlink_that_replaces_our_directory_is_not_followed() {
    need!(kit::no_namespaces());
    let table = "[unit.thief]\nuser = 65534\ngroup = 65534\nexec = [\"sh\", \"-c\", \"cd @/ && until [ -e go ]; do sleep 0.01; done; mv run/cluster-os run/ours && \
                 mv log/cluster-os log/ours && ln -s @/precious run/cluster-os && ln -s @/precious log/cluster-os && echo moved; \
                 exec sleep 1000\"]\n";
    let open = "sh -c 'mkdir -p @/precious/table/1 @/precious/notify; echo kept >@/precious/status.json; chmod 0777 /run /var/log; exec \"$@\"' sh ";
    let filter = refusing("chmod", &std::env::current_exe().expect("our own path"));

    let mut node = Plan::new("moved").table(table).started_as(&format!("{open}{filter}")).start();
    release_thief(&node);
    node.wait_for("log/ours/thief.log", "moved");

    node.signal(libc::SIGHUP);

    node.wait_for("run/ours/status.json", "\"generation\":2");
    node.wait_for("log/ours/init.log", "generation 2");
    assert!(node.dir.join("run/ours/table/2/000.toml").exists(), "{}", node.read("out"));
    assert!(node.dir.join("precious/table/1").exists(), "{}", node.read("out"));
    assert_eq!(node.read("precious/status.json"), "kept\n");
    let precious = std::fs::read_dir(node.dir.join("precious")).expect("it is there");
    assert_eq!(precious.count(), 3, "{}", node.read("out"));

    // At shutdown PID 1 does not follow the links either.
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
    assert_eq!(node.read("precious/status.json"), "kept\n");
}

/// PID 1 and its units run in `/`, so they keep no mount busy by their working directory.
#[test]
fn it_pins_no_mount() {
    need!(kit::no_namespaces());
    let table = "[unit.plain]\nexec = [\"sleep\", \"1000\"]\n";
    let node = Plan::new("pins").table(table).started_as("sh -c 'cd @/ && exec \"$@\"' sh {}").start();
    node.wait_state("plain", "up");
    let cwd = |pid: i32| std::fs::read_link(format!("/proc/{pid}/cwd")).expect("a directory");
    assert_eq!(cwd(node.pid), std::path::Path::new("/"));
    assert_eq!(cwd(node.unit_pid("plain").expect("it runs")), std::path::Path::new("/"));
}

#[test]
fn a_notification_counts_after_its_sender_has_exited() {
    need!(kit::no_namespaces());
    let exec = notify_service::exec();
    let argv = exec.trim_start_matches('[').trim_end_matches(']');
    let table = format!(
        "[unit.web]\nready = \"notify\"\nnotify-from = \"cgroup\"\nenv = {{ SPEAK = \"READY=1\", SPEAK_ONCE = \"1\" }}\n\
         exec = [\"sh\", \"-c\", \"until [ -e @/go ]; do sleep 0.01; done; $0 $1 $2 $3 $4; touch @/gone; exec sleep 1000\", {argv}]\n"
    );
    let node = Plan::new("brief").table(&table).start();
    node.running_as("web", "sh");

    // PID 1 is stopped, so it reads the message only after the sender has exited.
    node.pause();
    std::fs::write(node.dir.join("go"), "").expect("a file");
    wait_until("it has spoken and gone", SOON, || node.dir.join("gone").exists());
    node.resume();

    node.wait_state("web", "up");
}
