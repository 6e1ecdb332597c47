//! Detects disk problems on an appliance: a failed or full data partition, and a lost identity.

use std::fs;
use std::path::Path;

use nix::sys::statvfs::statvfs;

use super::appliance_status;
use super::paths::Paths;

/// A disk with less free space counts as full: ext4 returns ENOSPC before its last block is used.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// Returns why this machine cannot store its data, with a remedy; `None` if it can, or if it is not a disk appliance.
pub fn trouble(paths: &Paths) -> Option<String> {
    if let Some(cause) = appliance_status::read(paths)?.in_memory {
        return Some(format!("this machine runs from memory, without k3s, and stores nothing: {cause}"));
    }
    if has_failed(paths) {
        return Some(
            "/var cannot be written any more, so this node stores nothing: its disk has failed or was taken out; \
             'dmesg' shows the errors, and the next boot checks the disk"
                .to_owned(),
        );
    }
    let stats = statvfs(&paths.resolve(Path::new("/var"))).ok()?;
    (stats.blocks_available().saturating_mul(stats.fragment_size()) < MIN_FREE_BYTES).then(|| {
        "/var is full, so this node stores nothing: delete files there ('du -xh -d 3 /var' shows the large ones), or \
         copy the disk to a larger one"
            .to_owned()
    })
}

/// Whether the block device of `/var` is gone, or ext4 has recorded an error. Writes then fail, although neither
/// `/proc/mounts` nor statvfs shows the file system as read-only.
fn has_failed(paths: &Paths) -> bool {
    let read = |path: &str| fs::read_to_string(paths.resolve(Path::new(path))).unwrap_or_default();
    let mounts = read("/proc/mounts");
    let name = mounts.lines().find_map(|line| Some(line.strip_prefix("/dev/")?.split_once(" /var ext4 ")?.0));
    name.is_some_and(|name| {
        let errors = read(&format!("/sys/fs/ext4/{name}/errors_count"));
        read(&format!("/sys/class/block/{name}/size")).is_empty() || errors.trim().parse().is_ok_and(|n: u64| n > 0)
    })
}

/// Returns why a missing identity must not be regenerated, with a remedy; `None` if the disk is new, or if this is not
/// a disk appliance. A new identity under the old name would keep the old one out of the cluster.
pub fn lost_identity(paths: &Paths) -> Option<String> {
    if let Some(cause) = appliance_status::read(paths)?.in_memory {
        return Some(cause);
    }
    // e2fsck deletes a damaged file, and moves the files of a damaged directory to lost+found.
    let found = fs::read_dir(paths.resolve(Path::new("/var/lost+found"))).is_ok_and(|mut files| files.next().is_some());
    (found || paths.address_json().exists()).then(|| {
        "this disk has been used before; put the file back from a backup or from /var/lost+found, or make a new node: \
         'rm -rf /var/lost+found/* /var/lib/cluster-os/address.json', or write clusteros.img anew"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::{lost_identity, trouble};
    use crate::agent::appliance_status;
    use crate::agent::paths::Paths;

    fn root(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("clusteros-init-storage-{}-{name}", std::process::id()))
    }

    #[test]
    fn a_disk_with_errors_and_one_that_is_gone_have_failed() {
        let root = root("failed");
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        };
        let fails = || trouble(&Paths::new(root.clone())).is_some_and(|text| text.contains("cannot be written"));
        write("run/appliance/status.json", "{}");
        write("proc/mounts", "/dev/sdb1 /var/more ext4 rw 0 0\n/dev/sda3 /var ext4 rw 0 0\n");
        write("sys/fs/ext4/sda3/errors_count", "0\n");
        assert!(fails());
        write("sys/class/block/sda3/size", "4096\n");
        assert!(!fails());
        write("sys/fs/ext4/sda3/errors_count", "3\n");
        assert!(fails());
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn only_a_new_disk_gets_an_identity() {
        let root = root("identity");
        for directory in ["run", "var/lost+found", "var/lib/cluster-os"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        let paths = Paths::new(root.clone());
        for trace in [paths.address_json(), root.join("var/lost+found/#12")] {
            fs::write(&trace, "").unwrap();
            assert_eq!((lost_identity(&paths), trouble(&paths)), (None, None), "a container");
            appliance_status::update(&paths, |_| {}).unwrap();
            assert!(lost_identity(&paths).is_some_and(|text| text.contains("used before")));
            fs::remove_file(trace).unwrap();
            assert_eq!(lost_identity(&paths), None);
            fs::remove_file(paths.appliance_json()).unwrap();
        }
        appliance_status::update(&paths, |status| status.in_memory = Some("/dev/sda is read-only".to_owned())).unwrap();
        assert_eq!(lost_identity(&paths).as_deref(), Some("/dev/sda is read-only"));
        assert!(trouble(&paths).is_some_and(|text| text.ends_with("stores nothing: /dev/sda is read-only")));
        fs::remove_dir_all(root).unwrap();
    }
}
