//! Runs one cluster of one program in its own network namespace, and measures it.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kit::network::Namespace;
use serde_json::json;

use crate::client::Client;
use crate::usage::{Memory, cpu_time, memory, sent_bytes};

/// The program that is measured.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: &'static str,
    /// The program and its first arguments.
    pub command: Vec<PathBuf>,
}

/// The result of a trial.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// From the first join until all agents show all members.
    pub converged: Duration,
    /// The memory of the agent with the largest RSS.
    pub memory: Memory,
    /// The CPU time of an idle agent, in ms per second.
    pub cpu_time: f64,
    /// The UDP and TCP bytes that an idle agent sends per second, with headers.
    pub bytes: f64,
    /// From a kill until all others show the member as failed.
    pub failed: Duration,
    /// From the request to leave until all others show the member as left.
    pub left: Duration,
}

struct Agent {
    child: Child,
    client: Option<Client>,
    gossip: SocketAddr,
    rpc: SocketAddr,
}

impl Drop for Agent {
    fn drop(&mut self) {
        // The agent may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a cluster of `nodes` agents, which is left idle for `idle_time`.
pub fn trial(program: &Program, nodes: usize, idle_time: Duration, directory: &Path) -> Outcome {
    Namespace::new().enter(|| run_in_namespace(program, nodes, idle_time, directory))
}

fn run_in_namespace(program: &Program, nodes: usize, idle_time: Duration, directory: &Path) -> Outcome {
    let mut agents: Vec<_> = (0..nodes).map(|node| start(program, node, directory)).collect();
    for agent in &mut agents {
        let began = Instant::now();
        while agent.client.is_none() {
            assert!(began.elapsed() < kit::EVENTUALLY, "{} answers", agent.rpc);
            agent.client = Client::connect(agent.rpc);
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    let mut clients: Vec<_> = agents.iter_mut().map(|agent| agent.client.take().expect("connected")).collect();

    let began = Instant::now();
    clients[1..].iter_mut().for_each(|client| client.join(agents[0].gossip));
    clients[1..].iter_mut().for_each(Client::wait_for_join);
    let sees_all_alive =
        |client: &mut Client| client.members().values().filter(|status| *status == "alive").count() == nodes;
    let converged = poll_all(&mut clients, began, Duration::from_millis(1), sees_all_alive);

    // Waits for the gossip traffic of the joins to subside.
    std::thread::sleep(Duration::from_secs(5));
    let pids: Vec<_> = agents.iter().map(|agent| agent.child.id()).collect();
    let total_cpu_time = || pids.iter().map(|pid| cpu_time(*pid)).sum::<Duration>();
    let began = Instant::now();
    let bytes_before = sent_bytes();
    let cpu_before = total_cpu_time();
    std::thread::sleep(idle_time);
    let cpu_used = total_cpu_time() - cpu_before;
    let bytes = sent_bytes() - bytes_before;
    let span = began.elapsed();
    let memory = pids.iter().map(|pid| memory(*pid)).max_by_key(|memory| memory.resident).expect("some");
    let node_seconds = nodes as f64 * span.as_secs_f64();

    let mut victim = agents.pop().expect("some");
    clients.pop();
    let began = Instant::now();
    victim.child.kill().expect("a process of our own");
    let name = format!("n{}", nodes - 1);
    let shows_member_as = |status: &'static str, name: String| {
        move |client: &mut Client| client.members().get(&name).is_some_and(|seen| seen == status)
    };
    let failed = poll_all(&mut clients, began, Duration::from_millis(5), shows_member_as("failed", name));

    let mut leaver = clients.pop().expect("some");
    let began = Instant::now();
    leaver.leave();
    let left =
        poll_all(&mut clients, began, Duration::from_millis(1), shows_member_as("left", format!("n{}", nodes - 2)));
    Outcome {
        converged,
        memory,
        cpu_time: 1000.0 * cpu_used.as_secs_f64() / node_seconds,
        bytes: bytes as f64 / node_seconds,
        failed,
        left,
    }
}

/// Starts one agent.
fn start(program: &Program, node: usize, directory: &Path) -> Agent {
    let host = u8::try_from(node + 1).expect("few nodes");
    let at = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, host)), port);
    let gossip = at(7946);
    let rpc = at(7373);
    let configuration = json!({ "node_name": format!("n{node}"), "bind": gossip, "rpc_addr": rpc });
    let file = directory.join(format!("{}-{node}.json", program.name));
    fs::write(&file, configuration.to_string()).expect("a configuration");
    let log = File::create(file.with_extension("log")).expect("a log");
    let (program, arguments) = program.command.split_first().expect("a program");
    let mut command = Command::new(program);
    command.args(arguments).arg(format!("-config-file={}", file.display()));
    command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log);
    Agent { child: command.spawn().expect("it starts"), client: None, gossip, rpc }
}

/// Polls all clients until `condition` is true for each. Returns the time from `began` until then.
#[track_caller]
fn poll_all(
    clients: &mut [Client],
    began: Instant,
    pause: Duration,
    condition: impl Fn(&mut Client) -> bool,
) -> Duration {
    let mut done_after = vec![None; clients.len()];
    while done_after.iter().any(Option::is_none) {
        let waited = began.elapsed();
        assert!(waited < kit::EVENTUALLY, "not all agents show the expected state after {waited:?}: {done_after:?}");
        for (client, done_after) in clients.iter_mut().zip(&mut done_after) {
            if done_after.is_none() && condition(client) {
                *done_after = Some(began.elapsed());
            }
        }
        std::thread::sleep(pause);
    }
    done_after.into_iter().flatten().max().expect("a client")
}
