//! The command line of PID 1, in one table for its `--help` and its man page.

/// The line that follows "usage:".
pub const USAGE: &str = "clusteros-init [options] [--] [COMMAND ARGUMENT...]";

pub const DESCRIPTION: &str = "\
PID 1 for a container or a machine. With a command it runs that command,
forwards signals, reaps orphans, and exits with the status of the command. With
a unit table (/etc/cluster-os/units.toml, then units.d/*.toml) it starts and
supervises the units of the table. If you give both, the command runs as one
more unit, named `main`. If you give neither and node-agent is installed, PID 1
runs its built-in table for a cluster node.";

/// Every option and its description.
pub const OPTIONS: &[(&str, &str)] = &[
    ("--units FILE", "use this unit table; /etc/cluster-os: the default one"),
    ("--check", "print every mistake in the unit table, and start nothing"),
    ("--mode MODE", "either container or appliance (PC, VM); detected by default"),
    ("--budget TIME", "time limit for a whole shutdown; by default none"),
    ("-v, --verbose", "log more; if given twice, log every signal and orphan"),
    ("--log-level NAME", "with a unit table: off, error, warn, info or debug"),
    ("-s", "adopt orphans; needed only when run as tini or dumb-init"),
    ("-l, -L", "print the licence"),
    ("-V, --version", "print the version"),
    ("-h, --help", "print this text"),
];

/// The heading above [`WRAP_OPTIONS`].
pub const WRAP_HEADING: &str = "With a command and no unit table, as in tini, dumb-init and catatonit:";

/// Every option that needs a command and no unit table.
pub const WRAP_OPTIONS: &[(&str, &str)] = &[
    ("-g", "forward signals to the command's process group (default)"),
    ("-c, --single-child", "forward signals to the command only"),
    ("-r, --rewrite FROM:TO", "forward signal FROM as TO; if TO is 0, drop it"),
    ("-e STATUS", "exit with 0 when the command exits with STATUS"),
    ("--kill-after TIME", "give the command and its children TIME to exit at TERM"),
    ("-p SIGNAL", "send the command SIGNAL if the init's parent dies"),
    ("-w", "warn of every orphan that is reaped"),
    ("-P", "run no command; reap zombies until TERM or INT arrives"),
];

/// The notes below all options.
pub const NOTES: &str = "\
-r and -e may be repeated. Signals are names or numbers. If you link or copy
this program to the name tini, docker-init, dumb-init, catatonit or
podman-init, it behaves like that init.";

pub fn help() -> String {
    let mut page = format!("usage: {USAGE}\n\n{DESCRIPTION}\n\n");
    rows(&mut page, OPTIONS);
    page.push_str(&format!("\n{WRAP_HEADING}\n\n"));
    rows(&mut page, WRAP_OPTIONS);
    page.push_str(&format!("\n{NOTES}\n"));
    page
}

pub fn wrap_help() -> String {
    let mut page = String::from(
        "usage: clusteros-wrap [options] [--] COMMAND [ARGUMENT...]\n\n\
         PID 1 for one command. It runs the command, forwards signals, reaps orphans,\n\
         and exits with the status of the command. For a unit table, use clusteros-init.\n\n",
    );
    rows(&mut page, WRAP_OPTIONS);
    rows(&mut page, OPTIONS.iter().filter(|(names, _)| !names.starts_with("--")));
    page.push_str(&format!("\n{NOTES}\n"));
    page
}

/// Appends a table of options and their descriptions.
fn rows<'a>(page: &mut String, rows: impl IntoIterator<Item = &'a (&'a str, &'a str)>) {
    for (names, text) in rows {
        // The names are padded to 18 columns. Names that leave no gap there are followed by three spaces.
        let gap = if names.len() < 18 { 18 - names.len() } else { 3 };
        page.push_str(&format!("  {names}{:gap$}{text}\n", ""));
    }
}

#[cfg(test)]
mod tests {
    use super::{help, wrap_help};

    #[test]
    fn it_fits_a_terminal() {
        for page in [help(), wrap_help()] {
            assert!(page.lines().all(|line| line.len() <= 80), "{page}");
        }
        assert!(help().contains("\n  -e STATUS         exit with 0 when"), "{}", help());
    }
}
