//! Encodes and decodes the messages of Serf and memberlist.
//!
//! Any host can send bytes to a node. So no input may cause a panic, nested values are decoded without recursion, and
//! no memory is reserved for a length that is only announced.

pub mod coordinate;
pub mod crypt;
mod envelope;
#[cfg(test)]
mod golden;
pub mod lzw;
pub mod message;
pub mod msgpack;
pub mod packet;
pub mod push_pull;
pub mod serf;
pub mod stream;
pub mod tags;

pub use crypt::{Key, Keyring};
pub use envelope::{Layers, Refusal};
pub use message::{Addr, Message};
pub use msgpack::Malformed;
pub use serf::SerfMessage;
pub use tags::Tags;
