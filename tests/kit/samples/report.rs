//! A report of `node-agent start`, for the unit tests of several crates.

use base::UnixTime;
use network::report::staleness::Freshness;
use network::report::tunnel_state::{State, why};
use network::report::{Document, Own, Peer, VERSION};

/// A document with three other nodes: one connected, one failed, one refused.
pub fn document() -> Document {
    let peer = |name: &str| Peer {
        name: name.to_owned(),
        node_id: Some("4zvwRjXUKGfvwnParsHAS3HuSVzV5cA4McphgmoCtajS".to_owned()),
        address: Some("10.42.227.168".parse().unwrap()),
        ula: Some("fde2:1b26:8c8:0:6674:3ac4:5e71:2d66".parse().unwrap()),
        endpoint: Some("172.30.0.12:51820".parse().unwrap()),
        key: None,
        status: "alive".to_owned(),
        verified: true,
        reason: None,
        state: "connected".to_owned(),
        why: None,
        since: Some(UnixTime::from_secs(900)),
        lost: None,
        round_trip_us: Some(1340),
        present: true,
        connected: true,
        handshake: Some(UnixTime::from_secs(1000)),
        k3s: None,
        etcd: None,
        version: None,
        commit: None,
        mtu: None,
        via: None,
        nat: false,
        other_address: false,
        outage: None,
        rx: 1536,
        tx: 42,
    };

    let refused = Peer {
        verified: false,
        connected: false,
        handshake: None,
        address: None,
        endpoint: None,
        reason: Some("its WireGuard key is held by member node2".to_owned()),
        ..peer("no\u{1b}de9")
    };

    let mut document = Document {
        version: VERSION,
        own: Own {
            name: "node1".to_owned(),
            node_id: "FAe4sisG95oZ42w7buUn5qEE4TAnfTTFPiguZUHmhiF".to_owned(),
            address: "10.42.133.224".parse().unwrap(),
            ula: Some("fde2:1b26:8c8::7".parse().unwrap()),
            ipv6: true,
            key: String::new(),
            interface: "wg0".to_owned(),
            port: Some(51820),
            mode: "userspace".to_owned(),
            mtu: Some(1420),
            public_address: None,
        },
        gossip: [("alive".to_owned(), 3), ("failed".to_owned(), 1)].into(),
        asking: Vec::new(),
        alone_since: None,
        searching: false,
        peers: vec![
            peer("node2"),
            Peer { connected: false, handshake: None, status: "failed".to_owned(), ..peer("node3") },
            refused,
        ],
        missing: Vec::new(),
        host_firewall_drops: Default::default(),
        findings: findings::Findings::default(),
        name_conflict: None,
        reasons: Vec::new(),
        news: Freshness::default(),
        expelled_by: None,
        left: None,
        membership: cluster::membership::Status::default(),
        overlap: None,
        kubernetes: None,
        virtual_ip: None,
        system: None,
        upgrade: Vec::new(),
        copy: None,
        firewall: None,
    };

    for peer in &mut document.peers {
        State::of(peer).word().clone_into(&mut peer.state);
        peer.why = why(peer, &document.own, UnixTime::from_secs(1012));
    }
    document
}
