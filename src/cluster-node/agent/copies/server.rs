//! Accepts the connections of a holder's store, on the mesh's interface only. Each request gets a thread, which ends
//! with it.

use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt::BindToDevice};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::http::{self, Request, Response};
use super::peers::Peers;
use super::{responder, rest};
use mesh::Identity;
use node::Paths;
use upkeep::copies::messages::PORT;

/// restic opens five connections at once. Further ones wait in the backlog.
const MAX_CONNECTIONS: usize = 64;
const BACKLOG: u32 = 128;
/// The time in which a client that is not known yet has to send its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Where the store listens. An interface that is created again has another index, and needs another socket.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Binding {
    pub address: Ipv4Addr,
    pub interface: String,
    pub index: u32,
}

/// Dropping it closes the port.
pub(super) struct Server {
    pub binding: Binding,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    pub(super) fn start(paths: &Paths, identity: Arc<Identity>, binding: Binding) -> io::Result<Server> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        // Binding the address is not enough: the kernel also accepts packets for it on other interfaces.
        setsockopt(&socket, BindToDevice, &OsString::from(&binding.interface))?;
        socket.bind((binding.address, PORT).into())?;

        let task = tokio::spawn(accept(socket.listen(BACKLOG)?, paths.clone(), identity));
        Ok(Server { binding, task })
    }
}

async fn accept(listener: TcpListener, paths: Paths, identity: Arc<Identity>) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, SocketAddr::V4(from))) => {
                tokio::spawn(receive(stream, *from.ip(), paths.clone(), Arc::clone(&identity), slot));
            }
            // The process may have no free descriptor.
            _ => sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// A connection that fails is closed without a message here: the client reports it, and tries again.
async fn receive(
    mut stream: tokio::net::TcpStream,
    from: Ipv4Addr,
    paths: Paths,
    identity: Arc<Identity>,
    slot: OwnedSemaphorePermit,
) {
    let Ok(Some(request)) = timeout(HEAD_TIMEOUT, Request::read(&mut stream)).await else { return };
    let Ok(stream) = http::blocking(stream) else { return };

    drop(thread::Builder::new().name("copies".to_owned()).spawn(move || {
        if let Ok(peers) = Peers::with(&paths, identity) {
            drop(respond(&paths, &peers, from, &request, &stream).send(&request, &stream));
        }
        drop(slot);
    }));
}

fn respond(paths: &Paths, peers: &Peers, from: Ipv4Addr, request: &Request, stream: &TcpStream) -> Response {
    let refusal = || Response::empty("401 Unauthorized");
    if request.is_message() {
        return responder::respond(paths, peers, from, &request.received).map_or_else(refusal, Response::of);
    }

    let Some(client) = request.login.as_ref().and_then(|(user, login)| peers.authenticate(user, login, from)) else {
        return refusal();
    };
    let mut body = request.body(stream);
    let response = rest::respond(paths, peers, client, request, &mut body);

    // Closing a socket with unread bytes resets the connection, and the client would miss the refusal.
    drop(io::copy(&mut body, &mut io::sink()));
    response
}
