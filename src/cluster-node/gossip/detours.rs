//! Other addresses at which single members are reached, such as the mesh address of a member behind NAT.
//!
//! A detour goes by the member's name, because members behind different routers may advertise the same address. It only
//! changes where this node sends to, and never what it tells others.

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
