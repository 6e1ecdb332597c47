//! Members with valid records, for the unit tests of several crates.

use cluster::{LocalNode, Member, Status};
use mesh::address::address;
use mesh::{Expelled, Identity, Keyring, Record, Subnet};

pub fn keyring() -> Keyring {
    Keyring::new([&[7; 32][..]])
}

pub fn identity(seed: u8) -> Identity {
    Identity::from_seed(&[seed; 32])
}

pub fn record(identity: &Identity, name: &str) -> Record {
    Record {
        node_id: identity.node_id().clone(),
        name: name.to_owned(),
        key: identity.wireguard_key(),
        address: address(identity.node_id(), Subnet::DEFAULT, 0),
        port: 51820,
        generation: 10,
        keys: keyring().fingerprints(),
        settled: false,
        boot_id: None,
        mtu: None,
        endpoints: Vec::new(),
        first: None,
    }
}

pub fn member(record: &Record, signer: &Identity) -> Member {
    Member {
        name: record.name.clone(),
        addr: "172.30.0.9".parse().unwrap(),
        port: 7946,
        tags: record.tags(signer, &keyring()).into(),
        status: Status::Alive,
    }
}

pub fn local() -> LocalNode {
    let record = record(&identity(1), "node1");
    let expelled = Expelled::default();
    LocalNode { record, subnet: Subnet::DEFAULT, keyring: keyring(), expelled, barred: Default::default() }
}
