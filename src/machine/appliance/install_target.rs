//! Decides whether a boot performs `install:` of node.yaml, and chooses the disk. One file serves several PCs, so it
//! names no disk, and a doubt ends in a refusal.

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

/// The boot of a machine whose node.yaml has `install`.
#[derive(Clone, Copy, Debug)]
pub struct Boot<'a> {
    /// How the disk of the node is attached; `None` if the node runs from memory.
    pub own_disk: Option<Attachment>,
    /// Whether node.yaml or units.d has a mistake.
    pub has_config_fault: bool,
    /// The value of the key with which an earlier boot has refused the install.
    pub refused: Option<&'a str>,
    /// Whether this boot tries a new image.
    pub is_trial: bool,
}

impl Boot<'_> {
    /// Whether this boot installs.
    ///
    /// # Errors
    /// The cause and the remedy, if the owner would expect an install.
    pub fn installs(self, permission: Permission) -> Result<bool, &'static str> {
        match () {
            // The same file must not make a machine on an internal disk take its second one.
            () if self.own_disk != Some(Attachment::Usb) => Ok(false),
            // The mistake may be in `disks` or in the login, and the owner may have replaced the file in force.
            () if self.has_config_fault => Err("the configuration has a fault; correct it, and reboot"),
            // A PC with two disks would otherwise erase the second one at the boot after the first has died.
            () if self.refused == Some(permission.word()) => {
                Err("it was refused at an earlier boot; use 'node-agent install', or remove the key")
            }
            () if self.is_trial => Err("this is the trial boot of a new image; reboot when the trial has passed"),
            () => Ok(true),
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
    use super::{Attachment, Boot, Candidate, Permission, choose};

    #[test]
    fn only_an_ordinary_boot_from_a_stick_installs() {
        let usual = Boot { own_disk: Some(Attachment::Usb), has_config_fault: false, refused: None, is_trial: false };
        let installs = |boot: Boot| boot.installs(Permission::Erase);

        assert_eq!(installs(usual), Ok(true));
        assert_eq!(installs(Boot { refused: Some("if-empty"), ..usual }), Ok(true));
        for own_disk in [None, Some(Attachment::Internal), Some(Attachment::Other)] {
            assert_eq!(installs(Boot { own_disk, has_config_fault: true, ..usual }), Ok(false));
        }
        for (boot, cause) in [
            (Boot { has_config_fault: true, ..usual }, "fault"),
            (Boot { refused: Some("erase"), is_trial: true, ..usual }, "refused"),
            (Boot { is_trial: true, ..usual }, "trial"),
        ] {
            assert!(installs(boot).unwrap_err().contains(cause), "{boot:?}");
        }
    }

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
