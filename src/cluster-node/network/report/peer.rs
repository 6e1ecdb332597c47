//! The entries of the report for this node and for each other member.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use base::UnixTime;
use cluster::Status;
use cluster::pathfinder::Outage;
use cluster::reconciler::Lost;

/// This node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Own {
    pub name: String,
    pub node_id: String,
    /// Its address in the mesh.
    pub address: Ipv4Addr,
    /// Its IPv6 address in the mesh; `None` if IPv6 is disabled.
    #[serde(default)]
    pub ula: Option<Ipv6Addr>,
    /// Whether the interface has that IPv6 address.
    #[serde(default)]
    pub ipv6: bool,
    /// Its WireGuard key.
    pub key: String,
    /// Its WireGuard interface.
    pub interface: String,
    /// The UDP port of that interface. The report of an older agent has none.
    #[serde(default)]
    pub port: Option<u16>,
    /// `kernel`, `userspace`, or `absent` while there is no interface.
    pub mode: String,
    /// The MTU of the interface; `None` while there is no interface.
    #[serde(default)]
    pub mtu: Option<u32>,
    /// The address from which its peers get its packets, if it is behind NAT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_address: Option<IpAddr>,
}

/// Another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Peer {
    /// Its name in gossip.
    pub name: String,
    /// Its id. Not authenticated unless `verified`.
    pub node_id: Option<String>,
    /// Its address in the mesh.
    pub address: Option<Ipv4Addr>,
    /// Its IPv6 address in the mesh.
    #[serde(default)]
    pub ula: Option<Ipv6Addr>,
    /// The endpoint of its WireGuard: the device's, otherwise the announced one.
    pub endpoint: Option<SocketAddr>,
    /// Its WireGuard key.
    pub key: Option<String>,
    /// Its state in gossip: [`Status::word`].
    pub status: String,
    /// Whether its record was accepted, so that it is a peer.
    pub verified: bool,
    /// Why its record was refused.
    pub reason: Option<String>,
    /// The state of its tunnel: `connected`, `waiting` for the first handshake, `silent`, `failed` or `refused`.
    #[serde(default)]
    pub state: String,
    /// Why the tunnel is not connected.
    #[serde(default)]
    pub why: Option<String>,
    /// Since when it has been a peer, as far as the running agent knows.
    #[serde(default, with = "base::time::seconds")]
    pub since: Option<UnixTime>,
    /// The state of its tunnel when gossip lost the member; `None` if gossip has not lost it, or if the device was not
    /// read since then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<Lost>,
    /// Round-trip time in microseconds, as estimated by gossip.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// Whether the WireGuard device has this peer.
    #[serde(default)]
    pub present: bool,
    /// Whether the tunnel is up: the last handshake was in the last three minutes. For a forwarded path: whether the
    /// peer answers on it.
    pub connected: bool,
    /// The name of the node that forwards its packets; `None` if the path is direct.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// Whether its packets come from another address than it announces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub nat: bool,
    /// Whether its tunnel uses another of its addresses than the one that gossip shows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_address: bool,
    /// Why it has not answered on any path for a while, although it is alive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// The last handshake.
    #[serde(default, with = "base::time::seconds")]
    pub handshake: Option<UnixTime>,
    /// Its k3s tag: `server`, or its state in the election of the first server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub k3s: Option<String>,
    /// The restore of etcd that it announces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// The version of its image if it is a disk appliance, otherwise that of its programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The commit from which its programs were built. Debug builds and nodes of 0.1.0 name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The MTU of the path to it, if that is smaller than the interface's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    pub rx: u64,
    pub tx: u64,
}

impl Peer {
    /// Whether it is alive, and has not been reached for a while.
    pub fn is_cut_off(&self) -> bool {
        self.outage.is_some() && !self.connected
    }

    pub(crate) fn new(name: &str, status: Status) -> Peer {
        Peer { name: name.to_owned(), status: status.word().to_owned(), ..Peer::default() }
    }
}
