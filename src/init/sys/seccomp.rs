//! Makes the kernel refuse system calls of this process itself, by a seccomp filter.

use crate::Errno;
use crate::errno::check;

/// Lets libc create threads and processes where the rules of a container refuse clone3 with `EPERM`, as those of Docker
/// before 20.10.10 do. libc uses the older call only if clone3 fails with `ENOSYS`, so a filter returns that error.
pub fn force_clone_fallback() {
    // SAFETY: the arguments have size 0, so nothing is read. Where the call is allowed, it fails because of that size.
    let probe = check(unsafe { libc::syscall(libc::SYS_clone3, std::ptr::null::<libc::clone_args>(), 0_usize) });
    if matches!(probe, Err(Errno::EPERM | Errno::EACCES)) {
        // If there is no filter, code that needs a thread reports that it cannot create one.
        let _ = refuse(libc::SYS_clone3, Errno::ENOSYS);
    }
}

/// Makes the system call `call` fail with `errno` from now on, in this thread and in all threads and processes that it
/// creates. If several such filters refuse a call, the last one applies.
///
/// # Errors
/// `EINVAL` if the kernel does not support filters.
pub fn refuse(call: libc::c_long, errno: Errno) -> Result<(), Errno> {
    const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const JUMP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

    let instruction = |code, k| libc::sock_filter { code, jt: 0, jf: 0, k };
    let call = u32::try_from(call).map_err(|_| Errno::EINVAL)?;

    // The number of the system call is at offset 0 of the data that the filter reads.
    let mut instructions = [
        instruction(LOAD, 0),
        libc::sock_filter { jf: 1, ..instruction(JUMP_IF_EQUAL, call) },
        instruction(RETURN, libc::SECCOMP_RET_ERRNO | errno as u32),
        instruction(RETURN, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };

    // SAFETY: the kernel copies the program and its steps, which exist for longer than the call.
    let install_filter = || unsafe {
        check(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program, 0, 0).into())
    };

    let installed = match install_filter() {
        // Without CAP_SYS_ADMIN, the kernel requires that no exec grants more rights: a refused call could make a
        // privileged program do harm.
        Err(Errno::EACCES) => {
            // SAFETY: plain numbers.
            check(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }.into())?;
            install_filter()
        }
        other => other,
    };
    installed.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_refusal_counts() {
        let probe = || {
            // SAFETY: the call fails, because the directory does not exist.
            check(unsafe { libc::syscall(libc::SYS_mkdirat, -1, c"/no/such/folder".as_ptr(), 0) })
        };

        let refused = std::thread::spawn(move || {
            assert_eq!(probe(), Err(Errno::ENOENT));
            refuse(libc::SYS_mkdirat, Errno::EPERM).unwrap();
            assert_eq!(probe(), Err(Errno::EPERM));
            refuse(libc::SYS_mkdirat, Errno::ENOSYS).unwrap();
            probe()
        });

        assert_eq!(refused.join().unwrap(), Err(Errno::ENOSYS));
        assert_eq!(probe(), Err(Errno::ENOENT), "of other threads it is not refused");
    }
}
