//! Asks the gossip of a cluster which nodes are alive, without joining it. A push/pull that names no node changes
//! nothing on the other side, and its reply lists all members.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::thread;
use std::time::Duration;

use base::rng::SplitMix64;
use gossip::Name;
use gossip::wire::push_pull::{NodeState, PushPull, State};
use gossip::wire::stream::{Incoming, Reply, Request};
use gossip::wire::{Key, Keyring, Layers, tags};
use k3s_policy::Role;
use upkeep::backup::node_restore::Living;

const TIMEOUT: Duration = Duration::from_secs(3);

/// The living nodes except `own_id`, according to any of the nodes at `addresses` that has this key.
pub(super) fn living(addresses: &[String], key: &[u8], own_id: Option<&str>) -> Vec<Living> {
    let Ok(keyring) = Key::new(key).and_then(Keyring::new) else { return Vec::new() };
    let mut all: Vec<NodeState> = Vec::new();
    thread::scope(|scope| {
        let threads = Vec::from_iter(addresses.iter().map(|address| scope.spawn(|| members(address, &keyring))));
        for thread in threads {
            if let Ok(Some(nodes)) = thread.join() {
                all.extend(nodes);
            }
        }
    });

    all.iter().filter_map(|node| as_living(node, own_id)).collect()
}

/// `None` if `node` is this node, or is dead.
fn as_living(node: &NodeState, own_id: Option<&str>) -> Option<Living> {
    let tags = tags::decode(&node.meta);
    let tag = |name: &str| tags.get(&Name::from(name)).map(Name::to_string);
    let is_own = own_id.is_some() && tag("id").as_deref() == own_id;
    let is_server = tag(k3s_policy::TAG).as_deref() == Some(Role::Server.word());
    if is_own || !matches!(node.state, State::Alive | State::Suspect) {
        return None;
    }
    Some(Living { name: node.name.to_string(), is_server })
}

/// Whether another host listens at `address`, and does not have this key.
pub(super) fn has_stranger(address: &str, key: &[u8]) -> bool {
    connect(address).is_some_and(|stream| is_remote(&stream)) && living(&[address.to_owned()], key, None).is_empty()
}

/// Whether the two ends of the connection have different addresses.
fn is_remote(stream: &TcpStream) -> bool {
    let local = stream.local_addr().ok().map(|it| it.ip());
    let peer = stream.peer_addr().ok().map(|it| it.ip());
    local != peer
}

fn connect(address: &str) -> Option<TcpStream> {
    let socket = address.to_socket_addrs().ok()?.next()?;
    TcpStream::connect_timeout(&socket, TIMEOUT).ok()
}

fn members(address: &str, keyring: &Keyring) -> Option<Vec<NodeState>> {
    let mut stream = connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;

    let layers = Layers { keyring: Some(keyring), compress: false };
    let mut nonce = SplitMix64(getrandom::u64().ok()?);
    stream.write_all(&Request::PushPull(PushPull::default()).encode(&layers, &mut nonce)).ok()?;

    let mut incoming = Incoming::<Reply>::new();
    let mut buffer = [0; 4096];
    loop {
        let length = stream.read(&mut buffer).ok()?;
        if length == 0 {
            return None;
        }
        match incoming.feed(buffer.get(..length)?, &layers).ok()? {
            Some(Reply::PushPull(state)) => return Some(state.nodes),
            Some(_) => return None,
            None => {}
        }
    }
}
