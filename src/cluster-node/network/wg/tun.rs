//! The TUN device of the WireGuard implementation in user space. The kernel passes several packets of one connection as
//! one, and accepts them in that form: a system call per packet would take most of the time.

use std::io;
use std::sync::Arc;

use gotatun::packet::{Ip, Packet, PacketBufPool};
use gotatun::tun::{IpRecv, IpSend, MtuWatcher};
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::JoinHandle;
use tun_rs::{AsyncDevice, DeviceBuilder};

use super::gro::MergedPacket;
use super::gso::PacketSplitter;

/// The TUN device, divided into the ends that the WireGuard library needs.
pub struct Tun {
    /// Writes packets from the mesh to the device.
    pub writer: Writer,
    /// Reads packets for the mesh from the device.
    pub reader: Reader,
    /// Must be updated when the MTU changes.
    pub mtu: watch::Sender<u16>,
}

impl Tun {
    /// Creates the device `name`, which is down at first.
    ///
    /// # Errors
    /// The errors of `/dev/net/tun`; `EBUSY` if another process uses the device.
    pub fn create(name: &str) -> io::Result<Tun> {
        let device = DeviceBuilder::new().name(name).offload(true).inherit_enable_state().build_async()?;
        let mtu = watch::Sender::new(device.mtu()?);
        let device = Arc::new(device);
        let writer = Writer::new(Arc::clone(&device));
        let watcher = mtu.subscribe().into();
        let reader = Reader { device, splitter: PacketSplitter::default(), mtu: watcher };
        Ok(Tun { writer, reader, mtu })
    }
}

/// Writes packets to the device. Merges consecutive packets of one connection.
pub struct Writer {
    shared: Arc<Shared>,
    /// The task that writes the last packets of a burst.
    flush: JoinHandle<()>,
}

/// The state shared by [`Writer`] and its task.
struct Shared {
    device: Arc<AsyncDevice>,
    merged: Mutex<MergedPacket>,
    /// Signals that `merged` contains a packet.
    pending: Notify,
}

impl Writer {
    fn new(device: Arc<AsyncDevice>) -> Writer {
        let shared = Arc::new(Shared { device, merged: Mutex::default(), pending: Notify::new() });
        let task_shared = Arc::clone(&shared);
        // This task runs when the sending task has no more packets.
        let flush = tokio::spawn(async move {
            loop {
                task_shared.pending.notified().await;
                let mut merged = task_shared.merged.lock().await;
                // If the error persists, the next packet reports it.
                let _ = task_shared.write(&mut merged).await;
            }
        });
        Writer { shared, flush }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.flush.abort();
    }
}

impl Shared {
    /// Writes the packets in `merged` and clears it.
    async fn write(&self, merged: &mut MergedPacket) -> io::Result<()> {
        let written = match merged.finish() {
            [] => Ok(0),
            bytes => self.device.send(bytes).await,
        };
        merged.clear();
        written.map(drop)
    }
}

impl IpSend for Writer {
    async fn send(&mut self, packet: Packet<Ip>) -> io::Result<()> {
        let packet = packet.into_bytes();
        let mut merged = self.shared.merged.lock().await;
        if merged.add(&packet) {
            if merged.count() == 1 {
                self.shared.pending.notify_one();
            }
            return Ok(());
        }

        // The packet cannot be merged: the earlier ones are written, and it becomes the first of the next.
        let written = self.shared.write(&mut merged).await;
        merged.add(&packet);
        self.shared.pending.notify_one();
        match written {
            Err(error) if is_gone(&error) => Err(error),
            // A packet that the kernel refuses is dropped, as on any link.
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Whether the error means that the device was deleted.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EBADF | libc::EBADFD | libc::ENODEV))
}

/// Reads packets from the device.
pub struct Reader {
    device: Arc<AsyncDevice>,
    splitter: PacketSplitter,
    mtu: MtuWatcher,
}

impl IpRecv for Reader {
    async fn recv<'a>(&'a mut self, _: &mut PacketBufPool) -> io::Result<impl Iterator<Item = Packet<Ip>> + Send + 'a> {
        let length = self.device.recv(&mut self.splitter.buffer).await;
        // The library treats errors of some kinds as the end of the device. So every error but a deleted device gets
        // the kind `Other`.
        let length = length.map_err(|error| if is_gone(&error) { error } else { io::Error::other(error) })?;
        Ok(self.splitter.packets(length))
    }

    fn mtu(&self) -> MtuWatcher {
        self.mtu.clone()
    }
}
