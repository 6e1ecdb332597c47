//! The logs of units: the format of a line, and the index of the starts of units in the log files. `logd` writes
//! them, `initctl` reads them. Pure: no clock, file, socket, thread, randomness or `unsafe`.

pub mod line;
pub mod output;
pub mod process_notice;
pub mod reader_pause;
pub mod stage_header;
pub mod start_index;
pub mod syslog;
pub mod usage;
