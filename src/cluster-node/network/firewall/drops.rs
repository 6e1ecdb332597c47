//! Finds out whether another firewall of this host drops packets of the mesh.
//!
//! A table of our own counts packets before and after the filters. That works for any firewall, also for one in
//! iptables-legacy, whose rules nfnetlink does not show.

use std::io;
use std::time::Duration;

use netlink_packet_netfilter::NetfilterProtoFamily as Family;
use serde::{Deserialize, Serialize};

use super::nftables::Nftables;
use mesh::firewall::ports::Protocol;
use mesh::firewall::rule::{Chain, ChainName, Interface, Match, Rule, Verdict};

const TABLE: &str = "clusteros-counters";

/// The time for a packet that is between the two counters to reach the second.
const TRANSIT_TIME: Duration = Duration::from_millis(20);
/// Fewer dropped packets prove nothing about forwarding: firewalls also drop the stray packets of a closed connection.
const MIN_FORWARD_DROPS: u64 = 3;

/// What another firewall drops on the mesh's interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Drops {
    /// The requests of other nodes to this node's agent.
    pub input: bool,
    /// The packets that this node forwards as a relay or gateway.
    pub forward: bool,
}

/// The packets at one hook since [`reset`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    dropped: u64,
    passed: u64,
}

/// The packets at both hooks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    input: Count,
    forward: Count,
}

/// One number of packets for each hook.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Packets {
    input: u64,
    forward: u64,
}

/// The counters at one moment.
struct Sample {
    /// The packets that have reached the host's filters.
    arrived: Packets,
    /// The packets that the filters have accepted.
    passed: Packets,
}

impl Sample {
    fn read(nftables: &Nftables) -> Option<Sample> {
        // The counters have the order of the rules in `reset`.
        let counters = nftables.packets(Family::Inet).ok()?;
        let [input, input_after, udp, tcp, udp_after, tcp_after] = *counters.as_slice() else { return None };

        Some(Sample {
            arrived: Packets { input, forward: udp + tcp },
            passed: Packets { input: input_after, forward: udp_after + tcp_after },
        })
    }
}

impl Count {
    fn new(arrived: u64, passed: u64) -> Count {
        Count { dropped: arrived.saturating_sub(passed), passed }
    }

    /// Whether the hook drops packets. A hook that `was_dropping` counts as dropping until a packet passes.
    fn is_dropping(self, was_dropping: bool, min_dropped: u64) -> bool {
        self.dropped >= min_dropped || (was_dropping && self.passed == 0)
    }
}

impl Counts {
    /// Reads the counters; `None` without the table, or without the permission.
    pub fn read() -> Option<Counts> {
        let nftables = Nftables::open_for(TABLE).ok()?;
        let Sample { arrived, mut passed } = Sample::read(&nftables)?;

        // A missing packet may still be between the two counters.
        if arrived != passed {
            std::thread::sleep(TRANSIT_TIME);
            let later = Sample::read(&nftables)?;
            // The agent has reset the counters meanwhile.
            if later.arrived.input < arrived.input || later.arrived.forward < arrived.forward {
                return None;
            }
            passed = later.passed;
        }

        Some(Counts {
            input: Count::new(arrived.input, passed.input),
            forward: Count::new(arrived.forward, passed.forward),
        })
    }

    /// Whether any packet was dropped.
    pub fn has_drops(self) -> bool {
        self.input.dropped + self.forward.dropped > 0
    }
}

impl Drops {
    /// Whether nothing is dropped.
    pub fn is_none(&self) -> bool {
        !self.input && !self.forward
    }

    /// The new state, given the packets that were counted since the last [`reset`].
    pub fn after(self, Counts { input, forward }: Counts) -> Drops {
        Drops { input: input.is_dropping(self.input, 1), forward: forward.is_dropping(self.forward, MIN_FORWARD_DROPS) }
    }

    /// The warning for the status.
    pub fn warning(self, interface: &str) -> Option<String> {
        let what = match (self.input, self.forward) {
            (true, true) => "input and forwarding",
            (true, false) => "input",
            (false, true) => "forwarding",
            (false, false) => return None,
        };
        Some(format!("a firewall of this host drops {what} on {interface}; {}", self.remedy(interface)))
    }

    /// The commands that allow these packets. A node in a container cannot see which firewall its host has.
    pub fn remedy(self, interface: &str) -> String {
        let mut ufw = Vec::new();
        let mut iptables = Vec::new();
        if self.input {
            ufw.push(format!("ufw allow in on {interface}"));
            iptables.push(format!("iptables -I INPUT -i {interface} -j ACCEPT"));
        }
        if self.forward {
            ufw.push(format!("ufw route allow in on {interface} out on {interface}"));
            iptables.push(format!("iptables -I FORWARD -i {interface} -o {interface} -j ACCEPT"));
        }

        let ufw = ufw.join(" && ");
        let iptables = iptables.join(" && ");
        format!(
            "with ufw: '{ufw}'; with firewalld: 'firewall-cmd --permanent --zone=trusted --change-interface={interface} \
             && firewall-cmd --reload'; with iptables: '{iptables}'"
        )
    }
}

/// Loads the table, with its counters at zero.
///
/// The input chains count only the port of the summaries, because the owner may close other ports on purpose. The
/// pathfinder's port would prove nothing: both nodes send from it, so conntrack accepts its packets as replies.
pub fn reset(interface: &str) -> io::Result<()> {
    let mesh = Interface::Named(interface.to_owned());
    let port = cluster::summary::PORT;
    let input = vec![counter(&mesh, &[Match::Protocol(Protocol::Udp), Match::Port(port..=port)])];
    let forward = vec![
        counter(&mesh, &[Match::To(mesh.clone()), Match::Protocol(Protocol::Udp)]),
        counter(&mesh, &[Match::To(mesh.clone()), Match::Protocol(Protocol::Tcp), Match::Syn]),
    ];

    let chains = [
        Chain { name: ChainName::BeforeInput, rules: input.clone() },
        Chain { name: ChainName::AfterInput, rules: input },
        Chain { name: ChainName::BeforeForward, rules: forward.clone() },
        Chain { name: ChainName::AfterForward, rules: forward },
    ];
    Nftables::open_for(TABLE)?.recreate(Family::Inet, &chains)
}

/// A rule that counts the packets from the interface `mesh` that meet all `conditions`.
fn counter(mesh: &Interface, conditions: &[Match]) -> Rule {
    let mut matches = vec![Match::From(mesh.clone())];
    matches.extend_from_slice(conditions);
    Rule { matches, verdict: Verdict::Count }
}

/// Deletes the table. It filters nothing, so a failure is ignored.
pub fn delete() {
    drop(Nftables::open_for(TABLE).and_then(|nftables| nftables.delete(Family::Inet)));
}
