//! Encrypts and authenticates (seals) the requests to a peer, and its answers. They travel as direct requests of
//! gossip, as the membership's statements do.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::membership::direct;
use cluster::Member;
use cluster::membership::NoResponse;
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

/// Encrypts `body` for the peer with the key `to`. The `kind` is the first byte, both outside and inside the
/// encryption.
pub(crate) fn seal(kind: u8, from: &Identity, to: WgKey, nonce: Nonce, body: impl Serialize) -> Option<Vec<u8>> {
    let mut text = vec![kind];
    let mut salt = [0; 32];
    random(&mut salt).ok()?;
    serde_json::to_writer(&mut text, &Envelope { nonce, at: clock::unix_time().secs(), body }).ok()?;
    Some([vec![kind], sealed::seal(from, to, &salt, &text)?].concat())
}

/// Returns the key of the sender, and its message.
pub(crate) fn open<T: DeserializeOwned>(kind: u8, to: &Identity, bytes: &[u8]) -> Option<(WgKey, Envelope<T>)> {
    let (from, text) = sealed::open(to, bytes.strip_prefix(&[kind])?)?;
    Some((from, serde_json::from_slice(text.strip_prefix(&[kind])?).ok()?))
}

/// The sockets on which the gossip of the peer `name` may listen, in the order to try. `port` is for a peer that is not
/// among the `members`.
pub(crate) fn sockets(name: &str, tunnel: Option<Ipv4Addr>, members: &[Member], port: u16) -> Vec<SocketAddr> {
    let member = members.iter().find(|member| member.name == name);
    let port = member.map_or(port, |member| member.port);

    // The tunnel comes first, because it also passes NAT. The outer address follows, because gossip may be bound to it
    // alone.
    let mut sockets = Vec::new();
    if let Some(tunnel) = tunnel {
        sockets.push(SocketAddr::new(IpAddr::V4(tunnel), port));
    }
    if let Some(member) = member {
        sockets.push(SocketAddr::new(member.addr, port));
    }
    sockets
}

/// A request that is sealed for one peer. The peer recognises a repetition by its nonce.
pub(crate) struct Question<'a> {
    own: &'a Identity,
    peer: WgKey,
    nonce: Nonce,
    sealed: Vec<u8>,
}

impl<'a> Question<'a> {
    pub(crate) fn new(kind: u8, own: &'a Identity, peer: WgKey, nonce: Nonce, body: impl Serialize) -> Option<Self> {
        Some(Question { own, peer, nonce, sealed: seal(kind, own, peer, nonce, body)? })
    }

    /// Sends the request, and waits for a response of the given `kind`. `Ok(None)` means that the response is not this
    /// peer's answer to this request.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, socket: SocketAddr, kind: u8) -> Result<Option<T>, NoResponse> {
        let bytes = direct::send(socket, &self.sealed).await?;
        let Some((from, envelope)) = open::<T>(kind, self.own, &bytes) else { return Ok(None) };
        if from != self.peer || envelope.nonce != self.nonce {
            return Ok(None);
        }
        Ok(Some(envelope.body))
    }
}
