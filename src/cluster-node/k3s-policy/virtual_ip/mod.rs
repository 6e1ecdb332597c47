//! The virtual IP: one address of a LAN, which one node holds at a time.
//!
//! The nodes agree on the holder by ARP alone. They need no port and no quorum. Gossip would be the wrong signal: it
//! may still reach a node whose LAN has failed. Each part of a divided LAN gets a holder of its own.
//!
//! [`election`] decides, [`frame`] encodes its messages, and [`status`] describes the result.

pub mod election;
pub mod frame;
#[cfg(test)]
mod simulation;
pub mod status;
