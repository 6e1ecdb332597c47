//! The log pipes between the units and `logd`. PID 1 keeps both ends of each open, so that no line is lost when a unit
//! or `logd` is restarted. It holds the socket `/dev/log` in the same way, and binds it before any unit starts.

use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::stat::fstat;
use nix::sys::uio::pread;

use crate::common::{fd_limit, logger};
use base::Time;
use sys::program::own_limits;
use sys::socket::dev_log;
use sys::spawn::log_pipe::LogPipe;
use sys::{Errno, Wait, descriptor, memory, process};
use units::logs::line::PROCESS_MARKER;
use units::logs::output::INIT as OWN_LOG_NAME;
use units::logs::process_notice::ProcessNotice;
use units::logs::{stage_header, syslog};
use units::unit::snapshot::codec::record;
use units::unit::{IdMap, Log, Role, Table, Unit, UnitId};

/// How long `logd` may leave lines unread, as on a busy disk, before the status says so.
const LOGD_STALL_TIME: Duration = Duration::from_secs(5);
/// `logd` sets the access time of its memory file (the stage) twenty times a second while it waits for the reader of
/// our output. After this time without an update, it no longer counts as waiting.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

/// The log pipe of a unit or of PID 1.
struct Pipe {
    owner: Owner,
    name: String,
    log: Log,
    read: OwnedFd,
    /// None: no new process gets the write end. Processes that have it may still write.
    write: Option<OwnedFd>,
    /// Whether a process has had the write end.
    used: bool,
}

/// A log pipe in a snapshot. `unit` is `None` for PID 1's own, and for that of a removed unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedPipe {
    pub unit: Option<UnitId>,
    pub name: String,
    /// The limits of its log files: their size and their number.
    pub size: u64,
    pub keep: u16,
    /// Its lines have no prefix on standard output.
    pub bare: bool,
    pub read: RawFd,
    pub write: Option<RawFd>,
}

record! {
    SavedPipe {
        unit: optional "of",
        name: required "name",
        size: required "size",
        keep: required "keep",
        bare: defaulted "bare",
        read: required "read",
        write: defaulted "write",
    }
}

/// The writer of a pipe.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    /// PID 1.
    Own,
    Unit(UnitId),
    /// Every process: this is the socket `/dev/log`, which has no write end.
    Syslog,
    /// A unit that was removed from the table, or that writes elsewhere now.
    Gone,
}

/// All log pipes; empty if there is no `logd` to read them.
#[derive(Default)]
pub struct LogPipes {
    pipes: Vec<Pipe>,
    /// The memory file with the bytes that `logd` has read and not yet written. It outlives `logd`.
    stage: Option<OwnedFd>,
    /// Descriptors that are not used any more. They stay open as long as the last snapshot names them.
    retired: Vec<OwnedFd>,
    /// Increased by each change that has to go into the snapshot.
    changes: u32,
}

impl LogPipes {
    /// Creates a pipe for each unit whose lines are kept, and one for PID 1.
    pub fn open(table: &Table) -> Result<LogPipes, Errno> {
        let (read, write) = descriptor::pipe()?;
        // Only for PID 1: O_NONBLOCK belongs to the open file description, and a unit must not have it on its stdout.
        descriptor::set_nonblocking(&write)?;
        let log = Log::default();
        let write = Some(write);
        let own = Pipe { owner: Owner::Own, name: OWN_LOG_NAME.to_owned(), log, read, write, used: true };

        let stage = memory::file(c"logd")
            .inspect_err(|errno| {
                log::warn!("unable to create a memfd for logd: {}; lines are lost if it is killed", errno.desc());
            })
            .ok();

        let mut logs = LogPipes { pipes: vec![own], stage, ..LogPipes::default() };
        if let Err(errno) = logs.create_missing(table) {
            warn(errno, table);
        }

        // `/dev/log` is bound only if this process is PID 1 or its direct child. Any other process may run beside the
        // log service of a host.
        if process::parent() <= 1
            && !has_syslog_unit(table)
            && let Some(read) = dev_log::bind()
        {
            let name = syslog::NAME.to_owned();
            logs.pipes.push(Pipe { owner: Owner::Syslog, name, log, read, write: None, used: true });
        }

        Ok(logs)
    }

    /// Takes over the pipes and the stage memfd of `logd` from the program that ran before a re-exec. `take` takes
    /// ownership of an inherited descriptor.
    ///
    /// # Errors
    /// The error of `take`.
    pub fn take_over(
        pipes: Vec<SavedPipe>,
        stage: Option<RawFd>,
        take: impl Fn(RawFd) -> Result<OwnedFd, String>,
    ) -> Result<LogPipes, String> {
        let pipe = |SavedPipe { unit, name, size, keep, bare, read, write }: SavedPipe| {
            let read = take(read)?;
            let owner = match unit {
                Some(unit) => Owner::Unit(unit),
                None if name == OWN_LOG_NAME => Owner::Own,
                None if name == syslog::NAME && dev_log::is_socket(&read) => Owner::Syslog,
                None => Owner::Gone,
            };
            let write = write.map(&take).transpose()?;
            Ok(Pipe { owner, name, log: Log::File { size, keep, bare }, read, write, used: true })
        };
        let pipes = pipes.into_iter().map(pipe).collect::<Result<_, String>>()?;
        Ok(LogPipes { pipes, stage: stage.map(take).transpose()?, ..LogPipes::default() })
    }

    /// Describes the pipes for the program that runs after a re-exec.
    pub fn saved_state(&self) -> Vec<SavedPipe> {
        let pipe = |Pipe { owner, name, log, read, write, used: _ }: &Pipe| {
            let Log::File { size, keep, bare } = *log else { return None };
            let unit = match owner {
                Owner::Unit(unit) => Some(*unit),
                Owner::Own | Owner::Syslog | Owner::Gone => None,
            };
            let read = read.as_raw_fd();
            let write = write.as_ref().map(AsRawFd::as_raw_fd);
            Some(SavedPipe { unit, name: name.clone(), size, keep, bare, read, write })
        };
        self.pipes.iter().filter_map(pipe).collect()
    }

    /// A counter that increases whenever the state for the snapshot changes.
    pub fn changes(&self) -> u32 {
        self.changes
    }

    /// The descriptor of the memory file of `logd`.
    pub fn stage(&self) -> Option<RawFd> {
        self.stage.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// Creates a pipe for each unit that needs one and has none. Returns whether `logd` needs new arguments.
    fn create_missing(&mut self, table: &Table) -> Result<bool, Errno> {
        let mut changed = false;
        self.changes = self.changes.wrapping_add(1);
        let has_gone_pipes = self.pipes.iter().any(|pipe| pipe.owner == Owner::Gone);

        let mut has_pipe = vec![false; table.units.len()];
        for pipe in &self.pipes {
            if let Owner::Unit(unit) = pipe.owner
                && let Some(has_pipe) = has_pipe.get_mut(unit.index())
            {
                *has_pipe = true;
            }
        }

        for ((number, unit), has_pipe) in (0..).zip(&table.units).zip(has_pipe) {
            let owner = Owner::Unit(UnitId(number));
            if !needs_pipe(unit) || has_pipe {
                continue;
            }

            // The unit was removed and is back. Its pipe may still contain lines.
            let is_former_pipe =
                |pipe: &&mut Pipe| pipe.owner == Owner::Gone && pipe.name == unit.name && pipe.write.is_some();
            if has_gone_pipes && let Some(pipe) = self.pipes.iter_mut().find(is_former_pipe) {
                changed |= pipe.log != unit.log;
                pipe.owner = owner;
                pipe.log = unit.log;
                continue;
            }

            let (read, write) = descriptor::pipe()?;
            if own_limits::is_scarce(&write) {
                return Err(Errno::EMFILE);
            }

            let read = descriptor::move_high(read);
            let write = descriptor::move_high(write);
            let name = unit.name.clone();
            let log = unit.log;
            let write = Some(write);
            self.pipes.push(Pipe { owner, name, log, read, write, used: false });
            changed = true;
        }

        Ok(changed)
    }

    /// Applies the new unit ids after a reload. `table` says which units need a pipe. Returns whether `logd` must be
    /// restarted, because it needs new arguments. If no pipe can be created, the unit writes to our output, and this is
    /// logged.
    pub fn renumber(&mut self, moves: &IdMap, table: &Table) -> bool {
        if self.pipes.is_empty() {
            return false;
        }

        let mut changed = false;
        self.changes = self.changes.wrapping_add(1);
        let is_drained = |pipe: &Pipe| pipe.write.is_none() && descriptor::is_at_eof(&pipe.read);
        while let Some(at) = self.pipes.iter().position(is_drained) {
            self.retired.push(self.pipes.remove(at).read);
        }

        changed |= has_syslog_unit(table) && self.release_syslog();
        let was_gone: Vec<bool> = self.pipes.iter().map(|pipe| pipe.owner == Owner::Gone).collect();
        for pipe in &mut self.pipes {
            let Owner::Unit(before) = pipe.owner else { continue };
            let now = moves.of(before).and_then(|id| Some((id, table.units.get(id.index())?)));
            pipe.owner = match now {
                Some((id, unit)) if needs_pipe(unit) => {
                    changed |= pipe.log != unit.log;
                    pipe.log = unit.log;
                    Owner::Unit(id)
                }
                Some(_) | None => Owner::Gone,
            };
        }

        match self.create_missing(table) {
            Ok(more) => changed |= more,
            Err(errno) => {
                warn(errno, table);
                changed = true;
            }
        }

        for (pipe, was_gone) in self.pipes.iter_mut().zip(was_gone) {
            // The unit is still missing after another reload. Without our write end, `logd` reads to the end of the
            // pipe, and the next reload removes it.
            if was_gone && pipe.owner == Owner::Gone {
                self.retired.extend(pipe.write.take());
            }
        }

        changed
    }

    /// Gives up `/dev/log`, and returns whether we had it. A socket that no `logd` reads would block every caller of
    /// `syslog(3)`. A later `logd` binds a new one.
    pub fn release_syslog(&mut self) -> bool {
        let Some(at) = self.pipes.iter().position(|pipe| pipe.owner == Owner::Syslog) else { return false };
        self.retired.push(self.pipes.remove(at).read);
        self.changes = self.changes.wrapping_add(1);
        true
    }

    /// Closes the descriptors in `retired`, after a snapshot was saved that does not name them.
    pub fn close_retired(&mut self) {
        self.retired.clear();
    }

    /// Records that the unit was removed. `logd` still reads the lines that are in its pipe.
    pub fn forget(&mut self, unit: UnitId) {
        self.changes = self.changes.wrapping_add(1);
        for pipe in &mut self.pipes {
            if pipe.owner == Owner::Unit(unit) {
                pipe.owner = Owner::Gone;
            }
        }
    }

    /// The write end for a process of the unit `id`, and how the process prepares it. `None` if it writes to our
    /// output. The main process gets the pipe with its original flags, and writes a separator first. Any other command
    /// opens the pipe again.
    pub fn writer(&mut self, id: UnitId, unit: &Unit, role: Role) -> Option<(RawFd, LogPipe)> {
        // The pipes are created in the order of the units, so the search begins where this one usually is.
        let usual = id.index().min(self.pipes.len());
        let (before, after) = self.pipes.split_at_mut_checked(usual)?;
        let pipe = after.iter_mut().chain(before).find(|pipe| pipe.owner == Owner::Unit(id))?;
        let write = pipe.write.as_ref()?.as_raw_fd();
        // The pipe belongs to PID 1's user, but a process of another user must be able to open it as `/dev/stdout`.
        if unit.attributes.changes_identity() {
            let _ = descriptor::make_world_writable(write);
        }
        // An earlier process may have set `O_NONBLOCK` on the write end, which all processes of the unit share.
        if pipe.used {
            let _ = descriptor::clear_status_flags(write);
        }
        pipe.used = true;

        if role == Role::Main {
            self.announce(unit, true);
        }
        Some((write, if role == Role::Main { LogPipe::WriteSeparator(PROCESS_MARKER) } else { LogPipe::Reopen }))
    }

    /// Tells `logd` whether `unit` has a main process, if its lines have no prefix.
    pub fn announce(&self, unit: &Unit, is_running: bool) {
        if matches!(unit.log, Log::File { bare: true, .. })
            && let Some(pipe) = self.own_writer()
        {
            // If the pipe is full, `logd` ends a partial line of this process too early or too late.
            let _ = descriptor::write_once(pipe, ProcessNotice { unit: &unit.name, is_running }.line().as_bytes());
        }
    }

    /// The Unix time in milliseconds of the last progress of `logd`, if that was long ago and lines wait for it.
    pub fn idle_since(&self) -> Option<u64> {
        let stage_stat = fstat(self.stage.as_ref()?).ok()?;
        let last_progress =
            Duration::new(stage_stat.st_mtime.try_into().ok()?, stage_stat.st_mtime_nsec.try_into().ok()?);
        if is_within(last_progress, LOGD_STALL_TIME) {
            return None;
        }

        // Unlike FIONREAD, poll does not take the lock of a pipe, which a writer may hold for ever in splice(2).
        let mut wait = Wait::default();
        self.pipes.iter().filter(|pipe| pipe.write.is_some()).for_each(|pipe| wait.add(pipe.read.as_raw_fd()));
        let since = u64::try_from(last_progress.as_millis()).ok()?;
        let has_unread_lines = wait.sleep(Some(Duration::ZERO)) == Ok(true);
        has_unread_lines.then_some(since)
    }

    /// Whether `logd` waits for the reader of our output. If that reader is stuck, `logd` stops waiting by itself.
    pub fn logd_waits_for_reader(&self) -> bool {
        let Some(stage_stat) = self.stage.as_ref().and_then(|stage| fstat(stage).ok()) else { return false };
        u64::try_from(stage_stat.st_atime)
            .is_ok_and(|heartbeat| is_within(Duration::from_secs(heartbeat), HEARTBEAT_TIMEOUT))
    }

    /// The last time at which the reader of our output may have held up `unit`. A reader that pauses holds up all units,
    /// because one that does not print may wait for one that does.
    pub fn held_at(&self, unit: UnitId, now: Time) -> Option<Time> {
        if self.is_held_back(unit) {
            return Some(now);
        }
        self.stage_number(stage_header::PAUSE_OFFSET).map(Time::from_nanos)
    }

    /// Whether the `logd` with this pid has finished its work.
    pub fn has_finished(&self, pid: i32) -> bool {
        self.stage_number(stage_header::FINISHED_OFFSET) == Some(pid.unsigned_abs().into())
    }

    /// A number in the header of the stage, if it is set.
    fn stage_number(&self, offset: u64) -> Option<u64> {
        let mut bytes = [0; 8];
        pread(self.stage.as_ref()?, &mut bytes, offset.try_into().ok()?).ok()?;
        Some(u64::from_ne_bytes(bytes)).filter(|number| *number != 0)
    }

    /// Whether the processes of `unit` cannot write, because the reader of our output is slower than they are.
    fn is_held_back(&self, unit: UnitId) -> bool {
        let pipe = self.pipes.iter().find(|pipe| pipe.owner == Owner::Unit(unit));
        let Some(write) = pipe.and_then(|pipe| pipe.write.as_ref()) else { return false };

        let mut wait = Wait::default();
        // Polls the write end for writability only.
        wait.watch(write.as_raw_fd(), false, true);
        let is_full = wait.sleep(Some(Duration::ZERO)) == Ok(false);
        is_full && self.logd_waits_for_reader()
    }

    /// The write end of PID 1's own pipe.
    fn own_writer(&self) -> Option<RawFd> {
        self.pipes.iter().find(|pipe| pipe.owner == Owner::Own)?.write.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// The read ends of all pipes, which `logd` gets under the same numbers.
    fn readers(&self) -> Vec<RawFd> {
        self.pipes.iter().map(|pipe| pipe.read.as_raw_fd()).collect()
    }

    /// The descriptors that `logd` inherits, under the same numbers.
    pub fn logd_descriptors(&self) -> Vec<RawFd> {
        self.readers().into_iter().chain(self.stage.as_ref().map(AsRawFd::as_raw_fd)).collect()
    }

    /// The arguments of `logd`: its stage memfd, and for each pipe the name of the unit and the retention, as
    /// `FD=NAME:SIZE:KEEP`, and `:bare` if the lines have no prefix.
    pub fn arguments(&self) -> impl Iterator<Item = CString> {
        let stage = self.stage.as_ref().and_then(|stage| CString::new(format!("--stage={}", stage.as_raw_fd())).ok());
        stage.into_iter().chain(self.pipes.iter().filter_map(|pipe| {
            let Log::File { size, keep, bare } = pipe.log else { return None };
            let bare = if bare { ":bare" } else { "" };
            CString::new(format!("{}={}:{size}:{keep}{bare}", pipe.read.as_raw_fd(), pipe.name)).ok()
        }))
    }

    /// Sends the lines of PID 1 to `logd`, which runs now.
    pub fn log_to_logd(&self) {
        if let Some(pipe) = self.own_writer() {
            logger::to_pipe(pipe);
        }
    }

    /// Closes our ends of all pipes. `logd` exits when the units have closed theirs, too, and it has read every line.
    pub fn close(&mut self) {
        logger::to_console();
        self.changes = self.changes.wrapping_add(1);
        self.pipes.clear();
    }
}

/// Whether the Unix time `moment` is less than `span` from now.
fn is_within(moment: Duration, span: Duration) -> bool {
    SystemTime::now().duration_since(UNIX_EPOCH).is_ok_and(|now| now.abs_diff(moment) < span)
}

/// Warns that not every unit of `table` has a pipe.
fn warn(errno: Errno, table: &Table) {
    let cause = fd_limit::cause(errno, table.units.len());
    log::warn!("unable to make a log pipe: {cause}; some units write to our output, and their lines are not kept");
}

/// Whether `table` has a log service of its own, which binds `/dev/log` itself.
fn has_syslog_unit(table: &Table) -> bool {
    table.units.iter().any(|unit| unit.name == syslog::NAME)
}

/// Whether `unit` needs a log pipe.
fn needs_pipe(unit: &Unit) -> bool {
    !unit.main && !unit.last && matches!(unit.log, Log::File { .. })
}
