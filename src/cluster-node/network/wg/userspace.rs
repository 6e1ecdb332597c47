//! WireGuard in user space, for a kernel without it. This process is the device, and runs as long as the interface
//! exists.
//!
//! It has the same socket and protocol as every other implementation in user space, so that the `wg` program and
//! `node-agent start` can change it. A peer that is changed keeps its session.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use gotatun::device::configure::PeerStats;
use gotatun::device::uapi::command::{Get, Request, Set, SetPeer, SetUnset};
use gotatun::device::uapi::{UapiClient, UapiServer};
use gotatun::device::{Device, DeviceBuilder, Peer};
use gotatun::x25519::{PublicKey, StaticSecret};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, timeout};
use zeroize::Zeroizing;

use super::error::Error;
use super::link::Links;
use super::link_settings::MAX_USERSPACE_MTU;
use super::sockets::Sockets;
use super::tun::{Reader, Tun, Writer};
use super::{Changes, Settings, changes, uapi};
use node::{clock, notify};

const TUN_PATH: &str = "/dev/net/tun";

/// Maximum bytes of one request: about 20 000 peers.
const MAX_REQUEST_BYTES: u64 = 4 * 1024 * 1024;

const STOP_TIMEOUT: Duration = Duration::from_secs(2);

const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A session is renewed at this age (WireGuard's Rekey-After-Time).
const REKEY_AFTER_TIME: Duration = Duration::from_secs(120);

/// Timeout for sending handshake initiations. The answers are not waited for.
const HANDSHAKE_SEND_TIMEOUT: Duration = Duration::from_millis(50);

/// If a tick comes this much too late, the host or this process was suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_secs(30);

type Wireguard = Device<(Sockets, Writer, Reader)>;

/// The text of a request, and the channel for its answer.
type UapiRequest = (Zeroizing<String>, oneshot::Sender<Zeroizing<String>>);

/// Fails if no TUN device can be created here. A missing /dev/net/tun is created first.
pub fn possible() -> io::Result<()> {
    let open = || -> io::Result<File> { OpenOptions::new().read(true).write(true).open(TUN_PATH) };
    match open() {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => {
            // If the device node cannot be created, the error of the first `open` is returned: it says more.
            match create_tun_node() {
                Ok(()) => open().map(drop),
                Err(_) => Err(cause),
            }
        }
        opened => opened.map(drop),
    }
}

fn create_tun_node() -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create("/dev/net")?;
    // The TUN device has the major number 10 and the minor number 200.
    mknod(TUN_PATH, SFlag::S_IFCHR, Mode::from_bits_truncate(0o600), makedev(10, 200))?;
    Ok(())
}

/// Creates the device, and serves it until TERM or INT, or until the interface is taken down. Then the interface and
/// the socket are removed. `is_requested`: user space was requested, not chosen because the kernel has no WireGuard.
pub async fn serve(settings: &Settings, is_requested: bool, links: &Links) -> Result<(), Error> {
    let mut stop_signals =
        StopSignals::listen().map_err(|cause| Error::Refused("listening for signals".to_owned(), cause))?;
    let path = uapi::socket(&settings.interface);
    let listener = claim(&path).await?;
    let changes = changes(&settings.interface).await?;

    let served = async {
        let (client, server) = UapiServer::new();
        let Tun { writer, reader, mtu } =
            Tun::create(&settings.interface).map_err(|cause| tun_error(&settings.interface, cause))?;
        let device = DeviceBuilder::new()
            .with_uapi(server)
            .with_udp(Sockets::default())
            .with_ip_pair(writer, reader)
            .build()
            .await
            .map_err(|error| Error::Refused("making the device".to_owned(), io::Error::other(error)))?;

        configure(&device, settings).await?;
        let index = super::configure_new_link(settings, links).await?;

        let Settings { interface, address, prefix, .. } = settings;
        if is_requested {
            log::info!("{interface} is up in user space, as asked: {address}/{prefix}");
        } else {
            log::warn!(
                "this kernel has no WireGuard: {interface} is up in user space, several times slower, {address}/{prefix}; \
                 load the wireguard module on the host"
            );
        }
        if let Some(mtu) = settings.mtu.filter(|mtu| *mtu > MAX_USERSPACE_MTU) {
            log::warn!(
                "unable to give {interface} the MTU {mtu}: WireGuard in user space carries {MAX_USERSPACE_MTU} \
                 bytes at most, so its MTU is now {MAX_USERSPACE_MTU}; set networking.mtu to this value on every \
                 node, or larger packets to this node are lost"
            );
        }

        notify::ready("USERSPACE WireGuard");
        let served_link = ServedLink { settings, links, index, changes, mtu };
        if let Ok(Some(link)) = links.find(&settings.interface).await {
            served_link.set_mtu(link.mtu);
        }
        event_loop(device, client, &listener, &mut stop_signals, served_link).await
    }
    .await;

    remove(&path);
    // The interface disappears with the last descriptor of the device, which its tasks may keep open for a moment.
    if let Ok(Some(link)) = links.find(&settings.interface).await
        && settings.marked(&link)
    {
        let _ = links.delete(link.index).await;
    }
    served
}

/// The signals that end the device.
struct StopSignals {
    term: Signal,
    int: Signal,
}

impl StopSignals {
    fn listen() -> io::Result<StopSignals> {
        Ok(StopSignals { term: signal(SignalKind::terminate())?, int: signal(SignalKind::interrupt())? })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.term.recv() => {}
            _ = self.int.recv() => {}
        }
    }
}

/// The interface that this process serves, and the subscription to its changes.
struct ServedLink<'a> {
    settings: &'a Settings,
    links: &'a Links,
    index: u32,
    changes: Changes,
    /// Passes the MTU of the interface to the device.
    mtu: watch::Sender<u16>,
}

impl ServedLink<'_> {
    /// Passes the MTU to the device, if it has changed.
    fn set_mtu(&self, mtu: Option<u32>) {
        if let Some(mtu) = mtu.and_then(|mtu| u16::try_from(mtu).ok()) {
            self.mtu.send_if_modified(|known| {
                let has_changed = *known != mtu;
                *known = mtu;
                has_changed
            });
        }
    }

    /// Waits until the interface is taken down, which returns `Ok`, or deleted, which returns an error. The device
    /// itself does not always notice a deletion.
    async fn lost(&mut self) -> Result<(), Error> {
        loop {
            let subscribed = self.changes.next().await;
            let found = self.links.find(&self.settings.interface).await;
            match found.map_err(|cause| Error::refused("reading the link", cause))? {
                Some(link) if link.index == self.index => {
                    self.set_mtu(link.mtu);
                    if link.alias == Some(self.settings.removal_mark()) {
                        return Ok(());
                    }
                }
                _ => {
                    let cause = io::Error::other("it was deleted");
                    return Err(Error::Refused("the link is gone".to_owned(), cause));
                }
            }

            if !subscribed {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// The event loop. This process only waits here: for requests, signals, changes of the interface, and the next check
/// for idle sessions.
async fn event_loop(
    mut device: Wireguard,
    client: UapiClient,
    listener: &UnixListener,
    stop_signals: &mut StopSignals,
    mut served_link: ServedLink<'_>,
) -> Result<(), Error> {
    let (request_sender, mut requests) = mpsc::channel::<UapiRequest>(16);
    let mut ticks = tokio::time::interval(IDLE_CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_tick = clock::uptime();

    // This future outlives the iterations of the loop: if another event dropped it during a read, the change would be
    // lost.
    let lost = served_link.lost();
    tokio::pin!(lost);

    loop {
        tokio::select! {
            () = stop_signals.wait() => break,
            lost = &mut lost => {
                lost?;
                break;
            }
            () = device.wait() => {
                // The device fails when its interface is deleted. The message about the deletion may arrive later.
                if let Ok(lost) = timeout(STOP_TIMEOUT, &mut lost).await {
                    lost?;
                    break;
                }
                let cause = io::Error::other("it failed");
                return Err(Error::Refused("the device cannot go on".to_owned(), cause));
            }
            Ok((stream, _)) = listener.accept() => {
                drop(tokio::spawn(serve_connection(stream, request_sender.clone())));
            }
            Some((text, answer)) = requests.recv() => {
                let _ = answer.send(perform_request(&device, &client, &text).await);
            }
            _ = ticks.tick() => {
                let now = clock::uptime();
                let was_suspended = now > last_tick + IDLE_CHECK_INTERVAL + SUSPEND_THRESHOLD;
                last_tick = now;
                if was_suspended {
                    reset_sessions(&device).await?;
                }
                renew_idle_sessions(&device).await;
            }
        }
    }

    if timeout(STOP_TIMEOUT, device.stop()).await.is_err() {
        log::warn!("unable to stop the device within {} s; ending without it", STOP_TIMEOUT.as_secs());
    }
    Ok(())
}

/// Begins a handshake with each peer that has a keepalive and no recent session. The library renews a session only
/// after it has carried data, and gives up after 90 s without an answer. In contrast, the kernel's WireGuard renews
/// the session, or tries again, with each keepalive.
async fn renew_idle_sessions(device: &Wireguard) {
    let peers = device.read(async |reading| reading.peers().await).await;
    let idle = peers.iter().filter(|PeerStats { peer, stats, .. }| {
        let is_recent = stats.last_handshake.is_some_and(|age| age < REKEY_AFTER_TIME);
        peer.keepalive.is_some() && peer.endpoint.is_some() && !is_recent
    });
    // Errors do not matter: the peer may have been removed in the meantime, or be unreachable.
    join_all(idle.map(|known| timeout(HANDSHAKE_SEND_TIMEOUT, device.force_handshake(&known.peer.public_key)))).await;
}

/// Drops all sessions, and the packets that wait in the sockets. After a suspension the peers have other sessions, and
/// old handshakes from the sockets would overwrite the new ones.
async fn reset_sessions(device: &Wireguard) -> Result<(), Error> {
    device.suspend().await;
    let resumed = device.resume().await;
    resumed.map_err(|error| Error::Refused("going on after a suspension".to_owned(), io::Error::other(error)))?;
    log::info!("this host or process was suspended: the tunnels are made anew");
    Ok(())
}

/// Serves one connection. Each request and each answer ends with an empty line.
async fn serve_connection(stream: UnixStream, request_sender: mpsc::Sender<UapiRequest>) {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    loop {
        let mut text = Zeroizing::new(String::new());
        let mut limited = (&mut reader).take(MAX_REQUEST_BYTES);
        loop {
            let before = text.len();
            match limited.read_line(&mut text).await {
                Ok(0) | Err(_) => return,
                Ok(_) if text.get(before..) == Some("\n") => break,
                Ok(_) => {}
            }
        }
        text.pop();
        if text.is_empty() {
            continue;
        }

        let (answer, answered) = oneshot::channel();
        if request_sender.send((text, answer)).await.is_err() {
            return;
        }
        let Ok(reply) = answered.await else { return };
        if writer.write_all(reply.as_bytes()).await.is_err() {
            return;
        }
    }
}

/// Performs a request, and returns the text of the answer.
async fn perform_request(device: &Wireguard, client: &UapiClient, text: &str) -> Zeroizing<String> {
    let code = match text.parse() {
        Ok(Request::Get(_)) => match client.send(Get::default()).await {
            Ok(response) => return Zeroizing::new(format!("{response}\n")),
            Err(_) => libc::EIO,
        },
        Ok(Request::Set(set)) => change(device, set).await,
        Err(_) => libc::EINVAL,
    };
    Zeroizing::new(format!("errno={code}\n\n"))
}

/// Changes the device, and returns the errno. An existing peer is changed in place: the library's own server replaces
/// it, which ends its session.
async fn change(device: &Wireguard, set: Set) -> i32 {
    let changed = device
        .write(async |writing| {
            if set.replace_peers {
                writing.clear_peers();
            }
            if let Some(port) = set.listen_port {
                writing.set_listen_port(port);
            }
            if let Some(key) = set.private_key {
                writing.set_private_key(StaticSecret::from(key.0)).await;
            }

            let mark = match set.fwmark {
                Some(SetUnset::Set(mark)) => Some(mark.get()),
                Some(SetUnset::Unset) => Some(0),
                None => None,
            };
            if let Some(mark) = mark {
                writing.set_fwmark(mark)?;
            }

            for SetPeer { peer, remove, update_only, replace_allowed_ips, .. } in set.peers {
                let key = PublicKey::from(peer.public_key.0);
                if remove {
                    writing.remove_peer(&key).await;
                    continue;
                }

                // `None` keeps the preshared key, and `Some(None)` removes it.
                let secret = peer.preshared_key.map(|secret| match secret {
                    SetUnset::Set(secret) => Some(secret.0),
                    SetUnset::Unset => None,
                });
                let present = writing
                    .modify_peer(&key, |known| {
                        if replace_allowed_ips {
                            known.clear_allowed_ips();
                        }
                        known.add_allowed_ips(peer.allowed_ip.iter().copied());
                        if peer.endpoint.is_some() {
                            known.set_endpoint(peer.endpoint);
                        }
                        if peer.persistent_keepalive_interval.is_some() {
                            known.set_keepalive(peer.persistent_keepalive_interval);
                        }
                        if let Some(secret) = secret {
                            known.set_preshared_key(secret);
                        }
                    })
                    .await;

                // A peer with a key of zeros is ignored, as no node has that key. The kernel would accept it.
                if present || update_only || key.to_bytes() == [0; 32] {
                    continue;
                }
                let mut new = Peer::new(key).with_allowed_ips(peer.allowed_ip);
                new.endpoint = peer.endpoint;
                new.keepalive = peer.persistent_keepalive_interval;
                new.preshared_key = secret.flatten();
                writing.add_peer(new);
            }
            Ok::<(), gotatun::device::Error>(())
        })
        .await;

    match changed {
        Ok(Ok(())) => 0,
        Ok(Err(error)) | Err(error) => errno_of(&error),
    }
}

/// Sets the key and the port. This binds the sockets, so it fails if the port is taken.
async fn configure(device: &Wireguard, settings: &Settings) -> Result<(), Error> {
    let key = StaticSecret::from(*settings.clamped());
    let set = device
        .write(async |writing| {
            writing.set_listen_port(settings.port);
            writing.set_private_key(key).await;
        })
        .await;
    set.map_err(|error| match errno_of(&error) {
        libc::EADDRINUSE => Error::PortTaken(settings.port),
        code => Error::refused("binding the UDP sockets", io::Error::from_raw_os_error(code)),
    })
}

/// The errno for an error of the library.
fn errno_of(error: &gotatun::device::Error) -> i32 {
    match error {
        gotatun::device::Error::IoError(cause) | gotatun::device::Error::Bind(cause, _) => {
            cause.raw_os_error().unwrap_or(libc::EIO)
        }
        _ => libc::EINVAL,
    }
}

/// The error for a TUN device that could not be opened.
fn tun_error(name: &str, cause: io::Error) -> Error {
    match cause.raw_os_error() {
        Some(libc::EBUSY) => Error::Foreign(name.to_owned(), "another process holds it".to_owned()),
        _ => Error::refused("opening a TUN device", cause),
    }
}

/// Listens at the socket. Fails if another process answers there.
async fn claim(path: &Path) -> Result<UnixListener, Error> {
    let refused = |cause| Error::Refused(format!("listening at {}", path.display()), cause);
    if let Some(directory) = path.parent() {
        if let Some(above) = directory.parent() {
            DirBuilder::new().recursive(true).mode(0o755).create(above).map_err(refused)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(refused)?;
    }

    if uapi::answers(path).await {
        return Err(Error::Running(PathBuf::from(path)));
    }
    remove(path);
    let listener = UnixListener::bind(path).map_err(refused)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(refused)?;
    Ok(listener)
}

/// Removes the socket. It is not an error if it is gone already.
pub fn remove(path: &Path) {
    match std::fs::remove_file(path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
            log::warn!("unable to remove {}: {cause}; going on", path.display());
        }
        _ => {}
    }
}
