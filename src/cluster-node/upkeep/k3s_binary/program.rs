//! Recognises a program that this machine cannot execute, by the start of its file.

/// The bytes that [`obstacle`] needs: the ELF header up to `e_machine`.
pub const HEADER_BYTES: usize = 20;

/// Why a machine of `architecture` cannot execute the file that begins with `start`; `None` if it may.
pub fn obstacle(start: &[u8], architecture: &str) -> Option<String> {
    if start.starts_with(b"#!") {
        return None;
    }
    if !start.starts_with(b"\x7fELF") {
        return Some("it is no program, but perhaps an archive or a web page".to_owned());
    }

    // Bytes 18 and 19 are `e_machine`, little-endian: `EM_X86_64` is 62, `EM_AARCH64` 183, and `EM_ARM` 40.
    let found = match start.get(18..HEADER_BYTES) {
        Some([62, 0]) => "amd64",
        Some([183, 0]) => "arm64",
        Some([40, 0]) => "armhf",
        _ => "another architecture",
    };
    (found != architecture).then(|| format!("it is for {found}, and this machine is {architecture}"))
}
