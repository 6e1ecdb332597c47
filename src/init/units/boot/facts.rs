//! The facts about a node that its boot plan depends on.

use std::collections::BTreeSet;

use super::kernel_modules::ModuleSpec;
use base::mounts;

/// Directories that are tested for write access.
pub const WRITABLE_CHECKS: &[&str] = &["/run", "/tmp"];
/// The mount points that a container needs. The list of all mounts is only read if the container lacks one of them.
pub const MOUNT_CHECKS: &[&str] = &["/proc", "/sys", "/dev/pts", "/dev/shm", "/run", "/tmp"];
/// Paths that are tested for existence.
pub const EXISTENCE_CHECKS: &[&str] = &["/dev/fd", "/dev/stdin", "/dev/stdout", "/dev/stderr", "/var/run"];

/// The input of the boot plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// True on a machine, false in a container.
    pub appliance: bool,
    /// The mount points. In a container in which each of [`MOUNT_CHECKS`] is mounted or writable, the real list is not
    /// read, and this is [`MOUNT_CHECKS`]. Empty if there is no /proc to read them from: then only the root is mounted.
    pub mounted: BTreeSet<String>,
    /// The directories of [`WRITABLE_CHECKS`] that are writable.
    pub writable: BTreeSet<String>,
    /// The paths of [`EXISTENCE_CHECKS`] that exist.
    pub present: BTreeSet<String>,
    /// The modules listed in /etc/cluster-os/modules; none in a container, which loads none.
    pub modules: Vec<ModuleSpec>,
    /// `NODE_NAME` from the environment, if it is set and not empty.
    pub node_name: Option<String>,
}

/// The mount points in the text of /proc/self/mountinfo.
pub fn mount_points(mountinfo: &str) -> BTreeSet<String> {
    mounts::lines(mountinfo).map(|line| mounts::unescape(line.point)).collect()
}
