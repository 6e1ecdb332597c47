//! The decisions of a machine that boots from `clusteros.img`. The crate is pure: `applianced` performs them.
//!
//! The state machines of boot and install return lists of `Action`s, in which only `Flush` and `Sync` make a write
//! durable. `tests/disks` performs them on simulated disks, and cuts the power after each write, with every subset of
//! the writes since the last flush.
#![forbid(unsafe_code)]

#[cfg(feature = "applianced")]
pub mod action;
#[cfg(feature = "applianced")]
pub mod aliases;
pub mod backup;
#[cfg(feature = "applianced")]
pub mod boot;
#[cfg(feature = "applianced")]
pub mod boot_variables;
pub mod channel;
pub mod config;
#[cfg(feature = "applianced")]
pub mod console;
#[cfg(feature = "applianced")]
pub mod data;
#[cfg(feature = "applianced")]
pub mod device_links;
#[cfg(feature = "applianced")]
pub mod disk_contents;
pub mod disk_health;
#[cfg(feature = "applianced")]
pub mod facts;
#[cfg(feature = "applianced")]
pub mod fat;
#[cfg(feature = "applianced")]
pub mod gpt;
#[cfg(feature = "applianced")]
pub mod guest_agent;
pub mod image_findings;
#[cfg(feature = "applianced")]
pub mod install;
#[cfg(feature = "applianced")]
pub mod install_countdown;
#[cfg(feature = "applianced")]
pub mod install_target;
pub mod k3s_binary;
#[cfg(feature = "applianced")]
pub mod kernel_log;
#[cfg(feature = "applianced")]
pub mod layout;
pub mod network;
#[cfg(feature = "applianced")]
pub mod nocloud;
#[cfg(feature = "applianced")]
pub mod power;
mod rejoin;
#[cfg(feature = "applianced")]
pub mod reset;
pub mod status;
#[cfg(feature = "applianced")]
pub mod time;

#[cfg(all(test, feature = "applianced"))]
#[path = "../../../tests/kit/golden.rs"]
mod golden;
