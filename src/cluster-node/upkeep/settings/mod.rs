//! The decisions on a machine's node.yaml: which file a boot uses, how a change is tried and rolled back, how it is
//! stored, and when a stick may repair the machine.

pub mod change;
pub mod checked_trial;
pub mod connections;
pub mod difference;
pub mod edits;
pub mod origins;
pub mod repair;
pub mod shared_config;
pub mod source;
pub mod stick;
pub mod store;
pub mod way_in;
