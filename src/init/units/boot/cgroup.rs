//! Decides whether this node may create cgroups for its units. If not, it names the cause and the remedy.
//!
//! The node may do so if it sees a cgroup v2 hierarchy that begins at its own cgroup, since the whole hierarchy is then
//! its own. This is so on a machine, and in a container with its own cgroup namespace.

use crate::unit::Errno;
use crate::unit::messages::errno_text;
use base::mounts;

pub const MOUNT_POINT: &str = "/sys/fs/cgroup";
/// The cgroup for PID 1 and for all other processes that were in the root. The name is fixed: if PID 1 is
/// in a cgroup of another name, k3s moves itself out of the cgroup of its unit.
pub const INIT_SCOPE: &str = "init.scope";
/// Suffix of the cgroup of a unit. It must not be `.scope`, because k3s would move itself out of such a cgroup.
pub const UNIT_SUFFIX: &str = ".service";

/// The input of [`verdict`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// True on a machine, false in a container.
    pub appliance: bool,
    /// The file system mounted at [`MOUNT_POINT`] has the type cgroup2, as reported by statfs.
    pub version_2: bool,
    /// A file system is mounted at [`MOUNT_POINT`]. All further facts are only needed if it has the type cgroup2.
    pub mounted: bool,
    /// The text of /proc/self/mountinfo; `None` without /proc.
    pub mountinfo: Option<String>,
    /// The text of /proc/self/cgroup; `None` without /proc.
    pub own: Option<String>,
    /// [`MOUNT_POINT`] is the root cgroup of the kernel, which is the only cgroup without `cgroup.events`.
    pub true_root: bool,
    /// [`INIT_SCOPE`] contains a process of another pid namespace: another PID 1 already manages this hierarchy.
    pub shared: bool,
}

/// Whether units get cgroups, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The whole hierarchy belongs to this node.
    Ours {
        /// The mount is read-only, so it must be remounted before use.
        read_only: bool,
    },
    /// Units get no cgroups, for this reason.
    Without(Reason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// This process is not PID 1, so the hierarchy belongs to another process.
    NotInit,
    /// There were no cgroups before the re-exec of PID 1, which logged the cause when it first started.
    Before,
    /// /proc is missing, so the cgroups cannot be found.
    Unknown,
    /// Nothing is mounted at [`MOUNT_POINT`].
    NotMounted,
    /// cgroup v1 is mounted, alone or beside v2.
    Version1,
    /// The mount shows more than our own cgroup: the host's hierarchy was bind-mounted.
    HostTree,
    /// No cgroup namespace: our own cgroup is not the root of what we see.
    NoNamespace,
    /// The hierarchy is mounted read-only, and remounting it failed with this errno.
    ReadOnly(i32),
    /// No cgroup can be created in the hierarchy, because of this errno.
    NotDelegated(i32),
}

impl Reason {
    /// The cause, and what the administrator can do about it.
    pub fn cause_and_remedy(self) -> (String, &'static str) {
        let text = |cause: &str| cause.to_owned();
        match self {
            Reason::NotInit => (text("this process is not PID 1"), "run it as PID 1"),
            Reason::Before => (text("there were none at the start"), "see the log of the start for what to do"),
            Reason::Unknown => (text("there is no /proc to look them up in"), "mount /proc"),
            Reason::NotMounted => (
                text("nothing is mounted at /sys/fs/cgroup"),
                "mount cgroup2 there, or let the container runtime do it",
            ),
            Reason::Version1 => (
                text("/sys/fs/cgroup is of version 1"),
                "boot the host with cgroup_no_v1=all (systemd: systemd.unified_cgroup_hierarchy=1)",
            ),
            Reason::HostTree => (
                text("/sys/fs/cgroup is the host's tree, bind-mounted; nothing in it was touched"),
                "use --cgroupns=private and no -v /sys/fs/cgroup",
            ),
            Reason::NoNamespace => (
                text("the container has no cgroup namespace of its own; nothing in the host's was touched"),
                "use --cgroupns=private and no -v /sys/fs/cgroup",
            ),
            Reason::ReadOnly(errno) => (
                format!("/sys/fs/cgroup is read-only, and mounting it anew failed: {}", errno_text(Errno(errno))),
                "use --privileged, or --cap-add SYS_ADMIN with --cgroupns=private",
            ),
            Reason::NotDelegated(errno) => (
                format!("nothing can be made in /sys/fs/cgroup: {}", errno_text(Errno(errno))),
                "let the host delegate the cgroup (systemd: Delegate=yes)",
            ),
        }
    }
}

/// The topmost mount at [`MOUNT_POINT`]. Its root is a cgroup, relative to our cgroup namespace.
fn mount(mountinfo: &str) -> Option<mounts::Line<'_>> {
    mounts::lines(mountinfo).rfind(|line| line.point == MOUNT_POINT)
}

/// Decides whether the units of this node get cgroups.
pub fn verdict(facts: &Facts) -> Verdict {
    let without = Verdict::Without;
    if !facts.version_2 {
        return without(if facts.mounted { Reason::Version1 } else { Reason::NotMounted });
    }

    let (Some(mountinfo), Some(own)) = (&facts.mountinfo, &facts.own) else { return without(Reason::Unknown) };
    let Some(mount) = mount(mountinfo) else { return without(Reason::NotMounted) };
    let read_only = mount.options.split(',').any(|option| option == "ro");
    if mount.root != "/" {
        return without(Reason::HostTree);
    }

    let is_at_top = match own.lines().find_map(|line| line.strip_prefix("0::")) {
        Some("/") => true,
        // This process may have moved itself into `init.scope` before it re-executed itself.
        Some(path) => path.strip_prefix('/') == Some(INIT_SCOPE) && !facts.shared,
        None => false,
    };
    let is_hosts_root = facts.true_root && !facts.appliance;
    if is_at_top && !is_hosts_root { Verdict::Ours { read_only } } else { without(Reason::NoNamespace) }
}

/// The processes of a cgroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Pids of processes that are visible in our pid namespace.
    pub pids: Vec<i32>,
    /// The number of processes in other pid namespaces. The kernel lists each of them as 0.
    pub foreign: usize,
}

/// Parses the text of `cgroup.procs`.
pub fn members(text: &str) -> Members {
    let pids = text.lines().filter_map(|line| line.trim().parse::<i32>().ok());
    let (pids, foreign): (Vec<_>, Vec<_>) = pids.partition(|pid| *pid > 0);
    Members { pids, foreign: foreign.len() }
}

/// Splits the text of `cgroup.controllers` or `cgroup.subtree_control` into names.
pub fn controllers(text: &str) -> Vec<&str> {
    text.split_ascii_whitespace().collect()
}

#[cfg(test)]
mod tests {
    use super::{Facts, Members, Reason, Verdict, members, mount, verdict};

    /// docker run --privileged on a host with version 2: the container has its own cgroup namespace.
    const PRIVATE: &str = "\
1039 1022 0:92 / / rw,relatime master:333 - overlay overlay rw,lowerdir=/a:/b
1040 1039 0:95 / /proc rw,nosuid,nodev,noexec,relatime - proc proc rw
1043 1039 0:97 / /sys rw,nosuid,nodev,noexec,relatime - sysfs sysfs rw
1044 1043 0:30 / /sys/fs/cgroup rw,nosuid,nodev,noexec,relatime - cgroup2 cgroup rw,nsdelegate,memory_recursiveprot
";
    /// docker run: the hierarchy is mounted read-only.
    const PLAIN: &str = "\
1043 1039 0:97 / /sys ro,nosuid,nodev,noexec,relatime - sysfs sysfs ro
1044 1043 0:30 / /sys/fs/cgroup ro,nosuid,nodev,noexec,relatime - cgroup2 cgroup rw,nsdelegate,memory_recursiveprot
";
    /// docker run -v /sys/fs/cgroup:/sys/fs/cgroup:rw: the mount of the host covers that of the runtime.
    const BOUND: &str = "\
1044 1043 0:30 / /sys/fs/cgroup ro,nosuid,nodev,noexec,relatime - cgroup2 cgroup rw,nsdelegate,memory_recursiveprot
1060 1043 0:30 /../.. /sys/fs/cgroup rw,nosuid,nodev,noexec,relatime - cgroup2 cgroup2 rw,nsdelegate,memory_recursiveprot
";
    /// docker run --cgroupns=host.
    const HOST: &str = "\
1044 1043 0:30 /system.slice/docker-0123.scope /sys/fs/cgroup ro,nosuid - cgroup2 cgroup rw,nsdelegate
";
    /// A systemd host with both versions.
    const HYBRID: &str = "\
31 23 0:28 / /sys/fs/cgroup ro,nosuid,nodev,noexec - tmpfs tmpfs ro,mode=755
32 31 0:29 / /sys/fs/cgroup/unified rw,nosuid - cgroup2 cgroup2 rw,nsdelegate
33 31 0:30 / /sys/fs/cgroup/systemd rw,nosuid - cgroup cgroup rw,xattr,name=systemd
";

    fn facts(version_2: bool, mountinfo: &str, own: &str) -> Facts {
        let mounted = mount(mountinfo).is_some();
        let mountinfo = Some(mountinfo.to_owned());
        let own = Some(own.to_owned());
        Facts { appliance: false, version_2, mounted, mountinfo, own, true_root: false, shared: false }
    }

    const WRITABLE: Verdict = Verdict::Ours { read_only: false };

    #[test]
    fn a_container_with_a_cgroup_namespace_owns_its_hierarchy() {
        assert_eq!(verdict(&facts(true, PRIVATE, "0::/\n")), WRITABLE);
        assert_eq!(verdict(&facts(true, PLAIN, "0::/\n")), Verdict::Ours { read_only: true });
        // LXC mounts the hierarchy under another source name. If version 1 is mounted elsewhere, /proc/self/cgroup has
        // more lines.
        let lxc = "529 523 0:28 / /sys/fs/cgroup rw,nosuid,nodev,noexec,relatime - cgroup2 none rw,nsdelegate\n";
        assert_eq!(verdict(&facts(true, lxc, "4:memory:/x\n1:name=systemd:/\n0::/\n")), WRITABLE);
        // After a re-exec.
        assert_eq!(verdict(&facts(true, PRIVATE, "0::/init.scope\n")), WRITABLE);
    }

    #[test]
    fn only_a_machine_owns_the_root_cgroup() {
        let mounted = "30 24 0:26 / /sys/fs/cgroup rw,nosuid,nodev,noexec,relatime - cgroup2 cgroup2 rw,nsdelegate\n";
        let machine = Facts { appliance: true, true_root: true, ..facts(true, mounted, "0::/\n") };
        assert_eq!(verdict(&machine), WRITABLE);
        assert_eq!(verdict(&Facts { own: Some("0::/init.scope\n".into()), ..machine.clone() }), WRITABLE);
        // The same hierarchy seen from a container belongs to the host.
        assert_eq!(verdict(&Facts { appliance: false, ..machine }), Verdict::Without(Reason::NoNamespace));
    }

    #[test]
    fn an_unusable_hierarchy_is_refused_with_its_reason() {
        for (facts, reason) in [
            (facts(true, BOUND, "0::/\n"), Reason::HostTree),
            (facts(true, HOST, "0::/system.slice/docker-0123.scope\n"), Reason::HostTree),
            (facts(true, PRIVATE, "0::/docker/0123\n"), Reason::NoNamespace),
            (facts(true, PRIVATE, "0::/../../user.slice\n"), Reason::NoNamespace),
            (facts(true, PRIVATE, "1:name=systemd:/\n"), Reason::NoNamespace),
            (facts(false, HYBRID, "4:memory:/\n0::/\n"), Reason::Version1),
            (facts(false, "22 1 0:20 / /proc rw - proc proc rw\n", "0::/\n"), Reason::NotMounted),
            (Facts { shared: true, ..facts(true, PRIVATE, "0::/init.scope\n") }, Reason::NoNamespace),
            (Facts { mountinfo: None, ..facts(true, "", "0::/\n") }, Reason::Unknown),
            (facts(true, "1 2 3 / /sys/fs/cgroup", "0::/\n"), Reason::NotMounted),
        ] {
            assert_eq!(verdict(&facts), Verdict::Without(reason), "{facts:?}");
        }
    }

    #[test]
    fn every_reason_says_what_to_do() {
        let reasons = [
            Reason::NotInit,
            Reason::Before,
            Reason::Unknown,
            Reason::NotMounted,
            Reason::Version1,
            Reason::HostTree,
            Reason::NoNamespace,
            Reason::ReadOnly(1),
            Reason::NotDelegated(13),
        ];

        for reason in reasons {
            let (cause, remedy) = reason.cause_and_remedy();
            assert!(!cause.is_empty(), "{reason:?}");
            assert!(!remedy.is_empty(), "{reason:?}");
            assert!(!format!("{cause}{remedy}").contains('\n'), "{reason:?}");
        }
    }

    #[test]
    fn the_members_of_a_cgroup_are_parsed() {
        assert_eq!(members("0\n1\n17\n0\n"), Members { pids: vec![1, 17], foreign: 2 });
        assert_eq!(members(""), Members::default());
    }
}
