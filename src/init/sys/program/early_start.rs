//! Starts a command without a unit table before libc has started.
//!
//! From exec to `main`, libc takes longer than the kernel needs to start two programs: on a virtual machine, it queries
//! the features of the processor forty times, at 7 us each. So the first instructions of `clusteros-init` start the
//! command if there is nothing to decide. That is the case if we are PID 1 of a container, and have no option, no unit
//! table and no socket passed to us. The node takes over the command later. If in doubt, this code does nothing, and
//! the command is started like every other process.
//!
//! This code runs without libc: there is no thread-local storage, and nothing is relocated yet. So no address may come
//! from a relocated table such as the GOT, and no function from libc. All reads are volatile, because the compiler
//! would otherwise replace them by calls of strlen and memcpy.

use std::ffi::CStr;
use std::mem::MaybeUninit;
use std::os::fd::{FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicI32, Ordering};

use crate::raw_syscall::call;
use crate::spawn::Spawned;
use crate::spawn::child_setup::{InterpreterProbe, run_by_shell};

/// The pid of the command; 0 if it was not started here.
static COMMAND_PID: AtomicI32 = AtomicI32::new(0);
/// The exec pipe of the command.
static EXEC_PIPE: AtomicI32 = AtomicI32::new(-1);

/// Whether the command was started here, and not returned by [`take`] yet. Then there was no unit table.
pub fn has_started() -> bool {
    COMMAND_PID.load(Ordering::Relaxed) > 0
}

/// The command, if it was started here. It is returned only once.
pub fn take() -> Option<Spawned> {
    let pid = Some(COMMAND_PID.swap(0, Ordering::Relaxed)).filter(|pid| *pid > 0)?;
    // SAFETY: `start_command` opened the pipe, close-on-exec. Only the caller that swapped the pid gets here.
    let exec = unsafe { OwnedFd::from_raw_fd(EXEC_PIPE.load(Ordering::Relaxed)) };
    Some(Spawned { pid, exec, pidfd: None, shared_with_child: None })
}

/// A C string from the kernel.
type CText = *const u8;

/// The name of the initial pid namespace (`PROC_PID_INIT_INO`), which is that of a machine. The arguments of the init
/// of a machine are not a command.
const INITIAL_PID_NAMESPACE: &[u8] = b"pid:[4026531836]";
/// The maximum length of a path, with its terminating NUL (`PATH_MAX`).
const MAX_PATH_BYTES: usize = 4096;
/// The time that PID 1 leaves to the command. It covers an exec and the dynamic linking of a small program.
const HEAD_START_NANOS: libc::c_long = 2_000_000;

/// Starts the command if there is nothing to decide. `stack` is where the kernel has put the arguments and the
/// environment, `mask` the signal mask that this process was given.
///
/// # Safety
/// To be called once, by the first instructions, with every signal blocked.
pub(crate) unsafe extern "C" fn start_command(stack: *const usize, mask: *const u64) {
    // Without optimization, every call of the standard library uses a table.
    if cfg!(any(debug_assertions, unoptimised)) {
        return;
    }
    // SAFETY: the kernel ends both lists with a null, and each string with a NUL.
    unsafe {
        let arguments: *const CText = stack.add(1).cast();
        let variables = arguments.add(stack.read_volatile() + 1);
        let Some(command) = command(arguments) else { return };
        let Some(path) = path(variables) else { return };
        if call(libc::SYS_getpid, []) != 1 || !needs_no_setup() {
            return;
        }
        let mut ends = MaybeUninit::<[i32; 2]>::uninit();
        if call(libc::SYS_pipe2, [ends.as_mut_ptr().expose_provenance(), (libc::O_CLOEXEC | libc::O_NONBLOCK) as usize])
            != 0
        {
            return;
        }
        let ends = ends.as_ptr().cast::<i32>();
        let (read, write) = (ends.read_volatile(), ends.add(1).read_volatile());
        let pid = call(libc::SYS_clone, [libc::SIGCHLD as usize, 0, 0, 0, 0]);
        if pid == 0 {
            exec_command(command, variables, path, mask, write as usize);
        }
        call(libc::SYS_close, [write as usize]);
        if pid < 0 {
            call(libc::SYS_close, [read as usize]);
            return;
        }
        EXEC_PIPE.store(read, Ordering::Relaxed);
        COMMAND_PID.store(pid as i32, Ordering::Relaxed);
    }
    let_command_go_first();
}

/// Sleeps for [`HEAD_START_NANOS`], or until a signal is pending, such as SIGCHLD. Without a spare CPU, the command
/// would otherwise wait until PID 1 has initialised itself.
///
/// A wait for the exec pipe is too short: the pipe closes in the middle of exec, and the woken PID 1 preempts the
/// command. On a busy CPU, `sched_yield` may run another process instead of the command.
fn let_command_go_first() {
    let (signals, mut timeout) = (u64::MAX, libc::timespec { tv_sec: 0, tv_nsec: HEAD_START_NANOS });
    // SAFETY: the calls get a signal set, one `pollfd` and a `timespec`. If signalfd fails, ppoll ignores the negative
    // number, and close refuses it.
    unsafe {
        let fd = call(libc::SYS_signalfd4, [usize::MAX, (&raw const signals).expose_provenance(), 8]);
        let mut watched = libc::pollfd { fd: fd as i32, events: libc::POLLIN, revents: 0 };
        call(libc::SYS_ppoll, [(&raw mut watched).expose_provenance(), 1, (&raw mut timeout).expose_provenance()]);
        call(libc::SYS_close, [fd as usize]);
    }
}

/// Finds the command in the arguments. `None` if there is none, if an option precedes it, or if this program was called
/// by a name under which it starts commands differently.
unsafe fn command(arguments: *const CText) -> Option<*const CText> {
    // SAFETY: as for `start_command`; nothing after the null is read.
    unsafe {
        let own = arguments.read_volatile();
        let mut command = arguments.add(1);
        // Under these names the command is started differently.
        if own.is_null()
            || file_name_starts_with(own, b"dumb-init")
            || file_name_starts_with(own, b"catatonit")
            || file_name_starts_with(own, b"podman-init")
            || command.read_volatile().is_null()
        {
            return None;
        }
        if strip_prefix(command.read_volatile(), b"--").is_some_and(|rest| rest.read_volatile() == 0) {
            command = command.add(1);
        }
        let name = command.read_volatile();
        let named = !name.is_null() && name.read_volatile() != 0 && name.read_volatile() != b'-';
        named.then_some(command)
    }
}

/// Whether the file name in the path `own` begins with `name`.
unsafe fn file_name_starts_with(own: CText, name: &[u8]) -> bool {
    // SAFETY: nothing after the zero is read.
    unsafe {
        let mut file = own;
        loop {
            let behind = find_byte(file, b'/');
            if behind.read_volatile() == 0 {
                return strip_prefix(file, name).is_some();
            }
            file = behind.add(1);
        }
    }
}

/// The value of `PATH`. `None` if it is not set, or if the node must decide: sockets may have been passed to us, or
/// this may be a machine, since nothing shows that it is a container.
unsafe fn path(variables: *const CText) -> Option<CText> {
    let (mut path, mut marked, mut at) = (None, false, variables);
    // SAFETY: as for `start_command`.
    unsafe {
        loop {
            let variable = at.read_volatile();
            if variable.is_null() {
                break;
            }
            if path.is_none() {
                path = strip_prefix(variable, b"PATH=");
            }
            marked |= strip_prefix(variable, b"container=").is_some();
            if strip_prefix(variable, b"LISTEN_PID=").is_some() {
                return None;
            }
            at = at.add(1);
        }
        if marked || is_in_child_pid_namespace() { path } else { None }
    }
}

/// Whether the pid namespace is not that of a machine. False if the kernel does not tell.
unsafe fn is_in_child_pid_namespace() -> bool {
    let mut name = MaybeUninit::<[u8; 32]>::uninit();
    let into = name.as_mut_ptr().cast::<u8>();
    // SAFETY: `name` has space for 32 bytes. No more are written, and only those that were written are read.
    unsafe {
        let link = c"/proc/self/ns/pid".as_ptr().expose_provenance();
        let length = call(libc::SYS_readlink, [link, into.expose_provenance(), 32]);
        length > 0
            && !(length == INITIAL_PID_NAMESPACE.len() as isize && strip_prefix(into, INITIAL_PID_NAMESPACE).is_some())
    }
}

/// Whether there is no unit table, descriptors 0, 1 and 2 are open, and the kernel does not reap children by itself.
unsafe fn needs_no_setup() -> bool {
    let mut child = MaybeUninit::<[usize; 4]>::uninit();
    // SAFETY: the calls get a C string, numbers, and space for the kernel's `struct sigaction`, which begins with the
    // handler.
    unsafe {
        let directory = c"/etc/cluster-os".as_ptr().expose_provenance();
        let no_table = call(libc::SYS_access, [directory, libc::F_OK as usize]) == NOT_FOUND || has_no_table();
        let open = |fd| call(libc::SYS_fcntl, [fd, libc::F_GETFD as usize, 0]) >= 0;
        let into = child.as_mut_ptr().expose_provenance();
        call(libc::SYS_rt_sigaction, [libc::SIGCHLD as usize, 0, into, 8]);
        let kept = child.as_ptr().cast::<usize>().read_volatile() == libc::SIG_DFL;
        no_table && open(0) && open(1) && open(2) && kept
    }
}

/// The result of a raw system call for a path that does not exist.
const NOT_FOUND: isize = -libc::ENOENT as isize;

/// Whether `/etc/cluster-os` has neither `units.toml` nor a file in `units.d`. False if they are on another mount than
/// the root directory: its server may not answer.
unsafe fn has_no_table() -> bool {
    // SAFETY: the calls get C strings and numbers. Each descriptor is closed before the function returns.
    unsafe {
        let file = open_on_root_mount(c"/etc/cluster-os/units.toml", libc::O_PATH | libc::O_NOFOLLOW);
        if file >= 0 {
            call(libc::SYS_close, [file as usize]);
        }
        if file != NOT_FOUND {
            return false;
        }
        let more = open_on_root_mount(c"/etc/cluster-os/units.d", libc::O_RDONLY | libc::O_DIRECTORY);
        if more < 0 {
            return more == NOT_FOUND;
        }
        let bare = has_only_hidden_files(more as usize);
        call(libc::SYS_close, [more as usize]);
        bare
    }
}

/// Opens `path` if it is on the mount of the root directory. Returns the descriptor, or a negative errno.
unsafe fn open_on_root_mount(path: &CStr, flags: libc::c_int) -> isize {
    // The kernel's `struct open_how`: flags, mode and restrictions.
    let how = [(flags | libc::O_CLOEXEC) as u64, 0, libc::RESOLVE_NO_XDEV];
    let (path, size) = (path.as_ptr().expose_provenance(), size_of_val(&how));
    // SAFETY: the path is a C string, and `how` has the size that the kernel is told.
    unsafe { call(libc::SYS_openat2, [libc::AT_FDCWD as usize, path, how.as_ptr().expose_provenance(), size]) }
}

/// Whether the open directory `directory` is empty, except for hidden files, which do not belong to a table.
unsafe fn has_only_hidden_files(directory: usize) -> bool {
    /// Where a `struct linux_dirent64` has its length and its name.
    const LENGTH_OFFSET: usize = 16;
    const NAME_OFFSET: usize = 19;
    let mut entries = MaybeUninit::<[u64; 64]>::uninit();
    let first = entries.as_mut_ptr().cast::<u8>();
    // SAFETY: the kernel writes whole entries, and only those are read.
    unsafe {
        loop {
            let size = call(libc::SYS_getdents64, [directory, first.expose_provenance(), size_of_val(&entries)]);
            if size <= 0 {
                return size == 0;
            }
            let mut at = 0;
            while at < size as usize {
                let entry = first.add(at);
                if entry.add(NAME_OFFSET).read_volatile() != b'.' {
                    return false;
                }
                at += usize::from(entry.add(LENGTH_OFFSET).cast::<u16>().read_volatile());
            }
        }
    }
}

/// The rest of `text` after `start`; `None` if it begins differently.
unsafe fn strip_prefix(text: CText, start: &[u8]) -> Option<CText> {
    let mut at = 0;
    // SAFETY: a shorter text differs at its final zero, and nothing after that is read.
    unsafe {
        while at < start.len() {
            if text.add(at).read_volatile() != start.as_ptr().add(at).read_volatile() {
                return None;
            }
            at += 1;
        }
        Some(text.add(at))
    }
}

/// Runs in the new process until its exec, and does the same as the child of `spawn`. Tries the command in each
/// directory of `path`, and writes a failure to `report`.
unsafe fn exec_command(
    command: *const CText,
    variables: *const CText,
    path: CText,
    mask: *const u64,
    report: usize,
) -> ! {
    let mut file = MaybeUninit::<[u8; MAX_PATH_BYTES]>::uninit();
    // SAFETY: the lists and strings are those of the kernel. `file` has a C string whenever it is passed to exec.
    unsafe {
        call(libc::SYS_setpgid, []);
        let group = MaybeUninit::new(call(libc::SYS_getpid, []) as i32);
        // Makes its group the foreground group of the terminal on descriptor 0, if that is one.
        call(libc::SYS_ioctl, [0, libc::TIOCSPGRP as usize, group.as_ptr().expose_provenance()]);
        call(libc::SYS_rt_sigprocmask, [libc::SIG_SETMASK as usize, mask.expose_provenance(), 0, 8]);
        let name = command.read_volatile();
        let execute = |file: CText| {
            call(
                libc::SYS_execve,
                [file.expose_provenance(), command.expose_provenance(), variables.expose_provenance()],
            )
        };
        // The entry of `argv` before the command has our own name, or the `--` after it. We may overwrite it.
        let by_shell =
            |file: CText| run_by_shell(file.cast(), command.cast_mut().cast(), variables.expose_provenance());
        let mut buffer = MaybeUninit::uninit();
        let (mut errno, mut interpreter) = (libc::ENOENT, InterpreterProbe::new(&mut buffer));
        let mut directory = Some(path).filter(|_| find_byte(name, b'/').read_volatile() == 0);
        if directory.is_none() {
            errno = -execute(name) as i32;
            if errno == libc::ENOENT {
                interpreter.inspect(name.cast());
            }
            if errno == libc::ENOEXEC {
                by_shell(name);
            }
        }
        while let Some(this) = directory {
            let behind = find_byte(this, b':');
            directory = (behind.read_volatile() != 0).then_some(behind.add(1));
            match if join(this, behind, name, file.as_mut_ptr().cast()) {
                -execute(file.as_ptr().cast()) as i32
            } else {
                libc::ENAMETOOLONG
            } {
                libc::ENOENT => interpreter.inspect(file.as_ptr().cast()),
                libc::ENOTDIR => {}
                libc::EACCES => errno = libc::EACCES,
                libc::ENOEXEC => {
                    by_shell(file.as_ptr().cast());
                    errno = libc::ENOEXEC;
                    break;
                }
                other => {
                    errno = other;
                    break;
                }
            }
        }
        interpreter.exit_with_error(errno, report)
    }
}

/// Writes the path of `name` in the directory from `from` to `to` into `into`. Returns false if it is too long.
unsafe fn join(from: CText, to: CText, name: CText, into: *mut u8) -> bool {
    let mut length = 0;
    // SAFETY: at most `MAX_PATH_BYTES` bytes are written, and the last one is a zero.
    unsafe {
        let mut put = |byte| {
            into.add(length).write_volatile(byte);
            length += 1;
            length < MAX_PATH_BYTES
        };
        let mut at = from;
        while at != to {
            if !put(at.read_volatile()) {
                return false;
            }
            at = at.add(1);
        }
        if from != to && !put(b'/') {
            return false;
        }
        at = name;
        while at.read_volatile() != 0 {
            if !put(at.read_volatile()) {
                return false;
            }
            at = at.add(1);
        }
        put(0);
        true
    }
}

/// The first `wanted` in `text`, or the end of `text`.
unsafe fn find_byte(text: CText, wanted: u8) -> CText {
    let mut at = text;
    // SAFETY: nothing after the zero is read.
    unsafe {
        loop {
            let byte = at.read_volatile();
            if byte == 0 || byte == wanted {
                return at;
            }
            at = at.add(1);
        }
    }
}
