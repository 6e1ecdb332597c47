//! The Ethernet frames of the virtual IP: ARP probes and announcements (RFC 5227) with a trailer.
//!
//! Other hosts ignore the trailer as padding. It has [`MAGIC`], the intent, the fitness, the MAC address of a
//! successor, the length of the sender's name, that name, and an authentication tag made with the cluster key. The tag
//! tells clusters apart. It does not prevent a replay. That is acceptable, because an attacker in the LAN could as well
//! forge an ARP reply.

use std::net::Ipv4Addr;

use mesh::Keyring;

pub type Mac = [u8; 6];

const MAGIC: &[u8] = b"clusteros vip 1";
/// The EtherType of ARP, and the types and lengths of Ethernet's and IPv4's addresses.
const ARP_HEADER: [u8; 8] = [8, 6, 0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];

/// How well a node can serve the address, from worst to best. An unfit node still holds the address if there is no
/// better node. It may well serve requests: pods keep running without k3s, and the iptables rules of their Services
/// stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// The agent is about to exit, or the node was expelled. Such a node never takes the address.
    Leaving = 0,
    /// The node reaches none of the other members.
    Isolated = 1,
    K3sDown = 2,
    /// A drain has begun, and the node has not been uncordoned since.
    Drained = 3,
    /// The node has no pod of ServiceLB, for example because of a taint. In a cluster without ServiceLB no node has one.
    NoServiceLb = 4,
    /// Nothing is wrong.
    Healthy = 5,
}

impl Fitness {
    pub(super) const ALL: [Fitness; 6] = [
        Fitness::Leaving,
        Fitness::Isolated,
        Fitness::K3sDown,
        Fitness::Drained,
        Fitness::NoServiceLb,
        Fitness::Healthy,
    ];
}

/// What a node says about the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// The sender wants the address. As a probe, the frame makes any host that has the address answer.
    Bid,
    /// The sender has the address. As an announcement, the frame updates the ARP caches of clients.
    Hold,
    /// The sender has the address, and probes for another host that has it too.
    Check,
    /// The sender has removed the address, and this bidder may take it at once.
    Pass(Mac),
}

/// A message of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The sender's MAC address.
    pub mac: Mac,
    pub name: String,
    pub fitness: Fitness,
    /// What the sender says.
    pub intent: Intent,
}

/// A received frame that concerns the address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A message of a node that has the cluster key.
    Claim(Claim),
    /// A bid of a node that has another key.
    StrangeBid(Fitness),
    /// Any other ARP packet whose sender has the address.
    InUse(Mac),
}

impl Claim {
    /// The frame to broadcast.
    pub fn encode(&self, address: Ipv4Addr, keyring: &Keyring) -> Vec<u8> {
        // A sender address of 0.0.0.0 makes the ARP request a probe, which changes no ARP cache.
        let (code, sender, successor) = match self.intent {
            Intent::Bid => (0, [0; 4], [0; 6]),
            Intent::Hold => (1, address.octets(), [0; 6]),
            Intent::Check => (2, [0; 4], [0; 6]),
            Intent::Pass(to) => (3, [0; 4], to),
        };
        let length = u8::try_from(self.name.len()).unwrap_or(u8::MAX);
        // The Ethernet header, and then the ARP request: the sender's MAC and IP address, and the target's.
        let mut frame = [&[0xff; 6][..], &self.mac, &ARP_HEADER, &ARP_REQUEST].concat();
        frame.extend([&self.mac[..], &sender, &[0; 6], &address.octets()].concat());

        let signed_from = frame.len();
        frame.extend([MAGIC, &[code, self.fitness as u8], &successor, &[length]].concat());
        frame.extend(self.name.bytes().take(length.into()));
        let tag = keyring.tag(&signed(&frame[signed_from..], self.mac, address));
        frame.extend(tag);
        frame
    }

    /// Parses a trailer, and returns whether its tag is valid.
    fn decode(trailer: &[u8], mac: Mac, address: Ipv4Addr, keyring: &Keyring) -> Option<(Claim, bool)> {
        let (header, rest) = trailer.strip_prefix(MAGIC)?.split_first_chunk::<9>()?;
        let [code, fitness, successor @ .., name_length] = *header;
        let (name, rest) = rest.split_at_checked(name_length.into())?;
        let intent = match code {
            0 => Intent::Bid,
            1 => Intent::Hold,
            2 => Intent::Check,
            3 => Intent::Pass(successor),
            _ => return None,
        };
        let fitness = *Fitness::ALL.get(usize::from(fitness))?;

        let message = signed(trailer.strip_suffix(rest)?, mac, address);
        let is_valid = keyring.verify_tag(&message, rest.first_chunk()?);
        Some((Claim { mac, name: String::from_utf8_lossy(name).into_owned(), fitness, intent }, is_valid))
    }
}

/// The bytes that the tag authenticates.
fn signed(trailer: &[u8], mac: Mac, address: Ipv4Addr) -> Vec<u8> {
    [trailer, &mac, &address.octets()].concat()
}

impl Frame {
    /// Parses a frame; `None` if it does not concern `address`. Frames from the `own` MAC addresses are ignored, because
    /// Linux answers a probe on each interface that the host has in the LAN.
    pub fn decode(frame: &[u8], address: Ipv4Addr, keyring: &Keyring, own: &[Mac]) -> Option<Frame> {
        // Skip the two MAC addresses of the Ethernet header, the fixed part of the ARP header, and the operation.
        let body = frame.get(2 * size_of::<Mac>()..)?.strip_prefix(&ARP_HEADER)?.get(ARP_REQUEST.len()..)?;
        let (&mac, rest) = body.split_first_chunk::<6>()?;
        if own.contains(&mac) {
            return None;
        }

        let (&sender, rest) = rest.split_first_chunk::<4>()?;
        // The trailer follows the target's MAC address, and the target's IP address, which has to be `address`.
        let trailer = rest.get(size_of::<Mac>()..)?.strip_prefix(&address.octets());
        match trailer.and_then(|trailer| Claim::decode(trailer, mac, address, keyring)) {
            Some((claim, true)) => Some(Frame::Claim(claim)),
            Some((Claim { intent: Intent::Bid, fitness, .. }, false)) => Some(Frame::StrangeBid(fitness)),
            _ => (address.octets() == sender).then_some(Frame::InUse(mac)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Claim, Fitness, Frame, Intent, Ipv4Addr, Keyring};

    #[test]
    fn only_an_intact_frame_with_the_key_is_a_claim() {
        let address = Ipv4Addr::new(192, 0, 2, 50);
        let mac = [2; 6];
        let [key, other] = [[1; 32], [2; 32]].map(|key| Keyring::new([&key[..]]));
        for (intent, without_key) in [
            (Intent::Bid, Some(Frame::StrangeBid(Fitness::Drained))),
            (Intent::Hold, Some(Frame::InUse(mac))),
            (Intent::Check, None),
            (Intent::Pass([4; 6]), None),
        ] {
            let claim = Claim { mac, name: "node1".to_owned(), fitness: Fitness::Drained, intent };
            let bytes = claim.encode(address, &key);
            let claim_in = |bytes: &[u8]| match Frame::decode(bytes, address, &key, &[]) {
                Some(Frame::Claim(claim)) => Some(claim),
                _ => None,
            };

            assert_eq!(claim_in(&[&bytes[..], &[0; 4]].concat()).as_ref(), Some(&claim));
            assert_eq!(Frame::decode(&bytes, address, &other, &[]), without_key);
            assert_eq!(Frame::decode(&bytes, address, &key, &[mac]), None);
            assert_eq!(Frame::decode(&bytes, Ipv4Addr::new(192, 0, 2, 51), &key, &[]), None);

            for at in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[at] ^= 1;
                assert!(claim_in(&changed).is_none_or(|found| found == claim), "byte {at}");
                assert_eq!(claim_in(&bytes[..at]), None);
            }
        }
    }
}
