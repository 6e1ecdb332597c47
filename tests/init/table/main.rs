//! Tests how unit tables are read, and the output of `initctl` for its users: help, status, logs,
//! man pages and completions. It also generates the reference pages of the commands and unit keys.

#[cfg(feature = "ctl")]
mod completions;
#[cfg(feature = "ctl")]
mod ctl;
#[cfg(feature = "ctl")]
mod logs;
#[cfg(feature = "ctl")]
mod man;
#[cfg(feature = "ctl")]
mod parsing;
#[cfg(feature = "ctl")]
mod pictures;
#[cfg(feature = "ctl")]
mod reference;
mod shipped;
mod signals;
mod status;
#[cfg(feature = "ctl")]
mod systemd_compat;
