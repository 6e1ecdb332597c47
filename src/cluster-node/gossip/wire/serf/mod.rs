//! Encodes and decodes Serf's messages. Memberlist carries them as user messages. The exception is Serf's state, which
//! travels in a push/pull.

mod key;
mod kind;
mod query;
mod relay;
mod state;

use super::message::{Addr, typed};
use super::msgpack::{Malformed, read, record};
use super::tags::Tags;
use crate::Name;

pub use key::{KeyRequest, KeyResponse};
pub use query::{Filter, Filters, Query, QueryResponse, flag};
pub use relay::Relay;
pub use state::{PastEvent, RING_SLOTS, Ring, Slot, UserState};

/// Announces that a node leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaveIntent {
    /// The Lamport time.
    pub ltime: u64,
    /// The node.
    pub node: Name,
    /// Whether the members also remove the node from their tables.
    pub prune: bool,
}
record!(LeaveIntent { "LTime" => ltime, "Node" => node, "Prune" => prune });

/// Announces that a node joins or stays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinIntent {
    /// The Lamport time.
    pub ltime: u64,
    /// The node.
    pub node: Name,
}
record!(JoinIntent { "LTime" => ltime, "Node" => node });

/// A user event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserEvent {
    pub ltime: u64,
    pub name: Name,
    pub payload: Vec<u8>,
    /// Whether a newer event of the same name may replace it before it is reported.
    pub coalesce: bool,
}
record!(UserEvent { "LTime" => ltime, "Name" => name, "Payload" => payload, "CC" => coalesce });

/// The answer in a vote on a name that two nodes claim: the member that the voter knows by this name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConflictMember {
    pub name: Name,
    pub addr: Addr,
    pub port: u16,
    pub tags: Tags,
    /// Serf's status: 0 none, 1 alive, 2 leaving, 3 left, 4 failed.
    pub status: i64,
    /// The lowest supported version of memberlist's protocol.
    pub protocol_min: u8,
    /// The highest supported version of memberlist's protocol.
    pub protocol_max: u8,
    /// The current version of memberlist's protocol.
    pub protocol_cur: u8,
    /// The lowest supported version of Serf's protocol.
    pub delegate_min: u8,
    /// The highest supported version of Serf's protocol.
    pub delegate_max: u8,
    /// The current version of Serf's protocol.
    pub delegate_cur: u8,
}
record!(ConflictMember {
    "Name" => name, "Addr" => addr, "Port" => port, "Tags" => tags, "Status" => status, "ProtocolMin" => protocol_min,
    "ProtocolMax" => protocol_max, "ProtocolCur" => protocol_cur, "DelegateMin" => delegate_min, "DelegateMax" => delegate_max,
    "DelegateCur" => delegate_cur,
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SerfMessage {
    /// A node leaves.
    Leave(LeaveIntent),
    /// A node joins or stays.
    Join(JoinIntent),
    /// The state in a push/pull.
    State(UserState),
    Event(UserEvent),
    Query(Query),
    /// An ack of a query, or a response.
    Response(QueryResponse),
    /// The payload of a response in the vote on a name; `None` if the responding node does not know the name.
    Conflict(Option<ConflictMember>),
    /// The payload of a query about keys.
    KeyRequest(KeyRequest),
    /// The payload of a response about keys.
    KeyResponse(KeyResponse),
    /// A message that the receiver forwards.
    Relay(Relay),
}

impl SerfMessage {
    /// Encodes the message, with its type byte.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            SerfMessage::Leave(intent) => typed(kind::LEAVE, intent),
            SerfMessage::Join(intent) => typed(kind::JOIN, intent),
            SerfMessage::State(state) => typed(kind::STATE, state),
            SerfMessage::Event(event) => typed(kind::EVENT, event),
            SerfMessage::Query(query) => typed(kind::QUERY, query),
            SerfMessage::Response(response) => typed(kind::RESPONSE, response),
            SerfMessage::Conflict(member) => typed(kind::CONFLICT, member),
            SerfMessage::KeyRequest(request) => typed(kind::KEY_REQUEST, request),
            SerfMessage::KeyResponse(response) => typed(kind::KEY_RESPONSE, response),
            SerfMessage::Relay(relay) => relay.encode(),
        }
    }

    /// Decodes a message with its type byte.
    pub fn decode(bytes: &[u8]) -> Result<SerfMessage, Malformed> {
        let (kind, body) = bytes.split_first().ok_or(Malformed("no byte at all"))?;
        Ok(match *kind {
            kind::LEAVE => SerfMessage::Leave(read(body)?),
            kind::JOIN => SerfMessage::Join(read(body)?),
            kind::STATE => SerfMessage::State(read(body)?),
            kind::EVENT => SerfMessage::Event(read(body)?),
            kind::QUERY => SerfMessage::Query(read(body)?),
            kind::RESPONSE => SerfMessage::Response(read(body)?),
            kind::CONFLICT => SerfMessage::Conflict(read(body)?),
            kind::KEY_REQUEST => SerfMessage::KeyRequest(read(body)?),
            kind::KEY_RESPONSE => SerfMessage::KeyResponse(read(body)?),
            kind::RELAY => Relay::decode(body).map(SerfMessage::Relay)?,
            _ => return Err(Malformed("a type of message that Serf does not have")),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        Filter, Filters, KeyRequest, KeyResponse, PastEvent, Query, Relay, Ring, SerfMessage, Slot, UserState,
    };
    use crate::Name;
    use crate::wire::message::Addr;

    fn round_trip(message: &SerfMessage) -> SerfMessage {
        SerfMessage::decode(&message.encode()).unwrap()
    }

    #[test]
    fn the_ring_has_every_slot_at_its_index() {
        let slot = |ltime| Slot { ltime, events: vec![PastEvent { name: Name::from("e"), payload: vec![1] }] };
        let state = |slots: &[u64]| {
            let events = Ring(slots.iter().map(|ltime| slot(*ltime)).collect());
            SerfMessage::State(UserState { ltime: 3, events, left: vec![Name::from("l")], ..UserState::default() })
        };

        // Each empty slot is a nil (0xc0). The index of a slot is its Lamport time modulo 512.
        assert_eq!(state(&[]).encode().iter().filter(|byte| **byte == 0xc0).count(), 512);
        assert_eq!(round_trip(&state(&[511, 512, 700])), state(&[512, 700, 511]));
        assert_eq!(round_trip(&state(&[1, 513])), state(&[513]));

        // Nodes whose rings have another size, or are empty.
        let SerfMessage::State(read) = SerfMessage::decode(b"\x02\x81\xa6Events\x93\xc0\x80\xc0").unwrap() else {
            panic!()
        };
        assert_eq!(read.events.0, [Slot::default()]);
        assert_eq!(SerfMessage::decode(b"\x02\x81\xa6Events\xc0"), Ok(SerfMessage::State(UserState::default())));
    }

    #[test]
    fn unknown_filters_are_encoded_as_they_came() {
        let filters = Filters(vec![
            Filter::Nodes(vec![Name::from("a"), Name::from("b")]),
            Filter::Tag { tag: Name::from("role"), expression: Name::from("d.*") },
            Filter::Other(vec![7, 1]),
            Filter::Other(vec![0, 0xc1]),
            Filter::Other(Vec::new()),
        ]);
        let query = SerfMessage::Query(Query { filters, timeout: Duration::from_secs(2), ..Query::default() });

        assert_eq!(round_trip(&query), query);
        let negative = SerfMessage::decode(b"\x04\x81\xa7Timeout\xff").unwrap();
        assert_eq!(negative, SerfMessage::Query(Query::default()));
    }

    #[test]
    fn keys_are_not_shown() {
        let request = KeyRequest { key: b"secret".to_vec().into() };
        let response = KeyResponse {
            primary: Name::from("secret"),
            keys: Some(vec![Name::from("secret")]),
            ..KeyResponse::default()
        };

        assert!(!format!("{request:?} {response:?}").contains("secret"));
        for message in [SerfMessage::KeyRequest(request), SerfMessage::KeyResponse(response)] {
            assert_eq!(round_trip(&message), message);
        }

        assert_eq!(SerfMessage::KeyRequest(KeyRequest::default()).encode(), b"\x07\x81\xa3Key\xa0");
        assert_eq!(SerfMessage::decode(b"\x07\x81\xa3Key\xc0"), Ok(SerfMessage::KeyRequest(KeyRequest::default())));
        assert_eq!(SerfMessage::decode(b"\x06\xc0"), Ok(SerfMessage::Conflict(None)));
        assert_eq!(SerfMessage::Conflict(None).encode(), b"\x06\xc0");
    }

    #[test]
    fn a_relay_carries_a_message_whole() {
        let relay = Relay {
            addr: Addr(vec![10, 0, 0, 1]),
            port: 7946,
            zone: Name::default(),
            node: Name::from("a"),
            message: vec![5, 0x80],
        };

        let message = SerfMessage::Relay(relay.clone());
        assert_eq!(round_trip(&message), message);

        let empty = SerfMessage::Relay(Relay { message: Vec::new(), ..relay });
        assert!(SerfMessage::decode(&empty.encode()).is_err());
        assert!(SerfMessage::decode(b"\x0a\x80").is_err());
        assert!(SerfMessage::decode(b"").is_err());
    }
}
