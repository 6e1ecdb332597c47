//! Sockets, and the addresses and interfaces of this host.

pub mod address;
pub mod dev_log;
pub mod fragmentation;
pub mod loopback;
pub mod notify_socket;
mod option;
pub mod passed_fds;
pub mod received_fds;
pub mod reply_source;
pub mod sd_notify;
