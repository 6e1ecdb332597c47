//! Observes a running k3s: its readiness, its certificates, the clock and the cluster.

pub(crate) mod addons;
pub(crate) mod apps;
pub(crate) mod clock;
pub(crate) mod contact;
pub mod evidence;
pub mod inspection;
pub(crate) mod inspector;
pub(crate) mod ports;
mod reader;
pub mod readiness;
pub(crate) mod renewal;
mod startup;
pub(crate) mod steward;
pub(crate) mod task;
