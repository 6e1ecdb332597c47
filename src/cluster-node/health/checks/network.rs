//! The checks of the network: an address, a peer, a pod and the channel.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use cluster::Status;
use config::Config;
use findings::{Finding, Kind, Severity};
use network::connection::current;
use network::probe::path_mtu;
use node::Paths;
use node::http::{Route, open_url};
use sys::socket::address::addresses;
use upkeep::upgrade::channel::{INDEX_NAME, MAX_INDEX_BYTES, file_url, parse_index};

/// The number of peers or pods that get a ping.
const MAX_TARGETS: usize = 32;
const CHANNEL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn address() -> Result<(), Finding> {
    if addresses().iter().any(|(name, address)| name != "lo" && !is_local(address)) {
        return Ok(());
    }
    let remedy = "check the cable, the DHCP server and the card's driver";
    Err(Finding::error(Kind::Network, "it-has-no-address", "it has no address", remedy))
}

/// Whether the address is a loopback or link-local one.
fn is_local(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local(),
    }
}

/// Checks that a peer answers a ping through the mesh. A node without peers fails too: after a boot without a network
/// it may know of none.
pub(super) fn peer(paths: &Paths) -> Result<(), Finding> {
    if let Ok(mut document) = current::read(paths) {
        // The connected peers come first, because only the first `MAX_TARGETS` get a ping.
        document.peers.sort_by_key(|peer| !peer.connected);
        let living = document.peers.iter().filter(|peer| peer.status == Status::Alive.word());
        if any_answers(Some(document.own.address), living.filter_map(|peer| peer.address)) {
            return Ok(());
        }
    }

    let text = "no peer answers through the mesh";
    Err(Finding::error(Kind::Tunnel, "no-peer-answers-through-the-mesh", text, "see 'node-agent status'"))
}

/// Checks that a pod of this node answers a ping. `None` if the node has no ready pod in the pod network.
pub(super) fn pods(paths: &Paths, config: &Config) -> Option<Result<(), Finding>> {
    if !config.is_k3s_enabled() {
        return None;
    }

    let (key, text) = match k3s::evidence::pod_addresses(paths, config) {
        Ok(pods) if pods.is_empty() => return None,
        Ok(pods) if any_answers(None, pods.iter().copied()) => return Some(Ok(())),
        Ok(_) => ("no-pod-of-this-node-answers-a-ping", "no pod of this node answers a ping".to_owned()),
        Err(cause) => {
            ("unable-to-list-the-pods-of-this-node", format!("unable to list the pods of this node: {cause}"))
        }
    };
    Some(Err(Finding::error(Kind::K3s, key, text, "see 'initctl logs k3s'")))
}

fn any_answers(source: Option<Ipv4Addr>, targets: impl Iterator<Item = Ipv4Addr>) -> bool {
    let Ok(runtime) = node::runtime() else { return false };
    runtime.block_on(path_mtu::any_answers(source, targets.take(MAX_TARGETS)))
}

pub(crate) fn channel(paths: &Paths, config: &Config) -> Option<Result<(), Finding>> {
    let url = file_url(config.upgrade().channel?, INDEX_NAME);
    let paths = paths.clone();
    let (sender, receiver) = mpsc::channel();

    // A download waits minutes for a silent server, so its thread is left to end by itself.
    drop(thread::Builder::new().spawn(move || sender.send(read_index(&paths, &url))));
    let read = receiver.recv_timeout(CHANNEL_TIMEOUT).unwrap_or_else(|_| Err("no answer; check its server".into()));
    Some(read.map_err(|cause| {
        let message = format!("unable to read the channel: {cause}");
        Finding::from_message(Severity::Warning, Kind::Upgrade, "unable-to-read-the-channel", message)
    }))
}

fn read_index(paths: &Paths, url: &str) -> base::Result<()> {
    let mut stream = open_url(paths, url, Route::Environment)?;
    let mut index = Vec::new();
    let mut buffer = [0; 1024];
    loop {
        let count = (stream.read)(&mut buffer)?;
        index.extend(buffer.iter().take(count));
        if count == 0 || index.len() as u64 > MAX_INDEX_BYTES {
            return parse_index(&index).map(drop);
        }
    }
}
