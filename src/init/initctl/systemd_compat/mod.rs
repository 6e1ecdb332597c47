//! Runs `initctl` under the name `systemctl` or `journalctl`: with the output and exit codes of systemd for all that
//! exists here, and a hint for all that does not.

pub(super) mod journalctl;
mod running_table;
pub(super) mod systemctl;
mod systemctl_commands;
pub(super) mod unsupported;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use env_logger::Target;
use log::LevelFilter;

/// Runs the command line `arguments` if `program` is `systemctl` or `journalctl`, and returns the exit code. `None` for
/// any other program.
pub(super) fn run(program: &OsStr, arguments: &mut dyn Iterator<Item = OsString>) -> Option<u8> {
    let start = |name| sys::logger::init(name, Target::Stderr, LevelFilter::Info);
    match Path::new(program).file_name()?.to_str()? {
        "systemctl" => {
            start("systemctl");
            Some(systemctl::run(arguments))
        }
        "journalctl" => {
            start("journalctl");
            Some(journalctl::run(arguments))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory, ValueEnum};

    use super::{journalctl, systemctl, unsupported};
    use kit::command_line::check;

    #[test]
    fn the_definitions_are_consistent() {
        check(&systemctl::CommandLine::command());
        check(&journalctl::CommandLine::command());
    }

    #[test]
    fn no_supported_name_is_listed_as_missing() {
        let options = |program: Command| {
            let mut names = Vec::new();
            for option in program.get_arguments() {
                let longs = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
                let shorts = option.get_short().into_iter().chain(option.get_all_short_aliases().unwrap_or_default());
                names.extend(longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}"))));
            }
            names
        };

        for (supported, missing) in [
            (systemctl::Verb::value_variants().iter().map(|verb| verb.name()).collect(), unsupported::COMMANDS),
            (options(systemctl::CommandLine::command()), unsupported::OPTIONS),
            (options(journalctl::CommandLine::command()), unsupported::JOURNALCTL_OPTIONS),
        ] {
            let mut all: Vec<&str> = missing.iter().flat_map(|(names, _)| *names).copied().collect();
            all.extend(supported.iter().map(String::as_str));
            all.sort_unstable();
            // No name occurs twice.
            assert!(all.windows(2).all(|pair| pair.first() != pair.last()), "{all:?}");
        }
    }
}
