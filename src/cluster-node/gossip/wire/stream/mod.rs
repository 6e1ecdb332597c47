//! memberlist's streams: one request and at most one reply on each connection, decoded as the bytes arrive.

mod body;
mod incoming;

use super::envelope::{Layers, Refusal, sealed};
use super::message::{Ack, Ping, kind, typed};
use super::msgpack::{Malformed, record};
use super::push_pull::PushPull;
use crate::Name;
use base::rng::Rng;

pub use incoming::Incoming;

/// Size limit of an encrypted message in a stream.
pub const MAX_ENCRYPTED_BYTES: usize = 20 << 20;
/// Size limit of a request or a reply after decompression.
pub const MAX_STREAM_BYTES: usize = 40 << 20;
/// Size limit of a direct request or its response.
pub const MAX_DIRECT_BYTES: usize = 4 << 20;

/// The first message on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A ping. The reply is an ack.
    Ping(Ping),
    /// The sender's whole state. The reply contains the receiver's.
    PushPull(PushPull),
    /// A message for the delegate, without a reply.
    User(Vec<u8>),
    /// A request that is passed to an RPC client, which also supplies the reply. It is neither compressed nor encrypted
    /// here: the two ends protect it themselves.
    Direct(Vec<u8>),
}

/// The answer on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The reply to a ping.
    Ack(Ack),
    /// The reply to a push/pull.
    PushPull(PushPull),
    /// An error, instead of the other replies.
    Error(Name),
}

impl Request {
    /// Encodes the request with all layers.
    pub fn encode(&self, layers: &Layers<'_>, rng: &mut dyn Rng) -> Vec<u8> {
        let message = match self {
            Request::Ping(ping) => typed(kind::PING, ping),
            Request::PushPull(state) => state.encode(),
            Request::Direct(payload) => return direct(payload),
            Request::User(bytes) => {
                let mut message = typed(kind::USER, &UserHeader { length: bytes.len() as u32 });
                message.extend_from_slice(bytes);
                message
            }
        };
        wrapped(message, layers, rng)
    }
}

impl Reply {
    /// Encodes the reply with all layers.
    pub fn encode(&self, layers: &Layers<'_>, rng: &mut dyn Rng) -> Vec<u8> {
        let message = match self {
            Reply::Ack(ack) => typed(kind::ACK, ack),
            Reply::PushPull(state) => state.encode(),
            Reply::Error(error) => typed(kind::ERROR, &Failure { error: error.clone() }),
        };
        wrapped(message, layers, rng)
    }
}

/// The start of a direct request and of its response: a memberlist label, which is the type 244, a length and a text.
/// Programs that do not know the label close the connection without an answer.
const DIRECT_LABEL: &[u8] = b"\xf4\x10clusteros-direct";

/// Frames a direct request or its response: the label, the length in four bytes, and the payload.
pub fn direct(payload: &[u8]) -> Vec<u8> {
    [DIRECT_LABEL, &(payload.len() as u32).to_be_bytes(), payload].concat()
}

/// The payload of a frame that [`direct`] made; `None` while it is incomplete.
pub fn direct_payload(bytes: &[u8]) -> Result<Option<&[u8]>, Refusal> {
    let Some(rest) = bytes.strip_prefix(DIRECT_LABEL) else {
        return if DIRECT_LABEL.starts_with(bytes) { Ok(None) } else { Err(Refusal::Label) };
    };
    let Some((length, rest)) = rest.split_first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    if length > MAX_DIRECT_BYTES {
        return Err(Malformed("a direct message that is too long").into());
    }
    Ok(rest.get(..length))
}

/// The header before a message of the delegate.
#[derive(Default)]
struct UserHeader {
    length: u32,
}
record!(UserHeader { "UserMsgLen" => length });

/// [`Reply::Error`] on the wire.
#[derive(Default)]
struct Failure {
    error: Name,
}
record!(Failure { "Error" => error });

/// Adds the layers of a stream: compression and encryption.
fn wrapped(mut message: Vec<u8>, layers: &Layers<'_>, rng: &mut dyn Rng) -> Vec<u8> {
    if layers.compress
        && let Some(compressed) = super::lzw::compressed(&message)
        && compressed.len() < message.len()
    {
        message = compressed;
    }
    match layers.keyring {
        Some(ring) => {
            let head = head(message.len() + super::crypt::ENCRYPTION_OVERHEAD_BYTES);
            [&head, sealed(ring, &head, &message, rng).as_slice()].concat()
        }
        None => message,
    }
}

/// The header before `length` encrypted bytes, which is authenticated.
fn head(length: usize) -> [u8; 5] {
    let [a, b, c, d] = (length as u32).to_be_bytes();
    [kind::ENCRYPT, a, b, c, d]
}

/// The decoded message of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    Ping(Ping),
    Ack(Ack),
    PushPull(PushPull),
    User(Vec<u8>),
    Direct(Vec<u8>),
    Error(Name),
}
