//! More scenarios: process attributes, options of a wrapped command, forced shutdowns, restricted environments,
//! and faults of PID 1 itself.
//!
//! In tables and commands, `@` stands for the node's directory.

use std::fs;

use crate::scenario::{STOP_TIMEOUT, Scenario, service};
use clusteros_init::base::signal::{RTMAX, RTMIN};
use kit::notify_service;
use kit::{Node, Plan};

/// Starts the node with its own `/etc`, and with a directory that every user can write to.
const ACCOUNTS: &str = "sh -c 'mkdir @/etc; chmod 777 @/.; echo A=1 > @/env; \
     printf \"root:x:0:0::/root:/bin/sh\\nwww:x:3333:4444:Web:/:/bin/sh\\n\" > @/etc/passwd; \
     printf \"root:x:0:\\nwww:x:4444:\\nvideo:x:4445:\\n\" > @/etc/group; mount --bind @/etc /etc && exec \"$@\"' sh {}";
/// Starts the node with an invalid table, and with a last good table to fall back to.
const DAMAGED: &str = "sh -c 'mkdir -p /var/lib/cluster-os/last-good-table && \
     mv @/units.toml /var/lib/cluster-os/last-good-table/000.toml && echo nonsense > @/units.toml && exec \"$@\"' sh {}";
/// A unit that ignores TERM.
const DEAF: &str =
    "[unit.deaf]\nexec = [\"sh\", \"-c\", \"trap '' TERM; echo deaf >> @/events; while :; do sleep 0.05; done\"]\n";

pub const MORE_SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "attributes",
        plan: || {
            let more = "user = \"www\"\ngroups = [\"video\", 77]\numask = \"027\"\ncwd = \"/\"\nnice = 5\noom-score-adj = 300\n\
                        rlimits = { nofile = \"100:200\", core = 0 }\ncapabilities = [\"NET_BIND_SERVICE\"]\nno-new-privileges = true\n\
                        clear-env = true\npass-env = [\"PATH\"]\nenv-file = \"@/env\"\n\
                        secrets = { B = \"@/env\" }\nfolders = [\"@/made/by\"]\n";
            Plan::new("attributes").table(&service("a", more))
        },
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.expect_up_and_shut_down(&["a"])
        },
        entry: ACCOUNTS,
        ..Scenario::PLAIN
    },
    Scenario {
        name: "watchdog",
        plan: || {
            let exec = notify_service::exec();
            let more = "ready = \"notify\"\nwatchdog = \"100ms\"\nbackoff = \"10ms..80ms\"\n";
            Plan::new("watchdog")
                .table(&format!("[unit.a]\nexec = {exec}\n{more}{STOP_TIMEOUT}env = {{ SPEAK = \"READY=1\" }}\n"))
        },
        execute: |run| {
            // The watchdog has fired twice, or the injected error has made notifications impossible.
            let has_watchdog_fired = |node: &Node| {
                let out = node.read("out");
                out.matches("it sent no WATCHDOG=1").count() >= 2
                    || ["cannot say that it is ready", "no unit can notify"].iter().any(|message| out.contains(message))
            };
            run.wait_until("it is ended and starts again, twice", has_watchdog_fired)?;
            run.shut_down(libc::SIGTERM)
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "newline",
        plan: || {
            let unit_a = "[unit.a]\nexec = [\"sh\", \"-c\", \"echo a >> @/events; echo >&3; exec sleep 1000\"]\nready = \"fd:3\"\n\
                        backoff = \"10ms..80ms\"\n";
            Plan::new("newline").table(&(unit_a.to_owned() + STOP_TIMEOUT + &service("b", "needs = [\"a\"]\n")))
        },
        execute: |run| {
            run.wait_for_events("b", 1)?;
            run.wait_for_events("a", 1)?;
            run.expect_up_and_shut_down(&["a", "b"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "small",
        plan: || Plan::new("small").table(&service("a", "")),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.kill_child("sleep")?;
            run.wait_for_events("a", 2)?;
            run.signal(libc::SIGUSR1);
            run.wait_until("the status table", |node| node.read("out").contains("units up"))?;
            run.expect_up_and_shut_down(&["a"])
        },
        entry: "sh -c 'mount -t tmpfs -o ro none /run && exec \"$@\"' sh setpriv --bounding-set=-all --inh-caps=-all {}",
        ..Scenario::PLAIN
    },
    Scenario {
        name: "child",
        plan: || Plan::new("child").not_pid_1().table(&service("a", "")),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.kill_child("sleep")?;
            run.wait_for_events("a", 2)?;
            run.expect_up_and_shut_down(&["a"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "stubborn",
        plan: || Plan::new("stubborn").table(&format!("{DEAF}stop-timeout = \"300ms\"\n")),
        execute: |run| {
            run.wait_for_events("deaf", 1)?;
            run.shut_down(libc::SIGTERM)
        },
        // The status is 1 because a unit had to be killed.
        statuses: &[1],
        ..Scenario::PLAIN
    },
    Scenario {
        name: "impatient",
        plan: || Plan::new("impatient").table(&format!("{DEAF}stop-timeout = \"60s\"\n")),
        execute: |run| {
            run.wait_for_events("deaf", 1)?;
            // The second INT shortens the shutdown, and the third one kills all units.
            for reaction in ["shutting down", "asked to hurry"] {
                run.signal(libc::SIGINT);
                run.wait_until("it is heard", |node| node.read("out").contains(reaction))?;
            }
            run.signal(libc::SIGINT);
            run.end()
        },
        statuses: &[1],
        ..Scenario::PLAIN
    },
    Scenario {
        name: "last-good",
        plan: || Plan::new("last-good").table(&service("a", "")).arguments(&["--mode", "appliance"]),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(1)?;
            run.shut_down(RTMIN + 4)
        },
        // In a pid namespace, reboot(2) kills PID 1 by SIGINT for a power-off.
        statuses: &[128 + libc::SIGINT],
        entry: DAMAGED,
        ..Scenario::PLAIN
    },
    Scenario {
        name: "bad-table",
        plan: || Plan::new("bad-table").table("[unit.a]\nexec = 7\nexek = [\"x\"]\n"),
        statuses: &[78],
        ..Scenario::PLAIN
    },
    Scenario {
        name: "wrap",
        plan: || {
            let script = "trap 'echo winch >> @/events' WINCH; echo up >> @/events; while [ ! -e @/go ]; do sleep 0.01; done; exit 9";
            let arguments = ["-g", "-s", "-r", "USR1:WINCH", "-e", "9", "-p", "TERM", "--", "sh", "-c", script];
            Plan::new("wrap").arguments(&arguments)
        },
        execute: |run| {
            run.wait_for_events("up", 1)?;
            run.signal(libc::SIGUSR1);
            run.wait_for_events("winch", 1)?;
            drop(fs::write(run.node.dir.join("go"), ""));
            run.end()
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "rescue",
        plan: || Plan::new("rescue").table(&service("a", "")).arguments(&["--drill"]),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(1)?;
            // RTMAX - 1 makes PID 1 access an invalid address.
            run.signal(RTMAX - 1);
            // PID 1 cannot recover without a saved snapshot. In that case it must have logged the failure to save one.
            let has_no_snapshot = |node: &Node| node.read("out").contains("unable to keep a snapshot");
            let only_reaps = |node: &Node| node.read("out").contains("; keeping the children and reaping");
            run.wait_until("it went on", |node| {
                node.read("out").contains("it had broken") || (has_no_snapshot(node) && only_reaps(node))
            })?;
            if only_reaps(&run.node) {
                run.wait_for_children(1)?;
                return run.shut_down(libc::SIGTERM);
            }
            run.wait_for_children(1)?;
            run.kill_child("sleep")?;
            run.wait_for_events("a", 2)?;
            if run.node.read("out").matches("a is up after").count() > 2 {
                return Err(crate::scenario::Deviation::TimedOut("two starts".to_owned()));
            }
            run.expect_up_and_shut_down(&["a"])
        },
        statuses: &[0, 70],
        injected_faults: 1,
        ..Scenario::PLAIN
    },
];
