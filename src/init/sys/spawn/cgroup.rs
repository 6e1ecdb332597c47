//! Puts a new process into its cgroup: the kernel creates the process there, or the process enters before its exec.

use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd};

use super::child_io::write;
use super::failure::Failure;
use crate::Errno;
use crate::errno::{check, owned_fd};
use units::unit::table::attributes::Stage;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    pub directory: CString,
    /// Its `cgroup.procs`.
    pub procs: CString,
    /// Whether `cgroup.kill` may have been written to before. The kernel then also kills a process that is created in
    /// it from another cgroup (seen on Linux 6.18, which compares `kill_seq` of the parent's cgroup). So the new
    /// process enters by itself.
    pub killed: bool,
    /// Files of the cgroup with the values to write. The third value is the `detail` of the reported failure. With
    /// `None` a failure is ignored.
    pub settings: Vec<(CString, CString, Option<u32>)>,
}

impl Membership {
    /// Opens the directory, so that a process can be created in the cgroup. Creates the directory if it is missing.
    /// `None`: the process must enter by itself.
    pub(crate) fn open(&self) -> Option<OwnedFd> {
        if self.killed { None } else { self.open_directory().ok() }
    }

    fn open_directory(&self) -> Result<OwnedFd, Errno> {
        self.create()?;
        let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC;
        // SAFETY: the path is a C string, and nothing else owns the new descriptor.
        unsafe { owned_fd(libc::open(self.directory.as_ptr(), flags).into()) }
    }

    /// Creates the directory of the cgroup if it is missing.
    fn create(&self) -> Result<(), Errno> {
        // SAFETY: the path is a C string.
        let made = unsafe { libc::syscall(libc::SYS_mkdirat, libc::AT_FDCWD, self.directory.as_ptr(), 0o755) };
        match check(made) {
            Ok(_) | Err(Errno::EEXIST) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Moves the calling process, which is the new one, into the cgroup, if the kernel has not created it there.
    pub(crate) fn enter(&self) -> Result<(), Failure> {
        self.create().and_then(|()| write(&self.procs, b"0")).map_err(Failure::at(Stage::Cgroup))
    }

    /// Writes the settings. This runs in the new process, because lowering a memory limit may wait for a disk.
    pub(crate) fn write_settings(&self) -> Result<(), Failure> {
        for (file, text, detail) in &self.settings {
            if let (Err(errno), Some(detail)) = (write(file, text.as_bytes()), detail) {
                return Err(Failure { stage: Stage::CgroupSetting, errno: errno as i32, detail: *detail });
            }
        }
        Ok(())
    }
}

/// Makes clone3 create the new process in the cgroup of `directory`, so that it is a member from its first instruction
/// (since Linux 5.7).
pub(crate) fn clone_into(arguments: &mut libc::clone_args, directory: &OwnedFd) {
    /// `CLONE_INTO_CGROUP` of linux/sched.h. The constant of the libc crate is 32 bits wide, and so 0.
    const INTO_CGROUP: u64 = 1 << 33;
    arguments.flags |= INTO_CGROUP;
    arguments.cgroup = u64::try_from(directory.as_raw_fd()).unwrap_or(u64::MAX);
}
