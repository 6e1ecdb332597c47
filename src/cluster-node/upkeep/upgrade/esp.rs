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
//!
//! A rollback and new kernel arguments put an installed image on trial again. The boot loader would prefer the good
//! entry of the running image, so a *fallback entry* replaces that one, and ranks just below the trial.

use std::collections::BTreeMap;

use crate::upgrade::boot_entry::{BOOT_ATTEMPTS, BootEntry, is_retained};
use crate::upgrade::boot_loader::{BootLoader, Part};
use crate::upgrade::{Version, grub_menu, kernel_arguments};

pub const ENTRY_DIRECTORY: &str = "loader/entries";
pub const IMAGE_DIRECTORY: &str = "EFI/clusteros";

/// The files on the ESP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EspFacts {
    /// The name and the content of each file in [`ENTRY_DIRECTORY`].
    pub entry_files: Vec<(String, Vec<u8>)>,
    /// The name of each file in [`IMAGE_DIRECTORY`].
    pub image_files: Vec<String>,
    /// The command lines of the images for systemd-boot, whose entries can only replace a command line as a whole.
    pub command_lines: BTreeMap<Version, String>,
    /// Whether the disk has the `grub.cfg` of 0.1.0c.
    pub has_old_script: bool,
    /// The arguments that node.yaml has added to the running kernel. New entries get them.
    pub arguments: Vec<String>,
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
    /// Overwrites that file with this text. The text of a boot entry fits into the cluster.
    FillEntry(String, String),
    /// Stores the baseline for the trial boot on the data partition.
    StoreBaseline,
    /// Syncs the file system.
    Sync,
}

/// The new image is not newer than this one, which is on the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotNewer(pub Version);

/// What `node-agent rollback` does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// This previous image gets a trial boot.
    Try(Version),
    /// The previous image runs already, and this newer one, which would boot next, is removed.
    Discard(Version),
    /// The running image is on trial, and rolls back by itself.
    OnTrial,
    /// The disk has no older image.
    NoImage,
}

impl EspFacts {
    pub fn loader(&self) -> BootLoader {
        BootLoader::of(&self.image_files)
    }

    /// The boot entries. A file that does not name its image is skipped, as the boot loader does.
    pub fn entries(&self) -> Vec<BootEntry> {
        self.entry_files.iter().filter_map(|(name, content)| self.loader().parse_entry(name, content)).collect()
    }

    /// Plans the install of the image `new` for a trial boot. Only the running image and the newest good one stay.
    ///
    /// An image that is not newer than all good ones is accepted only to repair the newest one. The running image needs
    /// a repair if its files or its entry are missing. A good image that is newer than the running one needs it, too,
    /// since the boot loader has skipped that image.
    pub fn install(&self, running: &Version, new: &Version) -> Result<Vec<EspAction>, NotNewer> {
        let mut entries = self.entries();
        let good = entries.iter().filter(|entry| entry.tries_left.is_none());
        let newest = good.map(|entry| &entry.version).fold(running, Ord::max);

        // GRUB boots an image without an entry, too.
        let fallback = self.needed_fallback(running);
        let is_listed = self.loader() == BootLoader::Grub
            || fallback.is_some()
            || entries.iter().any(|entry| entry.version == *running);
        let is_whole = is_listed && self.has_files(running);
        if new < newest || (new == running && is_whole) {
            return Err(NotNewer(newest.clone()));
        }

        entries.retain(|entry| entry.version != *new);
        let stays = |version: &Version| is_retained(&entries, running, version) || fallback.as_ref() == Some(version);
        let mut plan = self.clean(running, |version| version != new && stays(version));

        let files = self.loader().image_files(new);
        plan.push(EspAction::StoreBaseline);
        for (name, part) in &files {
            plan.extend([EspAction::WriteImage(format!("{IMAGE_DIRECTORY}/{name}"), *part), EspAction::Sync]);
        }
        for (name, part) in &files {
            plan.push(EspAction::VerifyImage(format!("{IMAGE_DIRECTORY}/{name}"), *part));
        }

        let trial_entry = BootEntry { version: new.clone(), tries_left: Some(BOOT_ATTEMPTS) };
        plan.extend(self.write_entry(&trial_entry, &self.arguments));
        Ok(plan)
    }

    /// Decides on a rollback by command.
    pub fn rollback(&self, running: &Version) -> Rollback {
        if !self.is_good(running) {
            return Rollback::OnTrial;
        }
        if let Some(newer) = self.preferred_to(running) {
            return Rollback::Discard(newer);
        }
        let older =
            self.entries().into_iter().filter(|entry| entry.version < *running && self.has_files(&entry.version));
        let previous = older.max_by_key(|entry| (entry.tries_left.is_none(), entry.version.clone()));
        previous.map_or(Rollback::NoImage, |entry| Rollback::Try(entry.version))
    }

    /// Plans to remove the images that are newer than the running one.
    pub fn discard_newer(&self, running: &Version) -> Vec<EspAction> {
        self.clean(running, |version| version <= running)
    }

    /// Plans a trial boot of the installed image `tried` with these kernel arguments. If the trial fails, the running
    /// image returns with its present arguments. `None` unless the running image is good, and would boot next.
    pub fn try_again(&self, running: &Version, tried: &Version, arguments: &[String]) -> Option<Vec<EspAction>> {
        if !self.is_good(running) || self.preferred_to(running).is_some() {
            return None;
        }

        let loader = self.loader();
        let mut plan = self.clean(running, |version| version <= tried || version == running);
        if !self.is_good(tried) {
            plan.extend(self.remove_entries(|entry| entry.version == *tried));
        }

        let fallback = loader.fallback_text(running, tried, &self.argument_line(running, &self.arguments));
        plan.extend(write(ENTRY_DIRECTORY, loader.fallback_name(), fallback));
        plan.extend(
            self.write_entry(&BootEntry { version: tried.clone(), tries_left: Some(BOOT_ATTEMPTS) }, arguments),
        );

        // The good entry of the running image is removed last. Otherwise a power cut could boot the other image without
        // a trial.
        let versions = if tried == running { vec![running] } else { vec![tried, running] };
        for version in versions {
            plan.extend(self.remove_entries(|entry| entry.version == *version && entry.tries_left.is_none()));
        }
        Some(plan)
    }

    /// Plans the end of a failed [`EspFacts::try_again`], in a boot that is no trial; empty if none has failed.
    pub fn restore_fallback(&self, running: &Version) -> Vec<EspAction> {
        if self.needed_fallback(running).as_ref() == Some(running) { self.mark_good(running) } else { Vec::new() }
    }

    /// Plans to add the files of [`grub_menu`]; empty if the disk does not need them.
    pub fn extend_loader(&self, running: &Version) -> Vec<EspAction> {
        if !self.has_old_script || self.has_loader_entry() {
            return Vec::new();
        }
        let mut plan = self.clean(running, |_| true);
        plan.extend(write(IMAGE_DIRECTORY, grub_menu::SCRIPT_NAME, grub_menu::SCRIPT.to_owned()));
        plan.extend(write(ENTRY_DIRECTORY, grub_menu::ENTRY_NAME, grub_menu::entry_text()));
        plan
    }

    /// Plans to mark the running image good: an entry without a boot counter replaces those with one. The plan also
    /// completes one that a power cut has interrupted.
    pub fn mark_good(&self, running: &Version) -> Vec<EspAction> {
        let mut plan = self.clean(running, |_| true);
        let good = BootEntry { version: running.clone(), tries_left: None };
        if !self.entries().contains(&good) {
            plan.extend(self.write_entry(&good, &self.arguments));
            plan.extend(self.remove_entries(|entry| entry.version == *running));
        }
        plan
    }

    /// Plans to remove what an interrupted plan has left; empty if there is nothing. GRUB boots an image even if its
    /// entry is damaged. If no other good image loads, the running image gets a new good entry, so that the next trial
    /// can roll back to it.
    pub fn remove_leftovers(&self, running: &Version) -> Vec<EspAction> {
        let was_skipped = |entry: &BootEntry| entry.version > *running && self.has_files(running);
        let is_good_and_loads = |entry: &BootEntry| entry.tries_left.is_none() && !was_skipped(entry);
        let has_usable_entry = self.entries().iter().any(|entry| entry.version == *running || is_good_and_loads(entry));
        if !has_usable_entry && self.loader() == BootLoader::Grub {
            return self.mark_good(running);
        }
        self.clean(running, |_| true)
    }

    /// Plans to remove leftovers, and the images that `stays` rejects. Files of other systems stay.
    fn clean(&self, running: &Version, stays: impl Fn(&Version) -> bool) -> Vec<EspAction> {
        let loader = self.loader();
        let entries = self.entries();
        let is_good = |version: &Version| entries.contains(&BootEntry { version: version.clone(), tries_left: None });
        let fallback = self.needed_fallback(running).filter(&stays);

        let is_leftover = |name: &str| self.is_leftover(name, fallback.is_some());

        let mut obsolete_entries = Vec::new();
        for (name, content) in &self.entry_files {
            let is_obsolete = match loader.parse_entry(name, content) {
                Some(entry) => {
                    let is_replaced = entry.tries_left.is_some() && is_good(&entry.version);
                    is_replaced || !stays(&entry.version)
                }
                None => loader.is_entry_name(name) || is_leftover(name),
            };
            if is_obsolete {
                obsolete_entries.push(name);
            }
        }

        let mut obsolete_images = Vec::new();
        for name in &self.image_files {
            let is_obsolete = match loader.version_of_image_file(name) {
                Some(version) => {
                    let is_listed =
                        fallback.as_ref() == Some(&version) || entries.iter().any(|it| it.version == version);
                    let is_used = is_listed || version == *running;
                    !is_used || !stays(&version)
                }
                // Earlier versions write an image under a temporary name.
                None => name.ends_with(".new") || is_leftover(name),
            };
            if is_obsolete {
                obsolete_images.push(name);
            }
        }

        let mut plan = remove(ENTRY_DIRECTORY, obsolete_entries.into_iter());
        plan.extend(remove(IMAGE_DIRECTORY, obsolete_images.into_iter()));
        plan
    }

    /// Whether `name` is a file of the boot loader that is no longer needed.
    fn is_leftover(&self, name: &str, needs_fallback: bool) -> bool {
        match name {
            grub_menu::ENTRY_NAME | grub_menu::SCRIPT_NAME => !self.has_loader_entry(),
            _ => name == self.loader().fallback_name() && !needs_fallback,
        }
    }

    fn has_files(&self, version: &Version) -> bool {
        self.loader().image_files(version).iter().all(|(name, _)| self.image_files.contains(name))
    }

    fn is_good(&self, version: &Version) -> bool {
        self.entries().contains(&BootEntry { version: version.clone(), tries_left: None })
    }

    /// The newer image that the boot loader prefers to the running one.
    fn preferred_to(&self, running: &Version) -> Option<Version> {
        let bootable = self.entries().into_iter().filter(|entry| entry.tries_left != Some(0));
        bootable.map(|entry| entry.version).filter(|version| version > running).max()
    }

    fn entry_content(&self, name: &str) -> Option<&[u8]> {
        self.entry_files.iter().find(|(own, _)| own == name).map(|(_, content)| content.as_slice())
    }

    /// The image that the fallback entry boots; `None` if there is no such entry, or if the running image has a good
    /// entry again.
    fn needed_fallback(&self, running: &Version) -> Option<Version> {
        let content = self.entry_content(self.loader().fallback_name())?;
        let version = self.loader().parse_fallback(content)?;
        if self.is_good(running) { None } else { Some(version) }
    }

    /// Whether the entry of [`grub_menu`] exists, and has exactly the expected text.
    fn has_loader_entry(&self) -> bool {
        self.entry_content(grub_menu::ENTRY_NAME) == Some(grub_menu::entry_text().as_bytes())
    }

    /// The line of an entry that adds these kernel arguments; empty if there are none.
    fn argument_line(&self, version: &Version, arguments: &[String]) -> String {
        match (kernel_arguments::marked(arguments), self.loader(), self.command_lines.get(version)) {
            (Some(added), BootLoader::Grub, _) => format!("arguments={added}\n"),
            (Some(added), BootLoader::SystemdBoot, Some(own)) => format!("options {own} {added}\n"),
            _ => String::new(),
        }
    }

    fn write_entry(&self, entry: &BootEntry, arguments: &[String]) -> [EspAction; 4] {
        let (name, text) = self.loader().entry_file(entry, &self.argument_line(&entry.version, arguments));
        write(ENTRY_DIRECTORY, &name, text)
    }

    fn remove_entries(&self, is_unwanted: impl Fn(BootEntry) -> bool) -> Vec<EspAction> {
        let files = self
            .entry_files
            .iter()
            .filter(|(name, text)| self.loader().parse_entry(name, text).is_some_and(&is_unwanted));
        remove(ENTRY_DIRECTORY, files.map(|(name, _)| name))
    }
}

fn write(directory: &str, name: &str, text: String) -> [EspAction; 4] {
    let path = format!("{directory}/{name}");
    [EspAction::CreateEntry(path.clone()), EspAction::Sync, EspAction::FillEntry(path, text), EspAction::Sync]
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
    use super::{EspAction, EspFacts, NotNewer, Rollback};
    use crate::upgrade::boot_loader::BootLoader::Grub;
    use crate::upgrade::{BootEntry, Version};

    fn facts(entries: &[&str], images: &[&str]) -> EspFacts {
        let file = |name: &&str| {
            ((*name).to_owned(), BootEntry::parse(name).map(|entry| entry.text()).unwrap_or_default().into_bytes())
        };
        EspFacts {
            entry_files: entries.iter().map(file).collect(),
            image_files: images.iter().map(|name| (*name).to_owned()).collect(),
            ..EspFacts::default()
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
        let file = |text: &&str| Grub.entry_file(&BootEntry { version: version(text), tries_left: None }, "");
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
            assert!(
                plan.contains(&EspAction::CreateEntry("loader/entries/clusteros-2+trial.env".to_owned())),
                "{plan:?}"
            );
        }

        // The trial needs an entry to roll back to.
        let restored = EspAction::CreateEntry("loader/entries/clusteros-1.env".to_owned());
        let actions = damaged(&["2"]).remove_leftovers(&version("1"));
        assert!(actions.contains(&restored), "{actions:?}");

        // This image has booted from a stick.
        assert_eq!(damaged(&["1", "2"]).remove_leftovers(&version("0")), []);
    }

    #[test]
    fn a_rollback_leads_to_the_image_before_the_newest() {
        for (other, expected) in [
            ("1", Rollback::Try(version("1"))),
            ("1+0-3", Rollback::Try(version("1"))),
            ("0", Rollback::NoImage),
            ("3+0-3", Rollback::NoImage),
            ("3+3", Rollback::Discard(version("3"))),
            ("3", Rollback::Discard(version("3"))),
        ] {
            let esp = facts(&["clusteros-2.conf", &format!("clusteros-{other}.conf")], &["1.efi", "2.efi", "3.efi"]);
            assert_eq!(esp.rollback(&version("2")), expected);
        }

        let esp = facts(&["clusteros-1.conf", "clusteros-2+2-1.conf"], &["1.efi", "2.efi"]);
        assert_eq!(esp.rollback(&version("2")), Rollback::OnTrial);
        assert_eq!(unlinked(&esp.discard_newer(&version("1"))), ["clusteros-2+2-1.conf", "2.efi"]);
    }

    #[test]
    fn an_upgrade_keeps_the_kernel_arguments() {
        let mut esp = EspFacts { arguments: vec!["a".to_owned()], ..facts(&["clusteros-1.conf"], &["1.efi"]) };
        esp.command_lines.insert(version("2"), "quiet".to_owned());
        let plan = esp.install(&version("1"), &version("2")).unwrap();
        let [.., EspAction::FillEntry(_, text), _] = &plan[..] else { panic!("{plan:?}") };
        assert!(text.ends_with("\noptions quiet clusteros.arguments=1 a\n"), "{text}");
    }

    #[test]
    fn only_a_newer_image_is_installed() {
        let esp = facts(&["clusteros-1.conf", "clusteros-3.conf", "clusteros-5+0-3.conf"], &["3.efi"]);
        for (running, new, newest) in [("3", "3", "3"), ("1", "2", "3"), ("5", "4", "5")] {
            assert_eq!(esp.install(&version(running), &version(new)), Err(NotNewer(version(newest))));
        }
        let result = esp.install(&version("3"), &version("5"));
        assert!(result.is_ok(), "{result:?}");
    }
}
