//! Tests the termination of pods on a host with cgroup v1, with real processes in hierarchies that only the test has
//! mounted. `container.rs` and `life.rs` test `--down` with cgroup v2.

use std::process::Command;
use std::time::Duration;

use crate::Sandbox;
use kit::need;

/// The name prefix of a test's cgroup hierarchies.
struct Trees(String);

impl Drop for Trees {
    /// Removes the hierarchies. The kernel keeps a hierarchy that still has cgroups when it is last unmounted.
    fn drop(&mut self) {
        let remaining = || {
            let all = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
            let name = |line: &str| Some(line.split(':').nth(1)?.strip_prefix("name=")?.to_owned());
            all.lines().filter_map(name).filter(|name| name.starts_with(&self.0)).collect::<Vec<String>>()
        };
        let gone = kit::within(kit::EVENTUALLY, || {
            for name in remaining() {
                let script = format!(
                    "mount -t cgroup -o none,name={name} none /mnt && find /mnt -mindepth 1 -depth -type d -exec rmdir {{}} \\; ; umount /mnt"
                );
                drop(Command::new("unshare").args(["--mount", "sh", "-c", &script]).output());
            }
            // The kernel destroys a hierarchy some time after its last unmount. Mounting it again before then would
            // keep it alive.
            kit::within(Duration::from_secs(2), || remaining().is_empty())
        });
        assert!(gone || std::thread::panicking(), "{:?} are left", remaining());
    }
}

/// A sandbox that mounts two cgroup v1 hierarchies (a host has one per controller), and starts a pod in both. `more`
/// are further shell commands. The pod's pids are written to the file `pids`.
fn sandbox(name: &str, more: &str) -> (Sandbox, Trees) {
    let mut sandbox = Sandbox::new(&format!("pods-{name}"), &[("NODE_BOOTSTRAP", "true")]);
    let root = sandbox.root.display().to_string();
    let trees = Trees(format!("test-{}-{name}-", std::process::id()));
    sandbox.write(
        "trees",
        &format!(
            "umount -l /sys/fs/cgroup; mount -t tmpfs cgroups /sys/fs/cgroup || exit 97\n\
         for tree in cpu memory; do\n\
         mkdir -p /sys/fs/cgroup/$tree && mount -t cgroup -o none,name={}$tree none /sys/fs/cgroup/$tree || exit 97\n\
         done\n",
            trees.0
        ),
    );
    // A process sources `enter` to move itself into the pod's cgroup in both hierarchies.
    sandbox.write("enter", "for tree in cpu memory; do\n\
         mkdir -p /sys/fs/cgroup/$tree/kubepods/burstable/pod1/a && echo $$ >/sys/fs/cgroup/$tree/kubepods/burstable/pod1/a/cgroup.procs || exit 96\n\
         done\n\
         echo $$ >>pids\n");
    // `entered N` waits until N processes have written their pids, which each does as the last step of its start. Each
    // process leaves this shell's session, as those of a pod do.
    sandbox.before = format!(
        ". {root}/trees\ncd {root} && : >pids || exit 98\nentered() {{ until [ \"$(wc -l <pids)\" -ge $1 ]; do sleep 0.02; done; }}\n{more}\n"
    );
    sandbox.wrapper = format!("sh {root}/outer");
    // After the command, the wrapper lists the pods' cgroups and the NAT chains that are left.
    sandbox.write("outer", "\"$@\"; status=$?; for tree in cpu memory; do echo \"$tree:\" $(ls -d /sys/fs/cgroup/$tree/kube* 2>/dev/null); done; iptables-save -t nat | grep '^:[KM]'; exit $status\n");
    (sandbox, trees)
}

/// Why this host cannot mount a tree of cgroup v1; `None` if it can.
fn no_trees() -> Option<&'static str> {
    let script = "mount -t tmpfs x /mnt && mkdir /mnt/x && mount -t cgroup -o none,name=clusteros-test none /mnt/x";
    let tried = Command::new("unshare").args(["--mount", "sh", "-c", script]).output();
    if tried.is_ok_and(|output| output.status.success()) { None } else { Some("no cgroup v1") }
}

/// The processes of the pod that are still there.
#[track_caller]
fn living(sandbox: &Sandbox) -> Vec<i32> {
    let pids: Vec<i32> = sandbox.text("pids").lines().filter_map(|pid| pid.parse().ok()).collect();
    assert!(!pids.is_empty(), "no pod was started");
    pids.into_iter().filter(|pid| kit::lives(*pid)).collect()
}

#[test]
fn down_terminates_pods_in_every_cgroup_v1_hierarchy() {
    need!(kit::no_namespaces().or_else(no_trees));

    // One process exits on SIGTERM, and one does not. A third has left the pod's cgroups, and can be found only through
    // its shim.
    let shim = "var/lib/rancher/k3s/data/abc/bin/containerd-shim-runc-v2";
    let (sandbox, _trees) = sandbox(
        "end",
        &format!(
            "mkdir -p ${{PWD}}/var/lib/rancher/k3s/data/abc/bin && cp -L \"$(command -v sh)\" {shim} && mkfifo fifo || exit 98\n\
             setsid sh -c '. ./enter; exec sleep 1000000' >/dev/null 2>&1 &\n\
             setsid sh -c \"trap '' TERM; . ./enter; while :; do sleep 1000; done\" >/dev/null 2>&1 &\n\
             setsid $PWD/{shim} -c 'sh -c \"echo \\$\\$ >>pids; exec sleep 1000000\" & read -r line <>fifo' >/dev/null 2>&1 &\n\
             entered 3\n\
             iptables -t nat -N KUBE-SERVICES && iptables -t nat -A PREROUTING -j KUBE-SERVICES && iptables -t nat -N MINE || exit 95"
        ),
    );

    let result = sandbox.run(&["k3s", "--down"]);
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert!(living(&sandbox).is_empty(), "{}", result.err);
    assert_eq!(result.out, "cpu:\nmemory:\n:MINE - [0:0]\n", "{}", result.err);
    assert!(result.err.contains("killed 1 shims of pods"), "{}", result.err);
    assert!(result.err.contains("processes of pods"), "{}", result.err);
}

/// Leftovers of a crash are not removed while a pod runs, also if its shim was killed.
#[test]
fn clear_spares_a_running_pod_that_has_no_shim() {
    need!(kit::no_namespaces().or_else(no_trees));
    let (sandbox, _trees) =
        sandbox("seen", "setsid sh -c '. ./enter; exec sleep 1000000' >/dev/null 2>&1 &\nentered 1");
    let result = sandbox.run(&["k3s", "--clear"]);
    let alive = living(&sandbox);
    alive.iter().for_each(|pid| kit::kill(*pid, libc::SIGKILL));
    assert_eq!(result.code, Some(0), "{}", result.err);
    assert_eq!(alive.len(), 1, "{}", result.err);
    assert!(result.err.contains("info: pods run here: nothing of theirs is removed\n"), "{}", result.err);
}
