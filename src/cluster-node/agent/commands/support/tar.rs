//! Writes an archive of regular files in the ustar format (POSIX.1-1988).

const BLOCK_BYTES: usize = 512;
/// The length limit of a path.
pub(super) const MAX_PATH_BYTES: usize = 100;

/// The archive of `files`, as paths and contents. Each has the mode 0600, the owner root, and the time `unix_secs`.
pub(super) fn archive(files: &[(String, String)], unix_secs: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (path, content) in files {
        let mut header = path.as_bytes().to_vec();
        header.resize(MAX_PATH_BYTES, 0);
        header.extend(b"0000600\0"); // mode
        header.extend(b"0000000\0"); // user
        header.extend(b"0000000\0"); // group
        header.extend(format!("{:011o}\0", content.len()).bytes());
        header.extend(format!("{unix_secs:011o}\0").bytes());
        header.extend([b' '; 8]); // blanks in place of the checksum
        header.push(b'0'); // type: regular file

        // The magic string and the version 00 are at offset 257.
        header.resize(257, 0);
        header.extend(b"ustar\x0000");
        header.resize(BLOCK_BYTES, 0);

        let sum: u32 = header.iter().copied().map(u32::from).sum();
        // The checksum is at offset 148. The last of its eight blanks stays.
        header.splice(148..155, format!("{sum:06o}\0").bytes());

        bytes.extend(header);
        bytes.extend(content.bytes());
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    }

    // Two empty blocks end the archive.
    bytes.resize(bytes.len() + 2 * BLOCK_BYTES, 0);
    bytes
}
