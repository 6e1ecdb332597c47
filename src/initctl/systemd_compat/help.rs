//! The help of `systemctl` and `journalctl`: clap's, and what is missing from systemd's programs.

use clap::CommandFactory;

use super::unsupported::{self, Unsupported};
use super::{journalctl, systemctl};
use crate::display::systemd::CODES;
use cli::help::{page, section};

/// The description of `systemctl`, for its help and its man page.
pub(crate) const SYSTEMCTL: &str = "\
This is initctl of clusteros-init under the name systemctl. It has the output and exit codes of systemd, and names an \
alternative for everything that is missing. NAME and NAME.service are the same unit. In names, * and ? match any text and \
any letter.";

/// The description of `journalctl`, for its help and its man page.
pub(crate) const JOURNALCTL: &str = "\
This is initctl of clusteros-init under the name journalctl. It shows the output of units, the oldest line first, with its time \
(UTC), and with the name of the unit if there are several. -u init shows the lines of PID 1 itself.";

/// The output of `systemctl --help`.
pub(super) fn systemctl() -> String {
    let commands = section("Commands", &systemctl::commands());
    let sections = commands + &missing(&[unsupported::COMMANDS, unsupported::OPTIONS]) + &section("Exit codes", CODES);
    page(systemctl::CommandLine::command(), "", &sections)
}

/// The output of `journalctl --help`.
pub(super) fn journalctl() -> String {
    let sections = missing(&[unsupported::JOURNALCTL_OPTIONS]) + &section("Exit codes", journalctl::CODES);
    page(journalctl::CommandLine::command(), "", &sections)
}

/// The section with the commands or options of systemd that are not implemented, each with its replacement.
fn missing(tables: &[Unsupported]) -> String {
    let rows = tables.iter().copied().flatten();
    rows.fold("\nMissing:\n".to_owned(), |text, (names, instead)| {
        format!("{text}  {}\n      {instead}\n", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use clap::{Command, ValueEnum};

    use super::*;
    use crate::command_line::check;
    use crate::systemd_compat::{journalctl, systemctl, unsupported};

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
            assert!(all.windows(2).all(|pair| pair.first() != pair.last()), "{all:?}");
        }
    }
}
