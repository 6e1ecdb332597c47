//! The mesh: the identity of a node, its address, its signed record, and the peers that its WireGuard device should
//! have. Pure; it does not know gossip.
#![forbid(unsafe_code)]

pub mod address;
pub mod address_change;
mod boot_id;
pub mod device_cache;
pub mod endpoints;
pub mod expelled;
pub mod firewall;
pub mod handshake;
pub mod hosts;
mod identity;
pub mod keyring;
pub mod overlap;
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
