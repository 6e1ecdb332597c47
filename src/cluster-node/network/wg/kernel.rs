//! WireGuard in the kernel, over generic netlink.
//!
//! The messages contain private keys: none may be printed with `{:?}`.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use futures_util::StreamExt;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkDeserializable, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable, Nla,
};
use netlink_packet_generic::GenlMessage;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute, WireguardCmd,
    WireguardDeviceFlags, WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use netlink_proto::ConnectionHandle;
use netlink_proto::sys::{AsyncSocket, SocketAddr, TokioSocket, protocols};
use netlink_sys::Socket;
use tokio::task::JoinHandle;
use zeroize::Zeroizing;

use base::UnixTime;
use mesh::Psk;
use mesh::peers::{Observed, ObservedPeer, Operation, PeerSpec, WgKey};

/// Maximum bytes of peers in one message. The length of an attribute has 16 bits, and nothing checks for an overflow.
/// Between small messages the kernel also releases the lock of the device.
const MAX_BATCH_BYTES: usize = 16 * 1024;

/// Maximum networks of one peer in one message. Each takes at most 40 bytes, so they fit into [`MAX_BATCH_BYTES`].
const MAX_NETWORKS_PER_MESSAGE: usize = 400;

/// Maximum number of reads of a device that changes while it is read.
const MAX_DUMP_ATTEMPTS: usize = 5;

/// A connection to the kernel's WireGuard. A task in the tokio runtime reads the answers to dumps.
pub struct Kernel {
    name: String,
    family: u16,
    /// A separate socket for changes: passing them through the task would cost more than the change itself.
    changes: Socket,
    handle: ConnectionHandle<GenlMessage<WireguardMessage>>,
    task: JoinHandle<()>,
}

impl Drop for Kernel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Kernel {
    /// Opens a connection for the device `name`, which need not exist yet. ENOENT if the kernel has no WireGuard.
    pub async fn open(name: &str) -> io::Result<Kernel> {
        let family = family().await?;
        let (handle, task) = connect()?;
        let changes = Socket::new(libc::NETLINK_GENERIC)?;
        changes.bind_auto()?;
        changes.connect(&netlink_sys::SocketAddr::new(0, 0))?;
        changes.set_nonblocking(true)?;
        // Without this option an error contains the whole request, which may have the private key.
        changes.set_cap_ack(true)?;
        changes.set_ext_ack(true)?;
        Ok(Kernel { name: name.to_owned(), family, changes, handle, task })
    }

    /// Reads the state of the device. ENODEV if there is no such interface, EOPNOTSUPP if it is not a WireGuard
    /// interface.
    pub async fn dump(&self) -> io::Result<Observed> {
        for _ in 0..MAX_DUMP_ATTEMPTS {
            let mut request = self.message(WireguardCmd::GetDevice, Vec::new());
            request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
            let answers = self.handle.request(request, SocketAddr::new(0, 0)).map_err(closed)?;
            if let Some(observed) = consistent_dump(answers.collect().await)? {
                return Ok(observed);
            }
        }
        Err(io::Error::new(io::ErrorKind::Interrupted, "it changes while it is read"))
    }

    /// Sets the private key, which must be clamped, and the port. `None` keeps the current one.
    pub fn configure(&self, key: Option<&Zeroizing<[u8; 32]>>, port: Option<u16>) -> io::Result<()> {
        let mut attributes = Vec::new();
        attributes.extend(key.map(|key| WireguardAttribute::PrivateKey(**key)));
        attributes.extend(port.map(WireguardAttribute::ListenPort));
        self.set(attributes)
    }

    /// Removes all peers in one request. Deleting an interface that still has peers takes 12 ms for each.
    pub fn clear(&self) -> io::Result<()> {
        let attributes =
            vec![WireguardAttribute::Flags(WireguardDeviceFlags::ReplacePeers), WireguardAttribute::Peers(Vec::new())];
        self.set(attributes)
    }

    /// Performs the operations in order, in as few messages as the sizes allow.
    pub fn apply(&self, operations: &[Operation]) -> io::Result<()> {
        for batch in batches(operations) {
            self.set(vec![WireguardAttribute::Peers(batch)])?;
        }
        Ok(())
    }

    /// Changes the device, and returns the kernel's error. The kernel has performed the request and written its answer
    /// when `send` returns, so nothing here waits.
    fn set(&self, attributes: Vec<WireguardAttribute>) -> io::Result<()> {
        let mut request = self.message(WireguardCmd::SetDevice, attributes);
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK;
        request.finalize();
        let mut bytes = Zeroizing::new(vec![0; request.buffer_len()]);
        request.serialize(&mut bytes);

        self.changes.send(&bytes, 0)?;
        let (answer, _) = self.changes.recv_from_full()?;
        let answer = NetlinkMessage::<GenlMessage<WireguardMessage>>::deserialize(&answer).map_err(io::Error::other)?;
        match answer.payload {
            NetlinkPayload::Error(error) if error.code.is_some() => Err(error.to_io()),
            _ => Ok(()),
        }
    }

    /// A request with these attributes for this device.
    fn message(
        &self,
        cmd: WireguardCmd,
        attributes: Vec<WireguardAttribute>,
    ) -> NetlinkMessage<GenlMessage<WireguardMessage>> {
        let mut all = vec![WireguardAttribute::IfName(self.name.clone())];
        all.extend(attributes);
        let mut message = GenlMessage::from_payload(WireguardMessage { cmd, attributes: all });
        message.set_resolved_family_id(self.family);
        NetlinkMessage::from(message)
    }
}

/// The number of bytes that the kernel gets for the operations, if the interface's name has three letters.
pub fn weight(operations: &[Operation]) -> usize {
    batches(operations).into_iter().map(message_bytes).sum()
}

fn message_bytes(batch: Vec<WireguardPeer>) -> usize {
    let attributes = vec![WireguardAttribute::IfName("wg0".to_owned()), WireguardAttribute::Peers(batch)];
    let payload = WireguardMessage { cmd: WireguardCmd::SetDevice, attributes };
    NetlinkMessage::from(GenlMessage::from_payload(payload)).buffer_len()
}

/// Resolves WireGuard's generic netlink family id. This request loads the module.
async fn family() -> io::Result<u16> {
    let (handle, task) = connect::<GenlMessage<GenlCtrl>>()?;
    let query = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![GenlCtrlAttrs::FamilyName("wireguard".to_owned())] };
    let mut request = NetlinkMessage::from(GenlMessage::from_payload(query));
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK;
    let mut answers = handle.request(request, SocketAddr::new(0, 0)).map_err(closed)?;

    let mut found = Err(io::Error::from_raw_os_error(libc::ENOENT));
    while let Some(answer) = answers.next().await {
        match answer.payload {
            NetlinkPayload::InnerMessage(message) => {
                for attribute in message.payload.nlas {
                    if let GenlCtrlAttrs::FamilyId(id) = attribute {
                        found = Ok(id);
                    }
                }
            }
            NetlinkPayload::Error(error) if error.code.is_some() => found = Err(error.to_io()),
            _ => {}
        }
    }

    task.abort();
    found
}

type Connected<T> = (ConnectionHandle<T>, JoinHandle<()>);

/// Opens a connection, and starts the task that reads its answers.
fn connect<T>() -> io::Result<Connected<T>>
where
    T: std::fmt::Debug + NetlinkSerializable + NetlinkDeserializable + Unpin + Send + 'static,
{
    let (mut connection, handle, _) =
        netlink_proto::new_connection_with_socket::<T, TokioSocket>(protocols::NETLINK_GENERIC)?;
    let socket = connection.socket_mut().socket_ref();
    socket.set_cap_ack(true)?;
    socket.set_ext_ack(true)?;
    Ok((handle, tokio::spawn(connection)))
}

fn closed(_: netlink_proto::NetlinkProtoError) -> io::Error {
    io::Error::other("the netlink connection was closed")
}

/// Divides the operations into messages, in order. A key occurs only once in a message.
fn batches(operations: &[Operation]) -> Vec<Vec<WireguardPeer>> {
    let mut all: Vec<Vec<WireguardPeer>> = Vec::new();
    let mut keys: Vec<WgKey> = Vec::new();
    let mut bytes = 0;

    for operation in operations {
        for piece in pieces(operation) {
            // The header of an attribute has four bytes.
            let size = piece.value_len() + 4;
            match all.last_mut() {
                Some(batch) if bytes + size <= MAX_BATCH_BYTES && !keys.contains(operation.key()) => {
                    batch.push(piece);
                    bytes += size;
                }
                _ => {
                    all.push(vec![piece]);
                    keys.clear();
                    bytes = size;
                }
            }
            keys.push(*operation.key());
        }
    }
    all
}

/// One operation as entries for a peer: several if its networks do not fit into one message.
fn pieces(operation: &Operation) -> Vec<WireguardPeer> {
    match operation {
        Operation::Remove(key) => vec![WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(key.0),
            WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe),
        ])],
        Operation::Add(PeerSpec { key, endpoint, allowed, keepalive, psk }) => {
            let psk = if psk.is_some() { Some(psk) } else { None };
            peer_entries(*key, WireguardPeerFlags::empty(), *endpoint, Some(*keepalive), Some(allowed), psk)
        }
        // Only for existing peers: one that was removed in the meantime must not come back without addresses.
        Operation::Update { key, endpoint, allowed, keepalive, psk } => {
            peer_entries(*key, WireguardPeerFlags::UpdateOnly, *endpoint, *keepalive, allowed.as_ref(), psk.as_ref())
        }
    }
}

/// The entries that set these values of a peer. Networks beyond the first [`MAX_NETWORKS_PER_MESSAGE`] get entries of
/// their own.
fn peer_entries(
    key: WgKey,
    flags: WireguardPeerFlags,
    endpoint: Option<std::net::SocketAddr>,
    keepalive: Option<u16>,
    allowed: Option<&Vec<(IpAddr, u8)>>,
    psk: Option<&Psk>,
) -> Vec<WireguardPeer> {
    let replace = if allowed.is_some() { WireguardPeerFlags::ReplaceAllowedIps } else { WireguardPeerFlags::empty() };
    let mut first = vec![WireguardPeerAttribute::PublicKey(key.0), WireguardPeerAttribute::Flags(flags | replace)];
    first.extend(psk.map(|psk| WireguardPeerAttribute::PresharedKey(*psk.bytes())));
    first.extend(endpoint.map(WireguardPeerAttribute::Endpoint));
    first.extend(keepalive.map(WireguardPeerAttribute::PersistentKeepalive));

    let mut networks = allowed.map(Vec::as_slice).unwrap_or_default().chunks(MAX_NETWORKS_PER_MESSAGE);
    first.extend(networks.next().map(|chunk| WireguardPeerAttribute::AllowedIps(allowed_ips(chunk))));
    let mut peers = vec![WireguardPeer(first)];
    for chunk in networks {
        peers.push(WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(key.0),
            WireguardPeerAttribute::Flags(WireguardPeerFlags::UpdateOnly),
            WireguardPeerAttribute::AllowedIps(allowed_ips(chunk)),
        ]));
    }
    peers
}

fn allowed_ips(networks: &[(IpAddr, u8)]) -> Vec<WireguardAllowedIp> {
    networks.iter().map(allowed_ip).collect()
}

fn allowed_ip((address, prefix): &(IpAddr, u8)) -> WireguardAllowedIp {
    let family = match address {
        IpAddr::V4(_) => WireguardAddressFamily::Ipv4,
        IpAddr::V6(_) => WireguardAddressFamily::Ipv6,
    };
    WireguardAllowedIp(vec![
        WireguardAllowedIpAttr::Family(family),
        WireguardAllowedIpAttr::IpAddr(*address),
        WireguardAllowedIpAttr::Cidr(*prefix),
    ])
}

/// The state of the device from the answers to one request; `None` if it changed between two of them.
fn consistent_dump(answers: Vec<NetlinkMessage<GenlMessage<WireguardMessage>>>) -> io::Result<Option<Observed>> {
    let mut pieces = Vec::new();
    let mut changed = false;
    for answer in answers {
        changed |= answer.header.flags & NLM_F_DUMP_INTR != 0;
        match answer.payload {
            NetlinkPayload::InnerMessage(message) => pieces.push(message.payload.attributes),
            NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
            _ => {}
        }
    }
    if changed { Ok(None) } else { Ok(Some(merge_dump(pieces))) }
}

/// The state of the device from all messages of a dump. In a long dump a peer may be split: only its first part has all
/// attributes.
fn merge_dump(pieces: Vec<Vec<WireguardAttribute>>) -> Observed {
    let mut observed = Observed::default();
    let mut indices: BTreeMap<WgKey, usize> = BTreeMap::new();

    for attribute in pieces.into_iter().flatten() {
        match attribute {
            WireguardAttribute::PublicKey(key) => observed.public_key = Some(WgKey(key)),
            WireguardAttribute::ListenPort(port) => observed.port = port,
            WireguardAttribute::Peers(peers) => {
                for attributes in peers {
                    let Some(key) = key(&attributes) else { continue };
                    let index = *indices.entry(key).or_insert_with(|| {
                        observed.peers.push(empty_peer(key));
                        observed.peers.len() - 1
                    });
                    if let Some(peer) = observed.peers.get_mut(index) {
                        fill_peer(peer, attributes.0);
                    }
                }
            }
            // Wipes this copy of the private key.
            WireguardAttribute::PrivateKey(key) => drop(Zeroizing::new(key)),
            _ => {}
        }
    }
    observed
}

fn key(attributes: &WireguardPeer) -> Option<WgKey> {
    attributes.0.iter().find_map(|attribute| match attribute {
        WireguardPeerAttribute::PublicKey(key) => Some(WgKey(*key)),
        _ => None,
    })
}

/// A peer of which only the key is known.
fn empty_peer(key: WgKey) -> ObservedPeer {
    let psk = Psk::none();
    ObservedPeer { key, endpoint: None, allowed: Vec::new(), keepalive: 0, psk, handshake: None, rx: 0, tx: 0 }
}

/// Sets the values of `peer` that are among the attributes.
fn fill_peer(peer: &mut ObservedPeer, attributes: Vec<WireguardPeerAttribute>) {
    for attribute in attributes {
        match attribute {
            WireguardPeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(endpoint),
            WireguardPeerAttribute::PersistentKeepalive(seconds) => peer.keepalive = seconds,
            WireguardPeerAttribute::LastHandshake(at) => {
                peer.handshake = u64::try_from(at.seconds).ok().filter(|seconds| *seconds > 0).map(UnixTime::from_secs);
            }
            WireguardPeerAttribute::RxBytes(bytes) => peer.rx = bytes,
            WireguardPeerAttribute::TxBytes(bytes) => peer.tx = bytes,
            WireguardPeerAttribute::AllowedIps(networks) => peer.allowed.extend(networks.iter().filter_map(network)),
            WireguardPeerAttribute::PresharedKey(key) => peer.psk = Psk::new(key),
            _ => {}
        }
    }
}

fn network(attributes: &WireguardAllowedIp) -> Option<(IpAddr, u8)> {
    let mut address = None;
    let mut prefix = None;
    for attribute in &attributes.0 {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(ip) => address = Some(*ip),
            WireguardAllowedIpAttr::Cidr(length) => prefix = Some(*length),
            _ => {}
        }
    }
    Some((address?, prefix?))
}

#[cfg(test)]
mod tests {
    use super::{MAX_BATCH_BYTES, batches, consistent_dump, merge_dump, pieces};
    use base::UnixTime;
    use mesh::Psk;
    use mesh::peers::{Observed, ObservedPeer, Operation, PeerSpec, WgKey};
    use netlink_packet_core::{NLM_F_DUMP, NLM_F_DUMP_INTR, NetlinkMessage, Nla};
    use netlink_packet_generic::GenlMessage;
    use netlink_packet_wireguard::{
        WireguardAttribute, WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
        WireguardTimeSpec,
    };
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    fn spec(n: u32, allowed: Vec<(IpAddr, u8)>) -> PeerSpec {
        let mut key = [3; 32];
        key[..4].copy_from_slice(&n.to_be_bytes());
        let endpoint = Some("[2001:db8::1]:51820".parse().expect("an address"));
        PeerSpec { key: WgKey(key), endpoint, allowed, keepalive: 25, psk: Psk::none() }
    }

    fn v4(n: u32) -> (IpAddr, u8) {
        (Ipv4Addr::from_bits(n).into(), 32)
    }

    fn key(peer: &WireguardPeer) -> WgKey {
        super::key(peer).expect("a key")
    }

    fn networks(peer: &WireguardPeer) -> Vec<(IpAddr, u8)> {
        let lists = peer.0.iter().filter_map(|attribute| match attribute {
            WireguardPeerAttribute::AllowedIps(list) => Some(list),
            _ => None,
        });
        lists.flatten().map(|one| super::network(one).expect("a network")).collect()
    }

    fn flags(peer: &WireguardPeer) -> WireguardPeerFlags {
        let found = peer.0.iter().find_map(|attribute| match attribute {
            WireguardPeerAttribute::Flags(flags) => Some(*flags),
            _ => None,
        });
        found.unwrap_or(WireguardPeerFlags::empty())
    }

    #[test]
    fn no_message_nears_the_limit_and_no_peer_is_lost() {
        let operations: Vec<Operation> = (0..2000).map(|n| Operation::Add(spec(n, vec![v4(n)]))).collect();
        let batches = batches(&operations);
        for batch in &batches {
            let bytes = WireguardAttribute::Peers(batch.clone()).value_len();
            assert!(bytes <= MAX_BATCH_BYTES, "{bytes}");
        }
        let keys: Vec<WgKey> = batches.iter().flatten().map(key).collect();
        assert_eq!(keys, operations.iter().map(|operation| *operation.key()).collect::<Vec<_>>());
        assert!(batches.len() < 25, "{} messages", batches.len());
    }

    #[test]
    fn the_removal_and_the_addition_of_one_peer_are_separate_messages() {
        let spec = spec(1, vec![v4(1)]);
        let made = batches(&[Operation::Remove(spec.key), Operation::Add(spec)]);
        assert_eq!(made.len(), 2);
        assert_eq!(flags(&made[0][0]), WireguardPeerFlags::RemoveMe);
        assert_eq!(flags(&made[1][0]), WireguardPeerFlags::ReplaceAllowedIps);
    }

    #[test]
    fn an_update_says_only_what_it_changes() {
        let key = WgKey([4; 32]);
        let operation = Operation::Update { key, endpoint: None, allowed: None, keepalive: Some(0), psk: None };
        let expected = WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(key.0),
            WireguardPeerAttribute::Flags(WireguardPeerFlags::UpdateOnly),
            WireguardPeerAttribute::PersistentKeepalive(0),
        ]);
        assert_eq!(pieces(&operation), [expected]);

        let psk = Some(Psk::new([5; 32]));
        let operation = Operation::Update { key, endpoint: None, allowed: None, keepalive: None, psk };
        let expected = WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(key.0),
            WireguardPeerAttribute::Flags(WireguardPeerFlags::UpdateOnly),
            WireguardPeerAttribute::PresharedKey([5; 32]),
        ]);
        assert_eq!(pieces(&operation), [expected]);

        let operation = Operation::Update { key, endpoint: None, allowed: Some(vec![]), keepalive: None, psk: None };
        let expected = WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(key.0),
            WireguardPeerAttribute::Flags(WireguardPeerFlags::UpdateOnly | WireguardPeerFlags::ReplaceAllowedIps),
        ]);
        assert_eq!(pieces(&operation), [expected]);
    }

    #[test]
    fn many_networks_are_split_into_messages_and_only_the_first_replaces_the_list() {
        let all: Vec<(IpAddr, u8)> = (0..1000_u128).map(|n| (Ipv6Addr::from_bits(n).into(), 128)).collect();
        let batches = batches(&[Operation::Add(spec(1, all.clone()))]);
        assert_eq!(batches.len(), 3);
        let pieces: Vec<&WireguardPeer> = batches.iter().flatten().collect();
        assert_eq!(pieces.iter().flat_map(|piece| networks(piece)).collect::<Vec<_>>(), all);
        let first_flags = flags(pieces[0]);
        assert!(first_flags.contains(WireguardPeerFlags::ReplaceAllowedIps), "{first_flags:?}");
        assert!(pieces[1..].iter().all(|piece| flags(piece) == WireguardPeerFlags::UpdateOnly));
        for batch in batches {
            let batch_bytes = WireguardAttribute::Peers(batch).value_len();
            assert!(batch_bytes <= MAX_BATCH_BYTES, "{batch_bytes:?}");
        }
    }

    #[test]
    fn a_peer_that_a_dump_cut_in_two_is_joined() {
        let key = [5; 32];
        let first = WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(key),
            WireguardPeerAttribute::PresharedKey([5; 32]),
            WireguardPeerAttribute::PersistentKeepalive(25),
            WireguardPeerAttribute::LastHandshake(WireguardTimeSpec { seconds: 1_800_000_000, nano_seconds: 1 }),
            WireguardPeerAttribute::RxBytes(7),
            WireguardPeerAttribute::AllowedIps(super::allowed_ips(&[v4(1)])),
        ]);
        let rest = WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(key),
            WireguardPeerAttribute::AllowedIps(super::allowed_ips(&[v4(2)])),
        ]);
        let silent = WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey([6; 32]),
            WireguardPeerAttribute::LastHandshake(WireguardTimeSpec { seconds: 0, nano_seconds: 0 }),
        ]);

        let dump = vec![
            vec![
                WireguardAttribute::PrivateKey([9; 32]),
                WireguardAttribute::PublicKey([8; 32]),
                WireguardAttribute::ListenPort(51820),
                WireguardAttribute::Peers(vec![first]),
            ],
            vec![WireguardAttribute::Peers(vec![rest, silent])],
        ];

        let expected = Observed {
            public_key: Some(WgKey([8; 32])),
            port: 51820,
            peers: vec![
                ObservedPeer {
                    key: WgKey(key),
                    endpoint: None,
                    allowed: vec![v4(1), v4(2)],
                    keepalive: 25,
                    psk: Psk::new([5; 32]),
                    handshake: Some(UnixTime::from_secs(1_800_000_000)),
                    rx: 7,
                    tx: 0,
                },
                super::empty_peer(WgKey([6; 32])),
            ],
        };
        assert_eq!(merge_dump(dump), expected);
    }

    #[test]
    fn a_device_that_changed_while_it_was_read_is_read_again() {
        let answer = |flags: u16| {
            let attributes = vec![WireguardAttribute::ListenPort(51820)];
            let message = WireguardMessage { cmd: WireguardCmd::GetDevice, attributes };
            let mut answer = NetlinkMessage::from(GenlMessage::from_payload(message));
            answer.header.flags = flags;
            answer
        };
        let port = |answers| consistent_dump(answers).expect("no error").map(|observed| observed.port);
        assert_eq!(port(vec![answer(NLM_F_DUMP), answer(0)]), Some(51820));
        assert_eq!(port(vec![answer(0), answer(NLM_F_DUMP_INTR)]), None);
    }
}
