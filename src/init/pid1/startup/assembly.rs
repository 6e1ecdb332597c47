//! Makes the node from a unit table and the command line.

use std::ffi::OsString;
use std::fs;
use std::os::fd::IntoRawFd;
use std::path::{Path, PathBuf};

use log::LevelFilter;

use super::detect_container::Platform;
use super::options::Options;
use super::{boot, table_choice};
use crate::children::cgroup::Cgroups;
use crate::children::cgroup_delegation::prepare_cgroups;
use crate::children::spawn::{SpawnContext, first_in_path};
use crate::children::sweep::{self, ForeignChild};
use crate::event_loop::Node;
use crate::exit;
use crate::logs::logger;
use crate::reexec::{Invocation, Reexec};
use crate::table::table_files::TableFiles;
use crate::table::table_loader::{Failure, Host, Loaded};
use sys::program::{arguments, reexec};
use sys::{descriptor, process};
use units::unit::{Event, Table};

pub(crate) const LOG_DIRECTORY: &str = "/var/log/cluster-os";

/// Starts a new node with the table that was `read`. It is not inlined, so that its locals do not stay in the caller's
/// stack frame, which exists as long as the node.
///
/// # Errors
/// The exit status, if nothing was started.
#[inline(never)]
pub(crate) fn start_node(
    read: Result<Option<Loaded>, Failure>,
    options: Options,
    host: Host,
    foreign: Vec<ForeignChild>,
) -> Result<Box<Node>, u8> {
    let Host { signal_state, platform } = host;
    let is_machine = platform == Platform::Appliance;
    let has_table = is_machine || matches!(read, Ok(Some(_)));
    let mut inherited = descriptor::adopt_inherited();
    let call = Invocation::new(options.passed_arguments, foreign);

    let mut mounts = None;
    if has_table && process::own_pid() == 1 {
        (_, mounts) = boot::run(is_machine);
    }
    logger::reopen();
    reexec::set_fault_output(logger::console());

    if has_table {
        table_choice::refuse_wrap_options(&options, platform)?;
    }
    let Loaded { table, texts, skips } = table_choice::or_fallback(read, &options, host)?;
    let source = TableFiles { chosen: table_choice::chosen_file(&options), texts, former: Vec::new() };
    if options.command.is_empty() {
        descriptor::close_inherited(std::mem::take(&mut inherited));
        // PID 1 leaves its working directory, whose file system could not be unmounted otherwise.
        let _ = std::env::set_current_dir("/");
    }

    let logd = find_logd();
    apply_verbosity(&options);
    let table = assemble(table, logd.as_deref(), &options.command);
    let null = fs::File::options().read(true).write(true).open("/dev/null").ok().map(IntoRawFd::into_raw_fd);
    let context = SpawnContext::new(signal_state, options.command, inherited, null, platform);
    let cgroups = Cgroups::new(prepare_cgroups(is_machine, mounts));
    let reexec = Reexec { call, logd, ..Reexec::default() };
    let mut node =
        Node::new((table, skips), source, context, platform, cgroups, reexec).map(Box::new).map_err(|errno| {
            log::error!("unable to read signals: {}; nothing was started", errno.desc());
            exit::INTERNAL
        })?;
    if let Some(budget) = options.budget {
        node.machine.allow(budget);
    }
    node.warn_of_short_budget();
    node.dispatch(Event::Tick);

    // Work for which no unit waits follows after the start of the first units.
    node.publish();
    node.cgroups.log_missing_features(node.machine.table());
    if let Some(initctl) = node.reexec.initctl() {
        warn_of_other_initctl(&initctl);
    }
    if sweep::children().is_none() {
        log::warn!(
            "unable to see our children: there is no /proc of ours; at the end orphans are killed without a grace"
        );
    }
    Ok(node)
}

pub(crate) fn apply_verbosity(options: &Options) {
    if options.verbose > 0 {
        log::set_max_level(LevelFilter::Debug);
    }
}

/// Adds the built-in units to the table: `logd`, and the command of the command line.
pub(crate) fn assemble(table: Table, logd: Option<&str>, command: &[OsString]) -> Table {
    let table = match logd {
        Some(path) => table.with_logd([path, "--dir", LOG_DIRECTORY, "--stdout"].map(str::to_owned).to_vec()),
        None => table,
    };
    table.with_main(command.iter().map(|word| word.to_string_lossy().into_owned()).collect())
}

/// The path of our program. Without `/proc` it is `argv[0]`, if that has a directory.
fn own_program_path() -> Option<PathBuf> {
    if let Ok(path) = fs::read_link("/proc/self/exe") {
        return Some(path);
    }
    let name = PathBuf::from(arguments::own_name());
    if name.components().count() > 1 { Some(name) } else { None }
}

/// Finds the program `logd`, beside our own program or in `PATH`.
fn find_logd() -> Option<String> {
    let beside = own_program_path().and_then(|own| Some(own.parent()?.join("logd")));
    let found = beside.filter(|path| path.is_file()).or_else(|| first_in_path("logd"));
    if found.is_none() {
        log::warn!(
            "unable to find logd: it is neither beside clusteros-init nor in PATH; units write to our output, and nothing is kept"
        );
    }
    found.map(|path| path.display().to_string())
}

/// Warns if `PATH` leads to another `initctl` than `ours`. Base images of Ubuntu have an `initctl` that only exits with
/// 0.
fn warn_of_other_initctl(ours: &str) {
    let Some(first) = first_in_path("initctl").filter(|first| first != Path::new(ours)) else { return };
    // A file of the same length is taken for a copy of our `initctl`, or for a link to it.
    let length = |path: &Path| fs::metadata(path).map(|file| file.len()).ok();
    let Some(own_length) = length(Path::new(ours)) else { return };
    if length(&first) != Some(own_length) {
        log::warn!(
            "{} comes before {ours} in PATH, so a healthcheck with initctl asks another program; delete that file, or \
             install ours in /usr/local/bin",
            first.display()
        );
    }
}
