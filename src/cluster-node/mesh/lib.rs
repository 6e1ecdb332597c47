//! The data of the WireGuard mesh. The crate is pure, and knows nothing of gossip.
//!
//! A node's [`Identity`] determines its [`NodeId`], its WireGuard key and its candidates for a mesh [`address`]. The
//! node announces them, with its endpoints, in a signed [`Record`], which also proves possession of a key of the
//! cluster's [`Keyring`]. The preshared key of each tunnel derives from such a key.
//!
//! [`peers`] computes the operations that turn the state of a device into the wanted state, and leaves an unchanged
//! peer alone. [`device_cache`] tracks the device between two reads, and [`endpoints`] chooses among a peer's
//! endpoints. [`firewall`] and [`hosts`] produce the nftables rules and the entries of `/etc/hosts`.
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
mod observed;
pub mod other_addresses;
pub mod overlap;
pub mod peers;
pub mod record;
pub mod sealed;
mod serde_text;
pub mod thefts;
pub mod ula;
mod wg_key;

pub use address::Subnet;
pub use expelled::{Expelled, Expulsion};
pub use identity::{Identity, NodeId};
pub use keyring::{Keyring, Psk};
pub use record::Record;
pub use wg_key::WgKey;
