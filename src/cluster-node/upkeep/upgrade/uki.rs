//! Finds the parts that GRUB needs in a unified kernel image (UKI), which is a PE file with a section for each.

use std::ops::Range;

use crate::upgrade::boot_loader::grub_script;
use base::bail;

/// The line in the section `.osrel` of an image that finds its disk without the EFI variables of systemd-boot.
const SUPPORTS_GRUB: &str = "CLUSTEROS_GRUB=1";
const SECTION_HEADER_BYTES: usize = 40;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts {
    /// The position of the kernel in the file.
    pub kernel: Range<usize>,
    /// The position of the initramfs in the file.
    pub initrd: Range<usize>,
    /// The command line, as a script for GRUB.
    pub script: String,
}

impl Parts {
    /// Examines a UKI. The error says why GRUB cannot boot it, and what to do.
    pub fn find(uki: &[u8]) -> base::Result<Parts> {
        if !section_text(uki, ".osrel")?.lines().any(|line| line == SUPPORTS_GRUB) {
            bail!("it boots only by systemd-boot, and this disk has GRUB; build it from newer sources");
        }
        Ok(Parts {
            kernel: required_section(uki, ".linux")?,
            initrd: required_section(uki, ".initrd")?,
            script: grub_script(&section_text(uki, ".cmdline")?),
        })
    }
}

fn required_section(uki: &[u8], name: &str) -> Result<Range<usize>, String> {
    section(uki, name).ok_or_else(|| format!("its image has no section {name}; build it with images/appliance/build"))
}

fn section_text(uki: &[u8], name: &str) -> base::Result<String> {
    let bytes = uki.get(required_section(uki, name)?).unwrap_or_default();
    Ok(String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned())
}

/// The section `.osrel`, if it is within the `start` of a UKI. It is the first after those of the stub.
pub fn os_release(start: &[u8]) -> Option<&str> {
    let range = section(start, ".osrel")?;
    std::str::from_utf8(start.get(range)?).ok()
}

/// The kernel's command line, if it is within the `start` of a UKI. It follows `.osrel`.
pub fn command_line(start: &[u8]) -> Option<String> {
    let range = section(start, ".cmdline")?;
    let text = std::str::from_utf8(start.get(range)?).ok()?;
    Some(text.trim_end_matches('\0').replace('\n', " "))
}

/// The initramfs of a UKI.
pub fn initrd(uki: &[u8]) -> Option<&[u8]> {
    uki.get(section(uki, ".initrd")?)
}

/// The position of a section's content in a PE file.
fn section(file: &[u8], name: &str) -> Option<Range<usize>> {
    // The DOS header has the offset of the PE signature at 0x3c. The COFF header after that has 20 bytes, with the
    // number of sections at 2, and the size of the optional header at 16.
    let header = file.get(little_endian(file, 0x3c, 4)?..)?.strip_prefix(b"PE\0\0")?;
    let count = little_endian(header, 2, 2)?;
    let optional_header_bytes = little_endian(header, 16, 2)?;
    let mut sections = header.get(20 + optional_header_bytes..)?.chunks(SECTION_HEADER_BYTES).take(count);
    let found = sections.find(|section| section.starts_with(format!("{name:\0<8}").as_bytes()))?;

    // A section header has the size in memory at 8, the size in the file at 16, and the offset in the file at 20. The
    // smaller size is that of the content. The size in the file includes padding, which would break a signature.
    let start = little_endian(found, 20, 4)?;
    let length = little_endian(found, 8, 4)?.min(little_endian(found, 16, 4)?);
    let end = start.checked_add(length)?;
    (end <= file.len()).then_some(start..end)
}

/// Reads the number of `length` bytes at `offset`.
fn little_endian(bytes: &[u8], offset: usize, length: usize) -> Option<usize> {
    let field = bytes.get(offset..)?.get(..length)?;
    Some(field.iter().rfold(0, |value, byte| value << 8 | usize::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::Parts;
    use crate::sample_upgrade_file::uki;

    #[test]
    fn the_parts_exclude_padding_and_a_truncated_file_is_refused() {
        let file = uki("ID=clusteros\nCLUSTEROS_GRUB=1\n");
        let parts = Parts::find(&file).unwrap();
        assert!((0..parts.initrd.end).all(|end| Parts::find(&file[..end]).is_err()));
        assert_eq!([&file[parts.kernel], &file[parts.initrd]], [&b"kernel"[..], b"initramfs"]);
        assert_eq!(parts.script, "start 'quiet'\n");
    }
}
