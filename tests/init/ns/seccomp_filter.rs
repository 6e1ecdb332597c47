//! Starts a node for which a seccomp filter refuses some system calls. This test program installs the filter, and then
//! executes the init. A name selects the calls:
//!
//! - `clone3`: as the seccomp rules of Docker before 20.10.10 do
//! - `clone`: all calls that create a process
//! - `quicker`: faster calls for which a plain equivalent exists
//! - `execveat`: that call alone
//! - `pidfd_send_signal`: as Linux before 6.9 does for a signal to a process group
//! - `chmod`: as a file system such as CIFS does
//! - a version of Linux: all calls that were added after it

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use clusteros_init::sys::{Errno, seccomp};
use nix::libc;

/// The system calls that fail and their error, by the name of their group.
const CALLS: [(&str, Errno, &[libc::c_long]); 6] = [
    ("clone3", Errno::EPERM, &[libc::SYS_clone3]),
    ("clone", Errno::EPERM, &[libc::SYS_clone3, libc::SYS_clone]),
    ("quicker", Errno::EACCES, &[libc::SYS_clone3, libc::SYS_splice, libc::SYS_pwritev2, libc::SYS_close_range]),
    ("execveat", Errno::ENOSYS, &[libc::SYS_execveat]),
    ("pidfd_send_signal", Errno::EINVAL, &[libc::SYS_pidfd_send_signal]),
    (
        "chmod",
        Errno::EPERM,
        &[
            libc::SYS_fchmod,
            libc::SYS_fchmodat,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_chmod,
        ],
    ),
];

/// Versions of Linux, each with the number of the first system call that it lacks. From 424 on, the numbers are the same
/// on all processors.
const KERNELS: [(&str, libc::c_long); 3] = [("4.18", 424), ("5.4", 436), ("5.15", 449)];

/// A wrapper command that runs the init without these system calls. It ends with a literal `{}`, for which the caller
/// fills in the init's command line. `copy` is a copy of this test program.
pub fn refusing(calls: &str, copy: &Path) -> String {
    let install_filter = format!("{} --exact seccomp_filter::refuse --ignored --nocapture", copy.display());
    format!("sh -c 'REFUSED={calls} WRAPPED=\"$*\" exec {install_filter}' sh {{}}")
}

/// Not a test: installs the filter and executes the program in `WRAPPED`. Does nothing without that variable.
#[test]
#[ignore = "not a test: the entry point of a wrapper that installs a seccomp filter"]
fn refuse() {
    let (Ok(argv), Ok(refused)) = (std::env::var("WRAPPED"), std::env::var("REFUSED")) else { return };
    let (errno, calls) = match KERNELS.iter().find(|(version, _)| *version == refused) {
        Some((_, first_missing)) => (Errno::ENOSYS, (*first_missing..512).collect()),
        None => {
            let (_, errno, calls) = CALLS.iter().find(|(name, ..)| *name == refused).expect("a name");
            (*errno, calls.to_vec())
        }
    };

    for call in calls {
        seccomp::refuse(call, errno).expect("the kernel has filters");
    }

    let mut argv = argv.split(' ');
    let error = Command::new(argv.next().expect("a program")).args(argv).env_remove("WRAPPED").exec();
    panic!("{error}");
}
