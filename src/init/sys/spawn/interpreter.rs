//! What a new process does if its exec fails: it runs a script by the shell, or finds out which file is missing. It may
//! run in PID 1's memory, so it makes only raw system calls.

use std::ffi::{CStr, c_char};
use std::ops::Range;

use crate::raw_syscall::call;

const ELF_MAGIC: &[u8] = b"\x7fELF";
/// The number of bytes read from a file to find its interpreter or loader. The kernel reads no more of a script either.
const HEADER_BYTES: usize = 256;

/// Reads from the offset `at` of the file `path`. Returns the number of bytes.
fn read_at(path: &CStr, at: usize, into: &mut [u8]) -> Option<usize> {
    let flags = (libc::O_RDONLY | libc::O_CLOEXEC) as usize;
    // SAFETY: `path` is a C string, `into` is writable for its length, and nothing else owns the descriptor.
    unsafe {
        let fd = call(libc::SYS_openat, [libc::AT_FDCWD as usize, path.as_ptr().expose_provenance(), flags, 0]);
        let fd = usize::try_from(fd).ok()?;
        let length = call(libc::SYS_pread64, [fd, into.as_mut_ptr().expose_provenance(), into.len(), at]);
        call(libc::SYS_close, [fd]);
        length.try_into().ok()
    }
}

/// Makes the shell run `file`, a script without an interpreter line, as `execvp` does. Returns if `file` is a program
/// for another processor, or if there is no shell.
///
/// # Safety
/// `arguments` and `environment` are lists for exec. `arguments` has a free entry before it, and no other user.
pub(super) unsafe fn run_by_shell(file: &CStr, arguments: *mut *const c_char, environment: usize) {
    let mut start = [0; ELF_MAGIC.len()];
    if read_at(file, 0, &mut start).is_none() || start == ELF_MAGIC {
        return;
    }

    let shell = c"/bin/sh".as_ptr();
    // SAFETY: the caller guarantees it.
    unsafe {
        arguments.sub(1).cast::<[*const c_char; 2]>().write([shell, file.as_ptr()]);
        call(libc::SYS_execve, [shell.expose_provenance(), arguments.sub(1).expose_provenance(), environment]);
    }
}

/// The file that is missing if exec fails with ENOENT for a program that exists: the interpreter in the first line of a
/// script, or the loader of a binary.
pub(super) struct MissingInterpreter {
    /// Whether a program exists for which exec has returned ENOENT.
    pub program_exists: bool,
    text: [u8; HEADER_BYTES],
    /// Where `text` has the path; empty if that was not found.
    path: Range<usize>,
}

impl MissingInterpreter {
    pub const NONE: MissingInterpreter =
        MissingInterpreter { program_exists: false, text: [0; HEADER_BYTES], path: 0..0 };

    /// Finds the interpreter or loader of `file`, if `file` exists.
    pub fn inspect(&mut self, file: &CStr) {
        let path = file.as_ptr().expose_provenance();
        // SAFETY: the path is a C string.
        if unsafe { call(libc::SYS_faccessat, [libc::AT_FDCWD as usize, path, libc::F_OK as usize]) } == 0 {
            self.program_exists = true;
            self.path = self.read_path(file).unwrap_or_default();
        }
    }

    pub fn path(&self) -> &[u8] {
        self.text.get(self.path.clone()).unwrap_or_default()
    }

    fn read_path(&mut self, file: &CStr) -> Option<Range<usize>> {
        let mut length = read_at(file, 0, &mut self.text)?;
        let header = self.text.get(..length)?;
        let start = match header.strip_prefix(b"#!") {
            Some(line) => 2 + line.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count(),
            None => {
                length = read_at(file, loader_offset(header)?, &mut self.text)?;
                0
            }
        };

        let path = self.text.get(start..length)?.iter().take_while(|byte| !matches!(byte, 0 | b'\n' | b' ' | b'\t'));
        Some(start..start + path.count())
    }
}

/// The path of the interpreter or loader of `file`, whose exec has failed with ENOENT although it exists.
pub fn missing_interpreter(file: &CStr) -> Option<String> {
    let mut missing = MissingInterpreter::NONE;
    missing.inspect(file);
    Some(String::from_utf8_lossy(missing.path()).into_owned()).filter(|path| !path.is_empty())
}

/// Where an ELF file that begins with `header` has the path of its loader.
fn loader_offset(header: &[u8]) -> Option<usize> {
    const ELFCLASS64: u8 = 2;
    const PT_INTERP: u8 = 3;

    // The program headers follow the file header, and `p_offset_at` is the position of `p_offset` in each.
    let is_64_bit = header.strip_prefix(ELF_MAGIC)?.first() == Some(&ELFCLASS64);
    let (file_header_bytes, program_header_bytes, p_offset_at) = if is_64_bit { (64, 56, 8) } else { (52, 32, 4) };

    let mut program_headers = header.get(file_header_bytes..)?.chunks_exact(program_header_bytes);
    let interp = program_headers.find(|entry| entry.first() == Some(&PT_INTERP))?;
    Some(u32::from_le_bytes(*interp.get(p_offset_at..)?.first_chunk()?) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loader_of_a_dynamic_program_is_found() {
        let mut missing = MissingInterpreter::NONE;
        missing.inspect(c"/no/such/program");
        assert!(!missing.program_exists);

        missing.inspect(c"/usr/bin/env");
        let path = String::from_utf8_lossy(missing.path());
        assert!(missing.program_exists, "{path}");
        assert!(path.starts_with("/lib"), "{path}");
        assert!(path.contains("/ld-"), "{path}");
    }
}
