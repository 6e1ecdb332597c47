//! `initctl pidproxy`: stands for Supervisor's script, which runs a wrapper and passes signals to the pid in a file.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::{env, io};

use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::Signal::{SIGCHLD, SIGHUP, SIGINT, SIGPIPE, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use nix::sys::signal::{SigSet, SigmaskHow, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::exit_code::{Error, FAILURE, OK};
use crate::readers::untrusted_files::read_text;
use base::logging::reason;

/// Runs `program` until it exits. As in Supervisor, its exit code is not passed on.
pub(crate) fn run(pid_file: &Path, program: &str, arguments: &[String]) -> Result<u8, Error> {
    let result = relay(pid_file, program, arguments);
    result.map(|()| OK).map_err(|cause| Error::new(FAILURE, format!("unable to run {program}: {}", reason(&cause))))
}

fn relay(pid_file: &Path, program: &str, arguments: &[String]) -> io::Result<()> {
    // The signals are blocked before the child starts. Otherwise a signal could end the proxy, and leave the child
    // behind.
    let signals = SigSet::from_iter([SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2]);
    let inherited = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let child = spawn(program, arguments, &inherited)?;

    while waitpid(child, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive) {
        let signal = signals.wait()?;
        if signal == SIGCHLD {
            continue;
        }

        // A file from an earlier run of the container may name this process.
        let send = |pid: i32| pid > 1 && pid != sys::process::own_pid() && kill(Pid::from_raw(pid), signal).is_ok();
        // The signal goes to the pid in the file, or else to the child: a stop has to work before the daemon has
        // written its file.
        let daemon: Option<i32> = read_text(pid_file, 0).ok().and_then(|text| text.trim().parse().ok());
        let is_sent = daemon.is_some_and(send);
        if !is_sent {
            send(child.as_raw());
        }
    }
    Ok(())
}

/// Starts `program` with the signal `mask`, which `Command` cannot set.
fn spawn(program: &str, arguments: &[String], mask: &SigSet) -> io::Result<Pid> {
    let mut attributes = PosixSpawnAttr::init()?;
    attributes.set_sigmask(mask)?;
    attributes.set_sigdefault(&SIGPIPE.into())?;
    attributes.set_flags(PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF)?;

    let words = [program].into_iter().chain(arguments.iter().map(String::as_str));
    let argv = words.map(CString::new).collect::<Result<Vec<_>, _>>()?;
    let variables =
        env::vars_os().map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()));
    let variables = variables.collect::<Result<Vec<_>, _>>()?;
    Ok(posix_spawnp(&argv[0], &PosixSpawnFileActions::init()?, &attributes, &argv, &variables)?)
}
