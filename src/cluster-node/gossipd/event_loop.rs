//! The event loop: waits for all descriptors and deadlines, passes events to the node, and performs the node's actions.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::event_handlers::{LocalNode, Scripts};
use crate::kernel_rng::KernelRng;
use crate::logger::Logger;
use crate::resolver::Resolver;
use crate::saver::Saver;
use crate::signals::Signals;
use crate::sockets::{Datagram, RpcListener, Stream, next_unreachable, receive};
use base::Time;
use base::logging::reason;
use gossip::node::{ConnectionId, Event, Node};
use gossip::rpc::Level;
use gossip::wire::tags::Tags;
use nix::errno::Errno;
use sys::clock::boottime;
use sys::poll::Wait;
use sys::socket::reply_source::ReplySources;
use sys::socket::sd_notify;

/// Maximum number of datagrams or connections that are accepted in a row.
const MAX_BATCH: usize = 64;
/// The delay before the next accept when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Size of the read buffer: no datagram is longer.
const READ_BUFFER_BYTES: usize = 65_536;

#[derive(Debug)]
pub(super) struct Connection {
    pub stream: Stream,
    pub connecting: bool,
}

/// Which signals cause a graceful leave.
#[derive(Clone, Copy, Debug)]
pub struct LeaveOn {
    pub interrupt: bool,
    pub terminate: bool,
}

/// The settings that a reload changes.
#[derive(Debug)]
pub struct Reloaded {
    pub level: Level,
    pub leaves: LeaveOn,
    /// The node's tags; `None` if a tags file holds them.
    pub tags: Option<Tags>,
    /// The event handlers.
    pub scripts: Vec<crate::event_handlers::Script>,
}

/// Converts an address for the socket: an IPv6 socket that also serves IPv4 (`v6`) needs IPv4 addresses mapped to IPv6.
pub(super) fn map_for_socket(v6: bool, to: SocketAddr) -> SocketAddr {
    match to.ip() {
        IpAddr::V4(ip) if v6 => SocketAddr::new(ip.to_ipv6_mapped().into(), to.port()),
        IpAddr::V4(_) | IpAddr::V6(_) => to,
    }
}

/// The node, and the sockets, files and processes that the loop uses for it.
pub struct Resources {
    /// The state machine.
    pub node: Node,
    /// Its random generator.
    pub rng: KernelRng,
    pub logger: Logger,
    /// The event handlers.
    pub scripts: Scripts,
    /// This node, as its scripts see it.
    pub own: LocalNode,
    pub udp: UdpSocket,
    /// The socket for datagrams to the broadcast address, if `udp` does not receive them.
    pub broadcast: Option<UdpSocket>,
    pub tcp: TcpListener,
    /// The listeners for clients.
    pub clients: Vec<RpcListener>,
    pub signals: Signals,
    pub resolver: Resolver,
    pub saver: Saver,
    pub has_tags_file: bool,
    pub leaves: LeaveOn,
    /// Reads the configuration again.
    pub reload: Box<dyn Fn() -> base::Result<Reloaded>>,
}

/// The current time of the boot-time clock, which all events of the node use.
pub fn now() -> Time {
    Time::from_nanos(boottime())
}

/// The address that the node advertises to the other members.
fn advertised(node: &Node) -> Option<SocketAddr> {
    node.serf().member(node.name())?.socket()
}

pub struct EventLoop {
    pub(super) resources: Resources,
    pub(super) connections: BTreeMap<ConnectionId, Connection>,
    /// Whether the UDP socket serves both IPv4 and IPv6.
    pub(super) v6: bool,
    pub(super) sources: ReplySources,
    /// The address that was last reported to the supervisor.
    reported: Option<SocketAddr>,
    wait: Wait,
    buffer: Vec<u8>,
    /// No connection is accepted before this time.
    accept_paused_until: Option<Time>,
    /// The deadline for flushing output before the exit, and the exit status.
    pub(super) end: Option<(Time, u8)>,
    /// The timeout of a leave that a signal has started.
    pub(super) leave_deadline: Option<Time>,
}

/// The index of each descriptor in the [`Wait`].
struct Watched {
    signals: usize,
    resolver: usize,
    saver: usize,
    udp: usize,
    broadcast: Option<usize>,
    tcp: Option<usize>,
    clients: Vec<usize>,
    scripts: Vec<usize>,
    connections: Vec<(ConnectionId, usize)>,
}

impl EventLoop {
    pub fn new(resources: Resources) -> EventLoop {
        EventLoop {
            v6: resources.udp.local_addr().is_ok_and(|own| own.is_ipv6()),
            reported: advertised(&resources.node),
            resources,
            connections: BTreeMap::new(),
            sources: ReplySources::default(),
            wait: Wait::default(),
            buffer: vec![0; READ_BUFFER_BYTES],
            accept_paused_until: None,
            end: None,
            leave_deadline: None,
        }
    }

    /// Runs until the node exits, and returns the exit status.
    pub fn run(&mut self) -> ExitCode {
        let code = self.serve();
        self.resources.saver.flush();
        code
    }

    fn serve(&mut self) -> ExitCode {
        loop {
            self.dispatch(Event::Tick);
            // A client whose output was written may have sent further requests.
            while self.write() {
                self.dispatch(Event::Tick);
            }
            self.report_address();

            let now = now();
            if self.leave_deadline.is_some_and(|until| until <= now) {
                self.log(Level::Err, "agent: Graceful leave timed out, quitting");
                return ExitCode::FAILURE;
            }
            if let Some((until, code)) = self.end
                && (until <= now || self.is_output_flushed())
            {
                return ExitCode::from(code);
            }

            let watched = self.watch(now);
            let deadlines = [
                self.resources.node.deadline(),
                self.accept_paused_until,
                self.leave_deadline,
                self.end.map(|(until, _)| until),
            ];
            let limit = deadlines.into_iter().flatten().min().map(|until| until.since(now));

            if let Err(errno) = self.wait.sleep(limit) {
                self.log(Level::Err, &format!("agent: unable to wait: {errno}"));
                // EX_SOFTWARE of sysexits.h.
                return ExitCode::from(70);
            }
            self.handle_ready(&watched);
        }
    }

    fn is_output_flushed(&self) -> bool {
        self.connections.keys().all(|conn_id| self.resources.node.output(*conn_id).is_empty())
    }

    /// Updates the status at the supervisor after the node has moved to another address.
    fn report_address(&mut self) {
        let node = &self.resources.node;
        if let Some(address) = advertised(node)
            && self.reported != Some(address)
        {
            let status = format!("STATUS=member {} at {address}", node.name());
            if sd_notify::notify(&status).is_ok() {
                self.reported = Some(address);
            }
        }
    }

    /// Passes an event to the node.
    pub(super) fn deliver(&mut self, event: Event<'_>) {
        self.resources.node.handle(now(), event, &mut self.resources.rng);
    }

    /// Passes an event to the node, and performs its actions.
    pub(super) fn dispatch(&mut self, event: Event<'_>) {
        self.deliver(event);
        self.perform_actions();
    }

    /// Performs the actions of the node until none is left.
    pub(super) fn perform_actions(&mut self) {
        while let Some(action) = self.resources.node.next() {
            self.perform(action);
        }
    }

    /// Writes pending output on all connections, and closes the finished ones. Returns whether anything was written.
    fn write(&mut self) -> bool {
        let conn_ids: Vec<_> = self.connections.keys().copied().collect();
        let mut wrote = false;
        for conn_id in conn_ids {
            wrote |= self.write_to(conn_id);
        }
        self.perform_actions();
        wrote
    }

    /// Writes the pending output of a connection, and closes it if it is finished. Returns whether anything was
    /// written.
    fn write_to(&mut self, conn_id: ConnectionId) -> bool {
        let mut wrote = false;
        while let Some(connection) = self.connections.get(&conn_id).filter(|connection| !connection.connecting) {
            let output = self.resources.node.output(conn_id);
            if output.is_empty() {
                if self.resources.node.is_finished(conn_id) {
                    self.disconnect(conn_id, None);
                }
                return wrote;
            }

            match connection.stream.write(output) {
                Ok(count) => {
                    wrote = true;
                    self.resources.node.wrote(conn_id, count);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return wrote,
                Err(error) => {
                    self.disconnect(conn_id, Some(&error));
                    return wrote;
                }
            }
        }

        wrote
    }

    /// Registers the descriptors to wait for.
    fn watch(&mut self, now: Time) -> Watched {
        if self.accept_paused_until.is_some_and(|until| until <= now) {
            self.accept_paused_until = None;
        }

        let Resources { node, signals, resolver, saver, udp, broadcast, tcp, clients, scripts, .. } = &self.resources;
        let wait = &mut self.wait;
        wait.clear();
        let accepting = self.accept_paused_until.is_none();
        let listeners: &[RpcListener] = if accepting { clients } else { &[] };
        let (reads, writes) = scripts.fds();

        let mut watch_input = |fd| wait.watch(fd, true, false);
        let mut watched = Watched {
            signals: watch_input(signals.fd()),
            resolver: watch_input(resolver.fd()),
            saver: watch_input(saver.fd()),
            udp: watch_input(udp.as_raw_fd()),
            broadcast: broadcast.as_ref().map(|socket| watch_input(socket.as_raw_fd())),
            tcp: if accepting { Some(watch_input(tcp.as_raw_fd())) } else { None },
            clients: listeners.iter().map(|listener| watch_input(listener.fd())).collect(),
            scripts: Vec::new(),
            connections: Vec::with_capacity(self.connections.len()),
        };

        if let Some(fd) = reads {
            watched.scripts.push(watch_input(fd));
        }
        if let Some(fd) = writes {
            watched.scripts.push(wait.watch(fd, false, true));
        }

        for (conn_id, connection) in &self.connections {
            let reads = !connection.connecting && node.wants_input(*conn_id);
            let writes = connection.connecting || !node.output(*conn_id).is_empty();
            watched.connections.push((*conn_id, wait.watch(connection.stream.fd(), reads, writes)));
        }
        watched
    }

    /// Handles the ready descriptors.
    fn handle_ready(&mut self, watched: &Watched) {
        let is_ready = |wait: &Wait, index: usize| wait.found(index) != (false, false);
        if is_ready(&self.wait, watched.udp) {
            let is_broadcast = false;
            self.receive(is_broadcast);
        }
        if watched.broadcast.is_some_and(|index| is_ready(&self.wait, index)) {
            let is_broadcast = true;
            self.receive(is_broadcast);
        }

        for (conn_id, index) in &watched.connections {
            if !is_ready(&self.wait, *index) {
                continue;
            }
            let readiness = self.wait.found(*index);
            self.handle_connection(*conn_id, readiness);
            // poll reports a broken connection even without `POLLIN`, so the loop would spin.
            if self.wait.broken(*index) && !self.resources.node.wants_input(*conn_id) {
                self.disconnect(*conn_id, None);
            }
        }

        if watched.tcp.is_some_and(|index| is_ready(&self.wait, index)) {
            self.accept();
        }
        for (at, index) in watched.clients.iter().enumerate() {
            if is_ready(&self.wait, *index) {
                self.accept_clients(at);
            }
        }

        if is_ready(&self.wait, watched.resolver) {
            for (id, found) in self.resources.resolver.take() {
                self.dispatch(Event::Resolved { lookup: id, found });
            }
        }
        if is_ready(&self.wait, watched.saver) {
            for saved in self.resources.saver.take() {
                self.report_write(saved);
            }
            self.perform_actions();
        }
        if watched.scripts.iter().any(|index| is_ready(&self.wait, *index)) {
            self.advance_scripts();
        }
        if is_ready(&self.wait, watched.signals) {
            for signal in self.resources.signals.take() {
                self.signal(signal);
            }
        }
    }

    /// Drains the ICMP error queue, then receives datagrams from the broadcast socket or from `udp`.
    fn receive(&mut self, is_broadcast: bool) {
        for _ in 0..MAX_BATCH {
            match next_unreachable(&self.resources.udp) {
                Ok(Some(to)) => self.dispatch(Event::PortUnreachable { to }),
                Ok(None) | Err(Errno::EINTR) => {}
                Err(_) => break,
            }
        }

        for _ in 0..MAX_BATCH {
            let socket = match &self.resources.broadcast {
                Some(broadcast) if is_broadcast => broadcast,
                _ => &self.resources.udp,
            };
            match receive(socket, &mut self.buffer) {
                Ok(Datagram { length, from, destination }) => {
                    let bytes = self.buffer.get(..length).unwrap_or_default();
                    let refused_before = self.resources.node.refused();
                    self.resources.node.handle(now(), Event::Datagram { from, bytes }, &mut self.resources.rng);
                    // Remembers to which local address the sender writes, so that replies come from that address. A
                    // datagram that the node has refused, as for a wrong key, must neither change a member's entry nor
                    // fill the table.
                    if let Some(destination) = destination
                        && self.resources.node.refused() == refused_before
                    {
                        self.sources.note(from, destination, Instant::now());
                    }
                    self.perform_actions();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // The error belongs to a datagram sent earlier; the next call may still receive one.
                Err(_) => {}
            }
        }
    }

    /// Handles a ready connection: the result of a connect, or received bytes. Then writes its output.
    fn handle_connection(&mut self, conn_id: ConnectionId, (readable, writable): (bool, bool)) {
        let Some(connection) = self.connections.get_mut(&conn_id) else { return };
        if connection.connecting {
            if !writable {
                return;
            }
            match connection.stream.error() {
                Ok(None) => {
                    connection.connecting = false;
                    self.dispatch(Event::Connected(conn_id));
                    self.write_to(conn_id);
                }
                Ok(Some(error)) | Err(error) => {
                    self.disconnect(conn_id, Some(&error));
                    self.perform_actions();
                }
            }
            return;
        }

        if readable && self.resources.node.wants_input(conn_id) {
            match connection.stream.read(&mut self.buffer) {
                Ok(0) => self.disconnect(conn_id, None),
                Ok(count) => {
                    let bytes = self.buffer.get(..count).unwrap_or_default();
                    self.resources.node.handle(now(), Event::Received { conn_id, bytes }, &mut self.resources.rng);
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => self.disconnect(conn_id, Some(&error)),
            }
            self.perform_actions();
        }
        self.write_to(conn_id);
    }

    /// Accepts connections of other nodes.
    fn accept(&mut self) {
        for _ in 0..MAX_BATCH {
            match self.resources.tcp.accept() {
                Ok((stream, from)) => {
                    if let Some(conn_id) = self.resources.node.accept(now(), from)
                        && let Ok(stream) = Stream::tcp(stream)
                    {
                        self.connections.insert(conn_id, Connection { stream, connecting: false });
                    }
                }
                Err(error) => return self.accept_failed(&error),
            }
        }
    }

    /// Accepts clients of the RPC.
    fn accept_clients(&mut self, at: usize) {
        for _ in 0..MAX_BATCH {
            let Some(clients) = self.resources.clients.get(at) else { return };
            match clients.accept() {
                Ok(stream) => {
                    if let Some(conn_id) = self.resources.node.client(now()) {
                        self.connections.insert(conn_id, Connection { stream, connecting: false });
                    }
                }
                Err(error) => return self.accept_failed(&error),
            }
        }
    }

    /// Handles a failed accept. If file descriptors are exhausted, accepting pauses, since the listener stays readable.
    fn accept_failed(&mut self, error: &io::Error) {
        let harmless = [ErrorKind::WouldBlock, ErrorKind::Interrupted, ErrorKind::ConnectionAborted];
        if !harmless.contains(&error.kind()) {
            self.accept_paused_until = Some(now() + ACCEPT_RETRY_DELAY);
            self.log(Level::Err, &format!("agent: unable to accept a connection: {}", reason(error)));
        }
        self.perform_actions();
    }
}
