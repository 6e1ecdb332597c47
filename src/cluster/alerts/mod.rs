//! Tells the owner about faults.

pub mod finding;
