//! Measures the decoding of a gossip datagram.

use std::hint::black_box;

use clusteros_init::base::rng::Rng;
use clusteros_init::gossip::Name;
use clusteros_init::gossip::wire::crypt::{Key, Keyring};
use clusteros_init::gossip::wire::message::{Addr, Alive, Message, Ping, VSN};
use clusteros_init::gossip::wire::{Layers, packet, tags};

use crate::Step;

/// A counter as the random generator: the nonce need not be random here.
struct Counter(u64);

impl Rng for Counter {
    fn next(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// A ping with messages about four members, which members send compressed and with a checksum.
fn messages() -> Vec<Message> {
    let alive = |number: u32| {
        let tags = [("role", "server"), ("dc", "east"), ("id", "0123456789abcdef0123456789abcdef")];
        let tags = tags.into_iter().map(|(key, value)| (Name::from(key), Name::from(value))).collect();
        Message::Alive(Alive {
            incarnation: number,
            node: Name::from(format!("node{number}").as_str()),
            addr: Addr(vec![192, 0, 2, 7]),
            port: 7946,
            meta: tags::encode(&tags),
            vsn: VSN.to_vec(),
        })
    };
    let ping = Message::Ping(Ping { seq: 7, node: Name::from("node1"), source: None });
    std::iter::once(ping).chain((1..=4).map(alive)).collect()
}

/// Prepares the datagram with this keyring. The scenario decodes it.
fn decoding(ring: Option<Keyring>) -> Step {
    let messages = messages();
    let parts: Vec<Vec<u8>> = messages.iter().map(Message::encode).collect();
    let layers = Layers { keyring: ring.as_ref(), compress: true };
    let packets = packet::encode(&parts, Some(packet::MIN_CHECKSUM_VERSION), &layers, &mut Counter(0));
    let [bytes] = packets.try_into().expect("one datagram");
    Box::new(move || {
        let layers = Layers { keyring: ring.as_ref(), ..Layers::default() };
        let read = packet::decode(black_box(&bytes), &layers).expect("a valid packet");
        assert_eq!(read.broken, 0);
        assert_eq!(read.messages.len(), messages.len());
        black_box(read);
    })
}

/// Decodes a datagram without encryption.
pub fn plain() -> Step {
    decoding(None)
}

/// Decodes a datagram that is encrypted with a key of 32 bytes.
pub fn sealed() -> Step {
    decoding(Some(Keyring::new(Key::new(&[7; 32]).expect("a key")).expect("a ring")))
}
