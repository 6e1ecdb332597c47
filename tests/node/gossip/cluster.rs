//! Starts agents on the loopback interface: `gossipd` and `serf agent`, with the same configuration files. They are
//! killed at the end of the test.
//!
//! With `UNDER_TEST=serf` every agent is a `serf agent`. Such a run shows that the tests expect what the protocol
//! demands, and not merely what `gossipd` does.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::client;
use kit::network::Namespace;
use kit::port::address;
use kit::{EVENTUALLY, kill, wait_until, within};

/// Why the tests cannot use `serf`; `None` if they can.
pub fn no_serf() -> Option<&'static str> {
    let found = Command::new("serf").arg("version").output();
    if found.is_ok_and(|output| output.status.success()) { None } else { Some("no serf(1)") }
}

/// The program of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Ours,
    Serf,
}

/// The addresses of an agent, and its network namespace.
pub struct Host {
    /// The address and port of its gossip.
    pub gossip: String,
    pub rpc: String,
    /// `None` for the namespace of the test itself.
    pub namespace: Option<Arc<Namespace>>,
}

/// A running agent.
pub struct Agent {
    pub name: String,
    pub gossip: String,
    pub rpc: String,
    pub program: Program,
    namespace: Option<Arc<Namespace>>,
    file: PathBuf,
    child: Option<Child>,
}

impl Agent {
    /// Starts an agent. `change` can change every part of its configuration.
    #[track_caller]
    pub fn start(dir: &Path, program: Program, name: &str, change: impl FnOnce(&mut Json)) -> Agent {
        let mut agent = Agent::prepare(dir, program, name, change);
        agent.restart();
        agent.wait();
        agent
    }

    /// Prepares an agent without starting it.
    #[track_caller]
    pub fn prepare(dir: &Path, program: Program, name: &str, change: impl FnOnce(&mut Json)) -> Agent {
        Agent::on(Host { gossip: address(), rpc: address(), namespace: None }, dir, program, name, change)
    }

    /// Prepares an agent on the given host.
    #[track_caller]
    pub fn on(host: Host, dir: &Path, program: Program, name: &str, change: impl FnOnce(&mut Json)) -> Agent {
        let Host { gossip, rpc, namespace } = host;
        let mut configuration =
            json!({ "node_name": name, "bind": gossip, "rpc_addr": rpc, "retry_interval": "1s", "log_level": "debug" });
        change(&mut configuration);
        let file = dir.join(format!("{name}-{}.json", rpc.replace(':', "-")));
        fs::write(&file, configuration.to_string()).expect("a configuration");
        Agent { name: name.to_owned(), gossip, rpc, program, namespace, file, child: None }
    }

    /// Changes the configuration file. The agent has to reload it.
    #[track_caller]
    pub fn change(&self, change: impl FnOnce(&mut Json)) {
        let text = fs::read_to_string(&self.file).expect("a configuration");
        let mut configuration = serde_json::from_str(&text).expect("a configuration");
        change(&mut configuration);
        fs::write(&self.file, configuration.to_string()).expect("a configuration");
    }

    /// Starts the agent again with the same configuration. If it still runs, it is killed first.
    #[track_caller]
    pub fn restart(&mut self) {
        self.kill();
        let log = File::options().append(true).create(true).open(self.file.with_extension("log")).expect("a log");
        let serf = self.program == Program::Serf || std::env::var_os("UNDER_TEST").is_some_and(|it| it == "serf");
        let argv: &[&str] = if serf { &["serf", "agent"] } else { &[env!("CARGO_BIN_EXE_gossipd")] };
        let mut command = Command::new(argv[0]);
        command.args(&argv[1..]).arg(format!("-config-file={}", self.file.display()));
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log);

        let child = match &self.namespace {
            Some(namespace) => namespace.enter(|| command.spawn()),
            None => command.spawn(),
        };
        self.child = Some(child.expect("it starts"));
    }

    /// Waits until the agent answers.
    #[track_caller]
    pub fn wait(&self) {
        wait_until(&format!("{} answers", self.name), EVENTUALLY, || client::members(&self.rpc).is_some());
    }

    /// Kills the agent, so that it cannot leave the cluster.
    #[track_caller]
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a process of our own");
            child.wait().expect("a process of our own");
        }
    }

    /// Sends a signal to the agent.
    #[track_caller]
    pub fn signal(&self, signal: i32) {
        kill(self.child.as_ref().expect("it runs").id().try_into().expect("a pid"), signal);
    }

    /// The CPU time that the agent has used.
    #[track_caller]
    pub fn processor_time(&self) -> Duration {
        let pid = nix::unistd::Pid::from_raw(self.child.as_ref().expect("it runs").id().cast_signed());
        nix::time::clock_getcpuclockid(pid).and_then(nix::time::clock_gettime).expect("a process of our own").into()
    }

    /// Whether the agent has exited by itself.
    #[track_caller]
    pub fn has_ended(&mut self) -> bool {
        self.child.as_mut().is_none_or(|child| child.try_wait().expect("a process of our own").is_some())
    }

    /// Waits until the agent exits.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("it runs");
        let mut status = None;
        wait_until(&format!("{} ends", self.name), EVENTUALLY, || {
            status = child.try_wait().expect("a process of our own");
            status.is_some()
        });
        status.expect("it has ended")
    }

    /// The log of the agent so far.
    pub fn log(&self) -> String {
        let path = self.file.with_extension("log");
        kit::seen(path.display(), fs::read_to_string(&path).unwrap_or_default())
    }

    /// The resident memory of the agent, in kB.
    #[track_caller]
    pub fn memory(&self) -> u64 {
        let path = format!("/proc/{}/status", self.child.as_ref().expect("it runs").id());
        let status = fs::read_to_string(path).expect("a process");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a size");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    }

    /// Runs a `serf` command against this agent, and returns whether it succeeded and its output. The first word is the
    /// subcommand.
    #[track_caller]
    pub fn try_serf(&self, arguments: &[&str]) -> (bool, String) {
        let (command, rest) = arguments.split_first().expect("a command");
        let output = Command::new("serf")
            .arg(command)
            .arg(format!("-rpc-addr={}", self.rpc))
            .args(rest)
            .output()
            .expect("serf runs");
        let output = kit::seen_output(format_args!("serf {}", arguments.join(" ")), output);
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy_owned(text))
    }

    /// Like [`Agent::try_serf`], but the command must succeed. Returns its output.
    #[track_caller]
    pub fn serf(&self, arguments: &[&str]) -> String {
        let (success, text) = self.try_serf(arguments);
        assert!(success, "{}: serf {arguments:?}: {text}\n{}", self.name, self.log());
        text
    }

    /// Starts `serf query` against this agent. The query stays open for as long as a busy host may need.
    #[track_caller]
    pub fn query(&self, arguments: &[&str]) -> Query {
        let path = self.file.with_extension("query");
        let file = File::create(&path).expect("a file");
        let mut command = Command::new("serf");
        command.args(["query", &format!("-rpc-addr={}", self.rpc), &format!("-timeout={}s", EVENTUALLY.as_secs())]);
        command.args(arguments).stdout(file.try_clone().expect("a file")).stderr(file);
        Query { _command: Running(command.spawn().expect("serf runs")), path }
    }

    /// The status of each member, as this agent knows it.
    pub fn statuses(&self) -> BTreeMap<String, String> {
        let members = client::members(&self.rpc).unwrap_or_default();
        members.into_iter().map(|(name, member)| (name, member.status)).collect()
    }

    /// The tags of a member, as this agent knows them.
    pub fn tags(&self, name: &str) -> BTreeMap<String, String> {
        client::members(&self.rpc).unwrap_or_default().remove(name).map(|member| member.tags).unwrap_or_default()
    }

    /// Waits until this agent shows the member with this status.
    #[track_caller]
    pub fn wait_for_status(&self, name: &str, status: &str) {
        let wanted = format!("{} sees {name} {status}", self.name);
        wait_until(&wanted, EVENTUALLY, || self.statuses().get(name).is_some_and(|seen| seen == status));
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("{} ({:?}):\n{}", self.name, self.program, self.log());
        }
    }
}

/// A child process that is killed at the end of the test.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the process has exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A running `serf query`.
pub struct Query {
    _command: Running,
    path: PathBuf,
}

impl Query {
    /// Waits until the output has exactly this many acks and responses, checks that no further one comes for a while,
    /// and returns the output.
    #[track_caller]
    pub fn expect(self, acks: usize, responses: usize) -> String {
        const QUIET_TIME: Duration = Duration::from_millis(750);
        let output = || fs::read_to_string(&self.path).expect("its output");
        let counts = || {
            let output = output();
            ["' dispatched", "Ack from", "Response from"].map(|text| output.matches(text).count())
        };
        let is_exact = || counts() == [1, acks, responses];
        assert!(within(EVENTUALLY, is_exact), "not {acks} acks and {responses} responses: {}", output());
        assert!(!within(QUIET_TIME, || !is_exact()), "not {acks} acks and {responses} responses: {}", output());
        output()
    }
}

/// Starts an agent for each of these programs, and waits until each sees all others.
#[track_caller]
pub fn cluster(dir: &Path, programs: &[Program], change: impl Fn(&mut Json)) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for (at, program) in programs.iter().enumerate() {
        let seed = agents.first().map(|agent| agent.gossip.clone());
        let name = format!("{}{at}", if *program == Program::Ours { "ours" } else { "serf" });
        agents.push(Agent::start(dir, *program, &name, |configuration| {
            if let Some(seed) = seed {
                configuration["retry_join"] = json!([seed]);
            }
            change(configuration);
        }));
    }
    for agent in &agents {
        agents.iter().for_each(|other| agent.wait_for_status(&other.name, "alive"));
    }
    agents
}
