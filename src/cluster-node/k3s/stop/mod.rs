//! Stops the pods after k3s has exited, and removes what they leave behind.

pub(crate) mod cleanup;
mod containers;
mod http_hook;
pub(crate) mod killed_pods;
pub(crate) mod pods;
pub(crate) mod port_holders;
pub(crate) mod running;
