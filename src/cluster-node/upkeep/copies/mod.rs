//! The decisions about copies. Each node, as a *source*, backs its data up to one other node, its *holder*.
//! `src/design/copies.md` has the design.

pub mod adoption;
pub mod held;
pub mod holder;
pub mod messages;
pub mod room;
pub mod source;
