//! Does what udev would for serial ports, disks and GPUs: makes the [links](appliance::device_links) by their ids, and
//! lets every user open a render node.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::drivers::entries;
use crate::storage::block;
use appliance::device_links::{Disk, Usb};

/// The subsystems whose uevents concern these files.
pub const SUBSYSTEMS: [&str; 3] = ["tty", "block", "drm"];

/// The kernel's names of devices, by the names of their links.
type Links = BTreeMap<String, String>;

/// Makes the files follow the present devices.
pub fn update() {
    converge(Path::new("/dev/serial/by-id"), &serial_ports());
    converge(Path::new("/dev/disk/by-id"), &disks());

    // A render node gives no access to a screen. systemd's default for it is the same.
    for node in entries(Path::new("/dev/dri")).filter(|node| name_of(node).starts_with("renderD")) {
        // The next uevent tries again.
        drop(fs::set_permissions(node, Permissions::from_mode(0o666)));
    }
}

/// Makes `directory` have exactly the `wanted` links. A link that fails is tried again at the next uevent.
fn converge(directory: &Path, wanted: &Links) {
    let target = |device: &String| Path::new("../..").join(device);
    for link in entries(directory) {
        let wanted_target = wanted.get(&name_of(&link)).map(target);
        if fs::read_link(&link).ok() != wanted_target {
            drop(fs::remove_file(link));
        }
    }

    drop(fs::create_dir_all(directory));
    for (name, device) in wanted {
        drop(symlink(target(device), directory.join(name)));
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn attribute(directory: &Path, name: &str) -> Option<String> {
    let bytes = fs::read(directory.join(name)).ok()?;
    let text = String::from_utf8_lossy(&bytes).trim().to_owned();
    if text.is_empty() { None } else { Some(text) }
}

/// The attribute of the device itself, or of its nearest parent that has one.
fn inherited(device: &Path, name: &str) -> Option<String> {
    device.ancestors().find_map(|directory| attribute(directory, name))
}

fn usb_of(device: &Path) -> Option<Usb> {
    let usb = device.ancestors().find(|directory| directory.join("idVendor").exists())?;
    let name_or_id = |name, id| attribute(usb, name).or_else(|| attribute(usb, id));
    Some(Usb {
        vendor: name_or_id("manufacturer", "idVendor")?,
        model: name_or_id("product", "idProduct")?,
        serial: attribute(usb, "serial"),
    })
}

fn serial_ports() -> Links {
    entries(Path::new("/sys/class/tty")).filter_map(serial_link).collect()
}

/// The name of the link for a serial port on USB, and the name of its device.
fn serial_link(port: PathBuf) -> Option<(String, String)> {
    let device = fs::canonicalize(port.join("device")).ok()?;
    let interface = inherited(&device, "bInterfaceNumber")?;
    let number = attribute(&device, "port_number");
    Some((usb_of(&device)?.serial_port(&interface, number.as_deref()), name_of(&port)))
}

fn disks() -> Links {
    let mut links = Links::new();
    for name in block::names() {
        let directory = Path::new("/sys/class/block").join(&name);
        let partitions = entries(&directory).filter_map(|it| Some((attribute(&it, "partition")?, name_of(&it))));
        let partitions = Vec::from_iter(partitions);

        for id in disk(&directory, &name).names() {
            links.extend(partitions.iter().map(|(number, device)| (format!("{id}-part{number}"), device.clone())));
            links.insert(id, name.clone());
        }
    }
    links
}

/// None of these attributes wakes a disk that sleeps.
fn disk(directory: &Path, name: &str) -> Disk {
    let device = fs::canonicalize(directory.join("device")).unwrap_or_default();
    let read = |name| attribute(directory, name).or_else(|| attribute(&device, name));

    Disk {
        name: name.to_owned(),
        model: read("model").or_else(|| read("name")),
        serial: read("serial"),
        wwid: read("wwid"),
        ata_page: fs::read(device.join("vpd_pg89")).unwrap_or_default(),
        usb: enclosure(&device, read("vendor"), read("model")),
    }
}

/// The USB enclosure of a SCSI device, with that device's vendor and model, and the device's `TARGET:LUN`.
fn enclosure(device: &Path, vendor: Option<String>, model: Option<String>) -> Option<(Usb, String)> {
    let usb = Usb { vendor: vendor?, model: model?, ..usb_of(device)? };
    // The name of a SCSI device is HOST:BUS:TARGET:LUN.
    Some((usb, name_of(device).splitn(3, ':').nth(2)?.to_owned()))
}
