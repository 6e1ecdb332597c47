//! Gives a disk of 0.1.0c the boot menu and the kernel arguments, which its `grub.cfg` lacks.
//!
//! A power cut while that file is replaced would leave a disk that does not boot. So the present script is added as if
//! it were the newest image, and the old script sources it. Without the added entry, the disk boots as before.

use crate::upgrade::boot_loader::block;

/// The present script.
pub(crate) const SCRIPT: &str = include_str!("../../../../images/appliance/disk/grub.cfg");
/// The name of its copy among the images.
pub(crate) const SCRIPT_NAME: &str = "loader.grub";
/// The name of its entry.
pub(crate) const ENTRY_NAME: &str = "clusteros-loader.env";

/// The content of the entry. The old script reads the orders below `z`, and the present script those below `y`. So only
/// the old script sees this entry.
pub(crate) fn entry_text() -> String {
    block("version=loader\norder=y\ntries=good\n")
}

/// Whether the content of a `grub.cfg` is the script of 0.1.0c.
pub fn is_old_script(script: &str) -> bool {
    script.lines().any(|line| line == "set limit=z")
}
