//! Finds the network cards for which the image has no driver.

use std::fs;
use std::path::Path;

use crate::drivers::entries;
use crate::pci;

/// The PCI class of Ethernet controllers.
const ETHERNET: &str = "0x0200";
/// The USB classes of network adapters: communications, and the maker's own.
const USB_CLASSES: [&str; 2] = ["02", "ff"];

/// The bus and the id of each card without a driver, such as `PCI 10ec:8125`.
pub(super) fn without_driver() -> Vec<String> {
    let read = |device: &Path, name: &str| fs::read_to_string(device.join(name)).unwrap_or_default().trim().to_owned();

    let pci = pci::devices().into_iter().filter(|device| !device.has_driver && device.class.starts_with(ETHERNET));
    let mut cards = Vec::from_iter(pci.map(|device| format!("PCI {}", device.id)));

    // The vendor-specific USB class also has devices such as fingerprint readers. So USB devices are listed only if the
    // machine has no other card.
    if cards.is_empty() && !entries(Path::new("/sys/class/net")).any(|link| link.join("device").exists()) {
        let unbound = entries(Path::new("/sys/bus/usb/devices")).filter(|it| !it.join("driver").exists());
        let usb = unbound.filter(|it| USB_CLASSES.contains(&read(it, "bInterfaceClass").as_str()));
        cards.extend(usb.map(|it| format!("USB {}:{}", read(&it, "../idVendor"), read(&it, "../idProduct"))));
    }
    cards.sort();
    cards.dedup();
    cards
}
