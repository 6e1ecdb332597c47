//! The scenarios that a node goes through while one of its system calls fails.
//!
//! In tables and commands, `@` stands for the node's directory.

use std::fs;
use std::time::Duration;

use clusteros_init::base::signal::RTMIN;
use clusteros_init::sys::signal::{queue, send};
use clusteros_init::units::control::request::{SIGNAL, number};
use clusteros_init::units::unit::{Operation, Request, UnitId};

use kit::notify_service;
use kit::{Node, Plan};

/// The timeout of a shutdown. It is shorter than a container's shutdown budget of 9 s: the budget's timer would wake up
/// a PID 1 that has lost an event, and so hide the bug. The other steps have no such timer, so they get [`kit::SOON`],
/// which allows for a busy host.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// The `stop-timeout` line for units that get stopped. After a fault PID 1 may have to wait for this timeout, so it is
/// shorter than `SHUTDOWN_TIMEOUT`.
pub const STOP_TIMEOUT: &str = "stop-timeout = \"4s\"\n";

/// Why a scenario did not go as planned.
#[derive(Debug, PartialEq, Eq)]
pub enum Deviation {
    /// PID 1 has exited with this status.
    Exited(i32),
    /// This condition did not become true within the timeout.
    TimedOut(String),
}

/// A scenario and its expected result.
pub struct Scenario {
    pub name: &'static str,
    pub plan: fn() -> Plan,
    /// Runs the scenario to its end, and returns the exit status of the node.
    pub execute: fn(&mut Run) -> Result<i32, Deviation>,
    /// The allowed exit statuses.
    pub statuses: &'static [i32],
    /// What the node needs besides namespaces.
    pub environment: Environment,
    /// A shell command that starts the program. `{}` stands for the program with its arguments.
    pub entry: &'static str,
    /// The number of faults that the scenario causes in PID 1.
    pub injected_faults: usize,
}

impl Scenario {
    /// The values that most scenarios have.
    pub const PLAIN: Scenario = Scenario {
        name: "",
        plan: || Plan::new("plain"),
        execute: |run| run.end(),
        statuses: &[0],
        environment: Environment::Namespace,
        entry: "{}",
        injected_faults: 0,
    };
}

/// The environment of the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Environment {
    Namespace,
    /// The node also has its own cgroup.
    Cgroup,
}

/// A running node in a scenario.
pub struct Run {
    pub node: Node,
}

impl Run {
    /// Waits until `holds`. Fails after the timeout, or if PID 1 exits.
    pub fn wait_until(&mut self, what: &str, holds: impl FnMut(&Node) -> bool) -> Result<(), Deviation> {
        self.within(kit::SOON, what, holds)
    }

    fn within(&mut self, limit: Duration, what: &str, mut holds: impl FnMut(&Node) -> bool) -> Result<(), Deviation> {
        let mut end = Err(Deviation::TimedOut(what.to_owned()));
        kit::within(limit, || {
            // The exit status is read before the condition. Otherwise the test could miss what PID 1 did just before it
            // exited.
            let over = self.node.over();
            if holds(&self.node) {
                end = Ok(());
            } else if let Some(status) = over {
                end = Err(Deviation::Exited(status));
            } else {
                return false;
            }
            true
        });
        end
    }

    /// Waits until the units have written `word` this many times, and not more often.
    pub fn wait_for_events(&mut self, word: &str, times: usize) -> Result<(), Deviation> {
        self.wait_until(&format!("{word} {times} times"), |node| count(&node.read("events"), word) >= times)?;
        let seen = count(&self.node.read("events"), word);
        if seen == times { Ok(()) } else { Err(Deviation::TimedOut(format!("{word} {times} times, but {seen}"))) }
    }

    /// Whether the node has logged `text`.
    pub fn has_logged(&self, text: &str) -> bool {
        self.node.read("out").contains(text) || self.node.read("log/cluster-os/init.log").contains(text)
    }

    pub fn signal(&self, signal: i32) {
        // If PID 1 has exited, the next wait fails.
        let _ = send(self.node.pid, signal);
    }

    /// Kills a child of PID 1 with this name, and waits until it is reaped.
    pub fn kill_child(&mut self, name: &str) -> Result<(), Deviation> {
        let mut found = 0;
        self.wait_until(&format!("{name} runs"), |node| {
            found = kit::children(node.pid).into_iter().find(|pid| kit::fact(*pid, "Name") == name).unwrap_or(0);
            found != 0
        })?;
        let _ = send(found, libc::SIGKILL);
        self.wait_until(&format!("{name} is reaped"), |_| !fs::exists(format!("/proc/{found}")).unwrap_or(false))
    }

    /// Queues a request for the first unit.
    pub fn ask(&self, wish: Operation) {
        let _ = queue(self.node.pid, SIGNAL, number(Request { unit: UnitId(0), wish }, 1));
    }

    /// Sends `signal` until `done` holds. Retries only if PID 1 has logged the text `refused`, and at most four times.
    pub fn signal_with_retry(
        &mut self,
        signal: i32,
        refused: &str,
        done: impl Fn(&Node) -> bool,
    ) -> Result<(), Deviation> {
        let times = |node: &Node| node.read("out").matches(refused).count();
        for _ in 0..4 {
            let before = times(&self.node);
            self.signal(signal);
            self.wait_until(&format!("done or {refused}"), |node| done(node) || times(node) > before)?;
            if done(&self.node) {
                return Ok(());
            }
        }
        Err(Deviation::TimedOut(format!("done, but four times {refused}")))
    }

    /// Waits until PID 1 has this many children and no zombie. logd does not count.
    pub fn wait_for_children(&mut self, processes: usize) -> Result<(), Deviation> {
        let has_logd = !self.has_logged("units write to our output");
        let expected = if has_logd { processes + 1 } else { processes };
        self.wait_until(&format!("{processes} processes beside logd and no zombie"), |node| {
            kit::zombies(node.pid) == 0 && kit::children(node.pid).len() == expected
        })
    }

    /// Waits until the status document shows these units as up. Returns at once if PID 1 has logged that it has no
    /// directory for the document.
    pub fn wait_until_shown_up(&mut self, units: &[&str]) -> Result<(), Deviation> {
        if self.has_logged("status is in the log alone") {
            return Ok(());
        }
        for unit in units {
            let name = format!("{{\"name\":\"{unit}\"");
            self.wait_until(&format!("{unit} is up in the status document"), |node| {
                let status = fs::read_to_string(status_path(node)).unwrap_or_default();
                status.lines().any(|line| line.starts_with(&name) && line.contains("\"state\":\"up\""))
            })?;
        }
        Ok(())
    }

    /// Waits until the node has exited, and returns its exit status.
    pub fn end(&mut self) -> Result<i32, Deviation> {
        // The condition never holds, so only the exit of PID 1 or the timeout ends this wait.
        match self.within(SHUTDOWN_TIMEOUT, "the end of the node", |_| false) {
            Err(Deviation::Exited(status)) => Ok(status),
            Err(end) => Err(end),
            Ok(()) => Err(Deviation::TimedOut("the end of the node".to_owned())),
        }
    }

    /// Sends a signal, and waits until the node has exited.
    pub fn shut_down(&mut self, signal: i32) -> Result<i32, Deviation> {
        self.signal(signal);
        self.end()
    }

    /// Checks that these units are up and no other process is left, and shuts the node down.
    pub fn expect_up_and_shut_down(&mut self, units: &[&str]) -> Result<i32, Deviation> {
        self.wait_for_children(units.len())?;
        self.wait_until_shown_up(units)?;
        self.shut_down(libc::SIGTERM)
    }
}

/// The path of the node's status document. PID 1 logs the directory if it is not the usual one.
fn status_path(node: &Node) -> String {
    let log = node.read("out");
    let logged = log.split_once("; the status is in ").and_then(|(_, rest)| rest.lines().next());
    format!("/proc/{}/root{}/status.json", node.pid, logged.unwrap_or("/run/cluster-os"))
}

/// The number of lines of `text` that are equal to `word`.
pub fn count(text: &str, word: &str) -> usize {
    text.lines().filter(|line| *line == word).count()
}

/// A service that writes its name when it starts. `more` are further keys.
pub fn service(name: &str, more: &str) -> String {
    format!(
        "[unit.{name}]\nexec = [\"sh\", \"-c\", \"echo {name} >> @/events; exec sleep 1000\"]\nbackoff = \"10ms..80ms\"\n{STOP_TIMEOUT}{more}"
    )
}

/// A oneshot unit that writes its name.
fn once() -> String {
    "[unit.once]\ntype = \"oneshot\"\nexec = [\"sh\", \"-c\", \"echo once >> @/events\"]\nbackoff = \"10ms..80ms\"\n"
        .to_owned()
}

pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "start",
        plan: || {
            let table = once() + &service("a", "needs = [\"once\"]\n") + &service("b", "needs = [\"a\"]\n");
            Plan::new("start").table(&table)
        },
        execute: |run| {
            run.wait_for_events("b", 1)?;
            run.wait_for_events("once", 1)?;
            run.wait_for_events("a", 1)?;
            run.expect_up_and_shut_down(&["a", "b"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "crash",
        plan: || Plan::new("crash").table(&service("a", "")),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.kill_child("sleep")?;
            run.wait_for_events("a", 2)?;
            run.expect_up_and_shut_down(&["a"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "request",
        plan: || Plan::new("request").table(&service("a", "")),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(1)?;
            run.ask(Operation::Stop);
            run.wait_for_children(0)?;
            run.ask(Operation::Start);
            run.wait_for_events("a", 2)?;
            run.expect_up_and_shut_down(&["a"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "orphans",
        plan: || {
            // dash loses a TERM that arrives while it forks a foreground process, so the sleeps run in the background.
            let orphan =
                "trap 'echo bye >> @/events; exit' TERM; echo orphan >> @/events; while :; do sleep 0.05 & wait; done";
            let exec = format!("(setsid sh -c \\\"{orphan}\\\" &); exec sleep 1000");
            Plan::new("orphans").table(&format!("[unit.a]\nexec = [\"sh\", \"-c\", \"{exec}\"]\n{STOP_TIMEOUT}"))
        },
        execute: |run| {
            run.wait_for_events("orphan", 1)?;
            run.wait_for_children(2)?;
            let status = run.shut_down(libc::SIGTERM)?;
            run.wait_for_events("bye", 1).map_err(|end| match end {
                Deviation::Exited(_) => Deviation::TimedOut("the orphan could not say bye".to_owned()),
                end => end,
            })?;
            Ok(status)
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "logd",
        plan: || {
            let talk =
                "echo one; echo one >> @/events; while [ ! -e @/go ]; do sleep 0.01; done; echo two; exec sleep 1000";
            Plan::new("logd").table(&format!("[unit.a]\nexec = [\"sh\", \"-c\", \"{talk}\"]\n{STOP_TIMEOUT}"))
        },
        execute: |run| {
            run.wait_for_events("one", 1)?;
            // If the injected error kept logd from starting, the unit writes to the output of PID 1.
            let has_logd = !run.has_logged("units write to our output");
            let file = if has_logd { "log/cluster-os/a.log" } else { "out" };
            let line_count = |node: &Node, word: &str| {
                node.read(file).lines().filter(|line| line.ends_with(&format!(" {word}")) || *line == word).count()
            };
            run.wait_until("the first line", |node| line_count(node, "one") == 1)?;
            if has_logd {
                run.kill_child("logd")?;
            }
            drop(fs::write(run.node.dir.join("go"), ""));
            run.wait_until("the second line", |node| line_count(node, "two") == 1)?;
            run.wait_for_children(1)?;
            if line_count(&run.node, "one") != 1 {
                return Err(Deviation::TimedOut("the first line once".to_owned()));
            }
            run.shut_down(libc::SIGTERM)
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "status",
        plan: || Plan::new("status").table(&service("a", "")),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(1)?;
            run.wait_until_shown_up(&["a"])?;
            drop(fs::remove_file(status_path(&run.node)));
            run.signal(libc::SIGUSR1);
            run.wait_until("the status table", |node| node.read("out").contains("units up"))?;
            run.wait_until_shown_up(&["a"])?;
            run.shut_down(libc::SIGTERM)
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "notify",
        plan: || {
            let unit_a = format!(
                "[unit.a]\nexec = {}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\" }}\nbackoff = \"10ms..80ms\"\n{STOP_TIMEOUT}",
                notify_service::exec()
            );
            Plan::new("notify").table(&(unit_a + &service("b", "needs = [\"a\"]\n")))
        },
        execute: |run| {
            // The injected error may have made notifications impossible. Then `a` never becomes ready.
            let cannot_notify = |node: &Node| {
                ["cannot say that it is ready", "no unit can notify"].iter().any(|text| node.read("out").contains(text))
            };
            run.wait_until("b has started", |node| cannot_notify(node) || count(&node.read("events"), "b") == 1)?;
            if !cannot_notify(&run.node) {
                run.wait_for_children(2)?;
                run.wait_until_shown_up(&["a", "b"])?;
            }
            run.shut_down(libc::SIGTERM)
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "command",
        plan: || {
            let script = "(sleep 0.03 &); echo ran >> @/events; exit 7";
            Plan::new("command").arguments(&["--", "sh", "-c", script])
        },
        execute: |run| run.end(),
        statuses: &[7],
        ..Scenario::PLAIN
    },
    Scenario {
        name: "both",
        plan: || {
            let script = "while [ ! -e @/events ]; do sleep 0.01; done; exit 6";
            Plan::new("both").table(&service("a", "")).arguments(&["--", "sh", "-c", script])
        },
        execute: |run| run.end(),
        statuses: &[6],
        ..Scenario::PLAIN
    },
    Scenario {
        name: "pause",
        plan: || Plan::new("pause").arguments(&["-P"]),
        execute: |run| {
            // PID 1 has blocked all signals, and sleeps.
            run.wait_until("it waits", |node| {
                node.fact("SigBlk").starts_with('f') && node.fact("State").starts_with('S')
            })?;
            run.shut_down(libc::SIGTERM)
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "machine",
        plan: || Plan::new("machine").table(&service("a", "")).arguments(&["--mode", "appliance"]),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(1)?;
            run.shut_down(RTMIN + 4)
        },
        // In a pid namespace, reboot(2) kills PID 1 by SIGINT for a power-off.
        statuses: &[128 + libc::SIGINT],
        ..Scenario::PLAIN
    },
    Scenario {
        name: "reload",
        plan: || Plan::new("reload").table(&(service("a", "") + &service("b", ""))),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_events("b", 1)?;
            run.wait_for_children(2)?;
            let table = (service("a", "") + &service("c", "")).replace('@', &run.node.dir.display().to_string());
            drop(fs::write(run.node.dir.join("units.toml"), table));
            run.signal_with_retry(libc::SIGHUP, "unable to reload the unit table", |node| {
                count(&node.read("events"), "c") == 1
            })?;
            run.wait_for_children(2)?;
            run.wait_for_events("a", 1)?;
            run.expect_up_and_shut_down(&["a", "c"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "renewal",
        plan: || Plan::new("renewal").table(&service("a", "")),
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(1)?;
            let went_on = |node: &Node| node.read("out").contains("went on as version");
            run.signal_with_retry(libc::SIGUSR2, "unable to go on as", went_on)?;
            run.wait_for_children(1)?;
            run.kill_child("sleep")?;
            run.wait_for_events("a", 2)?;
            run.expect_up_and_shut_down(&["a"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "cgroup",
        plan: || {
            let exec = "(setsid tail -f /dev/null &); echo a >> @/events; exec sleep 1000";
            Plan::new("cgroup").table(&format!("[unit.a]\nexec = [\"sh\", \"-c\", \"{exec}\"]\n{STOP_TIMEOUT}"))
        },
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(2)?;
            // A process in another session can only be found by its cgroup. A log line about cgroups means that the
            // injected error has left the unit without one.
            if !run.has_logged("cgroup") {
                run.ask(Operation::Stop);
                run.wait_for_children(0)?;
                run.ask(Operation::Start);
                run.wait_for_events("a", 2)?;
                run.wait_for_children(2)?;
            }
            run.wait_until_shown_up(&["a"])?;
            run.shut_down(libc::SIGTERM)
        },
        environment: Environment::Cgroup,
        ..Scenario::PLAIN
    },
    Scenario {
        name: "upkeep",
        plan: || {
            let more = "ready = { probe = [\"test\", \"-e\", \"@/go\"], every = \"20ms\" }\nfinish = [\"sh\", \"-c\", \"echo fin >> @/events\"]\n";
            Plan::new("upkeep").table(&service("a", more))
        },
        execute: |run| {
            run.wait_for_events("a", 1)?;
            drop(fs::write(run.node.dir.join("go"), ""));
            run.wait_until_shown_up(&["a"])?;
            run.wait_for_children(1)?;
            run.kill_child("sleep")?;
            run.wait_for_events("a", 2)?;
            // If there is no memory to fork the finish command, PID 1 skips it and logs that: a stop
            // must not wait for memory.
            let finished = |node: &Node| {
                count(&node.read("events"), "fin") == 1
                    || node.read("out").contains("unable to run the finish command of a")
            };
            run.wait_until("fin, or that there is none", finished)?;
            run.expect_up_and_shut_down(&["a"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "forward",
        plan: || {
            let trap_script = "trap 'echo winch >> @/events' WINCH; trap 'echo hup >> @/events' HUP; echo a >> @/events; while :; do sleep 0.01; done";
            Plan::new("forward").table(&format!(
                "[unit.a]\nexec = [\"sh\", \"-c\", \"{trap_script}\"]\nforward = [\"WINCH\"]\nreload-signal = \"HUP\"\n{STOP_TIMEOUT}"
            ))
        },
        execute: |run| {
            run.wait_for_events("a", 1)?;
            run.wait_for_children(1)?;
            // PID 1 forwards signals only to units that are up. It may mark the unit as up long after the unit has
            // written its event.
            let up =
                |node: &Node| node.unit("a").contains("\"state\":\"up\"") || node.read("out").contains("a is up after");
            run.wait_until("a is up", up)?;
            run.signal(libc::SIGWINCH);
            run.wait_for_events("winch", 1)?;
            run.ask(Operation::Reload);
            run.wait_for_events("hup", 1)?;
            run.expect_up_and_shut_down(&["a"])
        },
        ..Scenario::PLAIN
    },
    Scenario {
        name: "give-up",
        plan: || {
            let crash = "[unit.crash]\nexec = [\"sh\", \"-c\", \"echo crash >> @/events; exit 9\"]\nbackoff = \"10ms\"\ngive-up = { after = 2, then = \"shutdown\" }\n";
            Plan::new("give-up").table(&(crash.to_owned() + &service("a", "")))
        },
        execute: |run| run.end(),
        statuses: &[9],
        ..Scenario::PLAIN
    },
    Scenario {
        name: "deaf",
        plan: || {
            let script = "trap '' TERM; echo deaf >> @/events; while :; do sleep 0.05; done";
            Plan::new("deaf").arguments(&["--kill-after", "300ms", "--", "sh", "-c", script])
        },
        execute: |run| {
            run.wait_for_events("deaf", 1)?;
            run.shut_down(libc::SIGTERM)
        },
        statuses: &[128 + libc::SIGKILL],
        ..Scenario::PLAIN
    },
];
