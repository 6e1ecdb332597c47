//! What can be wrong with a node. Pure.
//!
//! Everything that the owner should know of is a [`Finding`]. The crate `health` collects a node's [`Findings`], and the
//! status, the health check, `nodes`, the console, the metrics, the alerts and the trials filter that list.
//!
//! The modules here check what every node has, such as units and file systems. Every other feature checks its own state
//! in its own crate, and also returns findings.
#![forbid(unsafe_code)]

pub mod advice;
pub mod boot;
pub mod connection;
pub mod file_system;
mod finding;
mod key;
mod kind;
mod list;
pub mod message_key;
pub mod unit;

pub use finding::{Finding, MAX_KEY_CHARS, Severity, short_key, title};
pub use key::key_of;
pub use kind::Kind;
pub use list::Findings;
