//! Recognises a program that this machine cannot execute, by the start of its file.

/// The bytes that [`obstacle`] needs: the ELF header up to `e_machine`.
pub const HEADER_BYTES: usize = 20;

/// Why a machine of `architecture` cannot execute the file that begins with `start`; `None` if it may.
pub fn obstacle(start: &[u8], architecture: &str) -> Option<String> {
    // Bytes 18 and 19 are `e_machine`, little-endian: `EM_X86_64` is 62, `EM_AARCH64` 183, and `EM_ARM` 40.
    let found = match (start, start.get(18..HEADER_BYTES)) {
        ([b'#', b'!', ..], _) => return None,
        ([0x7f, b'E', b'L', b'F', ..], Some([62, 0])) => "amd64",
        ([0x7f, b'E', b'L', b'F', ..], Some([183, 0])) => "arm64",
        ([0x7f, b'E', b'L', b'F', ..], Some([40, 0])) => "armhf",
        ([0x7f, b'E', b'L', b'F', ..], _) => "another architecture",
        _ => return Some("it is no program, but perhaps an archive or a web page".to_owned()),
    };
    (found != architecture).then(|| format!("it is for {found}, and this machine is {architecture}"))
}
