//! Plans the boot: which steps there are, and in which order.

use super::facts::Facts;
use super::kernel_modules::ModuleSpec;

/// How severe the failure of a step is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Later steps probably fail, too. Logged as an error; the boot continues.
    Must,
    /// Something will be missing. Logged as a warning.
    Should,
    /// The step was probably not needed. Logged at debug level.
    May,
}

/// One step of the boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootStep {
    /// How severe its failure is.
    pub severity: Severity,
    pub action: BootAction,
    /// What is missing if it fails, for the log line.
    pub consequence: &'static str,
}

/// An action. If its result already exists, it is left unchanged, and the action succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootAction {
    /// Mounts a file system, and creates the mount point if it is missing.
    Mount {
        /// The source, as /proc/mounts will show it.
        source: &'static str,
        /// The mount point.
        target: &'static str,
        fstype: &'static str,
        flags: &'static [MountFlag],
        /// Options of the file system.
        data: &'static str,
        /// Further options, which older kernels do not know. If the kernel refuses the mount, they are dropped one by
        /// one, the last first.
        newer: &'static [&'static str],
    },
    /// Creates a directory.
    Dir {
        /// Its path. The parent directory must exist.
        path: &'static str,
        /// Its permissions.
        mode: u32,
    },
    /// Creates a character device.
    Device {
        path: &'static str,
        /// Its major number (Documentation/admin-guide/devices.txt of the kernel).
        major: u32,
        minor: u32,
        /// Its permissions.
        mode: u32,
    },
    /// Creates a symbolic link.
    Symlink {
        /// Its path.
        path: &'static str,
        /// Its target.
        target: &'static str,
    },
    /// Loads a kernel module and its dependencies.
    Module(ModuleSpec),
    /// Sets the host name.
    Hostname(String),
    /// Brings up the network interface `lo`.
    Loopback,
}

/// A restriction of a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountFlag {
    /// Set-user-id bits have no effect.
    NoSuid,
    /// Device nodes cannot be opened.
    NoDev,
    /// Nothing in it can be executed.
    NoExec,
}

/// For file systems that contain neither devices nor programs.
const PSEUDO_FS_FLAGS: &[MountFlag] = &[MountFlag::NoSuid, MountFlag::NoDev, MountFlag::NoExec];
/// For file systems that contain devices.
const DEVICE_FS_FLAGS: &[MountFlag] = &[MountFlag::NoSuid, MountFlag::NoExec];
/// For file systems that contain ordinary files.
const DATA_FS_FLAGS: &[MountFlag] = &[MountFlag::NoSuid, MountFlag::NoDev];

/// Every mount of a machine, in order: its severity on a machine, the mount, what is missing without it, and whether a
/// container that lacks it gets it, too.
const MOUNTS: &[(Severity, BootAction, &str, bool)] = &[
    (Severity::Must, mount("proc", "/proc", "proc", PSEUDO_FS_FLAGS, ""), "nothing can look at processes", true),
    (Severity::Must, mount("sysfs", "/sys", "sysfs", PSEUDO_FS_FLAGS, ""), "nothing can look at devices", true),
    // In a container this would show the devices of the whole machine.
    (
        Severity::Must,
        mount("devtmpfs", "/dev", "devtmpfs", DEVICE_FS_FLAGS, "mode=0755"),
        "there are no devices",
        false,
    ),
    (
        Severity::Should,
        // gid 5 is the group tty on every distribution.
        mount("devpts", "/dev/pts", "devpts", DEVICE_FS_FLAGS, "gid=5,mode=0620,ptmxmode=0666"),
        "there are no terminals",
        true,
    ),
    (
        Severity::Should,
        mount("tmpfs", "/dev/shm", "tmpfs", DATA_FS_FLAGS, "mode=1777"),
        "there is no shared memory",
        true,
    ),
    (
        Severity::Must,
        mount("tmpfs", "/run", "tmpfs", DATA_FS_FLAGS, "mode=0755"),
        "there is no status file and no readiness",
        true,
    ),
    (
        Severity::Should,
        mount("tmpfs", "/tmp", "tmpfs", DATA_FS_FLAGS, "mode=1777"),
        "temporary files stay on the root",
        true,
    ),
    (
        Severity::Should,
        // The cgroups of a container are up to its runtime.
        BootAction::Mount {
            source: "cgroup2",
            target: "/sys/fs/cgroup",
            fstype: "cgroup2",
            flags: PSEUDO_FS_FLAGS,
            data: "",
            // `nsdelegate` exists since Linux 4.13, `memory_recursiveprot` since 5.7.
            newer: &["nsdelegate", "memory_recursiveprot"],
        },
        "nothing can be limited",
        false,
    ),
];

/// Symbolic links in /dev, as path and target.
const LINKS: &[(&str, &str)] = &[
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];

const fn mount(
    source: &'static str,
    target: &'static str,
    fstype: &'static str,
    flags: &'static [MountFlag],
    data: &'static str,
) -> BootAction {
    BootAction::Mount { source, target, fstype, flags, data, newer: &[] }
}

/// The steps of this boot, in order.
pub fn plan(facts: &Facts) -> Vec<BootStep> {
    if facts.appliance { appliance(facts) } else { container(facts) }
}

fn appliance(facts: &Facts) -> Vec<BootStep> {
    let mut steps = Vec::new();
    let mut add = |severity, action, consequence| steps.push(BootStep { severity, action, consequence });

    for (severity, action, consequence, _) in MOUNTS {
        if !is_mounted(action, facts) {
            add(*severity, action.clone(), *consequence);
        }
    }

    for (path, target) in LINKS {
        add(Severity::Should, BootAction::Symlink { path, target }, "programs that use it fail");
    }
    if !facts.present.contains("/var/run") {
        let action = BootAction::Symlink { path: "/var/run", target: "/run" };
        add(Severity::May, action, "wg does not find WireGuard in user space");
    }
    add(Severity::Should, BootAction::Dir { path: "/run/cluster-os", mode: 0o755 }, "there is no status file");

    for wanted in &facts.modules {
        add(Severity::Should, BootAction::Module(wanted.clone()), "what needs it fails");
    }

    // These follow the modules, because loading tun creates /dev/net/tun by itself.
    add(Severity::Should, BootAction::Dir { path: "/dev/net", mode: 0o755 }, "there is no WireGuard in user space");
    let tun = BootAction::Device { path: "/dev/net/tun", major: 10, minor: 200, mode: 0o666 };
    add(Severity::Should, tun, "there is no WireGuard in user space");

    if let Some(name) = &facts.node_name {
        add(Severity::Should, BootAction::Hostname(name.clone()), "the machine keeps the name that it has");
    }
    add(Severity::Should, BootAction::Loopback, "programs of this node do not reach each other");
    steps
}

/// Adds only what is missing, and nothing that has an effect outside the container: no host name (it may be that of the
/// host), no devices, no modules, no cgroups.
fn container(facts: &Facts) -> Vec<BootStep> {
    let mut steps = Vec::new();
    let mut add = |action, consequence| steps.push(BootStep { severity: Severity::May, action, consequence });

    for (_, action, consequence, is_for_containers) in MOUNTS {
        let BootAction::Mount { target, .. } = action else { continue };
        // A new mount would hide the mounts below it, which are mostly secrets below /run.
        let below = format!("{target}/");
        let has_mounts_below = facts.mounted.iter().any(|point| point.starts_with(&below));
        let usable = has_mounts_below || is_mounted(action, facts) || facts.writable.contains(*target);
        if *is_for_containers && !usable {
            add(action.clone(), *consequence);
        }
    }

    for (path, target) in LINKS.iter().filter(|(path, _)| !facts.present.contains(*path)) {
        add(BootAction::Symlink { path, target }, "programs that use it fail");
    }
    add(BootAction::Dir { path: "/run/cluster-os", mode: 0o755 }, "there is no status file");
    add(BootAction::Loopback, "programs of this node do not reach each other");
    steps
}

fn is_mounted(action: &BootAction, facts: &Facts) -> bool {
    matches!(action, BootAction::Mount { target, .. } if facts.mounted.contains(*target))
}

#[cfg(test)]
mod tests {
    use super::{BootAction, BootStep, Severity, plan};
    use crate::boot::facts::Facts;
    use crate::boot::kernel_modules::wanted;

    fn facts(appliance: bool) -> Facts {
        Facts { appliance, ..Facts::default() }
    }

    fn set(names: &[&str]) -> std::collections::BTreeSet<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    /// Formats each step as a line: its severity and its action.
    fn lines(steps: &[BootStep]) -> Vec<String> {
        let what = |action: &BootAction| match action {
            BootAction::Mount { source, target, fstype, flags, data, newer } => {
                format!("mount {source} {target} {fstype} {flags:?} {data}{}", newer.join(","))
            }
            BootAction::Dir { path, mode } => format!("dir {path} {mode:o}"),
            BootAction::Device { path, major, minor, mode } => format!("device {path} {major}:{minor} {mode:o}"),
            BootAction::Symlink { path, target } => format!("link {path} {target}"),
            BootAction::Module(wanted) => format!("module {} {}", wanted.name, wanted.parameters),
            BootAction::Hostname(name) => format!("hostname {name}"),
            BootAction::Loopback => "loopback".into(),
        };
        steps.iter().map(|step| format!("{:?}: {}", step.severity, what(&step.action))).collect()
    }

    #[test]
    fn a_machine_that_has_nothing() {
        let facts = Facts {
            modules: wanted("wireguard\ndummy numdummies=0\n"),
            node_name: Some("node1".into()),
            ..facts(true)
        };

        assert_eq!(
            lines(&plan(&facts)),
            [
                "Must: mount proc /proc proc [NoSuid, NoDev, NoExec] ",
                "Must: mount sysfs /sys sysfs [NoSuid, NoDev, NoExec] ",
                "Must: mount devtmpfs /dev devtmpfs [NoSuid, NoExec] mode=0755",
                "Should: mount devpts /dev/pts devpts [NoSuid, NoExec] gid=5,mode=0620,ptmxmode=0666",
                "Should: mount tmpfs /dev/shm tmpfs [NoSuid, NoDev] mode=1777",
                "Must: mount tmpfs /run tmpfs [NoSuid, NoDev] mode=0755",
                "Should: mount tmpfs /tmp tmpfs [NoSuid, NoDev] mode=1777",
                "Should: mount cgroup2 /sys/fs/cgroup cgroup2 [NoSuid, NoDev, NoExec] nsdelegate,memory_recursiveprot",
                "Should: link /dev/fd /proc/self/fd",
                "Should: link /dev/stdin /proc/self/fd/0",
                "Should: link /dev/stdout /proc/self/fd/1",
                "Should: link /dev/stderr /proc/self/fd/2",
                "May: link /var/run /run",
                "Should: dir /run/cluster-os 755",
                "Should: module wireguard ",
                "Should: module dummy numdummies=0",
                "Should: dir /dev/net 755",
                "Should: device /dev/net/tun 10:200 666",
                "Should: hostname node1",
                "Should: loopback",
            ]
        );
    }

    #[test]
    fn a_machine_whose_initramfs_mounted_some() {
        let facts =
            Facts { mounted: set(&["/", "/proc", "/sys", "/dev", "/run"]), present: set(&["/var/run"]), ..facts(true) };
        let lines = lines(&plan(&facts));
        assert_eq!(lines.iter().filter(|line| line.contains(": mount ")).count(), 4);
        assert!(lines.iter().all(|line| !line.starts_with("Must")), "{lines:?}");
        assert!(lines.iter().all(|line| !line.contains("hostname")), "{lines:?}");
        assert!(lines.iter().all(|line| !line.contains("/var/run")), "{lines:?}");
    }

    #[test]
    fn a_container_as_docker_makes_it_lacks_nothing() {
        let facts = Facts {
            mounted: set(&["/", "/proc", "/sys", "/dev", "/dev/pts", "/dev/shm", "/sys/fs/cgroup"]),
            writable: set(&["/run", "/tmp"]),
            present: set(&["/dev/fd", "/dev/stdin", "/dev/stdout", "/dev/stderr"]),
            modules: wanted("wireguard\n"),
            node_name: Some("node1".into()),
            appliance: false,
        };
        assert_eq!(lines(&plan(&facts)), ["May: dir /run/cluster-os 755", "May: loopback"]);
    }

    #[test]
    fn a_container_mounts_nothing_over_existing_mounts() {
        let facts = Facts { mounted: set(&["/", "/run/secrets"]), ..facts(false) };
        let planned = lines(&plan(&facts));
        assert!(planned.iter().all(|line| !line.contains(" /run ")), "{planned:?}");
    }

    #[test]
    fn a_bare_container_with_a_read_only_root() {
        assert_eq!(
            lines(&plan(&facts(false))),
            [
                "May: mount proc /proc proc [NoSuid, NoDev, NoExec] ",
                "May: mount sysfs /sys sysfs [NoSuid, NoDev, NoExec] ",
                "May: mount devpts /dev/pts devpts [NoSuid, NoExec] gid=5,mode=0620,ptmxmode=0666",
                "May: mount tmpfs /dev/shm tmpfs [NoSuid, NoDev] mode=1777",
                "May: mount tmpfs /run tmpfs [NoSuid, NoDev] mode=0755",
                "May: mount tmpfs /tmp tmpfs [NoSuid, NoDev] mode=1777",
                "May: link /dev/fd /proc/self/fd",
                "May: link /dev/stdin /proc/self/fd/0",
                "May: link /dev/stdout /proc/self/fd/1",
                "May: link /dev/stderr /proc/self/fd/2",
                "May: dir /run/cluster-os 755",
                "May: loopback",
            ]
        );

        assert!(plan(&facts(false)).iter().all(|step| step.severity == Severity::May));
    }
}
