//! Observes a running k3s: its readiness, its certificates and the clock.

pub(crate) mod clock;
pub mod readiness;
mod renewal;
pub(crate) mod task;
