//! The logs of units: the format of a line, and the index of the starts of units in the log files. `logd` writes
//! them, `initctl` reads them. Pure: no clock, file, socket, thread, randomness or `unsafe`.

pub mod line;
pub mod output;
pub mod process_notice;
pub mod start_index;
pub mod syslog;
pub mod usage;
