//! A client of Serf's RPC that stays connected, so that a request costs little.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use kit::msgpack_value::{Value, split};

/// A connection to an agent.
pub struct Client {
    stream: TcpStream,
    /// Received bytes that are not parsed yet.
    received: Vec<u8>,
    sequence: u8,
}

impl Client {
    /// Connects and sends the handshake; `None` if there is no answer.
    pub fn connect(rpc: SocketAddr) -> Option<Client> {
        let stream = TcpStream::connect(rpc).ok()?;
        stream.set_read_timeout(Some(kit::EVENTUALLY)).ok()?;
        stream.set_nodelay(true).ok()?;
        let mut client = Client { stream, received: Vec::new(), sequence: 0 };
        // msgpack for `{"Version": 1}`.
        client.send("handshake", b"\x81\xa7Version\x01")?;
        client.receive(1)?;
        Some(client)
    }

    /// Requests a join with another member. [`Client::wait_for_join`] waits for the result.
    pub fn join(&mut self, other: SocketAddr) {
        let other = other.to_string();
        // msgpack for `{"Existing": [other], "Replay": false}`. A short string begins with 0xa0 plus its length.
        let mut body = b"\x82\xa8Existing\x91".to_vec();
        body.push(0xa0 | u8::try_from(other.len()).expect("a short address"));
        body.extend_from_slice(other.as_bytes());
        body.extend_from_slice(b"\xa6Replay\xc2");
        self.send("join", &body).expect("it is there");
    }

    /// Waits until the join is done.
    #[track_caller]
    pub fn wait_for_join(&mut self) {
        let parts = self.receive(2).expect("it answers");
        assert_eq!(Value::of(&parts[0]).get("Error").text(), "", "the join");
    }

    /// Leaves the cluster. The agent may exit before it answers.
    pub fn leave(&mut self) {
        self.send("leave", b"").expect("it is there");
    }

    /// The status of each member, by name.
    pub fn members(&mut self) -> BTreeMap<String, String> {
        self.send("members", b"").expect("it is there");
        let body = Value::of(&self.receive(2).expect("it answers")[1]);
        let shown = |member: &Value| (member.get("Name").text(), member.get("Status").text());
        body.get("Members").list().iter().map(shown).collect()
    }

    /// Sends a command with this encoded body.
    fn send(&mut self, command: &str, body: &[u8]) -> Option<()> {
        // The sequence number stays below 128, so that msgpack encodes it as one byte.
        self.sequence = self.sequence % 100 + 1;
        // msgpack for the header `{"Command": command, "Seq": sequence}`.
        let mut request = b"\x82\xa7Command".to_vec();
        request.push(0xa0 | u8::try_from(command.len()).ok()?);
        request.extend_from_slice(command.as_bytes());
        request.extend_from_slice(&[0xa3, b'S', b'e', b'q', self.sequence]);
        request.extend_from_slice(body);
        self.stream.write_all(&request).ok()
    }

    /// Reads the next `count` msgpack objects.
    fn receive(&mut self, count: usize) -> Option<Vec<Vec<u8>>> {
        let mut buffer = [0; 65_536];
        loop {
            let mut parts = split(&self.received);
            if parts.len() >= count {
                parts.truncate(count);
                self.received.drain(..parts.iter().map(Vec::len).sum::<usize>());
                return Some(parts);
            }
            let read = self.stream.read(&mut buffer).ok()?;
            if read == 0 {
                return None;
            }
            self.received.extend_from_slice(&buffer[..read]);
        }
    }
}
