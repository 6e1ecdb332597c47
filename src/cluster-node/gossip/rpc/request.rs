//! Decodes the requests of clients: a header with the command and, for most commands, a body.

use std::net::IpAddr;

use zeroize::Zeroizing;

use super::filter::MemberFilter;
use crate::serf::{KeyOperation, QueryParams};
use crate::wire::msgpack::{Malformed, Objects, Reader, Unpack, read, record};
use crate::wire::stream::MAX_DIRECT_BYTES;
use crate::wire::{Key, Tags};
use crate::{Detours, Name};

/// Size limit of one msgpack object from a client. The largest response to a direct request fits.
const MAX_OBJECT_BYTES: usize = MAX_DIRECT_BYTES + 1024;

/// Received bytes that are not decoded yet.
#[derive(Debug)]
pub struct RequestBuffer(Objects);

/// The first object of a request.
#[derive(Debug, Default)]
pub struct Header {
    /// The command.
    pub command: Vec<u8>,
    /// The client's sequence number of the request.
    pub seq: u64,
}
record!(Header { "Command" => command, "Seq" => seq });

/// A decoded request.
#[derive(Debug)]
pub enum Command {
    /// The client's version of the RPC.
    Handshake(i64),
    /// Authenticates with this secret.
    Auth(Vec<u8>),
    /// Starts a stream of these events.
    Stream(Vec<u8>),
    /// Starts a stream of direct requests. Serf does not have this request.
    Direct,
    /// Starts a monitor of the log from this level.
    Monitor(Vec<u8>),
    /// Stops the stream or monitor that was started with this sequence number.
    Stop(u64),
    /// Lists the members that match.
    Members(MemberPatterns),
    /// Responds to a query.
    Respond(Response),
    /// A request that the node performs.
    NodeRequest(NodeRequest),
    /// A request whose body is invalid, and the error for the client.
    Invalid(&'static str),
    /// An unknown command. It may have a body, so nothing after it can be decoded.
    Unknown,
}

/// A request to the node.
#[derive(Debug)]
pub enum NodeRequest {
    /// Send a user event to all members. The response is [`NodeResponse::Done`](super::NodeResponse::Done) or
    /// [`NodeResponse::Refused`](super::NodeResponse::Refused). The same holds for each request below that names no
    /// response.
    Event(NewEvent),
    /// Mark a failed member as left.
    ForceLeave(ForceLeave),
    /// Join the cluster. Response: [`NodeResponse::Joined`](super::NodeResponse::Joined).
    Join(Join),
    /// List the members that pass the filter. Response: [`NodeResponse::Members`](super::NodeResponse::Members).
    Members(MemberFilter),
    /// Change the node's own tags.
    Tags(TagChange),
    /// Advertise this address to the other members. Serf does not have this request.
    Advertise(IpAddr),
    /// Reach these members at the given addresses, and all other members at their advertised addresses. Serf does not
    /// have this request.
    Detour(Detours),
    /// Statistics. Response: [`NodeResponse::Stats`](super::NodeResponse::Stats).
    Stats,
    /// The network coordinate of a member. Response: [`NodeResponse::Coordinate`](super::NodeResponse::Coordinate).
    Coordinate(Name),
    /// The last lines of the log. Response: [`NodeResponse::Lines`](super::NodeResponse::Lines).
    Lines,
    /// The recent problems, and then a stream of new ones. Serf does not have this request. Response:
    /// [`NodeResponse::Problems`](super::NodeResponse::Problems).
    Problems,
    /// Leave the cluster, and exit. The response comes once the node has left.
    Leave,
    /// Send a query to the members. Response: [`NodeResponse::QuerySent`](super::NodeResponse::QuerySent).
    Query(QueryParams),
    /// Respond to a query.
    Respond {
        /// The node's key of the query, from [`Event::Query`](crate::serf::Event::Query).
        key: u64,
        /// The response.
        payload: Vec<u8>,
    },
    /// Change or list the keys of the whole cluster. Response: [`NodeResponse::Keys`](super::NodeResponse::Keys).
    Keys(KeyOperation),
    /// Change the keyring of this node alone. Serf does not have this request.
    OwnKey(OwnKey, Key),
}

/// A change of the local keyring only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnKey {
    /// Make the key the only one, drop the queries under the old keys, and save the keyring.
    Switch,
    /// Like `Switch`, without saving the key.
    SwitchUnsaved,
}

impl Default for RequestBuffer {
    fn default() -> RequestBuffer {
        RequestBuffer(Objects::new(MAX_OBJECT_BYTES))
    }
}

impl RequestBuffer {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.feed(bytes);
    }

    /// Whether all bytes are decoded.
    pub fn is_empty(&self) -> bool {
        self.0.waiting() == 0
    }

    /// Frees unused memory, and returns the number of bytes that are not decoded yet.
    pub fn shrink(&mut self) -> usize {
        self.0.shrink();
        self.0.waiting()
    }

    /// Decodes the next header; `None` if it is incomplete.
    pub fn header(&mut self) -> Result<Option<Header>, Malformed> {
        self.body()
    }

    /// Decodes the command that belongs to a header; `None` if its body is incomplete.
    pub fn command(&mut self, header: &Header) -> Result<Option<Command>, Malformed> {
        let keys = |operation: KeyOperation| Command::NodeRequest(NodeRequest::Keys(operation));
        Ok(match header.command.as_slice() {
            b"handshake" => self.field("Version")?.map(Command::Handshake),
            b"auth" => self.field("AuthKey")?.map(Command::Auth),
            b"event" => self.body()?.map(|event| Command::NodeRequest(NodeRequest::Event(event))),
            b"force-leave" => self.body()?.map(|leave| Command::NodeRequest(NodeRequest::ForceLeave(leave))),
            b"join" => self.body()?.map(|join| Command::NodeRequest(NodeRequest::Join(join))),
            b"members" => Some(Command::Members(MemberPatterns::default())),
            b"members-filtered" => self.body()?.map(Command::Members),
            b"tags" => self.body()?.map(|tags| Command::NodeRequest(NodeRequest::Tags(tags))),
            b"advertise" => self.field("Addr")?.map(|address: String| match address.parse() {
                Ok(address) => Command::NodeRequest(NodeRequest::Advertise(address)),
                Err(_) => Command::Invalid("Invalid address"),
            }),
            b"detour" => self.field("Members")?.map(detour),
            b"stats" => Some(Command::NodeRequest(NodeRequest::Stats)),
            b"get-coordinate" => self.field("Node")?.map(|node| Command::NodeRequest(NodeRequest::Coordinate(node))),
            b"stream" => self.field("Type")?.map(Command::Stream),
            b"direct" => Some(Command::Direct),
            b"problems" => Some(Command::NodeRequest(NodeRequest::Problems)),
            b"monitor" => self.field("LogLevel")?.map(Command::Monitor),
            b"stop" => self.field("Stop")?.map(Command::Stop),
            b"leave" => Some(Command::NodeRequest(NodeRequest::Leave)),
            b"query" => self.body()?.map(|query| Command::NodeRequest(NodeRequest::Query(query))),
            b"respond" => self.body()?.map(Command::Respond),
            b"install-key" => self.field("Key")?.map(|key: Vec<u8>| keys(KeyOperation::Install(key.into()))),
            b"use-key" => self.field("Key")?.map(|key: Vec<u8>| keys(KeyOperation::Use(key.into()))),
            b"remove-key" => self.field("Key")?.map(|key: Vec<u8>| keys(KeyOperation::Remove(key.into()))),
            b"list-keys" => Some(keys(KeyOperation::List)),
            b"own-key" => self.body()?.map(OwnKeyBody::command),
            _ => Some(Command::Unknown),
        })
    }

    /// Decodes the next object; `None` if it is incomplete.
    fn body<T: Unpack>(&mut self) -> Result<Option<T>, Malformed> {
        self.0.take()?.map(read).transpose()
    }

    /// Decodes a body with a single field; `None` if it is incomplete.
    fn field<T: Unpack>(&mut self, name: &'static str) -> Result<Option<T>, Malformed> {
        let Some(body) = self.0.take()? else { return Ok(None) };
        let mut value = T::default();
        Reader::new(body).fields(&[name], |_, reader| {
            value = reader.get()?;
            Ok(())
        })?;
        Ok(Some(value))
    }
}

/// Checks the addresses of a request for detours, which are keyed by the names of members.
fn detour(members: Tags) -> Command {
    let mut detours = Detours::default();
    for (name, text) in members {
        let Ok(address) = String::from_utf8_lossy(text.bytes()).parse::<IpAddr>() else {
            return Command::Invalid("Invalid address");
        };
        detours.0.insert(name, address);
    }
    Command::NodeRequest(NodeRequest::Detour(detours))
}

/// A user event to send.
#[derive(Debug, Default)]
pub struct NewEvent {
    pub name: Name,
    pub payload: Vec<u8>,
    /// Whether members may report only the newest event of this name.
    pub coalesce: bool,
}
record!(NewEvent { "Name" => name, "Payload" => payload, "Coalesce" => coalesce });

/// A member to mark as left.
#[derive(Debug, Default)]
pub struct ForceLeave {
    /// The member.
    pub node: Name,
    /// Whether to remove the member from the list of members, too.
    pub prune: bool,
}
record!(ForceLeave { "Node" => node, "Prune" => prune });

#[derive(Debug, Default)]
pub struct Join {
    /// Nodes of the cluster as `[NAME/]HOST[:PORT]`.
    pub targets: Vec<String>,
    /// Whether user events from before the join are reported.
    pub replay: bool,
    /// Whether the response is to list the failures as typed records. Serf ignores this field.
    pub failures: bool,
}
record!(Join { "Existing" => targets, "Replay" => replay, "Failures" => failures });

/// The filters for a list of members: regular expressions that are not compiled yet.
#[derive(Debug, Default)]
pub struct MemberPatterns {
    pub tags: Tags,
    pub status: Vec<u8>,
    pub name: Vec<u8>,
}
record!(MemberPatterns { "Tags" => tags, "Status" => status, "Name" => name });

#[derive(Debug, Default)]
pub struct TagChange {
    /// Tags to set.
    pub set: Tags,
    /// Tags to delete first.
    pub delete: Vec<Name>,
}
record!(TagChange { "Tags" => set, "DeleteTags" => delete });

/// The response to a query.
#[derive(Debug, Default)]
pub struct Response {
    /// The id under which the client received the query.
    pub id: u64,
    /// The response.
    pub payload: Vec<u8>,
}
record!(Response { "ID" => id, "Payload" => payload });

record!(QueryParams {
    "FilterNodes" => nodes,
    "FilterTags" => tags,
    "RequestAck" => ack,
    "RelayFactor" => relay,
    "Timeout" => timeout,
    "Name" => name,
    "Payload" => payload,
});

#[derive(Default)]
struct OwnKeyBody {
    key: Vec<u8>,
    step: Vec<u8>,
}
record!(OwnKeyBody { "Key" => key, "Step" => step });

impl OwnKeyBody {
    /// Checks the key and the step.
    fn command(self) -> Command {
        let text = Zeroizing::new(self.key);
        let key = std::str::from_utf8(&text).ok().and_then(|text| Key::from_base64(text).ok());
        let step = match self.step.as_slice() {
            b"switch" => Some(OwnKey::Switch),
            b"switch-unsaved" => Some(OwnKey::SwitchUnsaved),
            _ => None,
        };
        let (Some(step), Some(key)) = (step, key) else { return Command::Invalid("Invalid key or step") };
        Command::NodeRequest(NodeRequest::OwnKey(step, key))
    }
}
