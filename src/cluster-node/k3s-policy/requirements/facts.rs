//! The facts about the host that the crate `k3s` gathers, and parsers for some of them. The checks evaluate them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::advice::NodeKind;
use super::finding::{Capability, Fix, Privilege};
use crate::address_change::ETCD_WAL_DIR;
use crate::role::Role;
use crate::version::Version;
use base::mounts::Mount;

/// k3s's data directory.
pub const DATA_DIR: &str = "/var/lib/rancher/k3s";

/// A value, or the errno of the failed read.
pub type ReadResult<T> = Result<T, i32>;

/// The input for the plan.
#[derive(Clone, Debug)]
pub struct Facts {
    pub role: Role,
    /// The node's name in k3s.
    pub node_name: String,
    /// The name under which the node has joined Kubernetes; `None` if it has not.
    pub registered_name: Option<String>,
    /// The id that `with-node-id` appends to the name. It is empty if k3s has yet to draw one.
    pub name_suffix: Option<String>,
    pub kind: NodeKind,
    /// Whether this is not the initial user namespace.
    pub user_namespace: bool,
    /// The effective user.
    pub user: u32,
    /// `CapEff` of /proc/self/status.
    pub capabilities: u64,
    pub mounts: Vec<Mount>,
    /// Whether /dev/kmsg opens for reading.
    pub kmsg: ReadResult<()>,
    /// The values of [`SYSCTLS`], by their names with dots.
    pub sysctls: BTreeMap<String, ReadResult<String>>,
    pub cgroup: Cgroup,
    /// Names of the environment's variables.
    pub variables: Vec<String>,
    pub data: DataDir,
    /// The kernel modules that are loaded or known to be built in.
    pub modules: BTreeSet<String>,
    /// The hard limit for open files.
    pub open_files: u64,
    /// `pids.max` of the container's cgroup; `None`: no limit.
    pub pids_max: Option<u64>,
    /// /etc/resolv.conf.
    pub resolv_conf: Option<String>,
    /// The output of `iptables --version`; `None` if it is missing.
    pub iptables: Option<String>,
    /// The state of the mesh's link; `None` if it is missing.
    pub link: Option<Link>,
    pub interface: String,
    /// This node's address in the mesh; `None` before it has an identity.
    pub address: Option<Ipv4Addr>,
    /// The address that k3s was last started with; `None` before its first start.
    pub last_address: Option<Ipv4Addr>,
    /// The networks of the host's other links.
    pub networks: Vec<Network>,
    /// The networks of pods and services.
    pub ranges: crate::settings::ranges::Ranges,
    /// Whether the kernel has a route to the services.
    pub routed: bool,
    /// The state of k3s's node password.
    pub password: Password,
    /// /etc/machine-id, trimmed.
    pub machine_id: Option<String>,
    /// A machine-id that is derived from this node's id.
    pub own_machine_id: String,
    /// Seconds since 1970, negative before.
    pub clock: i64,
    /// The paths of [`CHECKED_PATHS`] that exist.
    pub present: BTreeSet<String>,
    /// /etc/hosts.
    pub hosts: String,
    /// The name of PID 1's program.
    pub pid1: String,
    /// The version of k3s; `None` if it has none that is known.
    pub version: Option<Version>,
    /// The files that shape the configuration of containerd.
    pub containerd: ConfigFiles,
    /// The settings for k3s besides its usual configuration.
    pub arguments: Vec<(&'static str, String)>,
}

/// The paths whose existence the checks need to know.
pub const CHECKED_PATHS: &[&str] = &[
    "/etc/ssl/certs",
    "/etc/nsswitch.conf",
    "/etc/passwd",
    "/etc/group",
    "/etc/os-release",
    "/dev/shm",
    "/dev/pts",
    "/dev/mqueue",
    "/dev/fuse",
    "/dev/mapper",
    "/lib/modules",
    ETCD_WAL_DIR,
];

/// The sysctl for the seconds that conntrack remembers a TCP connection whose SYN has no answer.
pub(super) const SYN_SENT_TIMEOUT: &str = "net.netfilter.nf_conntrack_tcp_timeout_syn_sent";

/// The sysctls to read.
pub const SYSCTLS: &[&str] = &[
    "vm.overcommit_memory",
    "vm.panic_on_oom",
    "kernel.panic",
    "kernel.panic_on_oops",
    "kernel.keys.root_maxkeys",
    "kernel.keys.root_maxbytes",
    "net.ipv4.conf.all.forwarding",
    "net.ipv4.conf.default.forwarding",
    "net.ipv4.conf.all.rp_filter",
    "net.ipv4.conf.default.rp_filter",
    "net.bridge.bridge-nf-call-iptables",
    SYN_SENT_TIMEOUT,
    "fs.inotify.max_user_watches",
    "fs.inotify.max_user_instances",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cgroup {
    /// Whether /sys/fs/cgroup is cgroup2 only.
    pub unified: bool,
    /// The cgroup of this process: the line `0::` in /proc/self/cgroup.
    pub own: String,
    /// The cgroup of PID 1.
    pub pid1: String,
    /// Whether /sys/fs/cgroup is the kernel's root cgroup, which may have processes.
    pub kernel_root: bool,
    /// cgroup.controllers of the root.
    pub controllers: BTreeSet<String>,
    /// cgroup.subtree_control of the root.
    pub enabled: BTreeSet<String>,
    /// The number of processes in the root.
    pub processes: usize,
}

/// The state of the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDir {
    /// `f_type` of its file system (linux/magic.h).
    pub magic: i64,
    /// Whether overlayfs can be mounted in it, or the error; `None` if it was not tried.
    pub overlay: Option<base::Result<()>>,
    /// The free space in percent.
    pub free: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub up: bool,
    pub addresses: Vec<Ipv4Addr>,
}

/// An IPv4 network to which the host is connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    pub interface: String,
    /// The host's address in it.
    pub address: Ipv4Addr,
    pub prefix_length: u8,
}

/// The state of k3s's node password. It must be kept or lost together with the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Password {
    /// Whether /etc/rancher/node/password exists.
    pub exists: bool,
    /// Whether that file exists without a password in it.
    pub is_empty: bool,
    /// Whether /etc/rancher/node exists.
    pub has_directory: bool,
    /// Whether the data directory has the password. That is so if /etc/rancher/node was a link into it at an earlier
    /// start.
    pub in_data: bool,
    /// Whether this node has been in a cluster: its certificate is in the data directory.
    pub joined: bool,
}

impl Facts {
    /// Whether the kernel allows the fix. The error says what is missing.
    pub(super) fn permits(&self, fix: &Fix) -> base::Result<()> {
        match fix.privilege() {
            Privilege::Unprivileged => Ok(()),
            Privilege::OwnNamespace(capability) | Privilege::InitialNamespace(capability)
                if !self.has_capability(capability) =>
            {
                Err(format!("needs {}", capability.1).into())
            }
            Privilege::InitialNamespace(_) | Privilege::Root if self.user_namespace => {
                Err("is the host's to do: this is a user namespace".into())
            }
            Privilege::Root if self.user != 0 => Err("needs root".into()),
            Privilege::OwnNamespace(_) | Privilege::InitialNamespace(_) | Privilege::Root => Ok(()),
        }
    }

    pub(super) fn has_capability(&self, Capability(number, _): Capability) -> bool {
        (self.capabilities >> number) & 1 == 1
    }

    pub(super) fn sysctl(&self, key: &str) -> ReadResult<&str> {
        match self.sysctls.get(key) {
            Some(Ok(value)) => Ok(value.trim()),
            Some(Err(errno)) => Err(*errno),
            None => Err(libc::ENOENT),
        }
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.present.contains(path)
    }

    /// Whether k3s will be started with this setting.
    pub(super) fn has_argument(&self, key: &str, value: &str) -> bool {
        self.arguments.iter().any(|(known, with)| *known == key && with == value)
    }
}

/// Whether /proc/self/uid_map differs from that of the initial user namespace.
pub fn in_user_namespace(uid_map: &str) -> bool {
    let first: Vec<&str> = uid_map.lines().next().unwrap_or_default().split_whitespace().collect();
    first != ["0", "0", "4294967295"]
}

/// Parses `CapEff` in /proc/self/status; 0 if it is missing.
pub fn capabilities(status: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    line.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0)
}

/// The path of cgroup v2 in /proc/PID/cgroup; empty if it is missing.
pub fn cgroup_path(cgroup: &str) -> &str {
    cgroup.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default()
}

/// The usual text for an errno.
pub fn errno(number: i32) -> String {
    let word = match number {
        libc::ENOENT => "no such file or directory",
        libc::EPERM => "operation not permitted",
        libc::EACCES => "permission denied",
        libc::EROFS => "read-only file system",
        libc::ENODEV => "no such device",
        libc::ENXIO => "no such device or address",
        libc::EINVAL => "invalid argument",
        libc::EBUSY => "device or resource busy",
        other => return format!("error {other}"),
    };
    word.to_owned()
}

/// The texts of containerd's files; `None` for a missing one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigFiles {
    /// [`super::containerd::TEMPLATE`].
    pub template: Option<String>,
    /// [`super::containerd::OLD_TEMPLATE`].
    pub old_template: Option<String>,
    /// [`super::containerd::DROP_IN`].
    pub settings: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::{capabilities, cgroup_path, in_user_namespace};

    #[test]
    fn proc_is_read() {
        assert!(!in_user_namespace("         0          0 4294967295\n"));
        assert!(in_user_namespace("         0     100000      65536\n"));
        assert!(in_user_namespace(""));
        assert_eq!(capabilities("Name:\tx\nCapEff:\t000001fffeffffff\n"), 0x1ff_feff_ffff);
        assert_eq!(capabilities(""), 0);
        assert_eq!(cgroup_path("12:pids:/a\n0::/init.scope\n"), "/init.scope");
        assert_eq!(cgroup_path("12:pids:/a\n"), "");
    }
}
