//! Records the membership that each agent of a cluster shows over time.

use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::client::{Client, Member};
use crate::cluster::Agent;

/// How often each agent is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type Members = BTreeMap<String, Member>;

/// The membership history of one agent.
#[derive(Default)]
struct View {
    /// The memberships that the agent showed, each with the time of its first appearance.
    changes: Vec<(Instant, Members)>,
    /// The time of the agent's last answer.
    last: Option<Instant>,
    /// The longest time without an answer.
    gap: Duration,
}

/// A time during which one agent did not consider another alive.
pub struct FalseFailure {
    /// The member that was not considered alive.
    pub of: String,
    /// The agent that showed the member so.
    pub by: String,
    pub since: Instant,
    pub lasted: Duration,
}

/// The membership histories of all agents of a cluster. The agents are polled until this is dropped.
pub struct Views {
    seen: Arc<Mutex<BTreeMap<String, View>>>,
    /// Nothing is ever sent: the threads end when these senders are dropped.
    stop: Vec<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Views {
    /// Starts a thread for each agent, which polls its members.
    pub fn of(agents: &[Agent]) -> Views {
        let seen = Arc::new(Mutex::new(BTreeMap::new()));
        let mut stop = Vec::new();
        let mut threads = Vec::new();
        for agent in agents {
            seen.lock().expect("whole").insert(agent.name.clone(), View::default());
            let (sender, stopped) = channel();
            stop.push(sender);
            let seen = seen.clone();
            let name = agent.name.clone();
            let rpc = agent.rpc.clone();
            threads.push(thread::spawn(move || {
                let mut client: Option<Client> = None;
                loop {
                    if client.is_none() {
                        client = Client::connect(&rpc);
                    }
                    match client.as_mut().and_then(Client::members) {
                        Some(members) => seen.lock().expect("whole").entry(name.clone()).or_default().add(members),
                        None => client = None,
                    }
                    if stopped.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                        return;
                    }
                }
            }));
        }
        Views { seen, stop, threads }
    }

    /// Whether every agent shows each member with the status that `wanted(agent, member)` returns.
    #[track_caller]
    pub fn show_statuses(&self, wanted: impl Fn(&str, &str) -> &'static str) -> bool {
        let seen = self.seen.lock().expect("whole");
        seen.iter().all(|(by, view)| {
            let Some(members) = view.current() else { return false };
            seen.keys().all(|of| members.get(of).is_some_and(|member| member.status == wanted(by, of)))
        })
    }

    /// Whether all agents show the same `count` members, all alive.
    #[track_caller]
    pub fn agree(&self, count: usize) -> bool {
        let seen = self.seen.lock().expect("whole");
        let mut current = seen.values().map(View::current);
        let Some(Some(first)) = current.next() else { return false };
        let is_complete = first.len() == count && first.values().all(|member| member.status == "alive");
        is_complete && current.all(|members| members == Some(first))
    }

    /// All times since `from` during which an agent did not consider another alive.
    pub fn false_failures(&self, from: Instant) -> Vec<FalseFailure> {
        let mut false_failures = Vec::new();
        let seen = self.seen.lock().expect("whole");
        for (by, view) in seen.iter() {
            for of in seen.keys() {
                let mut since = None;
                for (at, members) in &view.changes {
                    let alive = members.get(of).is_some_and(|member| member.status == "alive");
                    match (alive, since) {
                        (false, None) => since = Some(*at),
                        (true, Some(began)) => {
                            false_failures.push(FalseFailure {
                                of: of.clone(),
                                by: by.clone(),
                                since: began,
                                lasted: *at - began,
                            });
                            since = None;
                        }
                        (false, Some(_)) | (true, None) => {}
                    }
                }
                if let Some(since) = since {
                    let lasted = Instant::now() - since;
                    false_failures.push(FalseFailure { of: of.clone(), by: by.clone(), since, lasted });
                }
            }
        }
        false_failures.retain(|failure| failure.since >= from);
        false_failures.sort_by_key(|failure| failure.since);
        false_failures
    }

    /// The longest time since an agent's last answer.
    #[track_caller]
    pub fn silence(&self) -> Duration {
        let seen = self.seen.lock().expect("whole");
        seen.values().filter_map(|view| view.last).map(|last| last.elapsed()).max().unwrap_or_default()
    }

    /// The longest time during which any agent did not answer.
    #[track_caller]
    pub fn gap(&self) -> Duration {
        self.seen.lock().expect("whole").values().map(|view| view.gap).max().unwrap_or_default()
    }
}

impl View {
    /// The members that the agent has shown last; `None` before its first answer.
    fn current(&self) -> Option<&Members> {
        self.changes.last().map(|(_, members)| members)
    }

    /// Adds the members that the agent shows now.
    fn add(&mut self, members: Members) {
        let now = Instant::now();
        if let Some(last) = self.last {
            self.gap = self.gap.max(now - last);
        }
        self.last = Some(now);
        if self.current() != Some(&members) {
            self.changes.push((now, members));
        }
    }
}

impl Drop for Views {
    fn drop(&mut self) {
        self.stop.clear();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}
