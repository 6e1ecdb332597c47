//! Performs what [`cluster::alerts`] decides.

pub(crate) mod delivery;
mod smart;
pub(crate) mod task;
