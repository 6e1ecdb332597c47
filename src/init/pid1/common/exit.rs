//! Exit statuses of our own, as opposed to those of the command.

pub const OK: u8 = 0;
/// The command line is wrong.
pub const USAGE: u8 = 64;
/// PID 1 itself failed.
pub const INTERNAL: u8 = 70;
/// The unit table is invalid, or there is nothing to do.
pub const CONFIGURATION: u8 = 78;
