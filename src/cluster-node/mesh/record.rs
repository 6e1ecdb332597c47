//! The signed record of a member, and its encoding as short tags.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::identity::{Identity, NodeId};
use crate::keyring::{self, Fingerprint, Keyring, Psk, format_fingerprints};
use crate::wg_key::WgKey;

/// The version of the tags and of the signed bytes. A record of another version is refused.
pub const VERSION: &str = "1";

/// The start of the signed bytes: the signature is not valid for any other purpose.
const LABEL: &[u8] = b"clusteros-init member record 1\0";

/// All tags that a record can have. A tag that gossip still shows although the record no longer has it would make the
/// record invalid.
pub const TAGS: [&str; 13] = ["v", "id", "wg", "ip", "port", "gen", "keys", "st", "up", "mtu", "eps", "sig", "mac"];

/// The tag for [`Record::first`]. It is not signed, because nodes of version 0.1.0a do not know it.
pub const FIRST_TAG: &str = "first";

/// The tag with the version of a node's software. It is only shown to people, and is not signed, because older nodes
/// would refuse a signature that covers it.
pub const SOFTWARE_TAG: &str = "ver";
/// The tag with the commit from which that software was built. It is not signed either.
pub const COMMIT_TAG: &str = "rev";

/// The value of the tag `st` of a settled node.
const SETTLED: &str = "1";

/// Maximum number of endpoints that a node announces.
pub const MAX_ENDPOINTS: usize = 3;

/// The record that a node announces about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The id of the node.
    pub node_id: NodeId,
    /// Its name in gossip.
    pub name: String,
    /// Its WireGuard key.
    pub key: WgKey,
    /// Its address in the mesh.
    pub address: Ipv4Addr,
    /// Its WireGuard port.
    pub port: u16,
    /// Grows with each change of the record: the higher generation is newer.
    pub generation: u64,
    /// The fingerprints of its cluster keys, the primary first; 1 to [`keyring::MAX_KEYS`].
    pub keys: Vec<Fingerprint>,
    /// Whether it has had its address for a while with other members, and no member has disputed the address.
    pub settled: bool,
    /// The boot id of its host, if the node announces it. It changes at each reboot.
    pub boot_id: Option<u32>,
    /// The MTU of its WireGuard interface in bytes, if the node announces it.
    pub mtu: Option<u16>,
    /// The endpoints of its WireGuard, the best first; at most [`MAX_ENDPOINTS`].
    pub endpoints: Vec<SocketAddr>,
    /// The generation of the first record under this name, if the node announces it.
    pub first: Option<u64>,
}

/// Tags as gossip carries them.
pub type Tags = BTreeMap<String, String>;

/// Whether Serf accepts `tags` together with the further tag `key`, within its limit of 512 bytes.
pub fn fits(tags: &Tags, key: &str, value: &str) -> bool {
    // The header of a msgpack map has two bytes more from 16 pairs on.
    let pairs = tags.len() + 1;
    let header = if pairs < 16 { 0 } else { 2 };
    encoded_size(tags) + header + string_size(key) + string_size(value) < 512
}

/// The value of [`SOFTWARE_TAG`] or [`COMMIT_TAG`], if it looks like a version or a commit.
pub fn announced(tags: &Tags, tag: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-+~".contains(&byte);
    tags.get(tag).filter(|text| (1..=64).contains(&text.len()) && text.bytes().all(is_plain)).cloned()
}

/// The size of `tags` in Serf's encoding: one byte for the type of the message, and a map with a header of one byte.
fn encoded_size(tags: &Tags) -> usize {
    2 + tags.iter().map(|(key, value)| string_size(key) + string_size(value)).sum::<usize>()
}

/// The size of a string in Serf's encoding: its header has one byte or, from 32 bytes on, three.
fn string_size(text: &str) -> usize {
    text.len() + if text.len() < 32 { 1 } else { 3 }
}

impl Record {
    /// The sort key that distinguishes the original node from a copy of its disk: the node with the smaller value had
    /// the identity first. A copy has another name, and its first record under that name is newer than all records on
    /// the disk.
    ///
    /// `all_announce_first` says whether every node with this identity announces its first generation. If one does not,
    /// all nodes compare the current generations, as version 0.1.0a does.
    pub fn origin(&self, all_announce_first: bool) -> u64 {
        match self.first {
            Some(first) if all_announce_first => first,
            _ => self.generation,
        }
    }

    /// Encodes the record as tags, signed by `identity` and bound to the cluster by the primary key of `keyring`. With
    /// gossip's own few tags they stay below Serf's limit of 512 bytes. [`FIRST_TAG`] is left out: see
    /// [`Record::add_first`].
    pub fn tags(&self, identity: &Identity, keyring: &Keyring) -> Tags {
        let bytes = self.signed_bytes();
        let list = |all: &[SocketAddr]| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let mut tags = vec![
            ("v", VERSION.to_owned()),
            ("id", self.node_id.to_string()),
            ("wg", STANDARD_NO_PAD.encode(self.key.0)),
            ("ip", self.address.to_string()),
            ("port", self.port.to_string()),
            ("gen", self.generation.to_string()),
            ("keys", self.keys.iter().map(ToString::to_string).collect()),
            ("sig", STANDARD_NO_PAD.encode(identity.sign(&bytes))),
            ("mac", STANDARD_NO_PAD.encode(keyring.tag(&bytes))),
        ];

        if self.settled {
            tags.push(("st", SETTLED.to_owned()));
        }
        if let Some(boot_id) = self.boot_id {
            tags.push(("up", format!("{boot_id:08x}")));
        }
        if let Some(mtu) = self.mtu {
            tags.push(("mtu", mtu.to_string()));
        }
        if !self.endpoints.is_empty() {
            tags.push(("eps", list(&self.endpoints)));
        }

        tags.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    /// Adds the tag [`FIRST_TAG`], if it fits into Serf's size limit.
    pub fn add_first(&self, tags: &mut Tags) {
        let Some(first) = self.first.map(|first| first.to_string()) else { return };
        if fits(tags, FIRST_TAG, &first) {
            tags.insert(FIRST_TAG.to_owned(), first);
        }
    }

    /// Decodes the record in the `tags` of the member `name`, and checks its signature and that it was made with a key
    /// of `keyring`.
    ///
    /// The signature covers the name, which is not among the tags, so tags that were copied to another name are
    /// invalid. The original name cannot be found from them: such a member is refused as [`RecordError::Forged`].
    pub fn decode(name: &str, tags: &Tags, keyring: &Keyring) -> Result<Record, RecordError> {
        let record = Record::decode_signed(name, tags)?;
        if record.is_made_with(tags, keyring) { Ok(record) } else { Err(RecordError::Foreign(record.keys)) }
    }

    /// Whether this record, which was read from `tags`, was made with a key of `keyring`.
    pub fn is_made_with(&self, tags: &Tags, keyring: &Keyring) -> bool {
        let Some(mac) = tags.get("mac").and_then(|text| decode_base64(text)) else { return false };
        keyring.verify_tag(&self.signed_bytes(), &mac)
    }

    /// Like [`Record::decode`], without the check of the cluster's key.
    pub fn decode_signed(name: &str, tags: &Tags) -> Result<Record, RecordError> {
        let tag = |key: &'static str| tags.get(key).map(String::as_str).ok_or(RecordError::Missing(key));
        match tag("v") {
            Err(_) if !tags.contains_key("id") && !tags.contains_key("sig") => return Err(RecordError::None),
            Ok(VERSION) => {}
            Ok(other) => return Err(RecordError::Version(shorten(other))),
            Err(error) => return Err(error),
        }

        let node_id = tag("id")?.parse().map_err(|_| RecordError::Malformed("id"))?;
        let key = decode_base64(tag("wg")?).ok_or(RecordError::Malformed("wg"))?;
        let signature = decode_base64(tag("sig")?).ok_or(RecordError::Malformed("sig"))?;
        decode_base64::<{ keyring::MAC_BYTES }>(tag("mac")?).ok_or(RecordError::Malformed("mac"))?;

        let record = Record {
            node_id,
            name: name.to_owned(),
            key: WgKey(key),
            address: tag("ip")?.parse().map_err(|_| RecordError::Malformed("ip"))?,
            port: tag("port")?.parse().ok().filter(|port| *port != 0).ok_or(RecordError::Malformed("port"))?,
            generation: tag("gen")?.parse().map_err(|_| RecordError::Malformed("gen"))?,
            keys: keys(tag("keys")?).ok_or(RecordError::Malformed("keys"))?,
            settled: match tags.get("st").map(String::as_str) {
                None => false,
                Some(SETTLED) => true,
                Some(_) => return Err(RecordError::Malformed("st")),
            },
            boot_id: match tags.get("up") {
                None => None,
                Some(text) => Some(parse_hex(text).ok_or(RecordError::Malformed("up"))?),
            },
            mtu: match tags.get("mtu").map(|text| text.parse()) {
                None => None,
                Some(Ok(mtu)) if mtu > 0 => Some(mtu),
                Some(_) => return Err(RecordError::Malformed("mtu")),
            },
            endpoints: match tags.get("eps") {
                None => Vec::new(),
                Some(text) => endpoints(text).ok_or(RecordError::Malformed("eps"))?,
            },
            first: tags.get(FIRST_TAG).and_then(|text| text.parse().ok()),
        };

        if !record.node_id.has_signed(&record.signed_bytes(), &signature) {
            return Err(RecordError::Forged(record.node_id));
        }
        Ok(record)
    }

    /// The bytes to sign: the label and all fields. A field of variable length has a length prefix.
    fn signed_bytes(&self) -> Vec<u8> {
        let mut bytes = LABEL.to_vec();
        for text in [self.node_id.as_str(), &self.name] {
            bytes.extend(length_prefix(text.len()));
            bytes.extend(text.as_bytes());
        }

        bytes.extend(self.key.0);
        bytes.extend(self.address.octets());
        bytes.extend(self.port.to_be_bytes());
        bytes.extend(self.generation.to_be_bytes());
        bytes.push(self.settled.into());
        bytes.push(self.boot_id.is_some().into());
        bytes.extend(self.boot_id.unwrap_or(0).to_be_bytes());
        bytes.extend(self.mtu.unwrap_or(0).to_be_bytes());

        bytes.extend(length_prefix(self.keys.len()));
        bytes.extend(self.keys.iter().flat_map(|key| key.0));
        bytes.extend(length_prefix(self.endpoints.len()));
        for endpoint in &self.endpoints {
            match endpoint.ip() {
                IpAddr::V4(v4) => bytes.extend([4].iter().chain(&v4.octets())),
                IpAddr::V6(v6) => bytes.extend([6].iter().chain(&v6.octets())),
            }
            bytes.extend(endpoint.port().to_be_bytes());
        }

        bytes
    }
}

/// The length of a field as four bytes.
fn length_prefix(items: usize) -> [u8; 4] {
    u32::try_from(items).unwrap_or(u32::MAX).to_be_bytes()
}

/// Decodes a base64 text of exactly `N` bytes.
fn decode_base64<const N: usize>(text: &str) -> Option<[u8; N]> {
    STANDARD_NO_PAD.decode(text).ok()?.try_into().ok()
}

/// Parses a number of exactly eight hexadecimal digits in the form in which [`Record::tags`] writes it.
fn parse_hex(text: &str) -> Option<u32> {
    u32::from_str_radix(text, 16).ok().filter(|number| format!("{number:08x}") == text)
}

/// Parses a series of fingerprints with eight digits each; `None` unless there are 1 to [`keyring::MAX_KEYS`].
pub fn keys(text: &str) -> Option<Vec<Fingerprint>> {
    if text.is_empty() || text.len() > 8 * keyring::MAX_KEYS {
        return None;
    }
    text.as_bytes().chunks(8).map(|chunk| std::str::from_utf8(chunk).ok()?.parse().ok()).collect()
}

/// Parses socket addresses that are separated by commas; `None` unless there are 1 to [`MAX_ENDPOINTS`]. A scope is
/// refused, since it is valid on one host only.
fn endpoints(text: &str) -> Option<Vec<SocketAddr>> {
    // The longest socket address without a scope has 47 characters.
    if text.len() > MAX_ENDPOINTS * 48 {
        return None;
    }
    let all: Vec<SocketAddr> = text.split(',').map(|one| one.parse().ok()).collect::<Option<_>>()?;
    if all.len() <= MAX_ENDPOINTS && all.iter().all(is_plain) { Some(all) } else { None }
}

/// Whether the endpoint has a port, and neither a scope nor a flow label.
fn is_plain(endpoint: &SocketAddr) -> bool {
    match endpoint {
        SocketAddr::V4(_) => endpoint.port() != 0,
        SocketAddr::V6(v6) => endpoint.port() != 0 && v6.scope_id() == 0 && v6.flowinfo() == 0,
    }
}

/// Why tags are not a valid record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// There are no tags of a record.
    None,
    /// The record has another version.
    Version(String),
    /// A tag is missing.
    Missing(&'static str),
    /// A tag cannot be parsed.
    Malformed(&'static str),
    /// The signature is not from the node with this id for this name.
    Forged(NodeId),
    /// The record was made with none of this node's cluster keys. The value lists the keys that the record names.
    Foreign(Vec<Fingerprint>),
}

impl Display for RecordError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            RecordError::None => f.write_str("it carries no signed record yet"),
            RecordError::Version(version) => write!(f, "its record is of version {version:?}, not {VERSION:?}"),
            RecordError::Missing(tag) => write!(f, "its record has no tag {tag:?}"),
            RecordError::Malformed(tag) => write!(f, "its record's tag {tag:?} cannot be read"),
            RecordError::Forged(id) => {
                write!(f, "its record was not signed by node {id} for this name (a copied, altered or forged record)")
            }
            RecordError::Foreign(keys) => {
                write!(
                    f,
                    "its record was not made with this cluster's key (it names {}; 'node-agent info' shows this node's): it is \
                     of another cluster, or one of the two has missed a change of the key, and a member then fetches it \
                     by itself",
                    format_fingerprints(keys)
                )
            }
        }
    }
}

impl std::error::Error for RecordError {}

/// The first 16 characters: the text is from another node, and may be long.
fn shorten(text: &str) -> String {
    text.chars().take(16).collect()
}

impl Keyring {
    /// The preshared key of two nodes, the same on both. `None` if the two have no suitable key in common, or if it is
    /// not in this keyring.
    pub fn preshared_key(&self, one: &Record, other: &Record) -> Option<Psk> {
        self.pair_key(common_key(one, other)?, one.key, other.key)
    }
}

/// The cluster key that two nodes use between them. It is the primary key of the node with the smaller id, if both hold
/// that key. Otherwise it is the primary key of the node with the larger id, if both hold that one. Both nodes reach
/// the same result, since it depends only on the two records.
pub(super) fn common_key(one: &Record, other: &Record) -> Option<Fingerprint> {
    let (first, second) = if one.node_id <= other.node_id { (one, other) } else { (other, one) };
    let primary_of = |of: &Record, held_by: &Record| of.keys.first().copied().filter(|key| held_by.keys.contains(key));
    primary_of(first, second).or_else(|| primary_of(second, first))
}

#[cfg(test)]
mod tests {
    use super::{Record, RecordError, TAGS, Tags, encoded_size, fits};
    use crate::address::{Subnet, address};
    use crate::identity::Identity;
    use crate::keyring::Keyring;

    fn keyring(n: u8) -> Keyring {
        Keyring::new([&[n; 32][..]])
    }

    fn record(identity: &Identity, name: &str) -> Record {
        Record {
            node_id: identity.node_id().clone(),
            name: name.to_owned(),
            key: identity.wireguard_key(),
            address: address(identity.node_id(), Subnet::DEFAULT, 0),
            port: 51820,
            generation: 1_795_000_000,
            keys: keyring(1).fingerprints(),
            settled: true,
            boot_id: Some(0xbeef),
            mtu: Some(1420),
            endpoints: vec!["192.0.2.1:51820".parse().unwrap(), "[2001:db8::1]:51820".parse().unwrap()],
            first: None,
        }
    }

    fn tags(identity: &Identity) -> Tags {
        record(identity, "node1").tags(identity, &keyring(1))
    }

    #[test]
    fn tags_survive_the_round_trip() {
        let identity = Identity::from_seed(&[1; 32]);
        let read = |record: &Record| Record::decode("node1", &record.tags(&identity, &keyring(1)), &keyring(1));
        let full = record(&identity, "node1");
        assert_eq!(read(&full).as_ref(), Ok(&full));
        let bare = Record { settled: false, boot_id: None, mtu: None, endpoints: Vec::new(), ..full };
        assert_eq!(read(&bare).as_ref(), Ok(&bare));
        assert!(bare.tags(&identity, &keyring(1)).keys().all(|key| TAGS.contains(&key.as_str())));
    }

    #[test]
    fn the_first_generation_is_announced_if_it_fits() {
        let identity = Identity::from_seed(&[1; 32]);
        let own = Record { first: Some(7), ..record(&identity, "node1") };
        let mut tags = own.tags(&identity, &keyring(1));
        let unsigned = Record::decode("node1", &tags, &keyring(1)).unwrap();
        assert_eq!(unsigned.first, None);
        assert_eq!(unsigned.origin(true), own.generation);

        own.add_first(&mut tags);
        assert_eq!(Record::decode("node1", &tags, &keyring(1)), Ok(own.clone()));
        assert_eq!(own.origin(true), 7);
        assert_eq!(own.origin(false), own.generation);

        let mut full = own.tags(&identity, &keyring(1));
        full.insert("other".to_owned(), "x".repeat(510 - encoded_size(&full)));
        let before = full.clone();
        own.add_first(&mut full);
        assert_eq!(full, before);
    }

    #[test]
    fn the_longest_record_fits_into_what_serf_takes() {
        let identity = Identity::from_seed(&[0; 32]);
        assert_eq!(identity.node_id().as_str().len(), 44);
        let key = keyring(1).fingerprints()[0];
        let longest = Record {
            address: "255.255.255.255".parse().unwrap(),
            port: u16::MAX,
            generation: u64::MAX,
            keys: vec![key; 4],
            boot_id: Some(u32::MAX),
            mtu: Some(u16::MAX),
            endpoints: vec!["[2001:2001:2001:2001:2001:2001:2001:2001]:65535".parse().unwrap(); 3],
            ..record(&identity, &"n".repeat(63))
        };

        let mut tags = longest.tags(&identity, &keyring(1));
        assert!(fits(&tags, "k3s", "server"));
        assert_eq!(Record::decode(&longest.name, &tags, &keyring(1)).as_ref(), Ok(&longest));
        tags.insert("k3s".to_owned(), "server".to_owned());
        assert_eq!(encoded_size(&tags), 508);
        assert!(fits(&tags, "x", ""));
        assert!(!fits(&tags, "x", "001c0ffee"));

        // A server that has voted for another.
        tags.insert("k3s".to_owned(), "3".to_owned() + &identity.node_id().as_str()[..8]);
        assert_eq!(encoded_size(&tags), 511);
    }

    #[test]
    fn every_changed_tag_and_every_other_name_is_refused() {
        let identity = Identity::from_seed(&[1; 32]);
        let other = Identity::from_seed(&[2; 32]);
        let tags = tags(&identity);
        let keyring = keyring(1);
        let forged = Err(RecordError::Forged(identity.node_id().clone()));
        assert_eq!(Record::decode("node2", &tags, &keyring), forged);

        for (key, value) in [
            ("ip", "10.42.0.9"),
            ("port", "51821"),
            ("gen", "1"),
            ("wg", "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"),
            ("keys", "00000001"),
            ("up", "0000bee0"),
            ("mtu", "1421"),
            ("eps", "192.0.2.1:51820"),
            ("eps", "[2001:db8::1]:51820,192.0.2.1:51820"),
        ] {
            let mut changed = tags.clone();
            changed.insert(key.to_owned(), value.to_owned());
            assert_eq!(Record::decode("node1", &changed, &keyring), forged, "{key}");
        }

        for key in ["st", "up", "mtu", "eps"] {
            let mut less = tags.clone();
            less.remove(key);
            assert_eq!(Record::decode("node1", &less, &keyring), forged, "{key}");
        }

        let mut stolen = tags.clone();
        stolen.insert("id".to_owned(), other.node_id().to_string());
        assert_eq!(Record::decode("node1", &stolen, &keyring), Err(RecordError::Forged(other.node_id().clone())));
        let signed_by_another = record(&identity, "node1").tags(&other, &keyring);
        assert_eq!(Record::decode("node1", &signed_by_another, &keyring), forged);
    }

    #[test]
    fn a_record_of_another_cluster_is_refused_despite_its_signature() {
        let identity = Identity::from_seed(&[1; 32]);
        let own = record(&identity, "node1");
        let foreign = Err(RecordError::Foreign(own.keys.clone()));
        assert_eq!(Record::decode("node1", &own.tags(&identity, &keyring(2)), &keyring(1)), foreign);
        assert_eq!(Record::decode("node1", &own.tags(&identity, &keyring(1)), &keyring(2)), foreign);
        // The cluster tag of another member's record is not valid here.
        let mut mixed = tags(&identity);
        mixed.insert("mac".to_owned(), record(&identity, "node2").tags(&identity, &keyring(1))["mac"].clone());
        assert_eq!(Record::decode("node1", &mixed, &keyring(1)), foreign);
    }

    #[test]
    fn what_is_missing_or_malformed_is_named() {
        let identity = Identity::from_seed(&[1; 32]);
        let tags = tags(&identity);
        let keyring = keyring(1);
        assert_eq!(Record::decode("node1", &Tags::new(), &keyring), Err(RecordError::None));

        for key in TAGS {
            if !["st", "up", "mtu", "eps"].contains(&key) {
                let mut less = tags.clone();
                less.remove(key);
                assert_eq!(Record::decode("node1", &less, &keyring), Err(RecordError::Missing(key)));
            }
            let mut wrong = tags.clone();
            wrong.insert(key.to_owned(), "?".repeat(3000));
            let error = Record::decode("node1", &wrong, &keyring).unwrap_err();
            assert_eq!(
                error,
                if key == "v" { RecordError::Version("?".repeat(16)) } else { RecordError::Malformed(key) }
            );
        }

        for (key, value) in [
            ("keys", ""),
            ("keys", "0001abf"),
            ("keys", "0001abff0"),
            ("keys", "0001abff0001abff0001abff0001abff0001abff"),
            ("st", ""),
            ("st", "0"),
            ("up", "beef"),
            ("up", "0000BEEF"),
            ("up", "+000beef"),
            ("mtu", ""),
            ("mtu", "0"),
            ("mtu", "65536"),
            ("eps", ""),
            ("eps", "192.0.2.1:0"),
            ("eps", "192.0.2.1"),
            ("eps", "[fe80::1%2]:51820"),
            ("eps", "192.0.2.1:1,192.0.2.1:2,192.0.2.1:3,192.0.2.1:4"),
        ] {
            let mut wrong = tags.clone();
            wrong.insert(key.to_owned(), value.to_owned());
            assert_eq!(Record::decode("node1", &wrong, &keyring), Err(RecordError::Malformed(key)), "{value}");
        }
    }
}
