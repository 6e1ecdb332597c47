//! Plans the writes to the EFI system partition (ESP), so that the machine boots a whole image after a power cut.
//!
//! FAT has no journal, and the appliance has no fsck for it. Of the writes since the last sync, any may be lost. So a
//! directory entry may point to clusters that the FAT calls free, and that the next new file takes. Four rules keep
//! such a file from harming another, and `power_cuts` checks each of them:
//!
//! 1. A boot entry is written after its image is synced, and removed before it.
//! 2. A boot entry gets its text only after its cluster is synced. So a complete entry owns its cluster.
//! 3. Clusters are freed only after the removal of their directory entry is synced.
//! 4. Incomplete entries, and images without an entry, are removed before a cluster is allocated.
//!
//! No file is renamed, because a cut rename leaves two names for the same clusters.

use crate::Version;
use crate::boot_entry::{BOOT_ATTEMPTS, BootEntry, is_retained};
use crate::boot_loader::{BootLoader, Part};

/// The directory of the boot entries.
pub const ENTRY_DIRECTORY: &str = "loader/entries";
/// The directory of the images.
pub const IMAGE_DIRECTORY: &str = "EFI/clusteros";

/// The files on the ESP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EspFacts {
    /// The name and the content of each file in [`ENTRY_DIRECTORY`].
    pub entry_files: Vec<(String, Vec<u8>)>,
    /// The name of each file in [`IMAGE_DIRECTORY`].
    pub image_files: Vec<String>,
}

/// A step of a plan. Paths are relative to the ESP's root. The first step that fails ends the plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EspAction {
    /// Removes the name of a file, and holds the file open, so that its clusters stay allocated.
    Unlink(String),
    /// Closes the unlinked files, which frees their clusters.
    FreeUnlinked,
    /// Creates a file with this part of the new image.
    WriteImage(String, Part),
    /// Reads that file from the disk, and compares it with what was signed.
    VerifyImage(String, Part),
    /// Creates a file of one byte, which allocates its cluster.
    CreateEntry(String),
    /// Overwrites that file with this text, which fits into the cluster.
    FillEntry(String, String),
    /// Stores the baseline for the trial boot on the data partition.
    StoreBaseline,
    /// Syncs the file system.
    Sync,
}

/// The new image is not newer than this one, which is on the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotNewer(pub Version);

impl EspFacts {
    /// The boot loader of the disk.
    pub fn loader(&self) -> BootLoader {
        BootLoader::of(&self.image_files)
    }

    /// The boot entries. A file that does not name its image is skipped, as the boot loader does.
    pub fn entries(&self) -> Vec<BootEntry> {
        self.entry_files.iter().filter_map(|(name, content)| self.loader().parse_entry(name, content)).collect()
    }

    /// Plans the install of the image `new` for a trial boot. Only the running image and the newest good one stay.
    ///
    /// The newest image may be reinstalled only if it is damaged. The running image is damaged if its files or its
    /// entry are missing. A good image that is newer than the running one is damaged: the boot loader has skipped it.
    pub fn install(&self, running: &Version, new: &Version) -> Result<Vec<EspAction>, NotNewer> {
        let mut entries = self.entries();
        let good = entries.iter().filter(|entry| entry.tries_left.is_none());
        let newest = good.map(|entry| &entry.version).fold(running, Ord::max);
        // GRUB boots an image without an entry, too.
        let is_listed = self.loader() == BootLoader::Grub || entries.iter().any(|entry| entry.version == *running);
        let is_whole = is_listed && self.has_files(running);
        if new < newest || new == running && is_whole {
            return Err(NotNewer(newest.clone()));
        }
        entries.retain(|entry| entry.version != *new);
        let mut plan = self.clean(running, |version| version != new && is_retained(&entries, running, version));
        let files = self.loader().image_files(new);
        let files = files.iter().map(|(name, part)| (format!("{IMAGE_DIRECTORY}/{name}"), *part));
        plan.push(EspAction::StoreBaseline);
        plan.extend(files.clone().flat_map(|(path, part)| [EspAction::WriteImage(path, part), EspAction::Sync]));
        plan.extend(files.map(|(path, part)| EspAction::VerifyImage(path, part)));
        plan.extend(self.write_entry(&BootEntry { version: new.clone(), tries_left: Some(BOOT_ATTEMPTS) }));
        Ok(plan)
    }

    /// Plans to mark the running image good: an entry without a boot counter replaces those with one. The plan also
    /// completes one that a power cut has interrupted.
    pub fn mark_good(&self, running: &Version) -> Vec<EspAction> {
        let mut plan = self.clean(running, |_| true);
        let good = BootEntry { version: running.clone(), tries_left: None };
        if !self.entries().contains(&good) {
            plan.extend(self.write_entry(&good));
            let is_counted = |(name, content): &&(String, Vec<u8>)| {
                self.loader().parse_entry(name, content).is_some_and(|entry| entry.version == *running)
            };
            plan.extend(remove(ENTRY_DIRECTORY, self.entry_files.iter().filter(is_counted).map(|(name, _)| name)));
        }
        plan
    }

    /// Plans to remove what an interrupted plan has left; empty if there is nothing. GRUB boots an image even if its
    /// entry is damaged. If no other good image loads, that image gets one, so that the next trial can roll back to it.
    pub fn remove_leftovers(&self, running: &Version) -> Vec<EspAction> {
        let was_skipped = |entry: &BootEntry| entry.version > *running && self.has_files(running);
        let is_useless = |entry: &BootEntry| entry.tries_left.is_some() || was_skipped(entry);
        let is_lost = self.entries().iter().all(|entry| entry.version != *running && is_useless(entry));
        if is_lost && self.loader() == BootLoader::Grub {
            return self.mark_good(running);
        }
        self.clean(running, |_| true)
    }

    /// Plans to remove leftovers, and the images that `stays` rejects. Files of other systems stay.
    fn clean(&self, running: &Version, stays: impl Fn(&Version) -> bool) -> Vec<EspAction> {
        let (loader, entries) = (self.loader(), self.entries());
        let is_good = |version: &Version| entries.contains(&BootEntry { version: version.clone(), tries_left: None });
        let is_obsolete_entry = |(name, content): &&(String, Vec<u8>)| {
            loader.parse_entry(name, content).map_or(loader.is_entry_name(name), |entry| {
                let is_replaced = entry.tries_left.is_some() && is_good(&entry.version);
                is_replaced || !stays(&entry.version)
            })
        };
        let is_needed = |version: Version| {
            stays(&version) && (version == *running || entries.iter().any(|entry| entry.version == version))
        };
        let is_obsolete_image = |name: &&String| {
            let version = loader.version_of_image_file(name);
            // Earlier versions write an image under a temporary name.
            name.ends_with(".new") || version.is_some_and(|version| !is_needed(version))
        };
        let mut plan = remove(ENTRY_DIRECTORY, self.entry_files.iter().filter(is_obsolete_entry).map(|(name, _)| name));
        plan.extend(remove(IMAGE_DIRECTORY, self.image_files.iter().filter(is_obsolete_image)));
        plan
    }

    fn has_files(&self, version: &Version) -> bool {
        self.loader().image_files(version).iter().all(|(name, _)| self.image_files.contains(name))
    }

    fn write_entry(&self, entry: &BootEntry) -> [EspAction; 4] {
        let (name, text) = self.loader().entry_file(entry);
        let path = format!("{ENTRY_DIRECTORY}/{name}");
        [EspAction::CreateEntry(path.clone()), EspAction::Sync, EspAction::FillEntry(path, text), EspAction::Sync]
    }
}

fn remove<'a>(directory: &str, names: impl Iterator<Item = &'a String>) -> Vec<EspAction> {
    let mut plan: Vec<_> = names.map(|name| EspAction::Unlink(format!("{directory}/{name}"))).collect();
    if !plan.is_empty() {
        plan.extend([EspAction::Sync, EspAction::FreeUnlinked, EspAction::Sync]);
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::{EspAction, EspFacts, NotNewer};
    use crate::boot_loader::BootLoader::Grub;
    use crate::{BootEntry, Version};

    fn facts(entries: &[&str], images: &[&str]) -> EspFacts {
        let file = |name: &&str| {
            ((*name).to_owned(), BootEntry::parse(name).map(|entry| entry.text()).unwrap_or_default().into_bytes())
        };
        EspFacts {
            entry_files: entries.iter().map(file).collect(),
            image_files: images.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    fn version(text: &str) -> Version {
        text.parse().unwrap()
    }

    fn unlinked(plan: &[EspAction]) -> Vec<&str> {
        let names = plan.iter().filter_map(|action| match action {
            EspAction::Unlink(path) => path.rsplit('/').next(),
            _ => None,
        });
        names.collect()
    }

    #[test]
    fn an_install_keeps_the_running_image_and_other_systems() {
        let esp = facts(
            &["clusteros-1.conf", "clusteros-2.conf", "clusteros-3+0-3.conf", "debian.conf"],
            &["1.efi", "2.efi", "3.efi", "4.new", "5.efi", "notes.txt"],
        );
        assert_eq!(
            unlinked(&esp.install(&version("2"), &version("4")).unwrap()),
            ["clusteros-1.conf", "clusteros-3+0-3.conf", "1.efi", "3.efi", "4.new", "5.efi"]
        );
        // The entry of a failed image stays until the next install, because the status is derived from it.
        assert_eq!(unlinked(&esp.remove_leftovers(&version("2"))), ["4.new", "5.efi"]);
    }

    /// A disk with GRUB and these good entries, whose image 2 has lost its initramfs.
    fn damaged(good: &[&str]) -> EspFacts {
        let file = |text: &&str| Grub.entry_file(&BootEntry { version: version(text), tries_left: None });
        EspFacts {
            entry_files: good.iter().map(file).map(|(name, text)| (name, text.into_bytes())).collect(),
            ..facts(&[], &["grub.cfg", "1.linux", "1.initrd", "1.grub", "2.linux", "2.grub"])
        }
    }

    #[test]
    fn a_damaged_image_is_installed_again_and_the_one_before_stays() {
        for running in ["1", "2"] {
            let plan = damaged(&["1", "2"]).install(&version(running), &version("2")).unwrap();
            assert_eq!(unlinked(&plan), ["clusteros-2.env", "2.linux", "2.grub"]);
            assert!(plan.contains(&EspAction::CreateEntry("loader/entries/clusteros-2+trial.env".to_owned())));
        }
        // The trial needs an entry to roll back to.
        let restored = EspAction::CreateEntry("loader/entries/clusteros-1.env".to_owned());
        assert!(damaged(&["2"]).remove_leftovers(&version("1")).contains(&restored));
        // This image has booted from a stick.
        assert_eq!(damaged(&["1", "2"]).remove_leftovers(&version("0")), []);
    }

    #[test]
    fn only_a_newer_image_is_installed() {
        let esp = facts(&["clusteros-1.conf", "clusteros-3.conf", "clusteros-5+0-3.conf"], &["3.efi"]);
        for (running, new, newest) in [("3", "3", "3"), ("1", "2", "3"), ("5", "4", "5")] {
            assert_eq!(esp.install(&version(running), &version(new)), Err(NotNewer(version(newest))));
        }
        assert!(esp.install(&version("3"), &version("5")).is_ok());
    }
}
