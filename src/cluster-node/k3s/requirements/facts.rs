//! Reads the state of this host, without changing anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};
use sha2::{Digest, Sha256};

use super::changes::{resolve_path, sysctl_file};
use crate::plan::Plan;
use crate::registration;
use k3s_policy::advice::NodeKind;
use k3s_policy::containerd::{DROP_IN, OLD_TEMPLATE, TEMPLATE};
use k3s_policy::facts::{
    CHECKED_PATHS, Cgroup, ConfigFiles, DATA_DIR, DataDir, Facts, Link, Network, Password, ReadResult, SYSCTLS,
    capabilities, cgroup_path, in_user_namespace,
};
use k3s_policy::{environment, mounts, rename};
use node::{Paths, files};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The inode of the initial pid namespace (`PROC_PID_INIT_INO`, part of the kernel's interface).
const INITIAL_PID_NAMESPACE: &str = "pid:[4026531836]";

/// Reads all facts. `overlay` is the result of the trial mount, if there was one. `arguments` are k3s's settings
/// besides its usual configuration.
pub(super) fn inspect(
    paths: &Paths,
    plan: &Plan,
    overlay: Option<base::Result<()>>,
    arguments: Vec<(&'static str, String)>,
) -> Facts {
    let text = |path: &str| fs::read_to_string(resolve_path(paths, path)).unwrap_or_default();
    let exists = |path: &str| resolve_path(paths, path).exists();
    let interface = plan.config.networking.interface.clone();
    let (link, networks) = links(&interface);
    Facts {
        role: plan.role,
        node_name: plan.name.clone(),
        registered_name: registration::registered_name(paths),
        name_suffix: crate::installation::name_suffix(paths, plan.extra()),
        kind: kind(paths),
        user_namespace: in_user_namespace(&text("/proc/self/uid_map")),
        user: nix::unistd::geteuid().as_raw(),
        capabilities: capabilities(&text("/proc/self/status")),
        mounts: mounts::read(&text("/proc/self/mountinfo")),
        kmsg: kmsg(),
        sysctls: SYSCTLS.iter().map(|key| ((*key).to_owned(), sysctl(key))).collect(),
        cgroup: cgroup(),
        variables: std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()).collect(),
        data: data(&resolve_path(paths, DATA_DIR), overlay),
        modules: modules(),
        open_files: getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(_, hard)| hard),
        pids_max: text("/sys/fs/cgroup/pids.max").trim().parse().ok(),
        resolv_conf: fs::read_to_string(resolve_path(paths, "/etc/resolv.conf")).ok(),
        iptables: iptables(),
        link,
        interface,
        address: plan.address(),
        last_address: last_address(paths),
        networks,
        ranges: plan.ranges,
        routed: is_routed(plan.ranges.services.first()),
        password: Password {
            exists: exists("/etc/rancher/node/password"),
            is_empty: registration::is_password_empty(paths),
            has_directory: exists("/etc/rancher/node"),
            in_data: exists("/var/lib/rancher/k3s/node/password"),
            joined: exists(rename::KUBELET_CERTIFICATE),
        },
        machine_id: fs::read_to_string(resolve_path(paths, "/etc/machine-id")).ok().map(|text| text.trim().to_owned()),
        own_machine_id: machine_id(plan.own.as_ref().map_or(&plan.name, |(id, _)| id)),
        clock: clock(),
        present: CHECKED_PATHS.iter().filter(|path| exists(path)).map(|path| (*path).to_owned()).collect(),
        hosts: text("/etc/hosts"),
        pid1: text("/proc/1/comm").trim().to_owned(),
        version: plan.version,
        containerd: ConfigFiles {
            template: fs::read_to_string(resolve_path(paths, TEMPLATE)).ok(),
            old_template: fs::read_to_string(resolve_path(paths, OLD_TEMPLATE)).ok(),
            settings: fs::read_to_string(resolve_path(paths, DROP_IN)).ok(),
        },
        arguments,
    }
}

/// The mesh address with which k3s last started; `None` if a restore is about to replace the etcd that knows it.
fn last_address(paths: &Paths) -> Option<Ipv4Addr> {
    let address = crate::address_change::stored_address(paths)?;
    if crate::etcd::is_replaced(paths) { None } else { Some(address) }
}

/// The kind of this node. A lab is recognized by PID 1's environment, because a command that enters a lab's node does
/// not inherit that environment.
fn kind(paths: &Paths) -> NodeKind {
    let of_pid_1 = fs::read("/proc/1/environ").unwrap_or_default();
    if paths.is_machine() {
        NodeKind::Appliance
    } else if of_pid_1.split(|byte| *byte == 0).any(|variable| variable == b"container=clusteros-lab") {
        NodeKind::Lab
    } else if in_container() {
        NodeKind::Container
    } else {
        NodeKind::Host
    }
}

/// Whether this is a container: its manager has set `container`, or this is not the initial pid namespace.
pub(crate) fn in_container() -> bool {
    std::env::var_os("container").is_some() || !in_initial_pid_namespace()
}

/// Whether this process sees all processes of the host.
pub(crate) fn in_initial_pid_namespace() -> bool {
    fs::read_link("/proc/self/ns/pid").is_ok_and(|link| link.as_os_str() == INITIAL_PID_NAMESPACE)
}

fn errno(error: &std::io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}

/// Whether /dev/kmsg opens for reading, or the errno.
fn kmsg() -> ReadResult<()> {
    let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
    OpenOptions::new().read(true).custom_flags(flags).open("/dev/kmsg").map(drop).map_err(|error| errno(&error))
}

fn sysctl(key: &str) -> ReadResult<String> {
    fs::read_to_string(sysctl_file(key)).map_err(|error| errno(&error))
}

pub(crate) fn cgroup() -> Cgroup {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let words = |path: &str| text(path).split_whitespace().map(str::to_owned).collect();
    Cgroup {
        unified: statfs(CGROUP_ROOT).is_ok_and(|of| of.filesystem_type() == CGROUP2_SUPER_MAGIC),
        own: cgroup_path(&text("/proc/self/cgroup")).to_owned(),
        pid1: cgroup_path(&text("/proc/1/cgroup")).to_owned(),
        kernel_root: !Path::new("/sys/fs/cgroup/cgroup.type").exists(),
        controllers: words("/sys/fs/cgroup/cgroup.controllers"),
        enabled: words("/sys/fs/cgroup/cgroup.subtree_control"),
        processes: text("/sys/fs/cgroup/cgroup.procs").lines().count(),
    }
}

/// The file system of the data directory, or of the nearest existing ancestor.
fn data(path: &Path, overlay: Option<base::Result<()>>) -> DataDir {
    let stats = path.ancestors().find_map(|directory| statfs(directory).ok());
    let percent =
        |stats: &nix::sys::statfs::Statfs| stats.blocks_available().saturating_mul(100) / stats.blocks().max(1);
    DataDir {
        magic: stats.as_ref().map_or(0, |stats| stats.filesystem_type().0 as _),
        free: stats.as_ref().map_or(100, |stats| u8::try_from(percent(stats)).unwrap_or(100)),
        overlay,
    }
}

/// The modules that are loaded or built in. /sys/module lacks the built-in modules without parameters, so other files
/// are read, too.
fn modules() -> BTreeSet<String> {
    let mut found: BTreeSet<String> = BTreeSet::new();
    let loaded = fs::read_to_string("/proc/modules").unwrap_or_default();
    found.extend(loaded.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned));
    found.extend(files::entries("/sys/module").map(|entry| entry.file_name().to_string_lossy().into_owned()));

    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let builtin = fs::read_to_string(format!("/lib/modules/{}/modules.builtin", release.trim())).unwrap_or_default();
    let name = |line: &str| Some(line.rsplit('/').next()?.split('.').next()?.replace('-', "_"));
    found.extend(builtin.lines().filter_map(name));

    // Paths that exist only if their module is present.
    let signs =
        [("/proc/sys/net/bridge", "br_netfilter"), ("/proc/sys/net/netfilter/nf_conntrack_max", "nf_conntrack")];
    found.extend(signs.iter().filter(|(sign, _)| Path::new(sign).exists()).map(|(_, name)| (*name).to_owned()));

    if MODULE_SYMBOLS.iter().any(|(_, name)| !found.contains(*name)) {
        found.extend(built_in().iter().map(|name| (*name).to_owned()));
    }
    found
}

/// For each module that pod networking needs: a kernel symbol that it defines, and its name.
const MODULE_SYMBOLS: &[(&str, &str)] = &[("veth_setup", "veth"), ("vxlan_setup", "vxlan"), ("br_dev_setup", "bridge")];

/// The modules of [`MODULE_SYMBOLS`] that are built in, according to /proc/kallsyms: a host without loadable modules
/// may have no modules.builtin. The file is large, so it is read once.
fn built_in() -> &'static [&'static str] {
    static BUILT_IN: OnceLock<Vec<&str>> = OnceLock::new();
    BUILT_IN.get_or_init(|| {
        let symbols = fs::read_to_string("/proc/kallsyms").unwrap_or_default();
        let is_there = |function: &str| symbols.contains(&format!(" {function}\n"));
        MODULE_SYMBOLS.iter().filter(|(function, _)| is_there(function)).map(|(_, name)| *name).collect()
    })
}

fn iptables() -> Option<String> {
    let path = environment::path(&std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("iptables");
    let output = command.arg("--version").env("PATH", path).stdin(Stdio::null()).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The state of the mesh's link, and the networks of all other links.
fn links(interface: &str) -> (Option<Link>, Vec<Network>) {
    let mut links: BTreeMap<String, Link> = BTreeMap::new();
    let mut networks = Vec::new();
    for entry in getifaddrs().into_iter().flatten() {
        let up = entry.flags.contains(InterfaceFlags::IFF_UP);
        let link = links.entry(entry.interface_name.clone()).or_insert(Link { up, addresses: Vec::new() });
        let v4 = |address: Option<&nix::sys::socket::SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
        let Some(address) = v4(entry.address.as_ref()) else { continue };
        link.addresses.push(address);

        let mask = v4(entry.netmask.as_ref()).unwrap_or(Ipv4Addr::BROADCAST);
        let prefix_length = u8::try_from(mask.to_bits().leading_ones()).unwrap_or(32);
        // Links of k3s itself, left from an earlier start.
        let is_of_k3s = ["cni0", "flannel.1", "kube-ipvs0"].contains(&entry.interface_name.as_str());
        if entry.interface_name != interface && !address.is_loopback() && !is_of_k3s {
            networks.push(Network { interface: entry.interface_name, address, prefix_length });
        }
    }
    (links.remove(interface), networks)
}

/// Whether the kernel has a route to this address, by any of its tables. `connect` on a datagram socket looks the route
/// up, and sends nothing.
fn is_routed(address: Ipv4Addr) -> bool {
    let looked_up = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| socket.connect((address, 443)));
    match looked_up {
        Ok(()) => true,
        Err(error) => error.kind() != ErrorKind::NetworkUnreachable,
    }
}

/// A machine-id of 32 hexadecimal digits that is derived from the node's `id`, so no other node has it.
fn machine_id(id: &str) -> String {
    let mut hash = Sha256::new();
    hash.update(format!("clusteros-init machine-id 1 {id}"));
    base::text::to_hex(&hash.finalize()[..16])
}

fn clock() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(span) => i64::try_from(span.as_secs()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_secs()).map_or(i64::MIN, |span| -span),
    }
}

#[cfg(test)]
mod tests {
    use super::modules;
    use std::process::Command;

    #[test]
    fn a_module_whose_links_can_be_made_is_there() {
        let known = modules();
        for (name, options) in [("veth", ""), ("vxlan", "id 1 dstport 8472"), ("bridge", "")] {
            let command_line = format!("ip link add test type {name} {options}");
            let made = Command::new("unshare").args(["--net", "sh", "-c", &command_line]).output();
            if made.is_ok_and(|made| made.status.success()) {
                assert!(known.contains(name), "{name}");
            } else {
                kit::skip::skip("a_module_whose_links_can_be_made_is_there", format!("unable to add a {name}"));
            }
        }
    }
}
