//! PID 1: performs what the state machine of [`units::unit`] decides.
//!
//! This process waits in exactly one place, `event_loop.rs`. It never waits for another process, a pipe, a console or a
//! disk: a call that can block belongs in a unit. It has one thread. Decisions that need no system call belong in the
//! pure crate [`units`].
//!
//! # The event loop
//!
//! ```text
//! poll -> Event -> machine.handle(now, event) -> drain machine.next(now) -> perform each Action
//!      -> sleep until machine.deadline()
//! ```
//!
//! PID 1 answers `Spawn` with `Spawned` at once, so it knows a pid before it can reap it. [`sys`] describes what a
//! child does between clone and exec.
//!
//! A single command without options starts earlier, before libc is initialised ([`sys::program::early_start`]). The
//! event loop then adopts it.
//!
//! A child also reads the unit table, and evaluates `when`. At a reload it is a new instance of the program
//! (`table/table_reader.rs`), whose result PID 1 takes from memory after its exit. At boot it shares PID 1's memory
//! (`table/table_loader.rs`, [`sys::spawn::worker_process`]), and is not needed if the files are in memory or on the
//! root mount.
//!
//! # The exit of a process
//!
//! PID 1 first handles what the process sent (exec pipe, notify socket). It then reads the exit status without reaping
//! (`WNOWAIT`), handles the event, performs the actions, and reaps last. Until then the zombie holds its pid and
//! process group id, so PID 1 can kill the rest of the group, and never signals a reused pid.
//!
//! Leftover processes get the stop signal and a grace period (`src/init/units/unit/machine/leftover_processes.rs`). The
//! kernel does not reuse a group id while the group has a member. PID 1 finds the unit's other processes by its cgroup,
//! or by an inherited marker rlimit (`children/unit_members.rs`).
//!
//! Where the kernel reaps (`children/reaping.rs`), PID 1 tracks its children by pidfds. A pidfd is never reused, hangs
//! up once the process is reaped, reports the exit status, and takes signals. An orphan's exit then costs PID 1
//! nothing. The loop reaps during a shutdown, before Linux 6.16 (the appliance has 6.1), with `-w` or `-vv`, and where
//! seccomp refuses clone3 (Docker before 20.10.10).
//!
//! If a process that `MAINPID` named has another parent, PID 1 misses its exit status in two cases: before Linux 6.15,
//! if the parent reaps it at once; and if PID 1 lacks `CAP_SYS_PTRACE`, the unit has another `user`, and the parent
//! does not reap it at once. That counts as a failure and is retried, regardless of `success-exit` and
//! `permanent-exit`, without delay if the process ran for a second.
//!
//! Without pidfds, PID 1 polls such a process (`children/polled_processes.rs`).
//!
//! When the main process of a unit with a `pid-file` exits, PID 1 reads that file itself, but only if it is in memory
//! or on the root mount.
//!
//! # The snapshot
//!
//! A memfd ([`sys::program::snapshot_memfd`]) always holds PID 1's whole state: the state machine
//! ([`units::unit::snapshot`]), processes and descriptors (`reexec/saved_state.rs`), and the table's text. An upgrade
//! in place and crash recovery both re-execute the program with that descriptor (`reexec/resume.rs`).
//!
//! - PID 1 updates the snapshot after each event, and before each spawn, so its successor repeats and forgets nothing.
//!   Simultaneous exits cause one update.
//! - An update appends the units and processes that changed. When the appended part is three times the size of the last
//!   full snapshot, PID 1 writes a full one.
//! - The kernel itself writes a new child's pid into the file (`CLONE_PARENT_SETTID`).
//! - A failed update invalidates the snapshot. Until the next one succeeds, a fault makes PID 1 a bare reaper.
//! - PID 1 closes a descriptor only after writing a snapshot without it.
#![forbid(unsafe_code)]

use std::ffi::{CStr, CString, OsString};
use std::fs;
use std::os::fd::{IntoRawFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use log::LevelFilter;

use children::spawn::{self, first_in_path};
use children::sweep::{self, ForeignChild};
use children::{cgroup, cgroup_delegation};
use event_loop::Node;
use logs::logger;
use reexec::{Invocation, RESUME_OPTION, Reexec, rescue, resume};
use startup::assembly::{assemble, wrapping};
use startup::detect_container::{self, Platform};
use startup::options::{self, Options, Task};
use startup::{boot, nested_instance};
use sys::machine::power;
use sys::{SignalState, descriptor, process, signal};
use table::table_loader::{Failure, Host, Loaded};
use table::{table_files, table_reader};
use units::control::status::is_private_directory;
use units::control::{CompatInit, WrapOptions, usage};
use units::unit::Event;

mod children;
mod clock;
mod control;
mod event_loop;
mod halt;
mod init_compat;
mod logs;
mod reexec;
mod startup;
mod table;

#[cfg(test)]
#[path = "../../../tests/kit/skip.rs"]
mod skip;

/// Exit statuses of our own, as opposed to those of the command.
mod exit {
    /// Success.
    pub const OK: u8 = 0;
    /// The command line is wrong.
    pub const USAGE: u8 = 64;
    /// PID 1 itself failed.
    pub const INTERNAL: u8 = 70;
    /// The unit table is invalid, or there is nothing to do.
    pub const CONFIGURATION: u8 = 78;
}

/// Runs `clusteros-init`, and returns its exit status.
pub fn run(version: &'static str) -> u8 {
    // This comes first: the kernel discards a signal to a PID 1 that neither blocks nor handles it.
    let signal_state = sys::program::entry_point::block_all();
    descriptor::fill_stdio();
    // After a re-exec, the snapshot names the inherited descriptors.
    let is_reexec =
        std::env::args_os().nth(1).is_some_and(|word| word.as_bytes().starts_with(RESUME_OPTION.as_bytes()));
    let inherited = if is_reexec { Vec::new() } else { descriptor::adopt_inherited() };
    logger::start(LevelFilter::Info);
    let parent = process::parent();
    let platform = detect_container::detect();
    let mut arguments = std::env::args_os();
    let own = arguments.next();
    let own = own.and_then(|path| CString::new(path.into_vec()).ok());
    if let Err(errno) = sys::program::reexec::open_own_program(own.as_deref()) {
        log::warn!("unable to keep our own program open: {}; a broken init reaps in place", errno.desc());
    }
    let argument_count = arguments.len();
    let (mut options, understood) = match options::parse(arguments) {
        Ok(options) => {
            let ignored_count =
                if options.platform.unwrap_or(platform) == Platform::Appliance { options.command.len() } else { 0 };
            (options, argument_count.saturating_sub(ignored_count))
        }
        // The kernel passes the words of its command line that it does not know to PID 1.
        Err(text) if platform == Platform::Appliance => {
            log::warn!("{text}; the command line is ignored");
            (Options::default(), 0)
        }
        Err(text) => {
            log::error!("{text}; see clusteros-init --help");
            return options::usage_status(exit::USAGE);
        }
    };
    if let Some(number) = options.check_snapshot {
        return resume::check(number, options);
    }
    let foreign = if is_reexec || options.task == Task::Rescue {
        std::mem::take(&mut options.spare)
    } else {
        ForeignChild::find()
    };
    // Arguments that were not understood are not passed to the next program.
    let call = Invocation::new(std::env::args_os().take(1 + understood), foreign);
    let machine = platform == Platform::Appliance;
    let platform = options.platform.unwrap_or(platform);
    if platform == Platform::Appliance {
        // If this is refused, Ctrl-Alt-Del makes the kernel reboot the machine at once.
        let _ = power::catch_ctrl_alt_del();
    }
    let given = Inherited { signal_state, inherited, parent };
    let status = match options.task {
        // On a machine the program always runs as the init, whatever the kernel's command line contains.
        Task::Help | Task::Version | Task::License | Task::Check | Task::ReadTable if machine => {
            run_init(options, platform, call, given)
        }
        Task::Help => print(1, &usage::help()),
        Task::Version => {
            let (output, text) = options::version(options::peer(), version);
            print(output, text)
        }
        Task::License => print(1, concat!("clusteros-init is under ", env!("CARGO_PKG_LICENSE"), "\n")),
        Task::Check => check(&options),
        Task::Rescue => {
            process::set_name(process_name());
            rescue::reap(platform, call.foreign)
        }
        Task::ReadTable => read_table(&options, platform, given.signal_state),
        Task::Run => run_init(options, platform, call, given),
    };
    // If PID 1 exits, the kernel panics.
    if machine { rescue::reap(platform, Vec::new()) } else { status }
}

/// Our name in lists of processes, independent of the name of our program's file. Clients find PID 1 by it.
/// In the place of supervisord it has that name, which probes and init scripts look for.
fn process_name() -> &'static CStr {
    let is_supervisord = std::env::args_os().next().is_some_and(|own| Path::new(&own).ends_with("supervisord"));
    if is_supervisord { c"supervisord" } else { c"clusteros-init" }
}

/// The signal state, the descriptors and the parent with which this process was started.
struct Inherited {
    signal_state: SignalState,
    inherited: Vec<RawFd>,
    parent: i32,
}

/// Runs as an init until the node has shut down. Returns the exit status.
fn run_init(mut options: Options, platform: Platform, call: Invocation, given: Inherited) -> u8 {
    process::set_name(process_name());
    if let Some(level) = options.log_level {
        log::set_max_level(level);
    }
    let (resume, drill) = (options.resume.take(), options.drill);
    rescue::arm(platform, &call.foreign);
    let started = match resume {
        Some(number) => restore_node(number, options, platform, call),
        None => start_node(options, platform, call, given),
    };
    let (node, wrap) = match started {
        Ok(started) => started,
        Err(status) => return status,
    };
    // The node is never dropped, because it lives as long as the process.
    let node = Box::leak(node);
    let mut verdict = node.run(drill);
    node.runtime.end();
    if let Some(private) = node.source.chosen.as_deref().and_then(private_directory_of) {
        let _ = fs::remove_dir_all(private);
    }
    if wrap.is_some() {
        verdict.status = node.wrap.status(verdict.status);
    }
    halt::halt(verdict)
}

/// The directory of `table`, if `initctl run` has created it. The name alone is no proof, as a user may have chosen it.
fn private_directory_of(table: &Path) -> Option<&Path> {
    let directory = table.parent().filter(|directory| is_private_directory(directory))?;
    let is_in_place = matches!(directory.parent()?.to_str()?, "/run" | "/tmp" | "/dev/shm");
    // A program that has emptied the directory has removed both files.
    (is_in_place && (directory.join("record.json").exists() || !table.exists())).then_some(directory)
}

/// A running node and its settings for a command without a unit table, or an exit status if nothing runs.
type StartResult = Result<(Box<Node>, Option<WrapOptions>), u8>;

/// Restores the node from the snapshot of the previous program.
#[inline(never)]
fn restore_node(number: RawFd, options: Options, platform: Platform, call: Invocation) -> StartResult {
    let foreign = call.foreign.clone();
    match resume::restore(number, options, call) {
        Ok((node, wrap)) => Ok((Box::new(node), wrap)),
        Err(why) => {
            sys::program::reexec::set_resume_argv(None);
            log::error!("unable to go on: {why}; keeping the children and reaping, no unit is started again");
            Err(rescue::reap(platform, foreign))
        }
    }
}

/// Starts a new node. Not inlined: the stack frame of the caller exists as long as the node, that of this function does
/// not.
#[inline(never)]
fn start_node(mut options: Options, platform: Platform, call: Invocation, given: Inherited) -> StartResult {
    let Inherited { signal_state, mut inherited, parent } = given;
    // An absolute path, because PID 1 may change its working directory before a reload.
    let chosen = options.units.as_ref().map(|file| std::path::absolute(file).unwrap_or_else(|_| file.clone()));
    if process::own_pid() != 1
        && let Some(file) =
            chosen.as_deref().or(options.reads_default_table.then_some(table_files::TABLE_FILE.as_ref()))
        && let Some(runner) = nested_instance::ancestor_running(file)
    {
        log::error!(
            "unable to start {}: process {runner}, below which this one runs, has started that unit table already; \
             type a command without --units",
            file.display()
        );
        return Err(options::usage_status(exit::CONFIGURATION));
    }
    let mut command = std::mem::take(&mut options.command);
    if platform == Platform::Appliance && !command.is_empty() {
        // The kernel passes the words of its command line that it does not know to PID 1.
        log::warn!(
            "unable to run {} from the kernel's command line: this is a machine; ignored",
            command.join(&OsString::from(" ")).display()
        );
        command.clear();
    }
    if process::own_pid() != 1
        && options.adopts(|name| std::env::var_os(name))
        && let Err(errno) = process::become_subreaper()
    {
        log::warn!("unable to become a subreaper: {}; orphans are left to another init", errno.desc());
    }
    // Only PID 1 reads the default table unasked. Otherwise this program, started by a unit, a script or `docker exec`,
    // would start every unit again. A table that is there only since the command was started is not read either.
    let is_named = chosen.is_some() || options.reads_default_table;
    let reads_table = is_named || process::own_pid() == 1 && !sys::program::early_start::has_started();
    let host = Host { signal_state, platform };
    let has_command = !command.is_empty() || options.wrap.pause;
    if chosen.is_some() || !is_named && has_command && options.wrap.peer.is_none() && process::own_pid() != 1 {
        nested_instance::warn_of_unread_table(chosen.as_deref());
    }
    let read = match reads_table.then(|| host.table(options.units.as_deref(), has_command)) {
        None => Ok(None),
        // An image may have the programs of a node, but neither a table nor a command.
        Some(Ok(None)) if !has_command && options.wrap.peer.is_none() && platform == Platform::Container => {
            host.built_in().inspect(|found| {
                if found.is_some() {
                    log::info!(
                        "there is neither a command nor {}; starting the built-in table of a node",
                        table_files::TABLE_FILE
                    );
                }
            })
        }
        Some(read) => read,
    };
    // Nothing is mounted for a command without a table, nor if this process is not PID 1.
    let has_table = matches!(read, Ok(Some(_)));
    let mut mounts = None;
    if process::own_pid() == 1 && (platform == Platform::Appliance || has_table) {
        (_, mounts) = boot::run(platform == Platform::Appliance);
        logger::reopen();
        sys::program::reexec::set_fault_output(logger::console());
    }
    if let Some(option) = &options.wrapping
        && (has_table || platform == Platform::Appliance)
    {
        let why =
            format!("unable to use the option {option} with a unit table: it is for a command without a unit table");
        if platform == Platform::Container {
            log::error!("{why}; see clusteros-init --help");
            return Err(options::usage_status(exit::USAGE));
        }
        log::warn!("{why}; ignored");
    } else if let Some(signal) = options.parent_death {
        match process::set_parent_death_signal(parent, signal.0) {
            Ok(true) => {}
            Ok(false) => {
                log::error!("unable to run for our parent: it has ended already; nothing was started");
                return Err(u8::try_from(signal.0).map_or(exit::INTERNAL, |number| number.saturating_add(128)));
            }
            Err(errno) => {
                log::warn!("unable to set the parent-death signal: {}; the parent's exit is not noticed", errno.desc())
            }
        }
    }
    let loaded = match (read, platform) {
        (Ok(None), _) if !reads_table && !has_command => {
            log::error!(
                "unable to find anything to do: only PID 1 reads {table} by itself, and this is process {pid}; type a command, or --units {directory}",
                directory = table_files::TABLE_DIRECTORY,
                table = table_files::TABLE_FILE,
                pid = process::own_pid(),
            );
            return Err(options::usage_status(exit::CONFIGURATION));
        }
        (Ok(None), Platform::Container) if !has_command => {
            log::error!(
                "unable to find anything to do: there is neither a command nor {}; see --help",
                table_files::TABLE_FILE
            );
            return Err(options::usage_status(exit::CONFIGURATION));
        }
        (Ok(None), Platform::Appliance) => {
            log::error!("unable to find {}", table_files::TABLE_FILE);
            Some(host.fallback(true))
        }
        (Ok(Some(loaded)), Platform::Appliance) => {
            host.save_last_good(&loaded.texts);
            Some(loaded)
        }
        (Ok(loaded), Platform::Container) => loaded,
        (Err(Failure::Interrupted), _) => {
            log::info!("told to end before the unit table was read; nothing was started");
            return Err(exit::OK);
        }
        (Err(Failure::Mistakes(mistakes)), Platform::Container) => {
            log_errors(&mistakes);
            return Err(exit::CONFIGURATION);
        }
        (Err(Failure::Mistakes(mistakes)), Platform::Appliance) => {
            log_errors(&mistakes);
            Some(host.fallback(false))
        }
    };
    let has_table = loaded.is_some();
    let Loaded { table, texts, skips } = loaded.unwrap_or_default();
    if command.is_empty() {
        descriptor::close_inherited(inherited.split_off(0));
        // PID 1 leaves its working directory, whose file system could not be unmounted otherwise.
        let _ = std::env::set_current_dir("/");
    }
    let logd = if has_table { logd() } else { None };
    let null = fs::File::options().read(true).write(true).open("/dev/null").ok();
    let wrap = wrapping(&mut options, has_table);
    let table = assemble(table, logd.as_deref(), &command, wrap.as_ref());
    let mut context =
        spawn::SpawnContext::new(signal_state, command, inherited, null.map(IntoRawFd::into_raw_fd), platform);
    if wrap.as_ref().and_then(|wrap| wrap.peer).is_some_and(CompatInit::changes_to_root_directory) {
        context.leave_working_directory();
    }
    let source = table_files::TableFiles { chosen, texts, former: Vec::new() };
    let cgroups = cgroup::Cgroups::new(
        wrap.is_none().then(|| cgroup_delegation::prepare_cgroups(platform == Platform::Appliance, mounts)),
    );
    let reexec = Reexec { call, logd, ..Reexec::default() };
    match Node::new((table, skips), source, context, platform, wrap.clone(), cgroups, reexec) {
        Ok(node) => {
            let mut node = Box::new(node);
            if let Some(budget) = options.budget {
                node.machine.allow(budget);
            }
            if wrap.is_none() {
                node.warn_of_short_budget();
            }
            // Work for which no unit waits follows after the start of the first units.
            node.dispatch(Event::Tick);
            node.publish();
            if wrap.is_none() {
                node.cgroups.log_missing_features(node.machine.table());
            }
            if let Some(initctl) = node.reexec.initctl() {
                warn_of_other_initctl(&initctl);
            }
            if has_table && sweep::children().is_none() {
                log::warn!(
                    "unable to see our children: there is no /proc of ours; at the end orphans are killed without a grace"
                );
            }
            Ok((node, wrap))
        }
        Err(errno) => {
            log::error!("unable to read signals: {}; nothing was started", errno.desc());
            Err(exit::INTERNAL)
        }
    }
}

/// `--read-table`: reads the unit table for the reload of another process. Returns the exit status.
fn read_table(options: &Options, platform: Platform, signal_state: SignalState) -> u8 {
    signal::restore(signal_state);
    let context = spawn::SpawnContext::new(signal_state, Vec::new(), Vec::new(), None, platform);
    if table_reader::run(&context, platform, options.units.as_deref()) { exit::OK } else { exit::INTERNAL }
}

/// `--check`: prints the number of units, or every error in the table. Returns the exit status.
fn check(options: &Options) -> u8 {
    let texts =
        table_files::texts(options.units.as_deref()).map_err(|text| vec![format!("{text}; nothing was checked")]);
    match texts.and_then(|texts| table_files::table(&texts)) {
        Ok(table) => print(1, &format!("{} units, no mistake\n", table.units.len())),
        Err(mistakes) => {
            log_errors(&mistakes);
            exit::CONFIGURATION
        }
    }
}

fn log_errors(mistakes: &[String]) {
    for mistake in mistakes {
        log::error!("{mistake}");
    }
}

/// Finds the program `logd`, beside our own program or in `PATH`.
fn logd() -> Option<String> {
    // Without `/proc`, our program's directory is taken from `argv[0]`, if that is a path.
    let called = || std::env::args_os().next().map(PathBuf::from).filter(|own| own.components().count() > 1);
    let own = fs::read_link("/proc/self/exe").ok().or_else(called);
    let beside = own.and_then(|own| Some(own.parent()?.join("logd")));
    let found = beside.filter(|path| path.is_file()).or_else(|| first_in_path("logd"));
    if found.is_none() {
        log::warn!(
            "unable to find logd: it is neither beside clusteros-init nor in PATH; units write to our output, and nothing is kept"
        );
    }
    found.map(|path| path.display().to_string())
}

/// Warns if `PATH` leads to another `initctl` than `ours`. Base images of Ubuntu have one that only exits with 0.
fn warn_of_other_initctl(ours: &str) {
    let Some(first) = first_in_path("initctl").filter(|first| first != Path::new(ours)) else { return };
    // A copy or a link of ours has its length.
    let length = |path: &Path| fs::metadata(path).map(|file| file.len()).ok();
    if length(Path::new(ours)).is_some_and(|own| Some(own) != length(&first)) {
        log::warn!(
            "{} comes before {ours} in PATH, so a healthcheck with initctl asks another program; delete that file, or \
             install ours in /usr/local/bin",
            first.display()
        );
    }
}

/// Prints `text`, and returns the exit status for success.
fn print(output: RawFd, text: &str) -> u8 {
    // If the write fails, there is nowhere to report it.
    let _ = descriptor::write_once(output, text.as_bytes());
    exit::OK
}
