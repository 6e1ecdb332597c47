//! Formats output for people: columns for a terminal, sizes, SVG and man pages. Pure: no input or output.

pub mod columns;
pub mod roff;
pub mod size;
pub mod svg;
