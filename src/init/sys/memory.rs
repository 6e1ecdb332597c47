//! Creates files in memory, moves data from a pipe into them, and returns unused memory of PID 1 to the kernel.

use std::ffi::CStr;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::errno::{check, owned_fd};
use crate::{Errno, raw_syscall};

/// Creates an empty file in memory, which exists as long as a process has it open. It is close-on-exec. `/proc` shows
/// it as `name`.
pub fn file(name: &CStr) -> Result<OwnedFd, Errno> {
    // SAFETY: `name` is a C string, and nothing else owns the new descriptor.
    unsafe { owned_fd(libc::memfd_create(name.as_ptr(), libc::MFD_CLOEXEC).into()) }
}

/// Moves at most `max_bytes` bytes from `pipe` to the offset `at` of `file`, without blocking. Returns the number of
/// bytes, which is 0 at EOF. If this process is killed at any moment, each byte is in the pipe or in the file.
pub fn splice_to_file(pipe: &impl AsRawFd, file: &impl AsRawFd, at: u64, max_bytes: usize) -> Result<usize, Errno> {
    let mut at = libc::loff_t::try_from(at).map_err(|_| Errno::EFBIG)?;
    // SAFETY: both descriptors are open, and `at` is an offset to write to.
    let moved = check(unsafe {
        libc::splice(
            pipe.as_raw_fd(),
            std::ptr::null_mut(),
            file.as_raw_fd(),
            &raw mut at,
            max_bytes,
            libc::SPLICE_F_NONBLOCK,
        )
    } as libc::c_long)?;
    Ok(usize::try_from(moved).unwrap_or(0))
}

unsafe extern "C" {
    /// The start of our program in memory, as set by the linker.
    static __executable_start: u8;
    /// The end of our program's instructions.
    static etext: u8;
}

const PAGE_BYTES: usize = 4096;

/// The start and the end of the whole pages that have our program's instructions.
fn code_pages() -> (usize, usize) {
    let end = (&raw const etext).addr();
    ((&raw const __executable_start).addr().next_multiple_of(PAGE_BYTES), end - end % PAGE_BYTES)
}

/// Like [`trim`], and then waits for `slots` without a time limit. A page fault maps 16 pages, so the way from `trim` to
/// a wait would map up to 250 KiB again. This function runs only in its own pages, and keeps those.
#[inline(never)]
pub(crate) fn trim_and_poll(slots: &mut [libc::pollfd]) {
    trim();
    let (start, end) = code_pages();
    let own = (trim_and_poll as *const ()).addr() / PAGE_BYTES * PAGE_BYTES;
    let after_own = own + 2 * PAGE_BYTES;
    let advice = libc::MADV_DONTNEED as usize;

    // SAFETY: both ranges are within the pages that `trim` drops. `slots` is a valid array of pollfds, and ppoll gets
    // neither a time limit nor a mask.
    unsafe {
        raw_syscall::call(libc::SYS_madvise, [start, own.saturating_sub(start), advice]);
        raw_syscall::call(libc::SYS_madvise, [after_own, end.saturating_sub(after_own), advice]);
        raw_syscall::call(libc::SYS_ppoll, [slots.as_mut_ptr().expose_provenance(), slots.len()]);
    }
}

/// Returns the memory that was needed only at startup: free heap, the stack used for reading the table, and unused
/// pages of our program. If such a page is needed again, it is mapped from the page cache, which delays the next event
/// by a tenth of a millisecond.
pub fn trim() {
    /// The part of the stack that calls from this function may write to: two pages below its frame.
    const STACK_MARGIN_BYTES: usize = 2 * PAGE_BYTES;
    /// The stack was never deeper than this. Nothing else is mapped for a megabyte below its end.
    const MAX_STACK_BYTES: usize = 256 * 1024;
    let (code_start, code_end) = code_pages();
    // The address of a local variable tells where the stack is now. The result is rounded down to a page.
    let unused_stack_end = ((&raw const code_start).addr() - STACK_MARGIN_BYTES) / PAGE_BYTES * PAGE_BYTES;

    crate::allocator::release();

    // SAFETY: malloc_trim only touches memory that malloc knows to be free. Between the two addresses there are only
    // pages of the program's file that were never written to, so dropping them loses nothing. The stack below the
    // frames of these calls is unused.
    unsafe {
        #[cfg(target_env = "gnu")]
        libc::malloc_trim(0);
        libc::madvise(
            std::ptr::with_exposed_provenance_mut(code_start),
            code_end.saturating_sub(code_start),
            libc::MADV_DONTNEED,
        );
        libc::madvise(
            std::ptr::with_exposed_provenance_mut(unused_stack_end - MAX_STACK_BYTES),
            MAX_STACK_BYTES,
            libc::MADV_DONTNEED,
        );
    }
}
