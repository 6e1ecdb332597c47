//! Tests restricted environments: without root, capabilities, writable directories or `/proc`, not as PID 1, and in a
//! user namespace. Everything that is possible must work, and each missing feature must be logged once.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, loop, guest-slow

use std::path::PathBuf;

use crate::reexec::{RTMAX, no_fault_injection};
use crate::seccomp_filter::refusing;
use kit::need;
use kit::notify_service;
use kit::{Plan, SOON, wait_until};

/// A directory with our programs and this test program, which every user can read.
fn programs(name: &str) -> PathBuf {
    use std::os::unix::fs::PermissionsExt;
    let directory = PathBuf::from("/tmp").join(format!("clusteros-small-{}-{name}", std::process::id()));
    std::fs::create_dir_all(&directory).expect("a directory");
    let own = std::env::current_exe().expect("our own path");
    let logd = kit::init().with_file_name("logd");
    for (from, to) in [(kit::init(), "clusteros-init"), (logd, "logd"), (own, "speaker")] {
        kit::copy_program(from, directory.join(to));
    }
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755)).expect("open to all");
    directory
}

#[test]
fn children_from_before_the_start_are_left_alone() {
    need!(kit::no_namespaces());
    let launcher = "sh -c 'sleep 1000 & echo $! >@/other; exec \"$@\"' sh {}";
    let mut node =
        Plan::new("sibling").not_pid_1().started_as(launcher).arguments(&["sh", "-c", "sleep 1000 & exit 3"]).start();
    assert_eq!(node.end(), 3);
    let earlier_child: i32 = node.read("other").trim().parse().expect("a pid");
    assert!(kit::lives(earlier_child));
    kit::kill(earlier_child, libc::SIGKILL);
}

/// The name of a restriction, the command that starts a node with it, and the errors that it must cause.
const RESTRICTIONS: &[(&str, &str, &[&str])] = &[
    (
        "root",
        "setpriv --reuid 65534 --regid 65534 --clear-groups {}",
        &["write into /var/log/cluster-os", "write to /run"],
    ),
    ("capabilities", "setpriv --bounding-set=-all --inh-caps=-all {}", &[]),
    (
        "volumes",
        "sh -c 'for at in /run /var/log; do mount -t tmpfs -o mode=777 none $at; done && exec \"$@\"' sh \
         setpriv --reuid 65534 --regid 65534 --clear-groups {}",
        &[],
    ),
    ("root-to-write", "sh -c 'mount -o remount,ro,bind / && exec \"$@\"' sh {}", &[]),
    ("run", "sh -c 'mount -t tmpfs -o ro none /run && exec \"$@\"' sh {}", &["write to /run"]),
    (
        "proc",
        "sh -c 'umount -l /proc; mount -t tmpfs -o ro none /proc && exec \"$@\"' sh setpriv --bounding-set=-all {}",
        &["see our children"],
    ),
    ("namespace", "unshare --user --map-root-user {}", &[]),
    (
        "users",
        "setpriv --reuid 65534 --regid 65534 --clear-groups unshare --user {}",
        &["write into /var/log/cluster-os", "write to /run"],
    ),
    (
        "everything",
        "sh -c 'for at in /proc /run /var/log /var/lib; do mount -t tmpfs -o ro none $at; done; mount -o remount,ro,bind / && \
         exec \"$@\"' sh setpriv --reuid 65534 --regid 65534 --clear-groups --bounding-set=-all {}",
        &["write into /var/log/cluster-os", "write to /run", "see our children"],
    ),
];

/// A table of three units that depend on each other.
fn table(directory: &std::path::Path) -> String {
    let speaker = notify_service::exec_of(&directory.join("speaker"));
    format!(
        "[unit.once]\ntype = \"oneshot\"\nexec = [\"true\"]\n\
         [unit.says]\nneeds = [\"once\"]\nexec = {speaker}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\" }}\n\
         [unit.plain]\nneeds = [\"says\"]\nexec = [\"sh\", \"-c\", \"echo line; exec sleep 1000\"]\n"
    )
}

/// The number of times that `text` is in the node's output.
fn count_in_output(node: &kit::Node, text: &str) -> usize {
    node.read("out").matches(text).count()
}

/// Starts a node with a restriction, kills a unit, and shuts the node down. Each error in `errors` must be logged once,
/// and no other error.
#[track_caller]
fn run_restricted(name: &str, launcher: &str, errors: &[&str], pid_1: bool) {
    let directory = programs(name);
    // Another user may not have access to the node's own directory.
    let units = directory.join("units.toml").display().to_string();
    std::fs::write(&units, table(&directory)).expect("the table");
    let plan =
        Plan::new(name).program(&directory.join("clusteros-init")).arguments(&["--units", &units]).started_as(launcher);
    let mut node = if pid_1 { plan.start() } else { plan.not_pid_1().start() };

    node.wait_for("out", "plain is up");
    node.wait_for("out", "line\n");

    let mut plain = None;
    wait_until("it runs", SOON, || {
        plain = kit::children(node.pid).into_iter().find(|pid| kit::fact(*pid, "Name") == "sleep");
        plain.is_some()
    });
    kit::kill(plain.expect("it runs"), libc::SIGKILL);
    wait_until("what was killed is up again", SOON, || count_in_output(&node, "plain is up") == 2);

    node.signal(libc::SIGUSR1);
    node.wait_for("out", "4 of 4 units up");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{name}: {}", node.read("out"));

    let out = node.read("out");
    for error in errors {
        assert_eq!(out.matches(&format!("unable to {error}")).count(), 1, "{name}: {error}\n{out}");
    }
    // The additional error is that of the killed unit.
    assert_eq!(out.matches("unable to").count(), errors.len() + 1, "{name}:\n{out}");
    std::fs::remove_dir_all(directory).expect("removed");
}

#[test]
fn each_missing_feature_is_logged_once() {
    need!(kit::no_namespaces());
    for (name, launcher, errors) in RESTRICTIONS {
        run_restricted(name, launcher, errors, true);
    }
}

/// A table also runs when the init is not PID 1.
#[test]
fn a_table_needs_no_pid_1() {
    need!(kit::no_namespaces());
    run_restricted("pid-7", "{}", &[], false);
}

/// A command runs without any message under each of the `RESTRICTIONS`.
#[test]
fn a_command_is_wrapped_all_the_same() {
    need!(kit::no_namespaces());
    let directory = programs("wrap");
    for (name, launcher, _) in RESTRICTIONS {
        let call = ["sh", "-c", "(sleep 0.1 &) ; exit 5"];
        let plan = Plan::new(name).program(&directory.join("clusteros-init")).started_as(launcher).arguments(&call);
        let mut node = plan.start();
        assert_eq!((node.end(), node.read("out").as_str()), (5, ""), "{name}");
    }
    std::fs::remove_dir_all(directory).expect("removed");
}

#[test]
fn a_container_may_refuse_clone3() {
    need!(kit::no_namespaces());
    let own = std::env::current_exe().expect("our own path");
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"echo hello; exec sleep 1000\"]\nuser = 65534\ngroup = 65534\n";
    let mut node = Plan::new("clone3").table(table).started_as(&refusing("clone3", &own)).start();
    // A thread of logd writes this line, so logd can create threads without clone3.
    node.wait_for("out", "web  | hello\n");
    node.wait_state("web", "up");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{}", node.read("out"));
    assert_eq!(count_in_output(&node, "unable to"), 0, "{}", node.read("out"));
}

#[test]
fn plain_calls_replace_quicker_ones_that_are_refused() {
    need!(kit::no_namespaces());
    let own = std::env::current_exe().expect("our own path");
    let table = "[unit.web]\nexec = [\"sh\", \"-c\", \"echo hello; exec sleep 1000\"]\n";
    let mut node = Plan::new("plain").table(table).started_as(&refusing("quicker", &own)).start();

    node.wait_for("out", "web  | hello\n");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{}", node.read("out"));
    assert_eq!(count_in_output(&node, "unable to"), 0, "{}", node.read("out"));
}

#[test]
fn a_forbidden_fork_is_not_tried_again() {
    need!(kit::no_namespaces());
    let forbidden = refusing("clone", &std::env::current_exe().expect("our own path"));
    let plan = || Plan::new("forbidden").started_as(&forbidden);
    let table = "[unit.web]\nexec = [\"sleep\", \"1000\"]\n";

    for plan in [plan(), plan().table(table)] {
        let mut node = plan.arguments(&["true"]).launch();
        assert_eq!(node.end(), 126, "{}", node.read("out"));
        node.wait_for("out", "no process could be made: operation not permitted; exiting");
    }

    plan().table(table).start().wait_state("web", "failed");
}

#[test]
fn a_fault_is_survived_without_execveat() {
    need!(no_fault_injection());
    let refused = refusing("execveat", &std::env::current_exe().expect("our own path"));
    let mut node = Plan::new("execveat").started_as(&refused).arguments(&["--drill", "sleep", "1000"]).start();
    node.wait_idle();

    node.signal(RTMAX);
    node.wait_for("out", "went on as version");
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 128 + libc::SIGTERM);
}
