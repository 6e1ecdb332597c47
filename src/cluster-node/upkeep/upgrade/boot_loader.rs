//! What differs between the two boot loaders: the files of an image, and the format of a boot entry.
//!
//! | | systemd-boot, on older disks | GRUB |
//! |---|---|---|
//! | image | `VERSION.efi` | `VERSION.linux`, `VERSION.initrd`, and `VERSION.grub` with the kernel's arguments |
//! | good entry | `clusteros-VERSION.conf` | `clusteros-VERSION.env` |
//! | trial entry | `clusteros-VERSION+LEFT-DONE.conf` | `clusteros-VERSION+trial.env` |
//! | fallback entry | `clusteros-fallback.conf` | `clusteros-fallback.env` |
//!
//! An entry of GRUB is an environment block of one sector, which `images/appliance/disk/grub.cfg` reads. GRUB counts a
//! boot attempt by overwriting that sector in place. It never writes to a good entry, so a torn write costs only the trial.

use crate::upgrade::boot_entry::image_file_name;
use crate::upgrade::{BootEntry, Version};

/// The first line of an environment block.
const BLOCK_SIGNATURE: &str = "# GRUB Environment Block\n";
/// The length of an environment block, which is padded with `#`.
const BLOCK_BYTES: usize = 512;

/// The boot loader of a disk. No upgrade replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootLoader {
    /// It starts the unified kernel image (UKI) of an upgrade file as it is.
    SystemdBoot,
    /// It needs the parts of the UKI as files, because under Secure Boot only the kernel has a signature.
    Grub,
}

/// The content of one file of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The whole UKI.
    Uki,
    /// The kernel.
    Kernel,
    /// The initramfs.
    Initrd,
    /// The result of [`grub_script`].
    Script,
}

impl BootLoader {
    /// The boot loader of an ESP that has these files in the directory of the images.
    pub fn of(image_files: &[String]) -> BootLoader {
        let has_script = image_files.iter().any(|name| name.eq_ignore_ascii_case("grub.cfg"));
        if has_script { BootLoader::Grub } else { BootLoader::SystemdBoot }
    }

    /// The names of the files of an image, in the order in which they are written. GRUB looks for the last one.
    pub fn image_files(self, version: &Version) -> Vec<(String, Part)> {
        match self {
            BootLoader::SystemdBoot => vec![(image_file_name(version), Part::Uki)],
            BootLoader::Grub => [("linux", Part::Kernel), ("initrd", Part::Initrd), ("grub", Part::Script)]
                .map(|(extension, part)| (format!("{version}.{extension}"), part))
                .to_vec(),
        }
    }

    /// The version of the image that a file belongs to; `None` for any other file.
    pub fn version_of_image_file(self, name: &str) -> Option<Version> {
        let version = name.rsplit_once('.')?.0.parse().ok()?;
        self.image_files(&version).iter().any(|(file, _)| file == name).then_some(version)
    }

    /// The name and the content of a new entry. `more` has further lines.
    pub fn entry_file(self, entry: &BootEntry, more: &str) -> (String, String) {
        if self == BootLoader::SystemdBoot {
            return (entry.name(), entry.text() + more);
        }

        let version = &entry.version;
        // `rank` makes GRUB prefer the good entry of an image to its trial entry, which a power cut may have left.
        let (suffix, rank, tries) = match entry.tries_left {
            Some(tries_left) => ("+trial", 0, tries_left.to_string()),
            None => ("", 1, "good".to_owned()),
        };
        let text = block(&format!("version={version}\norder={}-{rank}\ntries={tries}\n{more}", version.sort_key()));
        (format!("clusteros-{version}{suffix}.env"), text)
    }

    /// The name of the fallback entry. It has no version, so the images of 0.1.0 neither read nor remove the entry.
    pub fn fallback_name(self) -> &'static str {
        match self {
            BootLoader::SystemdBoot => "clusteros-fallback.conf",
            BootLoader::Grub => "clusteros-fallback.env",
        }
    }

    /// The content of a fallback entry for `version`, which the boot loader ranks just below the entries of `tried`.
    pub fn fallback_text(self, version: &Version, tried: &Version, more: &str) -> String {
        match self {
            // To systemd-boot, a version with a tilde is older than the same one without.
            BootLoader::SystemdBoot => format!(
                "title ClusterOS {version} as before\nsort-key clusteros\nversion {tried}~\nefi /EFI/clusteros/{}\n{more}",
                image_file_name(version)
            ),
            BootLoader::Grub => block(&format!("version={version}\norder={}-\ntries=good\n{more}", tried.sort_key())),
        }
    }

    /// The image that a fallback entry boots; `None` if the entry is incomplete.
    pub fn parse_fallback(self, content: &[u8]) -> Option<Version> {
        let (prefix, suffix) = match self {
            BootLoader::SystemdBoot => ("efi /EFI/clusteros/", ".efi\n"),
            BootLoader::Grub => ("version=", "\n"),
        };
        let text = String::from_utf8_lossy(content);
        text.split_inclusive('\n').find_map(|line| line.strip_circumfix(prefix, suffix)?.parse().ok())
    }

    /// Whether a file has the name of an entry of ClusterOS.
    pub fn is_entry_name(self, name: &str) -> bool {
        match self {
            BootLoader::SystemdBoot => BootEntry::parse(name).is_some(),
            BootLoader::Grub => version_of_block(name).is_some(),
        }
    }

    /// Parses an entry; `None` if it is none of ClusterOS, or the boot loader would skip it.
    pub fn parse_entry(self, name: &str, content: &[u8]) -> Option<BootEntry> {
        if self == BootLoader::SystemdBoot {
            return BootEntry::parse(name).filter(|entry| entry.is_complete(content));
        }

        let text = String::from_utf8_lossy(content.strip_prefix(BLOCK_SIGNATURE.as_bytes())?);
        let version = version_of_block(name)?;
        if block_value(&text, "version")? != version.to_string() {
            return None;
        }

        // GRUB skips an entry without an order.
        block_value(&text, "order")?;
        let tries_left = match block_value(&text, "tries")? {
            "good" => None,
            count => Some(count.parse().ok()?),
        };
        Some(BootEntry { version, tries_left })
    }
}

/// An environment block with these lines.
pub(crate) fn block(lines: &str) -> String {
    format!("{:#<BLOCK_BYTES$}", format!("{BLOCK_SIGNATURE}{lines}"))
}

/// The value of the line `key=VALUE` in an environment block. A line without its newline does not count.
fn block_value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split_inclusive('\n').find_map(|line| line.strip_prefix(key)?.strip_prefix('=')?.strip_suffix('\n'))
}

fn version_of_block(name: &str) -> Option<Version> {
    let name = name.strip_circumfix("clusteros-", ".env")?;
    name.trim_suffix("+trial").parse().ok()
}

/// The script that makes `grub.cfg` start a kernel with this command line. The line is split as the kernel splits it:
/// at spaces outside of double quotes. The double quotes are dropped, since GRUB itself quotes each argument that has a
/// space.
pub fn grub_script(command_line: &str) -> String {
    let mut is_quoted = false;
    let words = command_line.split(|letter: char| {
        if letter == '"' {
            is_quoted = !is_quoted;
        }
        letter.is_ascii_whitespace() && !is_quoted
    });
    let quote = |word: &str| format!(" '{}'", word.replace('"', "").replace('\'', r"'\''"));
    format!("start{}\n", words.filter(|word| !word.is_empty()).map(quote).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::BootLoader::Grub;
    use super::grub_script;
    use crate::upgrade::BootEntry;
    use crate::upgrade::boot_entry::BOOT_ATTEMPTS;

    #[test]
    fn an_entry_of_grub_is_one_sector_and_a_damaged_one_is_skipped() {
        let entry = |tries_left| BootEntry { version: "0.1.0-20270101.000000".parse().unwrap(), tries_left };
        for entry in [entry(None), entry(Some(BOOT_ATTEMPTS))] {
            let (name, text) = Grub.entry_file(&entry, "");
            assert_eq!(text.len(), 512);
            assert_eq!(Grub.parse_entry(&name, text.as_bytes()), Some(entry));
            let end = text.rfind('\n').unwrap();
            for damaged in [&text[..end], &text[1..], "", &text.replace("version=0", "version=1")] {
                assert_eq!(Grub.parse_entry(&name, damaged.as_bytes()), None, "{damaged}");
            }
        }

        let longest = BootEntry { version: ("1.".repeat(31) + "11").parse().unwrap(), tries_left: Some(3) };
        assert_eq!(Grub.entry_file(&longest, &format!("arguments=clusteros.arguments=110 {:220}\n", "")).1.len(), 512);

        let script = include_str!("../../../../images/appliance/disk/grub.cfg");
        assert!(script.contains(&format!("if [ \"$tries\" = {BOOT_ATTEMPTS} ]")), "{script}");
    }

    #[test]
    fn kernel_arguments_are_quoted_for_grub() {
        assert_eq!(grub_script(" quiet  a=\"b c\"\nd=$e;'f "), "start 'quiet' 'a=b c' 'd=$e;'\\''f'\n");
    }
}
