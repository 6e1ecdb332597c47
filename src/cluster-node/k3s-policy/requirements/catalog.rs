//! The list of all requirements. The tables of `docs/reference/k3s-findings.md` are generated from it.

use super::finding::Need::{self, May, Must, Should};
use crate::transition::is_override;
use base::suggest::nearest;

/// The name of a requirement, its importance, its text, and the repair. The texts are Markdown.
pub type Entry = (&'static str, Need, &'static str, &'static str);

#[rustfmt::skip]
pub const TOPICS: &[(&str, &[Entry])] = &[
    ("The kernel", &[
        ("kmsg", Must, "`/dev/kmsg` can be opened. kubelet reads it to learn of OOM kills. In a user namespace, the level is only *may*.", "Creates the device. Failing that, puts an empty file or `/dev/null` in its place."),
        ("user-namespace", Must, "In a user namespace, kubelet has the feature gate `KubeletInUserNamespace`.", "Turns the gate on."),
        ("kernel-sysctls", Must, "Outside of a user namespace, kubelet needs `vm.overcommit_memory=1`, `vm.panic_on_oom=0`, `kernel.panic=10`, `kernel.panic_on_oops=1`, `kernel.keys.root_maxkeys=1000000` and `kernel.keys.root_maxbytes=25000000`.", "Sets them. In a container, this changes the host."),
        ("modules", Should, "The kernel has `br_netfilter`, `nf_conntrack`, `vxlan`, `veth` and `bridge`.", "Loads them."),
    ]),
    ("Cgroups", &[
        ("cgroup-v2", Must, "The host has only cgroup v2, or k3s is older than 1.35.", "None. If you ignore this requirement, kubelet is told to accept cgroup v1."),
        ("controllers", Must, "`/sys/fs/cgroup` is writable, and has the controllers `cpu`, `cpuset`, `memory` and `pids`.", "Remounts it for writing. A missing controller cannot be repaired."),
        ("cgroup-namespace", Must, "A container has its own tree of cgroups, and not the host's.", "None."),
        ("evacuated", Must, "A container's root cgroup has no processes, and passes those four controllers on. PID 1 arranges that.", "None."),
        ("init-scope", Should, "PID 1 is in `/` or `/init.scope`, and k3s is not in a cgroup named `*.scope`. Otherwise k3s would move itself out of its unit's cgroup.", "Tells kubelet to stay in its cgroup."),
    ]),
    ("Storage", &[
        ("data-dir", Must, "The data directory is writable, and is not mounted `noexec`.", "None."),
        ("snapshotter", Must, "overlayfs can be mounted in the data directory. `--check` does not try the mount.", "Chooses the snapshotter `fuse-overlayfs` or `native`. Both are slower."),
        ("propagation", Should, "`/` is a shared mount, so that what a pod mounts can appear outside of it.", "Makes it shared."),
        ("mounts", Should, "`/dev/shm` and `/dev/pts` exist, and `/sys` is writable. In a container, `/run` is a tmpfs.", "Remounts `/sys` for writing. The others cannot be repaired."),
        ("disk", Should, "At least 15% of the data directory's file system is free. With less, kubelet deletes unused images. At 5% it evicts pods.", "None."),
        ("block-devices", May, "A container whose data directory is on btrfs or ZFS has `/dev/mapper`, where kubelet looks for the disk.", "None."),
    ]),
    ("The network", &[
        ("wg0", Must, "The node has an identity, and its WireGuard interface is up with the mesh address.", "None. The unit tries again."),
        ("node-ip", Must, "A server with etcd's data still has the mesh address by which etcd knows it.", "None."),
        ("iptables", Must, "The host's iptables, if it has one, is not 1.8.0 to 1.8.4. Those versions lose rules.", "Tells k3s to use its own."),
        ("forwarding", Should, "The kernel forwards IPv4, passes bridged packets to iptables, has no strict reverse-path filter, and soon forgets a connection to a dead pod.", "Sets the sysctls. A strict filter becomes a loose one. `nf_conntrack_tcp_timeout_syn_sent` becomes 5, if it is the default of 120."),
        ("default-route", Should, "There is a route to the range of Services, normally the default route. Without it, the host's processes reach no Service.", "None."),
        ("dns", Should, "`/etc/resolv.conf` names only servers that pods can reach: no loopback or link-local address.", "Gives k3s a file with the reachable servers. If there are none, pods ask 8.8.8.8."),
        ("ranges", Should, "The [ranges of pods and Services](../guide/k3s.md#networks) overlap no network of the host.", "None."),
    ]),
    ("Limits", &[
        ("oom-score", Must, "Outside of a user namespace, the node has `CAP_SYS_RESOURCE`. Otherwise runc cannot lower a pod's OOM score, and no pod starts.", "Sets containerd's `restrict_oom_score_adj`."),
        ("open-files", Should, "k3s may open 1,048,576 files.", "Raises the limit."),
        ("inotify", Should, "`fs.inotify.max_user_watches` is at least 524,288, and `fs.inotify.max_user_instances` at least 512.", "Raises them."),
        ("pids", Should, "The node may have at least 4,096 processes.", "None."),
    ]),
    ("The host", &[
        ("node-name", Must, "The node's name, in lower case, is valid in Kubernetes. A node that has joined Kubernetes [still has the same name](../guide/k3s.md#the-nodes-name).", "None."),
        ("node-password", Must, "A node that has been in a cluster still has `/etc/rancher/node/password`. Without it, the servers refuse the node.", "If `/etc/rancher/node` is missing, links it into the data directory, so that the password is kept. Replaces an empty password. A lost password cannot be repaired."),
        ("clock", Must, "The clock shows 1980 or later.", "None. The unit tries again."),
        ("environment", Must, "k3s inherits no variable that would override its configuration, such as `K3S_URL`. It does not inherit the cluster key either.", "They are always withheld, so `k3s --check` always says `fine`, and lists them."),
        ("machine-id", Should, "`/etc/machine-id` exists, and is not empty.", "Writes it."),
        ("files", Should, "`/etc/hosts`, `/etc/nsswitch.conf`, `/etc/ssl/certs`, `/etc/passwd`, `/etc/group` and `/etc/os-release` exist.", "Writes the first two. The others must come with the image."),
        ("reaper", May, "PID 1 is an init that is known to reap orphans, such as `clusteros-init`, systemd or tini.", "None."),
    ]),
];

pub fn all() -> impl Iterator<Item = &'static Entry> {
    TOPICS.iter().flat_map(|(_, entries)| *entries)
}

/// Fails, with advice, unless a requirement or an override has this name.
pub fn validate(name: &str) -> base::Result<()> {
    if is_override(name) || name == crate::founding::OVERRIDE {
        return Ok(());
    }
    match nearest(name, all().map(|(name, ..)| *name)) {
        Some(near) if near == name => Ok(()),
        Some(near) => Err(format!("{name} is not a requirement; did you mean {near}?").into()),
        None => Err(format!("{name} is not a requirement; 'node-agent k3s --check' names them").into()),
    }
}
