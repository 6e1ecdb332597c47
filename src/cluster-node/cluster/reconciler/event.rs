//! The inputs and outputs of the reconciler: the time, events and actions.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::{Notice, OwnRecord};
use crate::sightings::Sightings;
use crate::{Member, membership, pathfinder};
use mesh::firewall::guests::GuestFilter;
use mesh::peers::{Observed, Operation};
use mesh::record::Tags;
use mesh::{Expelled, Keyring, Psk, WgKey};

/// What has happened, or the answer to an [`Action`].
#[derive(Debug)]
pub enum Event {
    /// The deadline has passed, or the report is outdated for a reason that only the caller knows.
    Wake,
    /// Gossip has accepted a connection. Its membership follows.
    GossipConnected,
    /// Gossip has stopped answering.
    GossipLost,
    /// The whole membership, with this node.
    Members(Vec<Member>),
    /// The node at this target accepted a connection, but refused the join.
    JoinRefused(String),
    /// The file of the keyring, of the expelled identities or of the k3s tag has changed.
    FilesChanged,
    /// The WireGuard interface, or the interface below it, has changed.
    LinkChanged,
    /// The peer with this key has answered a [`Probe`] at this endpoint.
    ProbeAnswered(WgKey, SocketAddr),
    /// The deadline of the paths has passed.
    PathTimer,
    /// The agent at this mesh address has sent a message.
    PathMessage(Ipv4Addr, pathfinder::Message),
    /// The answer to [`Action::ResolveJoinTargets`].
    JoinAddresses(Vec<IpAddr>),
    /// The answer to [`Action::ReadKeys`]. A value that could not be read is `None`, and the previous one stays.
    Keys {
        /// The keys of the cluster.
        keyring: Option<Keyring>,
        /// The identities that were expelled from the cluster.
        expelled: Option<Expelled>,
    },
    /// An event for the membership state machine.
    Membership(membership::Event),
    /// The answer to [`Action::InspectHost`].
    Host(Host),
    /// The stored seeds: the answer to [`Action::ReadSeeds`], and to [`Action::StoreSeeds`] if it succeeds.
    Seeds(Vec<String>),
    /// The targets of earlier runs of `node-agent join`: a second answer to [`Action::ReadSeeds`].
    Joined(Vec<String>),
    /// What an earlier agent has stored for [`Action::StoreSightings`]. It comes before the first membership.
    Sightings(Sightings),
    /// The answer to [`Action::LookUp`]: the name, and its addresses.
    LookedUp(String, Vec<SocketAddr>),
    /// The answer to [`Action::ReadK3sTag`].
    K3sTag(k3s_policy::TagValues),
    /// The answer to [`Action::CheckDevice`].
    DeviceChecked {
        /// The state of the device.
        observed: Observed,
        /// Whether the device runs in user space.
        userspace: bool,
    },
    /// The answer to [`Action::ReadDevice`].
    DeviceRead(Observed),
    /// The answer to [`Action::WriteDevice`].
    DeviceWritten,
    /// An action on the device has failed, and the caller has closed the device.
    DeviceFailed(DeviceFailure),
    /// The answer to [`Action::FilterGuests`]. The error has the cause and the remedy.
    GuestsFiltered(base::Result<()>),
    /// The answer to [`Action::Report`].
    Reported,
}

/// What the caller has to do. It passes the answer, if the action has one, before it asks for the next action.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Log this line.
    Log(Notice),
    /// Read the keyring and the expelled identities. The answer is [`Event::Keys`].
    ReadKeys,
    /// An action of the membership state machine.
    Membership(membership::Action),
    /// Read the addresses and routes of the host. The answer is [`Event::Host`].
    InspectHost,
    /// Read the stored seeds. The answer is [`Event::Seeds`].
    ReadSeeds,
    /// Store these seeds. The answer is [`Event::Seeds`]; without it the next membership causes another attempt.
    StoreSeeds(Vec<String>),
    /// Read the state of k3s on this node. The answer is [`Event::K3sTag`].
    ReadK3sTag,
    /// Store this record, so that neither the agent nor gossip announces an older one after a restart.
    StoreRecord(Box<OwnRecord>),
    /// Have gossip show these tags for this node, also after a restart of gossip.
    Announce(Tags),
    /// Have gossip show this node at this address, which the host has got.
    Advertise(IpAddr),
    /// Send a packet to each peer at the next checks of the device: a peer sends to the address from which it last
    /// received one.
    WakePeers,
    /// This node has lost its mesh address. Store this record, which has the next one, and start a new reconciler with
    /// it. This one is finished.
    Move(Box<OwnRecord>),
    /// This node has lost its mesh address, and the subnet has no free one. The reconciler is finished.
    SubnetFull,
    /// Have gossip join these addresses, without waiting for the result. A refusal is [`Event::JoinRefused`].
    Join(Vec<String>),
    /// Like [`Action::Join`], for a lost node. Gossip joins it only if it accepts connections again.
    Seek(String),
    /// Resolve this join target, without waiting for the result. The result arrives as [`Event::LookedUp`].
    LookUp(String),
    /// Store the sightings of the reconciler.
    StoreSightings,
    /// Recreate the interface, which another program has deleted.
    ReviveLink,
    /// Open the device if necessary, repair its interface, and read it. The answer is [`Event::DeviceChecked`] or
    /// [`Event::DeviceFailed`].
    CheckDevice,
    /// Read the open device. The answer is [`Event::DeviceRead`] or [`Event::DeviceFailed`].
    ReadDevice,
    /// Apply these operations to the open device. The answer is [`Event::DeviceWritten`] or [`Event::DeviceFailed`].
    WriteDevice(Vec<Operation>),
    /// Send a handshake to each endpoint of these silent peers. A reply is [`Event::ProbeAnswered`].
    Probe(Vec<Probe>),
    /// Apply these rules for guests, and let the interface forward their packets. The answer is
    /// [`Event::GuestsFiltered`].
    FilterGuests(GuestFilter),
    /// Apply these operations on guests to the open device. Only a failure is answered, by [`Event::DeviceFailed`].
    WriteGuests(Vec<Operation>),
    /// Send a message to the agent at this mesh address.
    SendPathMessage(Ipv4Addr, pathfinder::Message),
    /// Make the kernel forward packets between peers from now on.
    Forward,
    /// Have gossip reach the members with these names at these mesh addresses, also after a restart of gossip.
    Detour(BTreeMap<String, Ipv4Addr>),
    /// Look up these targets, without waiting for the result. The result arrives as [`Event::JoinAddresses`].
    ResolveJoinTargets(Vec<String>),
    /// Publish the state that the getters of the reconciler show. The answer is [`Event::Reported`].
    Report {
        /// Whether an action on the device has failed in this turn.
        device_failed: bool,
        /// Whether gossip has sent a membership since the last report.
        new_members: bool,
    },
}

/// The facts of the host that may change while the agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// Its addresses, in their canonical form.
    pub addresses: Vec<IpAddr>,
    /// The address at which the other nodes could reach it now; `None` while no route leads to one.
    pub routed: Option<IpAddr>,
    /// Its addresses on LANs, without the temporary ones of IPv6.
    pub lans: Vec<IpAddr>,
    /// An address to announce even if the host still has the announced one.
    pub better: Option<IpAddr>,
    /// The address of the DNS name that the node announces; `None` if it has no such name, or the name no address.
    pub named: Option<IpAddr>,
    /// Whether an etcd is registered under this node's mesh address, so that the node must keep the address.
    pub has_etcd: bool,
    /// Whether this node has left the cluster. It then has no tunnel, and joins no node by itself.
    pub has_left: bool,
}

/// The circumstances of a failed action on the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceFailure {
    /// Whether the device was open.
    pub was_open: bool,
    /// Whether an interface of the kernel has just been found missing.
    pub link_deleted: bool,
}

/// A silent peer with several endpoints.
#[derive(Debug, PartialEq, Eq)]
pub struct Probe {
    pub key: WgKey,
    /// The preshared key of its tunnel.
    pub psk: Psk,
    pub endpoints: Vec<SocketAddr>,
}
