//! Tests `systemctl` and `journalctl`: their output, their errors, and their exit codes.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::ctl::TempRoot;
use kit::golden::{assert_golden, golden};

/// Runs a command line. Returns it with its output and exit code, as in a terminal session. A `_` in `line`
/// is a space within a word.
fn session(root: &str, line: &str) -> String {
    let mut arguments = line.split(' ').map(|word| word.replace('_', " "));
    let program = arguments.next().unwrap_or_default();
    let output = Command::new(env!("CARGO_BIN_EXE_initctl"))
        .arg0(format!("/usr/bin/{program}"))
        .arg(format!("--root={root}"))
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|e| panic!("unable to run {program}: {e}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(root, "ROOT");
    let code = output.status.code().map_or_else(|| "none".to_owned(), |code| code.to_string());
    format!("$ {}\n{}{}[{code}]\n", line.replace('_', " "), text(&output.stdout), text(&output.stderr))
}

/// Compares the sessions of these command lines with a golden file.
fn assert_transcript(name: &str, root: &str, lines: &[&str]) {
    assert_golden(
        &format!("systemd_compat/{name}.txt"),
        &lines.iter().map(|line| session(root, line)).collect::<Vec<_>>().join("\n"),
    );
}

/// The files of a node with five units. Its table came from two files, and its PID 1 has exited.
fn node(name: &str) -> TempRoot {
    let dir = TempRoot::new(name);
    let more =
        "[unit.gossip]\n# A burst of failures ends it.\nrestart = \"on-failure\"\n\n[unit.identity]\nlog = \"none\"\n";
    for (path, text) in [
        ("etc/hostname", "node1\n"),
        ("etc/cluster-os/units.toml", &golden("systemd_compat/units.toml")),
        ("etc/cluster-os/units.d/10-gossip.toml", &format!("{more}# Changed.\n")),
        ("run/cluster-os/table/1/000.toml", &golden("systemd_compat/units.toml")),
        ("run/cluster-os/table/1/001.toml", more),
        (
            "var/log/cluster-os/gossip.log",
            "2026-01-31T23:56:30.000Z agent: started\n2026-01-31T23:59:50.000Z agent: joined\n2026-01-31T23:59:59.100Z panic: out of luck\n",
        ),
        ("var/log/cluster-os/wg0.log", "2026-01-31T23:56:51.900Z up\n"),
    ] {
        let path = dir.path(path);
        fs::create_dir_all(path.parent().expect("a directory")).expect("made");
        fs::write(path, text).expect("written");
    }
    dir.put(&golden("status-units.json"));
    dir
}

#[test]
fn systemctl_answers_in_systemds_words() {
    let node = node("systemctl");

    assert_transcript(
        "systemctl",
        node.root(),
        &[
            "systemctl is-active wg0.service",
            "systemctl is-active wg0 gossip k3s.service nothing.service",
            "systemctl is-active gossip k3s",
            "systemctl -q is-active gossip",
            "systemctl is-active nothing.timer",
            "systemctl is-failed gossip",
            "systemctl is-failed",
            "systemctl is-enabled wg0 node-agent.service",
            "systemctl is-enabled node-agent nothing",
            "systemctl is-enabled nothing",
            "systemctl is-system-running",
            "systemctl status wg0.service --no-pager -l",
            "systemctl -n 2 status gossip nothing",
            "systemctl status node-agent k3s",
            "systemctl status identiy",
            "systemctl status",
            "systemctl list-units",
            "systemctl",
            "systemctl list-units --all --no-legend --plain",
            "systemctl list-units --state=auto-restart,exited w*",
            "systemctl list-units --type=timer",
            "systemctl list-units --failed",
            "systemctl list-dependencies k3s",
            "systemctl list-dependencies --reverse --plain identity.service",
            "systemctl cat wg0.service",
            "systemctl cat gossip k3s",
            "systemctl cat identity node-agent nothing",
            "systemctl start wg0",
        ],
    );
}

#[test]
fn properties() {
    let node = node("properties");
    assert_transcript(
        "show",
        node.root(),
        &[
            "systemctl show wg0",
            "systemctl show gossip.service",
            "systemctl show -p ActiveState,SubState --property=MainPID wg0 nothing",
            "systemctl show -P ActiveState k3s",
            "systemctl show --value -p Id -p Result gossip",
            "systemctl show nothing",
            "systemctl show -p Color wg0",
            "systemctl show",
        ],
    );
}

#[test]
fn unsupported_commands_and_invalid_arguments_are_explained() {
    let node = node("missing");

    assert_transcript(
        "missing",
        node.root(),
        &[
            "systemctl enable --now k3s",
            "systemctl enable k3s.service",
            "systemctl disable gossip",
            "systemctl start --wait gossip",
            "systemctl enable nothing",
            "systemctl mask gossip",
            "systemctl -n 5 mask gossip",
            "systemctl mask --version",
            "systemctl --version --no-pager",
            "systemctl is-active /dev/sda wg0",
            "systemctl is-active .hidden",
            "systemctl freeze -s HUP gossip",
            "systemctl list-timers",
            "systemctl isolate multi-user.target",
            "systemctl --user status",
            "systemctl poweroff --force",
            "systemctl stat wg0",
            "systemctl status --jsno",
            "systemctl is-active",
            "systemctl daemon-reload wg0",
            "systemctl status backup.timer",
            "journalctl -k",
            "journalctl -p err -u wg0",
            "journalctl wg0",
            "journalctl -b -1",
            "journalctl --since soon",
            "journalctl -u wgo.service",
        ],
    );
}

#[test]
fn journalctl_shows_what_units_wrote() {
    let node = node("journalctl");

    assert_transcript(
        "journalctl",
        node.root(),
        &[
            "journalctl -u gossip.service",
            "journalctl --no-pager -xeu gossip -n 1",
            "journalctl -u wg0 -u gossip",
            "journalctl -n",
            "journalctl -u gossip -o cat -n2",
            "journalctl -u gossip --since 2026-01-31_23:59",
            "journalctl -u gossip --since 2026-01-31_23:59 -n 1",
            "journalctl -u gossip --until Sat_2026-01-31_23:59:50_UTC",
            "journalctl -u gossip --since -1h",
            "journalctl -q -u gossip --since today",
            "journalctl -b -u gossip",
            "journalctl -u k3s",
        ],
    );
}

#[test]
fn their_help() {
    for program in ["systemctl", "journalctl"] {
        let page = session("/nowhere", &format!("{program} --help"));
        assert_golden(&format!("systemd_compat/{program}-help.txt"), &page);
        kit::assert_contains(session("/nowhere", &format!("{program} --version")), env!("CARGO_PKG_VERSION"));
    }
    let absent = session("/nowhere", "systemctl is-active wg0");
    assert!(absent.contains("systemctl: error: unable to read "), "{absent}");
    assert!(absent.ends_with("[1]\n"), "{absent}");
    assert_eq!(session("/nowhere", "systemctl is-system-running"), "$ systemctl is-system-running\noffline\n[1]\n");
}
