//! Encodes and decodes memberlist's messages in datagrams: a type byte and a body.

use std::net::{IpAddr, SocketAddr};

use super::msgpack::{Flavour, Malformed, Pack, Reader, Unpack, Writer, read, record};
use crate::Name;

/// The type bytes of messages.
pub mod kind {
    pub const PING: u8 = 0;
    pub const INDIRECT_PING: u8 = 1;
    pub const ACK: u8 = 2;
    pub const SUSPECT: u8 = 3;
    pub const ALIVE: u8 = 4;
    pub const DEAD: u8 = 5;
    /// [`crate::wire::push_pull::PushPull`]; only in streams.
    pub const PUSH_PULL: u8 = 6;
    /// A compound of several messages.
    pub const COMPOUND: u8 = 7;
    /// A message of the delegate.
    pub const USER: u8 = 8;
    /// A compressed message.
    pub const COMPRESS: u8 = 9;
    /// An encrypted stream.
    pub const ENCRYPT: u8 = 10;
    pub const NACK: u8 = 11;
    /// A datagram with a checksum.
    pub const CRC: u8 = 12;
    /// An error; only in streams.
    pub const ERROR: u8 = 13;
    /// The label before a datagram or a stream.
    pub const LABEL: u8 = 244;
}

/// The usual protocol versions of a node: minimum, maximum and current version of memberlist's protocol, then of its
/// delegate's, which is Serf.
pub const VSN: [u8; 6] = [1, 5, 2, 2, 5, 5];

/// The address of a member, with the same bytes as received. `serf agent` compares the bytes, so they are forwarded
/// unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Addr(pub Vec<u8>);

impl Addr {
    /// The IP address; an IPv4-mapped one becomes IPv4. `None` if there are neither 4 nor 16 bytes.
    pub fn ip(&self) -> Option<IpAddr> {
        match self.0.len() {
            4 => <[u8; 4]>::try_from(self.0.as_slice()).ok().map(IpAddr::from),
            16 => <[u8; 16]>::try_from(self.0.as_slice()).ok().map(|bytes| IpAddr::from(bytes).to_canonical()),
            _ => None,
        }
    }

    /// The IP address with a port. `None` if the IP address is invalid.
    pub fn socket(&self, port: u16) -> Option<SocketAddr> {
        self.ip().map(|ip| SocketAddr::new(ip, port))
    }
}

/// Encodes an IPv4 address in 4 bytes, like `serf agent` with a configured address.
impl From<IpAddr> for Addr {
    fn from(ip: IpAddr) -> Addr {
        Addr(match ip.to_canonical() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        })
    }
}

impl Pack for Addr {
    fn pack(&self, out: &mut Writer) {
        self.0.pack(out);
    }
}

impl Unpack for Addr {
    fn unpack(reader: &mut Reader<'_>) -> Result<Addr, Malformed> {
        Vec::unpack(reader).map(Addr)
    }
}

/// The sender of a ping, to which the answer is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PingSource {
    /// Its address.
    pub addr: Addr,
    pub port: u16,
    pub node: Name,
}

impl PingSource {
    /// Adds the fields to encode. Those that are zero are left out.
    fn add_fields<'a>(&'a self, fields: &mut Vec<(&str, &'a dyn Pack)>) {
        if !self.addr.0.is_empty() {
            fields.push(("SourceAddr", &self.addr));
        }
        if !self.node.is_empty() {
            fields.push(("SourceNode", &self.node));
        }
        if self.port != 0 {
            fields.push(("SourcePort", &self.port));
        }
    }

    /// Decodes the field `name` into `source`.
    fn read_field(source: &mut Option<PingSource>, name: &str, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        let source = source.get_or_insert_default();
        match name {
            "SourceAddr" => source.addr = reader.get()?,
            "SourcePort" => source.port = reader.get()?,
            "SourceNode" => source.node = reader.get()?,
            _ => reader.skip()?,
        }
        Ok(())
    }

    /// Returns the decoded source, or `None` if all its fields are zero.
    fn unless_zero(source: Option<PingSource>) -> Option<PingSource> {
        source.filter(|source| *source != PingSource::default())
    }
}

/// A ping. The receiver answers with [`Ack`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ping {
    /// The sequence number, which the ack repeats.
    pub seq: u32,
    /// The name of the receiver. If it is empty, any node may answer.
    pub node: Name,
    /// The sender.
    pub source: Option<PingSource>,
}

impl Pack for Ping {
    fn pack(&self, out: &mut Writer) {
        let mut fields: Vec<(&str, &dyn Pack)> = vec![("SeqNo", &self.seq), ("Node", &self.node)];
        if let Some(source) = &self.source {
            source.add_fields(&mut fields);
        }
        out.fields(&mut fields);
    }
}

impl Unpack for Ping {
    fn unpack(reader: &mut Reader<'_>) -> Result<Ping, Malformed> {
        let mut ping = Ping::default();
        reader.fields(&["SeqNo", "Node", "SourceAddr", "SourcePort", "SourceNode"], |name, reader| {
            match name {
                "SeqNo" => ping.seq = reader.get()?,
                "Node" => ping.node = reader.get()?,
                _ => PingSource::read_field(&mut ping.source, name, reader)?,
            }
            Ok(())
        })?;
        ping.source = PingSource::unless_zero(ping.source);
        Ok(ping)
    }
}

/// A request to ping another node for the sender.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndirectPing {
    /// The sequence number, which the ack repeats.
    pub seq: u32,
    /// The address of the other node.
    pub target: Addr,
    /// The port of the other node. Old nodes send 0, which stands for the port of the receiver of the request.
    pub port: u16,
    /// Its name.
    pub node: Name,
    /// Whether the receiver sends a nack if the node does not answer.
    pub nack: bool,
    /// The sender.
    pub source: Option<PingSource>,
}

impl Pack for IndirectPing {
    fn pack(&self, out: &mut Writer) {
        let mut fields: Vec<(&str, &dyn Pack)> = vec![
            ("SeqNo", &self.seq),
            ("Target", &self.target),
            ("Port", &self.port),
            ("Node", &self.node),
            ("Nack", &self.nack),
        ];
        if let Some(source) = &self.source {
            source.add_fields(&mut fields);
        }
        out.fields(&mut fields);
    }
}

impl Unpack for IndirectPing {
    fn unpack(reader: &mut Reader<'_>) -> Result<IndirectPing, Malformed> {
        let mut ping = IndirectPing::default();
        let names = ["SeqNo", "Target", "Port", "Node", "Nack", "SourceAddr", "SourcePort", "SourceNode"];
        reader.fields(&names, |name, reader| {
            match name {
                "SeqNo" => ping.seq = reader.get()?,
                "Target" => ping.target = reader.get()?,
                "Port" => ping.port = reader.get()?,
                "Node" => ping.node = reader.get()?,
                "Nack" => ping.nack = reader.get()?,
                _ => PingSource::read_field(&mut ping.source, name, reader)?,
            }
            Ok(())
        })?;
        ping.source = PingSource::unless_zero(ping.source);
        Ok(ping)
    }
}

/// The answer to a ping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ack {
    /// The sequence number of the ping.
    pub seq: u32,
    /// The payload of the delegate: Serf's coordinate.
    pub payload: Vec<u8>,
}
record!(Ack { "SeqNo" => seq, "Payload" => payload });

/// The answer to an indirect ping if the other node does not answer in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Nack {
    /// The sequence number of the indirect ping.
    pub seq: u32,
}
record!(Nack { "SeqNo" => seq });

/// The message that a node is suspected: it does not answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suspect {
    pub incarnation: u32,
    pub node: Name,
    /// The accuser.
    pub from: Name,
}
record!(Suspect { "Incarnation" => incarnation, "Node" => node, "From" => from });

/// The message that a node is dead. If `from` is the node itself, it has left gracefully.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dead {
    pub incarnation: u32,
    pub node: Name,
    /// The node that has declared `node` dead.
    pub from: Name,
}
record!(Dead { "Incarnation" => incarnation, "Node" => node, "From" => from });

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alive {
    pub incarnation: u32,
    pub node: Name,
    pub addr: Addr,
    pub port: u16,
    /// The metadata of the delegate: Serf's tags.
    pub meta: Vec<u8>,
    /// Its versions, as [`VSN`].
    pub vsn: Vec<u8>,
}
record!(Alive {
    "Incarnation" => incarnation, "Node" => node, "Addr" => addr, "Port" => port, "Meta" => meta, "Vsn" => vsn,
});

/// A message in a datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks the receiver to answer.
    Ping(Ping),
    /// Asks the receiver to ping another node.
    IndirectPing(IndirectPing),
    /// Answers a ping.
    Ack(Ack),
    /// Reports that the other node of an indirect ping does not answer.
    Nack(Nack),
    Suspect(Suspect),
    Alive(Alive),
    Dead(Dead),
    /// A message of the delegate; never empty.
    User(Vec<u8>),
}

impl Message {
    /// Encodes the message, with its type byte.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Message::Ping(ping) => typed(kind::PING, ping),
            Message::IndirectPing(ping) => typed(kind::INDIRECT_PING, ping),
            Message::Ack(ack) => typed(kind::ACK, ack),
            Message::Nack(nack) => typed(kind::NACK, nack),
            Message::Suspect(suspect) => typed(kind::SUSPECT, suspect),
            Message::Alive(alive) => typed(kind::ALIVE, alive),
            Message::Dead(dead) => typed(kind::DEAD, dead),
            Message::User(bytes) => [&[kind::USER], bytes.as_slice()].concat(),
        }
    }

    /// Decodes a message with its type byte.
    pub fn decode(bytes: &[u8]) -> Result<Message, Malformed> {
        let (kind, body) = bytes.split_first().ok_or(Malformed("no byte at all"))?;
        Ok(match *kind {
            kind::PING => Message::Ping(read(body)?),
            kind::INDIRECT_PING => Message::IndirectPing(read(body)?),
            kind::ACK => Message::Ack(read(body)?),
            kind::NACK => Message::Nack(read(body)?),
            kind::SUSPECT => Message::Suspect(read(body)?),
            kind::ALIVE => Message::Alive(read(body)?),
            kind::DEAD => Message::Dead(read(body)?),
            kind::USER if body.is_empty() => return Err(Malformed("an empty user message")),
            kind::USER => Message::User(body.to_vec()),
            _ => return Err(Malformed("a type of message that datagrams do not have")),
        })
    }
}

/// Encodes a type byte and a value.
pub(super) fn typed(kind: u8, value: &dyn Pack) -> Vec<u8> {
    let mut out = Writer::new(Flavour::Gossip);
    out.put(&[kind]);
    value.pack(&mut out);
    out.into_bytes()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::{Ack, Addr, Alive, IndirectPing, Message, Ping, PingSource};
    use crate::Name;

    #[test]
    fn an_address_keeps_its_received_encoding() {
        let mapped = Addr([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 10, 9, 8, 7].to_vec());
        let short = Addr(vec![10, 9, 8, 7]);
        assert_ne!(mapped, short);
        assert_eq!(mapped.ip(), short.ip());
        assert_eq!(short.socket(7946).map(|socket| socket.to_string()).as_deref(), Some("10.9.8.7:7946"));
        assert_eq!(Addr::from("::ffff:10.9.8.7".parse::<IpAddr>().unwrap()), short);
        assert_eq!(Addr::from("fd00::1".parse::<IpAddr>().unwrap()).0.len(), 16);
        assert!([0, 3, 5, 15, 17].iter().all(|length| Addr(vec![1; *length]).ip().is_none()));
        let alive = Message::Alive(Alive { addr: mapped, ..Alive::default() });
        assert_eq!(Message::decode(&alive.encode()), Ok(alive));
    }

    #[test]
    fn a_source_is_left_out_where_it_is_zero() {
        let source = PingSource { addr: Addr(vec![127, 0, 0, 1]), port: 0, node: Name::default() };
        for source in [None, Some(source)] {
            let ping = Message::Ping(Ping { seq: 1, node: Name::from("b"), source: source.clone() });
            // 0x82 begins a map of two fields, and 0x83 one of three. Of the source, only the address is added.
            assert_eq!(ping.encode()[1], if source.is_some() { 0x83 } else { 0x82 });
            assert_eq!(Message::decode(&ping.encode()), Ok(ping));
            let indirect = Message::IndirectPing(IndirectPing { source, ..IndirectPing::default() });
            assert_eq!(Message::decode(&indirect.encode()), Ok(indirect));
        }
        let zero = Ping { source: Some(PingSource::default()), ..Ping::default() };
        assert_eq!(Message::decode(&Message::Ping(zero).encode()), Ok(Message::Ping(Ping::default())));
    }

    #[test]
    fn nil_and_missing_fields_are_zero() {
        assert_eq!(Message::decode(b"\x02\x80"), Ok(Message::Ack(Ack::default())));
        assert_eq!(Message::decode(b"\x02\xc0"), Ok(Message::Ack(Ack::default())));
        assert_eq!(Message::decode(b"\x02\x82\xa5SeqNo\xc0\xa7Payload\xc0"), Ok(Message::Ack(Ack::default())));
        let alive = b"\x04\x83\xa4Addr\xc4\x04\x7f\0\0\x01\xa4Node\xd9\x01a\xa3Vsn\x96\x01\x05\x02\x02\x05\x05";
        let Ok(Message::Alive(alive)) = Message::decode(alive) else { panic!() };
        assert_eq!(alive.addr.0.as_slice(), &[127, 0, 0, 1][..]);
        assert_eq!(alive.vsn.as_slice(), &super::VSN[..]);
        for broken in [&b""[..], b"\x02", b"\x08", b"\x06\x80", b"\x0d\x80", b"\xff\x80", b"\x02\x81\xa5SeqNo\xff"] {
            Message::decode(broken).unwrap_err();
        }
    }
}
