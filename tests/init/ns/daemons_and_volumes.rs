//! Tests special cases of daemons and volumes: a pid file that is stale or rewritten, a directory whose owner
//! cannot be changed, and a health probe that cannot be executed.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use crate::initctl_status::initctl;
use kit::need;
use kit::{Plan, SOON, wait_until};

/// The table of a daemon that replaces itself at USR2, as php-fpm does. The shell command `before` runs in the new
/// process, before it writes its pid. `after` runs in the old process, after it has started the new one.
///
/// In the script, `$0` is the script's own text, and `$1` is the pid of the old process, if there is one.
pub fn daemon(name: &str, before: &str, after: &str, keys: &str) -> String {
    let steps = [
        // At USR2, starts the script again in a new session, and passes it the pid of this process.
        format!("trap 'setsid sh -c \"$0\" \"$0\" $$ & {after}' USR2"),
        format!("[ -z \"$1\" ] || {before}"),
        format!("echo $$ >@/{name}.pid"),
        // Only in the unit `killer`, the new process kills the old one.
        format!("[ -z \"$1\" ] || [ {name} != killer ] || kill -KILL $1"),
        "while :; do sleep 0.05; done".to_owned(),
    ];
    let script = steps.join("; ");
    let exec = ["sh", "-c", "setsid sh -c \"$0\" \"$0\" &", &script];
    format!("[unit.{name}]\nexec = {exec:?}\npid-file = \"@/{name}.pid\"\nreload-signal = \"USR2\"\n{keys}\n")
}

#[test]
fn a_daemon_that_replaces_itself_is_followed_by_its_pid_file() {
    need!(kit::no_namespaces());
    let after_the_old_one = "while kill -0 $1 2>/dev/null; do sleep 0.01; done";
    let table = [
        daemon("late", after_the_old_one, "exit 0", ""),
        daemon("alone", after_the_old_one, "exit 0", "kill = \"main\""),
        daemon("killer", "true", "true", ""),
    ];
    let node = Plan::new("replaced").table(&table.concat()).start();

    for name in ["late", "alone", "killer"] {
        node.wait_state(name, "up");
        for _ in 0..2 {
            let old = node.unit_pid(name);
            assert_eq!(initctl(&["reload", name, "--pid", &node.pid.to_string()]).0, Some(0));
            wait_until("the new process is the main one", SOON, || {
                let pid_in_file =
                    node.read(&format!("{name}.pid")).trim().parse().ok().and_then(|pid| node.outer_pid(pid));
                pid_in_file.is_some() && pid_in_file != old && node.unit_pid(name) == pid_in_file
            });
        }
        assert!(node.unit(name).contains("\"why\":null"), "{}", node.read("out"));
        assert!(node.unit(name).contains("\"restarts\":0"), "{}", node.read("out"));
    }
}

#[test]
fn only_a_stale_pid_file_is_removed_before_the_start() {
    need!(kit::no_namespaces());
    let unit = |name: &str| {
        let script = format!("cat @/{name}.pid >@/{name}.found; setsid sleep 1000 & echo $! >@/{name}.pid");
        format!("[unit.{name}]\nexec = [\"sh\", \"-c\", {script:?}]\npid-file = \"@/{name}.pid\"\nkill = \"group\"\n")
    };
    // All three files name pid 1, which exists but is not the daemon. `locked.pid` is locked, as by a daemon in another
    // container. `other.pid` has more than a pid in it.
    let before = "sh -c 'echo 1 >@/stale.pid; echo 1 >@/locked.pid; echo 1 more >@/other.pid; \
                  exec 9<@/locked.pid; flock 9; sleep 1000 & exec \"$@\" 9<&-' sh {}";
    let node = Plan::new("stale").table(&["stale", "locked", "other"].map(unit).concat()).started_as(before).start();

    for (name, found) in [("stale", ""), ("locked", "1\n"), ("other", "1 more\n")] {
        node.wait_state(name, "up");
        assert_eq!(node.read(&format!("{name}.found")), found, "{name}");
    }
}

#[test]
fn a_program_in_the_foreground_is_followed_by_its_pid_file() {
    need!(kit::no_namespaces());
    // Like Apache, the program refuses to start while an old file exists.
    let program = "[ ! -e @/$0.pid ] || exit 9; echo $$ >@/$0.pid; exec sleep 1000";
    let unit = |name: &str, script: &str, kill: &str| {
        let exec = ["sh", "-c", script, name, program];
        format!("[unit.{name}]\nexec = {exec:?}\npid-file = \"@/{name}.pid\"\nkill = \"{kill}\"\n")
    };
    let table = [
        // Not followed: the script waits for a child that the pid file does not name.
        unit("launcher", "sleep 1000 & (echo $! >@/$0.pid; exec sleep 1000); exit", "cgroup"),
        // Followed, with either `kill`: the pid file names the unit's own process.
        unit("plain", program, "cgroup"),
        unit("alone", program, "main"),
        // Followed: the script counts as a wrapper, because its command line has the word `foreground`.
        unit("wrapped", "sh -c \"$1\" $0 -DFOREGROUND; exit", "group"),
        // Not followed: without that word, the same script might only be checking a daemon.
        unit("checking", "sh -c \"$1\" $0; exit", "group"),
    ];
    let stale = "sh -c 'for unit in plain alone wrapped; do echo 1 >@/$unit.pid; done; exec \"$@\"' sh {}";

    let mut node = Plan::new("attached").table(&table.concat()).started_as(stale).start();

    for name in ["plain", "alone", "wrapped"] {
        let first = wait_for_daemon(&node, name, &format!("{name}.pid"), 0);
        assert!(node.unit(name).contains("\"restarts\":0"), "{}", node.read("out"));
        kit::kill(first, libc::SIGKILL);
        let second = wait_for_daemon(&node, name, &format!("{name}.pid"), first);
        assert_eq!(initctl(&["stop", name, "--wait", "--pid", &node.pid.to_string()]).0, Some(0));
        assert!(!kit::lives(second), "{name}");
    }

    // The units that are not followed stay in `starting`, although their pid files name a process.
    node.wait_state("launcher", "starting");
    node.wait_state("checking", "starting");

    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{}", node.read("out"));
    // No program has found an old pid file, at which it would have exited with 9.
    assert!(!node.read("out").contains("status 9"), "{}", node.read("out"));
}

/// Waits until `unit` is up, its main process is the one that the pid file `file` names, and that process is not
/// `former`. Returns the pid as the test sees it. The process need not be a child of PID 1.
#[track_caller]
pub fn wait_for_daemon(node: &kit::Node, unit: &str, file: &str, former: i32) -> i32 {
    // Searches the descendants of `parent` for the process whose pid in the node's namespace is `inner`.
    fn find(parent: i32, inner: i32) -> Option<i32> {
        let check = |pid| if kit::inner_pid(pid) == Some(inner) { Some(pid) } else { find(pid, inner) };
        kit::children(parent).into_iter().find_map(check)
    }

    let daemon_pid = || {
        let status = node.unit(unit);
        let pid_in_file: i32 = node.read(file).trim().parse().ok()?;
        let is_up = status.contains("\"state\":\"up\"");
        let is_main = status.contains(&format!("\"pid\":{pid_in_file},"));
        if is_up && is_main { find(node.pid, pid_in_file) } else { None }
    };

    let mut found = None;
    kit::within(SOON, || {
        found = daemon_pid().filter(|pid| *pid != former);
        found.is_some()
    });
    let Some(pid) = found else { panic!("{unit} is not followed: {}\n{}", node.unit(unit), node.read("out")) };
    pid
}

#[test]
fn a_volume_of_another_owner_is_usable_if_the_unit_can_write_to_it() {
    need!(kit::no_namespaces());
    let volumes = kit::directory("volumes");
    for (name, mode) in [("shared", 0o2775), ("closed", 0o755)] {
        fs::create_dir(volumes.join(name)).expect("a volume");
        chown(volumes.join(name), Some(0), Some(1000)).expect("its owner");
        fs::set_permissions(volumes.join(name), fs::Permissions::from_mode(mode)).expect("its mode");
    }

    let at = volumes.display();
    let unit = |name: &str| format!("[unit.{name}]\nexec = [\"sleep\", \"1000\"]\nfolders = [\"{at}/{name}\"]\n");
    let user =
        "sh -c 'chown 1000 /run; exec setpriv --reuid=1000 --regid=1000 --clear-groups --pdeathsig=KILL \"$@\"' sh {}";
    let table = ["shared", "closed"].map(unit).concat();

    let node = Plan::new("fs-group").program(&kit::public_init()).table(&table).started_as(user).start();

    node.wait_state("shared", "up");
    node.wait_for("out", &format!("{at}/shared: operation not permitted; going on, as shared can write there"));
    node.wait_for("out", &format!("unable to start closed: folder {at}/closed: operation not permitted"));

    fs::remove_dir_all(&volumes).expect("the volumes");
}

#[test]
fn a_probe_that_cannot_be_executed_fails_the_health_and_restarts_nothing() {
    need!(kit::no_namespaces());
    let table = "[unit.web]\nexec = [\"sleep\", \"1000\"]\nhealth = { probe = [\"@/probe\"], every = \"20ms\", timeout = \"1h\", fails = 1 }\n";
    let node = Plan::new("no-probe").table(table).start();
    node.wait_for("out", "unable to run the probe of web");
    let status = || initctl(&["status", "--pid", &node.pid.to_string()]);
    let (code, out, _) = status();
    assert_eq!(code, Some(1), "{out}");
    assert!(out.contains("web is unhealthy: unable to run its health probe"), "{out}");
    std::os::unix::fs::symlink("/bin/true", node.dir.join("probe")).expect("the probe");
    wait_until("it is healthy", SOON, || status().0 == Some(0));
    kit::assert_contains(node.unit("web"), "\"restarts\":0");
}
