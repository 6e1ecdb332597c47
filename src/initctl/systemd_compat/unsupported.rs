//! The commands and options of systemd that do not exist here, and what to use instead.

use std::ffi::OsString;

use clap::Command;

use cli::takes_next_word;

/// Names that do not exist here, and what to use instead.
pub(crate) type Unsupported = &'static [(&'static [&'static str], &'static str)];

/// Missing commands of systemctl.
pub(crate) const COMMANDS: Unsupported = &[
    (
        &["preset", "mask", "unmask"],
        "a unit is switched on and off by enabled = true or false in the unit table, then systemctl daemon-reload",
    ),
    (
        &["edit", "revert", "link", "set-property", "add-wants", "add-requires"],
        "write what differs into a file of /etc/cluster-os/units.d, then systemctl daemon-reload",
    ),
    (&["list-unit-files"], "the units of the table are all there are: systemctl list-units --all"),
    (
        &["list-timers", "list-sockets", "list-paths", "list-mounts", "list-automounts", "list-machines"],
        "all units are services: systemctl list-units --all",
    ),
    (&["list-jobs", "cancel"], "initctl status UNIT shows a request that is not done yet"),
    (
        &["isolate", "default", "rescue", "emergency", "get-default", "set-default"],
        "there are no targets: every unit that is switched on is wanted",
    ),
    (
        &["log-level", "log-target", "service-log-level", "service-log-target"],
        "PID 1 logs what it does, and more with clusteros-init --verbose",
    ),
    (&["condrestart"], "systemctl try-restart is the same"),
    (&["force-reload"], "systemctl try-reload-or-restart is the same"),
    (&["whoami"], "cat /proc/self/cgroup says which unit's process asks, where units have cgroups"),
    (&["help"], "systemctl cat UNIT shows what runs; initctl help lists the manuals"),
    (&["reset-failed"], "systemctl start UNIT tries a failed unit again"),
    (
        &["kill", "freeze", "thaw", "clean"],
        "systemctl reload UNIT sends its reload-signal; kill -s SIGNAL PID any other, to the Main PID that systemctl status UNIT shows",
    ),
    (
        &["show-environment", "set-environment", "unset-environment", "import-environment"],
        "a unit's env, env-file and pass-env say what it gets: initctl help units",
    ),
    (
        &["kexec", "soft-reboot", "suspend", "hibernate", "hybrid-sleep", "sleep", "switch-root", "exit"],
        "poweroff, reboot and halt end the node",
    ),
];

/// Missing options of systemctl.
pub(crate) const OPTIONS: Unsupported = &[
    (&["--user", "--global"], "all units are the node's"),
    (&["-H", "--host", "-M", "--machine"], "--pid PID means another node, by its PID 1 as it is seen from here"),
    (&["-f", "--force"], "a second shutdown request shortens all timeouts, and a third one kills"),
    (&["-o", "--output"], "initctl status --json has all of it"),
    (&["--runtime"], "nothing is enabled or disabled by command"),
    (
        &["-s", "--signal", "--kill-whom"],
        "systemctl reload UNIT sends its reload-signal; kill -s SIGNAL PID any other, to the Main PID that systemctl status UNIT shows",
    ),
    (&["--job-mode", "--when", "--message"], "there are no jobs, and nothing is planned ahead"),
];

/// Missing options of journalctl.
pub(crate) const JOURNALCTL_OPTIONS: Unsupported = &[
    (&["-k", "--dmesg"], "see dmesg, or on the appliance journalctl -u kernel-events"),
    (&["-p", "--priority", "--facility"], "lines have no priority"),
    (&["-g", "--grep", "--case-sensitive"], "pipe the lines into grep"),
    (&["-r", "--reverse"], "pipe the lines into tac"),
    (
        &["-t", "--identifier", "-F", "--field", "-N", "--fields", "--output-fields"],
        "lines have no fields: -u names a unit",
    ),
    (
        &["-c", "--cursor", "--after-cursor", "--show-cursor", "--cursor-file"],
        "lines have no cursors: --since has a time",
    ),
    (&["--list-boots"], "lines do not say which boot they are of; -b shows those since this PID 1 started"),
    (
        &[
            "--disk-usage",
            "--vacuum-size",
            "--vacuum-time",
            "--vacuum-files",
            "--rotate",
            "--flush",
            "--sync",
            "--verify",
        ],
        "a unit's log = { size, keep } says how much is kept, in plain files under /var/log/cluster-os",
    ),
    (&["-D", "--directory", "--file", "-i", "--image"], "--root DIR means another node's files"),
    (&["--user", "--namespace"], "all units are the node's"),
    (&["-M", "--machine"], "--pid PID means another node, by its PID 1 as it is seen from here"),
];

/// Missing options of systemctl that take a value from the next word.
const OPTIONS_WITH_VALUE: [&str; 12] = [
    "-H",
    "-M",
    "-o",
    "-s",
    "--host",
    "--job-mode",
    "--kill-who",
    "--kill-whom",
    "--machine",
    "--output",
    "--signal",
    "--when",
];

/// The words of a systemctl command line without the options and their values. `known` has the options that exist here.
pub(super) fn without_options<'a>(arguments: &'a [OsString], known: &Command) -> impl Iterator<Item = &'a str> {
    let has_value =
        |argument: &str| OPTIONS_WITH_VALUE.contains(&argument) || takes_next_word(known, argument.as_ref());
    let mut value = false;
    arguments.iter().filter_map(|argument| argument.to_str()).filter(move |argument| {
        let is_operand = !value && !argument.starts_with('-');
        value = has_value(argument);
        is_operand
    })
}

/// What to use instead of `name`.
pub(super) fn instead(missing: Unsupported, name: &str) -> Option<&'static str> {
    missing.iter().find(|(names, _)| names.contains(&name)).map(|(_, instead)| *instead)
}

/// The first missing option among `arguments`, and what to use instead.
pub(super) fn option(missing: Unsupported, arguments: &[OsString]) -> Option<(String, &'static str)> {
    let arguments = arguments.iter().filter_map(|argument| argument.to_str()).take_while(|argument| *argument != "--");
    arguments.filter(|argument| argument.starts_with('-')).find_map(|argument| {
        let name = argument.split('=').next().unwrap_or_default();
        let short = if name.starts_with("--") { name } else { name.get(..2).unwrap_or(name) };
        [name, short].into_iter().find_map(|name| Some((name.to_owned(), instead(missing, name)?)))
    })
}

/// The section with the commands or options of systemd that are not implemented, each with its replacement.
pub(super) fn missing(tables: &[Unsupported]) -> String {
    let rows = tables.iter().copied().flatten();
    rows.fold("\nMissing:\n".to_owned(), |text, (names, instead)| {
        format!("{text}  {}\n      {instead}\n", names.join(", "))
    })
}
