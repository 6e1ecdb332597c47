//! This node's part in upgrades: fetches a file and has it installed, on the owner's command or at the request of a
//! rollout's coordinator. [`upkeep::upgrade`] makes the decisions.

pub(crate) mod install;
pub(crate) mod notices;
pub(crate) mod peers;
pub(crate) mod progress;
pub(crate) mod reboot;
mod report;
pub(crate) mod rollout_requests;
pub(crate) mod source;
pub(crate) mod task;
