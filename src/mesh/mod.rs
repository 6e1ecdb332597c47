//! The mesh: the identity of a node, its address, its signed record, and the peers that its WireGuard device should
//! have. Pure; it does not know gossip.

pub mod address;
mod as_text;
pub mod endpoints;
pub mod expelled;
pub mod firewall;
pub mod handshake;
pub mod hosts;
pub mod identity;
pub mod keyring;
pub mod known;
pub mod overlap;
pub mod peers;
pub mod record;
pub mod runs;
pub mod sealed;
pub mod ula;
pub mod whereabouts;

pub use address::Subnet;
pub(crate) use as_text::serde_as_text;
pub use expelled::{Expelled, Expulsion};
pub use identity::{Identity, NodeId};
pub use keyring::{Keyring, Psk};
pub use peers::WgKey;
pub use record::Record;
