//! The addresses, routes and links that the machine sets in the kernel.

use serde::{Deserialize, Serialize};

use super::address::{NextHop, Prefix};
use super::plan::Vlan;

/// A route in the main table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Route {
    /// Its destination and gateway.
    pub hop: NextHop,
    pub metric: u32,
    /// Whether the gateway is outside the interface's networks, which the kernel accepts only with RTNH_F_ONLINK.
    pub onlink: bool,
}

/// Something that an interface has in the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Item {
    /// The interface itself, as a VLAN interface.
    Vlan(Vlan),
    Mtu(u32),
    Address(Prefix),
    Route(Route),
}

/// Items with the names of their interfaces. Each item comes after those that it needs.
pub type KernelState = Vec<(String, Item)>;
