//! Decodes arbitrary bytes from the network. No input may cause a panic, or use much more memory than its own size.
//!
//! `WIRE_ROUNDS` sets the number of generated inputs (default 20,000), `WIRE_SEED` the first seed.

mod allocations;
mod random_packets;

use clusteros_init::gossip::wire::coordinate::Coordinate;
use clusteros_init::gossip::wire::crypt::{Key, Keyring};
use clusteros_init::gossip::wire::message::Message;
use clusteros_init::gossip::wire::serf::SerfMessage;
use clusteros_init::gossip::wire::stream::{Incoming, Reply, Request};
use clusteros_init::gossip::wire::{Layers, lzw, packet, tags};

use allocations::peak;
use random_packets::PacketGenerator;

const PLAIN: Layers<'_> = Layers { keyring: None, compress: false };

fn number(name: &str, usual: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(usual)
}

/// Decodes the bytes with every decoder, as a datagram and as a stream.
#[track_caller]
fn read_all(bytes: &[u8], layers: &Layers<'_>) {
    if let Ok(packet) = packet::decode(bytes, layers) {
        assert!(packet.messages.len() + packet.broken <= 255, "{} and {} broken", packet.messages.len(), packet.broken);
        packet.messages.iter().for_each(read_message);
    }
    // The stream arrives in one, two or three pieces.
    let pieces = 1 + bytes.len() % 3;
    read_stream(bytes, 1 + bytes.len() / pieces, layers);
}

/// Decodes the content of a message.
fn read_message(message: &Message) {
    match message {
        Message::User(bytes) => read_serf(bytes, 4),
        Message::Ack(ack) => drop(Coordinate::decode(&ack.payload)),
        Message::Alive(alive) => drop(tags::decode(&alive.meta)),
        _ => {}
    }
}

/// Decodes a Serf message, and up to `depth` messages inside it.
fn read_serf(bytes: &[u8], depth: usize) {
    match SerfMessage::decode(bytes) {
        Ok(SerfMessage::Query(query)) if depth > 0 => read_serf(&query.payload, depth - 1),
        Ok(SerfMessage::Response(response)) if depth > 0 => read_serf(&response.payload, depth - 1),
        Ok(SerfMessage::Relay(relay)) if depth > 0 => read_serf(&relay.message, depth - 1),
        _ => {}
    }
}

/// Decodes the bytes as a stream that arrives in pieces of `size` bytes.
fn read_stream(bytes: &[u8], size: usize, layers: &Layers<'_>) {
    let mut request = Incoming::<Request>::new();
    let mut reply = Incoming::<Reply>::new();
    for piece in bytes.chunks(size) {
        match request.feed(piece, layers) {
            Ok(None) => {}
            Ok(Some(Request::PushPull(state))) => {
                state.nodes.iter().for_each(|node| drop(tags::decode(&node.meta)));
                read_serf(&state.user, 1);
                break;
            }
            Ok(Some(_)) | Err(_) => break,
        }
    }

    for piece in bytes.chunks(size) {
        let needs_more = matches!(reply.feed(piece, layers), Ok(None));
        if !needs_more {
            break;
        }
    }
}

/// A packet of `vectors.tsv`, recorded from Serf.
struct Vector {
    name: &'static str,
    ring: Option<Keyring>,
    /// The authenticated data, with which the packet begins.
    aad: Vec<u8>,
    bytes: Vec<u8>,
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("two digits");
    (0..text.len() / 2).map(|at| byte(at * 2)).collect()
}

fn vectors() -> Vec<Vector> {
    let lines = include_str!("../../data/golden/serf/vectors.tsv").lines().filter(|line| !line.starts_with('#'));
    let vector = |line: &'static str| {
        let columns: Vec<_> = line.split('\t').collect();
        let ring = |key| Keyring::new(Key::from_base64(key).expect("a key")).expect("a keyring");
        Vector {
            name: columns[0],
            ring: (columns[2] != "-").then(|| ring(columns[2])),
            aad: if columns[3] == "-" { Vec::new() } else { unhex(columns[3]) },
            bytes: unhex(columns[4]),
        }
    };
    lines.map(vector).collect()
}

/// The layers of a test vector after decryption and decompression, each with a flag for whether it is still encrypted.
/// Flipping bits in the outer layer alone would only test the authentication.
fn layers_of(vector: &Vector) -> Vec<(Vec<u8>, bool)> {
    let mut layers = vec![(vector.bytes.clone(), true)];
    let mut bytes = vector.bytes.clone();
    if let Some(ring) = &vector.ring {
        bytes.drain(..vector.aad.len());
        assert!(ring.open(&vector.aad, &mut bytes), "{}", vector.name);
        layers.push((bytes.clone(), false));
    }
    // The type 12 is a checksum: one byte for the type, and four for the CRC.
    if bytes[0] == 12 {
        bytes.drain(..5);
        layers.push((bytes.clone(), false));
    }
    // The type 9 is a compressed message.
    if bytes[0] == 9 {
        let body = lzw::body(&bytes[1..]).expect("compressed bytes");
        layers.push((lzw::decompressed(&body, 1 << 20).expect("what they expand to"), false));
    }
    layers
}

#[test]
fn cut_at_every_length_and_flipped_at_every_bit() {
    let mut cuts = 0;
    let mut flips = 0;

    for vector in vectors() {
        for (bytes, sealed) in layers_of(&vector) {
            let keyring = if sealed { vector.ring.as_ref() } else { None };
            let layers = Layers { keyring, ..PLAIN };

            // Tests every position of a short input, and a part of a long one. The step is odd, so that every bit
            // position within a byte occurs.
            let step = 1 + 2 * (bytes.len() / 400) * (1 + bytes.len() / 4000);
            for cut in (0..bytes.len()).step_by(step) {
                read_all(&bytes[..cut], &layers);
                cuts += 1;
            }

            let mut flipped = bytes.clone();
            for bit in (0..bytes.len() * 8).step_by(step) {
                flipped[bit / 8] ^= 1 << (bit % 8);
                read_all(&flipped, &layers);
                flipped[bit / 8] ^= 1 << (bit % 8);
                flips += 1;
            }
        }
    }

    eprintln!("{cuts} cuts, {flips} flips");
    assert!(cuts > 10_000, "{cuts} cuts");
    assert!(flips > 60_000, "{flips} flips");
}

#[test]
fn random_input_takes_memory_in_proportion_to_its_size() {
    let ring = Keyring::new(Key::new(&[1; 16]).expect("a key")).expect("a keyring");
    let vectors = vectors();
    let rounds = number("WIRE_ROUNDS", 20_000);
    let seed = number("WIRE_SEED", 0);
    let mut max = 0.0_f64;

    for round in seed..seed + rounds {
        let mut generator = PacketGenerator::new(round);
        let real = &vectors[generator.below(vectors.len())];
        let bytes = generator.bytes(&real.bytes);
        let layers = Layers { keyring: generator.one_in(4).then_some(&ring), ..PLAIN };
        let ((), peak_bytes) = peak(|| read_all(&bytes, &layers));

        // The bound allows for the decompression tables, and for single bytes that decode to much larger empty values.
        let bound = 160 * 1024 + bytes.len() * 200;
        assert!(peak_bytes <= bound, "WIRE_SEED={round}: {} bytes took {peak_bytes}", bytes.len());
        max = max.max(peak_bytes as f64 / bound as f64);
    }

    eprintln!("{rounds} made up, the largest {:.0} % of its bound", max * 100.0);
}

#[test]
fn memory_bombs_take_little_memory() {
    let bomb = |bytes: &[u8]| lzw::compressed(bytes).expect("compressed");
    // A msgpack array of `count` empty strings.
    let names = |count: u32| [&[0xdd][..], &count.to_be_bytes(), &vec![0xa0; count as usize]].concat();
    // The first byte is the type: 4 is alive, 6 push/pull, 7 compound, 8 a message of Serf, 10 encrypted, 11 nack.
    let datagrams = [
        ("empty parts", [&[7, 255][..], &[0; 510]].concat()),
        ("nacks", bomb(&[&[7, 255][..], &[0, 2].repeat(255), &[11, 0x80].repeat(255)].concat())),
        ("nested", [7, 1, 0xff, 0xff].repeat(16_000)),
        ("bomb", bomb(&vec![8; 60_000_000])),
        ("bytes as numbers", [&b"\x04\x81\xa4Meta\xdd\0\0\xff\0"[..], &[1; 65_280]].concat()),
        ("filters", [&b"\x08\x04\x81\xa7Filters"[..], &names(65_000)].concat()),
        ("filter", [&b"\x08\x04\x81\xa7Filters\x91\xda\xfd\xee\0"[..], &names(65_000)].concat()),
        ("events", [&b"\x08\x02\x81\xa6Events\x91\x81\xa6Events"[..], &names(65_000), &[0x80; 65_000]].concat()),
    ];

    for (name, bytes) in datagrams {
        // 65,507 bytes are the largest UDP payload.
        let ((), peak_bytes) = peak(|| read_all(&bytes[..bytes.len().min(65_507)], &PLAIN));
        eprintln!("{name}: {} bytes take {peak_bytes}", bytes.len());
        assert!(peak_bytes < 8 << 20, "{name}");
    }

    // A push/pull with this state of Serf.
    let user = |state: &[u8]| {
        let head = [&b"\x06\x81\xacUserStateLen\xce"[..], &(state.len() as u32).to_be_bytes()].concat();
        [head, state.to_vec()].concat()
    };
    // The header of a push/pull that announces 16,384 nodes, and a node with 512 bytes of metadata.
    let nodes_header = &b"\x06\x81\xa5Nodes\xcd\x40\0"[..];
    let large_node = [&b"\x81\xa4Meta\xda\x02\0"[..], &[0; 512]].concat();
    let streams = [
        ("nodes", [nodes_header, &[0x80; 16_384]].concat()),
        ("names", user(&[&b"\x02\x81\xabLeftMembers"[..], &names(1 << 20)].concat())),
        ("nils", user(&[&b"\x02\x81\xa6Events\xdd\0\x10\0\0"[..], &vec![0xc0; 1 << 20]].concat())),
        ("announced", b"\x0a\x01\x40\0\0".to_vec()),
        ("bomb", bomb(&user(&vec![0; 20_000_000]))),
        ("bomb of nodes", bomb(&[nodes_header, &large_node.repeat(16_384)].concat())),
    ];

    for (name, bytes) in streams {
        let ((), peak_bytes) = peak(|| read_all(&bytes, &PLAIN));
        eprintln!("{name}: {} bytes take {peak_bytes}", bytes.len());
        assert!(peak_bytes < 16 << 20, "{name}");
    }
}
