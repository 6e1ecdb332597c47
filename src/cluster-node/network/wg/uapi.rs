//! WireGuard in user space, over its text protocol on a unix socket (wireguard.com/xplatform).

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;
use zeroize::{Zeroize, Zeroizing};

use base::UnixTime;
use mesh::Psk;
use mesh::address::parse_cidr;
use mesh::peers::{Observed, ObservedPeer, Operation, WgKey};

/// The directory where the `wg` program looks for sockets.
const SOCKET_DIRECTORY: &str = "/var/run/wireguard";

/// Time limit for an answer. The other process works in memory only.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const MAX_OPERATIONS_PER_REQUEST: usize = 256;

/// The path of the socket of the interface `name`.
pub fn socket(name: &str) -> PathBuf {
    Path::new(SOCKET_DIRECTORY).join(format!("{name}.sock"))
}

/// Whether a process listens at the socket. Without one the socket is a leftover.
pub async fn answers(socket: &Path) -> bool {
    timeout(REQUEST_TIMEOUT, UnixStream::connect(socket)).await.is_ok_and(|connected| connected.is_ok())
}

/// Whether this user may not connect to the socket.
pub fn is_forbidden(socket: &Path) -> bool {
    nix::unistd::access(socket, nix::unistd::AccessFlags::W_OK) == Err(nix::errno::Errno::EACCES)
}

/// Reads the state of the device. ENOENT or ECONNREFUSED if no process serves it.
pub async fn dump(socket: &Path) -> io::Result<Observed> {
    let text = ask(socket, "get=1\n\n").await?;
    parse_answer(&text)
}

/// Performs the operations in order, up to [`MAX_OPERATIONS_PER_REQUEST`] in one request.
pub async fn apply(socket: &Path, operations: &[Operation]) -> io::Result<()> {
    for request in requests(operations) {
        let text = ask(socket, &request).await?;
        parse_answer(&text)?;
    }
    Ok(())
}

/// Sets the private key, which must be clamped, and the port. `None` keeps the current one.
pub async fn configure(socket: &Path, key: Option<&Zeroizing<[u8; 32]>>, port: Option<u16>) -> io::Result<()> {
    let mut request = Zeroizing::new("set=1\n".to_owned());
    // A write to a string cannot fail.
    if let Some(key) = key {
        let _ = writeln!(request, "private_key={}", *Zeroizing::new(hex(&**key)));
    }
    if let Some(port) = port {
        let _ = writeln!(request, "listen_port={port}");
    }
    request.push('\n');
    let text = ask(socket, &request).await?;
    parse_answer(&text).map(drop)
}

/// Sends one request and returns the answer, without the empty line at its end.
async fn ask(socket: &Path, request: &str) -> io::Result<Zeroizing<String>> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut reader = BufReader::new(stream);
        let mut text = Zeroizing::new(String::new());
        loop {
            let before = text.len();
            if reader.read_line(&mut text).await? == 0 {
                return Err(io::Error::other("the device did not understand the request"));
            }
            if text.get(before..) == Some("\n") {
                return Ok(text);
            }
        }
    };
    timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut)))
}

/// Divides the operations into requests, in order. A key occurs only once in a request.
fn requests(operations: &[Operation]) -> Vec<Zeroizing<String>> {
    let mut all = Vec::new();
    let mut text = Zeroizing::new(String::new());
    let mut keys: BTreeSet<WgKey> = BTreeSet::new();
    for operation in operations {
        if keys.len() >= MAX_OPERATIONS_PER_REQUEST || keys.contains(operation.key()) {
            all.push(take_request(&mut text));
            keys.clear();
        }
        keys.insert(*operation.key());
        append_operation(&mut text, operation);
    }
    if !text.is_empty() {
        all.push(take_request(&mut text));
    }
    all
}

/// Makes a complete `set` request of the lines in `text`, and leaves `text` empty.
fn take_request(text: &mut Zeroizing<String>) -> Zeroizing<String> {
    let body = std::mem::take(text);
    Zeroizing::new(format!("set=1\n{}\n", body.as_str()))
}

/// Appends the lines of one operation.
fn append_operation(text: &mut String, operation: &Operation) {
    append_line(text, "public_key", &hex(&operation.key().0));
    let (endpoint, allowed, keepalive, psk) = match operation {
        Operation::Remove(_) => {
            append_line(text, "remove", &true);
            return;
        }
        Operation::Add(spec) => {
            let psk = if spec.psk.is_some() { Some(&spec.psk) } else { None };
            (spec.endpoint, Some(&spec.allowed), Some(spec.keepalive), psk)
        }
        Operation::Update { endpoint, allowed, keepalive, psk, .. } => {
            append_line(text, "update_only", &true);
            (*endpoint, allowed.as_ref(), *keepalive, psk.as_ref())
        }
    };

    if let Some(psk) = psk {
        // A key of zeros removes the preshared key.
        append_line(text, "preshared_key", &*Zeroizing::new(hex(psk.bytes())));
    }
    if let Some(endpoint) = endpoint {
        append_line(text, "endpoint", &endpoint);
    }
    if let Some(keepalive) = keepalive {
        append_line(text, "persistent_keepalive_interval", &keepalive);
    }
    if let Some(allowed) = allowed {
        append_line(text, "replace_allowed_ips", &true);
        for (address, prefix) in allowed {
            append_line(text, "allowed_ip", &format_args!("{address}/{prefix}"));
        }
    }
}

fn append_line(text: &mut String, key: &str, value: &dyn std::fmt::Display) {
    // A write to a string cannot fail.
    let _ = writeln!(text, "{key}={value}");
}

/// Parses an answer. Fails with the errno that the answer contains.
fn parse_answer(text: &str) -> io::Result<Observed> {
    let mut observed = Observed::default();
    for line in text.lines() {
        let Some((name, value)) = line.split_once('=') else { continue };
        match name {
            "errno" => match parse_value(name, value)? {
                0_i32 => {}
                code => return Err(io::Error::from_raw_os_error(code.abs())),
            },
            "private_key" => {
                let mut secret = unhex(value).ok_or_else(|| invalid_value(name))?;
                let public = x25519_dalek::PublicKey::from(&x25519_dalek::StaticSecret::from(secret));
                secret.zeroize();
                observed.public_key = Some(WgKey(public.to_bytes()));
            }
            "listen_port" => observed.port = parse_value(name, value)?,
            "public_key" => {
                let key = WgKey(unhex(value).ok_or_else(|| invalid_value(name))?);
                let endpoint = None;
                let allowed = Vec::new();
                observed.peers.push(ObservedPeer {
                    key,
                    endpoint,
                    allowed,
                    keepalive: 0,
                    psk: Psk::none(),
                    handshake: None,
                    rx: 0,
                    tx: 0,
                });
            }
            _ => {
                if let Some(peer) = observed.peers.last_mut() {
                    read(peer, name, value)?;
                }
            }
        }
    }
    Ok(observed)
}

/// Sets the value of `peer` that a line of the answer contains.
fn read(peer: &mut ObservedPeer, name: &str, value: &str) -> io::Result<()> {
    match name {
        "endpoint" => peer.endpoint = Some(parse_value(name, value)?),
        "preshared_key" => peer.psk = Psk::new(unhex(value).ok_or_else(|| invalid_value(name))?),
        "persistent_keepalive_interval" => peer.keepalive = parse_value(name, value)?,
        "last_handshake_time_sec" => {
            peer.handshake = match parse_value::<u64>(name, value)? {
                0 => None,
                seconds => Some(UnixTime::from_secs(seconds)),
            };
        }
        "rx_bytes" => peer.rx = parse_value(name, value)?,
        "tx_bytes" => peer.tx = parse_value(name, value)?,
        "allowed_ip" => peer.allowed.push(parse_cidr(value).ok_or_else(|| invalid_value(name))?),
        // Newer versions of the protocol have further names.
        _ => {}
    }
    Ok(())
}

fn parse_value<T: std::str::FromStr>(name: &str, value: &str) -> io::Result<T> {
    value.parse().map_err(|_| invalid_value(name))
}

/// The error for a value that cannot be parsed.
fn invalid_value(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the device answered with an invalid {name}"))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn unhex(text: &str) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    if text.len() != 64 {
        return None;
    }
    for (byte, digits) in key.iter_mut().zip(text.as_bytes().chunks(2)) {
        *byte = u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::{parse_answer, requests};
    use base::UnixTime;
    use mesh::Psk;
    use mesh::peers::{Observed, ObservedPeer, Operation, PeerSpec, WgKey};

    fn operations() -> Vec<Operation> {
        vec![
            Operation::Remove(WgKey([0x0a; 32])),
            Operation::Update {
                key: WgKey([0x0b; 32]),
                endpoint: Some("[fd00::2]:51820".parse().expect("an address")),
                allowed: None,
                keepalive: Some(25),
                psk: Some(Psk::none()),
            },
            Operation::Update {
                key: WgKey([0x0c; 32]),
                endpoint: None,
                allowed: Some(vec![]),
                keepalive: None,
                psk: None,
            },
            Operation::Add(PeerSpec {
                key: WgKey([0x0d; 32]),
                endpoint: Some("192.0.2.4:51820".parse().expect("an address")),
                allowed: vec![
                    ("10.42.0.4".parse().expect("an address"), 32),
                    ("fd12::4".parse().expect("an address"), 128),
                ],
                keepalive: 0,
                psk: Psk::new([0x5a; 32]),
            }),
        ]
    }

    #[test]
    fn operations_become_one_request() {
        let expected = "set=1
public_key=0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a
remove=true
public_key=0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b
update_only=true
preshared_key=0000000000000000000000000000000000000000000000000000000000000000
endpoint=[fd00::2]:51820
persistent_keepalive_interval=25
public_key=0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c
update_only=true
replace_allowed_ips=true
public_key=0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d0d
preshared_key=5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a
endpoint=192.0.2.4:51820
persistent_keepalive_interval=0
replace_allowed_ips=true
allowed_ip=10.42.0.4/32
allowed_ip=fd12::4/128

";
        let made = requests(&operations());
        assert_eq!(made.iter().map(|request| request.as_str()).collect::<Vec<_>>(), [expected]);
    }

    #[test]
    fn nothing_to_do_is_no_request() {
        assert!(requests(&[]).is_empty());
    }

    #[test]
    fn the_removal_and_the_addition_of_one_peer_are_separate_requests() {
        let spec = PeerSpec { key: WgKey([1; 32]), endpoint: None, allowed: vec![], keepalive: 0, psk: Psk::none() };

        let made_anew = requests(&[Operation::Remove(spec.key), Operation::Add(spec)]);

        assert_eq!(made_anew.len(), 2);
        for request in &made_anew {
            assert!(request.starts_with("set=1\n"), "{}", request.as_str());
            assert!(request.ends_with("\n\n"), "{}", request.as_str());
        }
    }

    #[test]
    fn many_operations_are_cut_and_none_is_lost() {
        let many: Vec<Operation> = (0..=255_u8)
            .flat_map(|high| (0..4_u8).map(move |low| (high, low)))
            .map(|(high, low)| {
                let mut key = [7; 32];
                key[0] = high;
                key[1] = low;
                Operation::Remove(WgKey(key))
            })
            .collect();

        let sizes: Vec<usize> = requests(&many).iter().map(|request| request.matches("remove=true").count()).collect();

        assert_eq!(sizes, [256, 256, 256, 256]);
    }

    #[test]
    fn an_answer_is_read() {
        let text = "private_key=0000000000000000000000000000000000000000000000000000000000000040
listen_port=51820
public_key=0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b
preshared_key=5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a
endpoint=192.0.2.2:51820
persistent_keepalive_interval=25
last_handshake_time_sec=1800000000
last_handshake_time_nsec=5
rx_bytes=7
tx_bytes=8
allowed_ip=10.42.0.2/32
allowed_ip=fd12::2/128
public_key=0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c0c
last_handshake_time_sec=0
a_key_of_tomorrow=1
errno=0

";
        let observed = parse_answer(text).expect("an answer");
        let clamped = {
            let mut key = [0; 32];
            key[31] = 0x40;
            x25519_dalek::PublicKey::from(&x25519_dalek::StaticSecret::from(key)).to_bytes()
        };
        let expected = Observed {
            public_key: Some(WgKey(clamped)),
            port: 51820,
            peers: vec![
                ObservedPeer {
                    key: WgKey([0x0b; 32]),
                    endpoint: Some("192.0.2.2:51820".parse().expect("an address")),
                    allowed: vec![
                        ("10.42.0.2".parse().expect("an address"), 32),
                        ("fd12::2".parse().expect("an address"), 128),
                    ],
                    keepalive: 25,
                    psk: Psk::new([0x5a; 32]),
                    handshake: Some(UnixTime::from_secs(1_800_000_000)),
                    rx: 7,
                    tx: 8,
                },
                ObservedPeer {
                    key: WgKey([0x0c; 32]),
                    endpoint: None,
                    allowed: vec![],
                    keepalive: 0,
                    psk: Psk::none(),
                    handshake: None,
                    rx: 0,
                    tx: 0,
                },
            ],
        };
        assert_eq!(observed, expected);
    }

    #[test]
    fn an_error_number_is_an_error() {
        for text in ["errno=98\n\n", "errno=-98\n\n"] {
            let error = parse_answer(text).expect_err("an error");
            assert_eq!(error.raw_os_error(), Some(libc::EADDRINUSE), "{text}");
        }
    }

    #[test]
    fn the_error_for_an_invalid_value_names_only_its_key() {
        for text in ["private_key=12\n", "listen_port=99999\n", "public_key=zz\n"] {
            let error = parse_answer(text).expect_err("an error").to_string();
            let name = text.split('=').next().expect("a key");
            assert_eq!(error, format!("the device answered with an invalid {name}"));
        }
    }
}
