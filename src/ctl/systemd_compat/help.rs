//! Generates the help of `systemctl` and `journalctl` from their tables.

use super::journalctl;
use super::systemctl::PROGRAM;
use super::unsupported::{self, Unsupported};
use crate::cli::Flag;
use crate::cli::help::{codes, rows, wrapped};

/// The description of `systemctl`, for its help and its man page.
pub(in crate::ctl) const SYSTEMCTL: &str = "\
This is initctl of clusteros-init under the name systemctl. It has the output and exit codes of systemd, and names an \
alternative for everything that is missing. NAME and NAME.service are the same unit. In names, * and ? match any text and \
any letter.";

/// The description of `journalctl`, for its help and its man page.
pub(in crate::ctl) const JOURNALCTL: &str = "\
This is initctl of clusteros-init under the name journalctl. It shows the output of units, the oldest line first, with its time \
(UTC), and with the name of the unit if there are several. -u init shows the lines of PID 1 itself.";

/// The output of `systemctl --help`.
pub(super) fn systemctl() -> String {
    let mut page = "usage: systemctl [OPTION...] COMMAND [UNIT...]\n\n".to_owned();
    page.push_str(&wrapped(SYSTEMCTL, "", ""));
    page.push('\n');
    rows(&mut page, PROGRAM.commands.iter().map(|command| (command.usage().join(" "), command.brief)));
    page.push_str("\noptions, before or after the command:\n");
    options(&mut page, PROGRAM.options);
    page.push_str("\nmissing:\n");
    append_unsupported(&mut page, &[unsupported::COMMANDS, unsupported::OPTIONS]);
    page.push_str("\nexit codes:\n");
    codes(&mut page, PROGRAM.codes);
    page
}

/// The output of `journalctl --help`.
pub(super) fn journalctl() -> String {
    let mut page = "usage: journalctl [OPTION...]\n\n".to_owned();
    page.push_str(&wrapped(JOURNALCTL, "", ""));
    page.push('\n');
    options(&mut page, journalctl::OPTIONS);
    page.push_str("\nmissing:\n");
    append_unsupported(&mut page, &[unsupported::JOURNALCTL_OPTIONS]);
    page.push_str("\nexit codes:\n");
    codes(&mut page, journalctl::CODES);
    page
}

/// Appends the options and their descriptions.
fn options(page: &mut String, options: &'static [Flag]) {
    for flag in options {
        page.push_str(&wrapped(&flag.signature(), "  ", "    "));
        page.push_str(&wrapped(flag.text, "      ", "      "));
    }
}

/// Appends the commands or options of systemd that are not implemented, each with its replacement.
fn append_unsupported(page: &mut String, tables: &[Unsupported]) {
    for (names, instead) in tables.iter().copied().flatten() {
        page.push_str(&wrapped(&names.join(", "), "  ", "    "));
        page.push_str(&wrapped(instead, "      ", "      "));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::help::PAGE_COLUMNS;

    #[test]
    fn no_page_is_wider_than_a_terminal() {
        for page in [systemctl(), journalctl()] {
            for line in page.lines() {
                assert!(line.chars().count() <= PAGE_COLUMNS && line == line.trim_end(), "{line}");
            }
        }
    }

    #[test]
    fn no_supported_name_is_listed_as_missing() {
        let supported = |options: &[Flag]| options.iter().flat_map(|flag| flag.names).copied().collect::<Vec<_>>();
        for (supported, missing) in [
            (PROGRAM.names().collect(), unsupported::COMMANDS),
            (supported(PROGRAM.options), unsupported::OPTIONS),
            (supported(journalctl::OPTIONS), unsupported::JOURNALCTL_OPTIONS),
        ] {
            let mut all: Vec<&str> = missing.iter().flat_map(|(names, _)| *names).copied().chain(supported).collect();
            all.sort_unstable();
            assert!(all.windows(2).all(|pair| pair.first() != pair.last()), "{all:?}");
        }
    }
}
