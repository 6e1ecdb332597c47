//! A guest: a network namespace in which the stock `wg-quick` brings up the file of `node-agent guest add`.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::cluster::CONVERGENCE;
use crate::namespaces::{Node, no_kernel_wireguard, no_wireguard, receive};
use kit::network::Namespace;
use kit::within;

/// The time for one attempt to connect, and for a datagram to arrive.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// Why this host cannot run a guest; `None` if it can.
pub fn no_laptop() -> Option<String> {
    if let Some(reason) = no_wireguard() {
        return Some(reason);
    }

    // Only `--version` is safe: wireguard-go takes any other option for the name of an interface, and creates it.
    let lacks = |program: &str| Command::new(program).arg("--version").output().is_err();
    if lacks("wg-quick") {
        return Some("no wg-quick".to_owned());
    }
    if no_kernel_wireguard().is_some() && lacks("wireguard-go") {
        return Some("no wireguard-go".to_owned());
    }
    None
}

/// A computer whose tunnel ends with the test.
pub struct Laptop {
    pub namespace: Namespace,
    /// The name of its interface is unique, because the control sockets of all tests share one directory.
    pub interface: String,
    directory: PathBuf,
}

impl Laptop {
    /// A laptop without a network.
    pub fn new() -> Laptop {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let interface = format!("lap{}x{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let directory = kit::directory("laptop");
        fs::create_dir_all(&directory).expect("a directory");
        Laptop { namespace: Namespace::new(), interface, directory }
    }

    /// Runs `wg-quick up` with this file, in place of an earlier one.
    #[track_caller]
    pub fn up(&self, file: &str) {
        self.wg_quick("down");
        fs::write(self.file(), file).expect("its file");
        assert!(self.wg_quick("up"), "{}", kit::read(self.directory.join("log")).unwrap_or_default());
    }

    fn file(&self) -> PathBuf {
        self.directory.join(format!("{}.conf", self.interface))
    }

    fn wg_quick(&self, action: &str) -> bool {
        // wireguard-go stays in the background, and would hold a pipe open.
        let log = File::create(self.directory.join("log")).expect("a log");
        let mut command = Command::new("wg-quick");
        command.arg(action).arg(self.file()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.namespace.enter(|| command.status().expect("wg-quick")).success()
    }

    /// Whether a TCP connection to the mesh address of `node` soon carries full-size packets both ways.
    #[track_caller]
    pub fn reaches(&self, node: &Node) -> bool {
        let listener = node.namespace.enter(|| TcpListener::bind((node.address, 0))).expect("a listener");
        let target = listener.local_addr().expect("its address");
        let mut client = None;
        within(CONVERGENCE, || {
            client = self.namespace.enter(|| TcpStream::connect_timeout(&target, ATTEMPT_TIMEOUT)).ok();
            client.is_some()
        });
        let Some(client) = client else { return false };
        let carries = |mut from: &TcpStream, mut to: &TcpStream| {
            to.set_read_timeout(Some(CONVERGENCE)).expect("a timeout");
            from.write_all(&[7; 4000]).is_ok() && to.read_exact(&mut [0; 4000]).is_ok()
        };
        // The listener may also have connections from attempts that timed out on the laptop, so each is tried.
        let mut accepted = listener.incoming().flatten();
        accepted.any(|server| carries(&client, &server) && carries(&server, &client))
    }

    /// Whether one attempt to connect to `target` succeeds.
    pub fn connects(&self, target: (Ipv4Addr, u16)) -> bool {
        self.namespace.enter(|| TcpStream::connect_timeout(&target.into(), ATTEMPT_TIMEOUT)).is_ok()
    }

    /// Whether one datagram to `target` arrives at its port in `there`.
    #[track_caller]
    pub fn delivers(&self, target: (Ipv4Addr, u16), there: &Namespace) -> bool {
        let sink = there.bind(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, target.1)));
        sink.set_read_timeout(Some(ATTEMPT_TIMEOUT)).expect("a timeout");
        let socket = self.namespace.enter(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        socket.send_to(b"hello", SocketAddr::from(target)).expect("sent");
        receive(|| sink.recv(&mut [0; 8])).is_ok()
    }
}

impl Drop for Laptop {
    fn drop(&mut self) {
        self.wg_quick("down");
        let _ = fs::remove_dir_all(&self.directory);
    }
}
