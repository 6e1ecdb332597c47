//! Decodes packets and streams of real agents (`tests/data/golden/serf`), encodes them again, and compares the bytes.

use super::coordinate::Coordinate;
use super::crypt::{Key, Keyring, Version};
use super::message::{Ack, Message, kind};
use super::push_pull::PushPull;
use super::stream::{Incoming, Reply, Request};
use super::{Layers, SerfMessage, lzw, packet, tags};
use base::rng::SplitMix64;

/// The parts whose bytes differ when they are encoded again. Go writes maps with several keys in random order; here
/// they are sorted. Go's compressor clears its full table one code earlier than ours.
const KNOWN_DIFFERENCES: [&str; 8] = [
    "udp-compound-crc: tags",
    "udp-compound-ping-gossip: tags",
    "udp-compound-ack-gossip: tags",
    "udp-compressed: tags",
    "tcp-pushpull-join-resp: tags",
    "tcp-pushpull-periodic: tags",
    "tcp-pushpull-dead: serf",
    "tcp-pushpull-big-lzw: compression",
];

/// A captured packet or stream.
pub(super) struct Vector {
    pub name: &'static str,
    pub tcp: bool,
    pub ring: Option<Keyring>,
    pub bytes: Vec<u8>,
}

impl Vector {
    pub fn layers(&self) -> Layers<'_> {
        Layers { keyring: self.ring.as_ref(), ..Layers::default() }
    }
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Reads all captures.
pub(super) fn vectors() -> Vec<Vector> {
    let lines =
        include_str!("../../../../tests/data/golden/serf/vectors.tsv").lines().filter(|line| !line.starts_with('#'));
    let vectors = lines.map(|line| {
        let [name, transport, key, _aad, bytes] = line.split('\t').collect::<Vec<_>>().try_into().unwrap();
        let ring = (key != "-").then(|| Keyring::new(Key::from_base64(key).unwrap()).unwrap());
        Vector { name, tcp: transport == "tcp", ring, bytes: unhex(bytes) }
    });
    vectors.collect()
}

/// Counts the parts that were encoded to the same bytes, and lists the others as `VECTOR: WHAT`.
#[derive(Default)]
struct Check {
    name: &'static str,
    same: usize,
    differences: Vec<String>,
}

impl Check {
    /// Compares the bytes of a part with those of the capture.
    fn compare(&mut self, what: &str, ours: &[u8], theirs: &[u8]) {
        if ours == theirs {
            self.same += 1;
        } else {
            self.differences.push(format!("{}: {what}", self.name));
        }
    }

    /// Removes the layers of a packet one by one, checks that each can be encoded again, and returns the messages.
    fn packet(&mut self, vector: &Vector) -> Vec<Vec<u8>> {
        let mut bytes = vector.bytes.clone();
        if let Some(ring) = &vector.ring {
            // A version byte, then a nonce of 12 bytes.
            let nonce = bytes[1..13].try_into().unwrap();
            assert!(ring.open(b"", &mut bytes));
            let version = if vector.bytes[0] == 0 { Version::Padded } else { Version::Plain };
            self.compare("seal", &ring.seal(version, nonce, b"", &bytes), &vector.bytes);
        }

        if bytes[0] == kind::CRC {
            // A type byte, then a checksum of 4 bytes.
            let inside = bytes.split_off(5);
            self.compare("checksum", &crc32fast::hash(&inside).to_be_bytes(), &bytes[1..]);
            bytes = inside;
        }

        if bytes[0] == kind::COMPRESS {
            bytes = self.decompressed(&bytes);
        }

        if bytes[0] != kind::COMPOUND {
            return vec![bytes];
        }

        // A compound has a type byte, the number of its parts, the length of each in 2 bytes, and then the parts.
        let count = usize::from(bytes[1]);
        let (lengths, mut bodies) = bytes[2..].split_at(2 * count);
        let mut parts = Vec::new();
        for length in lengths.chunks(2) {
            let (part, rest) = bodies.split_at(usize::from(u16::from_be_bytes([length[0], length[1]])));
            parts.push(part.to_vec());
            bodies = rest;
        }

        let again = packet::encode(&parts, None, &Layers::default(), &mut SplitMix64(0));
        self.compare("compound", &again[0], &bytes);
        parts
    }

    /// Decompresses a message, and checks that it can be compressed again.
    fn decompressed(&mut self, bytes: &[u8]) -> Vec<u8> {
        let inside = lzw::decompressed(&lzw::body(&bytes[1..]).unwrap(), 1 << 20).unwrap();
        self.compare("compression", &lzw::compressed(&inside).unwrap(), bytes);
        inside
    }

    /// Checks a message and its content.
    fn message(&mut self, bytes: &[u8]) {
        let message = Message::decode(bytes).unwrap();
        self.compare("message", &message.encode(), bytes);
        match message {
            Message::User(bytes) => self.serf(&bytes),
            Message::Ack(Ack { payload, .. }) if !payload.is_empty() => {
                let coordinate = Coordinate::decode(&payload).unwrap();
                assert_eq!(coordinate.vec.len(), 8);
                self.compare("coordinate", &coordinate.encode(), &payload);
            }
            Message::Alive(alive) => self.tags(&alive.meta),
            _ => {}
        }
    }

    /// Checks the tags of a node.
    fn tags(&mut self, meta: &[u8]) {
        let decoded = tags::decode(meta);
        let ours = if meta[0] == 0xff { tags::encode(&decoded) } else { tags::encode_role(&decoded) };
        assert_eq!(tags::decode(&ours), decoded);
        self.compare("tags", &ours, meta);
    }

    /// Checks one of Serf's messages, and any message in its payload.
    fn serf(&mut self, bytes: &[u8]) {
        let message = SerfMessage::decode(bytes).unwrap();
        assert_eq!(SerfMessage::decode(&message.encode()), Ok(message.clone()));
        self.compare("serf", &message.encode(), bytes);
        match message {
            // The first byte of a payload is its type: 6 is a vote on a name, 7 a key request, and 8 a key response.
            SerfMessage::Query(query)
                if query.name.to_string().ends_with("-key") || query.payload.first() == Some(&7) =>
            {
                self.serf(&query.payload);
            }
            SerfMessage::Response(response) if matches!(response.payload.first(), Some(6 | 8)) => {
                self.serf(&response.payload)
            }
            SerfMessage::Relay(relay) => self.serf(&relay.message),
            SerfMessage::Conflict(Some(member)) => assert_eq!(member.name.to_string(), "k3"),
            _ => {}
        }
    }

    /// Checks a state and its content.
    fn push_pull(&mut self, state: &PushPull, bytes: &[u8]) {
        self.compare("push/pull", &state.encode(), bytes);
        state.nodes.iter().for_each(|node| self.tags(&node.meta));
        self.serf(&state.user);
    }

    /// Removes and checks the layers of a stream, like [`Check::packet`], and returns its only message.
    fn stream(&mut self, vector: &Vector) -> Vec<u8> {
        let mut bytes = vector.bytes.clone();
        if let Some(ring) = &vector.ring {
            // The head is a type byte and a length of 4 bytes. A version byte and a nonce of 12 bytes follow.
            let head = bytes[..5].to_vec();
            let mut inside = bytes.split_off(5);
            let nonce = inside[1..13].try_into().unwrap();
            assert!(ring.open(&head, &mut inside));
            let sealed = ring.seal(Version::Plain, nonce, &head, &inside);
            self.compare("seal", &[head, sealed].concat(), &vector.bytes);
            bytes = inside;
        }
        if bytes[0] == kind::COMPRESS { self.decompressed(&bytes) } else { bytes }
    }
}

#[test]
fn captures_of_serf_survive_a_round_trip() {
    let mut check = Check::default();
    let vectors = vectors();
    assert_eq!(vectors.len(), 44);

    for vector in &vectors {
        check.name = vector.name;
        if !vector.tcp {
            let parts = check.packet(vector);
            parts.iter().for_each(|part| check.message(part));
            let whole = packet::decode(&vector.bytes, &vector.layers()).unwrap();
            let messages: Vec<Message> = parts.iter().map(|part| Message::decode(part).unwrap()).collect();
            assert_eq!(whole.messages, messages, "{}", vector.name);
            assert_eq!(whole.broken, 0, "{}", vector.name);
            continue;
        }

        let bytes = check.stream(vector);
        let plain = Layers::default();
        let rng = &mut SplitMix64(0);
        match bytes[0] {
            kind::PING => {
                let request = Incoming::<Request>::new().feed(&vector.bytes, &vector.layers()).unwrap().unwrap();
                check.compare("ping", &request.encode(&plain, rng), &bytes);
            }
            kind::PUSH_PULL => {
                let request = Incoming::<Request>::new().feed(&vector.bytes, &vector.layers()).unwrap();
                let reply = Incoming::<Reply>::new().feed(&vector.bytes, &vector.layers()).unwrap();
                let (Some(Request::PushPull(state)), Some(Reply::PushPull(same))) = (request, reply) else { panic!() };
                assert_eq!(state, same);
                check.push_pull(&state, &bytes);
            }
            _ => {
                let reply = Incoming::<Reply>::new().feed(&vector.bytes, &vector.layers()).unwrap().unwrap();
                check.compare("reply", &reply.encode(&plain, rng), &bytes);
            }
        }
    }

    // 179 parts are encoded to the bytes of the capture.
    assert_eq!(check.same, 179);
    assert_eq!(check.differences, KNOWN_DIFFERENCES.map(str::to_owned).to_vec());
}
