//! Tests k3s as a unit of a node, in a container with its own cgroup, network, mounts and processes. A stand-in takes
//! the place of k3s. The tests check how PID 1 and node-agent react to it.
//!
//! Tags: host, guest

use std::process::{Command, Stdio};

use clusteros_init::units::unit::Operation;

use crate::{IGNORED_FINDINGS, Sandbox};
use kit::cgroup_tree::{EMPTY, Tree, ask, no_cgroup2, no_controllers, wait_restarted};
use kit::need;
use kit::{EVENTUALLY, Node, SOON, fact, kill, lives, wait_until};

/// Creates a sandbox, and a unit table that runs k3s with the shipped settings. `wrapper` is a command that starts
/// node-agent.
pub fn sandbox(name: &str, variables: &[(&str, &str)], wrapper: &[&str]) -> (Sandbox, String) {
    let mut sandbox = Sandbox::new(name, &[("NODE_BOOTSTRAP", "true")]);
    sandbox.set("STAND_IN_STAYS", "1");
    sandbox.set("NODE_K3S_IGNORE", if no_controllers().is_none() { "" } else { IGNORED_FINDINGS });
    variables.iter().for_each(|(name, value)| sandbox.set(name, value));
    let root = sandbox.root.display().to_string();
    let mut arguments: Vec<&str> = wrapper.to_vec();
    arguments.extend([env!("CARGO_BIN_EXE_node-agent"), "--root", root.as_str(), "k3s"]);
    let env: Vec<String> = sandbox.variables.iter().map(|(name, value)| format!("{name} = {value:?}")).collect();
    let table = format!(
        "[unit.k3s]\nexec = {arguments:?}\nready = \"notify\"\nkill = \"main\"\nstop-timeout = \"60s\"\npermanent-exit = [78]\n\
         log = \"inherit\"\nenv = {{ {} }}\n",
        env.join(", ")
    );
    (sandbox, table)
}

/// Shell commands to run before the node's init: they set up its cgroups and its wg0.
pub fn before(sandbox: &Sandbox, more: &str) -> String {
    format!("mount -t cgroup2 cgroup2 /sys/fs/cgroup || exit 1\n{}{more}", sandbox.link())
}

/// Starts a node with this unit table in the cgroup `tree`.
#[track_caller]
pub fn node(sandbox: &Sandbox, tree: &Tree, name: &str, table: &str, more: &str) -> Node {
    tree.start(name, table, "--cgroup --net", &before(sandbox, more))
}

/// Waits until `file` has a pid, and returns it.
#[track_caller]
fn wait_for_pid(sandbox: &Sandbox, file: &str) -> i32 {
    wait_until(&format!("{file} is written"), EVENTUALLY, || !sandbox.text(file).is_empty());
    sandbox.text(file).trim().parse().expect("a pid")
}

/// The unit is up after `READY=1`, and restarts after any exit. The pods survive until the node shuts down.
#[test]
fn it_is_up_when_it_says_so_and_an_end_is_a_failure() {
    need!(no_cgroup2());

    let name = "ends";
    let scratch = Sandbox::new("ends-files", &[]);
    let at = |file: &str| scratch.path(file).display().to_string();
    let [shim_file, pod_file, fail_file] = [at("shim"), at("pod"), at("fail")];
    let variables = [
        ("STAND_IN_SHIM", shim_file.as_str()),
        ("STAND_IN_POD", pod_file.as_str()),
        ("STAND_IN_FAIL", fail_file.as_str()),
    ];
    let (sandbox, table) = sandbox(name, &variables, &[]);
    let tree = Tree::new(name);

    // k3s runs, but the unit is not up until it sends READY=1.
    let mut node = sandbox.holding(|| {
        let node = node(&sandbox, &tree, name, &table, "");
        wait_for_pid(&scratch, "shim");
        node.wait_idle();
        node.wait_state("k3s", "starting");
        node
    });
    node.wait_state("k3s", "up");

    let main = node.unit_pid("k3s").expect("its pid");
    let pods = tree.procs("kubepods/pod");
    let children_of = |of: i32| -> Vec<i32> {
        let is_child = |pid: &i32| fact(*pid, "PPid") == of.to_string();
        tree.procs("k3s.service").into_iter().filter(is_child).collect()
    };
    let containerd = children_of(main);
    let is_shim = |pid: &i32| *pid != main && !containerd.contains(pid);
    let shims: Vec<i32> = tree.procs("k3s.service").into_iter().filter(is_shim).collect();
    assert_eq!(pods.len(), 1, "{}", node.read("out"));
    assert_eq!(shims.len(), 1, "{}", node.read("out"));
    assert_eq!(containerd.len(), 1, "{}", node.read("out"));

    // k3s exits with 0, which counts as a failure, and is restarted. The pods and shims stay.
    std::fs::write(&fail_file, "").expect("written");
    wait_until("it ended", SOON, || !lives(main));
    std::fs::remove_file(&fail_file).expect("taken away");
    let second = wait_restarted(&node, "k3s", main);
    assert!(pods.iter().chain(&shims).all(|pid| lives(*pid)), "a restart killed pods");

    // When k3s is killed, its containerd dies with it. All other processes survive.
    let containerd = children_of(second);
    kill(second, libc::SIGKILL);
    let third = wait_restarted(&node, "k3s", second);
    assert_eq!(containerd.len(), 1, "{containerd:?}");
    wait_until("its containerd has ended", SOON, || !lives(containerd[0]));
    assert!(pods.iter().chain(&shims).all(|pid| lives(*pid)), "a crash killed pods");

    // The same holds for a requested restart.
    ask(&node, 0, Operation::Restart);
    wait_restarted(&node, "k3s", third);
    assert!(pods.iter().chain(&shims).all(|pid| lives(*pid)), "a restart killed pods");

    // A stop leaves the pods running, as under systemd.
    ask(&node, 0, Operation::Stop);
    node.wait_state("k3s", "off");
    assert!(pods.iter().chain(&shims).all(|pid| lives(*pid)), "a stop killed pods");

    // The shutdown of the node ends the pods.
    node.signal(libc::SIGTERM);
    node.end();
    assert!(!pods.iter().chain(&shims).any(|pid| lives(*pid)), "{}", node.read("out"));
    for below in [".", "k3s.service", "kubepods/pod", "init.scope"] {
        assert_eq!(tree.procs(below), EMPTY, "{below}");
    }
}

#[test]
fn a_shutdown_waits_for_a_slow_k3s() {
    need!(no_cgroup2());

    let (sandbox, table) = sandbox("slow", &[("STAND_IN_END", "1500")], &[]);
    let tree = Tree::new("slow");
    let mut node = node(&sandbox, &tree, "slow", &table, "");
    node.wait_state("k3s", "up");
    let main = node.unit_pid("k3s").expect("its pid");

    sandbox.holding(|| {
        node.signal(libc::SIGTERM);
        node.wait_state("k3s", "stopping");
        assert!(lives(main));
    });

    node.end();
    assert!(!node.read("out").contains("killing"), "{}", node.read("out"));
}

/// A k3s that is switched off is not a failure, so there is no retry.
#[test]
fn a_disabled_k3s_is_skipped_and_its_unit_stays_up() {
    need!(no_cgroup2());
    let (sandbox, table) = sandbox("off", &[("NODE_K3S_ENABLED", "false")], &[]);
    let tree = Tree::new("off");
    let mut node = node(&sandbox, &tree, "off", &table, "");
    node.wait_state("k3s", "up");
    assert!(node.unit("k3s").contains("skipped: NODE_K3S_ENABLED is false"), "{}", node.unit("k3s"));
    assert!(node.read("out").contains("info: K3S: skipped: NODE_K3S_ENABLED is false"), "{}", node.read("out"));
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

/// Tests what `node-agent k3s --down` removes, and what it leaves: wg0, and leases of other networks.
#[test]
fn down_removes_only_the_leftovers_of_pods() {
    need!(no_cgroup2());

    let mut sandbox = Sandbox::new("down", &[("NODE_BOOTSTRAP", "true")]);
    let tree = Tree::new("down");
    let root = sandbox.root.display().to_string();
    std::fs::create_dir_all(tree.path.join("kubepods/burstable/pod")).expect("cgroups");

    // One pod exits on TERM, and the other ignores it. Each enters the cgroup before it starts other processes, so that
    // those are in the cgroup too.
    let procs = tree.path.join("kubepods/burstable/pod/cgroup.procs");

    let pod = |script: &str| {
        let script = format!("trap '' TERM; echo 0 >{}; {script}", procs.display());
        let mut child = Command::new("sh").args(["-c", &script]).stdout(Stdio::null()).spawn().expect("a pod");
        let pid = child.id().to_string();
        wait_until("the pod is in its cgroup", EVENTUALLY, || {
            std::fs::read_to_string(&procs).unwrap_or_default().lines().any(|line| line == pid)
        });
        // The pod must be reaped when it ends: a zombie would count as running.
        std::thread::spawn(move || child.wait());
    };

    pod("trap - TERM; exec sleep 1000000");
    pod("while :; do sleep 1000; done");

    let shim = format!("{root}/var/lib/rancher/k3s/data/abc/bin/containerd-shim-runc-v2");
    // The wrapper creates what pods leave behind: mounts, a network namespace, a link and a shim. It adds lookalikes
    // named `mine`, runs the command, and lists what is left.
    sandbox.write("inner", &format!(
        "umount -l /sys/fs/cgroup; mount -t cgroup2 cgroup2 /sys/fs/cgroup || exit 98\n\
         cd {root} && mkdir -p run/k3s/a run/netns var/lib/kubelet/pods/p/v var/lib/kubelet/mine var/lib/cni/networks/cbr0 var/lib/cni/networks/mine var/lib/rancher/k3s/data/abc/bin || exit 98\n\
         for at in run/k3s run/k3s/a/b var/lib/kubelet/pods/p/v var/lib/kubelet/mine; do mkdir -p $at && mount -t tmpfs pods $at || exit 98; done\n\
         touch run/netns/cni-1 run/netns/mine\n\
         ip link add cni0 type veth peer name others || exit 98\n\
         mkfifo run/fifo && cp -L \"$(command -v sh)\" {shim} && {{ {shim} -c 'read -r line <run/fifo' & }} || exit 98\n\
         until [ \"$(readlink /proc/$!/exe)\" = {shim} ]; do sleep 0.02; done\n\
         \"$@\"; echo \"ended: $?\"; grep ' - tmpfs pods' /proc/self/mountinfo; ip -o link; ls run/netns; kill -0 $! 2>/dev/null && echo 'the shim lives'\n"
    ));
    sandbox.before = format!("echo 0 >{}/cgroup.procs || exit 98\n", tree.path.display());
    sandbox.wrapper = format!("/usr/bin/unshare --cgroup sh {}", sandbox.path("inner").display());

    let result = sandbox.run(&["k3s", "--down"]);
    assert!(result.out.contains("ended: 0\n"), "{}{}", result.out, result.err);
    for line in ["unmounted 3 mounts of pods", "deleted the links cni0", "killed 1 shims of pods", "processes of pods"]
    {
        assert!(result.err.contains(line), "{line}: {}", result.err);
    }

    assert!(result.out.contains("/var/lib/kubelet/mine "), "{}", result.out);
    assert!(!result.out.contains("/run/k3s"), "{}", result.out);
    assert!(result.out.contains(" wg0@"), "{}", result.out);
    assert!(!result.out.contains(" cni0"), "{}", result.out);
    assert!(result.out.contains("\nmine\n"), "{}", result.out);
    assert!(!result.out.contains("cni-1"), "{}", result.out);
    assert!(!result.out.contains("the shim lives"), "{}", result.out);

    // The leases of other networks stay.
    let lease = |name: &str| sandbox.path("var/lib/cni/networks").join(name).exists();
    assert!(!tree.has("kubepods"));
    assert!(!lease("cbr0"));
    assert!(lease("mine"));
}
