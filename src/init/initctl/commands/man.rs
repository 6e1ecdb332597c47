//! Generates the man pages from the tables that the programs use.

use clap::CommandFactory;

use crate::arguments::{Command, PAGES, exit_codes};
use crate::display::systemd::{self, property};
use crate::exit_code::CODES;
use crate::systemd_compat::unsupported::{self, Unsupported};
use crate::systemd_compat::{journalctl, systemctl};
use base::duration::SYNTAX_HINT;
use base::signal as names;
use base::signal::Signal;
use cli::help::{append_commands, append_options};
use render::roff::{Roff, escape};
use units::control::signal::{SIGNAL_ACTIONS, SignalAction};
use units::control::usage as init;
use units::logs::usage as logd;
use units::unit::Goal;
use units::unit::parser::keys::KEYS;

/// The page `name` in roff; for other names that of initctl.
pub(crate) fn page(name: &str) -> String {
    match name {
        "clusteros-init" => init_page(),
        "logd" => logd_page(),
        "units" => units_page(),
        "systemctl" => systemctl_page(),
        "journalctl" => journalctl_page(),
        _ => initctl_page(),
    }
}

/// The section of the manual for the page `name`.
fn section(name: &str) -> u8 {
    match name {
        "clusteros-init" | "logd" => 8,
        "units" => 5,
        _ => 1,
    }
}

/// Begins the page `name`, in its section of the manual.
fn begin_page(name: &str, about: &str) -> Roff {
    Roff::new(name, section(name), about)
}

/// Appends the references to all other pages. Returns the text of `page`.
fn finish_page(roff: Roff, page: &str) -> String {
    roff.see_also(PAGES.iter().filter(|name| **name != page).map(|name| (*name, section(name))))
}

fn initctl_page() -> String {
    let mut roff = begin_page("initctl", "show and control the units of PID 1");

    roff.heading("SYNOPSIS");
    roff.line("\\fBinitctl\\fR COMMAND [OPTION...] [ARGUMENT...]");

    roff.heading("DESCRIPTION");
    roff.paragraph(
        "Reads the status document that `clusteros-init` writes, and sends requests by signals. There is no socket: every user that may \
         signal PID 1 may use it.",
    );

    append_commands(&mut roff, Command::command(), exit_codes);
    roff.heading("EXIT STATUS");
    roff.codes(CODES);

    roff.heading("ENVIRONMENT");
    roff.tagged("NO_COLOR", "If it is set and not empty, the output has no colours.");

    roff.heading("FILES");
    roff.tagged("/run/cluster-os/status.json", "The status document, written by PID 1 at every change.");
    roff.tagged(
        "/var/log/cluster-os/UNIT.log",
        "The output of a unit, written by `logd`. Older files end in .1, .2 and so on.",
    );
    roff.tagged("/etc/cluster-os/units.toml, /etc/cluster-os/units.d/*.toml", "The unit table.");

    roff.heading("EXAMPLES");
    roff.example("initctl status\ninitctl restart web --wait\ninitctl logs -f web\ninitctl graph --svg >units.svg");

    finish_page(roff, "initctl")
}

fn init_page() -> String {
    let mut roff = begin_page("clusteros-init", "PID 1 for containers and machines");

    roff.heading("SYNOPSIS");
    roff.line(&escape(init::USAGE));

    roff.heading("DESCRIPTION");
    roff.paragraph(init::DESCRIPTION);

    roff.heading("OPTIONS");
    for (names, text) in init::OPTIONS {
        roff.tagged(names, text);
    }
    roff.paragraph(init::WRAP_HEADING);
    for (names, text) in init::WRAP_OPTIONS {
        roff.tagged(names, text);
    }
    roff.paragraph(init::NOTES);

    roff.heading("SIGNALS");
    roff.paragraph(
        "With a unit table, PID 1 handles the signals below itself. It forwards any other signal to the \
         main command, and to the units that list it in `forward`. With a command and no unit table, every signal goes to \
         the command.",
    );
    for row in SIGNAL_ACTIONS {
        let container = describe(row.container);
        let machine = describe(row.appliance);
        let text = if container == machine {
            container
        } else {
            format!("In a container: {container}. On a machine: {machine}.")
        };
        roff.tagged(&names::name(Signal(row.signal)), &text);
    }
    roff.paragraph("A further shutdown request changes nothing. During a shutdown, Ctrl-C or `initctl shutdown --force` cuts every \
         timeout to 1 s, and the next one kills all units. Without a terminal, only a repeated INT from outside of the \
         container counts as Ctrl-C.");

    roff.heading("EXIT STATUS");
    roff.paragraph(
        "PID 1 exits with the status of its command. That is 128 + N if signal N ended the command, 127 if \
         it was not found, and 126 if it could not be executed. A 0 becomes 1 if the set-up was cut short. \
         `initctl shutdown --status` overrides all this. Without a command, the status is one of these:",
    );
    for (code, text) in [
        ("0", "every unit ended when it was asked to stop"),
        ("1", "a unit had to be killed, or the set-up was cut short"),
        ("64", "the command line is wrong"),
        ("70", "an internal error"),
        ("78", "the unit table or the configuration is wrong"),
    ] {
        roff.tagged(code, text);
    }

    roff.heading("FILES");
    roff.tagged("/etc/cluster-os/units.toml, /etc/cluster-os/units.d/*.toml", "The unit table.");
    roff.tagged("/run/cluster-os/status.json", "The status document.");

    roff.heading("EXAMPLES");
    roff.example("ENTRYPOINT [\"/clusteros-init\", \"--\"]\nCMD [\"my-service\"]");

    finish_page(roff, "clusteros-init")
}

/// Describes what PID 1 does about a signal.
fn describe(meaning: SignalAction) -> String {
    let text = match meaning {
        SignalAction::Shutdown(Goal::Exit) => "orderly shutdown",
        SignalAction::Shutdown(Goal::PowerOff) => "orderly shutdown, then power off",
        SignalAction::Shutdown(Goal::Reboot) => "orderly shutdown, then reboot",
        SignalAction::Shutdown(Goal::Halt) => "orderly shutdown, then halt",
        SignalAction::Status => "write the status document and print the status table",
        SignalAction::Reload => "reload the unit table; if a unit lists HUP in `forward`, send it to that unit instead",
        SignalAction::Renew => "upgrade in place: execute the file of clusteros-init again, after you have replaced it",
        SignalAction::Request => "a request of `initctl`, such as to start or stop a unit",
        SignalAction::Child => "reap a child that has ended",
        SignalAction::Forward => "pass it on",
        SignalAction::Ignore(_) => "logged and ignored",
    };
    text.to_owned()
}

fn logd_page() -> String {
    let mut roff = begin_page("logd", "lines of units to standard output and to files");

    roff.heading("SYNOPSIS");
    roff.line(&escape(logd::USAGE));

    roff.heading("DESCRIPTION");
    roff.paragraph(
        "`clusteros-init` starts logd before all units, and ends it after them. logd reads the pipes of the units, and appends each line, \
         with its time, to `NAME.log` in the directory. A full file becomes `NAME.log.1`, and so on. logd buffers \
         lines in shared memory that PID 1 keeps open. So if logd is killed, no line of a file is lost, torn or \
         repeated.",
    );

    roff.heading("OPTIONS");
    for (names, text) in logd::OPTIONS {
        roff.tagged(names, text);
    }

    roff.heading("EXIT STATUS");
    roff.tagged("0", "Every pipe has ended.");
    roff.tagged("64", "The command line is wrong.");
    roff.tagged("75", "It lacked a resource; PID 1 starts it again.");

    roff.heading("ENVIRONMENT");
    roff.tagged(
        "CLUSTEROS_LOG",
        "The value `stdout` or `stderr` selects the stream for the lines of PID 1, logd, jobd and /dev/log. The \
         default is `stdout`, or `stderr` if a unit has \
         `prefix = false`. The value `json` prints each line that would have a prefix as a JSON object with `time`, \
         `unit` and `message`. Lines of PID 1, logd and jobd also have a `level`. The field `partial` marks a long \
         line that was split.",
    );

    roff.heading("FILES");
    roff.tagged("/var/log/cluster-os/UNIT.log", "The output of a unit; `initctl logs` shows it.");

    finish_page(roff, "logd")
}

fn units_page() -> String {
    let mut roff = begin_page("units", "the unit table of clusteros-init");
    roff.heading("DESCRIPTION");
    roff.paragraph(
        "The table consists of `/etc/cluster-os/units.toml` and `/etc/cluster-os/units.d/*.toml`, in the order of their names, in TOML. If a \
         later file names a unit again, it changes only the keys that it contains; `enabled = false` switches a unit off. A table \
         with a mistake is refused as a whole; `initctl check` prints every mistake.",
    );
    roff.paragraph(&format!("A unit is a table [unit.NAME]. A duration is {SYNTAX_HINT}."));
    roff.heading("KEYS");
    for key in KEYS {
        roff.tagged(key.name, key.what);
        roff.line(".br");
        roff.words(&format!("Values: {}. Default: {}.", key.values, key.default));
    }
    roff.heading("EXAMPLES");
    roff.example("[unit.database]\nexec  = [\"postgres\", \"-D\", \"/data\"]\nready = \"notify\"\n\n[unit.web]\nexec  = [\"web-server\"]\nneeds = [\"database\"]");
    finish_page(roff, "units")
}

fn systemctl_page() -> String {
    let mut roff = begin_page("systemctl", "initctl in systemd's words");

    roff.heading("SYNOPSIS");
    roff.line("\\fBsystemctl\\fR [OPTION...] COMMAND [UNIT...]");

    roff.heading("DESCRIPTION");
    roff.paragraph(systemctl::SYSTEMCTL);

    roff.heading("COMMANDS");
    for (usage, text) in systemctl::commands() {
        roff.tagged(&usage, &text);
    }

    append_options(&mut roff, systemctl::CommandLine::command());
    roff.heading("PROPERTIES");
    let of_unit: Vec<&str> = property::UNIT.iter().map(|(name, _)| *name).collect();
    let of_node: Vec<&str> = property::NODE.iter().map(|(name, _)| *name).collect();
    roff.paragraph(&format!("Of a unit: {}.", of_unit.join(", ")));
    roff.paragraph(&format!("Of the node: {}.", of_node.join(", ")));

    roff.heading("MISSING");
    append_unsupported(&mut roff, &[unsupported::COMMANDS, unsupported::OPTIONS]);

    roff.heading("EXIT STATUS");
    roff.codes(systemd::CODES);

    finish_page(roff, "systemctl")
}

fn journalctl_page() -> String {
    let mut roff = begin_page("journalctl", "initctl logs in systemd's words");
    roff.heading("SYNOPSIS");
    roff.line("\\fBjournalctl\\fR [OPTION...]");
    roff.heading("DESCRIPTION");
    roff.paragraph(journalctl::JOURNALCTL);
    append_options(&mut roff, journalctl::CommandLine::command());
    roff.heading("MISSING");
    append_unsupported(&mut roff, &[unsupported::JOURNALCTL_OPTIONS]);
    roff.heading("EXIT STATUS");
    roff.codes(journalctl::CODES);
    finish_page(roff, "journalctl")
}

/// Appends the commands or options of systemd that are not implemented, each with its replacement.
fn append_unsupported(roff: &mut Roff, tables: &[Unsupported]) {
    for (names, instead) in tables.iter().copied().flatten() {
        roff.tagged(&names.join(", "), instead);
    }
}
