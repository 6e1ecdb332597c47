//! Formats output for people: columns for a terminal, sizes, SVG and man pages. Pure: no input or output.
#![forbid(unsafe_code)]
// A machine formats sizes before PID 1, where a panic would end the boot.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::expect_used, clippy::unwrap_used))]

pub mod columns;
pub mod roff;
pub mod size;
pub mod svg;
