//! The state of a WireGuard device, as it was read.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::{Psk, WgKey};
use base::UnixTime;

/// The state of a peer in the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedPeer {
    /// Its public key.
    pub key: WgKey,
    /// Its endpoint: the last source address, or the last one that was set.
    pub endpoint: Option<SocketAddr>,
    /// Its allowed addresses.
    pub allowed: Vec<(IpAddr, u8)>,
    /// Seconds between keepalives; 0: none.
    pub keepalive: u16,
    pub psk: Psk,
    /// The time of the last handshake; `None` if there was none.
    pub handshake: Option<UnixTime>,
    /// Bytes received.
    pub rx: u64,
    /// Bytes sent.
    pub tx: u64,
}

/// The state of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// Its public key; `None` without a private key.
    pub public_key: Option<WgKey>,
    /// Its UDP port; 0 if none is set.
    pub port: u16,
    pub peers: Vec<ObservedPeer>,
}

impl Observed {
    /// The same device with only the peers that have these keys.
    pub fn of(&self, keys: &BTreeSet<WgKey>) -> Observed {
        let peers = self.peers.iter().filter(|peer| keys.contains(&peer.key)).cloned().collect();
        Observed { public_key: self.public_key, port: self.port, peers }
    }
}

/// A session is dead this many seconds after its last handshake (WireGuard's Reject-After-Time).
pub const SESSION_TIMEOUT_SECS: u64 = 180;
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(SESSION_TIMEOUT_SECS);

/// Whether `peer` has a live session at `now`. A handshake in the far future does not count.
pub fn has_live_session(peer: &ObservedPeer, now: UnixTime) -> bool {
    peer.handshake.is_some_and(|at| at.abs_diff(now) <= SESSION_TIMEOUT)
}
