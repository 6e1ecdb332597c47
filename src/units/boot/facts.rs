//! The facts about a node that its boot plan depends on, and the parser of mountinfo.

use std::collections::BTreeSet;

use super::kernel_modules::ModuleSpec;

/// Directories that are tested for write access.
pub const WRITABLE_CHECKS: &[&str] = &["/run", "/tmp"];
/// The mount points that a container needs. The list of all mounts is only read if it lacks one.
pub const MOUNT_CHECKS: &[&str] = &["/proc", "/sys", "/dev/pts", "/dev/shm", "/run", "/tmp"];
/// Paths that are tested for existence.
pub const EXISTENCE_CHECKS: &[&str] = &["/dev/fd", "/dev/stdin", "/dev/stdout", "/dev/stderr", "/var/run"];

/// The input of the boot plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// True on a machine, false in a container.
    pub appliance: bool,
    /// Mount points. If each of [`MOUNT_CHECKS`] is mounted or writable in a container, just these. Empty if there is
    /// no /proc to read them from: then only the root is mounted.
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

/// Parses the mount points from /proc/self/mountinfo: the fifth field of each line.
pub fn mount_points(mountinfo: &str) -> BTreeSet<String> {
    mountinfo.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape).collect()
}

/// Decodes octal escapes such as `\040`, by which the kernel writes space, tab, newline and backslash.
pub fn unescape(field: &str) -> String {
    let mut pieces = field.split('\\');
    let mut out = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let code = piece.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match (code, piece.get(3..)) {
            (Some(code), Some(rest)) => {
                out.push(char::from(code));
                out.push_str(rest);
            }
            _ => {
                out.push('\\');
                out.push_str(piece);
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::mount_points;

    #[test]
    fn mountinfo() {
        let text = "22 1 0:20 / /proc rw,nosuid - proc proc rw\n\
                    23 1 0:21 / /sys ro shared:2 master:1 - sysfs sysfs ro\n\
                    24 1 8:1 / /mnt/my\\040disk\\134x rw - ext4 /dev/sda rw\n\
                    nonsense\n\
                    25 1 8:1 / /odd\\9 rw - ext4 /dev/sda rw\n";
        let points: Vec<_> = mount_points(text).into_iter().collect();
        assert_eq!(points, ["/mnt/my disk\\x", "/odd\\9", "/proc", "/sys"]);
    }
}
