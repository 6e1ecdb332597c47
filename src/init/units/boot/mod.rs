//! Plans what a node needs before its first unit: mounts, devices, modules, a host name. [`plan()`] turns [`Facts`]
//! into a list of steps without any system call; `pid1::startup::boot` performs them.
//!
//! Every step has its own failure policy, and none ends the boot: a half-booted machine can still be inspected.
pub mod cgroup;
pub mod facts;
pub mod kernel_modules;
pub mod plan;
pub mod proc_stat;

pub use facts::Facts;
pub use plan::{BootAction, BootStep, MountFlag, Severity, plan};
