//! The first steps of the init, which a command and a unit table have in common.

use std::ffi::CStr;
use std::path::Path;

use log::LevelFilter;

use crate::children::sweep::ForeignChild;
use crate::common::platform::Platform;
use crate::common::{exit, logger};
use crate::options::Options;
use crate::reexec::rescue;
use sys::program::{arguments, entry_point};
use sys::{SignalState, descriptor, process};

/// The signal state and the parent with which this process was started.
#[derive(Clone, Copy)]
pub struct Inherited {
    pub signal_state: SignalState,
    pub parent: i32,
}

impl Inherited {
    /// Must be the first call of the program: the kernel discards a signal to a PID 1 that neither blocks nor handles it.
    pub fn take() -> Inherited {
        let signal_state = entry_point::block_all();
        descriptor::fill_stdio();
        logger::start(LevelFilter::Info);
        Inherited { signal_state, parent: process::parent() }
    }
}

/// Our name in lists of processes, independent of the name of our program's file. Clients find PID 1 by it.
/// In the place of supervisord it has that name, which probes and init scripts look for.
fn process_name() -> &'static CStr {
    if Path::new(arguments::own_name()).ends_with("supervisord") { c"supervisord" } else { c"clusteros-init" }
}

/// Sets the name of this process, and installs the handlers for panics and faults.
pub fn arm(platform: Platform, foreign: &[ForeignChild]) {
    process::set_name(process_name());
    rescue::arm(platform, foreign);
}

/// Becomes a subreaper, if this is not PID 1 and the options ask for it.
pub fn adopt_orphans(options: &Options) {
    if process::own_pid() != 1
        && options.adopts(|name| std::env::var_os(name))
        && let Err(errno) = process::become_subreaper()
    {
        log::warn!("unable to become a subreaper: {}; orphans are left to another init", errno.desc());
    }
}

/// Sets the parent-death signal of `-p`. After a recovery from a fault, that signal is still set, and nothing is done.
///
/// # Errors
/// The exit status, if `parent` has exited already.
pub fn follow_parent(options: &Options, parent: i32) -> Result<(), u8> {
    if options.resume_command.is_some() {
        return Ok(());
    }
    let Some(signal) = options.parent_death else { return Ok(()) };

    match process::set_parent_death_signal(parent, signal.0) {
        Ok(true) => {}
        Ok(false) => {
            log::error!("unable to run for our parent: it has ended already; nothing was started");
            return Err(u8::try_from(signal.0).map_or(exit::INTERNAL, |number| number.saturating_add(128)));
        }
        Err(errno) => {
            log::warn!("unable to set the parent-death signal: {}; the parent's exit is not noticed", errno.desc());
        }
    }
    Ok(())
}
