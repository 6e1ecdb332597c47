//! The names of system calls.

use nix::libc;

/// The calls that arm64 lacks.
#[cfg(target_arch = "x86_64")]
const X86_64_ONLY: &[(i64, &str)] = &[
    (libc::SYS_open, "open"),
    (libc::SYS_poll, "poll"),
    (libc::SYS_mkdir, "mkdir"),
    (libc::SYS_rmdir, "rmdir"),
    (libc::SYS_unlink, "unlink"),
    (libc::SYS_rename, "rename"),
    (libc::SYS_readlink, "readlink"),
    (libc::SYS_chmod, "chmod"),
    (libc::SYS_access, "access"),
    (libc::SYS_arch_prctl, "arch_prctl"),
    (libc::SYS_epoll_wait, "epoll_wait"),
];
#[cfg(not(target_arch = "x86_64"))]
const X86_64_ONLY: &[(i64, &str)] = &[];

/// The name of a system call that PID 1 uses, or the number of another one.
pub fn name(call: i64) -> String {
    let known = [
        (libc::SYS_read, "read"),
        (libc::SYS_pwrite64, "pwrite64"),
        (libc::SYS_write, "write"),
        (libc::SYS_close, "close"),
        (libc::SYS_openat, "openat"),
        (libc::SYS_fcntl, "fcntl"),
        (libc::SYS_statx, "statx"),
        (libc::SYS_newfstatat, "newfstatat"),
        (libc::SYS_fstat, "fstat"),
        (libc::SYS_lseek, "lseek"),
        (libc::SYS_mmap, "mmap"),
        (libc::SYS_munmap, "munmap"),
        (libc::SYS_mremap, "mremap"),
        (libc::SYS_brk, "brk"),
        (libc::SYS_rt_sigaction, "rt_sigaction"),
        (libc::SYS_rt_sigprocmask, "rt_sigprocmask"),
        (libc::SYS_sigaltstack, "sigaltstack"),
        (libc::SYS_signalfd4, "signalfd4"),
        (libc::SYS_rt_sigtimedwait, "rt_sigtimedwait"),
        (libc::SYS_waitid, "waitid"),
        (libc::SYS_kill, "kill"),
        (libc::SYS_setpgid, "setpgid"),
        (libc::SYS_clone3, "clone3"),
        (libc::SYS_clone, "clone"),
        (libc::SYS_ppoll, "ppoll"),
        (libc::SYS_pipe2, "pipe2"),
        (libc::SYS_prctl, "prctl"),
        (libc::SYS_chdir, "chdir"),
        (libc::SYS_unlinkat, "unlinkat"),
        (libc::SYS_getdents64, "getdents64"),
        (libc::SYS_memfd_create, "memfd_create"),
        (libc::SYS_uname, "uname"),
        (libc::SYS_getrandom, "getrandom"),
        (libc::SYS_socket, "socket"),
        (libc::SYS_bind, "bind"),
        (libc::SYS_setsockopt, "setsockopt"),
        (libc::SYS_recvmsg, "recvmsg"),
        (libc::SYS_ioctl, "ioctl"),
        (libc::SYS_execveat, "execveat"),
        (libc::SYS_mount, "mount"),
        (libc::SYS_faccessat, "faccessat"),
        (libc::SYS_getpid, "getpid"),
        (libc::SYS_getppid, "getppid"),
        (libc::SYS_geteuid, "geteuid"),
        (libc::SYS_mprotect, "mprotect"),
        (libc::SYS_madvise, "madvise"),
        (libc::SYS_ftruncate, "ftruncate"),
        (libc::SYS_statfs, "statfs"),
        (libc::SYS_prlimit64, "prlimit64"),
        (libc::SYS_set_tid_address, "set_tid_address"),
        (libc::SYS_pidfd_open, "pidfd_open"),
        (libc::SYS_epoll_create1, "epoll_create1"),
        (libc::SYS_epoll_ctl, "epoll_ctl"),
        (libc::SYS_pidfd_send_signal, "pidfd_send_signal"),
    ];
    let found = known.iter().chain(X86_64_ONLY).find(|(number, _)| *number == call);
    found.map_or_else(|| format!("call {call}"), |(_, name)| (*name).to_owned())
}
