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

impl Counts {
    /// Reads the counters; `None` without the table, or without the permission.
    pub fn read() -> Option<Counts> {
        let nftables = Nftables::open_for(TABLE).ok()?;
        let read = || {
            let [input, input_after, udp, tcp, udp_after, tcp_after] = nftables.packets(Family::Inet).ok()?[..] else {
                return None;
            };
            Some(([input, udp + tcp], [input_after, udp_after + tcp_after]))
        };
        let (before, mut after) = read()?;
        if before != after {
            std::thread::sleep(TRANSIT_TIME);
            // The agent may have reset the counters meanwhile.
            after = read().filter(|(later, _)| later.iter().zip(&before).all(|(later, first)| later >= first))?.1;
        }
        let count = |seen: u64, passed| Count { dropped: seen.saturating_sub(passed), passed };
        Some(Counts { input: count(before[0], after[0]), forward: count(before[1], after[1]) })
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

    /// The state after these further packets. A finding stands until packets pass.
    pub fn after(self, Counts { input, forward }: Counts) -> Drops {
        let drops = |before: bool, count: Count, min| count.dropped >= min || before && count.passed == 0;
        Drops { input: drops(self.input, input, 1), forward: drops(self.forward, forward, MIN_FORWARD_DROPS) }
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
        let needed = |input: String, forward: String| {
            Vec::from_iter(self.input.then_some(input).into_iter().chain(self.forward.then_some(forward))).join(" && ")
        };
        let ufw = needed(
            format!("ufw allow in on {interface}"),
            format!("ufw route allow in on {interface} out on {interface}"),
        );
        let iptables = needed(
            format!("iptables -I INPUT -i {interface} -j ACCEPT"),
            format!("iptables -I FORWARD -i {interface} -o {interface} -j ACCEPT"),
        );
        format!(
            "with ufw: '{ufw}'; with firewalld: 'firewall-cmd --permanent --zone=trusted --change-interface={interface} \
             && firewall-cmd --reload'; with iptables: '{iptables}'"
        )
    }
}

/// Loads the table, with its counters at zero. Of the input it counts only the port of the summaries, because the owner
/// may close others on purpose. The pathfinder's port tells nothing: both nodes send from it, which opens conntrack.
pub fn reset(interface: &str) -> io::Result<()> {
    let mesh = || Interface::Named(interface.to_owned());
    let count = |more: &[Match]| Rule { matches: [&[Match::From(mesh())], more].concat(), verdict: Verdict::Count };
    let udp = Match::Protocol(Protocol::Udp);
    let port = cluster::summary::PORT;
    let input = vec![count(&[udp.clone(), Match::Port(port..=port)])];
    let forward =
        vec![count(&[Match::To(mesh()), udp]), count(&[Match::To(mesh()), Match::Protocol(Protocol::Tcp), Match::Syn])];
    let chains = [
        Chain { name: ChainName::BeforeInput, rules: input.clone() },
        Chain { name: ChainName::AfterInput, rules: input },
        Chain { name: ChainName::BeforeForward, rules: forward.clone() },
        Chain { name: ChainName::AfterForward, rules: forward },
    ];
    Nftables::open_for(TABLE)?.recreate(Family::Inet, &chains)
}

/// Deletes the table. It filters nothing, so a failure is ignored.
pub fn delete() {
    drop(Nftables::open_for(TABLE).and_then(|nftables| nftables.delete(Family::Inet)));
}
