//! Finds out what is mounted without asking the file system, whose server may not answer.

use std::os::fd::AsRawFd;

/// Whether `file`, which may be open with `O_PATH`, is on a file system in memory. Such a file system always answers.
/// False if the kernel cannot tell (before Linux 6.8), or may not (seccomp).
pub fn is_in_memory(file: &impl AsRawFd) -> bool {
    /// `__NR_statmount`, which is the same on all processors.
    const STATMOUNT: libc::c_long = 457;
    /// `STATMOUNT_SB_BASIC`: asks for the device and the type of the file system.
    const STATMOUNT_SB_BASIC: u64 = 1;
    /// `RAMFS_MAGIC`. The type of tmpfs is in libc.
    const RAMFS_MAGIC: u64 = 0x8584_58f6;
    // SAFETY: all-zero is a valid statx. The kernel writes to it and to `reply`, a `struct statmount` of 512 bytes,
    // whose second word says what was answered, and whose fourth is the type. `request` is a `struct mnt_id_req`.
    unsafe {
        let mut found: libc::statx = std::mem::zeroed();
        let flags = libc::AT_EMPTY_PATH | libc::AT_STATX_DONT_SYNC;
        let known = libc::statx(file.as_raw_fd(), c"".as_ptr(), flags, libc::STATX_MNT_ID_UNIQUE, &raw mut found) == 0;
        let request = [24, found.stx_mnt_id, STATMOUNT_SB_BASIC];
        let mut reply = [0_u64; 64];
        known
            && found.stx_mask & libc::STATX_MNT_ID_UNIQUE != 0
            && libc::syscall(STATMOUNT, request.as_ptr(), reply.as_mut_ptr(), size_of_val(&reply), 0) == 0
            && reply.get(1).is_some_and(|mask| mask & STATMOUNT_SB_BASIC != 0)
            && reply.get(3).is_some_and(|magic| [libc::TMPFS_MAGIC as u64, RAMFS_MAGIC].contains(magic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_no_memory() {
        let open = |path| std::fs::File::open(path).expect("there");
        assert!(!is_in_memory(&open("/proc/self/stat")));
        assert!(!is_in_memory(&open("/sys")));
        let shm = nix::sys::statfs::statfs("/dev/shm").expect("known").filesystem_type();
        let is_new = nix::sys::utsname::uname().expect("known").release().to_string_lossy().into_owned();
        let mut numbers = is_new.split('.').map(|number| number.parse::<u32>().unwrap_or(0));
        let is_new = (numbers.next(), numbers.next()) >= (Some(6), Some(8));
        let is_filtered = !std::fs::read_to_string("/proc/self/status").expect("there").contains("Seccomp:\t0");
        if is_filtered {
            return crate::skip::skip("memory_and_no_memory", "seccomp may refuse statmount");
        }
        assert_eq!(is_in_memory(&open("/dev/shm")), is_new && shm == nix::sys::statfs::TMPFS_MAGIC);
    }
}
