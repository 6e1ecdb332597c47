//! Reads the transcripts `tests/data/golden/serf/rpc-*.txt`.

use std::fs;
use std::path::PathBuf;

use kit::msgpack_value::Value;

/// The length of the one line that was cut off when it was recorded. It holds a query whose payload is 1,100 times the
/// letter `p`.
const TRUNCATED_LINE_BYTES: usize = 1500;
/// The size of the whole object in that line: the msgpack around the payload, and the payload.
const TRUNCATED_OBJECT_BYTES: usize = 1 + 5 + 2 + 8 + 3 + 1100;

/// The sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Client,
    Agent,
}

/// One recorded object.
pub struct RecordedObject {
    pub side: Side,
    bytes: Vec<u8>,
}

/// The objects below one `##` heading, or before the first.
pub struct Section {
    pub title: String,
    pub parts: Vec<RecordedObject>,
    /// Whether the agent closed the connection at the end of the section.
    pub closes: bool,
}

impl Section {
    /// The objects that `side` sent.
    pub fn of(&self, side: Side) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().filter(move |part| part.side == side).map(|part| part.bytes.as_slice())
    }

    /// The first object that the client sent: the header of a request.
    fn first_header(&self) -> Option<Value> {
        self.of(Side::Client).next().map(Value::of)
    }

    pub fn first_seq(&self) -> Option<u64> {
        self.first_header().map(|header| header.get("Seq").number())
    }

    /// Whether the section opens a connection. All such sections but one begin with a handshake.
    pub fn opens_connection(&self) -> bool {
        self.title == "no handshake"
            || self.first_header().is_some_and(|header| header.get("Command").text() == "handshake")
    }
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/golden/serf")
}

/// The file names of all transcripts.
pub fn names() -> Vec<String> {
    let files = fs::read_dir(directory()).expect("the golden files");
    let names = files.map(|file| file.expect("a file").file_name().into_string().expect("a name"));
    let mut names: Vec<_> = names.filter(|name| name.starts_with("rpc-")).collect();
    names.sort();
    names
}

/// Reads one transcript.
pub fn read(name: &str) -> Vec<Section> {
    let text = fs::read_to_string(directory().join(name)).expect("a transcript");
    let mut sections = vec![Section { title: name.to_owned(), parts: Vec::new(), closes: false }];
    for line in text.lines() {
        let last = sections.last_mut().expect("there is one");
        if let Some(title) = line.strip_prefix("## ") {
            sections.push(Section { title: title.to_owned(), parts: Vec::new(), closes: false });
        } else if line.contains("(connection closed by agent)") {
            last.closes = true;
        } else if let Some((side, hex)) = line.split_once(" HEX ") {
            let side = if side == "C>" { Side::Client } else { Side::Agent };
            let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
            let mut bytes: Vec<u8> = (0..hex.len() / 2).map(|at| byte(at * 2)).collect();
            if line.len() == TRUNCATED_LINE_BYTES {
                bytes.resize(TRUNCATED_OBJECT_BYTES, b'p');
            }
            last.parts.push(RecordedObject { side, bytes });
        }
    }
    sections.retain(|section| !section.parts.is_empty());
    sections
}
