//! Stands in for systemd-boot. The ESP is a directory.

use std::fs;
use std::path::Path;

use clusteros_init::upkeep::upgrade::BootEntry;
use clusteros_init::upkeep::upgrade::boot_entry::BOOT_ATTEMPTS;

use super::write;

/// What the loader boots.
pub struct Choice {
    pub version: String,
    pub image: String,
    pub is_trial: bool,
}

/// Writes an ESP that has `image` as the good version 1.
pub fn install(esp: &Path, image: &str) {
    let good = BootEntry { version: "1".parse().expect("a version"), tries_left: None };
    write(&esp.join("loader/entries").join(good.name()), good.text());
    write(&esp.join("EFI/clusteros/1.efi"), image);
}

/// Chooses the newest image that is good or has attempts left, and counts the attempt.
pub fn choose(esp: &Path) -> Choice {
    let directory = esp.join("loader/entries");
    let names = fs::read_dir(&directory).expect("entries").map(|file| file.expect("an entry").file_name());
    let entries = names.filter_map(|name| Some((BootEntry::parse(name.to_str()?)?, name)));
    let usable = entries.filter(|(entry, _)| entry.tries_left != Some(0));
    let (entry, name) = usable.max_by(|(a, _), (b, _)| a.version.cmp(&b.version)).expect("an image");

    let version = entry.version.to_string();
    if let Some(tries_left) = entry.tries_left {
        // systemd-boot counts in the file name: `+LEFT-DONE`.
        let counted = format!("clusteros-{version}+{}-{}.conf", tries_left - 1, BOOT_ATTEMPTS - tries_left + 1);
        fs::rename(directory.join(name), directory.join(counted)).expect("a count");
    }

    let image = kit::read(esp.join(format!("EFI/clusteros/{version}.efi"))).expect("the image");
    Choice { version, image, is_trial: entry.tries_left.is_some() }
}
