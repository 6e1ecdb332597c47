//! Discovers nodes with the same key on this host's local networks, without a configured address.
//!
//! This node broadcasts an encrypted ping without a target name. Each node that can decrypt it sends an ack,
//! `serf agent` included. This node joins through the first few responders, and after that only through responders that
//! are not members yet.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::join::{Origin, host};
use super::{Action, Network, Node};
use crate::rpc::Level;
use crate::serf::{Member, Status};
use crate::wire::crypt::AuthTag;
use crate::wire::message::{Message, Ping, PingSource};
use crate::wire::{Layers, packet};
use base::{Rng, Time};

/// The delays after the first pings, which are sent at 0, 1, 3, 9 and 33 s. The last ping is for `serf agent`, which
/// accepts a failed member at a new address only after 30 s.
const INITIAL_PING_DELAYS: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(6), Duration::from_secs(24)];
/// The interval of later pings while this node has no other member.
const PING_INTERVAL_ALONE: Duration = Duration::from_secs(60);
/// The interval of later pings in a cluster. Two clusters that formed separately find each other within this time.
const PING_INTERVAL_IN_CLUSTER: Duration = Duration::from_secs(5 * 60);
/// Maximum number of stored acks of a ping. In a large network only about this many nodes reply, since 1,000 acks would
/// flood the sender.
const MAX_ACKS: usize = 16;
/// This many responders are joined even if they are members already: gossip about this node may take half a minute to
/// reach another member.
const MIN_JOINS: usize = 3;

/// Returns the port for discovery if `target` is the broadcast address 255.255.255.255. The port is 0 if `target` names
/// none. Returns `None` for any other target.
pub fn discovery_port(target: &str) -> Option<u16> {
    let (address, port) = host(target, 0)?;
    (address.parse() == Ok(Ipv4Addr::BROADCAST)).then_some(port)
}

/// The state of discovery: the schedule of the pings, and the nodes that have answered.
#[derive(Debug)]
pub struct Discovery {
    port: u16,
    replay: bool,
    /// Time of the next ping; `None` if discovery is off.
    due: Option<Time>,
    /// Number of pings since discovery started or restarted.
    pings: usize,
    /// The sequence number of the last ping, which its acks repeat.
    seq: Option<u32>,
    /// The authentication tags of the last pings. This host receives its own broadcasts, and recognises them by these
    /// tags.
    own_auth_tags: Vec<AuthTag>,
    /// Nodes that have acked and are still to be joined.
    responders: VecDeque<SocketAddr>,
    /// Whether a join through one of these nodes is in progress.
    joining: bool,
    /// Number of joins since discovery started or restarted.
    joined: usize,
}

impl Discovery {
    /// Starts discovery on `port`; 0 stands for this node's own port. With `None`, discovery is off.
    pub fn new(port: Option<u16>, replay: bool, now: Time) -> Discovery {
        let due = if port.is_some() { Some(now) } else { None };
        let port = port.unwrap_or_default();
        Discovery {
            port,
            replay,
            due,
            pings: 0,
            seq: None,
            own_auth_tags: Vec::new(),
            responders: VecDeque::new(),
            joining: false,
            joined: 0,
        }
    }

    /// Time of the next ping.
    pub fn deadline(&self) -> Option<Time> {
        self.due
    }

    /// Whether this node broadcast the packet with this authentication tag.
    pub fn is_own(&self, auth_tag: &AuthTag) -> bool {
        self.own_auth_tags.contains(auth_tag)
    }

    /// Whether an ack answers the last ping.
    pub fn is_answer(&self, seq: u32) -> bool {
        self.seq == Some(seq)
    }

    /// Restarts discovery with the initial delays. Called when this node has lost all other members. It does nothing
    /// if no ping is scheduled, or if the initial pings are not over yet.
    pub fn restart(&mut self, now: Time) {
        if self.due.is_some() && self.pings > INITIAL_PING_DELAYS.len() {
            self.pings = 0;
            self.joined = 0;
            self.due = Some(now);
        }
    }
}

impl Node {
    /// Requests the list of this host's networks if the next ping is due.
    pub(super) fn discover_if_due(&mut self, now: Time) {
        if self.lan.due.is_none_or(|due| due > now) {
            return;
        }
        if !self.serf.is_staying() {
            self.lan.due = None;
            return;
        }
        let pause = match INITIAL_PING_DELAYS.get(self.lan.pings) {
            Some(delay) => *delay,
            None if self.is_alone() => PING_INTERVAL_ALONE,
            None => PING_INTERVAL_IN_CLUSTER,
        };
        self.lan.pings += 1;
        self.lan.due = Some(now + pause);
        self.actions.push_back(Action::Networks);
    }

    /// Broadcasts a ping in each network. Only the live member with the smallest name pings in a network, so this node
    /// skips the networks that contain a member with a smaller name.
    pub(super) fn broadcast_discovery_ping(&mut self, networks: &[Network], rng: &mut dyn Rng) {
        if networks.is_empty() {
            // No interface has an address yet, so the delays stay short.
            self.lan.pings = self.lan.pings.min(INITIAL_PING_DELAYS.len() - 1);
            return;
        }

        let seq = rng.next() as u32;
        self.lan.seq = Some(seq);
        self.lan.own_auth_tags.clear();

        let port = if self.lan.port == 0 { self.port } else { self.lan.port };
        let ips_of_smaller_names: Vec<IpAddr> = self
            .alive_members()
            .filter(|member| member.name < self.name)
            .filter_map(|member| member.addr.ip())
            .collect();
        for network in networks {
            if ips_of_smaller_names.iter().any(|ip| network.contains(*ip)) {
                continue;
            }

            let source = PingSource { addr: network.own.into(), port: self.port, node: self.name.clone() };
            let ping = Message::Ping(Ping { seq, source: Some(source), ..Ping::default() });
            let layers = Layers { keyring: self.keyring.as_ref(), compress: self.compress };
            let mut to = SocketAddr::new(network.all.ip(), port);
            // The scope id of an IPv6 address selects the interface.
            if let (SocketAddr::V6(to), SocketAddr::V6(all)) = (&mut to, network.all) {
                to.set_scope_id(all.scope_id());
            }

            for bytes in packet::encode(&[ping.encode()], None, &layers, rng) {
                if let Some(auth_tag) = bytes.last_chunk() {
                    self.lan.own_auth_tags.push(*auth_tag);
                }
                self.actions.push_back(Action::Send { to, bytes });
            }

            let level = if self.lan.pings == 1 { Level::Info } else { Level::Debug };
            self.log(level, format!("agent: looking for nodes on {}/{}", network.own, network.length));
        }
    }

    /// Whether to ack a ping without a target name. With many members in the sender's network, each replies with a
    /// probability that yields about [`MAX_ACKS`] acks.
    pub(super) fn should_ack_discovery_ping(&self, from: SocketAddr, rng: &mut dyn Rng) -> bool {
        // The sender's prefix length is unknown, so the usual one is assumed.
        let length = if from.is_ipv4() { 24 } else { 64 };
        let near = Network { own: from.ip(), length, all: from };
        let neighbours =
            self.alive_members().filter_map(|member| member.addr.ip()).filter(|ip| near.contains(*ip)).count();
        rng.below(neighbours) < MAX_ACKS
    }

    /// Queues a discovered node for a join.
    pub(super) fn queue_discovered(&mut self, now: Time, from: SocketAddr) {
        if self.lan.responders.len() < MAX_ACKS && !self.lan.responders.contains(&from) {
            self.lan.responders.push_back(from);
        }
        self.join_next_discovered(now);
    }

    /// Continues with the next discovered node after a join has finished.
    pub(super) fn finish_discovery_join(&mut self, now: Time) {
        self.lan.joining = false;
        self.join_next_discovered(now);
    }

    /// Joins through the next discovered node. Members are skipped after the first [`MIN_JOINS`] joins.
    fn join_next_discovered(&mut self, now: Time) {
        while !self.lan.joining && self.serf.is_staying() {
            let Some(from) = self.lan.responders.pop_front() else { return };
            if self.lan.joined < MIN_JOINS || !self.alive_members().any(|member| member.socket() == Some(from)) {
                self.lan.joining = true;
                self.lan.joined += 1;
                self.join(now, Origin::Found, &[from.to_string()], self.lan.replay);
            }
        }
    }

    /// The members that are alive, including this node.
    fn alive_members(&self) -> impl Iterator<Item = &Member> {
        self.serf.members().filter(|member| member.status == Status::Alive)
    }
}

#[cfg(test)]
mod tests {
    use super::discovery_port;
    use crate::node::event::Network;

    #[test]
    fn only_the_broadcast_address_is_a_discovery_target() {
        assert_eq!(discovery_port("255.255.255.255"), Some(0));
        assert_eq!(discovery_port("255.255.255.255:7947"), Some(7947));
        for target in ["10.0.0.255", "lan", "", "255.255.255.255:x"] {
            assert_eq!(discovery_port(target), None, "{target}");
        }
    }

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        let network =
            |own: &str, length| Network { own: own.parse().unwrap(), length, all: "192.0.2.255:1".parse().unwrap() };
        let has = |own, length, ip: &str| network(own, length).contains(ip.parse().unwrap());
        assert!(has("192.0.2.1", 24, "192.0.2.200"));
        assert!(!has("192.0.2.1", 24, "192.0.3.1"));
        assert!(has("192.0.2.1", 32, "192.0.2.1"));
        assert!(has("192.0.2.1", 0, "10.0.0.1"));
        assert!(has("fd00::1", 64, "fd00::2"));
        assert!(!has("fd00::1", 64, "fd00:0:0:1::2"));
        assert!(!has("fd00::1", 0, "10.0.0.1"));
    }
}
