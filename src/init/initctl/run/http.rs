//! The sockets of supervisord, and as much of HTTP/1.1 as XML-RPC needs.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::lchown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, UnixAddr};
use nix::sys::stat::{Mode, umask};

use import::host::parent;
use import::server::{Address, Login, Socket};

const MAX_BODY_BYTES: u64 = 1 << 20;
const MAX_HEAD_BYTES: u64 = 16 << 10;
const MAX_HEADERS: usize = 64;

pub(super) const BAD_REQUEST: &str = "400 Bad Request";
pub(super) const UNAUTHORIZED: &str = "401 Unauthorized";
pub(super) const NOT_FOUND: &str = "404 Not Found";

/// Waits for the next connection.
pub(super) type Accept = Box<dyn Fn() -> io::Result<OwnedFd> + Send>;

/// Looks `host` up in `/etc/hosts`. A static program has no resolver.
fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    let address = match host {
        "" => Some(Ipv4Addr::UNSPECIFIED),
        "localhost" => Some(Ipv4Addr::LOCALHOST),
        _ => host.parse().ok().or_else(|| from_hosts_file(host)),
    };
    let address = address.ok_or_else(|| io::Error::other("the host is neither an IPv4 address nor in /etc/hosts"))?;
    Ok(SocketAddr::new(IpAddr::V4(address), port))
}

fn from_hosts_file(host: &str) -> Option<Ipv4Addr> {
    let hosts = fs::read_to_string("/etc/hosts").ok()?;
    for line in hosts.lines() {
        let mut words = line.split('#').next()?.split_whitespace();
        let Some(Ok(address)) = words.next().map(str::parse::<Ipv4Addr>) else { continue };
        if words.any(|name| name.eq_ignore_ascii_case(host)) {
            return Some(address);
        }
    }
    None
}

/// Whether a client that connects to `address` reaches the server that listens on `server`. The two may differ: for
/// example, `/var/run` is usually a link to `/run`.
pub(super) fn leads_to(address: &Address, server: &Address) -> bool {
    let real = |path: &str| Some(fs::canonicalize(parent(path)).ok()?.join(Path::new(path).file_name()?));
    match (address, server) {
        _ if address == server => true,
        (Address::Unix(path), Address::Unix(server)) => real(path).is_some_and(|path| Some(path) == real(server)),
        (Address::Tcp(host, port), Address::Tcp(server, server_port)) if port == server_port => {
            let ips = [host, server].map(|host| resolve(host, *port).map(|address| address.ip()));
            let [Ok(ip), Ok(server_ip)] = ips else { return false };
            ip == server_ip || (ip.is_loopback() && server_ip.is_unspecified())
        }
        _ => false,
    }
}

/// Whether a server listens on `address`.
pub(super) fn is_in_use(address: &Address) -> bool {
    match address {
        Address::Unix(path) => UnixStream::connect(path).is_ok(),
        Address::Tcp(host, port) => resolve(host, *port)
            .and_then(TcpListener::bind)
            .is_err_and(|cause| cause.kind() == io::ErrorKind::AddrInUse),
    }
}

/// Opens `socket`. It changes the umask for a moment, so no other thread may run yet.
pub(super) fn listen(socket: &Socket) -> io::Result<Accept> {
    let path = match &socket.address {
        Address::Unix(_) if is_in_use(&socket.address) => return Err(io::ErrorKind::AddrInUse.into()),
        Address::Unix(path) => path,
        Address::Tcp(host, port) => {
            let listener = TcpListener::bind(resolve(host, *port)?)?;
            return Ok(Box::new(move || Ok(listener.accept()?.0.into())));
        }
    };
    // A failure of these two shows at the bind.
    drop(fs::create_dir_all(parent(path)));
    drop(fs::remove_file(path));

    let listener = socket::socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    // The file has its mode from the start. A later chmod would follow a link that has replaced it.
    let mask = umask(Mode::from_bits_truncate(!socket.mode & 0o777));
    let bound = UnixAddr::new(path.as_str()).and_then(|address| socket::bind(listener.as_raw_fd(), &address));
    umask(mask);
    bound?;

    // The socket listens only after the chown. Until then the mode applies to the group of this process, which must not
    // be able to connect.
    if let Some((user, group)) = socket.owner {
        lchown(path, Some(user), group)?;
    }
    socket::listen(&listener, Backlog::MAXCONN)?;
    let listener = UnixListener::from(listener);
    Ok(Box::new(move || Ok(listener.accept()?.0.into())))
}

/// A request whose login is right.
pub(super) struct Request {
    pub path: String,
    /// `None` unless it is a POST.
    pub body: Option<String>,
    /// Whether the client expects the connection to end after the response.
    pub is_last: bool,
}

/// Reads the next request. The error is the status of the refusal, or `None` at the end of the connection.
pub(super) fn read_request(
    reader: &mut BufReader<&File>,
    login: Option<&Login>,
) -> Result<Request, Option<&'static str>> {
    let mut head = Vec::new();
    let mut limited = reader.take(MAX_HEAD_BYTES);
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if limited.read_until(b'\n', &mut head).unwrap_or(0) == 0 {
            return Err((limited.limit() == 0).then_some("431 Request Header Fields Too Large"));
        }
    }

    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    if !matches!(request.parse(&head), Ok(httparse::Status::Complete(_))) {
        return Err(Some(BAD_REQUEST));
    }
    let header = |name: &str| {
        let found = request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        found.and_then(|header| str::from_utf8(header.value).ok()).unwrap_or_default()
    };

    let is_post = request.method == Some("POST");
    let length = if is_post { header("content-length").parse().map_err(|_| "411 Length Required")? } else { 0 };
    if length > MAX_BODY_BYTES {
        return Err(Some("413 Content Too Large"));
    }

    if header("expect").eq_ignore_ascii_case("100-continue") {
        reader.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n").map_err(|_| None)?;
    }

    if login.is_some_and(|login| !login.admits(header("authorization"))) {
        // The body is read first, because a client that is still writing would not see the refusal.
        drop(io::copy(&mut reader.take(length), &mut io::sink()));
        return Err(Some(UNAUTHORIZED));
    }

    let mut body = String::new();
    reader.take(length).read_to_string(&mut body).map_err(|_| BAD_REQUEST)?;
    Ok(Request {
        path: request.path.unwrap_or_default().to_owned(),
        body: is_post.then_some(body),
        is_last: request.version == Some(0) || header("connection").eq_ignore_ascii_case("close"),
    })
}

/// Sends a response with XML.
pub(super) fn respond(mut stream: &File, body: &str) -> io::Result<()> {
    let length = body.len();
    stream.write_all(
        format!("HTTP/1.1 200 OK\r\nContent-Type: text/xml\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes(),
    )
}

/// Sends the last response of a connection, which has only a `status`.
pub(super) fn refuse(mut stream: &File, status: &str) {
    let challenge = if status == UNAUTHORIZED { "WWW-Authenticate: Basic realm=\"default\"\r\n" } else { "" };
    drop(stream.write_all(
        format!("HTTP/1.1 {status}\r\n{challenge}Connection: close\r\nContent-Length: 0\r\n\r\n").as_bytes(),
    ));
}

/// Sends a call, and returns the body of the response.
pub(super) fn post(address: &Address, login: Option<&Login>, body: &str) -> io::Result<String> {
    let mut stream = File::from(match address {
        Address::Unix(path) => OwnedFd::from(UnixStream::connect(path)?),
        Address::Tcp(host, port) => TcpStream::connect(resolve(host, *port)?)?.into(),
    });
    let login = login.map(|login| format!("Authorization: {}\r\n", login.header())).unwrap_or_default();
    stream
        .write_all(format!("POST /RPC2 HTTP/1.0\r\n{login}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;

    let mut text = io::read_to_string(stream)?;
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    match (response.parse(text.as_bytes()), response.code) {
        (Ok(httparse::Status::Complete(length)), Some(200)) => Ok(text.split_off(length)),
        (_, Some(401)) => Err(io::Error::other("it refuses the login; give it with -u and -p, or in [supervisorctl]")),
        _ => Err(io::Error::other("it does not answer by XML-RPC")),
    }
}
