//! The type bytes of Serf's messages.

pub const LEAVE: u8 = 0;
pub const JOIN: u8 = 1;
pub const STATE: u8 = 2;
pub const EVENT: u8 = 3;
pub const QUERY: u8 = 4;
pub const RESPONSE: u8 = 5;
pub const CONFLICT: u8 = 6;
pub const KEY_REQUEST: u8 = 7;
pub const KEY_RESPONSE: u8 = 8;
pub const RELAY: u8 = 9;
