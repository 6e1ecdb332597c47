//! Encodes and decodes Serf's tags, the metadata of a node.

use std::collections::BTreeMap;

use super::msgpack::{Reader, gossiped};
use crate::Name;

/// Size limit of a node's encoded tags.
pub const MAX_TAGS_BYTES: usize = 512;

/// Names and values of tags. They are Go strings, so they may contain any bytes.
pub type Tags = BTreeMap<Name, Name>;

/// The first byte of tags that are encoded as a map.
const MAGIC_BYTE: u8 = 0xff;

/// Encodes tags for version 3 of Serf's protocol and later. The caller checks [`MAX_TAGS_BYTES`].
pub fn encode(tags: &Tags) -> Vec<u8> {
    let mut meta = gossiped(tags);
    meta.insert(0, MAGIC_BYTE);
    meta
}

/// Encodes tags for version 2 of Serf's protocol, which has only the value of `role`.
pub fn encode_role(tags: &Tags) -> Vec<u8> {
    tags.get(&Name::from("role")).map(|role| role.bytes().to_vec()).unwrap_or_default()
}

/// Decodes the tags of a node. Metadata of version 2 is the value of `role`. If a map is truncated, its complete
/// entries are returned.
pub fn decode(meta: &[u8]) -> Tags {
    let mut tags = Tags::new();
    let Some(map) = meta.strip_prefix(&[MAGIC_BYTE]) else {
        tags.insert(Name::from("role"), Name::from(meta));
        return tags;
    };
    let mut reader = Reader::new(map);
    for _ in 0..reader.map().unwrap_or_default() {
        let (Ok(key), Ok(value)) = (reader.get(), reader.get()) else { break };
        tags.insert(key, value);
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::{Tags, decode, encode, encode_role};
    use crate::Name;

    fn tags(pairs: &[(&str, &str)]) -> Tags {
        pairs.iter().map(|(key, value)| (Name::from(*key), Name::from(*value))).collect()
    }

    #[test]
    fn tags_survive_a_round_trip() {
        assert_eq!(encode(&Tags::new()), [0xff, 0x80]);
        let two = tags(&[("role", "web"), ("dc", "east")]);
        assert_eq!(encode(&two), b"\xff\x82\xa2dc\xa4east\xa4role\xa3web");
        assert_eq!(decode(&encode(&two)), two);
        assert_eq!(encode_role(&two), b"web");
        assert_eq!(decode(b"web"), tags(&[("role", "web")]));
        assert_eq!(encode_role(&Tags::new()), b"");
        let odd = Tags::from([(Name::from(&b"\xff\0"[..]), Name::default())]);
        assert_eq!(decode(&encode(&odd)), odd);
    }

    #[test]
    fn truncated_tags_yield_their_complete_entries() {
        assert_eq!(decode(b"\xff\x82\xa1a\xa1b\xa1c"), tags(&[("a", "b")]));
        assert_eq!(decode(b"\xff\x82\xa1a\xa1b\xa1c\x01"), tags(&[("a", "b")]));
        assert_eq!(decode(b"\xff"), Tags::new());
        assert_eq!(decode(b"\xff\xdf\xff\xff\xff\xff"), Tags::new());
        assert_eq!(decode(b"\xff\x81\xa1a\xc0"), tags(&[("a", "")]));
        assert_eq!(decode(b""), tags(&[("role", "")]));
    }
}
