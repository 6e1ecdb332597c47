//! Chooses the disk for `install:` in node.yaml. One file serves several PCs, so it names no disk, and a doubt ends in
//! a refusal.

use config::install::Permission;

/// How a disk is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attachment {
    /// By USB.
    Usb,
    /// It is built in.
    Internal,
    /// It is a memory card, has a removable medium, or is a volume of the network.
    Other,
}

impl Attachment {
    /// Judges by the target of the disk's link in `/sys/block`, and by its attributes `removable` and `device/type`.
    pub fn of(device_path: &str, is_removable: bool, kind: Option<&str>) -> Attachment {
        let passes = |start: &str| device_path.split('/').any(|part| part.starts_with(start));
        match () {
            () if passes("usb") => Attachment::Usb,
            // An iSCSI disk is below its session.
            () if is_removable || kind == Some("SD") || passes("session") || passes("virtual") => Attachment::Other,
            () => Attachment::Internal,
        }
    }
}

/// A disk other than the stick.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// Its device.
    pub path: String,
    /// How it is attached.
    pub attachment: Attachment,
    /// Whether it has the partitions of another system. A node's disk, and one that `disks` has formatted, have none.
    pub has_other_system: bool,
}

/// The device, and whether its data may be overwritten. `has_data_disks`: node.yaml has `disks`.
///
/// # Errors
/// The cause and the remedy, unless there is exactly one internal disk.
pub fn choose(disks: &[Candidate], permission: Permission, has_data_disks: bool) -> Result<(&str, bool), String> {
    let internal = Vec::from_iter(disks.iter().filter(|disk| disk.attachment == Attachment::Internal));
    let remedy = "choose one with 'node-agent install', or remove install from node.yaml";

    match internal.as_slice() {
        // The disk may be one of `disks` whose mount has failed.
        [disk] => Ok((&disk.path, permission == Permission::Erase && disk.has_other_system && !has_data_disks)),
        [] => Err(format!("this machine has no internal disk; {remedy}")),
        _ => Err(format!("this machine has {} internal disks; {remedy}", internal.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::{Attachment, Candidate, Permission, choose};

    #[test]
    fn only_a_built_in_disk_is_internal() {
        for (path, is_removable, kind, expected) in [
            (
                "pci0000:00/0000:00:17.0/ata1/host0/target0:0:0/0:0:0:0/block/sda",
                false,
                Some("0"),
                Attachment::Internal,
            ),
            ("pci0000:00/0000:00:1d.0/0000:3d:00.0/nvme/nvme0/nvme0n1", false, None, Attachment::Internal),
            ("pci0000:00/0000:00:1a.0/mmc_host/mmc0/mmc0:0001/block/mmcblk0", false, Some("MMC"), Attachment::Internal),
            ("pci0000:00/0000:00:14.5/mmc_host/mmc1/mmc1:aaaa/block/mmcblk1", false, Some("SD"), Attachment::Other),
            (
                "pci0000:00/0000:00:14.0/usb2/2-1/2-1:1.0/host4/target4:0:0/4:0:0:0/block/sdb",
                false,
                None,
                Attachment::Usb,
            ),
            ("platform/host2/session1/target2:0:0/2:0:0:1/block/sdc", false, Some("0"), Attachment::Other),
        ] {
            assert_eq!(Attachment::of(&format!("../devices/{path}"), is_removable, kind), expected, "{path}");
        }
    }

    #[test]
    fn no_node_no_data_disk_and_none_of_two_is_erased() {
        let disk =
            |attachment, has_other_system| Candidate { path: format!("{attachment:?}"), attachment, has_other_system };
        let (internal, usb) = (disk(Attachment::Internal, true), disk(Attachment::Usb, true));
        let usual = [usb.clone(), internal.clone()];

        assert_eq!(choose(&usual, Permission::Erase, false), Ok(("Internal", true)));
        assert_eq!(choose(&usual, Permission::IfEmpty, false), Ok(("Internal", false)));
        assert_eq!(choose(&usual, Permission::Erase, true), Ok(("Internal", false)));
        assert_eq!(choose(&[disk(Attachment::Internal, false)], Permission::Erase, false), Ok(("Internal", false)));
        assert!(choose(&[usb], Permission::Erase, false).is_err());
        assert!(choose(&[internal.clone(), internal], Permission::Erase, false).is_err());
    }
}
