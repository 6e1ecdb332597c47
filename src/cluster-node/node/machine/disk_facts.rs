//! Reads the present state of a machine's data partition, which [`upkeep::disk_health`] evaluates.

use std::fs;
use std::path::Path;

use nix::sys::statvfs::statvfs;

use super::appliance_status;
use crate::{Paths, files};
use base::mounts;
use upkeep::disk_health::DataPartition;

/// See [`DataPartition::trouble`]. A node that is no disk appliance has none.
pub fn trouble(paths: &Paths) -> Option<String> {
    read(paths)?.trouble()
}

/// See [`DataPartition::lost_identity`]. A node that is no disk appliance may always make an identity.
pub fn lost_identity(paths: &Paths) -> Option<String> {
    read(paths)?.lost_identity()
}

fn read(paths: &Paths) -> Option<DataPartition> {
    let in_memory = appliance_status::read(paths)?.in_memory;
    let path = |path: &str| paths.resolve(Path::new(path));
    let read_text = |name: &str| fs::read_to_string(path(name)).unwrap_or_default();

    let mountinfo = read_text("/proc/self/mountinfo");
    let mut data = mounts::lines(&mountinfo).filter(|line| line.point == "/var" && line.fstype() == Some("ext4"));
    let device = data.find_map(|line| line.source()?.strip_prefix("/dev/"));
    let errors = device.and_then(|name| read_text(&format!("/sys/fs/ext4/{name}/errors_count")).trim().parse().ok());

    let partition = device.map(|name| partition_below(paths, name));

    let stats = statvfs(&path("/var")).ok();
    Some(DataPartition {
        in_memory,
        is_device_gone: partition.is_some_and(|name| read_text(&format!("/sys/class/block/{name}/size")).is_empty()),
        errors: errors.unwrap_or(0),
        free_bytes: stats.map(|stats| stats.blocks_available().saturating_mul(stats.fragment_size())),
        has_lost_files: fs::read_dir(path("/var/lost+found")).is_ok_and(|mut files| files.next().is_some()),
        has_mesh_address: paths.address_json().exists(),
    })
}

/// The name of the partition that holds the mounted `device`. A machine mounts a device-mapper device,
/// which stays when its disk is gone. The name is then empty.
fn partition_below(paths: &Paths, device: &str) -> String {
    let slaves = paths.resolve(Path::new(&format!("/sys/class/block/{device}/slaves")));
    match files::entries(slaves).next() {
        Some(below) => below.file_name().to_string_lossy().into_owned(),
        None if device.starts_with("dm-") => String::new(),
        None => device.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{lost_identity, trouble};
    use crate::Paths;
    use crate::machine::appliance_status;

    #[test]
    fn a_disk_with_errors_and_one_that_is_gone_have_failed() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        };
        let fails = || trouble(&Paths::new(root.clone())).is_some_and(|text| text.contains("cannot be written"));
        write("run/appliance/status.json", "{}");
        write(
            "proc/self/mountinfo",
            "2 1 8:17 / /var/more rw - ext4 /dev/sdb1 rw\n3 1 8:3 / /var rw - ext4 /dev/sda3 rw\n",
        );
        write("sys/fs/ext4/sda3/errors_count", "0\n");
        // The partition has no size in sysfs yet, so it counts as gone.
        assert!(fails());
        write("sys/class/block/sda3/size", "4096\n");
        assert!(!fails());
        write("sys/fs/ext4/sda3/errors_count", "3\n");
        assert!(fails());

        write("proc/self/mountinfo", "3 1 253:0 / /var rw - ext4 /dev/dm-0 rw\n");
        write("sys/class/block/dm-0/size", "4096\n");
        write("sys/class/block/dm-0/slaves/sda3", "");
        assert!(!fails());
        fs::remove_dir_all(root.join("sys/class/block/sda3")).unwrap();
        assert!(fails());
    }

    #[test]
    fn only_a_new_disk_gets_an_identity() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        for directory in ["run", "var/lost+found", "var/lib/cluster-os"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }

        let paths = Paths::new(root.clone());
        for trace in [paths.address_json(), root.join("var/lost+found/#12")] {
            fs::write(&trace, "").unwrap();
            assert_eq!(lost_identity(&paths), None, "a node without a status document is a container");
            assert_eq!(trouble(&paths), None, "a node without a status document is a container");
            appliance_status::update(&paths, |_| {}).unwrap();
            let warning = lost_identity(&paths);
            assert!(warning.as_ref().is_some_and(|text| text.contains("used before")), "{warning:?}");
            fs::remove_file(trace).unwrap();
            assert_eq!(lost_identity(&paths), None);
            fs::remove_file(paths.appliance_json()).unwrap();
        }

        appliance_status::update(&paths, |status| status.in_memory = Some("/dev/sda is read-only".to_owned())).unwrap();
        assert_eq!(lost_identity(&paths).as_deref(), Some("/dev/sda is read-only"));
        assert!(trouble(&paths).is_some_and(|text| text.ends_with("stores nothing: /dev/sda is read-only")));
    }
}
