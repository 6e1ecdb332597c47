//! The state of the main loop.

use std::net::IpAddr;

use tokio::sync::{mpsc, watch};

use super::interface::Interface;
use super::path_io::PathIo;
use crate::diagnostics::{Reasons, host_firewall};
use crate::membership::Performer;
use crate::removal::responder::Responder;
use crate::{alerts, gossip_client, own_record, shared_config};
use base::Time;
use cluster::Reconciler;
use cluster::membership::Setup;
use cluster::reconciler::{Event, OwnRecord};
use k3s_policy::address_change::LanWatch;
use mesh::keyring::Fingerprint;
use mesh::overlap::Overlap;
use mesh::record::Tags;
use network::firewall::GuestTable;
use network::probe::path_mtu;
use network::probe::udp_server::UdpServer;
use network::wg::{Changes, Settings};
use node::state::{advertised_name, expelled, keyring, serf_config};
use node::{Host, Node, Paths, clock};

/// The reconciler, and the files, sockets and tasks with which its actions are performed.
pub(crate) struct Agent<'a> {
    pub reconciler: Reconciler,
    pub paths: &'a Paths,
    pub node: &'a mut Node,
    /// The host in this iteration. k3s may have been enabled since `node` was loaded.
    pub host: Host,
    pub interface: &'a str,
    /// The channel on which tasks report to the reconciler.
    pub events: mpsc::Sender<Event>,
    /// The tags that gossip has to show for this node.
    pub tags: watch::Sender<Tags>,
    /// The address that gossip has to advertise for this node; `None` while the present one is right.
    pub advertise: watch::Sender<Option<IpAddr>>,
    /// The mesh addresses at which gossip has to reach members, by their names.
    pub detours: watch::Sender<Tags>,
    pub path_io: PathIo,
    pub membership: Performer,
    /// Gossip's reasons for not reaching other nodes.
    pub reasons: watch::Sender<Reasons>,
    pub keys: keyring::Reader,
    pub expelled: expelled::Reader,
    pub settings: Settings,
    pub link: Interface,
    pub guests: GuestTable,
    pub host_firewall: host_firewall::Monitor,
    pub changes: Option<Changes>,
    /// Whether `k3s::follow_address` has run since the interface got this mesh address.
    pub k3s_follows: bool,
    pub clock: clock::TimeStore,
    pub time_requests: UdpServer,
    pub summary_requests: UdpServer,
    pub alerts: alerts::task::Task,
    pub advertised_name: advertised_name::Follower,
    pub path_mtu: path_mtu::Prober,
    pub outputs: Outputs,
}

impl<'a> Agent<'a> {
    pub(crate) fn new(
        paths: &'a Paths,
        node: &'a mut Node,
        interface: &'a str,
        setup: Setup,
        events: mpsc::Sender<Event>,
    ) -> Agent<'a> {
        let host = Host::new(paths);
        let reconciler = Reconciler::new(
            clock::clocks(),
            node.own(),
            own_record::k3s_tags(paths, host.config_or_warn().unwrap_or(&node.config)),
            own_record::discovery(node),
            setup,
        );

        let tags = watch::Sender::new(reconciler.tags().clone());
        let advertise = watch::Sender::default();
        let mut responder = Responder::new(paths, &node.identity);
        let shared = shared_config::Task::spawn(paths, node);

        Agent {
            membership: Performer::start(
                paths,
                own(node, &tags, &advertise),
                events.clone(),
                Box::new(move |request| responder.respond(request).or_else(|| shared.respond(request))),
            ),
            tags,
            settings: Settings::of(node),
            advertised_name: advertised_name::Follower::start(&node.config),
            path_mtu: path_mtu::Prober::start(),
            alerts: alerts::task::Task::spawn(paths, &reconciler, &node.config),
            reconciler,
            paths,
            node,
            host,
            interface,
            events,
            advertise,
            detours: watch::Sender::default(),
            path_io: PathIo::default(),
            reasons: watch::Sender::default(),
            keys: keyring::Reader::new(paths.keyring()),
            expelled: expelled::Reader::new(paths),
            link: Interface::default(),
            guests: GuestTable::default(),
            host_firewall: host_firewall::Monitor::default(),
            changes: None,
            k3s_follows: false,
            clock: clock::TimeStore::new(paths),
            time_requests: UdpServer::default(),
            summary_requests: UdpServer::default(),
            outputs: Outputs::default(),
        }
    }
}

/// The connection data and channels for the tasks that talk to gossip.
pub(crate) fn own(
    node: &Node,
    tags: &watch::Sender<Tags>,
    advertise: &watch::Sender<Option<IpAddr>>,
) -> gossip_client::Own {
    gossip_client::Own {
        rpc: serf_config::RPC.to_owned(),
        // Without a key there is no serf.json, and gossip does not run.
        password: node.rpc_password().unwrap_or_default(),
        name: node.name.clone(),
        tags: tags.subscribe(),
        advertise: advertise.subscribe(),
        port: node.config.discovery.bind_port,
    }
}

/// Why the loop of one reconciler has ended.
pub(crate) enum End {
    Signal,
    /// This node continues at the mesh address of this record.
    Move(Box<OwnRecord>),
    SubnetFull,
}

/// The last value of each output, so that each change is written once.
#[derive(Default)]
pub(super) struct Outputs {
    /// Whether the names in `/etc/hosts` are those of the last membership.
    pub hosts_are_current: bool,
    /// An address or route of this host that overlaps the mesh.
    pub overlap: Option<Overlap>,
    /// The key in the last report, and when it last changed.
    pub key: Option<Fingerprint>,
    pub key_changed: Option<Time>,
    /// When the hosts with another key were last probed.
    pub probed: Option<Time>,
    /// The time from which a living member with this node's identity counts as a second computer.
    pub copy_proven_at: Option<Time>,
    pub restores: k3s::etcd::Follower,
    pub lan: LanWatch,
    /// The last message of `log_once`.
    pub last_message: String,
    /// The last status text sent to the supervisor.
    pub status: String,
    /// Whether readiness was reported to the supervisor.
    pub ready: bool,
    pub peers_json: String,
}
