//! Tests the three units of k3s from the shipped table under a real PID 1 in a container. `tests/kubernetes` tests them
//! with real pods. This file covers what that suite cannot on every host: cgroup v2, k3s's own behaviour, and parts
//! that hang.

use std::time::{Duration, Instant};

use clusteros_init::units::unit::Operation;

use crate::{IGNORED_FINDINGS, Sandbox};
use kit::cgroup_tree::{Tree, ask, no_cgroup2, no_controllers, wait_restarted};
use kit::need;
use kit::{Node, SOON, kill, lives, wait_until};

/// The index of the unit `k3s` in [`table`].
const K3S: u16 = 2;

/// The k3s units of the shipped table, run by this build of `node-agent`. They depend on a fake `wg0` unit, which lists
/// all leftovers in the file `last` in the node's directory when it is stopped.
fn table(sandbox: &Sandbox) -> String {
    let shipped = include_str!("../../../rootfs/etc/cluster-os/units.toml");
    let sections = shipped.split("\n[unit.").filter(|section| section.starts_with("k3s"));
    let program = format!("[\"{}\", \"--root\", \"{}\"", env!("CARGO_BIN_EXE_node-agent"), sandbox.root.display());
    let units: String = sections.map(|section| format!("[unit.{section}\nlog = \"inherit\"\n\n")).collect();
    assert_eq!(units.matches("[unit.").count(), 3, "{units}");
    // Runs this build of the program, and drops the dependencies on the unit `node-agent`, which this table lacks.
    let units = units.replace("[\"node-agent\"", &program).replace(&format!("wants = {program}]\n"), "");
    let units = units.replace(", \"node-agent\"]", "]");
    // The listing omits the cgroups of units, since PID 1 starts the next stop command before it has removed them.
    format!(
        "[unit.wg0]\ntype = \"oneshot\"\nexec = [\"true\"]\nlog = \"inherit\"\n\
         stop = [\"sh\", \"-c\", \"exec >@/last; echo reason $CLUSTEROS_STOP; ip -o link; cat /proc/self/mountinfo; \
         ls /sys/fs/cgroup | grep -vF .service; cat /proc/[0-9]*/comm\"]\n\n{units}"
    )
}

/// A sandbox in which the k3s stand-in creates the same leftovers as real pods.
fn sandbox(name: &str, variables: &[(&str, &str)]) -> Sandbox {
    let mut sandbox = Sandbox::new(name, &[("NODE_K3S_ENABLED", "true")]);
    let at = |file: &str| sandbox.path(file).display().to_string();
    let api = at("api");
    let root = sandbox.root.display().to_string();
    let ignored = if no_controllers().is_none() { "" } else { IGNORED_FINDINGS };
    let given = [
        ("STAND_IN_STAYS", "1"),
        ("STAND_IN_LEFT", root.as_str()),
        ("STAND_IN_API", api.as_str()),
        ("NODE_K3S_IGNORE", ignored),
        // This variable makes it look as if systemd had started PID 1.
        ("INVOCATION_ID", "0123456789abcdef0123456789abcdef"),
    ];
    given.iter().chain(variables).for_each(|(name, value)| sandbox.set(name, value));
    sandbox
}

/// Starts the node with 9 seconds for its shutdown.
#[track_caller]
fn start(sandbox: &Sandbox, tree: &Tree, name: &str) -> Node {
    start_with(sandbox, tree, name, 9)
}

/// Starts the node with `budget` seconds for its shutdown.
#[track_caller]
fn start_with(sandbox: &Sandbox, tree: &Tree, name: &str, budget: u64) -> Node {
    let exports: String = sandbox.variables.iter().map(|(name, value)| format!("export {name}='{value}'\n")).collect();
    // Inserts the option after the first word of the init's command line.
    let options = format!("first=$1; shift; set -- \"$first\" --budget {budget}s \"$@\"\n");
    let before = format!("mount -t cgroup2 cgroup2 /sys/fs/cgroup || exit 1\n{}{exports}{options}", sandbox.link());
    tree.start(name, &table(sandbox), "--cgroup --net", &before)
}

/// Waits until the node is up, and returns the pids of its pods.
#[track_caller]
fn wait_for_pods(node: &Node, tree: &Tree) -> Vec<i32> {
    node.wait_state("k3s-node", "done");
    let pods = tree.procs("kubepods/besteffort/pod1/stubborn");
    assert!(!pods.is_empty(), "{}", node.read("out"));
    pods
}

/// Checks that wg0 was stopped last, and that nothing of k3s or its pods was left by then.
#[track_caller]
fn assert_nothing_left(sandbox: &Sandbox, node: &Node, tree: &Tree) {
    let last = node.read("last");
    assert!(last.starts_with("reason shutdown\n"), "{last}{}", node.read("out"));
    assert!(last.contains(" wg0@"), "{last}{}", node.read("out"));
    for left in [" cni0", " flannel.1", "pods rw", "kubepods", "containerd", "sleep\n", "\nk3s-"] {
        assert!(!last.contains(left), "{left} is left: {last}\n{}", node.read("out"));
    }
    assert!(!sandbox.path("run/netns/cni-1").exists());
    assert!(!sandbox.path("var/lib/cni/networks/cbr0").exists());
    assert!(!tree.has("kubepods"));
    assert!(!tree.has("k3s"));
}

#[test]
fn a_shutdown_leaves_nothing_on_cgroup_v2() {
    need!(no_cgroup2());
    run_server_until_shutdown("life", 15);
}

/// Runs a server from its start to its shutdown, which has `budget` seconds.
pub fn run_server_until_shutdown(name: &str, budget: u64) {
    let sandbox = sandbox(name, &[("NODE_BOOTSTRAP", "true")]);
    let tree = Tree::new(name);
    let mut node = start_with(&sandbox, &tree, name, budget);
    wait_for_pods(&node, &tree);
    let variables = sandbox.reported("variables");
    assert!(!variables.contains("INVOCATION_ID"), "{variables}");
    assert!(variables.contains("NOTIFY_SOCKET"), "{variables}");
    assert!(!variables.contains("CLUSTER_AUTH_KEY"), "{variables}");
    assert!(!variables.contains("CLUSTEROS_STOP"), "{variables}");

    let began = Instant::now();
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0, "{}", node.read("out"));
    assert!(began.elapsed() < Duration::from_secs(budget), "{}", node.read("out"));
    assert_nothing_left(&sandbox, &node, &tree);

    let out = node.read("out");
    let out = out.split("shutting down").nth(1).expect("a shutdown");
    let at = |text: &str| out.find(text).unwrap_or_else(|| panic!("no {text:?} in {out}"));
    let order =
        ["k3s-node is down", "stopping k3s\n", "k3s is down", "stopping k3s-pods", "k3s-pods is down", "stopping wg0"];
    assert!(order.is_sorted_by_key(|text| at(text)), "{out}");
}

/// A drain that hangs, a slow k3s and pods that ignore TERM cannot exceed the time limit.
#[test]
fn a_drain_that_hangs_is_bounded() {
    need!(no_cgroup2());

    let sandbox = sandbox("hangs", &[("NODE_BOOTSTRAP", "true"), ("STAND_IN_END", "1000")]);
    sandbox.write("api.sh", "case $2 in /api/v1/nodes?limit=*) exit 99 ;; esac");
    let tree = Tree::new("hangs");
    let mut node = start_with(&sandbox, &tree, "hangs", 12);
    wait_for_pods(&node, &tree);

    let began = Instant::now();
    node.signal(libc::SIGTERM);
    node.end();
    let took = began.elapsed();
    let out = node.read("out");

    assert!(took < Duration::from_secs(12), "{took:?}: {out}");
    let line = "unable to move all pods of node1 to other nodes: the API at 127.0.0.1:6443 has not answered in time; ";
    assert!(out.contains(line), "{out}");

    // k3s had a second to exit, and was not killed.
    assert!(!out.contains("killing it"), "{out}");
    assert_nothing_left(&sandbox, &node, &tree);
}

/// The shutdown of the node also terminates the pods of a k3s that was stopped earlier, or that does not start again.
#[test]
fn pods_that_k3s_left_end_with_the_node() {
    need!(no_cgroup2());

    let sandbox = sandbox("left", &[("NODE_BOOTSTRAP", "true"), ("STAND_IN_MISLED", "1")]);
    let tree = Tree::new("left");
    let mut node = start(&sandbox, &tree, "left");
    let pods = wait_for_pods(&node, &tree);
    let main = node.unit_pid("k3s").expect("its pid");

    // k3s has moved itself from the cgroup of its unit into `/k3s`.
    assert!(tree.procs("k3s").contains(&main), "{main} is not in {:?}", tree.procs("k3s"));
    ask(&node, K3S, Operation::Stop);
    node.wait_state("k3s", "off");
    assert!(pods.iter().all(|pid| lives(*pid)), "a stop ended pods: {}", node.read("out"));

    node.signal(libc::SIGTERM);
    node.end();
    assert_nothing_left(&sandbox, &node, &tree);

    // Without k3s Kubernetes does not answer, so the pods cannot be moved.
    let line = "unable to move all pods of node1 to other nodes: unable to reach the API at 127.0.0.1:6443: ";
    assert!(node.read("out").contains(line), "{}", node.read("out"));
}

/// k3s exits with 1 at a second TERM. PID 1 sends only one. If an operator sends two, that counts as a
/// failure, and k3s is restarted.
#[test]
fn a_second_sigterm_makes_k3s_fail_and_restart() {
    need!(no_cgroup2());

    let sandbox = sandbox("twice", &[("NODE_BOOTSTRAP", "true"), ("STAND_IN_END", "1500")]);
    let tree = Tree::new("twice");
    let node = start(&sandbox, &tree, "twice");
    wait_for_pods(&node, &tree);
    let first = node.unit_pid("k3s").expect("its pid");

    sandbox.holding(|| {
        kill(first, libc::SIGTERM);
        // Waits before the second signal. The kernel would merge two pending signals, and if two threads of k3s each
        // handled one, both could take theirs for the first.
        node.wait_for("out", kit::K3S_STOPS);
        kill(first, libc::SIGTERM);
        wait_until("it ended", SOON, || !lives(first));
    });

    let second = wait_restarted(&node, "k3s", first);
    node.wait_for("out", "k3s: it exited with status 1");

    ask(&node, K3S, Operation::Stop);
    wait_until("it ended", SOON, || !lives(second));
    node.wait_state("k3s", "off");
    assert!(node.unit("k3s").contains("\"last_exit\":\"exit 0\""), "{}", node.unit("k3s"));
}
