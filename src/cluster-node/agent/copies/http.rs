//! One request of HTTP/1.1 on a connection, and its response.

use std::io::{self, Cursor, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::io::AsyncReadExt;

use base::text::number;

const MAX_HEAD_BYTES: usize = 8 << 10;
const MAX_HEADERS: usize = 32;
/// The limit of a message between nodes. It is read before its sender is known.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;
/// Timeout for each read from and write to a client that has logged in.
const IO_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Request {
    pub method: String,
    pub path: String,
    /// The user and the password.
    pub login: Option<(String, String)>,
    pub range: Option<String>,
    pub body_bytes: u64,
    /// The start of the body; all of it for a message.
    pub received: Vec<u8>,
}

impl Request {
    /// Reads the head, and the body of a message. This needs no thread, so a silent client costs little.
    pub(super) async fn read(stream: &mut tokio::net::TcpStream) -> Option<Request> {
        let mut bytes = Vec::with_capacity(MAX_HEAD_BYTES);
        let mut request = loop {
            if bytes.len() >= MAX_HEAD_BYTES || stream.read_buf(&mut bytes).await.ok()? == 0 {
                return None;
            }
            if let Some(request) = Request::parse(&bytes).ok()? {
                break request;
            }
        };

        if request.is_message() {
            let missing = request.body_bytes.min(MAX_MESSAGE_BYTES).saturating_sub(request.received.len() as u64);
            stream.take(missing).read_to_end(&mut request.received).await.ok()?;
        }
        Some(request)
    }

    /// `None` if the head is not complete yet.
    fn parse(bytes: &[u8]) -> Result<Option<Request>, httparse::Error> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut head = httparse::Request::new(&mut headers);
        let httparse::Status::Complete(length) = head.parse(bytes)? else { return Ok(None) };
        let header = |name: &str| {
            let found = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
            str::from_utf8(found.value).ok()
        };

        Ok(Some(Request {
            method: head.method.unwrap_or_default().to_owned(),
            path: head.path.unwrap_or_default().to_owned(),
            login: header("Authorization").and_then(parse_login),
            range: header("Range").map(str::to_owned),
            body_bytes: header("Content-Length").and_then(number).unwrap_or(0),
            received: bytes.get(length..).unwrap_or_default().to_vec(),
        }))
    }

    /// Whether it is from a node's agent, and not from its restic.
    pub(super) fn is_message(&self) -> bool {
        self.method == "POST" && self.path == "/"
    }

    pub(super) fn body<'a>(&'a self, stream: &'a TcpStream) -> impl Read + 'a {
        Read::take(Read::chain(self.received.as_slice(), stream), self.body_bytes)
    }
}

fn parse_login(header: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(header.strip_prefix("Basic ")?).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

/// Turns a connection into one for a thread.
pub(super) fn blocking(stream: tokio::net::TcpStream) -> io::Result<TcpStream> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    Ok(stream)
}

pub(super) struct Response {
    /// The code and its reason, which restic prints.
    pub status: &'static str,
    pub content_type: &'static str,
    pub length: u64,
    pub body: Box<dyn Read>,
}

impl Response {
    pub(super) const OK: &str = "200 OK";

    pub(super) fn empty(status: &'static str) -> Response {
        Response { status, ..Response::of(Vec::new()) }
    }

    pub(super) fn of(body: Vec<u8>) -> Response {
        let length = body.len() as u64;
        Response {
            status: Response::OK,
            content_type: "application/octet-stream",
            length,
            body: Box::new(Cursor::new(body)),
        }
    }

    pub(super) fn send(self, request: &Request, mut stream: &TcpStream) -> io::Result<()> {
        let Response { status, content_type, length, body } = self;
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(head.as_bytes())?;
        if request.method != "HEAD" {
            io::copy(&mut io::BufReader::with_capacity(128 << 10, body.take(length)), &mut stream)?;
        }
        Ok(())
    }
}
