//! memberlist's three sets of timing parameters.

use std::time::Duration;

/// Timing parameters of the protocol. All nodes of a cluster should have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The timeout for a whole TCP connection.
    pub stream_timeout: Duration,
    /// Number of members that are asked for an indirect ping.
    pub indirect_checks: usize,
    /// Each message is sent this often for each decimal digit of the node count, counting at least 3 digits.
    pub retransmit_multiplier: u32,
    /// The minimum suspicion timeout is this many probe intervals, times the decimal logarithm of the node count.
    pub suspicion_multiplier: u32,
    /// The timeout of an unconfirmed suspicion is this many times the minimum.
    pub suspicion_max_multiplier: u32,
    /// The interval between push/pulls, in a cluster of up to 32 nodes.
    pub push_pull_interval: Duration,
    /// How long to wait for an ack before indirect pings are requested.
    pub probe_timeout: Duration,
    /// The interval between two probes.
    pub probe_interval: Duration,
    /// One more than the highest score of [`super::probe::awareness::Awareness`].
    pub awareness_limit: u32,
    /// Number of members that get each round of gossip.
    pub gossip_nodes: usize,
    /// The interval between two rounds of gossip.
    pub gossip_interval: Duration,
    /// How long dead members still get gossip, so that they can refute their death.
    pub gossip_to_the_dead: Duration,
    /// How long a member must be dead before another address can take its name; `None`: never.
    pub reclaim: Option<Duration>,
}

/// For a local network; the default.
pub const LAN: Profile = Profile {
    stream_timeout: Duration::from_secs(10),
    indirect_checks: 3,
    retransmit_multiplier: 4,
    suspicion_multiplier: 4,
    suspicion_max_multiplier: 6,
    push_pull_interval: Duration::from_secs(30),
    probe_timeout: Duration::from_millis(500),
    probe_interval: Duration::from_secs(1),
    awareness_limit: 8,
    gossip_nodes: 3,
    gossip_interval: Duration::from_millis(200),
    gossip_to_the_dead: Duration::from_secs(30),
    // Serf's default is never. A node that loses power and returns at another address is then locked out for a day. In
    // the simulation with 20 % packet loss, no member was wrongly considered dead for more than 6 s.
    reclaim: Some(Duration::from_secs(10)),
};

/// For networks with long delays.
pub const WAN: Profile = Profile {
    stream_timeout: Duration::from_secs(30),
    suspicion_multiplier: 6,
    push_pull_interval: Duration::from_secs(60),
    probe_timeout: Duration::from_secs(3),
    probe_interval: Duration::from_secs(5),
    gossip_nodes: 4,
    gossip_interval: Duration::from_millis(500),
    gossip_to_the_dead: Duration::from_secs(60),
    reclaim: Some(Duration::from_secs(30)),
    ..LAN
};

/// For nodes on one host.
pub const LOCAL: Profile = Profile {
    stream_timeout: Duration::from_secs(1),
    indirect_checks: 1,
    retransmit_multiplier: 2,
    suspicion_multiplier: 3,
    push_pull_interval: Duration::from_secs(15),
    probe_timeout: Duration::from_millis(200),
    gossip_interval: Duration::from_millis(100),
    gossip_to_the_dead: Duration::from_secs(15),
    ..LAN
};

impl Profile {
    /// The interval between push/pulls in a cluster of `nodes`. Above 32 nodes, each doubling adds one
    /// [`Profile::push_pull_interval`].
    pub fn push_pull_every(&self, nodes: usize) -> Duration {
        if nodes <= 32 {
            return self.push_pull_interval;
        }
        let log2_rounded_up = (nodes - 1).ilog2() + 1;
        let doublings = log2_rounded_up - 32_u32.ilog2();
        self.push_pull_interval * (doublings + 1)
    }

    /// The time after a request from which an answer counts as late. A nack takes a probe timeout and a round trip.
    pub(super) fn latest_answer(&self) -> Duration {
        self.probe_timeout * 2
    }

    /// The duration of a suspicion that enough members have confirmed, in a cluster of `nodes`.
    pub fn suspicion_min(&self, nodes: usize) -> Duration {
        let scale = if nodes <= 10 { 1.0 } else { (nodes as f64).log10() };
        // As in memberlist, the scale is cut to three decimal places.
        let scale_thousandths = (scale * 1000.0) as u32;
        self.probe_interval * self.suspicion_multiplier * scale_thousandths / 1000
    }

    /// The duration of a suspicion that no other member confirms, in a cluster of `nodes`.
    pub fn suspicion_max(&self, nodes: usize) -> Duration {
        self.suspicion_min(nodes) * self.suspicion_max_multiplier
    }

    /// Number of confirmations that shorten a suspicion to the minimum, in a cluster of `nodes`.
    pub fn confirmations(&self, nodes: usize) -> u32 {
        let wanted = self.suspicion_multiplier.saturating_sub(2);
        // Neither this node nor the suspect can confirm. With too few other nodes, no confirmation is expected.
        if nodes.saturating_sub(2) < wanted as usize { 0 } else { wanted }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{LAN, LOCAL, WAN};

    #[test]
    fn the_interval_of_push_pull_grows_with_the_cluster() {
        for (nodes, times) in [(1, 1), (32, 1), (33, 2), (64, 2), (65, 3), (128, 3), (129, 4), (1000, 6), (10_000, 10)]
        {
            assert_eq!(LAN.push_pull_every(nodes), LAN.push_pull_interval * times, "{nodes}");
        }
    }

    #[test]
    fn a_suspicion_lasts_longer_in_a_larger_cluster() {
        for (nodes, min) in [(0, 4_000), (1, 4_000), (10, 4_000), (11, 4_164), (100, 8_000), (1000, 12_000)] {
            assert_eq!(LAN.suspicion_min(nodes), Duration::from_millis(min), "{nodes}");
            assert_eq!(LAN.suspicion_max(nodes), Duration::from_millis(min * 6), "{nodes}");
        }
        assert_eq!(WAN.suspicion_min(10), Duration::from_secs(30));
        assert_eq!(LOCAL.suspicion_min(10), Duration::from_secs(3));
    }

    #[test]
    fn a_small_cluster_expects_no_confirmations() {
        assert_eq!([2, 3, 4, 100].map(|nodes| LAN.confirmations(nodes)), [0, 0, 2, 2]);
        assert_eq!([4, 5, 6].map(|nodes| WAN.confirmations(nodes)), [0, 0, 4]);
        assert_eq!([2, 3].map(|nodes| LOCAL.confirmations(nodes)), [0, 1]);
    }
}
