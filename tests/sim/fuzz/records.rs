//! The target that sends arbitrary tags to the parser of a member's record.

use std::sync::OnceLock;

use clusteros_init::mesh::record::{TAGS, Tags};
use clusteros_init::mesh::{Identity, Keyring, Record, Subnet, address};

/// The keyring of the cluster, and a valid record with its tags.
fn valid_record() -> &'static (Keyring, Record, Tags) {
    static VALID_RECORD: OnceLock<(Keyring, Record, Tags)> = OnceLock::new();
    VALID_RECORD.get_or_init(|| {
        let identity = Identity::from_seed(&[1; 32]);
        let keyring = Keyring::new([&[7; 32][..], &[8; 16]]);
        let record = Record {
            node_id: identity.node_id().clone(),
            name: "node1".to_owned(),
            key: identity.wireguard_key(),
            address: address::address(identity.node_id(), Subnet::DEFAULT, 0),
            port: 51820,
            generation: 1_795_000_000,
            keys: keyring.fingerprints(),
            settled: true,
            boot_id: Some(7),
            mtu: Some(1420),
            endpoints: vec!["192.0.2.1:51820".parse().expect("one"), "[2001:db8::1]:51820".parse().expect("one")],
            first: None,
        };
        let tags = record.tags(&identity, &keyring);
        (keyring, record, tags)
    })
}

/// Parses lines of `TAG=VALUE` as a record: once alone, and once applied to the tags of a valid record. A line `-TAG`
/// removes a tag. Without the node's private key, the signed record must be the only one that is accepted. An error
/// must be one line.
pub fn records(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let given: Tags = text.lines().filter_map(|line| line.split_once('=')).map(owned).collect();
    check_decoding("node1", &given);

    let (_, _, mut tags) = valid_record().clone();
    let before = tags.clone();
    tags.extend(given.into_iter().filter(|(tag, _)| TAGS.contains(&tag.as_str())));
    for gone in text.lines().filter_map(|line| line.strip_prefix('-')) {
        tags.remove(gone);
    }
    if tags != before {
        check_decoding("node1", &tags);
        check_decoding("node2", &tags);
    }
}

/// Converts a tag to owned strings.
fn owned((tag, value): (&str, &str)) -> (String, String) {
    (tag.to_owned(), value.to_owned())
}

/// Parses a record. It must be the valid one, or result in a short error.
fn check_decoding(name: &str, tags: &Tags) {
    let (keyring, record, _) = valid_record();
    match Record::decode(name, tags, keyring) {
        // The signature does not cover the field `first`, so only that field may differ.
        Ok(read) => assert_eq!(Record { first: None, ..read }, *record),
        Err(error) => {
            let message = error.to_string();
            assert!(!message.is_empty());
            assert!(message.len() < 1024, "{message:?}");
            assert!(!message.chars().any(char::is_control), "{message:?}");
        }
    }
}
