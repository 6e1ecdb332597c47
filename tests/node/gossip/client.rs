//! A small client of the RPC, for tests that poll the members.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use kit::msgpack_value::{Value, split};

/// A member as an agent shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub status: String,
    pub tags: BTreeMap<String, String>,
}

/// The members of the agent at this address, by name; `None` if it does not answer.
pub fn members(rpc: &str) -> Option<BTreeMap<String, Member>> {
    Client::connect(rpc)?.members()
}

/// A connection to an agent.
pub struct Client {
    stream: TcpStream,
}

impl Client {
    /// Connects and sends the handshake; `None` if there is no answer.
    pub fn connect(rpc: &str) -> Option<Client> {
        let stream = TcpStream::connect(rpc).ok()?;
        // This limits one poll, which an agent that hangs never answers.
        stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
        let mut client = Client { stream };
        client.ask(b"\x82\xa7Command\xa9handshake\xa3Seq\x01\x81\xa7Version\x01", 1)?;
        Some(client)
    }

    /// The members by name; `None` if the agent does not answer.
    pub fn members(&mut self) -> Option<BTreeMap<String, Member>> {
        let answer = self.ask(b"\x82\xa7Command\xa7members\xa3Seq\x02", 2)?;
        let body = Value::of(split(&answer).get(1)?);
        let members = body.get("Members");
        Some(members.list().iter().map(|member| (member.get("Name").text(), parse_member(member))).collect())
    }

    /// Sends a request, and reads the given number of MessagePack objects.
    fn ask(&mut self, request: &[u8], objects: usize) -> Option<Vec<u8>> {
        self.stream.write_all(request).ok()?;
        let mut bytes = Vec::new();
        let mut buffer = [0; 65_536];
        while split(&bytes).len() < objects {
            let count = receive(|| self.stream.read(&mut buffer)).ok()?;
            if count == 0 {
                return None;
            }
            bytes.extend_from_slice(&buffer[..count]);
        }
        Some(bytes)
    }
}

/// Repeats `read` after EINTR, which the SIGCHLD of another test can cause on a socket with a timeout.
pub fn receive(mut read: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Converts a member from the agent's answer.
fn parse_member(member: &Value) -> Member {
    let tags = member.get("Tags");
    let tags = tags.pairs().iter().map(|(tag, value)| (tag.text(), value.text())).collect();
    Member { status: member.get("Status").text(), tags }
}
