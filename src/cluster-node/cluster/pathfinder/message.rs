//! The datagrams with which agents test their paths and agree on them. They travel through the tunnels, which
//! authenticate the sender's mesh address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The UDP port on the mesh address.
pub const PORT: u16 = 7124;

/// The length of the longest message.
pub const MAX_MESSAGE_BYTES: usize = 48;

/// The bits of the three flags in the first byte of a message.
const FLAG_BITS: [u8; 3] = [0b100, 0b010, 0b001];

/// The path between two nodes. Both must use the same one, because WireGuard accepts a source address only from the
/// peer to which it sends packets for that address. Either node may propose a route, and the route that compares as
/// greater wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// Counts the changes.
    pub epoch: u32,
    /// The mesh address of the node that forwards; `None` for the direct tunnel.
    pub via: Option<Ipv4Addr>,
}

/// A message between two agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// Tests the path to the receiver.
    Ping(Heartbeat),
    /// Answers a ping.
    Pong(Heartbeat),
    /// Asks the receiver to pass a note on to the node `peer`.
    Carry(Note),
    /// A note from the node `peer`. Its arrival proves that the sender has tunnels to both nodes.
    Carried(Note),
}

/// What a ping or a pong says of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Whether the sender needs the receiver to test the path often, too.
    pub watches: bool,
    /// Whether its gossip listens on its mesh address.
    pub takes_gossip: bool,
    /// Whether its last pings were not answered.
    pub misses: bool,
    /// The endpoint from which the sender gets the receiver's packets, if NAT has translated that endpoint.
    pub seen_at: Option<SocketAddr>,
}

/// Whether the author of a note wants a note in return.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    Wanted,
    Unwanted,
}

/// What one node tells another through a common peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Note {
    /// The mesh address of the node at the other end of the path.
    pub peer: Ipv4Addr,
    /// The author's route to that node.
    pub route: Route,
    /// Whether the author wants a note in return.
    pub asks: bool,
    /// Whether the author is sending handshakes for a direct tunnel.
    pub punches: bool,
    /// Whether the author's direct tunnel has a session.
    pub has_session: bool,
    /// Proves the author to the other end, so that no third node can change a route or draw traffic to itself.
    pub tag: [u8; 16],
    /// The author's endpoint, as the common peer sees it.
    pub seen_at: Option<SocketAddr>,
}

impl Note {
    /// The bytes that the tag covers: all that the common peer does not change. `author` is a mesh address.
    pub fn authenticated(&self, author: Ipv4Addr) -> Vec<u8> {
        Message::Carried(Note { peer: author, tag: [0; 16], seen_at: None, ..*self }).encode()
    }
}

impl Message {
    /// Encodes the message: a byte with the kind and the flags, the fields of a note, and the endpoint.
    pub fn encode(&self) -> Vec<u8> {
        let kind: u8 = match self {
            Message::Ping(_) => 1,
            Message::Pong(_) => 2,
            Message::Carry(_) => 3,
            Message::Carried(_) => 4,
        };
        let (flags, seen_at) = match self {
            Message::Ping(beat) | Message::Pong(beat) => ([beat.watches, beat.takes_gossip, beat.misses], beat.seen_at),
            Message::Carry(note) | Message::Carried(note) => {
                ([note.asks, note.punches, note.has_session], note.seen_at)
            }
        };

        // The first byte has the three flags in its lowest bits, and the kind above them.
        let mut head = kind << 3;
        for (bit, is_set) in FLAG_BITS.into_iter().zip(flags) {
            if is_set {
                head |= bit;
            }
        }

        let mut bytes = vec![head];
        if let Message::Carry(note) | Message::Carried(note) = self {
            let Note { peer, route, tag, .. } = *note;
            let via = route.via.unwrap_or(Ipv4Addr::UNSPECIFIED);
            bytes.extend([peer.octets(), via.octets(), route.epoch.to_be_bytes()].as_flattened());
            bytes.extend(tag);
        }

        if let Some(endpoint) = seen_at {
            bytes.extend(endpoint.port().to_be_bytes());
            match endpoint.ip() {
                IpAddr::V4(address) => bytes.extend(address.octets()),
                IpAddr::V6(address) => bytes.extend(address.octets()),
            }
        }

        bytes
    }

    /// Decodes a datagram; `None` if it is not a message of this version.
    pub fn decode(bytes: &[u8]) -> Option<Message> {
        let (head, rest) = bytes.split_first()?;
        let kind = head >> 3;
        let flags = FLAG_BITS.map(|bit| head & bit != 0);

        match kind {
            1 => decode_heartbeat(rest, flags).map(Message::Ping),
            2 => decode_heartbeat(rest, flags).map(Message::Pong),
            3 => decode_note(rest, flags).map(Message::Carry),
            4 => decode_note(rest, flags).map(Message::Carried),
            _ => None,
        }
    }
}

/// Decodes the bytes of a ping or a pong after the first byte, which has the flags.
fn decode_heartbeat(bytes: &[u8], [watches, takes_gossip, misses]: [bool; 3]) -> Option<Heartbeat> {
    Some(Heartbeat { watches, takes_gossip, misses, seen_at: endpoint(bytes)? })
}

/// Decodes the bytes of a note after the first byte, which has the flags.
fn decode_note(bytes: &[u8], [asks, punches, has_session]: [bool; 3]) -> Option<Note> {
    let (peer, rest) = bytes.split_first_chunk::<4>()?;
    let (via, rest) = rest.split_first_chunk::<4>()?;
    let (epoch, rest) = rest.split_first_chunk()?;
    let (&tag, rest) = rest.split_first_chunk()?;

    let via = Ipv4Addr::from(*via);
    let via = if via.is_unspecified() { None } else { Some(via) };
    let route = Route { epoch: u32::from_be_bytes(*epoch), via };
    Some(Note { peer: Ipv4Addr::from(*peer), route, asks, punches, has_session, tag, seen_at: endpoint(rest)? })
}

/// Decodes the optional endpoint at the end of a message. The outer `None` means that the bytes are invalid.
fn endpoint(bytes: &[u8]) -> Option<Option<SocketAddr>> {
    if bytes.is_empty() {
        return Some(None);
    }
    let (port, address) = bytes.split_first_chunk()?;
    let address = match <[u8; 4]>::try_from(address) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
    };
    Some(Some(SocketAddr::new(address, u16::from_be_bytes(*port))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::rng::{Rng, SplitMix64};

    #[test]
    fn messages_are_decoded_as_they_were_encoded_and_cut_ones_are_refused() {
        for seen_at in [None, "203.0.113.1:51820".parse().ok(), "[2001:db8::1]:7".parse().ok()] {
            let beat = Heartbeat { watches: true, takes_gossip: false, misses: true, seen_at };
            let route = Route { epoch: 70_000, via: seen_at.map(|_| Ipv4Addr::new(10, 42, 0, 1)) };
            let peer = Ipv4Addr::new(10, 42, 0, 2);
            let note = Note { peer, route, asks: false, punches: true, has_session: true, tag: [7; 16], seen_at };

            for message in [Message::Ping(beat), Message::Pong(beat), Message::Carry(note), Message::Carried(note)] {
                let bytes = message.encode();
                assert!(bytes.len() <= MAX_MESSAGE_BYTES, "{}", bytes.len());
                assert_eq!(Message::decode(&bytes), Some(message));
                assert_eq!(Message::decode(&bytes[..bytes.len() - 1]), None);
            }
        }

        assert_eq!(Message::decode(&[0xff]), None);
    }

    #[test]
    fn any_bytes_are_refused_or_decoded_to_a_message_that_can_be_sent() {
        let mut rng = SplitMix64(1);
        let mut decoded = 0;

        // Every first byte at every length reaches each branch, because the rest has no structure.
        for (head, length) in
            (0..=u8::MAX).flat_map(|head| (0..2 * MAX_MESSAGE_BYTES).map(move |length| (head, length)))
        {
            let mut bytes = vec![head; length];
            rng.fill(bytes.get_mut(1..).unwrap_or_default());
            if let Some(message) = Message::decode(&bytes) {
                assert_eq!(Message::decode(&message.encode()), Some(message));
                decoded += 1;
            }
        }

        assert_eq!(decoded, 4 * 8 * 3, "kinds, flags and forms of the endpoint");
    }
}
