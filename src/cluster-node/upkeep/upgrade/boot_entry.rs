//! Boot entries, and their files for systemd-boot: `clusteros-VERSION.conf` for an image that is marked good,
//! `clusteros-VERSION+LEFT-DONE.conf` for one on trial. systemd-boot counts boot attempts in the file name. It boots
//! the newest image that is good or has attempts left. So does GRUB, whose files are in `boot_loader`.

use crate::upgrade::Version;

/// Number of boot attempts of a new image before the boot loader rolls back.
pub const BOOT_ATTEMPTS: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootEntry {
    pub version: Version,
    /// The remaining boot attempts; `None` for an image that is marked good.
    pub tries_left: Option<u32>,
}

impl BootEntry {
    /// Parses a file name; `None` if it is not a boot entry of ClusterOS.
    pub fn parse(name: &str) -> Option<BootEntry> {
        let name = name.strip_circumfix("clusteros-", ".conf")?;
        let Some((version, count)) = name.split_once('+') else {
            return Some(BootEntry { version: name.parse().ok()?, tries_left: None });
        };
        let tries_left = count.split_once('-').map_or(count, |(tries_left, _)| tries_left);
        Some(BootEntry { version: version.parse().ok()?, tries_left: Some(tries_left.parse().ok()?) })
    }

    /// The name of the file before the first boot.
    pub fn name(&self) -> String {
        let tries_left = self.tries_left.map(|tries_left| format!("+{tries_left}")).unwrap_or_default();
        format!("clusteros-{}{tries_left}.conf", self.version)
    }

    /// Whether `content` has the `efi` line for this image, without which systemd-boot cannot boot it. An incomplete
    /// entry is deleted, so this accepts what an editor may have changed: white space, case and separators.
    pub fn is_complete(&self, content: &[u8]) -> bool {
        let path = format!("efi/clusteros/{}", image_file_name(&self.version));
        let text = String::from_utf8_lossy(content).to_ascii_lowercase().replace('\\', "/");
        text.lines().any(|line| {
            let mut words = line.split_whitespace();
            matches!(words.next(), Some("efi" | "linux")) && words.next().is_some_and(|word| word.ends_with(&path))
        })
    }

    /// The content of the file.
    pub fn text(&self) -> String {
        let version = &self.version;
        format!(
            "title ClusterOS {version}\nsort-key clusteros\nversion {version}\nefi /EFI/clusteros/{}\n",
            image_file_name(version)
        )
    }
}

/// The name of the EFI file of an image.
pub fn image_file_name(version: &Version) -> String {
    format!("{version}.efi")
}

/// Whether the running image is on trial: it has boot entries, and none of them is marked good.
pub fn is_on_trial(entries: &[BootEntry], running: &Version) -> bool {
    let mut own = entries.iter().filter(|entry| entry.version == *running).peekable();
    own.peek().is_some() && own.all(|entry| entry.tries_left.is_some())
}

/// The version that was rolled back: the newest image that is newer than the running one, has no boot attempts left,
/// and was never marked good.
pub fn rolled_back_from<'a>(entries: &'a [BootEntry], running: &Version) -> Option<&'a Version> {
    let newer = entries.iter().filter(|entry| entry.version > *running && entry.tries_left == Some(0));
    newer.map(|entry| &entry.version).filter(|version| is_on_trial(entries, version)).max()
}

/// Whether an image is kept when another one is installed. The running image and the newest good one are kept.
pub fn is_retained(entries: &[BootEntry], running: &Version, version: &Version) -> bool {
    let good = entries.iter().filter(|entry| entry.tries_left.is_none()).map(|entry| &entry.version).max();
    version == running || Some(version) == good
}

#[cfg(test)]
mod tests {
    use super::{BOOT_ATTEMPTS, BootEntry, is_on_trial, is_retained, rolled_back_from};
    use crate::upgrade::Version;

    fn of(names: &[&str]) -> Vec<BootEntry> {
        names.iter().filter_map(|name| BootEntry::parse(&format!("clusteros-{name}.conf"))).collect()
    }

    fn version(text: &str) -> Version {
        text.parse().unwrap()
    }

    #[test]
    fn names_are_those_of_the_loader() {
        let [new, good] =
            [Some(BOOT_ATTEMPTS), None].map(|tries_left| BootEntry { version: version("0.1.0-2.3"), tries_left });
        assert_eq!(new.name(), "clusteros-0.1.0-2.3+3.conf");
        assert_eq!([BootEntry::parse(&new.name()), BootEntry::parse(&good.name())], [Some(new), Some(good)]);
        assert_eq!(
            of(&["1+2-1", "1+0-3"]).iter().map(|entry| entry.tries_left).collect::<Vec<_>>(),
            [Some(2), Some(0)]
        );

        for name in ["debian.conf", "clusteros-1.conf.new", "clusteros-1+.conf", "clusteros-+3.conf"] {
            assert_eq!(BootEntry::parse(name), None, "{name}");
        }
    }

    #[test]
    fn an_edited_entry_is_complete_and_a_cut_one_is_not() {
        let entry = BootEntry { version: version("12"), tries_left: None };
        for text in [entry.text(), entry.text().replace('\n', "\r\n"), " efi\t\\efi\\ClusterOS\\12.EFI".to_owned()] {
            assert!(entry.is_complete(text.as_bytes()), "{text}");
        }
        for text in [String::new(), "\0".repeat(90), entry.text().replace("12", "2")] {
            assert!(!entry.is_complete(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn the_running_and_the_newest_good_image_are_retained() {
        let all = of(&["1", "2", "3+1-2", "4+0-3"]);
        let kept = |running: &str| -> Vec<String> {
            let kept = all.iter().filter(|entry| is_retained(&all, &version(running), &entry.version));
            kept.map(|entry| entry.version.to_string()).collect()
        };

        assert_eq!(kept("2"), ["2"]);
        assert_eq!(kept("3"), ["2", "3"]);
        assert_eq!(kept("1"), ["1", "2"]);
    }

    #[test]
    fn an_image_is_on_trial_until_it_has_an_entry_without_a_boot_counter() {
        let all = of(&["1", "2+2-1", "3+0-3", "4+0-3", "4", "5+3"]);
        let on_trial: Vec<bool> = ["1", "2", "4", "9"].map(|one| is_on_trial(&all, &version(one))).to_vec();
        assert_eq!(on_trial, [false, true, false, false]);
        assert_eq!(rolled_back_from(&all, &version("1")), Some(&version("3")));
        assert_eq!(rolled_back_from(&all, &version("3")), None);
    }
}
