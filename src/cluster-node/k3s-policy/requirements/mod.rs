//! The checks of what k3s requires of its host. [`plan::plan`] turns [`facts::Facts`] into findings, and each finding
//! names the fixes that meet its requirement.

pub mod advice;
pub mod catalog;
pub mod cgroups;
pub mod checker;
pub mod containerd;
pub mod facts;
pub mod finding;
mod host;
mod kernel;
mod network;
pub mod plan;
mod storage;
pub mod table;
