//! Creates a process that executes a program.
//!
//! Everything is prepared before the process is created; the new process only makes raw system calls, and allocates
//! nothing. PID 1 does not wait for its exec, as `CLONE_VFORK` would: an exec from a disk that hangs would stop PID 1.
//!
//! A process without attributes to set starts in PID 1's memory, on its own stack, which takes half the time of a copy.
//! Other processes get a copy of the memory: they may map files, and if a cgroup exceeds its memory limit, the kernel
//! kills all processes that share the memory of the process that it has chosen to kill.

pub(crate) mod capability;
pub mod cgroup;
pub(crate) mod child_io;
pub(crate) mod child_setup;
pub(crate) mod child_stack;
pub(crate) mod environment;
pub mod exec_attributes;
pub mod failure;
mod interpreter;
pub mod log_pipe;
pub mod mark;
pub mod pid_file;
pub mod request;
pub(crate) mod rlimits;
pub(crate) mod unit_directory;
pub mod worker_process;

use std::ffi::{CString, c_char};
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicI32, Ordering};

use crate::program::snapshot_memfd::SpawnRecord;
use crate::{Errno, Pidfd, descriptor, raw_syscall};
use child_setup::{CStringList, ChildSetup, REPORT_BYTES, Report, child_main, error, parse_report};
use child_stack::Stack;
pub use child_stack::trim_stacks;
use exec_attributes::Scratch;
use failure::Failure;
pub use interpreter::missing_interpreter;
use request::{Program, Setup};
use units::unit::table::attributes::DeniedAttribute;

/// A new process.
#[derive(Debug)]
pub struct Spawned {
    pub pid: i32,
    /// Its exec pipe, for [`exec_outcome`]. The pipe reaches EOF when exec has succeeded.
    pub exec: OwnedFd,
    pub pidfd: Option<Pidfd>,
    /// Memory and descriptors of PID 1 that it uses until its exec.
    pub shared_with_child: Option<SharedWithChild>,
}

/// What a new process uses of PID 1 until its exec: the memory in which it runs and, until it has its own descriptor
/// table, the descriptors. Dropping this without `release` leaks the memory, because the process may still run in it.
#[derive(Debug)]
pub struct SharedWithChild {
    memory: ManuallyDrop<Stack>,
    descriptors: Vec<OwnedFd>,
}

impl SharedWithChild {
    /// Whether the process still shares PID 1's descriptor table.
    pub fn shares_descriptors(&self) -> bool {
        !self.descriptors.is_empty()
    }

    /// Closes the descriptors that the process used. To be called when it has its own descriptor table, or has exited.
    pub fn close(&mut self) {
        self.descriptors = Vec::new();
    }

    /// Releases the memory. To be called when [`exec_outcome`] has returned a result, or when the process is reaped.
    /// The exec pipe reaches EOF only after the process has left the memory: the kernel replaces its memory before it
    /// closes its descriptors.
    pub fn release(self) {
        drop(ManuallyDrop::into_inner(self.memory));
    }
}

/// Creates a process that executes `program`. The kernel writes its pid to `spawn_record` before it runs, and the
/// number of its pidfd to `pidfd`, if that is given.
///
/// # Errors
/// The errors of clone3: `EAGAIN`, `ENOMEM`, `EMFILE`. With `pidfd` also `ENOSYS` and `EPERM`, if clone3 does not exist
/// or is not allowed.
pub fn spawn(program: &Program, spawn_record: &SpawnRecord, pidfd: Option<&AtomicI32>) -> Result<Spawned, Errno> {
    let (exec, mut report) = descriptor::nonblocking_pipe()?;
    spawn_record.exec.store(exec.as_raw_fd(), Ordering::Relaxed);
    if let Some((_, number)) = program.setup.ready_fd
        && report.as_raw_fd() == number
    {
        report = descriptor::duplicate_above(&report, number)?;
    }

    // If the cgroup cannot be opened here, the new process tries to enter it, and reports the error.
    let cgroup = program.attributes.cgroup.as_ref();
    let directory = cgroup.and_then(|cgroup| cgroup.open());
    let stack = if raw_syscall::can_share_memory() && program.shares_memory { Stack::take() } else { None };
    // A process that has to enter its cgroup by itself needs a copy of the memory.
    let enters_cgroup_itself = cgroup.is_some() && directory.is_none();
    let stack = stack.filter(|_| !enters_cgroup_itself);
    let table = stack.as_ref().and_then(|_| SharedFdTable::lend(program, &report));

    let pid_in_shared_memory = match &stack {
        Some(stack) => clone_sharing_memory(
            program,
            stack,
            report.as_raw_fd(),
            table.as_ref(),
            spawn_record,
            pidfd,
            directory.as_ref(),
        )?,
        None => None,
    };

    let (pid, shared_with_child) = match pid_in_shared_memory.zip(stack) {
        Some((pid, stack)) => {
            let descriptors = table.map_or_else(Vec::new, |table| table.copy.into_iter().chain([report]).collect());
            (pid, Some(SharedWithChild { memory: ManuallyDrop::new(stack), descriptors }))
        }
        None => (clone_copying_memory(program, report.as_raw_fd(), spawn_record, pidfd, directory.as_ref())?, None),
    };

    // SAFETY: the kernel has just opened this descriptor and written its number there. Nothing else owns it.
    let pidfd = pidfd.map(|number| unsafe { OwnedFd::from_raw_fd(number.load(Ordering::Relaxed)) }.into());
    Ok(Spawned { pid, exec, pidfd, shared_with_child })
}

/// Reports of a new process that are not fatal.
#[derive(Debug, Default)]
pub struct StartReports {
    /// The limits and groups that it was not granted.
    pub shortfalls: Vec<DeniedAttribute>,
    /// If the program exists but its interpreter or loader does not: the path of the missing file.
    pub interpreter: Option<String>,
}

/// Reads the exec pipe of a new process. Returns the result of its exec, or `None` if there is none yet. Other reports
/// are added to `reports`. `shared_with_child` is what the process uses of PID 1.
pub fn exec_outcome(
    exec: &OwnedFd,
    mut shared_with_child: Option<&mut SharedWithChild>,
    reports: &mut StartReports,
) -> Option<Result<(), Failure>> {
    let mut bytes = [0; REPORT_BYTES];
    loop {
        match descriptor::read_once(exec, &mut bytes).map(|length| (length, parse_report(bytes))) {
            // The exec may have succeeded already. EOF on the pipe shows that, but comes only after our copy of the
            // write end is closed.
            Ok((REPORT_BYTES, Report::Unshared)) => {
                if let Some(shared) = &mut shared_with_child {
                    shared.close();
                }
            }
            Ok((REPORT_BYTES, Report::NotGranted(shortfall))) => reports.shortfalls.push(shortfall),
            Ok((REPORT_BYTES, Report::Failed(failure))) => {
                let mut path = [0; 256];
                let length = descriptor::read_once(exec, &mut path).unwrap_or(0);
                let path = path.get(..length).filter(|path| !path.is_empty());
                reports.interpreter = path.map(|path| String::from_utf8_lossy(path).into_owned());
                return Some(Err(failure));
            }
            Ok(_) => return Some(Ok(())),
            // There is no report yet. The next turn reads again.
            Err(_) => return None,
        }
    }
}

/// PID 1's descriptor table, which a new process shares until it has its own. Copying thousands of descriptors and
/// closing them again on exec would take longer than the rest of the start.
struct SharedFdTable {
    /// The descriptors that become its stdin, stdout and stderr.
    stdio: [Option<RawFd>; 3],
    /// The process needs no descriptor from this number up.
    first: RawFd,
    /// A copy of a descriptor in `stdio` whose number would be too high.
    copy: Option<OwnedFd>,
}

impl SharedFdTable {
    /// Shares the table with `program`. `None` if there are few descriptors to copy, or if the program inherits more
    /// than `stdio` and `report`.
    fn lend(program: &Program, report: &OwnedFd) -> Option<SharedFdTable> {
        let Setup { stdio, directory, ready_fd, .. } = program.setup;
        let inherits_more = !program.keep.is_empty() || ready_fd.is_some() || directory.is_some();
        if !descriptor::are_separated() || inherits_more {
            return None;
        }
        let long_lived = stdio.iter().flatten().copied().find(|fd| *fd >= descriptor::FIRST_LONG_LIVED_FD);
        let copy = long_lived.map(|fd| descriptor::duplicate_above(&fd, 2)).transpose().ok()?;
        let low_copy = copy.as_ref().map(AsRawFd::as_raw_fd);
        let stdio = stdio.map(|fd| if fd == long_lived { low_copy } else { fd });
        let needed = stdio.iter().flatten().copied().chain([report.as_raw_fd()]);
        Some(SharedFdTable { stdio, first: needed.fold(2, RawFd::max).saturating_add(1), copy })
    }
}

/// A list of pointers to `strings` for exec, with a null at the end and a free entry at the beginning.
fn pointers(strings: &[CString]) -> Vec<*const c_char> {
    let null = || [std::ptr::null()];
    null().into_iter().chain(strings.iter().map(|string| string.as_ptr())).chain(null()).collect()
}

/// The first string in a list of [`pointers`].
fn first(pointers: &mut [*const c_char]) -> CStringList {
    pointers.as_mut_ptr().wrapping_add(1)
}

/// Creates a process with a copy of PID 1's memory. Returns its pid.
fn clone_copying_memory(
    program: &Program,
    report: RawFd,
    spawn_record: &SpawnRecord,
    pidfd: Option<&AtomicI32>,
    directory: Option<&OwnedFd>,
) -> Result<i32, Errno> {
    let mut files = pointers(&program.candidates);
    let mut arguments = pointers(&program.arguments);
    let mut scratch = Scratch::new(&program.attributes, &program.environment)?;
    let texts = [first(&mut files), first(&mut arguments), scratch.environment()];
    let attributes = Some((&raw const program.attributes, &raw mut scratch));
    let child = ChildSetup::new(program, texts, &raw const *program.keep, report);
    let mut child = ChildSetup { attributes, is_in_cgroup: directory.is_some(), ..child };

    match directory.map(|directory| clone(&mut child, None, spawn_record, pidfd, Some(directory))) {
        None => {}
        Some(Ok(pid)) => return Ok(pid),
        // No process can be created, whether in the cgroup or not.
        Some(Err(errno)) if is_shortage(errno) => return Err(errno),
        // The kernel is too old, a container's rules forbid it, or the cgroup accepts no process. The new process then
        // enters by itself.
        Some(Err(_)) => child.is_in_cgroup = false,
    }
    clone(&mut child, None, spawn_record, pidfd, None)
}

/// Creates a process that runs in PID 1's memory. Everything that it reads is copied to the end of `stack`. Returns its
/// pid, or `None` if it needs a copy of the memory.
fn clone_sharing_memory(
    program: &Program,
    stack: &Stack,
    report: RawFd,
    table: Option<&SharedFdTable>,
    spawn_record: &SpawnRecord,
    pidfd: Option<&AtomicI32>,
    directory: Option<&OwnedFd>,
) -> Result<Option<i32>, Errno> {
    let mut arena = stack.arena();
    let files = arena.texts(&program.candidates);
    let texts = [files, arena.texts(&program.arguments), arena.texts(&program.environment)];
    let ([Some(files), Some(arguments), Some(environment)], Some(keep)) = (texts, arena.copy(&program.keep)) else {
        return Ok(None);
    };

    let child = ChildSetup::new(program, [files, arguments, environment], keep, report);
    let stdio = table.map_or(child.setup.stdio, |table| table.stdio);
    let unshare_from = table.map(|table| table.first).or(child.unshare_from);
    let child =
        ChildSetup { is_in_cgroup: directory.is_some(), setup: Setup { stdio, ..child.setup }, unshare_from, ..child };
    let Some(child) = arena.put(child) else { return Ok(None) };

    let share_flags = libc::CLONE_VM | if table.is_some() { libc::CLONE_FILES } else { 0 };
    match clone(child, Some((share_flags, arena.below())), spawn_record, pidfd, directory) {
        // QEMU's user mode shares memory only among threads. And a process that has to enter its cgroup by itself does
        // that through libc, which needs a copy of the memory.
        Err(errno) if !is_shortage(errno) => Ok(None),
        result => result.map(Some),
    }
}

/// Whether clone has failed for lack of a resource, so that no other way to create the process would succeed.
pub fn is_shortage(errno: Errno) -> bool {
    matches!(errno, Errno::EAGAIN | Errno::ENOMEM | Errno::EMFILE | Errno::ENFILE)
}

/// Creates the process that runs [`child_main`] with `child`, in the cgroup of the directory `directory`. `shared`
/// contains the clone flags for what it shares with PID 1, and the lowest address and the size of its stack.
fn clone(
    child: *mut ChildSetup,
    shared: Option<(i32, (usize, usize))>,
    spawn_record: &SpawnRecord,
    pidfd: Option<&AtomicI32>,
    directory: Option<&OwnedFd>,
) -> Result<i32, Errno> {
    let (share_flags, (stack, size)) = shared.unwrap_or_default();
    // SAFETY: all-zero is a valid clone_args. Without CLONE_VM the new process has its own memory, and we have one
    // thread, so the copy is consistent. With CLONE_VM it runs on its own stack, which exists until its exec
    // (`SharedWithChild`), and reads only from there. It calls no libc function that depends on threads. The kernel
    // writes a pid to `spawn_record` and a number to `pidfd`, which both exist longer than the call.
    let pid = unsafe {
        let mut wanted: libc::clone_args = std::mem::zeroed();
        wanted.exit_signal = libc::SIGCHLD as u64;
        wanted.flags |= (libc::CLONE_PARENT_SETTID | share_flags) as u64;
        wanted.parent_tid = spawn_record.pid.as_ptr() as u64;
        wanted.stack = stack as u64;
        wanted.stack_size = size as u64;

        if let Some(directory) = directory {
            cgroup::clone_into(&mut wanted, directory);
        }
        if let Some(number) = pidfd {
            wanted.flags |= libc::CLONE_PIDFD as u64;
            wanted.pidfd = number.as_ptr() as u64;
        }

        let wanted = [(&raw mut wanted).expose_provenance(), size_of::<libc::clone_args>(), 0, 0, 0];
        match raw_syscall::clone(libc::SYS_clone3, wanted, child_main, child) {
            // Old kernels and emulators lack clone3. The seccomp rules of containers refuse it, because they cannot
            // check its arguments.
            refused if refused < 0 && directory.is_none() && pidfd.is_none() && !is_shortage(error(refused)) => {
                let flags = libc::SIGCHLD | libc::CLONE_PARENT_SETTID | share_flags;
                let wanted = [flags as usize, stack + size, spawn_record.pid.as_ptr().expose_provenance(), 0, 0];
                raw_syscall::clone(libc::SYS_clone, wanted, child_main, child)
            }
            result => result,
        }
    };
    if pid > 0 { i32::try_from(pid).map_err(|_| Errno::EOVERFLOW) } else { Err(error(pid)) }
}
