//! The commands and options of systemd that do not exist here, and what to use instead.

use std::ffi::OsString;

use clap::Command;

use cli::takes_next_word;

/// Names that do not exist here, and what to use instead.
pub(crate) type Unsupported = &'static [(&'static [&'static str], &'static str)];

/// Missing commands of systemctl.
pub(crate) const COMMANDS: Unsupported = &[
    (&["preset", "mask", "unmask"], "set enabled = true or false in the unit table, then run systemctl daemon-reload"),
    (
        &["edit", "revert", "link", "set-property", "add-wants", "add-requires"],
        "write the changed keys into a file in /etc/cluster-os/units.d, then run systemctl daemon-reload",
    ),
    (&["list-unit-files"], "to list every unit, use systemctl list-units --all"),
    (
        &["list-timers", "list-sockets", "list-paths", "list-mounts", "list-automounts", "list-machines"],
        "all units are services; initctl status lists them, and shows when each scheduled job runs next",
    ),
    (&["list-jobs", "cancel"], "initctl status UNIT shows a request that is not done yet"),
    (
        &["isolate", "default", "rescue", "emergency", "get-default", "set-default"],
        "there are no targets: PID 1 starts every enabled unit",
    ),
    (
        &["log-level", "log-target", "service-log-level", "service-log-target"],
        "for a more detailed log, start clusteros-init with --verbose",
    ),
    (&["condrestart"], "use systemctl try-restart"),
    (&["force-reload"], "use systemctl try-reload-or-restart"),
    (&["whoami"], "if units have cgroups, cat /proc/self/cgroup shows which unit you are in"),
    (&["help"], "systemctl cat UNIT shows a unit's definition, and initctl help units explains its keys"),
    (&["reset-failed"], "systemctl start UNIT tries a failed unit again"),
    (&["freeze", "thaw", "clean"], "to pause a main process, use systemctl kill -s STOP UNIT, and then -s CONT"),
    (
        &["show-environment", "set-environment", "unset-environment", "import-environment"],
        "set a unit's variables with its keys env, env-file and pass-env; see initctl help units",
    ),
    (
        &["kexec", "soft-reboot", "suspend", "hibernate", "hybrid-sleep", "sleep", "switch-root", "exit"],
        "to shut the node down, use poweroff, reboot or halt",
    ),
];

/// Missing options of systemctl.
pub(crate) const OPTIONS: Unsupported = &[
    (&["--user", "--global"], "there are only system-wide units"),
    (&["-H", "--host", "-M", "--machine"], "to reach a container on this host, use --pid with the PID of its init"),
    (&["-f", "--force"], "to hurry a shutdown, use initctl shutdown --force"),
    (&["-o", "--output"], "for JSON, use initctl status --json"),
    (&["--runtime"], "for a temporary change, use systemctl start or stop"),
    (&["--kill-whom"], "systemctl kill always signals the main process"),
    (&["--job-mode", "--when", "--message"], "requests take effect at once, and carry no message"),
];

/// Missing options of journalctl.
pub(crate) const JOURNALCTL_OPTIONS: Unsupported = &[
    (&["-k", "--dmesg"], "see dmesg, or on the appliance journalctl -u kernel-events"),
    (&["-p", "--priority", "--facility"], "lines have no priority"),
    (&["-g", "--grep", "--case-sensitive"], "pipe the lines into grep"),
    (&["-r", "--reverse"], "pipe the lines into tac"),
    (
        &["-t", "--identifier", "-F", "--field", "-N", "--fields", "--output-fields"],
        "lines have no fields; select a unit with -u",
    ),
    (
        &["-c", "--cursor", "--after-cursor", "--show-cursor", "--cursor-file"],
        "lines have no cursors; select a time with --since",
    ),
    (&["--list-boots"], "the log has no list of boots; -b shows the lines since PID 1 started"),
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
        "logs are plain files in /var/log/cluster-os; limit their size with the unit's key log",
    ),
    (
        &["-D", "--directory", "--file", "-i", "--image"],
        "to read another node's logs, give its root directory with --root DIR",
    ),
    (&["--user", "--namespace"], "there are only system-wide units"),
    (&["-M", "--machine"], "to reach a container on this host, use --pid with the PID of its init"),
];

/// Missing options of systemctl that take a value from the next word.
const OPTIONS_WITH_VALUE: [&str; 10] =
    ["-H", "-M", "-o", "--host", "--job-mode", "--kill-who", "--kill-whom", "--machine", "--output", "--when"];

/// The words of a systemctl command line without the options and their values. `known` has the options that exist here.
pub(super) fn without_options<'a>(arguments: &'a [OsString], known: &Command) -> impl Iterator<Item = &'a str> {
    let has_value =
        |argument: &str| OPTIONS_WITH_VALUE.contains(&argument) || takes_next_word(known, argument.as_ref());
    let mut is_value_next = false;
    arguments.iter().filter_map(|argument| argument.to_str()).filter(move |argument| {
        let is_operand = !is_value_next && !argument.starts_with('-');
        is_value_next = has_value(argument);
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
        // A short option may have its value attached, as in `-ojson`.
        let short = if name.starts_with("--") { name } else { name.get(..2).unwrap_or(name) };
        [name, short].into_iter().find_map(|name| Some((name.to_owned(), instead(missing, name)?)))
    })
}

/// The section with the commands or options of systemd that are not implemented, each with its replacement.
pub(super) fn missing(tables: &[Unsupported]) -> String {
    let mut text = "\nMissing:\n".to_owned();
    for (names, instead) in tables.iter().copied().flatten() {
        text = format!("{text}  {}\n      {instead}\n", names.join(", "));
    }
    text
}
