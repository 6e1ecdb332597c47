//! Encodes and decodes messages that a member forwards to another node.

use super::kind;
use crate::Name;
use crate::wire::message::{Addr, typed};
use crate::wire::msgpack::{Malformed, Reader, record};

/// A message to forward.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Relay {
    /// The address of the receiver.
    pub addr: Addr,
    pub port: u16,
    /// The zone of a link-local IPv6 address.
    pub zone: Name,
    /// The name of the receiver.
    pub node: Name,
    /// The message, with its type byte.
    pub message: Vec<u8>,
}

/// The address of the receiver, in the form of Go's `net.UDPAddr`.
#[derive(Default)]
struct Destination {
    addr: Addr,
    port: u16,
    zone: Name,
}
record!(Destination { "IP" => addr, "Port" => port, "Zone" => zone });

/// The header before the forwarded message.
#[derive(Default)]
struct RelayHeader {
    destination: Destination,
    node: Name,
}
record!(RelayHeader { "DestAddr" => destination, "DestName" => node });

impl Relay {
    /// Encodes the relay, with its type byte.
    pub(super) fn encode(&self) -> Vec<u8> {
        let destination = Destination { addr: self.addr.clone(), port: self.port, zone: self.zone.clone() };
        let mut bytes = typed(kind::RELAY, &RelayHeader { destination, node: self.node.clone() });
        bytes.extend_from_slice(&self.message);
        bytes
    }

    /// Decodes a relay, without its type byte.
    pub(super) fn decode(bytes: &[u8]) -> Result<Relay, Malformed> {
        let mut reader = Reader::new(bytes);
        let RelayHeader { destination: Destination { addr, port, zone }, node } = reader.get()?;
        if reader.rest().is_empty() {
            return Err(Malformed("a relay of nothing"));
        }
        Ok(Relay { addr, port, zone, node, message: reader.rest().to_vec() })
    }
}
