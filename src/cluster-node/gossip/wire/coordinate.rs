//! Encodes and decodes Serf's network coordinate, the payload of acks.

use super::msgpack::{Malformed, gossiped, read, record};

/// Number of dimensions of the position. A coordinate with another number is ignored.
pub const DIMENSIONS: usize = 8;

/// The version of the encoding.
const VERSION: u8 = 1;

/// The network coordinate of a node. The distance between two coordinates is the estimated round-trip time in seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Coordinate {
    pub vec: Vec<f64>,
    /// The estimated error of the position.
    pub error: f64,
    /// A correction that is added to estimated round-trip times.
    pub adjustment: f64,
    /// The delay between the node and the network.
    pub height: f64,
}
record!(Coordinate { "Vec" => vec, "Error" => error, "Adjustment" => adjustment, "Height" => height });

impl Coordinate {
    /// Encodes the payload of an ack.
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = gossiped(self);
        payload.insert(0, VERSION);
        payload
    }

    /// Decodes the payload of an ack.
    pub fn decode(payload: &[u8]) -> Result<Coordinate, Malformed> {
        let body = payload.strip_prefix(&[VERSION]).ok_or(Malformed("a version of coordinates that is not known"))?;
        read(body)
    }
}
