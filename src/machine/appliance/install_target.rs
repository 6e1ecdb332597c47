//! Decides whether a boot performs `install:` of node.yaml, and chooses the disk. Unless the file names a serial number,
//! that is the only internal disk, and an ambiguous choice is refused.

use std::fmt::{self, Display, Formatter};

use crate::disk_contents::Contents;
use crate::install::{Refusal, start_over};
use base::text::printable;
use config::disks::WantedDisks;
use config::install::{Install, Permission};

/// The PCI class of mass storage controllers, and its subclasses for floppy disks and for RAID.
const STORAGE_CLASS: &str = "0x01";
const FLOPPY_CLASS: &str = "0x0102";
const RAID_CLASS: &str = "0x0104";
/// Begins the line of a [`refusal_record`] that has the cause.
const CAUSE_PREFIX: &str = "cause: ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attachment {
    Usb,
    /// It is built in.
    Internal,
    /// It is a memory card, has a removable medium, or is a volume of the network.
    Other,
}

impl Attachment {
    /// Decides by the path in sysfs of the disk or of its NVMe controller, and by the disk's attributes `removable` and
    /// `device/type`.
    pub fn of(device_path: &str, is_removable: bool, kind: Option<&str>) -> Attachment {
        let is_below = |start: &str| device_path.split('/').any(|part| part.starts_with(start));
        // An iSCSI disk is below its session.
        let is_remote = is_below("session") || is_below("virtual");

        if is_below("usb") {
            Attachment::Usb
        } else if is_removable || kind == Some("SD") || is_remote {
            Attachment::Other
        } else {
            Attachment::Internal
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
    /// The [`refusal_record`] of an earlier boot.
    pub refused: Option<&'a str>,
    /// What identifies this machine.
    pub machine_ids: &'a [String],
    /// Whether this boot tries a new image.
    pub is_trial: bool,
}

impl Boot<'_> {
    /// Whether this boot installs.
    ///
    /// # Errors
    /// The cause and the remedy, if the owner would expect an install.
    pub fn installs(self, install: &Install) -> Result<bool, String> {
        // Only a machine that runs from a stick installs. The installed machine has the same node.yaml, and must not
        // install onto its second disk.
        if self.own_disk != Some(Attachment::Usb) {
            return Ok(false);
        }

        // The mistake may be in `disks` or in the login, and the owner may have meant to replace the file that is
        // applied.
        if self.has_config_fault {
            return Err("the configuration has a fault; correct it, and reboot".to_owned());
        }
        // A refusal is remembered. Otherwise, a PC that was refused for having two disks would erase the second disk at
        // the first boot after the other has died. A serial number leaves no such doubt.
        if install.serial.is_none() && self.was_refused(install.permission) {
            let cause = self.refused.unwrap_or_default().lines().find_map(|line| line.strip_prefix(CAUSE_PREFIX));
            let cause = cause.map(|cause| format!(", because {cause}")).unwrap_or_default();
            return Err(format!(
                "it was refused at an earlier boot{cause}; name the disk in node.yaml with 'install: {{serial: \
                 SERIAL}}', or choose it with 'node-agent install'"
            ));
        }
        if self.is_trial {
            return Err("this is the trial boot of a new image; reboot when the trial has passed".to_owned());
        }
        Ok(true)
    }

    /// Whether an earlier boot of this machine has refused an install with this permission. A record of 0.3.0 names no
    /// machine, and applies to all machines.
    fn was_refused(self, permission: Permission) -> bool {
        let lines = Vec::from_iter(self.refused.unwrap_or_default().lines().filter(|it| !it.starts_with(CAUSE_PREFIX)));
        let Some((word, ids)) = lines.split_first() else { return false };

        let is_here = self.machine_ids.iter().any(|id| ids.contains(&id.as_str()));
        // If the record or this machine has no ids, the machines cannot be told apart, and the refusal applies.
        let lacks_ids = ids.is_empty() || self.machine_ids.is_empty();
        *word == permission.word() && (is_here || lacks_ids)
    }
}

/// What a stick remembers of a refusal, one on each line: the value of the key, the ids of the machine, and the cause
/// in `message`. The remedy is left out, since it may not work at a later boot.
pub fn refusal_record(permission: Permission, machine_ids: &[String], message: &str) -> String {
    let ids: String = machine_ids.iter().map(|id| format!("\n{id}")).collect();
    let cause = message.split_once("; ").map_or(message, |(cause, _)| cause);
    format!("{}{ids}\n{CAUSE_PREFIX}{}", permission.word(), printable(cause))
}

/// Whether this refusal of the chosen disk must also apply to later boots. The owner replaces a disk that is unfit, and
/// without `erase` no data of the next one is at risk.
pub fn lasts(refusal: &Refusal, permission: Permission) -> bool {
    let is_unfit = matches!(refusal, Refusal::SectorSize(..) | Refusal::TooSmall(..) | Refusal::ReadOnly(_));
    permission == Permission::Erase || !is_unfit
}

/// The record of the last refusal, for which `install` had the value `word`. 0.3.0 stores only the word, and leaves an
/// older `record` in place, so a record that begins with another word is ignored.
pub fn last_refusal(word: String, record: Option<String>) -> String {
    match record {
        Some(record) if record.lines().next() == Some(word.as_str()) => record,
        _ => word,
    }
}

/// A device on the PCI bus.
#[derive(Clone, Debug)]
pub struct PciDevice {
    pub id: String,
    /// Its attribute `class`, such as `0x010400`.
    pub class: String,
    /// Whether a driver is bound to it.
    pub has_driver: bool,
    /// The number of NVMe disks that Intel's RAID mode hides behind this SATA controller.
    pub remapped_nvme: u32,
}

impl PciDevice {
    /// The obstacle, if this is a controller whose disks the kernel may not see.
    pub fn obstacle(&self) -> Option<Obstacle> {
        let is_storage = self.class.starts_with(STORAGE_CLASS) && !self.class.starts_with(FLOPPY_CLASS);
        match (self.remapped_nvme, self.has_driver) {
            (1.., _) => Some(Obstacle::HiddenDisk),
            (0, false) if is_storage => {
                Some(Obstacle::NoDriver { id: self.id.clone(), is_raid: self.class.starts_with(RAID_CLASS) })
            }
            (0, _) => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The kernel's name for it.
    pub name: String,
    /// Its device, model and size.
    pub description: String,
    pub serial: Option<String>,
    pub contents: Contents,
}

/// The disks, with all that the owner needs to choose one.
fn list(disks: &[Candidate]) -> String {
    let entry = |disk: &Candidate| match &disk.serial {
        Some(serial) => format!("{} with the serial {serial}", disk.description),
        None => format!("{} without a serial number", disk.description),
    };
    printable(&Vec::from_iter(disks.iter().map(entry)).join(", and "))
}

/// Why no disk is chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// An internal disk has a node.
    Node {
        /// The name of that disk.
        name: String,
        /// Whether the kernel sees no other internal disk.
        is_only_disk: bool,
    },
    /// The firmware hides an NVMe disk.
    HiddenDisk,
    /// A storage controller has no driver.
    NoDriver {
        /// Its id on the PCI bus.
        id: String,
        /// Whether it is in RAID mode, which the firmware may be able to change.
        is_raid: bool,
    },
    /// The machine has these internal disks, and not one.
    Count(Vec<Candidate>),
    /// Not exactly one of these internal disks has the serial number of node.yaml.
    Serial(String, Vec<Candidate>),
}

impl Obstacle {
    /// Whether the refusal must also apply to later boots. If the other disks fail or are removed, exactly one internal
    /// disk is left, but the owner has not agreed to erase that disk. `has_disk` says whether the kernel sees an
    /// internal disk now.
    pub const fn lasts(&self, has_disk: bool) -> bool {
        match self {
            Obstacle::Node { is_only_disk, .. } => !*is_only_disk,
            Obstacle::HiddenDisk | Obstacle::NoDriver { .. } => has_disk,
            Obstacle::Count(_) => true,
            Obstacle::Serial(..) => false,
        }
    }
}

impl Display for Obstacle {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let setting = "in the firmware's setup, change the SATA mode from RAID or RST to AHCI";
        let by_command = "choose a disk with 'node-agent install'";
        match self {
            Obstacle::Node { name, .. } => write!(
                f,
                "this PC has a node already, on /dev/{name}; take the stick out, and reboot. That node ignores this \
                 stick's node.yaml: to replace its settings, save them as repair-NAME.yaml. {}",
                start_over(format_args!("/dev/{name}"))
            ),
            Obstacle::HiddenDisk => write!(f, "the firmware hides an NVMe disk; {setting}, or {by_command}"),
            Obstacle::NoDriver { id, is_raid } => {
                let other_mode = if *is_raid { format!("{setting}, or ") } else { String::new() };
                write!(
                    f,
                    "the storage controller PCI {id} has no driver, and may have disks; {other_mode}disable the \
                     controller, or {by_command}"
                )
            }
            Obstacle::Count(disks) | Obstacle::Serial(_, disks) if disks.is_empty() => {
                write!(f, "this machine has no internal disk; {by_command}, or remove install from node.yaml")
            }
            Obstacle::Count(disks) => write!(
                f,
                "this machine has {} internal disks: {}; name one in node.yaml with 'install: {{serial: SERIAL}}', or \
                 {by_command}",
                disks.len(),
                list(disks)
            ),
            Obstacle::Serial(serial, disks) => write!(
                f,
                "the serial {serial} does not name exactly one internal disk: this machine has {}; correct install in \
                 node.yaml, or {by_command}",
                list(disks)
            ),
        }
    }
}

/// The only one of the `internal` disks, or the only one with the `serial`.
///
/// # Errors
/// A disk has a node, a controller may hide disks, or there is not exactly one disk.
pub fn choose<'a>(
    internal: &'a [Candidate],
    devices: &[PciDevice],
    serial: Option<&str>,
) -> Result<&'a Candidate, Obstacle> {
    if let Some(disk) = internal.iter().find(|disk| disk.contents == Contents::Node) {
        return Err(Obstacle::Node { name: disk.name.clone(), is_only_disk: internal.len() == 1 });
    }
    let named = Vec::from_iter(internal.iter().filter(|disk| serial.is_some() && disk.serial.as_deref() == serial));
    if let [disk] = named.as_slice() {
        return Ok(disk);
    }
    if let Some(obstacle) = devices.iter().find_map(PciDevice::obstacle) {
        return Err(obstacle);
    }

    match (serial, internal) {
        (Some(serial), _) => Err(Obstacle::Serial(serial.to_owned(), internal.to_vec())),
        (None, [disk]) => Ok(disk),
        (None, _) => Err(Obstacle::Count(internal.to_vec())),
    }
}

/// Whether `erase` may overwrite a disk with these contents. If node.yaml has `data_disks`, it needs a serial number,
/// because the only disk may be one of those, whose mount has failed.
pub fn is_erasable(contents: &Contents, install: &Install, data_disks: &WantedDisks) -> bool {
    contents.is_foreign() && (install.serial.is_some() || data_disks.is_empty())
}

/// The cause and the remedy of a refusal, for an owner who may have no login.
pub fn explain(refusal: &Refusal, install: &Install, data_disks: &WantedDisks) -> String {
    let edit = if install.serial.is_some() { "'erase: true' beside the serial" } else { "'install: erase'" };
    match refusal {
        Refusal::HasData(disk, contents) if is_erasable(contents, install, data_disks) => format!(
            "{} has {contents}, and this stick takes only an empty disk; to lose that data, write {edit} in its \
             node.yaml, and boot it again",
            disk.display()
        ),
        _ => refusal.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Attachment, Boot, Candidate, Contents, Install, Obstacle, PciDevice, Permission, Refusal, WantedDisks, choose,
        explain, is_erasable, last_refusal, lasts, refusal_record,
    };

    const ERASE: Install = Install { permission: Permission::Erase, serial: None };

    fn named(serial: &str) -> Install {
        Install { permission: Permission::Erase, serial: Some(serial.to_owned()) }
    }

    #[test]
    fn only_an_ordinary_boot_from_a_stick_installs() {
        let here = ["a".to_owned(), "b".to_owned()];
        let elsewhere = ["c".to_owned()];
        let own_disk = Some(Attachment::Usb);
        let usual = Boot { own_disk, has_config_fault: false, refused: None, machine_ids: &here, is_trial: false };
        let installs = |boot: Boot| boot.installs(&ERASE);
        let refused = refusal_record(Permission::Erase, &here[1..], "the disk is too small; a remedy");

        assert_eq!(installs(usual), Ok(true));
        assert_eq!(
            installs(Boot { refused: Some(&refusal_record(Permission::IfEmpty, &here, "")), ..usual }),
            Ok(true)
        );
        assert_eq!(installs(Boot { refused: Some(&refused), machine_ids: &elsewhere, ..usual }), Ok(true));
        assert_eq!(Boot { refused: Some(&refused), ..usual }.installs(&named("A")), Ok(true));
        for own_disk in [None, Some(Attachment::Internal), Some(Attachment::Other)] {
            assert_eq!(installs(Boot { own_disk, has_config_fault: true, ..usual }), Ok(false));
        }
        for (boot, cause) in [
            (Boot { has_config_fault: true, ..usual }, "fault"),
            (Boot { refused: Some("erase"), is_trial: true, ..usual }, "refused"),
            (Boot { refused: Some(&refused), ..usual }, "earlier boot, because the disk is too small; name the disk"),
            (Boot { refused: Some(&refusal_record(Permission::Erase, &[], "")), ..usual }, "refused"),
            (Boot { refused: Some(&refused), machine_ids: &[], ..usual }, "refused"),
            (Boot { is_trial: true, ..usual }, "trial"),
        ] {
            assert!(installs(boot).unwrap_err().contains(cause), "{boot:?}");
        }
    }

    #[test]
    fn a_record_counts_only_with_the_word_of_the_last_refusal() {
        let record = refusal_record(Permission::Erase, &["a".to_owned()], "");

        assert_eq!(last_refusal("erase".to_owned(), Some(record.clone())), record);
        assert_eq!(last_refusal("if-empty".to_owned(), Some(record)), "if-empty");
        assert_eq!(last_refusal("erase".to_owned(), None), "erase");
    }

    #[test]
    fn only_a_built_in_disk_is_internal() {
        let cases = [
            (
                "pci0000:00/0000:00:17.0/ata1/host0/target0:0:0/0:0:0:0/block/sda",
                false,
                Some("0"),
                Attachment::Internal,
            ),
            ("pci0000:00/0000:00:1d.0/0000:3d:00.0/nvme/nvme0/nvme0n1", false, None, Attachment::Internal),
            ("virtual/nvme-fabrics/ctl/nvme1", false, None, Attachment::Other),
            ("pci0000:00/0000:00:1a.0/mmc_host/mmc0/mmc0:0001/block/mmcblk0", false, Some("MMC"), Attachment::Internal),
            ("pci0000:00/0000:00:14.5/mmc_host/mmc1/mmc1:aaaa/block/mmcblk1", false, Some("SD"), Attachment::Other),
            (
                "pci0000:00/0000:00:14.0/usb2/2-1/2-1:1.0/host4/target4:0:0/4:0:0:0/block/sdb",
                false,
                None,
                Attachment::Usb,
            ),
            ("platform/host2/session1/target2:0:0/2:0:0:1/block/sdc", false, Some("0"), Attachment::Other),
        ];

        for (path, is_removable, kind, expected) in cases {
            assert_eq!(Attachment::of(&format!("../devices/{path}"), is_removable, kind), expected, "{path}");
        }
    }

    fn disk(contents: Contents) -> Candidate {
        Candidate { name: "sda".to_owned(), description: "/dev/sda".to_owned(), serial: None, contents }
    }

    #[test]
    fn a_serial_number_chooses_one_of_several_disks() {
        let with = |serial: &str, contents| Candidate { serial: Some(serial.to_owned()), ..disk(contents) };
        let disks = [with("A", Contents::OtherSystem), with("B", Contents::Empty)];
        let raid = PciDevice { id: String::new(), class: "0x010400".to_owned(), has_driver: false, remapped_nvme: 0 };
        assert_eq!(choose(&disks, &[raid], Some("B")), Ok(&disks[1]));

        for serial in [None, Some("C")] {
            let advice = choose(&disks, &[], serial).unwrap_err().to_string();
            assert!(advice.contains("/dev/sda with the serial A, and /dev/sda with the serial B"), "{advice}");
        }
        assert!(choose(&disks[..1], &[], Some("B")).is_err());
        assert!(choose(&[disk(Contents::Empty)], &[], Some("B")).is_err());
        assert!(choose(&[with("B", Contents::Empty), with("B", Contents::Empty)], &[], Some("B")).is_err());
        assert!(choose(&[with("A", Contents::Node), with("B", Contents::Empty)], &[], Some("B")).is_err());
    }

    #[test]
    fn the_refusal_of_an_unfit_disk_lasts_only_if_the_next_could_be_erased() {
        let unfit = Refusal::SectorSize("/dev/sda".into(), 4096);

        assert!(!lasts(&unfit, Permission::IfEmpty));
        assert!(lasts(&unfit, Permission::Erase));
        assert!(lasts(&Refusal::HasData("/dev/sda".into(), Contents::OtherSystem), Permission::IfEmpty));
    }

    #[test]
    fn a_disk_is_chosen_only_if_it_is_the_only_one_and_has_no_node() {
        let windows = disk(Contents::OtherSystem);
        let node = disk(Contents::Node);
        let refusal = |disks: &[Candidate]| {
            let obstacle = choose(disks, &[], None).unwrap_err();
            (obstacle.to_string().contains("take the stick out"), obstacle.lasts(true))
        };

        assert_eq!(choose(std::slice::from_ref(&windows), &[], None), Ok(&windows));
        assert_eq!(refusal(&[]), (false, true));
        assert_eq!(refusal(&[windows.clone(), windows.clone()]), (false, true));
        assert_eq!(refusal(std::slice::from_ref(&node)), (true, false));
        assert_eq!(refusal(&[windows, node]), (true, true));
    }

    #[test]
    fn a_controller_that_may_hide_disks_prevents_the_choice() {
        let disks = [disk(Contents::Empty)];
        for (class, has_driver, remapped_nvme, expected) in [
            ("0x010601", true, 0, None),
            ("0x010200", false, 0, None),
            ("0x020000", false, 0, None),
            ("0x010400", true, 1, Some(Obstacle::HiddenDisk)),
            ("0x010400", false, 0, Some(Obstacle::NoDriver { id: "8086:2822".to_owned(), is_raid: true })),
        ] {
            let devices =
                [PciDevice { id: "8086:2822".to_owned(), class: class.to_owned(), has_driver, remapped_nvme }];
            assert_eq!(choose(&disks, &devices, None).err(), expected, "{class}");

            // The owner changes the setting, and boots again.
            if let Some(obstacle) = expected {
                assert!(obstacle.to_string().contains("AHCI"), "{obstacle}");
                assert!(!obstacle.lasts(false), "{obstacle}");
                assert!(obstacle.lasts(true), "{obstacle}");
                assert_eq!(choose(&[], &devices, None), Err(obstacle));
            }
        }
    }

    #[test]
    fn only_a_raid_controller_has_another_sata_mode() {
        let ufs =
            PciDevice { id: "8086:54ff".to_owned(), class: "0x010901".to_owned(), has_driver: false, remapped_nvme: 0 };

        let advice = ufs.obstacle().unwrap().to_string();

        assert!(advice.contains("PCI 8086:54ff has no driver"), "{advice}");
        assert!(!advice.contains("SATA"), "{advice}");
    }

    #[test]
    fn an_owner_who_starts_over_is_told_the_command() {
        let advice = choose(&[disk(Contents::Node)], &[], None).unwrap_err().to_string();
        assert!(advice.ends_with("node-agent install /dev/sda --erase"), "{advice}");
    }

    #[test]
    fn erase_is_advised_only_where_it_would_work() {
        for (contents, has_data_disks, expected) in [
            (Contents::OtherSystem, false, true),
            (Contents::NoSignature, false, true),
            (Contents::OtherSystem, true, false),
            (Contents::Node, false, false),
            (Contents::Image("ClusterOS, used before"), false, false),
            (Contents::Signature("ext4".to_owned()), false, false),
        ] {
            let data_disks = WantedDisks::from_iter(has_data_disks.then(Default::default));
            assert_eq!(is_erasable(&contents, &ERASE, &data_disks), expected, "{contents}");
            assert_eq!(is_erasable(&contents, &named("A"), &data_disks), contents.is_foreign(), "{contents}");

            let advice = explain(&Refusal::HasData("/dev/sda".into(), contents), &ERASE, &data_disks);
            assert_eq!(advice.contains("install: erase"), expected, "{advice}");
        }
    }
}
