//! Decodes the decrypted and decompressed message of a stream. Each piece is decoded when it arrives, so that only the
//! decoded values stay in memory.

use super::{Content, Failure, MAX_ENCRYPTED_BYTES, MAX_STREAM_BYTES, UserHeader};
use crate::wire::message::kind;
use crate::wire::msgpack::{Malformed, Objects, read};
use crate::wire::push_pull::{Header, MAX_NODES, NodeState, PushPull};

/// Size limit of one value: a node, a ping or an error.
const MAX_VALUE_BYTES: usize = 64 * 1024;

/// The part that is expected next.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Kind,
    /// The value of a message of this type, or its header.
    Value(u8),
    /// The rest of a push/pull: the number of remaining nodes, and the length of the delegate's state after them.
    Nodes(u32, usize),
    /// The delegate's bytes: the type of the message, and the number of remaining bytes.
    User(u8, usize),
}

/// A message that is being received.
#[derive(Debug)]
pub(super) struct Body {
    /// The accepted message types.
    accepted_kinds: &'static [u8],
    expected: Expected,
    bytes: Objects,
    state: PushPull,
    /// Number of bytes that have been fed so far.
    taken: usize,
}

impl Body {
    /// Creates a message without any bytes.
    pub(super) fn new(accepted_kinds: &'static [u8]) -> Body {
        Body {
            accepted_kinds,
            expected: Expected::Kind,
            bytes: Objects::new(MAX_VALUE_BYTES),
            state: PushPull::default(),
            taken: 0,
        }
    }

    /// Estimated number of bytes that the message keeps in memory.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.taken + self.state.nodes.len() * size_of::<NodeState>()
    }

    /// Decodes the next bytes of the stream, and returns the message once it is complete. Further bytes are ignored.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Result<Option<Content>, Malformed> {
        self.taken += bytes.len();
        if self.taken > MAX_STREAM_BYTES {
            return Err(Malformed("a stream that is too long"));
        }

        self.bytes.feed(bytes);
        loop {
            match self.expected {
                Expected::Kind => {
                    let Some(kind) = self.bytes.raw(1).first() else { return Ok(None) };
                    if !self.accepted_kinds.contains(kind) {
                        return Err(Malformed("a type of message that does not belong here"));
                    }
                    self.expected = Expected::Value(*kind);
                }
                Expected::Value(kind) => {
                    let Some(value) = self.bytes.take()? else { return Ok(None) };
                    match kind {
                        kind::PING => return read(value).map(|ping| Some(Content::Ping(ping))),
                        kind::ACK => return read(value).map(|ack| Some(Content::Ack(ack))),
                        kind::ERROR => return read(value).map(|Failure { error }| Some(Content::Error(error))),
                        kind::USER => {
                            let header: UserHeader = read(value)?;
                            self.expected = Expected::User(kind, checked_length(header.length)?);
                        }
                        kind::PUSH_PULL => {
                            let header: Header = read(value)?;
                            if header.nodes as usize > MAX_NODES {
                                return Err(Malformed("more nodes than a cluster has"));
                            }
                            self.state.join = header.join;
                            self.expected = Expected::Nodes(header.nodes, checked_length(header.user)?);
                        }
                        _ => return Err(Malformed("a type of message that streams do not have")),
                    }
                }
                Expected::Nodes(0, user) => self.expected = Expected::User(kind::PUSH_PULL, user),
                Expected::Nodes(nodes, user) => {
                    let Some(node) = self.bytes.take()? else { return Ok(None) };
                    self.state.nodes.push(read(node)?);
                    self.expected = Expected::Nodes(nodes - 1, user);
                }
                Expected::User(kind, 0) => {
                    let state = std::mem::take(&mut self.state);
                    let is_user_message = kind == kind::USER;
                    return Ok(Some(if is_user_message {
                        Content::User(state.user)
                    } else {
                        Content::PushPull(state)
                    }));
                }
                Expected::User(kind, count) => {
                    let bytes = self.bytes.raw(count);
                    if bytes.is_empty() {
                        return Ok(None);
                    }
                    self.state.user.extend_from_slice(bytes);
                    self.expected = Expected::User(kind, count - bytes.len());
                }
            }
        }
    }
}

/// Validates the announced length of the delegate's part, and returns it.
fn checked_length(announced: u32) -> Result<usize, Malformed> {
    let length = usize::try_from(announced).ok().filter(|length| *length <= MAX_ENCRYPTED_BYTES);
    length.ok_or(Malformed("a state that is too long"))
}
