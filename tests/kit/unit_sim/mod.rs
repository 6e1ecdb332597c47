//! Runs the state machine of PID 1 through the lifetime of a node, on a fake kernel. The simulation, the property tests
//! and the fuzzer differ in where their random numbers come from.

pub mod fake_kernel;
pub mod lifetime;
pub mod random_events;
pub mod reload;
pub mod tables;
pub mod unit_model;
