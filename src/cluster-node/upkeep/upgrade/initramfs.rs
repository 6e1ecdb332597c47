//! The layout of an image's initramfs: an uncompressed archive with the CPU's microcode may precede the compressed one.

/// The magic of cpio's format newc, and the length of its header.
const MAGIC: &[u8] = b"070701";
const HEADER_BYTES: usize = 110;
/// The offsets of two sizes in that header. Each has eight hexadecimal digits.
const FILE_SIZE_OFFSET: usize = 54;
const NAME_SIZE_OFFSET: usize = 94;

/// The compressed archive; `None` if the one before it is damaged.
pub fn compressed_part(mut rest: &[u8]) -> Option<&[u8]> {
    while rest.starts_with(MAGIC) {
        // Skips one entry of the uncompressed archive: its header, name and content. Name and content are padded to
        // four bytes.
        let content_start = (HEADER_BYTES + hex_field(rest, NAME_SIZE_OFFSET)?).next_multiple_of(4);
        let entry_end = (content_start + hex_field(rest, FILE_SIZE_OFFSET)?).next_multiple_of(4);
        rest = rest.get(entry_end..)?;
    }
    // Zeros pad the end of the archive.
    let padding = rest.iter().position(|byte| *byte != 0)?;
    rest.get(padding..)
}

fn hex_field(header: &[u8], offset: usize) -> Option<usize> {
    let digits = std::str::from_utf8(header.get(offset..offset + 8)?).ok()?;
    usize::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::compressed_part;

    const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd the root";

    fn entry(name: &str, content: &[u8]) -> Vec<u8> {
        let header = format!("070701{:048}{:08X}{:032}{:08X}{:08}{name}\0", 0, content.len(), 0, name.len() + 1, 0);
        let padded = |bytes: &[u8]| [bytes, &vec![0; bytes.len().next_multiple_of(4) - bytes.len()]].concat();
        [padded(header.as_bytes()), padded(content)].concat()
    }

    #[test]
    fn the_microcode_is_skipped_whatever_it_contains() {
        let early =
            [entry("kernel/x86/microcode/GenuineIntel.bin", ZSTD), entry("TRAILER!!!", b""), vec![0; 99]].concat();
        assert_eq!(compressed_part(&[&early, ZSTD].concat()), Some(ZSTD));
        assert_eq!(compressed_part(ZSTD), Some(ZSTD));
        assert_eq!(compressed_part(&early[..150]), None);
    }
}
