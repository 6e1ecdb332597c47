//! The decisions of a machine that boots from `clusteros.img`. The crate is pure: `applianced` performs them.
//!
//! The state machines of boot and install return lists of `Action`s, in which only `Flush` and `Sync` make a write
//! durable. `tests/machine/disks` performs them on simulated disks, and cuts the power after each write, with every
//! subset of the writes since the last flush.
#![forbid(unsafe_code)]
// This runs on a machine before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::exit, clippy::expect_used, clippy::unwrap_used))]

pub mod action;
pub mod aliases;
pub mod boot;
pub mod boot_variables;
pub mod console;
pub mod data;
pub mod device_links;
pub mod disk_contents;
pub mod facts;
pub mod fat;
pub mod gpt;
pub mod guest_agent;
pub mod install;
pub mod install_countdown;
pub mod install_target;
pub mod kernel_log;
pub mod layout;
pub mod nocloud;
pub mod power;
pub mod reset;
pub mod time;
