//! System calls without libc. They change no memory of this process, except where the kernel itself writes.
//!
//! libc stores the last error in thread-local storage. A process that shares our memory must not write there. On
//! processors other than x86-64, libc makes the calls: there no process shares our memory.

use std::ffi::CStr;
use std::sync::atomic::{AtomicU8, Ordering};

/// Whether a new process may share our memory. Before Linux 5.16, a core dump kills every process that shares its
/// memory, and so PID 1 as well (kernel commit 0258b5fd7c71).
pub(super) fn can_share_memory() -> bool {
    const UNKNOWN: u8 = 0;
    const NO: u8 = 1;
    const YES: u8 = 2;
    static CAN_SHARE: AtomicU8 = AtomicU8::new(UNKNOWN);

    if CAN_SHARE.load(Ordering::Relaxed) == UNKNOWN {
        // SAFETY: all-zero is a valid utsname. Its strings end with a NUL, also after the kernel has written to it.
        let spares_sharers = unsafe {
            let mut names: libc::utsname = std::mem::zeroed();
            libc::uname(&raw mut names);
            core_dump_spares_sharers(CStr::from_ptr(names.release.as_ptr()).to_bytes())
        };
        let can_share = cfg!(target_arch = "x86_64") && spares_sharers;
        CAN_SHARE.store(if can_share { YES } else { NO }, Ordering::Relaxed);
    }
    CAN_SHARE.load(Ordering::Relaxed) == YES
}

/// Whether a core dump kills only one process under the kernel `release`.
fn core_dump_spares_sharers(release: &[u8]) -> bool {
    let append_digit = |number: u32, byte: &u8| number.saturating_mul(10).saturating_add(u32::from(byte - b'0'));
    let mut numbers = release.split(|byte| !byte.is_ascii_digit()).map(|digits| digits.iter().fold(0, append_digit));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= (5, 16)
}

/// Adds zeros to the arguments until there are six.
#[inline(always)]
#[cfg_attr(not(test), expect(clippy::disallowed_macros, reason = "the compiler evaluates the assertion"))]
fn pad_arguments<const N: usize>(arguments: [usize; N]) -> [usize; 6] {
    const { assert!(N <= 6) };
    let of = |at: usize| arguments.get(at).copied().unwrap_or(0);
    [of(0), of(1), of(2), of(3), of(4), of(5)]
}

/// Makes a system call. Returns the result of the kernel. An error is a negative number.
///
/// # Safety
/// The caller must meet the requirements of the system call.
#[cfg(target_arch = "x86_64")]
#[inline(always)]
pub(super) unsafe fn call<const N: usize>(number: libc::c_long, arguments: [usize; N]) -> isize {
    let [first, second, third, fourth, fifth, sixth] = pad_arguments(arguments);
    let result: isize;
    // SAFETY: the kernel changes only rax, rcx, r11 and what the caller has allowed.
    unsafe {
        std::arch::asm!(
            "syscall",
            inlateout("rax") number as isize => result,
            in("rdi") first, in("rsi") second, in("rdx") third, in("r10") fourth, in("r8") fifth, in("r9") sixth,
            lateout("rcx") _, lateout("r11") _,
            options(nostack),
        );
    }
    result
}

/// Makes a system call by libc. Returns the result. An error is a negative number.
///
/// # Safety
/// The caller must meet the requirements of the system call.
#[cfg(not(target_arch = "x86_64"))]
pub(super) unsafe fn call<const N: usize>(number: libc::c_long, arguments: [usize; N]) -> isize {
    let [first, second, third, fourth, fifth, sixth] = pad_arguments(arguments);
    // SAFETY: ensured by the caller.
    match unsafe { libc::syscall(number, first, second, third, fourth, fifth, sixth) } {
        -1 => -(crate::Errno::last() as isize),
        result => result as isize,
    }
}

/// Creates a process by the system call `number`, which is clone or clone3. The new process calls `child_main` with
/// `setup`. Returns the new pid. An error is a negative number.
///
/// # Safety
/// The caller must meet the requirements of the system call. A process that shares our memory must have its own stack,
/// and `setup` must exist as long as it uses our memory.
#[cfg(target_arch = "x86_64")]
pub(super) unsafe fn clone<T>(
    number: libc::c_long,
    arguments: [usize; 5],
    child_main: unsafe extern "C" fn(*mut T) -> !,
    setup: *mut T,
) -> isize {
    let [first, second, third, fourth, fifth] = arguments;
    let result: isize;
    // SAFETY: the new process never returns from the call. The stack is aligned: one of its own ends at a multiple of
    // 16, and a copy of ours has the alignment that it has here.
    unsafe {
        std::arch::asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "xor ebp, ebp",
            "mov rdi, r12",
            "call r13",
            "2:",
            inlateout("rax") number as isize => result,
            in("rdi") first, in("rsi") second, in("rdx") third, in("r10") fourth, in("r8") fifth,
            in("r12") setup, in("r13") child_main,
            lateout("rcx") _, lateout("r11") _,
        );
    }
    result
}

/// Creates a process with its own memory. Otherwise the same as the function for x86-64.
///
/// # Safety
/// The caller must meet the requirements of the system call.
#[cfg(not(target_arch = "x86_64"))]
pub(super) unsafe fn clone<T>(
    number: libc::c_long,
    arguments: [usize; 5],
    child_main: unsafe extern "C" fn(*mut T) -> !,
    setup: *mut T,
) -> isize {
    let [first, second, third, fourth, fifth] = arguments;
    // SAFETY: ensured by the caller.
    unsafe {
        match call(number, [first, second, third, fourth, fifth]) {
            0 => child_main(setup),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::core_dump_spares_sharers;

    #[test]
    fn a_core_dump_spares_sharers_since_linux_5_16() {
        for (release, expected) in [
            ("5.15.0-91-generic", false),
            ("5.16.0", true),
            ("6.1.0-28-amd64", true),
            ("4.19", false),
            ("10.0-rc1", true),
            ("", false),
        ] {
            assert_eq!(core_dump_spares_sharers(release.as_bytes()), expected, "{release}");
        }
    }
}
