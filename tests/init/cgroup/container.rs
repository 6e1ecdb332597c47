//! Tests the cgroups of a node in a container: the root cgroup is emptied, each unit has its own cgroup, and no
//! process of a unit is left.
//!
//! Tags: host, guest

use std::fs;

use clusteros_init::units::unit::Operation;

use kit::cgroup_tree::{EMPTY, Tree, ask, no_cgroup2, read, wait_restarted};
use kit::need;
use kit::notify_service;
use kit::{SOON, lives, wait_until};

const WEB: &str = "[unit.web]\nexec = [\"sleep\", \"1000\"]\n";

/// A unit with three processes outside its process group. One of them handles TERM without exiting.
const STRAYS: &str = "[unit.web]\nexec = [\"sh\", \"-c\", \"setsid sh -c 'trap : TERM; while :; do sleep 1000; done' & \
                      setsid sh -c 'setsid sleep 1000 & exec sleep 1000' & exec sleep 1000\"]\n";

/// PID 1 moves all processes out of the root cgroup, and gives each unit its own cgroup.
#[test]
fn the_root_is_emptied_and_units_are_inside() {
    need!(no_cgroup2());
    let tree = Tree::new("root");
    let node = tree.node("root", WEB, "sleep 1000 &\nsleep 1000 &");
    node.wait_state("web", "up");

    let web = node.unit_pid("web").expect("its pid");
    assert_eq!(tree.procs("."), EMPTY, "{}", node.read("out"));
    let init = tree.procs("init.scope");
    assert!(init.contains(&node.pid), "{init:?} without {}", node.pid);
    // PID 1 and the two `sleep` processes that were in the root cgroup before it started.
    assert_eq!(init.len(), 3, "{init:?}");
    assert_eq!(tree.procs("web.service"), [web]);

    node.wait_state("logd", "up");
    assert_eq!(tree.procs("logd.service").len(), 1);

    let seen = read(std::path::Path::new("/proc"), &format!("{web}/cgroup"));
    assert!(seen.lines().any(|line| line.starts_with("0::") && line.ends_with("/web.service")), "{seen}");

    // All controllers of the root are enabled for its children.
    let mut controllers = [tree.read("cgroup.controllers"), tree.read("cgroup.subtree_control")]
        .map(|text| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    controllers.iter_mut().for_each(|names| names.sort());
    assert_eq!(controllers[0], controllers[1]);

    assert!(!node.read("out").contains("cgroup"), "{}", node.read("out"));
}

/// No process of a unit survives the exit of its main process, or a stop.
#[test]
fn nothing_of_a_unit_survives_its_stop_or_its_end() {
    need!(no_cgroup2());
    let tree = Tree::new("strays");
    let node = tree.node("strays", STRAYS, "");
    node.wait_state("web", "up");
    let all = || tree.procs("web.service");
    wait_until("all of it is there", SOON, || all().len() == 5);
    let before = all();
    let main = node.unit_pid("web").expect("its pid");

    kit::kill(main, libc::SIGKILL);
    let again = wait_restarted(&node, "web", main);
    wait_until("nothing of the first is left", SOON, || !before.iter().any(|pid| lives(*pid)));
    wait_until("all of it is there again", SOON, || all().len() == 5);
    assert!(all().contains(&again), "{again} is not in {:?}", all());

    let before = all();
    ask(&node, 0, Operation::Stop);
    node.wait_state("web", "off");
    wait_until("nothing is left", SOON, || !before.iter().any(|pid| lives(*pid)));
    wait_until("its cgroup is gone", SOON, || !tree.has("web.service"));
    assert!(tree.has("logd.service"));
    // The process that does not exit was killed after the unit's stop timeout.
    node.wait_for("out", "unable to stop web gently");
}

#[test]
fn a_restart_goes_into_the_cgroup_that_is_still_populated() {
    need!(no_cgroup2());
    let tree = Tree::new("kept");
    let mut node = tree.node("kept", &format!("{STRAYS}kill = \"main\"\n"), "");
    node.wait_state("web", "up");
    wait_until("all of it is there", SOON, || tree.procs("web.service").len() == 5);
    let main = node.unit_pid("web").expect("its pid");
    let leftovers: Vec<i32> = tree.procs("web.service").into_iter().filter(|pid| *pid != main).collect();

    ask(&node, 0, Operation::Restart);
    wait_restarted(&node, "web", main);
    // The four leftovers, and the five processes of the new start.
    wait_until("old and new are there", SOON, || tree.procs("web.service").len() == 9);
    assert!(leftovers.iter().all(|pid| lives(*pid)));

    ask(&node, 0, Operation::Stop);
    node.wait_state("web", "off");
    assert!(leftovers.iter().all(|pid| lives(*pid)));

    node.signal(libc::SIGTERM);
    node.end();
    assert!(!leftovers.iter().any(|pid| lives(*pid)), "{}", node.read("out"));
    assert_eq!(tree.procs("web.service"), EMPTY);
}

#[test]
fn the_child_of_a_killed_orphan_gets_term_before_its_cgroup_is_killed() {
    need!(no_cgroup2());
    let table = r#"
        [unit.web]
        exec = ["sh", "-c", 'sh -c "$DEAF" & exec sleep 1000']
        kill = "main"
        env.DEAF = 'sh -c "$SERVER" & trap "" TERM; echo deaf >@/parent; wait'
        env.SERVER = 'trap "echo TERM >>@/got; exit" TERM; echo up >>@/got; sleep 1000 & wait'
    "#;
    let tree = Tree::new("below");
    let mut node = tree.node("below", table, "");
    node.wait_for("parent", "deaf");
    node.wait_for("got", "up");

    node.signal(libc::SIGTERM);
    node.end();
    assert_eq!(node.read("got"), "up\nTERM\n", "{}", node.read("out"));
    assert_eq!(tree.procs("web.service"), EMPTY);
}

#[test]
fn cgroups_of_an_earlier_run_are_reused_or_removed() {
    need!(no_cgroup2());
    let tree = Tree::new("life");
    for name in ["web.service/below", "old.service/deep/below", "init.scope", "other"] {
        fs::create_dir_all(tree.path.join(name)).expect("a cgroup");
    }

    let mut node = tree.node("life-1", WEB, "");
    node.wait_state("web", "up");
    assert!(!tree.has("old.service"), "{}", node.read("out"));
    assert!(tree.has("other"), "{}", node.read("out"));
    assert_eq!(tree.procs("web.service"), [node.unit_pid("web").expect("its pid")]);

    // PID 1 is killed, so it cannot clean up.
    node.signal(libc::SIGKILL);
    node.end();
    assert!(tree.has("web.service"));
    tree.disable_controllers();

    let node = tree.node("life-2", &WEB.replace("web", "other"), "");
    node.wait_state("other", "up");
    assert!(!tree.has("web.service"), "{}", node.read("out"));
    assert_eq!(tree.procs("other.service").len(), 1, "{}", node.read("out"));
}

#[test]
fn every_process_in_its_cgroup_may_notify_for_a_unit() {
    need!(no_cgroup2());
    let tree = Tree::new("kin");
    // The notifying process is in its own session, so it belongs to the unit only by its cgroup.
    let unit = |name: &str, from: &str| {
        // Inserts a shell at the start of the list `exec`, so that the service becomes its arguments.
        let exec = notify_service::exec().replacen(
            '[',
            "[\"sh\", \"-c\", 'setsid \"$0\" \"$1\" \"$2\" \"$3\" \"$4\" & sleep 1000', ",
            1,
        );
        format!("[unit.{name}]\nexec = {exec}\nready = \"notify\"\n{from}env = {{ SPEAK = \"READY=1\" }}\n")
    };

    let node = tree.node("kin", &[unit("open", "notify-from = \"cgroup\"\n"), unit("shut", "")].concat(), "");

    node.wait_state("open", "up");
    node.wait_for("out", "unable to take a notification for shut: process ");
    assert!(!node.read("out").contains("notification for open"), "{}", node.read("out"));
}

#[test]
fn a_unit_starts_in_a_cgroup_that_was_killed() {
    need!(no_cgroup2());
    let tree = Tree::new("killed");
    let directory = tree.path.join("web.service");
    fs::create_dir(&directory).expect("a cgroup");
    let kill = directory.join("cgroup.kill");
    need!(kill.exists(), "this kernel is older than 5.14: no cgroup.kill");
    fs::write(kill, "1").expect("it is killed");

    // A foreign process in the cgroup keeps PID 1 from removing and recreating it.
    let mut guest = std::process::Command::new("sleep").arg("1000").spawn().expect("sleep");
    fs::write(directory.join("cgroup.procs"), guest.id().to_string()).expect("it takes a process");

    let node = tree.node("killed", WEB, "");
    node.wait_state("web", "up");

    let main = node.unit_pid("web").expect("its pid");
    assert!(is_in_unit_cgroup(&tree, guest.id()), "{}", node.read("out"));
    assert!(tree.procs("web.service").contains(&main), "{}", node.read("out"));
    assert!(lives(main), "{}", node.read("out"));
    assert!(!node.read("out").contains("SIGKILL"), "{}", node.read("out"));

    drop((guest.kill(), guest.wait()));
}

/// Whether this process is in the unit's cgroup.
fn is_in_unit_cgroup(tree: &Tree, pid: u32) -> bool {
    tree.procs("web.service").contains(&pid.cast_signed())
}

#[test]
fn a_root_cgroup_is_emptied_during_a_fork_storm() {
    need!(no_cgroup2());
    let tree = Tree::new("storm");
    // The fork storm ends by itself, because it would slow an emulated CPU down too much.
    let storm = "for one in 1 2; do (for two in $(seq 100); do sleep 0.1 & sleep 0.02; done) & done";
    let node = tree.node("storm", WEB, storm);
    node.wait_state("web", "up");
    assert_eq!(tree.procs("."), EMPTY, "{}", node.read("out"));
    let controllers = [tree.read("cgroup.controllers"), tree.read("cgroup.subtree_control")];
    assert_eq!(controllers[0].split_whitespace().count(), controllers[1].split_whitespace().count());
    assert!(!node.read("out").contains("cgroup"), "{}", node.read("out"));
}

/// Why system calls cannot be made to fail; `None` if they can.
fn no_strace() -> Option<String> {
    let tried = std::process::Command::new("strace").arg("-V").output();
    tried.is_err().then(|| "no strace".to_owned())
}

/// Without clone3(2), a unit still starts in its own cgroup.
///
/// Tags: host
#[test]
fn a_kernel_that_cannot_make_a_process_inside_is_helped() {
    need!(no_cgroup2().or_else(no_strace));
    let tree = Tree::new("old");
    let directory = kit::directory("old-enter");
    let script = directory.join("strace");
    // With `-D` strace runs as a detached process, so the init keeps its pid.
    fs::write(&script, "exec strace -D -o /dev/null -e trace=clone3 -e inject=clone3:error=ENOSYS \"$@\"\n")
        .expect("a script");

    let node = tree.node("old", WEB, &format!("set -- sh {} \"$@\"", script.display()));
    node.wait_state("web", "up");
    assert_eq!(tree.procs("web.service"), [node.unit_pid("web").expect("its pid")]);

    ask(&node, 0, Operation::Stop);
    node.wait_state("web", "off");
    wait_until("its cgroup is gone", SOON, || !tree.has("web.service"));
}
