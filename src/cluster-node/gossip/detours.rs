//! Detours: addresses that replace the advertised addresses of single members, such as the mesh address of a member
//! behind NAT.
//!
//! Detours are keyed by the member's name, because members behind different routers may advertise the same address. A
//! detour changes only where this node sends its packets. This node still gossips the advertised address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::Name;

/// The address to use in place of the advertised one, by the name of the member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Detours(pub BTreeMap<Name, IpAddr>);

impl Detours {
    /// Where to send a packet for the member `name`, which advertises the address `advertised`.
    pub fn route(&self, name: &Name, advertised: SocketAddr) -> SocketAddr {
        self.0.get(name).map_or(advertised, |address| SocketAddr::new(*address, advertised.port()))
    }
}
