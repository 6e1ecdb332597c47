//! Measurements through the tunnels: the MTU of each path, what passes on it, and the clocks of the peers.

pub mod passage;
pub mod path_mtu;
pub mod peer_clocks;
pub mod udp_server;
