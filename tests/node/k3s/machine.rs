//! Tests that need a machine with all controllers of cgroup v2, which `tests/node/k3s/machine.sh` boots. No preflight
//! check is overridden, and kubelet's own checks run. Each test removes one requirement.
//!
//! Tags: guest

use clusteros_init::units::unit::Operation;

use crate::container::{before, node, sandbox};
use kit::cgroup_tree::{EMPTY, Tree, ask, no_controllers};
use kit::need;

#[test]
fn kubelets_gates_are_open() {
    need!(no_controllers());

    let (sandbox, table) = sandbox("gates", &[("STAND_IN_PREFLIGHT", "1")], &[]);
    let tree = Tree::new("gates");
    // As in a container that is allowed to mount but was started without --privileged.
    let read_only = "mount --bind /proc/sys /proc/sys && mount -o remount,bind,ro /proc/sys || exit 1\n";

    let node = node(&sandbox, &tree, "gates", &table, read_only);
    node.wait_state("k3s", "up");

    let log = node.read("out");
    let gates: Vec<&str> = log.lines().filter(|line| line.contains("preflight ")).collect();
    assert_eq!(gates.len(), 7, "{log}");
    assert!(gates.iter().all(|line| line.ends_with(": ok")), "{log}");
    assert_eq!(sandbox.reported("kmsg").as_str(), "opens");
    assert_eq!(sandbox.reported("cgroup").as_str(), "/k3s.service");
    assert!(
        tree.procs("k3s.service").contains(&node.unit_pid("k3s").expect("its pid")),
        "{:?}",
        tree.procs("k3s.service")
    );
    assert_eq!(tree.procs("."), EMPTY);
    assert!(!tree.has("k3s"), "k3s moved itself out of its unit's cgroup");

    let out = node.read("out");
    assert!(out.contains("info: /proc/sys: read-only -> writable"), "{out}");
    assert!(
        out.contains("K3S: condition: enabled, every need met or overridden; server node1 begins the cluster"),
        "{out}"
    );
    assert!(!out.contains("error: "), "{out}");
}

#[test]
fn a_refusal_is_final_and_says_what_to_do() {
    need!(no_controllers());

    // The container sees the host's cgroup tree, as when /sys/fs/cgroup of the host is mounted into it.
    let (sandbox, table) = sandbox("host-tree", &[], &[]);
    let tree = Tree::new("host-tree");
    let node = tree.start("host-tree", &table, "--net", &before(&sandbox, ""));

    node.wait_state("k3s", "failed");
    let out = node.read("out");
    assert!(out.contains("unable to start k3s: cgroup-namespace: PID 1 is in /"), "{out}");
    assert!(out.contains("start it with --cgroupns=private and without -v /sys/fs/cgroup"), "{out}");
    assert!(!sandbox.path("report").exists(), "{out}");
    assert!(!out.contains(" -> "), "{out}");

    // The same container with --cgroupns=private and without the host's mount.
    drop(node);
    tree.disable_controllers();
    crate::container::node(&sandbox, &tree, "own-tree", &table, "").wait_state("k3s", "up");
}

#[test]
fn values_that_cannot_be_set_are_set_on_the_host() {
    need!(no_controllers());

    let file = "/proc/sys/vm/overcommit_memory";
    let before = std::fs::read_to_string(file).expect("read");
    std::fs::write(file, "0").expect("written");

    let (sandbox, table) = sandbox("values", &[], &["setpriv", "--bounding-set=-sys_admin"]);
    let tree = Tree::new("values");
    let read_only = "mount --bind /proc/sys /proc/sys && mount -o remount,bind,ro /proc/sys || exit 1\n";
    let node = node(&sandbox, &tree, "values", &table, read_only);

    node.wait_state("k3s", "failed");
    let out = node.read("out");
    let line = out.lines().find(|line| line.contains("unable to start k3s: kernel-sysctls: ")).expect("a line");
    assert!(line.contains("to remount /proc/sys for writing needs CAP_SYS_ADMIN; on the host: sysctl -w "), "{line}");

    // Runs the command that the error suggests.
    let values = line.split("sysctl -w ").nth(1).and_then(|rest| rest.split(';').next()).expect("values");
    for (key, value) in values.split(' ').filter_map(|pair| pair.split_once('=')) {
        std::fs::write(format!("/proc/sys/{}", key.replace('.', "/")), value).expect("set");
    }

    ask(&node, 0, Operation::Start);
    node.wait_state("k3s", "up");
    std::fs::write(file, before.trim()).expect("written");
}

/// Without clusteros-init as PID 1, the container's root cgroup is not emptied.
#[test]
fn a_root_cgroup_with_processes_is_refused() {
    need!(no_controllers());

    let (mut sandbox, _) = sandbox("crowded", &[], &[]);
    let tree = Tree::new("crowded");
    sandbox.variables.retain(|(name, _)| name != "STAND_IN_STAYS");

    let inner =
        format!("mount -t proc proc /proc && mount -t cgroup2 cgroup2 /sys/fs/cgroup && {}exec \"$@\"", sandbox.link());
    sandbox.wg0 = false;
    sandbox.before = format!("echo 0 >{}/cgroup.procs || exit 98\numount -l /sys/fs/cgroup\n", tree.path.display());
    sandbox.write("inner", &inner);
    sandbox.wrapper = format!("unshare --cgroup --pid --fork --mount --net sh {}", sandbox.path("inner").display());

    let result = sandbox.run(&["k3s"]);
    assert_eq!(result.code, Some(78), "{}", result.err);
    assert!(result.err.contains("unable to start k3s: evacuated: "), "{}", result.err);
    assert!(
        result.err.contains("; PID 1 does it: start the container with clusteros-init as its first process"),
        "{}",
        result.err
    );
}

/// The life cycle of a server, as in `life.rs`, with all controllers in /kubepods. The shutdown timeout is longer,
/// because an emulated CPU is slow.
#[test]
fn a_server_ends_and_nothing_is_left() {
    need!(no_controllers());
    crate::life::run_server_until_shutdown("whole-life", 60);
}

/// A machine without an RTC battery boots with a wrong clock. k3s must not be started then, and the error must name the
/// clock.
#[test]
fn a_clock_before_its_time_is_set() {
    need!(no_controllers());
    need!(std::env::var_os("OWN_MACHINE").is_some(), "the clock is not ours");

    let set = |seconds: u64| {
        let status = std::process::Command::new("date").args(["-u", "-s", &format!("@{seconds}")]).status();
        assert!(status.is_ok_and(|status| status.success()), "the clock could not be set");
    };

    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs();
    let (sandbox, table) = sandbox("clock", &[], &[]);
    let tree = Tree::new("clock");

    set(1_000);
    let node = node(&sandbox, &tree, "clock", &table, "");
    node.wait_state("k3s", "backoff");
    let line = "unable to start k3s: clock: it is before 1980, and k3s does not start then; set the clock of the host: date -s, or \
                an NTP client";
    assert!(node.read("out").contains(line), "{}", node.read("out"));

    // PID 1 retries without a request.
    set(now);
    node.wait_state("k3s", "up");
}

/// A host that delegates fewer controllers than k3s needs.
#[test]
fn a_controller_that_is_not_there_is_named() {
    need!(no_controllers());

    let (sandbox, table) = sandbox("few", &[], &[]);
    let host = Tree::new("few");
    std::fs::write(host.path.join("cgroup.subtree_control"), "+cpu +memory +pids").expect("handed on");
    let container = |name: &str| {
        let path = host.path.join(name);
        std::fs::create_dir(&path).expect("a cgroup");
        Tree { path }
    };

    let first = container("first");
    let refused = node(&sandbox, &first, "few", &table, "");
    refused.wait_state("k3s", "failed");
    let out = refused.read("out");
    let line = "unable to start k3s: controllers: /sys/fs/cgroup lacks cpuset; start the container with --cgroupns=private \
                --privileged, on a host whose own cgroup has them";
    assert!(out.contains(line), "{out}");

    // A container on a host that delegates the controller.
    std::fs::write(host.path.join("cgroup.subtree_control"), "+cpuset").expect("handed on");
    let second = container("second");
    let accepted = node(&sandbox, &second, "few-2", &table, "");
    accepted.wait_state("k3s", "up");

    drop((refused, accepted));
    drop((first, second));
}
