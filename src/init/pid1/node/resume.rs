//! Restores the node from the snapshot of the previous program, and takes over its descriptors. All other inherited
//! descriptors are closed.

use std::ffi::{CString, OsString};
use std::fs;
use std::os::fd::{IntoRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use super::reexec_state::Reexec;
use super::{LoopState, MANAGER_SOCKET_VARIABLE, Node};
use crate::children::Children;
use crate::children::cgroup::Cgroups;
use crate::children::notify_sockets::NotifySockets;
use crate::children::process_table::{Process, Processes};
use crate::children::ready_fd::ReadyFd;
use crate::children::reaping::{self, Pidfds, Reaping};
use crate::children::saved_process::{PROCESS_SECTION, SavedProcess};
use crate::children::spawn::SpawnContext;
use crate::children::sweep::{ForeignChild, Sweep};
use crate::common::clock::time;
use crate::common::platform::Platform;
use crate::common::{PROGRAM, fd_limit, logger};
use crate::control::manager_notify::Manager;
use crate::control::runtime_directory::RuntimeDirectory;
use crate::control::status::StatusWriter;
use crate::logs::LogPipes;
use crate::options::Options;
use crate::reexec::saved_state::{self, SavedNode, SocketsAndPipes, spawn_key_of};
use crate::reexec::{Invocation, RESUME_OPTION, log_recovery, rescue, too_many_faults_text};
use crate::table::builtin_units::assemble;
use crate::table::table_files::{self, TableFiles, identity};
use sys::program::inherited;
use sys::program::reexec::{self, FaultReport};
use sys::program::snapshot_memfd::SnapshotFile;
use sys::{Signals, descriptor};
use units::control::reexec::{answer, too_many_faults};
use units::unit::snapshot::codec::{Codec, Record};
use units::unit::{Action, Event, ExitReason, Machine, Pid, Snapshot, Table, UnitId, messages};

/// The key under which the log throttle limits the message of a re-exec. It is not a signal number.
const RESUME_THROTTLE_KEY: i32 = 0;

struct ParsedSnapshot {
    machine: Machine,
    saved_state: SavedNode,
    source: TableFiles,
}

/// `--check-snapshot`: checks whether this program could continue from the snapshot in the descriptor `number`, and
/// writes the answer to the same memfd. Returns the exit status.
pub fn check_snapshot(number: RawFd, options: Options) -> u8 {
    let Ok(store) = SnapshotFile::adopt(number) else { return 1 };
    let result = read(&store, &options);
    store.answer(&answer(result.as_ref().map(|_| PROGRAM).map_err(String::as_str)));
    match result {
        Ok(_) => 0,
        Err(_) => 1,
    }
}

/// Restores the node from the snapshot in the descriptor `number`.
///
/// # Errors
/// The exit status of the bare reaper.
#[inline(never)]
pub fn restore(
    number: RawFd,
    options: Options,
    platform: Platform,
    foreign: Vec<ForeignChild>,
) -> Result<Box<Node>, u8> {
    logger::reopen();
    reexec::set_fault_output(logger::console());
    let call = Invocation::new(options.passed_arguments, foreign.clone());
    try_restore(number, options, call).map(Box::new).map_err(|why| rescue::give_up(&why, platform, foreign))
}

/// Like [`restore`], but does not become a bare reaper.
///
/// # Errors
/// Why this program cannot continue. If the snapshot cannot be read, the descriptors that it names are still open.
fn try_restore(number: RawFd, options: Options, call: Invocation) -> Result<Node, String> {
    let store = SnapshotFile::adopt(number).map_err(|errno| format!("the snapshot: {}", errno.desc()))?;
    let (exec_time, fault) = store.take_exec_cause();
    if fault != 0 && too_many_faults(&store.faults()) {
        return Err(too_many_faults_text(fault));
    }

    store.arm();
    reexec::set_resume_argv(Some(call.with(RESUME_OPTION, number)));

    let (parsed, snapshot_number) = read(&store, &options)?;
    let spawn_record = store.unfinished_spawn(snapshot_number).map(|(key, spawn_record)| UnfinishedSpawn {
        key,
        // The process is newer than the snapshot, which therefore does not name its pipe.
        exec: inherited::take(spawn_record.exec.load(Ordering::Relaxed)).ok(),
        pid: spawn_record.pid.load(Ordering::Relaxed),
        pidfd: inherited::take(store.spawn_pidfd().load(Ordering::Relaxed)).ok(),
    });

    let (mut node, held) = take_over(parsed, options.command, call, store)?;
    // The snapshot of 0.4.1 does not tell its default budget from one that the owner has set.
    node.machine.allow(options.budget);
    // `done` counts the re-execs on request, such as upgrades. `broken` counts those after a fault.
    let reexec_counts = &mut node.status_writer.node.renewals;
    if fault == 0 {
        reexec_counts.done = reexec_counts.done.saturating_add(1);
        reexec_counts.refusal = None;
    } else {
        reexec_counts.broken = reexec_counts.broken.saturating_add(1);
    }

    node.finish_interrupted_work(spawn_record, held);
    if node.status_writer.node.table.reading {
        node.status_writer.node.table.reading = false;
        node.request_reload();
    }
    node.restart_replaced_logd();
    node.restart_replaced_jobd();
    node.save_snapshot();

    if fault != 0 {
        log_recovery(FaultReport { cause: fault, time: exec_time });
    } else if node.log_throttle.admit(time(), RESUME_THROTTLE_KEY) {
        let after = messages::format_duration(time().since(base::Time::from_nanos(exec_time)));
        log::info!("went on as version {} after {after}", env!("CARGO_PKG_VERSION"));
    }

    Ok(node)
}

/// Reads the last snapshot in `store`. Also returns its sequence number.
fn read(store: &SnapshotFile, options: &Options) -> Result<(ParsedSnapshot, u64), String> {
    let stored = store.last().map_err(|_| "there is no whole snapshot".to_owned())?;
    let text = String::from_utf8(stored.text).map_err(|_| "the snapshot is not a text".to_owned())?;
    let snapshot = Snapshot::parse(&text)?;

    let mut source = TableFiles::default();
    let mut saved_state = SavedNode::default();
    // These sections refer to no unit.
    let none = Table::default();
    snapshot.section(saved_state::FILES_SECTION, &none, &mut |codec| source.visit(codec))?;
    snapshot.section(saved_state::NODE_SECTION, &none, &mut |codec| saved_state.visit(codec))?;

    let first = |mistakes: Vec<String>| mistakes.into_iter().next().unwrap_or_default();
    let table =
        if source.texts.is_empty() { Table::default() } else { table_files::table(&source.texts).map_err(first)? };
    options.apply_verbosity();
    let table = assemble(table, saved_state.logd.as_deref(), &options.command);
    let former: Vec<Table> = source.former.iter().filter_map(|texts| table_files::table(texts).ok()).collect();
    let table = table.with_removed(&saved_state.behind, &former);

    snapshot.section(saved_state::SOCKETS_AND_PIPES_SECTION, &table, &mut |codec| {
        saved_state.sockets_and_pipes.visit(codec)
    })?;
    let take = &mut |name: &str, codec: &mut Codec<'_>| saved_state.processes.extend(SavedProcess::read(name, codec));
    snapshot.sections(PROCESS_SECTION, &table, take)?;

    let machine = snapshot.machine(table)?;
    Ok((ParsedSnapshot { machine, saved_state, source }, stored.number))
}

/// Creates the node from the snapshot, and takes over its descriptors.
fn take_over(
    parsed: ParsedSnapshot,
    command: Vec<OsString>,
    mut call: Invocation,
    store: SnapshotFile,
) -> Result<(Node, Pidfds), String> {
    let ParsedSnapshot { machine, saved_state, source } = parsed;
    let SavedNode {
        path,
        platform,
        logd,
        report,
        runtime,
        directory,
        lock,
        asked,
        answered,
        announced,
        behind: _,
        signal_state,
        limit,
        inherited,
        processes: saved_processes,
        sockets_and_pipes: SocketsAndPipes { sockets, pipes },
        stage,
        cgroups,
        to_logd,
        lost,
        swept,
        stop_signalled,
        sweep_again,
        log_throttle,
    } = saved_state;

    let take = |number: RawFd| {
        inherited::take(number).map_err(|error| format!("descriptor {number}: {}", logger::cause(&error)))
    };
    let signals = Signals::open().map_err(|errno| format!("signals: {}", errno.desc()))?;

    let mut processes = Processes::default();
    let mut held = Pidfds::new();
    let mut kills = Vec::new();
    let mut reaping = Reaping::default();
    for saved_process in saved_processes {
        let name = machine.unit(saved_process.unit).map(|unit| unit.name.clone());
        kills.extend(name.zip(saved_process.kills));
        let exec: Option<OwnedFd> = saved_process.exec.map(take).transpose()?;
        let ready_fd = saved_process.ready_fd.map(take).transpose()?.map(ReadyFd::from);
        if let Some(pidfd) = saved_process.pidfd.map(take).transpose()? {
            held.push((saved_process.pid.0, pidfd));
        }
        if let Some(started) = saved_process.polled {
            reaping.polled.add(saved_process.pid.0, started);
        }
        processes.insert(
            saved_process.pid.0,
            Process { unit: saved_process.unit, role: saved_process.role, exec, ready_fd, shared_with_child: None },
        );
    }

    let notify_sockets = NotifySockets::take_over(sockets, take)?;
    let logs = LogPipes::take_over(pipes, stage, take)?;
    let lock = lock.and_then(|number| take(number).ok());
    // An earlier version had no runtime directory if `/run` was not writable. Then try to create one now.
    let runtime =
        if runtime { RuntimeDirectory::resume(time(), directory, lock) } else { RuntimeDirectory::begin(time()) };
    // These descriptors belong to the command, which expects them under their numbers. If the command has been started
    // already, `register_process` closes them.
    let inherited = inherited.into_iter().filter_map(|number| take(number).ok()).map(IntoRawFd::into_raw_fd).collect();

    // Only the previous program used the other open descriptors.
    descriptor::close_inherited(descriptor::adopt_inherited());
    let null = fs::File::options().read(true).write(true).open("/dev/null").ok().map(IntoRawFd::into_raw_fd);
    if let Ok(path) = CString::new(path) {
        call.path = path;
    }

    logger::resume(lost);
    sys::program::own_limits::set_inherited(limit);
    fd_limit::raise(machine.table().units.len(), platform);
    if to_logd {
        logs.log_to_logd();
    }

    let context = SpawnContext::new(signal_state, command, inherited, null, platform);
    let manager = Manager::new(context.variable(MANAGER_SOCKET_VARIABLE), announced);
    // The absolute path that the first program found: the working directory may have changed since.
    let chosen = report.table.file.clone().map(PathBuf::from);
    let mut report = StatusWriter::new(runtime.directory(), report);
    report.asked = asked;
    report.answered = answered;

    let cgroups = Cgroups::take_over(cgroups, kills);
    let sweep = Sweep::new(swept, call.foreign.clone());
    let children = Children { cgroups, sweep, sweep_again, processes, reaping, stop_signalled };
    let node = Node {
        machine,
        source: TableFiles { chosen, ..source },
        platform,
        context,
        children,
        signals,
        notify_sockets,
        manager,
        logs,
        status_writer: report,
        runtime,
        log_throttle,
        reexec: Reexec { call, logd, store: Some(store), ..Reexec::default() },
        state: LoopState { more: true, ..LoopState::default() },
    };
    Ok((node, held))
}

impl Node {
    /// Restarts `logd` if the file of its program was replaced: an upgrade replaces both programs. The new `logd`
    /// continues reading where the old one stopped.
    fn restart_replaced_logd(&mut self) {
        // These calls may wait for a disk, as did the exec that started this program.
        let installed = self.reexec.logd.as_ref().and_then(|path| identity(Path::new(path)));
        let logd_pid = self.machine.last_units().next();
        let running = logd_pid.and_then(|Pid(pid)| identity(Path::new(&format!("/proc/{pid}/exe"))));
        if installed.is_some() && running.is_some() && installed != running {
            self.machine.restart_builtin_units();
        }
    }

    /// Restarts `jobd` if the file of its program was replaced. Running jobs continue, and the new `jobd` starts those
    /// that became due meanwhile.
    fn restart_replaced_jobd(&mut self) {
        let mut units = (0..).map(UnitId).zip(&self.machine.table().units);
        let Some((id, _)) = units.find(|(_, unit)| unit.starts_jobs()) else { return };
        let Some(Pid(pid)) = self.machine.main_process(id) else { return };
        let Some(running) = identity(Path::new(&format!("/proc/{pid}/exe"))) else { return };
        let installed = self.reexec.initctl().and_then(|path| identity(Path::new(&path)));
        let installed = installed.or_else(|| identity(&crate::children::spawn::first_in_path("initctl")?));
        if installed.is_some_and(|installed| installed != running) {
            self.machine.restart_replaced(id);
        }
    }

    /// Completes what the previous program had started. `spawn_record`: a process that it was creating. `held`: pidfds
    /// of processes that may be reaped already.
    fn finish_interrupted_work(&mut self, mut spawn_record: Option<UnfinishedSpawn>, mut held: Pidfds) {
        self.state.verdict = self.machine.verdict();
        self.machine.repeat_lost_queries();
        for (unit, role) in self.machine.unconfirmed_spawns() {
            let was_created = |spawn: &mut UnfinishedSpawn| spawn.key == spawn_key_of(unit, role) && spawn.pid > 1;
            match spawn_record.take_if(was_created) {
                Some(UnfinishedSpawn { key: _, exec, pid, pidfd }) => {
                    held.extend(pidfd.map(|pidfd| (pid, pidfd)));
                    let has_no_exec_pipe = exec.is_none();
                    // The descriptor on which the process was to report readiness was lost in the crash.
                    self.register_process(pid, Process { unit, role, exec, ready_fd: None, shared_with_child: None });
                    self.machine.handle(time(), Event::Spawned { unit, role, outcome: Ok(Pid(pid)) });
                    if has_no_exec_pipe {
                        self.dispatch(Event::Execed { pid: Pid(pid) });
                    }
                }
                None => self.perform(Action::Spawn { unit, role }),
            }
        }

        let wants_kernel_reaping = self.machine.goal().is_none() && reaping::prefers_kernel();
        let polled = std::mem::take(&mut self.children.reaping.polled);
        self.children.reaping = Reaping::begin(wants_kernel_reaping, held, self.children.processes.keys().copied());
        self.children.reaping.polled = polled;
        // Appended changes would not name the pidfds of these processes, so the next snapshot is written whole.
        self.reexec.last_snapshot = None;

        let gone: Vec<i32> =
            self.children.processes.keys().copied().filter(|pid| !self.children.reaping.knows(*pid)).collect();
        for pid in gone {
            self.dispatch(Event::Exited { pid: Pid(pid), how: ExitReason::Lost });
            self.children.processes.remove(pid);
        }
    }
}

/// A process that the previous program was creating when it crashed.
struct UnfinishedSpawn {
    /// Its unit and role, by [`spawn_key_of`].
    key: u64,
    exec: Option<OwnedFd>,
    /// 0 if it was not created.
    pid: i32,
    pidfd: Option<OwnedFd>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::reexec::saved_state;
    use base::Time;
    use sys::program::snapshot_memfd::SnapshotFile;
    use units::unit::{Action, Event, Table};

    /// The snapshot of a node of the first release, with a unit in each state and a table with every key.
    const SNAPSHOT: &str = include_str!("../../../../tests/data/golden/snapshot.toml");

    fn read_text(text: &str) -> Result<ParsedSnapshot, String> {
        let (volatile, stable) = text.split_at(text.find("[table]\n").expect("its table"));
        let mut store = SnapshotFile::new().expect("memory");
        store.save(volatile.as_bytes(), Some(stable.as_bytes())).expect("kept");
        let options = Options { command: vec!["bash".into()], ..Options::default() };
        read(&store, &options).map(|(parsed, _)| parsed)
    }

    #[test]
    fn a_snapshot_of_the_first_release_is_resumed() {
        let ParsedSnapshot { mut machine, saved_state, source, .. } = read_text(SNAPSHOT).unwrap();
        let now = Time::from_nanos(325_200_000_000);
        let states: Vec<String> =
            machine.views(now).iter().map(|view| format!("{} {}", view.name, view.state)).collect();
        let expected = "web up, mount done, once done, migrate starting, database starting, after waiting, fails backoff, \
                        broken failed, skipped skipped, all skipped, logd up, main up, deaf stopping";
        assert_eq!(states.join(", "), expected);
        assert_eq!((saved_state.report.table.generation, saved_state.processes.len(), source.former.len()), (2, 6, 1));

        // No unit is stopped by a timeout that its table does not have.
        let later = now + std::time::Duration::from_secs(1_800);
        machine.handle(later, Event::Tick);
        let actions: Vec<Action> = std::iter::from_fn(|| machine.next(later)).collect();
        assert!(actions.iter().all(|action| matches!(action, Action::Log(..))), "{actions:?}");

        // This program can read what it writes.
        let mut stored = String::new();
        machine.write(&mut stored);
        saved_state::write_section(saved_state::NODE_SECTION, &mut { saved_state }, &Table::default(), &mut stored);
        let rest = SNAPSHOT.find("[wires]").expect("the rest");
        stored.push_str(&SNAPSHOT[rest..]);
        let again = read_text(&stored).unwrap();
        assert_eq!(again.machine.digest(), machine.digest());
    }
}
