//! One gossip member: the data that it announces, and the validation of that data.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use mesh::endpoints::Announced;
use mesh::keyring::{Fingerprint, format_fingerprints};
use mesh::peers::{PeerSpec, WgKey};
use mesh::record::{Record, RecordError, Tags};
use mesh::{Expelled, Keyring, NodeId, Psk, Subnet, ula};

/// A member as gossip shows it. Nothing in it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name, unique in gossip.
    pub name: String,
    /// Its gossip address.
    pub addr: IpAddr,
    /// Its gossip port.
    pub port: u16,
    /// Its tags, parsed once.
    pub tags: Arc<Tags>,
    /// Its status in gossip.
    pub status: Status,
}

impl Member {
    /// Whether the member is in the cluster, even if it has failed.
    pub(super) fn is_present(&self) -> bool {
        !matches!(self.status, Status::Left | Status::Unknown)
    }

    /// Whether it has the same name, address and tags as `other`. Then [`verify`] gives the same result for both.
    pub(super) fn has_same_data(&self, other: &Member) -> bool {
        (&self.name, self.addr, self.port, &self.tags) == (&other.name, other.addr, other.port, &other.tags)
    }
}

/// The status of a member in gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It answers.
    Alive,
    /// It has announced its leave.
    Leaving,
    /// It has left.
    Left,
    /// It does not answer. Its tunnel may still work: it stays a peer.
    Failed,
    /// Gossip does not show it, or uses an unknown word.
    Unknown,
}

impl Status {
    /// Parses Serf's word for a status.
    pub fn parse(word: &str) -> Status {
        match word {
            "alive" => Status::Alive,
            "leaving" => Status::Leaving,
            "left" => Status::Left,
            "failed" => Status::Failed,
            _ => Status::Unknown,
        }
    }

    /// Serf's word for the status.
    pub const fn word(self) -> &'static str {
        match self {
            Status::Alive => "alive",
            Status::Leaving => "leaving",
            Status::Left => "left",
            Status::Failed => "failed",
            Status::Unknown => "unknown",
        }
    }
}

/// This node, with which members are compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalNode {
    /// Its own record.
    pub record: Record,
    /// The subnet of the mesh.
    pub subnet: Subnet,
    /// The cluster keys of this node.
    pub keyring: Keyring,
    /// The identities that were expelled from the cluster.
    pub expelled: Expelled,
    /// The identities that are not members because they only hold a superseded key.
    pub barred: BTreeMap<NodeId, WgKey>,
}

impl LocalNode {
    /// The refusal for an identity that is expelled or barred, whatever else its record says; `None` for any other.
    pub(super) fn shuts_out(&self, record: &Record) -> Option<Refusal> {
        if self.expelled.has(&record.node_id, record.key) {
            Some(Refusal::Expelled)
        } else if self.barred.contains_key(&record.node_id) {
            Some(Refusal::Superseded)
        } else {
            None
        }
    }

    /// Whether [`verify`] accepts the same members with `other`: compares all fields of this node that `verify` uses.
    pub(super) fn verifies_like(&self, other: &LocalNode) -> bool {
        let own = &self.record;
        let new = &other.record;
        (&own.node_id, own.key, own.address, &own.keys) == (&new.node_id, new.key, new.address, &new.keys)
            && (self.subnet, &self.keyring, &self.expelled) == (other.subnet, &other.keyring, &other.expelled)
            && self.barred == other.barred
    }
}

/// A member with a valid record. Only [`verify`] creates one. A clone shares the verified data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    data: Arc<VerifiedData>,
    status: Status,
}

/// The verified data. It stays valid until the member's tags or address change.
#[derive(Debug, PartialEq, Eq)]
struct VerifiedData {
    record: Record,
    ula: Ipv6Addr,
    announced: Announced,
    /// Why the address from gossip is not used.
    gossip_address_error: Option<Refusal>,
    psk: Psk,
}

impl Verified {
    /// Its signed record.
    pub fn record(&self) -> &Record {
        &self.data.record
    }

    /// Its IPv6 address in the mesh, which follows from its id.
    pub fn ula(&self) -> Ipv6Addr {
        self.data.ula
    }

    /// The first endpoint to try.
    pub fn endpoint(&self) -> Option<SocketAddr> {
        self.data.announced.first()
    }

    /// The endpoints at which its WireGuard may be reached.
    pub fn announced(&self) -> &Announced {
        &self.data.announced
    }

    /// Why the address from gossip is not used; `None` if it is. The signed endpoints are valid in any case.
    pub fn gossip_address_error(&self) -> Option<&Refusal> {
        self.data.gossip_address_error.as_ref()
    }

    /// Its status in gossip.
    pub fn status(&self) -> Status {
        self.status
    }

    /// Its key and the boot id of its host, if it is alive and announces one.
    pub fn boot_id(&self) -> Option<(WgKey, u32)> {
        if self.status != Status::Alive {
            return None;
        }
        Some((self.data.record.key, self.data.record.boot_id?))
    }

    /// The same member with another status.
    pub(super) fn with_status(&self, status: Status) -> Verified {
        Verified { data: Arc::clone(&self.data), status }
    }

    /// Whether both share the same verified data and have the same status.
    pub(super) fn is(&self, other: &Verified) -> bool {
        Arc::ptr_eq(&self.data, &other.data) && self.status == other.status
    }

    /// Whether both announce the same endpoints, address and key.
    pub(super) fn announces_same(&self, other: &Verified) -> bool {
        let this = &*self.data;
        let that = &*other.data;
        if Arc::ptr_eq(&self.data, &other.data) {
            return true;
        }

        let same_endpoints = this.announced == that.announced && this.gossip_address_error == that.gossip_address_error;
        same_endpoints && this.record.address == that.record.address && this.record.key == that.record.key
    }

    /// The WireGuard peer for this member, with a keepalive in seconds.
    pub fn peer(&self, keepalive: u16) -> PeerSpec {
        PeerSpec {
            key: self.data.record.key,
            endpoint: self.endpoint(),
            allowed: vec![(IpAddr::V4(self.data.record.address), 32), (IpAddr::V6(self.data.ula), 128)],
            keepalive,
            psk: self.data.psk.clone(),
        }
    }
}

/// Why a member is not a peer. A refusal affects no other member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its tags are not a valid record.
    Record(RecordError),
    /// It carries a record that another node signed for its own name.
    Copied {
        /// The name that the record was signed for.
        signed_for: String,
    },
    /// It was expelled from the cluster, for good.
    Expelled,
    /// It has joined with a key that was superseded, so it is no member.
    Superseded,
    /// It carries this node's own identity or key under another name.
    Own {
        /// Whether it has the identity, and is settled with it.
        settled: bool,
    },
    /// This node runs with the identity of another node that is up. Such a copy has no peers.
    Copy(Original),
    /// Its WireGuard key is a point of low order: a tunnel with it would have no secret.
    WeakKey,
    /// Its mesh address is not a host address of the subnet.
    Outside(Ipv4Addr, Subnet),
    /// Its mesh address is this node's own.
    OwnAddress {
        /// The address.
        address: Ipv4Addr,
        /// Whether this node keeps the address. It does if it is settled, or if neither node is settled and this one
        /// has the smaller id.
        kept: bool,
    },
    /// It and this node have no cluster key in common.
    NoCommonKey(Vec<Fingerprint>),
    /// Its endpoint is inside the mesh, and the mesh cannot carry its own packets.
    Loop(IpAddr),
    /// Packets cannot be sent to its endpoint.
    Unreachable(IpAddr),
    /// Its node id is held by another member.
    IdHeld(String),
    /// Another member has its WireGuard key.
    KeyHeld(String),
    /// Another member has its mesh address: it had the address first, or has the smaller id.
    AddressHeld(Ipv4Addr, String),
    /// A newer record of its node was seen before.
    Older {
        /// The generation of its record.
        carries: u64,
        /// The newest generation that was seen.
        seen: u64,
    },
}

impl Refusal {
    /// The node that this one is a copy of, if that is the reason.
    pub(super) fn original(&self) -> Option<&Original> {
        if let Refusal::Copy(original) = self { Some(original) } else { None }
    }
}

impl Display for Refusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Record(error) => Display::fmt(error, f),
            Refusal::Copied { signed_for } => {
                write!(
                    f,
                    "it carries the record of {signed_for}: the name differs from the signed name (an impostor, or a copied disk)"
                )
            }
            Refusal::Own { .. } => {
                f.write_str("it carries this node's own identity under another name (a copied disk?)")
            }
            Refusal::Expelled => f.write_str("it was expelled from the cluster, and is refused for good"),
            Refusal::Superseded => f.write_str(
                "it has joined with a superseded key; if it is a node of yours, give it the key of 'node-agent invite'",
            ),
            Refusal::Copy(original) => Display::fmt(original, f),
            Refusal::WeakKey => f.write_str("its WireGuard key is a zero or low-order point, which protects nothing"),
            Refusal::Outside(address, subnet) => write!(f, "its mesh address {address} is no host of {subnet}"),
            Refusal::OwnAddress { address, kept: true } => {
                write!(
                    f,
                    "its mesh address {address} is this node's own, and this node keeps it: this node had the address first or has the smaller node id"
                )
            }
            Refusal::OwnAddress { address, kept: false } => {
                write!(
                    f,
                    "its mesh address {address} is this node's own, and this node moves: the member had the address first or has the smaller node id"
                )
            }
            Refusal::NoCommonKey(keys) => {
                write!(
                    f,
                    "it and this node have no key of the cluster in common (it names {}; 'node-agent info' shows this node's): \
                     one of the two has missed a change of the key, and should fetch it soon; if this message stays, \
                     configure the key from a healthy node's 'node-agent invite' on that node, and restart it",
                    format_fingerprints(keys)
                )
            }
            Refusal::Loop(address) => write!(f, "its endpoint {address} is inside the mesh, which cannot carry itself"),
            Refusal::Unreachable(address) => write!(f, "its endpoint {address} is no address to send to"),
            Refusal::IdHeld(by) => write!(f, "its node id is held by member {by} (a copied disk?)"),
            Refusal::KeyHeld(by) => write!(f, "its WireGuard key is held by member {by}"),
            Refusal::AddressHeld(address, by) => {
                write!(
                    f,
                    "its mesh address {address} is held by member {by}, which had it first or has the smaller node id"
                )
            }
            Refusal::Older { carries, seen } => {
                write!(f, "its record is an old one (generation {carries}; {seen} was seen)")
            }
        }
    }
}

/// Validates one member against this node. Conflicts with other members are left to the roster.
pub fn verify(member: &Member, local: &LocalNode) -> Result<Verified, Refusal> {
    // Checked before the record: the cluster may no longer have the key with which the record was made.
    if !local.expelled.is_empty() && claimed_id(member).is_some_and(|id| local.expelled.of(&id).is_some()) {
        return Err(Refusal::Expelled);
    }
    if !local.barred.is_empty() && claimed_id(member).is_some_and(|id| local.barred.contains_key(&id)) {
        return Err(Refusal::Superseded);
    }

    let record = Record::decode(&member.name, &member.tags, &local.keyring).map_err(Refusal::Record)?;
    if let Some(refusal) = local.shuts_out(&record) {
        return Err(refusal);
    }

    let own = &local.record;
    if record.node_id == own.node_id || record.key == own.key {
        return Err(Refusal::Own { settled: record.node_id == own.node_id && record.settled });
    }
    if !contributes(&record.key) {
        return Err(Refusal::WeakKey);
    }

    if !local.subnet.is_host_address(record.address) {
        return Err(Refusal::Outside(record.address, local.subnet));
    }
    if record.address == own.address {
        // A settled node keeps its address: an attacker can generate ids until one is small and has this address.
        let kept = own.settled || (!record.settled && own.node_id < record.node_id);
        return Err(Refusal::OwnAddress { address: record.address, kept });
    }

    let mut signed = Vec::new();
    for endpoint in &record.endpoints {
        signed.push(SocketAddr::new(usable_address(endpoint.ip(), local.subnet)?, endpoint.port()));
    }

    // The address from gossip is not signed. If it is unusable, a node with signed endpoints is accepted all the same.
    let (gossip, gossip_address_error) = match usable_address(member.addr, local.subnet) {
        Ok(address) => (Some(SocketAddr::new(address, record.port)), None),
        Err(refusal) if signed.is_empty() => return Err(refusal),
        Err(refusal) => (None, Some(refusal)),
    };

    // Each peer needs a preshared key. If that were optional, a node that derives a different key could not be
    // distinguished from a node without a cluster key.
    let Some(psk) = local.keyring.preshared_key(own, &record) else {
        return Err(Refusal::NoCommonKey(record.keys));
    };

    let announced = Announced { signed, gossip };
    let ula = ula::address(&record.node_id, local.subnet);
    let data = Arc::new(VerifiedData { record, ula, announced, gossip_address_error, psk });
    Ok(Verified { data, status: member.status })
}

/// `address` in its canonical form. Fails if packets cannot be sent to it, or only through the mesh itself.
fn usable_address(address: IpAddr, subnet: Subnet) -> Result<IpAddr, Refusal> {
    let address = address.to_canonical();
    if subnet.contains(address) {
        Err(Refusal::Loop(address))
    } else if address.is_unspecified() || address.is_multicast() {
        Err(Refusal::Unreachable(address))
    } else {
        Ok(address)
    }
}

/// The id that the member's tags claim. It is not verified.
pub fn claimed_id(member: &Member) -> Option<NodeId> {
    member.tags.get("id")?.parse().ok()
}

/// The points of low order on Curve25519 (RFC 7748) and on its twist, in every encoding: 0, 1, two points of order 8,
/// and p - 1, p and p + 1 for p = 2^255 - 19.
#[rustfmt::skip]
const LOW_ORDER: [[u8; 32]; 7] = [
    [
        0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
    ],
    [
        0x01, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
    ],
    [
        0xe0, 0xeb, 0x7a, 0x7c, 0x3b, 0x41, 0xb8, 0xae, 0x16, 0x56, 0xe3, 0xfa, 0xf1, 0x9f, 0xc4, 0x6a,
        0xda, 0x09, 0x8d, 0xeb, 0x9c, 0x32, 0xb1, 0xfd, 0x86, 0x62, 0x05, 0x16, 0x5f, 0x49, 0xb8, 0x00,
    ],
    [
        0x5f, 0x9c, 0x95, 0xbc, 0xa3, 0x50, 0x8c, 0x24, 0xb1, 0xd0, 0xb1, 0x55, 0x9c, 0x83, 0xef, 0x5b,
        0x04, 0x44, 0x5c, 0xc4, 0x58, 0x1c, 0x8e, 0x86, 0xd8, 0x22, 0x4e, 0xdd, 0xd0, 0x9f, 0x11, 0x57,
    ],
    [
        0xec, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
        0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f,
    ],
    [
        0xed, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
        0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f,
    ],
    [
        0xee, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
        0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f,
    ],
];

/// Whether the shared secret with `key` depends on this node's key, too. For points of low order it does not. X25519
/// ignores the highest bit.
pub(super) fn contributes(key: &WgKey) -> bool {
    let mut point = key.0;
    point[31] &= 0x7f;
    !LOW_ORDER.contains(&point)
}

/// The node whose identity this node has copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Original {
    /// Its name in gossip.
    pub name: String,
    /// The address at which gossip reaches it.
    pub addr: IpAddr,
}

impl Display for Original {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Original { name, addr } = self;
        write!(
            f,
            "this node has the identity of {name}, which gossip shows at {addr}, as after a rename or a copy of \
             its disk; see 'node-agent status'"
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::sample_members::{identity, local, member, record};
    use std::sync::Arc;

    use x25519_dalek::{PublicKey, StaticSecret};

    use super::{LOW_ORDER, Refusal, contributes, verify};

    use mesh::record::{Record, RecordError};
    use mesh::{Expulsion, Keyring, Subnet, WgKey};

    #[test]
    fn a_valid_member_becomes_a_peer_with_its_announced_key_and_addresses() {
        let other = identity(2);
        let verified = verify(&member(&record(&other, "node2"), &other), &local()).unwrap();
        let peer = verified.peer(25);
        assert_eq!(peer.key, other.wireguard_key());
        assert_eq!(peer.endpoint.unwrap().to_string(), "172.30.0.9:51820");
        let ula = mesh::ula::address(other.node_id(), Subnet::DEFAULT);
        assert_eq!(peer.allowed, [(verified.record().address.into(), 32), (ula.into(), 128)]);
        assert_eq!(peer.keepalive, 25);
    }

    #[test]
    fn an_impostor_with_copied_tags_stays_out() {
        let other = identity(2);
        let mut impostor = member(&record(&other, "node2"), &other);
        impostor.name = "node3".to_owned();
        assert_eq!(verify(&impostor, &local()), Err(Refusal::Record(RecordError::Forged(other.node_id().clone()))));
    }

    #[test]
    fn a_record_that_its_node_did_not_sign_stays_out() {
        let other = identity(2);
        let forger = identity(3);
        let refused = Err(Refusal::Record(RecordError::Forged(other.node_id().clone())));
        assert_eq!(verify(&member(&record(&other, "node2"), &forger), &local()), refused);
    }

    #[test]
    fn low_order_keys_stay_out() {
        let other = identity(2);
        // The shared secret that a tunnel would use; any private key shows the problem.
        let agreed = |key: [u8; 32]| StaticSecret::from([0x42; 32]).diffie_hellman(&PublicKey::from(key));

        for low in LOW_ORDER {
            for bit in [0, 0x80] {
                let mut key = low;
                key[31] |= bit;
                assert!(!agreed(key).was_contributory(), "{key:?}");
                let record = Record { key: WgKey(key), ..record(&other, "node2") };
                assert_eq!(verify(&member(&record, &other), &local()), Err(Refusal::WeakKey));
            }

            // A neighbouring key is not weak, unless it is in the list, too.
            for near in 0..=255 {
                let mut key = low;
                key[0] = near;
                assert_eq!(contributes(&WgKey(key)), agreed(key).was_contributory(), "{key:?}");
            }
        }
    }

    #[test]
    fn own_identity_and_unusable_addresses_are_refused() {
        let own = identity(1);
        let other = identity(2);
        let clone = member(&record(&own, "clone"), &own);
        assert_eq!(verify(&clone, &local()), Err(Refusal::Own { settled: false }));

        let mut thief = record(&other, "node2");
        thief.key = own.wireguard_key();
        assert_eq!(verify(&member(&thief, &other), &local()), Err(Refusal::Own { settled: false }));

        let mut outside = record(&other, "node2");
        for text in ["10.43.0.1", "10.42.0.0", "10.42.255.255", "127.0.0.1"] {
            outside.address = text.parse().unwrap();
            let refused = Err(Refusal::Outside(outside.address, Subnet::DEFAULT));
            assert_eq!(verify(&member(&outside, &other), &local()), refused);
        }

        let mut same = record(&other, "node2");
        same.address = local().record.address;
        let kept = own.node_id() < other.node_id();
        let refused = Err(Refusal::OwnAddress { address: same.address, kept });
        assert_eq!(verify(&member(&same, &other), &local()), refused);

        let mut looped = member(&record(&other, "node2"), &other);
        looped.addr = "::ffff:10.42.0.1".parse().unwrap();
        assert_eq!(verify(&looped, &local()), Err(Refusal::Loop("10.42.0.1".parse().unwrap())));
        looped.addr = mesh::ula::address(other.node_id(), Subnet::DEFAULT).into();
        assert_eq!(verify(&looped, &local()), Err(Refusal::Loop(looped.addr)));
        looped.addr = "0.0.0.0".parse().unwrap();
        assert_eq!(verify(&looped, &local()), Err(Refusal::Unreachable(looped.addr)));

        let mut many = record(&other, "node2");
        many.endpoints = ["192.0.2.1:51820", "[::ffff:10.42.0.1]:51820"].map(|at| at.parse().unwrap()).to_vec();
        assert_eq!(verify(&member(&many, &other), &local()), Err(Refusal::Loop("10.42.0.1".parse().unwrap())));

        // The address from gossip is unverified, so it does not exclude a node that has signed its endpoints.
        let mut with_endpoint = record(&other, "node2");
        with_endpoint.endpoints = vec!["192.0.2.1:51820".parse().unwrap()];
        let mut with_endpoint = member(&with_endpoint, &other);
        for shown in ["10.42.0.1", "0.0.0.0", "::ffff:10.42.0.1"] {
            with_endpoint.addr = shown.parse().unwrap();
            let announced = verify(&with_endpoint, &local()).unwrap().announced().clone();
            assert_eq!(announced.signed.len(), 1, "{shown}");
            assert_eq!(announced.gossip, None, "{shown}");
        }

        many.endpoints = vec!["[ff02::1]:51820".parse().unwrap()];
        assert_eq!(verify(&member(&many, &other), &local()), Err(Refusal::Unreachable("ff02::1".parse().unwrap())));
    }

    #[test]
    fn a_record_of_another_cluster_stays_out() {
        let other = identity(2);
        let mut replayed = member(&record(&other, "node2"), &other);
        let theirs = Keyring::new([&[8; 32][..]]);
        replayed.tags = Record { keys: theirs.fingerprints(), ..record(&other, "node2") }.tags(&other, &theirs).into();

        assert_eq!(
            verify(&replayed, &local()).unwrap_err().to_string(),
            format!(
                "its record was not made with this cluster's key (it names {}; 'node-agent info' shows this node's): it is of \
                 another cluster, or one of the two has missed a change of the key, and a member then fetches it by itself",
                theirs.fingerprints()[0]
            )
        );
    }

    #[test]
    fn an_identity_that_was_expelled_stays_out_whatever_it_shows() {
        let expelled = identity(2);
        let other = identity(3);
        let one = Expulsion {
            node_id: expelled.node_id().clone(),
            key: expelled.wireguard_key(),
            at: 1,
            by: "node1".to_owned(),
            name: "node2".to_owned(),
        };
        let mut local = local();
        assert!(local.expelled.add(one));

        let refused = Err(Refusal::Expelled);
        assert_eq!(verify(&member(&record(&expelled, "another"), &expelled), &local), refused);
        let with_its_key = Record { key: expelled.wireguard_key(), ..record(&other, "node3") };
        assert_eq!(verify(&member(&with_its_key, &other), &local), refused);

        let mut outdated = member(&record(&expelled, "node2"), &expelled);
        Arc::make_mut(&mut outdated.tags).remove("mac");
        assert_eq!(verify(&outdated, &local), refused);
        let result = verify(&member(&record(&other, "node3"), &other), &local);
        assert!(result.is_ok(), "{result:?}");
    }

    #[test]
    fn a_missing_record_is_reported() {
        let other = identity(2);
        let mut bare = member(&record(&other, "node2"), &other);
        bare.tags = Arc::default();
        assert_eq!(verify(&bare, &local()).unwrap_err().to_string(), "it carries no signed record yet");
    }
}
