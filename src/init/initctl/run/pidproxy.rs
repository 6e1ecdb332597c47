//! `initctl pidproxy`: stands for Supervisor's script, which runs a wrapper and passes signals to the pid in a file.

use std::io;
use std::path::Path;
use std::process::{Child, Command};

use nix::sys::signal::Signal::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use nix::sys::signal::{SigSet, kill};
use nix::unistd::Pid;

use crate::exit_code::{Error, FAILURE, OK};
use crate::readers::untrusted_files::read_text;
use base::logging::reason;

/// Runs `program` until it exits. As in Supervisor, its exit code is not passed on.
pub(crate) fn run(pid_file: &Path, program: &str, arguments: &[String]) -> Result<u8, Error> {
    let result = Command::new(program).args(arguments).spawn().and_then(|child| relay(pid_file, child));
    result.map(|()| OK).map_err(|cause| Error::new(FAILURE, format!("unable to run {program}: {}", reason(&cause))))
}

fn relay(pid_file: &Path, mut child: Child) -> io::Result<()> {
    // The child would have inherited an earlier mask.
    let signals = SigSet::from_iter([SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2]);
    signals.thread_block()?;

    while child.try_wait()?.is_none() {
        let signal = signals.wait()?;
        // A file from an earlier run of the container may name this process.
        let send = |pid: i32| pid > 1 && pid != sys::process::own_pid() && kill(Pid::from_raw(pid), signal).is_ok();
        // A stop has to work before the daemon has written its file.
        if signal != SIGCHLD && !read_text(pid_file, 0).is_ok_and(|text| text.trim().parse().is_ok_and(send)) {
            send(child.id().cast_signed());
        }
    }
    Ok(())
}
