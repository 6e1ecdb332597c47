//! Handles text from outside of the program. Pure: no input or output. The functions that a child needs between clone
//! and exec do not allocate.

mod digits;
mod encoding;
mod fnv;
mod hex;
pub mod lookalike;
pub mod pattern;
pub mod placeholder;
pub mod printable;

pub use digits::number;
pub use encoding::{NotText, decode, in_place, with_line_feeds};
pub use fnv::hash;
pub use hex::{format_mac, from_hex, to_hex};
pub use lookalike::{advice, lookalike};
pub use printable::{PrintableWriter, lines, printable, replace_control};
