//! Makes the parts of a node from a unit table and the command line.

use std::fs;
use std::os::fd::IntoRawFd;
use std::path::PathBuf;

use super::{boot, table_choice};
use crate::children::cgroup::Cgroups;
use crate::children::cgroup_delegation::prepare_cgroups;
use crate::children::spawn::{SpawnContext, first_in_path};
use crate::children::sweep::ForeignChild;
use crate::common::logger;
use crate::common::platform::Platform;
use crate::node::Parts;
use crate::options::Options;
use crate::reexec::Invocation;
use crate::table::builtin_units::assemble;
use crate::table::table_files::TableFiles;
use crate::table::table_loader::{Failure, Host, Loaded};
use sys::program::{arguments, reexec};
use sys::{descriptor, process};

/// Prepares the host for a new node with the table that was `read`. It is not inlined, so that its locals do not stay
/// in the caller's stack frame, which exists as long as the node.
///
/// # Errors
/// The exit status, if nothing was started.
#[inline(never)]
pub(crate) fn prepare(
    read: Result<Option<Loaded>, Failure>,
    options: Options,
    host: Host,
    foreign: Vec<ForeignChild>,
) -> Result<Parts, u8> {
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
    options.apply_verbosity();
    let table = assemble(table, logd.as_deref(), &options.command);
    let null = fs::File::options().read(true).write(true).open("/dev/null").ok().map(IntoRawFd::into_raw_fd);
    let context = SpawnContext::new(signal_state, options.command, inherited, null, platform);
    let cgroups = Cgroups::new(prepare_cgroups(is_machine, mounts));
    Ok(Parts { table, skips, source, context, platform, cgroups, call, logd, budget: options.budget })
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
