//! Reaps children, and reads or changes facts about processes.

use std::ffi::CStr;
use std::path::Path;
use std::sync::OnceLock;
use std::{fs, io};

use crate::Errno;
use crate::errno::check;
use crate::file::kernel_files;
use base::signal::Signal;
use units::boot::proc_stat::ProcStat;
use units::unit::ExitReason;

/// Raises the nice value of the calling thread, and so of the processes that it starts.
pub fn lower_priority(increment: i32) {
    // SAFETY: touches no memory.
    unsafe { libc::nice(increment) };
}

/// Makes the kernel send this process SIGALRM, which terminates it, after `seconds`.
pub fn set_alarm(seconds: u32) {
    // SAFETY: sets a timer.
    unsafe { libc::alarm(seconds) };
}

/// Decodes how a process exited from the status that `wait` returns.
pub fn decode_wait_status(status: i32) -> ExitReason {
    // The low seven bits are the signal that killed the process, or 0. The second byte is the exit code.
    match status & 0x7f {
        0 => ExitReason::Code(u8::try_from(status >> 8 & 0xff).unwrap_or(u8::MAX)),
        signal => ExitReason::Signal { signal: Signal(signal), core: status & CORE_DUMP_BIT != 0 },
    }
}

/// The bit in the status of `wait` that means a core dump.
const CORE_DUMP_BIT: i32 = 0x80;

/// The exit reason of the zombie `pid`, which is not our child. `None` if the process still runs, if it is reaped, or
/// if we lack ptrace access to it.
pub fn zombie_exit_reason(pid: i32) -> Option<ExitReason> {
    let status = ProcStat::parse(&kernel_files::process_stat(pid)).filter(|stat| stat.has_exited)?.wait_status?;
    // The status reads 0 if we lack ptrace access to the process. In that case this link cannot be read either.
    fs::read_link(format!("/proc/{pid}/ns/user")).ok()?;
    Some(decode_wait_status(status))
}

/// A child that has exited, and how. The child is not reaped. `None` if there is none.
pub fn peek_exited() -> Option<(i32, ExitReason)> {
    wait(libc::P_ALL, 0, libc::WNOWAIT)
}

/// Reaps the child `pid`, which has exited. From now on its pid may be reused.
pub fn reap(pid: i32) {
    if let Ok(pid) = libc::id_t::try_from(pid) {
        wait(libc::P_PID, pid, 0);
    }
}

/// Reaps a child that has exited, and returns how it has exited. `None` if there is none.
pub fn reap_any() -> Option<(i32, ExitReason)> {
    wait(libc::P_ALL, 0, 0)
}

/// Whether `pid` is our child and not reaped, whether it runs or is a zombie.
pub fn is_child(pid: i32) -> bool {
    libc::id_t::try_from(pid).is_ok_and(|pid| exists(libc::P_PID, pid))
}

/// Whether we have any child that is not reaped, whether it runs or is a zombie.
pub fn has_children() -> bool {
    exists(libc::P_ALL, 0)
}

/// Whether there is a child that `of` and `id` select.
fn exists(of: libc::idtype_t, id: libc::id_t) -> bool {
    let flags = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WALL;
    // SAFETY: all-zero is a valid siginfo_t for the kernel to write to.
    let result = crate::errno::retry(|| unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        check(libc::waitid(of, id, &raw mut info, flags).into())
    });
    // Only ECHILD means that there is none.
    result != Err(Errno::ECHILD)
}

/// More ancestors than any real process has.
const MAX_ANCESTORS: usize = 1000;
/// The initial pid namespace (`PROC_PID_INIT_INO`, a part of the kernel's interface).
const INITIAL_PID_NAMESPACE: &str = "pid:[4026531836]";

/// Whether `process`, a pid or `self`, is in the initial pid namespace, and so not in a container with its own one. The
/// error tells why `/proc` could not be read.
pub fn is_in_initial_namespace(process: &str) -> io::Result<bool> {
    Ok(fs::read_link(format!("/proc/{process}/ns/pid"))? == Path::new(INITIAL_PID_NAMESPACE))
}

/// Sets the name of this process in process lists. After an exec by descriptor, some kernels show the number of the
/// descriptor there.
pub fn set_name(name: &CStr) {
    // SAFETY: the kernel reads a C string.
    unsafe { libc::prctl(libc::PR_SET_NAME, name.as_ptr(), 0, 0, 0) };
}

/// Returns a child that `of` and `id` select, if it has exited. Reaps it, unless `flags` has `WNOWAIT`.
fn wait(of: libc::idtype_t, id: libc::id_t, flags: libc::c_int) -> Option<(i32, ExitReason)> {
    let flags = flags | libc::WEXITED | libc::WNOHANG | libc::__WALL;
    // SAFETY: all-zero is a valid siginfo_t, and waitid writes a SIGCHLD one, whose pid and status are read.
    let (code, pid, status) = unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        crate::errno::retry(|| check(libc::waitid(of, id, &raw mut info, flags).into())).ok()?;
        (info.si_code, info.si_pid(), info.si_status())
    };
    let reason = match code {
        libc::CLD_EXITED => ExitReason::Code(u8::try_from(status & 0xff).unwrap_or(u8::MAX)),
        _ => ExitReason::Signal { signal: Signal(status), core: code == libc::CLD_DUMPED },
    };
    (pid > 0).then_some((pid, reason))
}

pub fn own_pid() -> i32 {
    // SAFETY: getpid always succeeds.
    unsafe { libc::getpid() }
}

/// The process group of `pid`; none if there is no such process.
pub fn group(pid: i32) -> Option<i32> {
    // SAFETY: no memory is passed.
    let group = unsafe { libc::getpgid(pid) };
    (pid > 0 && group > 0).then_some(group)
}

/// The pid of our parent, which created or adopted us; 0 if it is outside our pid namespace.
pub fn parent() -> i32 {
    // SAFETY: getppid always succeeds.
    unsafe { libc::getppid() }
}

/// Whether `id` names a further thread of a process, and no process. gVisor lists such threads among the children of a
/// process, and names them as the senders of messages.
pub fn is_thread(id: i32) -> bool {
    // SAFETY: no memory is passed, and the signal 0 is not delivered.
    check(unsafe { libc::syscall(libc::SYS_tgkill, id, id, 0) }) == Err(Errno::ESRCH) && group(id).is_some()
}

/// The process to which the thread `id` belongs; `id` itself if that is a process, or has exited.
pub fn of_thread(id: i32) -> i32 {
    if is_thread(id) { pid_in_status(id, "Tgid:").unwrap_or(id) } else { id }
}

/// The pid in the line `key` of `/proc/PID/status`.
fn pid_in_status(pid: i32, key: &str) -> Option<i32> {
    let status = kernel_files::read_text(format!("/proc/{pid}/status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix(key))?;
    value.trim().parse().ok().filter(|pid| *pid > 0)
}

/// Our parent, its parent, and so on, as far as they are visible in this pid namespace.
pub fn ancestors() -> Vec<i32> {
    let own_parent = parent();
    let first = if own_parent > 0 { Some(own_parent) } else { None };
    let parent_of = |pid: &i32| pid_in_status(*pid, "PPid:");
    // The length is limited, because a pid that is reused meanwhile may close a cycle.
    std::iter::successors(first, parent_of).take(MAX_ANCESTORS).collect()
}

/// Identifies the pid namespace of `pid`, or our own. No other namespace on any machine has the same name while this
/// one exists.
///
/// # Errors
/// `/proc` cannot be read.
pub fn namespace(pid: Option<i32>) -> io::Result<String> {
    let (process, root) = match pid {
        Some(pid) => (pid.to_string(), format!("/proc/{pid}/root")),
        None => ("self".to_owned(), String::new()),
    };
    let link = fs::read_link(format!("/proc/{process}/ns/pid"))?;
    let boot = fs::read_to_string(format!("{root}/proc/sys/kernel/random/boot_id")).unwrap_or_default();
    Ok(format!("{} {}", boot.trim(), link.display()))
}

/// Makes the kernel send us `signal` when our parent exits. `parent` is an earlier result of [`parent`]. Returns
/// whether it is still our parent: the kernel does not report a parent that exited before this call.
pub fn set_parent_death_signal(parent: i32, signal: i32) -> Result<bool, Errno> {
    let signal = libc::c_ulong::try_from(signal).map_err(|_| Errno::EINVAL)?;
    // SAFETY: a plain number; no memory is passed.
    check(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, signal, 0, 0, 0) }.into())?;
    Ok(self::parent() == parent)
}

/// Our umask: the permissions that our new files do not get.
pub fn umask() -> u32 {
    static MASK: OnceLock<u32> = OnceLock::new();
    // SAFETY: always succeeds. The mask can only be read by setting it, and no other thread creates a file meanwhile.
    *MASK.get_or_init(|| unsafe {
        let mask = libc::umask(0);
        libc::umask(mask);
        mask
    })
}

/// Our effective user id.
pub fn own_user() -> u32 {
    // SAFETY: geteuid always succeeds.
    unsafe { libc::geteuid() }
}

/// Makes this process adopt orphans among its descendants (subreaper). PID 1 always does.
pub fn become_subreaper() -> Result<(), Errno> {
    // SAFETY: a plain flag; no memory is passed.
    check(unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) }.into())?;
    Ok(())
}

/// Whether this process is a subreaper. The flag is kept over an exec.
pub fn is_subreaper() -> bool {
    let mut adopts: libc::c_int = 0;
    // SAFETY: the kernel writes one number.
    unsafe { libc::prctl(libc::PR_GET_CHILD_SUBREAPER, &raw mut adopts, 0, 0, 0) };
    adopts != 0
}

/// Exits at once, without exit handlers.
pub fn exit(status: u8) -> ! {
    // SAFETY: _exit never returns and touches no memory of ours.
    unsafe { libc::_exit(status.into()) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    use nix::unistd::Pid;

    use super::*;

    #[test]
    fn a_thread_is_told_from_its_process() {
        let check = || {
            let id = nix::unistd::gettid().as_raw();
            assert_eq!((is_thread(id), of_thread(id)), (true, own_pid()));
        };
        std::thread::spawn(check).join().expect("the checks");
        for id in [own_pid(), 0, i32::MAX] {
            assert_eq!((is_thread(id), of_thread(id)), (false, id));
        }
    }

    #[test]
    fn the_exit_status_of_a_zombie_is_read() {
        for (script, reason) in [
            ("exit 0", ExitReason::Code(0)),
            ("exit 3", ExitReason::Code(3)),
            ("kill -9 $$", ExitReason::Signal { signal: Signal(libc::SIGKILL), core: false }),
        ] {
            let mut child = Command::new("sh").args(["-c", script]).spawn().expect("a shell");
            let pid = child.id().cast_signed();
            waitid(Id::Pid(Pid::from_raw(pid)), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).expect("it ends");
            assert_eq!(zombie_exit_reason(pid), Some(reason), "{script}");
            child.wait().expect("it is reaped");
            assert_eq!(zombie_exit_reason(pid), None);
        }

        assert_eq!(zombie_exit_reason(own_pid()), None);
    }
}
