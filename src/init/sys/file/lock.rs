//! POSIX record locks (`F_SETLK`), whose holder can be queried. A lock is released when its holder exits. It is kept
//! over an exec as long as the file stays open.
//!
//! The process loses the lock when it closes any descriptor of the file, so it must open the file only once.

use std::fs::File;
use std::os::fd::AsFd;

use nix::fcntl::{FcntlArg, fcntl};

use crate::Errno;
use crate::errno::retry;

/// The process that holds a lock, as seen from the pid namespace of the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// No process holds the lock.
    Free,
    /// The process with this pid.
    Process(i32),
    /// A process in another pid namespace, which has no pid here.
    Elsewhere,
}

/// Takes the lock on `file`, which must be open for writing, without waiting. Returns false if another process has it.
///
/// # Errors
/// The file system has no locks, or there is no memory for one.
pub fn take(file: &File) -> Result<bool, Errno> {
    match retry(|| fcntl(file.as_fd(), FcntlArg::F_SETLK(&whole_file_lock()))) {
        Ok(_) => Ok(true),
        Err(Errno::EAGAIN | Errno::EACCES) => Ok(false),
        Err(errno) => Err(errno),
    }
}

/// The process that holds the lock on `file`.
///
/// # Errors
/// The file system has no locks.
pub fn holder(file: &File) -> Result<Holder, Errno> {
    let mut found = whole_file_lock();
    retry(|| fcntl(file.as_fd(), FcntlArg::F_GETLK(&mut found)))?;
    Ok(match found.l_pid {
        // A process that may only read the file can hold a read lock, which does not count.
        _ if i32::from(found.l_type) != libc::F_WRLCK => Holder::Free,
        pid if pid > 0 => Holder::Process(pid),
        _ => Holder::Elsewhere,
    })
}

/// Describes a write lock on the whole file.
fn whole_file_lock() -> libc::flock {
    let l_type = libc::F_WRLCK as libc::c_short;
    let l_whence = libc::SEEK_SET as libc::c_short;
    libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_lock_names_its_holder_and_ends_with_it() {
        if Command::new("python3").arg("--version").output().is_err() {
            return crate::skip::skip("a_lock_names_its_holder", "no python3");
        }

        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        let file = File::create(&path).expect("a file");
        assert_eq!(holder(&file), Ok(Holder::Free));

        let script = "import fcntl,sys; f=open(sys.argv[1],'w'); fcntl.lockf(f, fcntl.LOCK_EX); print(flush=True); sys.stdin.read()";
        let mut other = Command::new("python3")
            .args(["-c", script])
            .arg(&path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python3");
        std::io::Read::read_exact(other.stdout.as_mut().expect("its output"), &mut [0]).expect("it holds the lock");
        assert_eq!(holder(&file), Ok(Holder::Process(other.id().cast_signed())));
        assert_eq!(take(&file), Ok(false));

        drop(other.stdin.take());
        other.wait().expect("ended");
        assert_eq!(take(&file), Ok(true));
        assert_eq!(take(&file), Ok(true));
    }
}
