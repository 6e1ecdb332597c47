//! `clusteros-wrap`: the command line of `clusteros-init`, without unit tables. The linker leaves out all code that
//! only unit tables need.

use std::path::Path;

use crate::common::exit;
use crate::common::output::{LICENSE, print};
use crate::common::platform::Platform;
use crate::options::{self, Options, Task};
use crate::startup::preparation::{self, Inherited};
use crate::table::table_files;
use crate::{command, reexec};
use sys::process;
use units::control::usage;

/// Runs `clusteros-wrap`, and returns its exit status.
pub fn run(version: &'static str) -> u8 {
    let inherited = Inherited::take();
    let mut options = match options::parse_own() {
        Ok(options) => options,
        Err(text) => {
            log::error!("{text}; see clusteros-wrap --help");
            return options::usage_status(exit::USAGE);
        }
    };

    let foreign = options.foreign_children();

    match options.task {
        Task::Help => print(1, &usage::wrap_help()),
        Task::Version => {
            let (output, text) = options::version(options.wrap.peer, version);
            print(output, text)
        }
        Task::License => print(1, LICENSE),
        Task::Rescue => reexec::rescue::run(Platform::Container, foreign),
        _ if asks_for_table(&options) => refuse("use a unit table", exit::USAGE),
        _ if options.resume_command.is_none() && has_default_table(&options) => {
            refuse("start the units in /etc/cluster-os", exit::CONFIGURATION)
        }
        _ if !options.has_command() => {
            log::error!(
                "unable to find anything to do: there is no command; give one, or for a unit table, use clusteros-init"
            );
            options::usage_status(exit::CONFIGURATION)
        }
        _ => {
            preparation::arm(Platform::Container, &foreign);
            preparation::adopt_orphans(&options);
            match preparation::follow_parent(&options, inherited.parent) {
                Ok(()) => command::run(options, inherited.signal_state, foreign, command::CodePages::Keep),
                Err(status) => status,
            }
        }
    }
}

/// Whether an option needs support for unit tables. That includes the options with which a `clusteros-init` upgrades
/// itself in place.
fn asks_for_table(options: &Options) -> bool {
    options.task != Task::Run
        || options.units.is_some()
        || options.reads_default_table
        || options.platform == Some(Platform::Appliance)
        || options.resume.or(options.check_snapshot).is_some()
}

/// Whether `clusteros-init` would start a table in our place. As Docker's or Podman's init we ignore the table, because
/// our command may be the `clusteros-init` that runs it.
fn has_default_table(options: &Options) -> bool {
    options.wrap.peer.is_none()
        && process::own_pid() == 1
        && Path::new(table_files::TABLE_DIRECTORY).exists()
        && (Path::new(table_files::TABLE_FILE).symlink_metadata().is_ok() || table_files::has_drop_ins())
}

fn refuse(what: &str, status: u8) -> u8 {
    log::error!("unable to {what}: clusteros-wrap only runs a command; for a unit table, use clusteros-init");
    options::usage_status(status)
}
