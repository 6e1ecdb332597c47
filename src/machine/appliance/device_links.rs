//! The names in `/dev/serial/by-id` and `/dev/disk/by-id`. They are those of udev's rules, because the guides of
//! applications print them.

/// The offset of the IDENTIFY DEVICE data in the SCSI page 0x89. The two ranges below are relative to that data.
const IDENTIFY_OFFSET: usize = 60;
const ATA_MODEL: std::ops::Range<usize> = 54..94;
const ATA_SERIAL: std::ops::Range<usize> = 20..40;

/// What a USB device says about itself.
#[derive(Clone, Debug, Default)]
pub struct Usb {
    /// Its maker's name, or else its number.
    pub vendor: String,
    pub model: String,
    /// Its serial number.
    pub serial: Option<String>,
}

impl Usb {
    fn id(&self) -> String {
        let is_valid = |serial: &str| serial.bytes().all(|byte| (0x20..=0x7f).contains(&byte) && byte != b',');
        let product = format!("usb-{}_{}", encode(&self.vendor), encode(&self.model));
        match self.serial.as_deref() {
            Some(serial) if is_valid(serial) && !serial.trim().is_empty() => format!("{product}_{}", encode(serial)),
            _ => product,
        }
    }

    /// The name of a serial port. A modem of the class ACM has no `port`.
    pub fn serial_port(&self, interface: &str, port: Option<&str>) -> String {
        let port = port.map(|port| format!("-port{}", encode(port))).unwrap_or_default();
        format!("{}-if{}{port}", self.id(), encode(interface))
    }
}

/// The attributes of a disk in sysfs.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The kernel's name, such as `sda`.
    pub name: String,
    pub model: Option<String>,
    pub serial: Option<String>,
    /// Its worldwide name, such as `naa.5002538e` or `eui.0025385b`.
    pub wwid: Option<String>,
    /// The SCSI page 0x89 of a SATA disk.
    pub ata_page: Vec<u8>,
    /// Its USB enclosure with the vendor and the model of the SCSI device, and its `TARGET:LUN` there.
    pub usb: Option<(Usb, String)>,
}

impl Disk {
    /// The names of the disk's links. A partition's link adds `-partN`.
    pub fn names(&self) -> Vec<String> {
        let model = self.model.as_deref().map(encode);
        let serial = self.serial.as_deref().map(encode);
        let model_and_serial = model.zip(serial.as_ref()).map(|(model, serial)| format!("{model}_{serial}"));
        let wwid = self.wwid.as_deref().map(encode);

        let names = if self.name.starts_with("vd") {
            vec![serial.map(|serial| format!("virtio-{serial}"))]
        } else if self.name.starts_with("nvme") {
            vec![model_and_serial.map(|id| format!("nvme-{id}")), wwid.map(|id| format!("nvme-{id}"))]
        } else if self.name.starts_with("mmc") {
            vec![model_and_serial.map(|id| format!("mmc-{id}"))]
        } else {
            let naa = wwid.as_deref().and_then(|wwid| wwid.strip_prefix("naa."));
            let usb = self.usb.as_ref().map(|(usb, instance)| format!("{}-{instance}", usb.id()));
            let ata_or_scsi = match (self.ata_name(), naa) {
                (Some(ata), _) => Some(ata),
                (None, Some(naa)) if usb.is_none() => Some(format!("scsi-3{naa}")),
                (None, _) => None,
            };
            vec![ata_or_scsi, usb, naa.map(|naa| format!("wwn-0x{naa}"))]
        };
        names.into_iter().flatten().collect()
    }

    fn ata_name(&self) -> Option<String> {
        Some(format!("ata-{}_{}", self.ata_text(ATA_MODEL)?, self.ata_text(ATA_SERIAL)?))
    }

    /// A text field of IDENTIFY DEVICE. ATA has two characters in each word, with the first one in the high byte.
    fn ata_text(&self, range: std::ops::Range<usize>) -> Option<String> {
        let words = self.ata_page.get(IDENTIFY_OFFSET..)?.get(range)?;
        let bytes = Vec::from_iter(<[u8]>::chunks(words, 2).flat_map(|word| word.iter().rev().copied()));
        let text = encode(&String::from_utf8_lossy(&bytes));
        if text.is_empty() { None } else { Some(text) }
    }
}

/// Makes a text safe as a part of a file name. The device supplies the text, which must not become a path.
fn encode(text: &str) -> String {
    let joined = Vec::from_iter(text.trim_matches('\0').split_ascii_whitespace()).join("_");
    let is_kept = |it: char| !it.is_ascii() || it.is_ascii_alphanumeric() || "#+-.:=@_".contains(it);
    joined.chars().map(|it| if is_kept(it) { it } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::{Disk, Usb};

    fn usb(vendor: &str, model: &str, serial: Option<&str>) -> Usb {
        Usb { vendor: vendor.to_owned(), model: model.to_owned(), serial: serial.map(str::to_owned) }
    }

    #[test]
    fn serial_ports_have_the_names_that_zigbee_guides_print() {
        let sonoff = usb("ITead", "Sonoff Zigbee 3.0 USB Dongle Plus", Some("9a3c"));
        assert_eq!(sonoff.serial_port("00", Some("0")), "usb-ITead_Sonoff_Zigbee_3.0_USB_Dongle_Plus_9a3c-if00-port0");
        assert_eq!(usb("1a86", "USB Serial", None).serial_port("00", Some("0")), "usb-1a86_USB_Serial-if00-port0");
        assert_eq!(usb("a/../b", " c  (d) ", Some("e,f")).serial_port("02", None), "usb-a_.._b_c__d_-if02");
    }

    #[test]
    fn each_kind_of_disk_has_its_names() {
        let disk = |name: &str, wwid: Option<&str>| Disk {
            name: name.to_owned(),
            model: Some("Some SSD  ".to_owned()),
            serial: Some("S1".to_owned()),
            wwid: wwid.map(str::to_owned),
            ..Disk::default()
        };
        let mut ata_page = vec![b' '; 572];
        ata_page[80..84].copy_from_slice(b"2S 3");
        ata_page[114..118].copy_from_slice(b"DW1 ");
        let stick = Some((usb("SanDisk ", "Ultra Fit", Some("4C53")), "0:0".to_owned()));

        for (disk, names) in [
            (disk("vdb", None), "virtio-S1"),
            (Disk { serial: None, ..disk("vdb", None) }, ""),
            (disk("nvme0n1", Some("eui.0025")), "nvme-Some_SSD_S1 nvme-eui.0025"),
            (disk("mmcblk0", None), "mmc-Some_SSD_S1"),
            (Disk { ata_page, ..disk("sda", Some("naa.5002")) }, "ata-WD_1_S23 wwn-0x5002"),
            (disk("sda", Some("naa.6002")), "scsi-36002 wwn-0x6002"),
            (Disk { usb: stick, ..disk("sdb", None) }, "usb-SanDisk_Ultra_Fit_4C53-0:0"),
        ] {
            assert_eq!(disk.names().join(" "), names);
        }
    }
}
