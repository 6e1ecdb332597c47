//! The mesh: the identity of a node, its address, its signed record, and the peers that its WireGuard device should
//! have. Pure; it does not know gossip.
#![cfg_attr(not(feature = "agent"), allow(dead_code, reason = "only `agent` calls some of these functions"))]

pub mod address;
pub(crate) mod address_change;
mod boot_id;
pub mod device_cache;
pub mod endpoints;
pub(crate) mod expelled;
pub(crate) mod firewall;
pub(crate) mod handshake;
pub(crate) mod hosts;
mod identity;
pub mod keyring;
pub(crate) mod overlap;
pub mod peers;
pub mod record;
pub mod sealed;
mod serde_text;
pub mod ula;

pub use address::Subnet;
pub use expelled::{Expelled, Expulsion};
pub use identity::{Identity, NodeId};
pub use keyring::{Keyring, Psk};
pub use peers::WgKey;
pub use record::Record;
pub(crate) use serde_text::serde_as_text;
