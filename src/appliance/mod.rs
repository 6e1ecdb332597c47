//! The decisions of a machine that boots from `clusteros.img`. The module is pure: [`crate::applianced`] performs them.

pub mod console;
pub mod kernel_log;
pub mod power;
pub mod status;
