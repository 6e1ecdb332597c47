//! Identifies what k3s leaves behind when it exits: pods, mounts, interfaces, iptables rules and leases. k3s leaves its
//! pods running, so that a restart does not harm them; `node-agent k3s --down` removes them. `wg0` is never removed.

use std::collections::{BTreeMap, BTreeSet};

use crate::requirements::facts::DATA_DIR;
use base::mounts::Mount;

/// The cgroup of the pods, in every cgroup tree.
pub const PODS_CGROUP: &str = "kubepods";
/// The cgroup to which k3s moves itself if PID 1 is in neither `/` nor `/init.scope`.
pub const K3S_OWN_CGROUP: &str = "k3s";
/// The interfaces of flannel and kube-proxy.
pub const LINKS: &[&str] = &["cni0", "flannel.1", "flannel-v6.1", "flannel-wg", "flannel-wg-v6", "kube-ipvs0"];
/// The cgroup of the pods where another distribution's kubelet uses systemd.
pub const PODS_SLICE: &str = "kubepods.slice";
/// Where the address leases of pods are stored. Each pair is a directory, and the name in it that belongs to k3s's
/// network (named in k3s's pkg/agent/flannel). A name that ends with `-` is a prefix.
pub const LEASES: &[(&str, &str)] =
    &[("/var/lib/cni/networks", "cbr0"), ("/var/lib/cni/results", "cbr0-"), ("/var/lib/cni", "flannel")];
/// The directory of the pods' network namespaces, and the prefix of their names.
pub const NAMESPACES: (&str, &str) = ("/run/netns", "cni-");

/// The name of k3s's network in the comments of the rules that CNI plugins make.
const CNI_NETWORK: &str = "\\\"cbr0\\\"";

const MOUNT_PREFIXES: &[&str] = &["/run/k3s", "/var/lib/kubelet/pods", "/var/lib/kubelet/plugins", "/run/netns/cni-"];

/// The mount points of all cgroup trees: one with cgroup v2, and with v1 one for each controller.
pub fn trees(mounts: &[Mount]) -> Vec<&str> {
    mounts
        .iter()
        .filter(|mount| matches!(mount.fstype.as_str(), "cgroup" | "cgroup2"))
        .filter(|mount| mount.point.starts_with("/sys/fs/cgroup"))
        .map(|mount| mount.point.as_str())
        .collect()
}

/// The descendants of the processes `roots`. `parents` maps each pid to the pid of its parent.
pub fn descendants(parents: &BTreeMap<i32, i32>, roots: &[i32]) -> BTreeSet<i32> {
    let mut found: BTreeSet<i32> = roots.iter().copied().collect();
    loop {
        let known = found.len();
        let children: Vec<i32> =
            parents.iter().filter(|(_, parent)| found.contains(parent)).map(|(pid, _)| *pid).collect();
        found.extend(children);
        if found.len() == known {
            break;
        }
    }
    found.retain(|pid| !roots.contains(pid));
    found
}

/// Whether the file `name` belongs to k3s, by the name `known` in [`LEASES`].
pub fn is_lease(name: &str, known: &str) -> bool {
    if known.ends_with('-') { name.starts_with(known) } else { name == known }
}

/// The mount points of pods and containers, in the order of unmounting. `root` is a prefix of all paths, and is empty
/// for the real root directory.
pub fn mounts(mounts: &[Mount], root: &str) -> Vec<String> {
    // A later mount may cover an earlier one.
    let mut points: Vec<String> =
        mounts.iter().rev().map(|mount| mount.point.clone()).filter(|point| is_pod_mount(point, root)).collect();
    // The deepest mount points go first. The sort is stable: of several mounts on one mount point, the last is
    // unmounted first.
    points.sort_by_key(|point| std::cmp::Reverse(point.matches('/').count()));
    points
}

fn is_pod_mount(point: &str, root: &str) -> bool {
    let Some(point) = point.strip_prefix(root) else { return false };
    MOUNT_PREFIXES.iter().any(|prefix| {
        let Some(rest) = point.strip_prefix(prefix) else { return false };
        // A prefix that ends with `-` is the start of a name. Any other prefix is a whole directory.
        prefix.ends_with('-') || rest.is_empty() || rest.starts_with('/')
    })
}

/// Whether a part of k3s has created `chain`. `of_cni` has the chains to which the rules of k3s's CNI network jump.
fn is_k3s_chain(chain: &str, of_cni: &BTreeSet<String>) -> bool {
    chain.starts_with("KUBE-") || chain.starts_with("FLANNEL-") || (chain.starts_with("CNI-") && of_cni.contains(chain))
}

/// The chain to which an iptables rule jumps; empty if it has none.
fn target(rule: &str) -> String {
    let mut arguments = rule.split(' ').skip_while(|word| !matches!(*word, "-j" | "-g"));
    arguments.nth(1).unwrap_or_default().to_owned()
}

/// The input for `iptables-restore --noflush` that removes the rules and chains of k3s's parts; empty if there are
/// none. `saved` is the output of `iptables-save`. Rules of other programs stay, also those of another CNI network.
pub fn rules(saved: &str) -> String {
    let mut text = String::new();
    for table in saved.split("COMMIT\n") {
        let Some(name) = table.lines().find(|line| line.starts_with('*')) else { continue };
        let chains = table.lines().filter_map(|line| line.strip_prefix(':')?.split(' ').next());
        let rules: Vec<(&str, &str)> =
            table.lines().filter_map(|line| line.strip_prefix("-A ")?.split_once(' ')).collect();

        let of_cni: BTreeSet<String> =
            rules.iter().filter(|(_, rule)| rule.contains(CNI_NETWORK)).map(|(_, rule)| target(rule)).collect();
        let is_ours = |chain: &str| is_k3s_chain(chain, &of_cni);

        // In the chains of other programs, only the rules that k3s has added are deleted.
        let foreign = rules.iter().filter(|(chain, _)| !is_ours(chain));
        let added_by_k3s = foreign.filter(|(_, rule)| {
            is_ours(&target(rule)) || rule.contains("--comment \"flanneld ") || rule.contains(CNI_NETWORK)
        });
        let mut lines: Vec<String> = added_by_k3s.map(|(chain, rule)| format!("-D {chain} {rule}\n")).collect();
        let ours: Vec<&str> = chains.filter(|chain| is_ours(chain)).collect();
        // All of k3s's chains are flushed before any is deleted, because a chain can only be deleted when no rule leads
        // to it.
        lines.extend(ours.iter().map(|chain| format!("-F {chain}\n")));
        lines.extend(ours.iter().map(|chain| format!("-X {chain}\n")));

        if !lines.is_empty() {
            text.push_str(&format!("{name}\n{}COMMIT\n", lines.concat()));
        }
    }
    text
}

/// Whether `exe` is the k3s program in the data directory. Its parts run with the same program under other names.
/// In k3s 1.21 that file is `containerd`, and `k3s` is a symlink to it.
pub fn is_k3s(exe: &str, root: &str) -> bool {
    matches!(bundled_program(exe, root), Some("k3s" | "containerd"))
}

/// Whether a process with this name is a server or an agent, not kubectl or another part.
pub fn is_k3s_name(name: &str) -> bool {
    matches!(name, "k3s-server" | "k3s-agent")
}

/// Whether `exe` is a pod's shim of k3s's own containerd, not another one's. `root` is as for [`mounts`].
pub fn is_shim(exe: &str, root: &str) -> bool {
    bundled_program(exe, root).is_some_and(|name| name.starts_with("containerd-shim"))
}

/// The name of a program in k3s's data directory; `None` for any other program.
fn bundled_program<'a>(exe: &'a str, root: &str) -> Option<&'a str> {
    // The kernel appends this suffix if the file was replaced while the program runs.
    let exe = exe.trim_suffix(" (deleted)");
    let within = exe.strip_prefix(root)?.strip_prefix(DATA_DIR)?.strip_prefix("/data/")?;
    within.split_once("/bin/").map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::{LINKS, descendants, is_k3s, is_k3s_name, is_lease, is_shim, mounts, rules, trees};
    use base::mounts::read;

    #[test]
    fn version_1_has_a_tree_for_each_controller() {
        let text = "1 0 0:1 / /sys/fs/cgroup rw - tmpfs a rw\n2 1 0:2 / /sys/fs/cgroup/cpu rw - cgroup a rw,cpu\n\
                    3 1 0:3 / /sys/fs/cgroup/memory rw - cgroup a rw,memory\n4 1 0:4 / /mnt rw - cgroup a rw,pids\n";
        assert_eq!(trees(&read(text)), ["/sys/fs/cgroup/cpu", "/sys/fs/cgroup/memory"]);
        assert_eq!(trees(&read("1 0 0:1 / /sys/fs/cgroup rw - cgroup2 a rw\n")), ["/sys/fs/cgroup"]);
    }

    #[test]
    fn descendants_include_grandchildren_but_not_the_roots() {
        // 10 and 20 are shims. 30 belongs to PID 1.
        let parents = [(10, 1), (11, 10), (12, 11), (5, 12), (20, 1), (21, 20), (30, 1)].into();
        assert_eq!(descendants(&parents, &[10, 20]), [5, 11, 12, 21].into());
        assert_eq!(descendants(&parents, &[]), [].into());
    }

    #[test]
    fn mounts_go_deepest_first_and_others_stay() {
        let text = "1 0 0:1 / / rw - ext4 a rw\n2 1 0:2 / /run rw - tmpfs a rw\n3 2 0:3 / /run/k3s rw - tmpfs a rw\n\
                    4 3 0:4 / /run/k3s/containerd/x/rootfs rw - overlay a rw\n5 2 0:5 / /run/netns/cni-1 rw - nsfs a rw\n\
                    6 2 0:6 / /run/netns/mine rw - nsfs a rw\n7 1 0:7 / /var/lib/kubelet rw - ext4 a rw\n\
                    8 7 0:8 / /var/lib/kubelet/pods/p/volumes/v rw - tmpfs a rw\n9 2 0:9 / /run/k3s-other rw - tmpfs a rw\n";

        let found = mounts(&read(text), "");
        assert_eq!(
            found,
            ["/var/lib/kubelet/pods/p/volumes/v", "/run/k3s/containerd/x/rootfs", "/run/netns/cni-1", "/run/k3s"]
        );
        assert_eq!(mounts(&read(&text.replace("/run/k3s ", "/r/run/k3s ")), "/r"), ["/r/run/k3s"]);
    }

    #[test]
    fn rules_of_other_programs_stay() {
        let saved = "# Generated\n*nat\n:PREROUTING ACCEPT [0:0]\n:POSTROUTING ACCEPT [0:0]\n:CNI-1a - [0:0]\n:CNI-2b - [0:0]\n\
                     :DOCKER - [0:0]\n:KUBE-SERVICES - [0:0]\n\
                     -A PREROUTING -m comment --comment \"kubernetes service portals\" -j KUBE-SERVICES\n\
                     -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER\n\
                     -A POSTROUTING -s 10.44.0.2/32 -m comment --comment \"name: \\\"cbr0\\\" id: \\\"1\\\"\" -j CNI-1a\n\
                     -A POSTROUTING -s 10.88.0.2/32 -m comment --comment \"name: \\\"podman\\\" id: \\\"2\\\"\" -j CNI-2b\n\
                     -A CNI-1a -j MASQUERADE\n-A KUBE-SERVICES -j RETURN\nCOMMIT\n*filter\n:FORWARD ACCEPT [0:0]\nCOMMIT\n";
        assert_eq!(
            rules(saved),
            "*nat\n-D PREROUTING -m comment --comment \"kubernetes service portals\" -j KUBE-SERVICES\n\
             -D POSTROUTING -s 10.44.0.2/32 -m comment --comment \"name: \\\"cbr0\\\" id: \\\"1\\\"\" -j CNI-1a\n\
             -F CNI-1a\n-F KUBE-SERVICES\n-X CNI-1a\n-X KUBE-SERVICES\nCOMMIT\n"
        );
    }

    #[test]
    fn leases_of_other_networks_stay() {
        assert!(is_lease("cbr0", "cbr0"));
        assert!(is_lease("cbr0-0af3-eth0", "cbr0-"));
        assert!(!is_lease("cbr01", "cbr0"));
        assert!(!is_lease("podman", "cbr0"));
        assert!(!is_lease("bridge-1", "cbr0-"));
    }

    #[test]
    fn only_programs_in_the_data_directory_count_as_k3s_or_its_shims() {
        assert!(is_shim("/var/lib/rancher/k3s/data/abc/bin/containerd-shim-runc-v2", ""));
        assert!(is_shim("/r/var/lib/rancher/k3s/data/abc/bin/containerd-shim-runc-v2 (deleted)", "/r"));
        assert!(!is_shim("/usr/bin/containerd-shim-runc-v2", ""));
        assert!(!is_shim("/var/lib/rancher/k3s/data/abc/bin/k3s", ""));

        assert!(is_k3s("/var/lib/rancher/k3s/data/abc/bin/k3s (deleted)", ""));
        assert!(!is_k3s("/usr/local/bin/k3s", ""));
        assert!(is_k3s("/var/lib/rancher/k3s/data/abc/bin/containerd", ""));
        assert!(!is_k3s("/usr/bin/containerd", ""));
        assert!(is_k3s_name("k3s-agent"));
        assert!(!is_k3s_name("kubectl"));
        assert!(!is_k3s_name("containerd"));
        assert!(!LINKS.contains(&"wg0"));
    }
}
