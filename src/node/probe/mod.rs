//! Measurements through the tunnels: the MTU of each path, and the clocks of the peers.

pub mod path_mtu;
pub mod peer_clocks;
pub mod udp_server;
