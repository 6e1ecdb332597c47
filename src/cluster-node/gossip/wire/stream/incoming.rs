//! Decodes a received stream: the encryption, the compression and the message.

use std::fmt;

use super::body::Body;
use super::{Content, MAX_ENCRYPTED_BYTES, MAX_STREAM_BYTES, Reply, Request, direct_payload, head};
use crate::wire::crypt::{self, AuthTag};
use crate::wire::message::kind;
use crate::wire::msgpack::{Extent, Malformed};
use crate::wire::{Layers, Refusal, lzw};

/// Compressed bytes may expand to this many times their length, plus [`EXPANSION_SLACK_BYTES`]. Legitimate messages
/// rarely compress that well.
const MAX_EXPANSION_RATIO: usize = 64;
/// Number of bytes that any message may expand to: enough for a full ring of events with only zeros.
const EXPANSION_SLACK_BYTES: usize = 1 << 20;

/// Number of decrypted bytes that are decoded at once.
const CHUNK_BYTES: usize = 16 * 1024;

const TRUNCATED: Malformed = Malformed("a stream that ends in the middle of its message");

/// The part that is expected next.
#[derive(Debug)]
enum Expected {
    Kind,
    /// The whole encrypted message.
    Sealed,
    /// The whole compressed message.
    Compressed(Extent),
    /// The whole direct request.
    Direct,
    Body,
}

/// A [`Request`] or a [`Reply`] that is being received.
pub struct Incoming<T> {
    expected: Expected,
    /// Bytes that can only be decoded when all have arrived.
    buffer: Vec<u8>,
    body: Body,
    seal: Option<AuthTag>,
    /// Converts the decoded content to a `T`; `None` if a `T` cannot have such content.
    convert: fn(Content) -> Option<T>,
}

impl<T> fmt::Debug for Incoming<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming")
            .field("due", &self.expected)
            .field("held", &self.buffered_bytes())
            .finish_non_exhaustive()
    }
}

impl Default for Incoming<Request> {
    fn default() -> Incoming<Request> {
        Incoming::<Request>::new()
    }
}

impl Incoming<Request> {
    /// Begins to receive a request.
    pub fn new() -> Incoming<Request> {
        Incoming::accepting(&[kind::PING, kind::PUSH_PULL, kind::USER], |content| match content {
            Content::Ping(ping) => Some(Request::Ping(ping)),
            Content::PushPull(state) => Some(Request::PushPull(state)),
            Content::User(bytes) => Some(Request::User(bytes)),
            Content::Direct(payload) => Some(Request::Direct(payload)),
            Content::Ack(_) | Content::Error(_) => None,
        })
    }
}

impl Default for Incoming<Reply> {
    fn default() -> Incoming<Reply> {
        Incoming::<Reply>::new()
    }
}

impl Incoming<Reply> {
    /// Begins to receive a reply.
    pub fn new() -> Incoming<Reply> {
        Incoming::accepting(&[kind::ACK, kind::PUSH_PULL, kind::ERROR], |content| match content {
            Content::Ack(ack) => Some(Reply::Ack(ack)),
            Content::PushPull(state) => Some(Reply::PushPull(state)),
            Content::Error(error) => Some(Reply::Error(error)),
            Content::Ping(_) | Content::User(_) | Content::Direct(_) => None,
        })
    }
}

impl<T> Incoming<T> {
    /// Begins to receive a message of one of these kinds.
    fn accepting(accepted_kinds: &'static [u8], convert: fn(Content) -> Option<T>) -> Incoming<T> {
        Incoming { expected: Expected::Kind, buffer: Vec::new(), body: Body::new(accepted_kinds), seal: None, convert }
    }

    /// The tag of the encrypted message, once a key has decrypted it.
    pub fn seal(&self) -> Option<&AuthTag> {
        self.seal.as_ref()
    }

    /// An estimate of the memory in use, in bytes: never much more than has arrived.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len() + self.body.buffered_bytes()
    }

    /// Decodes more bytes, and returns the message once it is complete. After that, or after an error, it must not be
    /// called again.
    pub fn feed(&mut self, bytes: &[u8], layers: &Layers<'_>) -> Result<Option<T>, Refusal> {
        let content = match self.expected {
            Expected::Body => self.body.feed(bytes)?,
            _ => {
                self.buffer.extend_from_slice(bytes);
                self.decode_buffered(layers)?
            }
        };
        Ok(content.and_then(self.convert))
    }

    /// Decodes the buffered bytes as far as possible.
    fn decode_buffered(&mut self, layers: &Layers<'_>) -> Result<Option<Content>, Refusal> {
        loop {
            match &mut self.expected {
                Expected::Kind => {
                    let Some(kind) = self.buffer.first() else { return Ok(None) };
                    self.expected = match (*kind, layers.keyring) {
                        // A label starts a direct request, which is valid only where a request is expected.
                        (kind::LABEL, _) if self.accepts_direct() => Expected::Direct,
                        (kind::LABEL, _) => return Err(Refusal::Label),
                        (kind::ENCRYPT, Some(_)) => Expected::Sealed,
                        (kind::ENCRYPT, None) => return Err(Refusal::Encrypted),
                        (_, Some(_)) => return Err(Refusal::Plain),
                        (kind::COMPRESS, None) => Expected::Compressed(Extent::default()),
                        (_, None) => Expected::Body,
                    };
                }
                Expected::Sealed => {
                    let Some((inside, seal)) = opened(&mut self.buffer, layers)? else { return Ok(None) };
                    self.seal = Some(seal);
                    return self.decode_complete(&inside).map(Some);
                }
                Expected::Compressed(extent) => {
                    let frame = self.buffer.get(1..).unwrap_or_default();
                    let end = extent.end(frame)?;
                    if extent.min_length() > MAX_ENCRYPTED_BYTES {
                        return Err(Malformed("a stream that is too long").into());
                    }
                    if end.is_none() {
                        return Ok(None);
                    }
                    let all = std::mem::take(&mut self.buffer);
                    return self.decode_complete(&all).map(Some);
                }
                Expected::Direct => {
                    return Ok(direct_payload(&self.buffer)?.map(|payload| Content::Direct(payload.into())));
                }
                Expected::Body => return Ok(self.body.feed(&std::mem::take(&mut self.buffer))?),
            }
        }
    }

    /// Whether a `T` can be a direct request.
    fn accepts_direct(&self) -> bool {
        (self.convert)(Content::Direct(Vec::new())).is_some()
    }

    /// Decodes a complete message.
    fn decode_complete(&mut self, bytes: &[u8]) -> Result<Content, Refusal> {
        self.expected = Expected::Body;
        let [kind::COMPRESS, frame @ ..] = bytes else {
            for piece in bytes.chunks(CHUNK_BYTES) {
                if let Some(content) = self.body.feed(piece)? {
                    return Ok(content);
                }
            }
            return Err(TRUNCATED.into());
        };
        let compressed = lzw::body(frame)?;
        let max_bytes = MAX_STREAM_BYTES.min(EXPANSION_SLACK_BYTES + compressed.len() * MAX_EXPANSION_RATIO);
        let mut content = None;
        lzw::decompress(&compressed, max_bytes, |piece| {
            content = self.body.feed(piece)?;
            Ok(content.is_none())
        })?;
        Ok(content.ok_or(TRUNCATED)?)
    }
}

/// Decrypts a message, and returns it with its tag; `None` while it is incomplete.
fn opened(buffer: &mut Vec<u8>, layers: &Layers<'_>) -> Result<Option<(Vec<u8>, AuthTag)>, Refusal> {
    // The header has five bytes: the type, and the length of the encrypted message.
    let Some((front, rest)) = buffer.split_first_chunk::<5>() else { return Ok(None) };
    let [_, length @ ..] = *front;
    let length = u32::from_be_bytes(length) as usize;

    if length > MAX_ENCRYPTED_BYTES {
        return Err(Malformed("a stream that is too long").into());
    }
    if length < crypt::ENCRYPTION_OVERHEAD_BYTES {
        return Err(Malformed("a seal with nothing in it").into());
    }
    if rest.len() < length {
        return Ok(None);
    }

    let mut sealed = std::mem::take(buffer);
    sealed.truncate(5 + length);
    sealed.drain(..5);
    let seal = *sealed.last_chunk().ok_or(TRUNCATED)?;
    match layers.keyring {
        Some(ring) if ring.open(&head(length), &mut sealed) => Ok(Some((sealed, seal))),
        _ => Err(Refusal::Key),
    }
}

#[cfg(test)]
mod tests {
    use super::Incoming;
    use crate::Name;
    use crate::wire::crypt::{Key, Keyring};
    use crate::wire::envelope::{Layers, Refusal};
    use crate::wire::lzw;
    use crate::wire::message::{Ack, Addr, Ping, VSN, kind};
    use crate::wire::msgpack::Malformed;
    use crate::wire::push_pull::{NodeState, PushPull, State};
    use crate::wire::stream::{Reply, Request};
    use base::rng::SplitMix64;

    const PLAIN: Layers<'_> = Layers { keyring: None, compress: false };

    fn ring(byte: u8) -> Keyring {
        Keyring::new(Key::new(&[byte; 16]).unwrap()).unwrap()
    }

    fn state(nodes: u32) -> PushPull {
        let node = |number: u32| NodeState {
            name: Name::from(format!("node{number}").as_str()),
            addr: Addr(vec![10, 0, 0, number as u8]),
            port: 7946,
            meta: vec![0xff, 0x80],
            incarnation: number,
            state: State::from(number as u8 % 5),
            vsn: VSN.to_vec(),
        };
        PushPull { join: true, nodes: (0..nodes).map(node).collect(), user: vec![2; 586] }
    }

    fn requests() -> Vec<Request> {
        let ping = Ping { seq: 7, node: Name::from("b"), source: None };
        let states = [0, 3, 200].map(|nodes| Request::PushPull(state(nodes)));
        let bare = PushPull { user: Vec::new(), ..state(1) };
        let others =
            [Request::Ping(ping), Request::PushPull(bare), Request::User(vec![9; 5]), Request::User(Vec::new())];
        states.into_iter().chain(others).collect()
    }

    fn fed(stream: &[u8], size: usize, layers: &Layers<'_>) -> Result<Option<Request>, Refusal> {
        let mut incoming = Incoming::<Request>::new();
        for piece in stream.chunks(size) {
            if let Some(request) = incoming.feed(piece, layers)? {
                return Ok(Some(request));
            }
            let length = incoming.buffered_bytes();
            assert!(length <= 64 * 1024 + 3 * stream.len() + 10 * 200 * 120, "{length}");
        }
        Ok(None)
    }

    #[test]
    fn a_request_survives_a_round_trip_in_any_chunks() {
        let ring = ring(1);
        for bits in 0..4 {
            // Each bit turns one layer on.
            let is_encrypted = bits & 1 != 0;
            let compress = bits & 2 != 0;
            let layers = Layers { keyring: is_encrypted.then_some(&ring), compress };

            for request in requests() {
                let stream = request.encode(&layers, &mut SplitMix64(bits));
                for size in [1, 2, 3, 7, 1000, stream.len()] {
                    assert_eq!(fed(&stream, size, &layers), Ok(Some(request.clone())), "{bits} {size}");
                }

                let cuts = (0..stream.len()).step_by(1 + stream.len() / 500);
                cuts.for_each(|cut| assert_eq!(fed(&stream[..cut], 64, &layers), Ok(None), "{cut}"));
                let longer = [stream.as_slice(), b"more"].concat();
                assert_eq!(fed(&longer, 1000, &layers), Ok(Some(request.clone())));
            }
        }
    }

    #[test]
    fn a_reply_survives_a_round_trip() {
        let error_text = "Remote state is encrypted and encryption is not configured";
        for reply in [
            Reply::Ack(Ack { seq: 8, payload: Vec::new() }),
            Reply::PushPull(state(2)),
            Reply::Error(Name::from(error_text)),
        ] {
            let stream = reply.encode(&PLAIN, &mut SplitMix64(1));
            assert_eq!(Incoming::<Reply>::new().feed(&stream, &PLAIN), Ok(Some(reply)));
        }
    }

    #[test]
    fn a_message_of_an_unexpected_type_is_refused() {
        let wrong = Err(Refusal::Malformed(Malformed("a type of message that does not belong here")));
        let ack = Reply::Ack(Ack::default()).encode(&PLAIN, &mut SplitMix64(1));
        assert_eq!(Incoming::<Request>::new().feed(&ack, &PLAIN), wrong);

        let valid = [kind::PING, kind::PUSH_PULL, kind::USER, kind::COMPRESS, kind::ENCRYPT, kind::LABEL];
        for byte in 0..=255 {
            if !valid.contains(&byte) {
                assert_eq!(Incoming::<Request>::new().feed(&[byte], &PLAIN), wrong);
            }
        }

        // A compressed message cannot contain another one.
        let twice = lzw::compressed(&lzw::compressed(&ack).unwrap()).unwrap();
        assert!(matches!(Incoming::<Reply>::new().feed(&twice, &PLAIN), Err(Refusal::Malformed(_))));
    }

    #[test]
    fn a_sender_with_another_key_gets_the_answer_of_memberlist() {
        let ours = ring(1);
        let theirs = ring(2);
        let keyed = Layers { keyring: Some(&ours), ..PLAIN };
        let foreign = Layers { keyring: Some(&theirs), ..PLAIN };
        let request = Request::Ping(Ping::default());
        let sent = |layers: &Layers<'_>| request.encode(layers, &mut SplitMix64(1));

        assert_eq!(fed(&sent(&PLAIN), 1, &keyed), Err(Refusal::Plain));
        assert_eq!(fed(&sent(&keyed), 1, &PLAIN), Err(Refusal::Encrypted));
        assert_eq!(fed(&sent(&foreign), 1, &keyed), Err(Refusal::Key));
        assert!(Refusal::Plain.answer().is_some_and(|error_text| error_text.ends_with("is not encrypted")));
        assert!(Refusal::Encrypted.answer().is_some_and(|error_text| error_text.ends_with("is not configured")));
        assert_eq!(Refusal::Key.answer(), None);
        assert_eq!(fed(&[b"\xf4\x04blue", &sent(&PLAIN)[..]].concat(), 1, &PLAIN), Err(Refusal::Label));

        // The length is authenticated.
        let mut longer = sent(&keyed);
        longer[4] += 1;
        longer.push(0);
        assert_eq!(fed(&longer, 100, &keyed), Err(Refusal::Key));
    }

    #[test]
    fn an_excessive_announced_length_is_refused_at_once() {
        let ours = ring(1);
        let keyed = Layers { keyring: Some(&ours), ..PLAIN };
        let long = Err(Refusal::Malformed(Malformed("a stream that is too long")));
        assert_eq!(fed(b"\x0a\x01\x40\0\x01", 1, &keyed), long);
        assert_eq!(fed(b"\x0a\x01\x40\0\0", 1, &keyed), Ok(None));
        assert!(fed(b"\x0a\0\0\0\x1c", 1, &keyed).is_err());
        assert_eq!(fed(b"\x09\x82\xa4Algo\0\xa3Buf\xdb\x01\x40\0\0", 1, &PLAIN), long);
        assert_eq!(fed(b"\x09\xdf\xff\xff\xff\xff", 1, &PLAIN), long);

        for stream in [
            &b"\x06\x81\xa5Nodes\xcd\x40\x01"[..],
            b"\x06\x81\xa5Nodes\xff",
            b"\x06\x81\xacUserStateLen\xce\x01\x40\0\x01",
            b"\x06\x81\xacUserStateLen\xff",
            b"\x06\xdf\xff\xff\xff\xff",
            b"\x06\x81\xa5Nodes\x01\x81\xa4Name\xdb\0\x02\0\0",
            b"\x00\xdb\x00\x02\0\0",
            b"\x08\x81\xaaUserMsgLen\xce\xff\xff\xff\xff",
        ] {
            assert!(matches!(fed(stream, 1, &PLAIN), Err(Refusal::Malformed(_))), "{stream:x?}");
        }
    }

    #[test]
    fn decompression_bombs_are_refused() {
        let bomb =
            lzw::compressed(&[b"\x08\x81\xaaUserMsgLen\xce\0\xff\xff\xff".to_vec(), vec![0; 0xff_ffff]].concat());
        let bomb = bomb.unwrap();
        assert!(bomb.len() < 16_000, "{}", bomb.len());

        let mut incoming = Incoming::<Request>::new();
        assert!(incoming.feed(&bomb, &PLAIN).is_err());
        assert!(incoming.buffered_bytes() < 3 << 20, "{}", incoming.buffered_bytes());

        // Nodes of one byte each.
        let nodes = [b"\x06\x81\xa5Nodes\xcd\x40\0".to_vec(), vec![0x80; 16_384]].concat();
        let Ok(Some(Request::PushPull(state))) = fed(&nodes, 100_000, &PLAIN) else { panic!() };
        assert_eq!(state.nodes.len(), 16_384);
    }
}
