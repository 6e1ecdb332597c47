//! Decides which received packets may choose the source address of the packets to a peer.
//!
//! The sockets see a packet before the library authenticates it. So an initiation counts only once the library responds
//! to it. Any other packet counts only if it has the random index that this device has chosen for a recent handshake.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use sys::socket::reply_source::ReplySources;

/// WireGuard's message types. The type is the first of the 32-bit words of a packet.
const INITIATION: u32 = 1;
const RESPONSE: u32 = 2;
const COOKIE_REPLY: u32 = 3;
const DATA: u32 = 4;

/// An index is kept for longer than a session lasts, which is 180 s.
const INDEX_LIFETIME: Duration = Duration::from_secs(240);
/// This many of the latest initiations are kept, while the library works through its queue.
const MAX_INITIATIONS: usize = 1024;

/// The addresses of this host to which the peers of the device send.
#[derive(Default)]
pub(super) struct Sources {
    peers: ReplySources,
    initiations: VecDeque<Initiation>,
    /// The indices of this device, and when each was sent.
    indices: BTreeMap<u32, Instant>,
}

/// A handshake initiation that was received.
struct Initiation {
    from: SocketAddr,
    sender_index: u32,
    /// The local address at which it arrived.
    destination: IpAddr,
}

impl Sources {
    /// Records a packet that has arrived at the local address `destination`.
    pub fn received(&mut self, packet: &[u8], from: SocketAddr, destination: IpAddr, now: Instant) {
        match header(packet) {
            Some([INITIATION, sender, _]) => {
                if self.initiations.len() >= MAX_INITIATIONS {
                    self.initiations.pop_front();
                }
                self.initiations.push_back(Initiation { from, sender_index: sender, destination });
            }
            Some([RESPONSE, _, receiver] | [DATA, receiver, _]) if self.indices.contains_key(&receiver) => {
                self.peers.note(from, destination, now);
            }
            _ => {}
        }
    }

    /// Records a packet that the library sends, and returns its source address; `None` if the route chooses the source.
    /// It may be called several times for one packet.
    pub fn sending(&mut self, packet: &[u8], to: SocketAddr, now: Instant) -> Option<IpAddr> {
        match header(packet) {
            Some([INITIATION, sender, _]) => self.add_index(sender, now),
            Some([RESPONSE, sender, receiver]) => {
                self.add_index(sender, now);
                if let Some(destination) = self.destination_of(to, receiver) {
                    self.peers.note(to, destination, now);
                }
            }
            // Under load, the library sends a cookie before it knows the initiator.
            Some([COOKIE_REPLY, receiver, _]) => {
                return self.destination_of(to, receiver).or_else(|| self.peers.get(to, now));
            }
            _ => {}
        }
        self.peers.get(to, now)
    }

    fn add_index(&mut self, index: u32, now: Instant) {
        self.indices.retain(|_, sent| now < *sent + INDEX_LIFETIME);
        self.indices.insert(index, now);
    }

    /// The local address at which the initiation with this sender and index has arrived. A probe arrives at several
    /// addresses, and the library accepts the first copy.
    fn destination_of(&self, from: SocketAddr, index: u32) -> Option<IpAddr> {
        let initiation = self.initiations.iter().find(|it| it.sender_index == index && it.from == from)?;
        Some(initiation.destination)
    }
}

/// The first three words of a packet.
fn header(packet: &[u8]) -> Option<[u32; 3]> {
    packet.as_chunks().0.first_chunk().map(|words| words.map(u32::from_le_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A packet of three words: the message type, and the two indices that follow it.
    fn packet(words: [u32; 3]) -> Vec<u8> {
        words.map(u32::to_le_bytes).concat()
    }

    #[test]
    fn only_an_answered_initiation_and_the_packets_of_its_session_choose_the_source() {
        let [first, floating, third] = [1, 2, 3].map(|host| IpAddr::from([127, 0, 0, host]));
        let mut sources = Sources::default();
        let now = Instant::now();
        let peer = SocketAddr::new(first, 9);
        let data = packet([DATA, 7, 0]);

        // A flood of initiations does not displace a later one.
        for port in 10..5000 {
            sources.received(&packet([INITIATION, 1, 0]), (first, port).into(), floating, now);
        }
        sources.received(&packet([INITIATION, 7, 0]), peer, floating, now);
        assert_eq!(sources.sending(&packet([COOKIE_REPLY, 7, 0]), peer, now), Some(floating));
        assert_eq!(sources.sending(&data, peer, now), None);
        assert_eq!(sources.sending(&packet([RESPONSE, 42, 7]), peer, now), Some(floating));

        for stray in [vec![4], packet([INITIATION, 8, 0]), packet([RESPONSE, 42, 43]), packet([DATA, 43, 42])] {
            sources.received(&stray, peer, third, now);
            assert_eq!(sources.sending(&data, peer, now), Some(floating));
        }
        sources.received(&packet([DATA, 42, 0]), peer, third, now);
        assert_eq!(sources.sending(&data, peer, now), Some(third));

        // The index 42 has expired, so a packet with it no longer changes the source.
        let later = now + INDEX_LIFETIME;
        sources.sending(&packet([INITIATION, 50, 0]), peer, later);
        sources.received(&packet([RESPONSE, 9, 50]), peer, floating, later);
        sources.received(&packet([DATA, 42, 0]), peer, third, later);
        assert_eq!(sources.sending(&data, peer, later), Some(floating));
    }
}
