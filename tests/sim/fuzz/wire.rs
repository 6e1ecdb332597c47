//! Decodes arbitrary bytes with gossip's decoders, and checks that encoding and decoding again gives the same result.

use clusteros_init::base::rng::Rng;
use clusteros_init::gossip::wire::coordinate::Coordinate;
use clusteros_init::gossip::wire::crypt::{Key, Keyring};
use clusteros_init::gossip::wire::message::Message;
use clusteros_init::gossip::wire::serf::SerfMessage;
use clusteros_init::gossip::wire::stream::{Incoming, Reply, Request};
use clusteros_init::gossip::wire::{Layers, Refusal, packet, tags};

/// A generator that always returns the same number, for nonces.
struct ConstantRng;

impl Rng for ConstantRng {
    fn next(&mut self) -> u64 {
        4
    }
}

/// A keyring with one key.
fn ring() -> Keyring {
    let key = Key::from_base64("Vk/hxhubMAAPFe+bEcR5FGmiRas2bpzCs5FfX1eQpTM=").expect("a key");
    Keyring::new(key).expect("a keyring")
}

/// Decodes a datagram, with a key or without. Encodes the messages again in all layers; decoding that must give the
/// same messages. Also checks that a packet is refused if its key is missing.
pub fn packets(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let ring = ring();
    let other = Keyring::new(Key::new(&[9; 32]).expect("a key")).expect("a keyring");
    let keyed = Layers { keyring: Some(&other), compress: true };
    let layers = Layers { keyring: (kind % 2 == 1).then_some(&ring), compress: false };

    // These decoders must not panic. Their results do not matter.
    let _ = Coordinate::decode(bytes);
    let _ = tags::decode(&tags::encode(&tags::decode(bytes)));
    check_serf_round_trip(bytes);

    // No input can be valid for a key that the fuzzer does not know.
    let without_key = packet::decode(bytes, &keyed);
    assert!(without_key.is_err(), "a packet is accepted without its key: {without_key:?}");
    let Ok(packet) = packet::decode(bytes, &layers) else { return };
    assert!(packet.messages.len() + packet.broken <= 255, "{} and {} broken", packet.messages.len(), packet.broken);
    for message in &packet.messages {
        assert_eq!(Message::decode(&message.encode()).as_ref(), Ok(message));
        if let Message::User(bytes) = message {
            check_serf_round_trip(bytes);
        }
    }

    let parts: Vec<Vec<u8>> = packet.messages.iter().map(Message::encode).collect();
    let sent = packet::encode(&parts, Some(5), &keyed, &mut ConstantRng);
    let again = sent.iter().flat_map(|bytes| packet::decode(bytes, &keyed).expect("our own packet").messages);
    assert_eq!(again.collect::<Vec<_>>(), packet.messages);
}

/// Decodes a Serf message, and encodes it in two round trips. The first may reorder its ring buffer of events; the
/// second must change nothing.
fn check_serf_round_trip(bytes: &[u8]) {
    let Ok(message) = SerfMessage::decode(bytes) else { return };
    let once = message.encode();
    assert_eq!(SerfMessage::decode(&once).expect("our own message").encode(), once);
}

/// Decodes a stream, whole and in chunks. Both must give the same result, which must survive a round trip.
pub fn streams(bytes: &[u8]) {
    let Some((cut, bytes)) = bytes.split_first() else { return };
    let ring = ring();
    let keyed = Layers { keyring: Some(&ring), compress: true };
    let request = decode_whole_and_in_pieces(Incoming::<Request>::new, Incoming::feed, bytes, *cut);
    if let Ok(Some(request)) = request {
        let sent = request.encode(&keyed, &mut ConstantRng);
        assert_eq!(Incoming::<Request>::new().feed(&sent, &keyed), Ok(Some(request)));
    }
    let reply = decode_whole_and_in_pieces(Incoming::<Reply>::new, Incoming::feed, bytes, *cut);
    if let Ok(Some(reply)) = reply {
        let sent = reply.encode(&keyed, &mut ConstantRng);
        assert_eq!(Incoming::<Reply>::new().feed(&sent, &keyed), Ok(Some(reply)));
    }
    let refused = Incoming::<Request>::new().feed(bytes, &keyed);
    // A direct request needs no key: `node-agent` checks it.
    assert!(
        matches!(refused, Ok(None | Some(Request::Direct(_))) | Err(_)),
        "a stream is accepted without its key: {refused:?}"
    );
}

type Fed<T> = Result<Option<T>, Refusal>;

/// Feeds the bytes to two decoders, whole and in pieces of `cut + 1` bytes. Fails if the results differ, or if the
/// decoder stores too much.
fn decode_whole_and_in_pieces<T: PartialEq + std::fmt::Debug>(
    new: fn() -> Incoming<T>,
    feed: fn(&mut Incoming<T>, &[u8], &Layers<'_>) -> Fed<T>,
    bytes: &[u8],
    cut: u8,
) -> Fed<T> {
    let mut whole = new();
    let mut pieces = new();
    let at_once = feed(&mut whole, bytes, &Layers::default());
    let mut in_pieces: Fed<T> = Ok(None);
    for piece in bytes.chunks(usize::from(cut) + 1) {
        in_pieces = feed(&mut pieces, piece, &Layers::default());
        assert!(pieces.buffered_bytes() <= (2 << 20) + 300 * bytes.len(), "{} bytes held", pieces.buffered_bytes());
        let needs_more = matches!(in_pieces, Ok(None));
        if !needs_more {
            break;
        }
    }

    // If the input has two errors, such as an excessive length and a missing end, each decoder may report a different
    // one.
    let is_error = |fed: &Fed<T>| matches!(fed, Err(Refusal::Malformed(_)));
    let both_fail = is_error(&in_pieces) && is_error(&at_once);
    assert!(in_pieces == at_once || both_fail, "{in_pieces:?}, {at_once:?}");
    at_once
}
