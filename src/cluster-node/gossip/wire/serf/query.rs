//! Encodes and decodes queries to all members, their filters, and the responses.

use std::time::Duration;

use crate::Name;
use crate::wire::message::{Addr, typed};
use crate::wire::msgpack::{Malformed, Pack, Reader, Unpack, Writer, read, record};

/// A condition for a node to handle a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    /// The node has one of these names.
    Nodes(Vec<Name>),
    /// A tag of the node matches.
    Tag {
        /// The name of the tag. A tag that the node does not have counts as empty.
        tag: Name,
        /// A regular expression, which may match a part of the value.
        expression: Name,
    },
    /// An unknown or broken filter. No node passes it.
    Other(Vec<u8>),
}

impl Filter {
    const NODES: u8 = 0;
    const TAG: u8 = 1;

    fn encode(&self) -> Vec<u8> {
        match self {
            Filter::Nodes(names) => typed(Filter::NODES, names),
            Filter::Tag { tag, expression } => {
                typed(Filter::TAG, &TagFilter { tag: tag.clone(), expression: expression.clone() })
            }
            Filter::Other(bytes) => bytes.clone(),
        }
    }

    fn decode(bytes: Vec<u8>) -> Filter {
        let known = match bytes.split_first() {
            Some((&Filter::NODES, names)) => read(names).map(Filter::Nodes).ok(),
            Some((&Filter::TAG, filter)) => {
                let filter = read(filter).ok();
                filter.map(|TagFilter { tag, expression }| Filter::Tag { tag, expression })
            }
            _ => None,
        };
        known.unwrap_or(Filter::Other(bytes))
    }
}

/// The encoded form of [`Filter::Tag`].
#[derive(Default)]
struct TagFilter {
    tag: Name,
    expression: Name,
}
record!(TagFilter { "Tag" => tag, "Expr" => expression });

/// The filters of a query. Each is encoded separately, and an empty list as nil.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(pub Vec<Filter>);

impl Pack for Filters {
    fn pack(&self, out: &mut Writer) {
        if self.0.is_empty() {
            return out.nil();
        }
        let filters: Vec<Vec<u8>> = self.0.iter().map(Filter::encode).collect();
        filters.pack(out);
    }
}

impl Unpack for Filters {
    fn unpack(reader: &mut Reader<'_>) -> Result<Filters, Malformed> {
        let filters: Vec<Vec<u8>> = Vec::unpack(reader)?;
        Ok(Filters(filters.into_iter().map(Filter::decode).collect()))
    }
}

/// The flags of queries and responses.
pub mod flag {
    /// In a query: send an ack. In a response: this is an ack.
    pub const ACK: u32 = 1;
    /// Do not forward the query.
    pub const NO_BROADCAST: u32 = 2;
}

/// A query to all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// The Lamport time.
    pub ltime: u64,
    /// Distinguishes queries of the same Lamport time.
    pub id: u32,
    /// The address of the sender, for the responses.
    pub addr: Addr,
    /// The port of the sender.
    pub port: u16,
    /// The name of the sender.
    pub source: Name,
    /// A node handles the query if it passes all filters.
    pub filters: Filters,
    /// See [`flag`].
    pub flags: u32,
    /// Number of other members through which each response is also sent.
    pub relay_factor: u8,
    /// How long the sender waits for responses.
    pub timeout: Duration,
    pub name: Name,
    pub payload: Vec<u8>,
}
record!(Query {
    "LTime" => ltime, "ID" => id, "Addr" => addr, "Port" => port, "SourceNode" => source, "Filters" => filters, "Flags" => flags,
    "RelayFactor" => relay_factor, "Timeout" => timeout, "Name" => name, "Payload" => payload,
});

/// A response to a query, or an ack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryResponse {
    /// The Lamport time of the query.
    pub ltime: u64,
    /// The id of the query.
    pub id: u32,
    /// The node that responds.
    pub from: Name,
    /// See [`flag`].
    pub flags: u32,
    pub payload: Vec<u8>,
}
record!(QueryResponse { "LTime" => ltime, "ID" => id, "From" => from, "Flags" => flags, "Payload" => payload });
