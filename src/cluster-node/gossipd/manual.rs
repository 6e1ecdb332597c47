//! The texts of `-help` and of the man page, built from the table of settings.

use crate::settings::{SETTINGS, Setting, ValueKind};
use render::roff::Roff;

/// Options that are not in the table of settings, and a special value of `-retry-join`.
const EXTRA_OPTIONS: [(&str, &str); 3] = [
    ("-config-file=PATH", "a JSON file, or a directory; may be repeated"),
    ("-config-dir=PATH", "read every .json file in this directory"),
    ("-retry-join=255.255.255.255", "find nodes with the same key on the local networks"),
];

/// The signals and their effects.
const SIGNALS: [(&str, &str); 4] = [
    ("SIGINT", "leaves the cluster, and exits"),
    ("SIGTERM", "exits without announcing that it leaves"),
    ("SIGHUP", "reloads tags, log level, handlers, leave settings"),
    ("SIGUSR1", "prints the counters to standard error"),
];

const EXIT_CODES: [(u8, &str); 5] = [
    (0, "it has left the cluster"),
    (1, "it exited without leaving the cluster, lost its name to another node, or lacked a resource"),
    (64, "the command line is wrong"),
    (70, "an internal error"),
    (78, "the configuration is wrong: trying again would not help"),
];

/// Splits the help of a setting into the form of its value and its description.
fn parts(setting: &Setting) -> (&'static str, &'static str) {
    match setting.help.split_once("  ") {
        Some(parts) if setting.kind != ValueKind::Switch => parts,
        _ => ("", setting.help),
    }
}

/// An option with the form of its value.
fn flag(setting: &Setting) -> String {
    let (value, _) = parts(setting);
    if value.is_empty() { format!("-{}", setting.flag) } else { format!("-{}={value}", setting.flag) }
}

/// The options that have an effect.
fn flags() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(|setting| setting.has_effect && !setting.flag.is_empty())
}

/// The text of `-help`.
pub fn help() -> String {
    let mut text = "usage: gossipd [OPTION...]\n\n\
                    Tracks the members of a cluster. Has the protocol and options of 'serf agent'.\n\n"
        .to_owned();
    for (flag, what) in EXTRA_OPTIONS {
        text += &help_row(flag, what);
    }
    for setting in flags() {
        text += &help_row(&flag(setting), parts(setting).1);
    }
    text += &help_row("-man", "print the man page, with the keys of files");
    text += &help_row("-version", "print the version");

    text.push('\n');
    for (signal, what) in SIGNALS {
        text += &format!("  {signal:<24} {what}\n");
    }
    text
}

/// The line of an option in `-help`. The description of a long option goes on the next line.
fn help_row(flag: &str, what: &str) -> String {
    let gap = if flag.len() > 24 { format!("\n{:26}", "") } else { String::new() };
    format!("  {flag:<24}{gap} {what}\n")
}

/// The text of `-version`.
pub fn version(build: &str) -> String {
    format!("gossipd {} ({})\nAgent Protocol: 5 (Understands back to: 2)\n", env!("CARGO_PKG_VERSION"), build)
}

/// The man page as roff.
pub fn page() -> String {
    let mut roff = Roff::new("gossipd", 8, "membership of a cluster, by Serf's protocol");

    roff.heading("SYNOPSIS");
    roff.line("\\fBgossipd\\fR [OPTION...]");

    roff.heading("DESCRIPTION");
    roff.paragraph(
        "Tracks which nodes are members of a cluster, and reports them through Serf's RPC interface. It uses the \
         protocol of HashiCorp's Serf 0.9. So \
         the cluster may contain agents of Serf, and the command `serf` works with it. Its options are those of `serf agent`; the \
         word `agent` may precede them.",
    );
    roff.paragraph("A TIME has the format of Go: 30s, 500ms, 1m30s. Options have one or two dashes, and a space or an equals sign before the value.");

    roff.heading("OPTIONS");
    EXTRA_OPTIONS.iter().for_each(|(flag, what)| roff.tagged(flag, what));
    for setting in flags() {
        roff.tagged(&flag(setting), &description_with_key(setting));
    }
    roff.tagged("-man, -version, -help", "Print this page, the version, or the options, and end.");

    roff.heading("CONFIGURATION");
    roff.paragraph(
        "A file contains a JSON object. Its keys are listed with the options above. An option that may be repeated is \
         a list in the file, and `tags` is an \
         object. The command line overrides the files, but adds to their lists. An unknown key is an error. These keys \
         have no option:",
    );
    for setting in SETTINGS.iter().filter(|setting| setting.has_effect && setting.flag.is_empty()) {
        let (value, what) = parts(setting);
        roff.tagged(format!("{} {value}", setting.key).trim_end(), what);
    }

    roff.heading("SETTINGS WITHOUT EFFECT");
    roff.paragraph("These settings of Serf are accepted, and cause a warning in the log:");
    for setting in SETTINGS.iter().filter(|setting| !setting.has_effect) {
        let mut names = Vec::new();
        if !setting.flag.is_empty() {
            names.push(format!("-{}", setting.flag));
        }
        if !setting.key.is_empty() {
            names.push(setting.key.to_owned());
        }
        roff.tagged(&names.join(", "), parts(setting).1);
    }

    roff.heading("SIGNALS");
    SIGNALS.iter().for_each(|(signal, what)| roff.tagged(signal, what));

    roff.heading("ENVIRONMENT");
    roff.tagged("NOTIFY_SOCKET", "gossipd sends READY=1 to this socket once it is listening.");

    roff.heading("EXIT STATUS");
    roff.codes(&EXIT_CODES);

    roff.heading("FILES");
    roff.tagged(
        "/run/cluster-os/serf.json",
        "The configuration that `node-agent init` writes, with the password of the RPC.",
    );
    roff.tagged(
        "/var/lib/cluster-os/keyring",
        "The keys of the cluster, the one in use first. `node-agent init` creates the file from the configured key, \
         and gossipd saves every change.",
    );

    roff.heading("EXAMPLES");
    roff.example("gossipd -node=a -bind=10.0.0.1 -encrypt=\"$KEY\" -retry-join=10.0.0.2\nserf members");

    roff.see_also([("initctl", 1), ("clusteros-init", 8), ("units", 5)].into_iter())
}

/// The description of a setting, with its key if that differs from the option.
fn description_with_key(setting: &Setting) -> String {
    let (_, what) = parts(setting);
    if setting.key.is_empty() || setting.key == setting.flag {
        what.to_owned()
    } else {
        format!("{what} (`{}`)", setting.key)
    }
}

#[cfg(test)]
mod tests {
    use super::{help, page};
    use crate::settings::SETTINGS;
    use kit::golden::assert_golden;

    #[test]
    fn help_is_as_it_was() {
        let text = help();
        assert_golden("gossipd-help.txt", &text);
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
    }

    #[test]
    fn the_page_has_every_flag_and_key() {
        let page = page();
        assert_golden("man/gossipd.roff", &page);
        for setting in SETTINGS {
            assert!(!setting.help.is_empty(), "{}{}", setting.flag, setting.key);
            for name in [setting.flag, setting.key] {
                assert!(page.contains(&name.replace('-', "\\-")), "{name}");
            }
        }
    }
}
