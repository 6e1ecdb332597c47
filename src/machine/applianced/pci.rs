//! Lists the devices on the PCI bus.

use std::fs;
use std::path::{Path, PathBuf};

use crate::drivers::entries;
use appliance::install_target::PciDevice;

pub fn devices() -> Vec<PciDevice> {
    entries(Path::new("/sys/bus/pci/devices")).map(read_device).collect()
}

fn read_device(path: PathBuf) -> PciDevice {
    let read = |name: &str| fs::read_to_string(path.join(name)).unwrap_or_default().trim().to_owned();
    PciDevice {
        id: format!("{}:{}", read("vendor"), read("device")).replace("0x", ""),
        class: read("class"),
        has_driver: path.join("driver").exists(),
        remapped_nvme: read("remapped_nvme").parse().unwrap_or(0),
    }
}
