//! X
#![forbid(unsafe_code)]

pub mod boot;
pub mod control;
pub mod jobs;
pub mod logs;
pub mod unit;
