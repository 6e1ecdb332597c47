//! Judges a mounted file system.

use crate::finding::{Finding, Severity};
use crate::kind::Kind;
use render::size;

/// Above this share of a file system, kubelet deletes unused images. It evicts pods soon after.
const MAX_USED_PERCENT: u128 = 85;
/// The directory of the node's state. Messages call its file system `/var`.
pub const STATE_DIRECTORY: &str = "/var/lib/cluster-os";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSystem {
    /// A directory on it.
    pub point: String,
    /// Whether the node or k3s has its state there. Otherwise only some apps need it.
    pub is_essential: bool,
    /// Whether it refuses writes.
    pub is_read_only: bool,
    pub used_bytes: u64,
    /// The space, without the reserve of root.
    pub total_bytes: u64,
    pub used_inodes: u64,
    /// The number of inodes; 0 if there is no limit, as in btrfs.
    pub total_inodes: u64,
}

impl FileSystem {
    /// The findings if the file system takes no writes, or is nearly full.
    pub fn findings(&self) -> Vec<Finding> {
        let top = if self.point == STATE_DIRECTORY { "/var" } else { &self.point };
        let percent = |used: u64, total: u64| (u128::from(used) * 100).div_ceil(u128::from(total.max(1)));
        let space_percent = percent(self.used_bytes, self.total_bytes);
        let inodes_percent = percent(self.used_inodes, self.total_inodes);
        let severity = if self.is_essential { Severity::Error } else { Severity::Warning };
        let inodes_key = format!("{}:inodes", self.point);
        let mut all = Vec::new();

        if self.is_read_only {
            let text = format!("{} is read-only", self.point);
            let remedy = "'dmesg' on the host shows errors of its disk: repair that, and mount it writable again";
            all.push(Finding::new(severity, Kind::Storage, &self.point, text, remedy));
        }
        if self.total_inodes > 0 && self.used_inodes >= self.total_inodes {
            let text = format!("the disk of {top} has no inodes left, so no file can be made");
            all.push(Finding::new(severity, Kind::Storage, &inodes_key, text, "delete files there"));
        }

        if inodes_percent > MAX_USED_PERCENT {
            let text = format!("the disk of {top} uses {inodes_percent} % of its inodes");
            let remedy =
                format!("delete files there: 'find {top} -xdev -type d -size +64k' shows the directories with many");
            all.push(Finding::warning(Kind::DiskFull, inodes_key, text, remedy));
        }
        if space_percent > MAX_USED_PERCENT {
            let total = size::format(self.total_bytes);
            let text = format!("the disk of {top} is {space_percent} % full, of {total}");
            let remedy = format!("delete files there: 'du -xh -d 3 {top}' shows the large ones");
            all.push(Finding::warning(Kind::DiskFull, &self.point, text, remedy));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::{FileSystem, Kind};

    #[test]
    fn only_a_disk_that_the_node_needs_fails_its_check() {
        let found = |disk: FileSystem| Vec::from_iter(disk.findings().into_iter().map(|it| (it.is_error(), it.kind)));
        let disk = || FileSystem { is_essential: true, used_bytes: 85, total_bytes: 100, ..FileSystem::default() };
        assert_eq!(found(disk()), []);
        assert_eq!(found(FileSystem { used_bytes: 86, ..disk() }), [(false, Kind::DiskFull)]);
        assert_eq!(found(FileSystem { is_read_only: true, ..disk() }), [(true, Kind::Storage)]);
        assert_eq!(found(FileSystem { is_read_only: true, is_essential: false, ..disk() }), [(false, Kind::Storage)]);

        let exhausted = FileSystem { used_inodes: 9, total_inodes: 9, ..disk() };
        assert_eq!(found(exhausted), [(true, Kind::Storage), (false, Kind::DiskFull)]);
    }
}
