//! Decides whether a node joins a k3s server, begins a cluster, or waits. A node that begins one while a server exists
//! splits the cluster, so any known server is joined, even one that does not answer.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::role::{Role, Start, choose, start};
use base::Time;

/// After this long without the API, the node looks for another server. If k3s knows another server, it switches to it
/// by itself within this time.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The file with the server of the last start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The file names this server.
    Server(Ipv4Addr),
    /// The file does not exist. An operator deletes it to declare that the silent servers are gone permanently.
    Missing,
    /// The file cannot be read, or has no address.
    Unusable,
}

impl Stored {
    /// The server that the file names.
    pub fn server(self) -> Option<Ipv4Addr> {
        if let Stored::Server(server) = self { Some(server) } else { None }
    }
}

/// What a node knows when k3s is to start.
#[derive(Clone, Debug)]
pub struct Choice {
    pub role: Role,
    /// Whether `NODE_BOOTSTRAP` is true.
    pub bootstrap: bool,
    /// `NODE_EXPECT`.
    pub expect: Option<u8>,
    /// Whether the node has the data of a server.
    pub has_data: bool,
    /// The server of the last start.
    pub stored: Stored,
    /// The servers that the node has joined in this boot although gossip did not show them alive.
    pub silent: Vec<Ipv4Addr>,
}

/// What the node does before it starts k3s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It stores and joins this server, which is alive, and clears the list of silent servers.
    Join(Ipv4Addr),
    /// It stores and joins this server, which is not known to be alive, and adds it to the silent servers.
    JoinSilent(Ipv4Addr),
    /// It creates the cluster, or continues with its own data.
    Begin,
    /// It takes a turn in the election, and begins the cluster only if it has won.
    Elect,
    /// It waits until gossip shows a change.
    Wait,
}

impl Choice {
    /// The number of servers in the election of the first server; `None` if this node takes no part.
    pub fn election_size(&self) -> Option<u8> {
        if self.role == Role::Server && !self.has_data { self.expect } else { None }
    }

    /// Decides how k3s starts. `shown` are the servers in gossip, each with whether it is alive. `accepting` are the
    /// servers from [`to_probe`] whose k3s has accepted a connection.
    pub fn decide(&self, shown: &[(Ipv4Addr, bool)], accepting: &[Ipv4Addr]) -> Decision {
        let running: Vec<_> = accepting.iter().map(|server| (*server, true)).collect();
        let candidates = if running.is_empty() { shown } else { &running };
        // By deleting the file, the operator has declared that the silent servers are gone.
        let gone: &[Ipv4Addr] = if self.stored == Stored::Missing { &self.silent } else { &[] };
        match start(self.role, self.bootstrap, self.has_data, choose(candidates, self.stored.server(), gone)) {
            Start::Join(server) if candidates.contains(&(server, true)) => Decision::Join(server),
            Start::Join(server) => Decision::JoinSilent(server),
            Start::ClusterInit => Decision::Begin,
            Start::Wait if self.election_size().is_some() => Decision::Elect,
            Start::Wait => Decision::Wait,
        }
    }
}

/// The servers whose API port is to be probed: the live ones, if there are several. A live member may have no running
/// k3s, and a k3s that joins it would retry forever.
pub fn to_probe(shown: &[(Ipv4Addr, bool)]) -> Vec<Ipv4Addr> {
    let alive: Vec<_> = shown.iter().filter(|(_, is_alive)| *is_alive).map(|(server, _)| *server).collect();
    if alive.len() < 2 { Vec::new() } else { alive }
}

/// How long a node has not reached the API. k3s learns of other servers only from the server that it has joined. If
/// that server is gone, only a restart can give k3s another one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outage {
    since: Option<Time>,
}

impl Outage {
    /// Records the result of a request. Returns whether the outage has lasted so long that the node should look for
    /// another server.
    pub fn record(&mut self, has_reached: bool, now: Time) -> bool {
        if has_reached {
            self.since = None;
            return false;
        }

        let since = *self.since.get_or_insert(now);
        now >= since + OUTAGE_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Begin, Elect, Join, JoinSilent, Wait};
    use super::{Choice, Ipv4Addr, Outage, Role, Stored, Time, to_probe};

    const A: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 1);
    const B: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 2);
    const C: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 3);

    fn server() -> Choice {
        let role = Role::Server;
        let stored = Stored::Missing;
        Choice { role, bootstrap: false, expect: None, has_data: false, stored, silent: Vec::new() }
    }

    /// Every combination of role, `NODE_BOOTSTRAP`, `NODE_EXPECT` and data.
    fn all_nodes() -> Vec<Choice> {
        let mut nodes = Vec::new();
        for has_data in [false, true] {
            for expect in [None, Some(3)] {
                for bootstrap in [false, true] {
                    for role in [Role::Server, Role::Agent] {
                        nodes.push(Choice { role, bootstrap, expect, has_data, ..server() });
                    }
                }
            }
        }
        nodes
    }

    #[test]
    fn a_node_that_knows_a_server_never_begins_a_cluster() {
        for node in all_nodes() {
            assert_eq!(node.decide(&[(A, true)], &[]), Join(A), "{node:?}");
            assert_eq!(node.decide(&[(A, false)], &[]), JoinSilent(A), "{node:?}");
            let node = Choice { stored: Stored::Server(B), silent: vec![B], ..node };
            assert_eq!(node.decide(&[], &[]), JoinSilent(B), "{node:?}");
        }
    }

    #[test]
    fn without_a_known_server_only_a_first_or_former_server_begins() {
        assert_eq!(server().decide(&[], &[]), Wait);
        assert_eq!(Choice { expect: Some(3), ..server() }.decide(&[], &[]), Elect);
        for node in all_nodes() {
            if node.role == Role::Agent {
                assert_eq!(node.decide(&[], &[]), Wait, "{node:?}");
            } else if node.bootstrap || node.has_data {
                assert_eq!(node.decide(&[], &[]), Begin, "{node:?}");
            }
        }
    }

    #[test]
    fn only_a_server_without_data_takes_part_in_the_election() {
        let voter = Choice { expect: Some(3), ..server() };
        assert_eq!(voter.election_size(), Some(3));
        assert_eq!(server().election_size(), None);
        assert_eq!(Choice { has_data: true, ..voter.clone() }.election_size(), None);
        assert_eq!(Choice { role: Role::Agent, ..voter }.election_size(), None);
    }

    #[test]
    fn silent_servers_are_gone_only_after_the_stored_one_was_deleted() {
        let first = |stored| Choice { bootstrap: true, stored, silent: vec![A], ..server() };
        assert_eq!(first(Stored::Server(A)).decide(&[(A, false)], &[]), JoinSilent(A));
        assert_eq!(first(Stored::Unusable).decide(&[(A, false)], &[]), JoinSilent(A));
        assert_eq!(first(Stored::Missing).decide(&[(A, false)], &[]), Begin);
        assert_eq!(first(Stored::Missing).decide(&[(A, false), (B, false)], &[]), JoinSilent(B));
        assert_eq!(first(Stored::Missing).decide(&[(A, true)], &[]), Join(A));
    }

    #[test]
    fn a_server_whose_k3s_runs_is_preferred() {
        let node = Choice { stored: Stored::Server(B), ..server() };
        let shown = [(A, true), (B, true), (C, true)];
        assert_eq!(node.decide(&shown, &[A, B]), Join(B));
        assert_eq!(node.decide(&shown, &[C]), Join(C));
        assert_eq!(node.decide(&shown, &[]), Join(B));
        assert_eq!(server().decide(&shown, &[]), Join(A));
        assert_eq!(node.decide(&[(B, false), (C, true)], &[]), Join(C));
    }

    #[test]
    fn an_outage_is_long_after_two_minutes_without_an_answer() {
        let mut outage = Outage::default();
        let results = [(false, 0), (false, 119), (true, 120), (false, 130), (false, 249), (false, 250)];
        let verdicts = results.map(|(has_reached, secs)| outage.record(has_reached, Time::from_secs(secs)));
        assert_eq!(verdicts, [false, false, false, false, false, true]);
    }

    #[test]
    fn servers_are_probed_only_if_there_is_a_choice() {
        let addresses = to_probe(&[(A, true), (B, false)]);
        assert!(addresses.is_empty(), "{addresses:?}");
        assert_eq!(to_probe(&[(A, true), (B, false), (C, true)]), [A, C]);
    }
}
