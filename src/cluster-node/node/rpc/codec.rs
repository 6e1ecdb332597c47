//! Encodes and decodes the messages of Serf's RPC. A message is a msgpack header, followed by a msgpack body for some
//! commands.

use std::collections::BTreeMap;

use zeroize::Zeroizing;

use base::text::replace_control;
use cluster::{Member, Status};
use gossip::problem::JoinFailure;
use gossip::serf::Coordinate;
use gossip::wire::msgpack::{Extent, Flavour, Malformed, Pack, Reader, Writer, read, record};
use gossip::wire::{Addr, coordinate};
use mesh::record::Tags;

/// Maximum size of one object: enough for 10,000 members.
pub const MAX_OBJECT_BYTES: usize = 16 << 20;

/// An empty body.
pub const NIL: &[u8] = &[0xc0];

/// Initial size of the buffer for a request. A request with a key is always shorter.
const REQUEST_BUFFER_BYTES: usize = 256;

/// The length of the first object in `bytes`; `None` if it is incomplete.
pub fn end(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    let mut extent = Extent::default();
    let end = extent.end(bytes)?;
    if extent.min_length() > MAX_OBJECT_BYTES { Err(Malformed("an object that is too long")) } else { Ok(end) }
}

/// Encodes a request: the header, and a body if there are any fields.
pub fn request(command: &str, seq: u64, fields: &mut [(&str, &dyn Pack)]) -> Zeroizing<Vec<u8>> {
    let mut out = Writer::new(Flavour::Rpc);
    // The buffer must not grow when it contains a key: the old buffer would keep a copy that is not wiped.
    out.reserve(REQUEST_BUFFER_BYTES);
    out.fields(&mut [("Command", &command), ("Seq", &seq)]);
    if !fields.is_empty() {
        out.fields(fields);
    }
    Zeroizing::new(out.into_bytes())
}

/// Encodes a byte array. An empty one is not encoded as nil.
pub struct Payload<'a>(pub &'a [u8]);

impl Pack for Payload<'_> {
    fn pack(&self, out: &mut Writer) {
        out.bytes(self.0);
    }
}

/// The header of an answer.
#[derive(Debug, Default)]
pub struct Header {
    /// The sequence number of the request that is answered.
    pub seq: u64,
    /// The error message; empty on success.
    pub error: String,
}
record!(Header { "Seq" => seq, "Error" => error });

/// A member as encoded by gossip.
#[derive(Default)]
struct WireMember {
    name: String,
    addr: Addr,
    port: u16,
    tags: Tags,
    status: String,
}
record!(WireMember { "Name" => name, "Addr" => addr, "Port" => port, "Tags" => tags, "Status" => status });

impl WireMember {
    /// Converts the member; `None` without a name or an address.
    fn member(self) -> Option<Member> {
        let WireMember { name, addr, port, tags, status } = self;
        let name = printable(&name);
        if name.is_empty() {
            return None;
        }
        Some(Member { name, addr: addr.ip()?, port, tags: tags.into(), status: Status::parse(&status) })
    }
}

/// Decodes the members in the body of an answer. Leaves out invalid ones.
pub fn members(body: &[u8]) -> Result<Vec<Member>, Malformed> {
    let mut members = Vec::new();
    Reader::new(body).fields(&["Members"], |_, reader| {
        for _ in 0..reader.array()? {
            members.extend(read(reader.value()?).ok().and_then(WireMember::member));
        }
        Ok(())
    })?;
    Ok(members)
}

/// An event with a line of gossip's log.
#[derive(Default)]
pub struct LogLine {
    /// The line; `None` if the event is of another kind.
    pub log: Option<String>,
}
record!(LogLine { "Log" => log });

/// The answer to a request for the network coordinate of a member.
#[derive(Default)]
pub struct CoordinateAnswer {
    known: bool,
    coordinate: coordinate::Coordinate,
}
record!(CoordinateAnswer { "Ok" => known, "Coord" => coordinate });

impl CoordinateAnswer {
    /// The coordinate; `None` if gossip has none for this member.
    pub fn coordinate(&self) -> Option<Coordinate> {
        if self.known { Coordinate::try_from(&self.coordinate).ok() } else { None }
    }
}

/// The answer to a join.
#[derive(Default)]
pub struct Joined {
    /// The number of addresses that were joined.
    pub count: u64,
    /// The failed targets if none was joined. A `serf agent` and an older `gossipd` send none.
    pub failures: Vec<JoinFailure>,
}
record!(Joined { "Num" => count, "Failures" => failures });

/// An event with a query from another node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// The id to use in the answer; 0 if the event is of another kind.
    pub id: u64,
    pub name: String,
    pub payload: Vec<u8>,
}
record!(Question { "ID" => id, "Name" => name, "Payload" => payload });

/// An event that answers a query of this node.
#[derive(Default)]
pub struct Reply {
    /// `response`, `ack` or `done`.
    pub kind: String,
    pub payload: Vec<u8>,
}
record!(Reply { "Type" => kind, "Payload" => payload });

/// The answers of all nodes to a key operation.
#[derive(Debug, Default)]
pub struct KeyAnswer {
    /// Number of nodes that were asked.
    pub nodes: u64,
    /// Number of nodes that answered.
    pub answered: u64,
    /// Number of nodes that reported a failure.
    pub failed: u64,
    /// Messages of the nodes, by node name.
    pub messages: BTreeMap<String, String>,
    /// The keys in base64, each with the number of nodes that hold it.
    pub keys: Vec<(Zeroizing<String>, u64)>,
}

/// Decodes the body of the answer to a key operation.
pub fn keys(body: &[u8]) -> Result<KeyAnswer, Malformed> {
    let mut answer = KeyAnswer::default();
    Reader::new(body).fields(&["NumNodes", "NumResp", "NumErr", "Messages", "Keys"], |name, reader| {
        match name {
            "NumNodes" => answer.nodes = reader.get()?,
            "NumResp" => answer.answered = reader.get()?,
            "NumErr" => answer.failed = reader.get()?,
            "Messages" => {
                let messages: BTreeMap<String, String> = reader.get()?;
                answer.messages = messages.iter().map(|(node, text)| (printable(node), printable(text))).collect();
            }
            _ => {
                for _ in 0..reader.map()? {
                    let key = Zeroizing::new(reader.get()?);
                    answer.keys.push((key, reader.get()?));
                }
            }
        }
        Ok(())
    })?;
    Ok(answer)
}

/// Replaces control characters in a name and limits its length, so that it can be logged. Valid node names stay the
/// same.
fn printable(name: &str) -> String {
    name.chars().take(128).map(replace_control).collect()
}

#[cfg(test)]
mod tests {
    use super::{Header, Payload, Question, Reply, end, keys, members, request};
    use cluster::Status;
    use gossip::wire::message::Addr;
    use gossip::wire::msgpack::{Flavour, Pack, Writer, read};
    use mesh::record::Tags;

    /// The objects that one `side` has sent: `C>` is the client, and `S<` the server.
    fn transcript(text: &str, side: &str) -> Vec<Vec<u8>> {
        let hex =
            |line: &str| (0..line.len()).step_by(2).map(|i| u8::from_str_radix(&line[i..i + 2], 16).unwrap()).collect();
        text.lines().filter_map(|line| line.strip_prefix(side)?.strip_prefix(" HEX ")).map(hex).collect()
    }

    const MEMBERS: &str = include_str!("../../../../tests/data/golden/serf/rpc-members-filtered.txt");
    const TAGS: &str = include_str!("../../../../tests/data/golden/serf/rpc-tags.txt");
    const STREAM: &str = include_str!("../../../../tests/data/golden/serf/rpc-stream-query-respond-auth.txt");
    const ERRORS: &str = include_str!("../../../../tests/data/golden/serf/rpc-errors.txt");
    const INSTALL: &str = include_str!("../../../../tests/data/golden/serf/rpc-install-key.txt");
    const LIST: &str = include_str!("../../../../tests/data/golden/serf/rpc-list-keys.txt");
    const REMOVE: &str = include_str!("../../../../tests/data/golden/serf/rpc-remove-key-error.txt");
    const QUERY: &str = include_str!("../../../../tests/data/golden/serf/rpc-query.txt");
    const JOIN: &str = include_str!("../../../../tests/data/golden/serf/rpc-join.txt");

    #[test]
    fn requests_are_serfs_own_bytes() {
        let handshake = request("handshake", 1, &mut [("Version", &1_u64)]);
        assert_eq!(transcript(MEMBERS, "C>")[..2].concat(), *handshake);
        let tags = Tags::from([("ver".to_owned(), "2".to_owned())]);
        let body = request("tags", 2, &mut [("DeleteTags", &vec!["role"]), ("Tags", &tags)]);
        assert_eq!(transcript(TAGS, "C>")[2..].concat(), *body);
        let filtered = request("members-filtered", 2, &mut [("Name", &""), ("Status", &""), ("Tags", &Tags::new())]);
        assert_eq!(transcript(MEMBERS, "C>")[2..].concat(), *filtered);
        let event = request("event", 1, &mut [("Payload", &Payload(b""))]);
        assert!(event.ends_with(b"\x81\xa7Payload\xc4\x00"));
    }

    #[test]
    fn members_of_a_real_agent_are_read() {
        let members = members(&transcript(MEMBERS, "S<")[2]).unwrap();
        let names: Vec<_> = members.iter().map(|member| (member.name.as_str(), member.port, member.status)).collect();
        assert_eq!(names, [("a3", 17948, Status::Alive), ("a1", 17946, Status::Alive), ("a2", 17947, Status::Alive)]);
        assert_eq!(members[1].tags["role"], "web");
        assert_eq!(members[1].addr.to_string(), "127.0.0.1");
    }

    #[test]
    fn every_transcript_is_read_object_by_object_and_byte_by_byte() {
        for (name, text) in
            [("members", MEMBERS), ("tags", TAGS), ("stream", STREAM), ("errors", ERRORS), ("join", JOIN)]
        {
            let objects = transcript(text, "S<");
            assert!(!objects.is_empty(), "{name}");

            for object in objects {
                for length in 0..object.len() {
                    assert_eq!(end(&object[..length]), Ok(None), "{name}");
                }
                assert_eq!(end(&object), Ok(Some(object.len())), "{name}");
                assert_eq!(read::<Header>(&object).err(), None, "{name}");
                assert_eq!(members(&object).err(), None, "{name}");
            }
        }
    }

    #[test]
    fn keys_are_asked_for_and_read_as_by_serf() {
        let short = "dGVzdGtleTE2Ynl0ZXMhIQ==";
        for (command, text) in [("install-key", INSTALL), ("remove-key", REMOVE)] {
            assert_eq!(transcript(text, "C>")[2..].concat(), *request(command, 2, &mut [("Key", &short)]));
        }
        assert_eq!(transcript(LIST, "C>")[2..].concat(), *request("list-keys", 2, &mut []));

        let answer = |text: &str| keys(transcript(text, "S<").last().expect("a body")).unwrap();
        let installed = answer(INSTALL);
        assert_eq!(installed.nodes, 2);
        assert_eq!(installed.answered, 2);
        assert_eq!(installed.failed, 0);
        assert_eq!(installed.keys.len(), 0);

        let listed: Vec<_> = answer(LIST).keys.into_iter().map(|(key, nodes)| (key.to_string(), nodes)).collect();
        assert_eq!(listed, [("Vk/hxhubMAAPFe+bEcR5FGmiRas2bpzCs5FfX1eQpTM=".to_owned(), 2)]);

        let refused = answer(REMOVE);
        assert_eq!(refused.nodes, 2);
        assert_eq!(refused.answered, 2);
        assert_eq!(refused.failed, 2);
        assert_eq!(refused.messages["b1"], "Removing the primary key is not allowed");
        assert_eq!(refused.messages.len(), 2);
    }

    #[test]
    fn a_question_and_its_answers_are_read_as_serf_writes_them() {
        let asked = transcript(STREAM, "S<")
            .into_iter()
            .map(|bytes| read(&bytes).unwrap())
            .filter(|asked: &Question| asked.id != 0);
        let question = Question { id: 1, name: "up?".to_owned(), payload: b"pp".to_vec() };
        assert_eq!(asked.collect::<Vec<_>>(), [question]);
        let replies =
            transcript(QUERY, "S<").iter().map(|bytes| read::<Reply>(bytes).unwrap().kind).collect::<Vec<_>>();
        assert_eq!(replies.last().map(String::as_str), Some("done"));
    }

    #[test]
    fn an_error_is_read_from_the_header() {
        let Header { seq, error } = read(&transcript(ERRORS, "S<")[0]).unwrap();
        assert_eq!(seq, 1);
        assert_eq!(error.as_str(), "Handshake required");
    }

    #[test]
    fn invalid_members_are_skipped_and_malformed_objects_are_errors() {
        let decode_list_of = |member: &dyn Pack| {
            let mut out = Writer::new(Flavour::Rpc);
            out.map(1);
            out.text(b"Members");
            out.array(1);
            member.pack(&mut out);
            members(&out.into_bytes())
        };
        let encode_member = |name: &[u8], addr: Vec<u8>| {
            let mut out = Writer::new(Flavour::Rpc);
            out.fields(&mut [("Addr", &Addr(addr)), ("Name", &Payload(name)), ("Port", &1_u64)]);
            out.into_bytes()
        };

        assert_eq!(decode_list_of(&None::<u64>), Ok(vec![]));
        assert_eq!(decode_list_of(&7_u64), Ok(vec![]));
        assert_eq!(members(b"\x81\xa7Members\xc0"), Ok(vec![]));
        assert!(members(b"\x07").is_err());
        assert!(read::<Header>(b"\x07").is_err());

        let decode_member = |bytes: Vec<u8>| members(&[b"\x81\xa7Members\x91", &bytes[..]].concat()).unwrap().remove(0);
        let bare = decode_member(encode_member(b"n\xff", vec![10, 0, 0, 1]));
        assert_eq!(bare.name.as_str(), "n\u{fffd}");
        assert_eq!(bare.status, Status::Unknown);
        assert_eq!(bare.tags.len(), 0);
        assert_eq!(decode_member(encode_member(b"a\nb\x1bc", vec![0; 16])).name, "a?b?c");

        assert!(end(&[0xc1]).is_err());
        // An object with a length above the limit is refused before its content arrives.
        assert!(end(b"\xc6\x7f\xff\xff\xff").is_err());
    }
}
