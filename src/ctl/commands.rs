//! The commands of `initctl`, with their options, help texts and exit codes.

use super::exit_code::{CODES, CONFIGURATION, FAILURE, OK, UNAVAILABLE, UNIT_DOWN, USAGE};
use super::man::PAGES;
use crate::cli::completions::SHELLS;
use crate::cli::{Command, EMPTY_COMMAND, Flag, Operands, Program, Value, ValueKind};

const PID: Flag = Flag::with(
    &["--pid"],
    "PID",
    ValueKind::Pid,
    "the node whose PID 1 is process PID on this host, such as a container",
);
const ROOT: Flag = Flag::with(
    &["--root"],
    "DIR",
    ValueKind::Directory,
    "use DIR as the root of the node; without --pid no PID 1 is contacted",
);
const ROOT_WITH_PID: Flag = Flag { text: "use DIR as the root of the node; needs --pid", ..ROOT };

/// The command line of `initctl`.
pub(super) const PROGRAM: Program = Program {
    name: "initctl",
    about: "Shows and controls the units of PID 1, and checks unit tables.",
    commands: COMMANDS,
    default_command: "",
    options: &[],
    codes: CODES,
};

const COMMANDS: &[Command] = &[
    Command {
        names: &["status"],
        brief: "show the units, their states and the reasons",
        text: "\
Has PID 1 write a new status document (USR1), and shows a line for each unit, or the details of each UNIT: its last \
transitions and the last lines of its log. Without the permission to signal PID 1 it shows the last document, with a warning.

Lines fit the terminal. In a pipe or a file they are whole. States are coloured on a terminal, unless NO_COLOR is set.",
        options: &[
            Flag::new(&["--json"], "print the status document"),
            Flag::new(&["--watch"], "repeat at every change, until interrupted"),
            Flag::new(&["--wide"], "do not shorten lines"),
            PID,
            ROOT,
        ],
        operands: Operands::Units { required: false },
        codes: &[
            (OK, "every wanted unit is up, done or skipped; with UNIT: each of these"),
            (FAILURE, "one is not, or the document cannot be read"),
            (UNIT_DOWN, "with UNIT: one of them is not"),
            (UNAVAILABLE, "there is no status"),
        ],
    },
    Command {
        names: &["start", "stop", "restart"],
        brief: "start, stop or restart units",
        text: "\
Requests this from PID 1 by a queued signal. `start` does not wait for the end of a backoff; `stop` keeps the units stopped. \
Returns when PID 1 has accepted or refused the requests. If a UNIT does not exist, nothing is requested.",
        options: &[
            Flag {
                names: &["--wait"],
                value: Value::Optional("SECONDS"),
                text: "wait until the units are up, done or off; at most SECONDS (60)",
            },
            PID,
            ROOT_WITH_PID,
        ],
        operands: Operands::Units { required: true },
        codes: &[
            (OK, "done; without --wait: accepted"),
            (FAILURE, "refused, failed, or not done in time"),
            (USAGE, "there is no such unit"),
            (UNAVAILABLE, "PID 1 does not answer, or is another program"),
        ],
    },
    Command {
        names: &["reload"],
        brief: "read the unit table again, or reload units",
        text: "\
Without UNIT: has PID 1 read the unit table again (HUP), waits for the result and shows what changed. An unchanged unit keeps \
its process. A changed policy applies at once. If the process of a unit changed, the unit restarts, with the units that are \
bound to it. A removed unit is stopped. A table with a mistake changes nothing.

With UNIT: sends it its reload-signal.",
        options: &[
            Flag::new(&["--plan"], "only show what a reload of the table would change"),
            Flag {
                names: &["--wait"],
                value: Value::Optional("SECONDS"),
                text: "with UNIT: wait until the units are up; at most SECONDS (60)",
            },
            PID,
            ROOT_WITH_PID,
        ],
        operands: Operands::Units { required: false },
        codes: &[
            (OK, "done, or nothing to do; with --plan: the table is right; with UNIT: accepted"),
            (FAILURE, "not permitted, or refused"),
            (USAGE, "there is no such unit"),
            (CONFIGURATION, "there are mistakes in the table"),
            (UNAVAILABLE, "PID 1 does not answer, or is another program"),
        ],
    },
    Command {
        names: &["reexec"],
        brief: "upgrade PID 1 in place",
        text: "\
Has PID 1 (USR2) execute the program that is now at the path of its own, under the same pid. PID 1 first checks that this \
program can continue. Processes, timers, sockets, log pipes and queued requests stay. If it cannot continue, nothing \
changes. Returns when the upgrade is done or refused.",
        options: &[
            Flag {
                names: &["--wait"],
                value: Value::Optional("SECONDS"),
                text: "wait for the result at most SECONDS (15)",
            },
            PID,
            ROOT_WITH_PID,
        ],
        codes: &[
            (OK, "PID 1 is upgraded"),
            (FAILURE, "PID 1 continues as before, or the request is not permitted"),
            (UNAVAILABLE, "PID 1 does not answer, or is another program"),
        ],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["shutdown", "poweroff", "reboot", "halt"],
        brief: "shut the node down",
        text: "\
Requests an orderly shutdown from PID 1, by RTMIN+4 (shutdown, poweroff), RTMIN+5 (reboot) or RTMIN+3 (halt), and does not \
wait for it. In a container each of them ends the container. After a second request no timeout is longer than a second. A \
third one kills all units.",
        options: &[PID, ROOT_WITH_PID],
        codes: &[(OK, "requested"), (FAILURE, "not permitted"), (UNAVAILABLE, "PID 1 does not answer, or is another program")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["logs"],
        brief: "show the output of units",
        text: "\
Shows the last lines of each UNIT, or without UNIT of all units and of PID 1 itself (init), in the order of time, also those \
from before a restart. With several units each line begins with the name of its unit.",
        options: &[
            Flag::new(&["-f", "--follow"], "also show new lines, until interrupted"),
            Flag::with(&["-n", "--lines", "--tail"], "N", ValueKind::Text, "the number of lines, or \"all\"; default: 100, with --since all"),
            Flag::with(&["--since"], "TIME", ValueKind::Text, "only lines since TIME: 10m, 1h, today, 12:30, \"2026-01-31 12:30\" (UTC)"),
            Flag::new(&["--previous"], "only lines of the previous process of each UNIT"),
            PID,
            ROOT,
        ],
        operands: Operands::Units { required: false },
        codes: &[(OK, "shown"), (FAILURE, "nothing can be shown")],
    },
    Command {
        names: &["graph"],
        brief: "draw the units and their dependencies",
        text: "\
Draws the units of the node, coloured by state, or those of a table that is read from each FILE in turn. An arrow leads from \
a unit to each one that it needs, wants or is bound to.",
        options: &[
            Flag::new(&["--dot"], "in the language of Graphviz; the default"),
            Flag::new(&["--svg"], "as SVG, for a browser"),
            PID,
            ROOT,
        ],
        operands: Operands::Files,
        codes: &[(OK, "drawn"), (FAILURE, "the status cannot be read"), (CONFIGURATION, "the table is wrong"), (UNAVAILABLE, "there is no status")],
    },
    Command {
        names: &["boot-chart"],
        brief: "draw the start of the node",
        text: "\
Draws a bar for each unit: the time during which it waited for other units, then started, then was up. Time counts from \
the start of PID 1.",
        options: &[
            Flag::new(&["--text"], "as text instead of SVG"),
            PID,
            ROOT,
        ],
        codes: &[(OK, "drawn"), (FAILURE, "the status cannot be read"), (UNAVAILABLE, "there is no status")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["metrics"],
        brief: "print the status as metrics for Prometheus",
        text: "\
Prints the metrics of PID 1 and of each unit in Prometheus's text format, for the textfile collector of node_exporter or for a \
probe: initctl metrics >node.new && mv node.new /var/lib/node_exporter/node.prom",
        options: &[PID, ROOT],
        codes: &[(OK, "shown"), (FAILURE, "the status cannot be read"), (UNAVAILABLE, "there is no status, or PID 1 does not answer")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["check"],
        brief: "check a unit table",
        text: "\
Reads each FILE in turn as one unit table, or without FILE the table of the node (/etc/cluster-os/units.toml, then \
/etc/cluster-os/units.d/*.toml), and its env-files. Prints every mistake, and warns of probable ones.",
        options: &[Flag { text: "use DIR as the root of the node", ..ROOT }],
        operands: Operands::Files,
        codes: &[(OK, "there is no mistake"), (CONFIGURATION, "there is a mistake in the table or in an env-file")],
    },
    Command {
        names: &["table"],
        brief: "print the unit table of a node",
        text: "\
Prints the unit table that clusteros-init has built in for the nodes of a cluster. A node without a table of its own runs \
this one. To change it, write it to /etc/cluster-os/units.toml first: without that file, those of /etc/cluster-os/units.d \
are the whole table.",
        ..EMPTY_COMMAND
    },
    Command {
        names: &["list"],
        brief: "list the names of the units",
        text: "\
Prints the names in the last status document, one a line, in the order of the table. This is for scripts and completions.",
        options: &[PID, ROOT],
        codes: &[(OK, "shown"), (FAILURE, "the document cannot be read"), (UNAVAILABLE, "there is no status")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["jobd"],
        brief: "start the units with a schedule at their times",
        text: "\
PID 1 runs this as the unit jobd if a unit of the table has a schedule. It sends the requests of `initctl start`. Times are \
those of the time zone in TZ or /etc/localtime.",
        codes: &[(FAILURE, "it cannot wait for the next time"), (UNAVAILABLE, "there is no status, or the node has ended")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["completions"],
        brief: "print a completion script for a shell",
        text: "\
For the running shell: source <(initctl completions bash), or in fish: initctl completions fish | source. To install it, \
write it to /usr/share/bash-completion/completions/initctl, to _initctl in a folder of zsh's fpath, or to \
~/.config/fish/completions/initctl.fish.",
        operands: Operands::Word { words: SHELLS, required: true, second: "" },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["man"],
        brief: "print a man page",
        text: "\
Prints the page of a program or of the unit table in roff; the default is that of initctl. To read it: initctl man units | \
man -l -",
        operands: Operands::Word { words: PAGES, required: false, second: "" },
        ..EMPTY_COMMAND
    },
    Command {
        names: &["help"],
        brief: "show this page, that of a command, or the keys of the unit table",
        text: "The same as COMMAND --help. The page `units` has the keys of the unit table.",
        operands: Operands::HelpTopic(&["units"]),
        ..EMPTY_COMMAND
    },
];
