//! Runs the task that answers datagrams on a port of the mesh address.

use std::io::ErrorKind;
use std::net::Ipv4Addr;

use log::warn;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

use base::logging::reason;

/// The handle of the task that answers. Dropping it stops the task.
#[derive(Default)]
pub struct UdpServer {
    task: Option<JoinHandle<()>>,
    has_warned: bool,
}

impl Drop for UdpServer {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl UdpServer {
    /// Binds the port and spawns `respond`, unless the task runs already. The interface must have the address by now.
    /// `effect` ends the warning if the port cannot be bound.
    pub async fn listen<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        (address, port): (Ipv4Addr, u16),
        effect: &str,
        respond: impl FnOnce(UdpSocket) -> F,
    ) {
        if self.task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        match UdpSocket::bind((address, port)).await {
            Ok(socket) => self.task = Some(tokio::spawn(respond(socket))),
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable || self.has_warned => {}
            Err(error) => {
                self.has_warned = true;
                warn!("unable to bind {address}:{port}: {}; {effect}", reason(&error));
            }
        }
    }
}
