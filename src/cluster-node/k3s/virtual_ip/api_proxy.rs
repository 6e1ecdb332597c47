//! On an agent that holds the virtual IP, forwards the connections to the API through the mesh. TLS ends at the server.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{Id, JoinSet};
use tokio::time::{sleep, timeout};

use k3s_policy::Role;
use k3s_policy::configuration::API_PORT;
use network::report::Document;
use node::Paths;

/// Limits on connections. Clients must not use up the agent's 1,024 file descriptors, and one client must not use up
/// all connections.
const MAX_CONNECTIONS: usize = 128;
const MAX_CONNECTIONS_PER_CLIENT: usize = 64;
const MAX_TRIED_SERVERS: usize = 5;
/// The next server is tried as well if a server has not answered in this time.
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection to a dead host ends after this many seconds.
const DEAD_PEER_SECS: u32 = 30;
/// The type of the TLS record with which a client begins.
const TLS_HANDSHAKE: u8 = 22;

/// Listens at `address`, which the host need not have yet.
pub(super) fn listen(address: Ipv4Addr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    // With `embedded-registry`, an agent of k3s listens on this port of all addresses, and also sets this option.
    socket.set_reuseport(true)?;
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    socket.bind((address, API_PORT).into())?;
    socket.listen(MAX_CONNECTIONS as u32)
}

/// Forwards connections until the future is dropped.
pub(super) async fn serve(paths: Paths, listener: TcpListener) {
    let mut connections = JoinSet::new();
    let mut clients = Vec::<(Id, IpAddr)>::new();
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(ATTEMPT_DELAY).await;
            continue;
        };
        while let Some(ended) = connections.try_join_next_with_id() {
            let ended_id = match ended {
                Ok((id, _)) => id,
                Err(error) => error.id(),
            };
            clients.retain(|(id, _)| *id != ended_id);
        }
        let of_client = clients.iter().filter(|(_, client)| *client == from.ip()).count();
        if clients.len() < MAX_CONNECTIONS && of_client < MAX_CONNECTIONS_PER_CLIENT {
            let task = connections.spawn(forward(paths.clone(), stream));
            clients.push((task.id(), from.ip()));
        }
    }
}

async fn forward(paths: Paths, mut client: TcpStream) -> io::Result<()> {
    let hello = timeout(HANDSHAKE_TIMEOUT, first_record(&mut client)).await??;
    let mut server = timeout(HANDSHAKE_TIMEOUT, first_to_answer(servers(&paths), hello)).await??;
    for stream in [&client, &server] {
        stream.set_nodelay(true)?;
        setsockopt(stream, sockopt::KeepAlive, &true)?;
        // The first probe comes after a third of `DEAD_PEER_SECS`, and four probes take a sixth each.
        setsockopt(stream, sockopt::TcpKeepIdle, &(DEAD_PEER_SECS / 3))?;
        setsockopt(stream, sockopt::TcpKeepInterval, &(DEAD_PEER_SECS / 6))?;
        setsockopt(stream, sockopt::TcpKeepCount, &4)?;
    }
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// Reads the ClientHello, which can be sent to several servers without an effect.
async fn first_record(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0; 5];
    client.read_exact(&mut header).await?;
    let [TLS_HANDSHAKE, _, _, length @ ..] = header else { return Err(ErrorKind::InvalidData.into()) };
    let mut body = vec![0; u16::from_be_bytes(length).into()];
    client.read_exact(&mut body).await?;
    Ok([&header[..], &body].concat())
}

/// The mesh addresses of the servers, the connected ones first.
fn servers(paths: &Paths) -> Vec<Ipv4Addr> {
    let mut peers = Document::read(paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
    peers.retain(|peer| peer.verified && peer.k3s.as_deref() == Some(Role::Server.word()));
    peers.sort_by_key(|peer| !peer.connected);
    peers.iter().filter_map(|peer| peer.address).take(MAX_TRIED_SERVERS).collect()
}

/// Connects to the first server that answers `hello`. A connection alone proves nothing, because the kernel accepts it
/// for a k3s that hangs.
async fn first_to_answer(servers: Vec<Ipv4Addr>, hello: Vec<u8>) -> io::Result<TcpStream> {
    let mut servers = servers.into_iter();
    let mut attempts = JoinSet::new();
    loop {
        if let Some(server) = servers.next() {
            attempts.spawn(greet(server, hello.clone()));
        }
        match timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            // No attempt is left: all servers have failed.
            Ok(None) => return Err(ErrorKind::HostUnreachable.into()),
            // An attempt has failed, or none has ended within the delay.
            Ok(Some(_)) | Err(_) => {}
        }
    }
}

async fn greet(server: Ipv4Addr, hello: Vec<u8>) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect((server, API_PORT)).await?;
    stream.write_all(&hello).await?;
    if stream.peek(&mut [0]).await? == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(stream) }
}
