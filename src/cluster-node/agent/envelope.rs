//! Seals the requests to a peer, and its answers. They are direct requests of gossip, like the exchange of statements.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use mesh::{Identity, WgKey, sealed};
use node::{clock, random};

/// Identifies a request. Gossip closes a connection after ten seconds, so the sender repeats a request until it is done.
pub(crate) type Nonce = [u8; 32];

/// A request or a response.
#[derive(Deserialize, Serialize)]
pub(crate) struct Envelope<T> {
    pub nonce: Nonce,
    /// When it was sealed, in seconds since 1970.
    pub at: u64,
    pub body: T,
}

pub(crate) fn seal(kind: u8, from: &Identity, to: WgKey, nonce: Nonce, body: impl Serialize) -> Option<Vec<u8>> {
    let mut text = vec![kind];
    let mut salt = [0; 32];
    random(&mut salt).ok()?;
    serde_json::to_writer(&mut text, &Envelope { nonce, at: clock::now(), body }).ok()?;
    Some([vec![kind], sealed::seal(from, to, &salt, &text)?].concat())
}

/// Returns the key of the sender, and its message.
pub(crate) fn open<T: DeserializeOwned>(kind: u8, to: &Identity, bytes: &[u8]) -> Option<(WgKey, Envelope<T>)> {
    let (from, text) = sealed::open(to, bytes.strip_prefix(&[kind])?)?;
    Some((from, serde_json::from_slice(text.strip_prefix(&[kind])?).ok()?))
}
