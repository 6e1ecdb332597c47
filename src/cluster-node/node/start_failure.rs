//! Keeps the error of a command that brings the node up, so that the status can name it under any supervisor.

use std::io::ErrorKind;
use std::net::UdpSocket;

use crate::files::{self, Location};
use crate::state::serf_config::Gossip;
use crate::{Failure, Paths, sockets};
use findings::advice::RESTART;
use mesh::firewall::ports::Protocol;

/// The commands, in the order in which they run.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// `node-agent init`.
    Init,
    /// `node-agent wg0`.
    Interface,
    /// `node-agent k3s`, until it executes k3s.
    K3s,
}

impl Step {
    fn path(self, paths: &Paths) -> std::path::PathBuf {
        paths.start_failure(match self {
            Step::Init => "init",
            Step::Interface => "wg0",
            Step::K3s => "k3s",
        })
    }

    /// Stores or removes the error. The command also prints it, so a failed write is ignored.
    pub fn record(self, paths: &Paths, failure: Option<&Failure>) {
        let path = self.path(paths);
        match failure {
            // The error may quote node.yaml, which only root may read.
            Some(failure) if path.parent().is_some_and(std::path::Path::exists) => {
                drop(files::replace(&path, &failure.text, true, Location::Run));
            }
            Some(_) | None => drop(std::fs::remove_file(path)),
        }
    }

    /// The error of the last run, if that has failed.
    pub fn failure(self, paths: &Paths) -> Option<String> {
        let text = files::read(&self.path(paths)).ok().flatten()?;
        Some(text.to_string())
    }
}

/// Why gossip cannot bind its sockets, with the remedy.
pub fn gossip_obstacle(paths: &Paths) -> Option<String> {
    let Gossip { bind, rpc_addr, .. } = Gossip::read(paths).ok()?;
    let bind = bind?;

    let address = bind.ip();
    if UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
        let remedy = format!("correct discovery.bind_addr, {RESTART}");
        return Some(format!("gossip cannot start: this host does not have the address {address}; {remedy}"));
    }

    // A running gossip binds both its gossip port and its RPC port. If only one of them is bound, another program has
    // that port.
    let is_port_taken = sockets::is_taken(Protocol::Tcp, bind) || sockets::is_taken(Protocol::Udp, bind);
    let is_rpc_taken = sockets::is_taken(Protocol::Tcp, rpc_addr.parse().ok()?);

    let (port, remedy) = match (is_port_taken, is_rpc_taken) {
        (true, false) => (bind.port().to_string(), format!("stop it, or change discovery.bind_port, {RESTART}")),
        (false, true) => (rpc_addr, "stop it".to_owned()),
        _ => return None,
    };
    Some(format!("gossip cannot start: another program, which 'ss -lntup' names, has its port {port}; {remedy}"))
}
