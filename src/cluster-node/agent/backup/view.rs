//! A private mount namespace, in which restic finds an earlier state of a source at the source's usual path.

use std::{io, thread};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Runs `work` in a thread whose mounts only that thread and its child processes see. They end with the thread.
pub(super) fn private<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let run = || {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS)
            .and_then(|()| mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none))
            .map_err(|errno| io::Error::other(format!("mounts need CAP_SYS_ADMIN: {}", errno.desc())))?;
        work()
    };
    thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|_| Err(io::Error::other("it has crashed")))
}
