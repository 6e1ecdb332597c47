//! Detects a firewall of the host that drops mesh traffic, by the counters of [`network::firewall::drops`]. Also sends
//! test packets to one peer, so that the peer's counters have something to count.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use log::warn;

use base::Time;
use network::firewall::drops::{self, Counts, Drops};
use network::firewall::{Mesh, Status};
use network::report::Document;
use node::{Paths, clock};

/// The minimum interval between two test packets to one peer. The agent reports at least once a minute.
const TEST_PACKET_INTERVAL: Duration = Duration::from_secs(50);
/// A finding ends this long after the last dropped packet, even if none has passed since.
const FINDING_LIFETIME: Duration = Duration::from_secs(3600);

/// What the counters have shown.
#[derive(Default)]
pub(crate) struct Monitor {
    drops: Drops,
    dropped_at: Time,
    /// The receiver and the time of the last test packet.
    last_test_packet: Option<(Ipv4Addr, Time)>,
}

impl Monitor {
    /// Reads the counters, and loads their table if it is missing. A node without its own firewall has no table.
    pub(crate) fn check(&mut self, paths: &Paths, interface: &str) {
        let counts = Counts::read();
        let now = clock::uptime();
        if Status::recorded(paths).is_none_or(|status| status.mesh != Mesh::Closed) {
            self.drops = Drops::default();
            if counts.is_some() {
                drops::delete();
            }
            return;
        }

        let lacks_table = counts.is_none();
        let has_drops = counts.is_some_and(Counts::has_drops);
        if lacks_table || has_drops {
            self.dropped_at = now;
            // Loads the missing table, or zeroes its counters so that the next read shows only later packets. If the
            // kernel refuses the table, the node works, but never warns of the host's firewall.
            drop(drops::reset(interface));
        }

        let found = match counts {
            Some(counts) if now < self.dropped_at + FINDING_LIFETIME => self.drops.after(counts),
            _ => Drops::default(),
        };
        if found != self.drops
            && let Some(warning) = found.warning(interface)
        {
            warn!("{warning}");
        }
        self.drops = found;
    }

    /// Adds the finding to the report, and sends a test packet to the peer with the next higher address. So each node
    /// gets one test packet a minute, however large the cluster is.
    pub(crate) fn report(&mut self, document: &mut Document) {
        document.host_firewall_drops = self.drops;
        let own = document.own.address;
        let now = clock::uptime();
        let peers = document.peers.iter().filter(|peer| peer.connected).filter_map(|peer| peer.address);
        // With the wrapping distance, the lowest address follows the highest one.
        let Some(next) = peers.min_by_key(|peer| peer.to_bits().wrapping_sub(own.to_bits())) else { return };

        if self.last_test_packet.is_none_or(|(last, at)| last != next || now >= at + TEST_PACKET_INTERVAL) {
            self.last_test_packet = Some((next, now));
            // If the packet is not sent, the next one follows after the interval.
            drop(UdpSocket::bind((own, 0)).and_then(|socket| socket.send_to(&[], (next, cluster::summary::PORT))));
        }
    }
}
