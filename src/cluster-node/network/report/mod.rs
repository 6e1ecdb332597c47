//! `/run/cluster-os/peers.json`: the last report of `node-agent start`, readable by all users.

pub mod missing;
mod old_peers;
mod peer;
pub mod staleness;
pub mod tunnel_state;

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv6Addr;

use serde::{Deserialize, Serialize};

use crate::firewall::drops::Drops;
use crate::wg::LinkStatus;
use base::duration::format_secs;
use base::{Time, UnixTime};
use cluster::member::claimed_id;
pub use cluster::reconciler::Lost;
use cluster::reconciler::Reconciler;
use cluster::sightings::Missing;
use cluster::{LocalNode, Member, Roster, Status, membership};
use findings::Findings;
use k3s_policy::condition::Condition;
use mesh::WgKey;
use mesh::endpoints::{SESSION_TIMEOUT, has_live_session};
use mesh::overlap::Overlap;
use mesh::peers::{Observed, ObservedPeer};
use mesh::record::{self, Tags};
use node::state::left;
use node::{Paths, files};
pub use peer::{Own, Peer};
use staleness::Freshness;
use tunnel_state::State;

pub const VERSION: u32 = 1;

/// The content of peers.json.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Document {
    /// [`VERSION`].
    pub version: u32,
    /// This node.
    #[serde(rename = "self")]
    pub own: Own,
    /// Number of members in each gossip state, including this node.
    pub gossip: BTreeMap<String, usize>,
    /// The addresses at which this node searches for others; empty if another node is alive.
    pub asking: Vec<String>,
    /// Since when no other node has answered; `None` if one answers.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "base::time::seconds")]
    pub alone_since: Option<Time>,
    /// Whether gossip searches the local networks for other nodes while this node is alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub searching: bool,
    /// The other members, by name.
    pub peers: Vec<Peer>,
    /// The members that gossip does not show as alive, the most recently seen first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
    /// What another firewall of this host drops on the interface.
    #[serde(default, skip_serializing_if = "Drops::is_none")]
    pub host_firewall_drops: Drops,
    /// What the agent's loop has found. `node-agent status` has all findings of the node here.
    #[serde(flatten)]
    pub findings: Findings,
    /// Possible reasons why gossip cannot reach other nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
    /// The one of `reasons` which says that another machine has this node's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_conflict: Option<String>,
    /// When gossip last answered.
    #[serde(default)]
    pub news: Freshness,
    /// The node that expelled this one from the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expelled_by: Option<String>,
    /// If this node has left the cluster: how it returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<String>,
    /// The state of this node's membership and key. Its problems are also in `findings`.
    #[serde(default)]
    pub membership: membership::Status,
    /// An address or route of this host that overlaps the mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
    /// The state of this node in Kubernetes, if k3s runs here. Only `node-agent status` asks for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Condition>,
    /// The virtual IP, if the node has one. Only `node-agent status` adds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_ip: Option<k3s_policy::virtual_ip::status::Status>,
    /// The version and upgrade status of the image, on a disk appliance. Only `node-agent status` adds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<String>,
    /// The state of a machine's channel, and of the test of its pods. Only `node-agent status` adds it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upgrade: Vec<String>,
    /// The line about this node's copy. `backup status --json` has its data.
    #[serde(skip)]
    pub copy: Option<String>,
    /// The state of the firewall, while the interface exists. Only `node-agent status` adds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firewall: Option<crate::firewall::Status>,
}

/// Whether the tunnel has received anything since gossip lost the member. If so, the member is still alive.
fn has_traffic_since(lost: Lost, seen: &ObservedPeer) -> bool {
    seen.rx > lost.rx || seen.handshake.is_some_and(|at| at > lost.at)
}

/// Whether `member` is gone, and its identity has another name now. Gossip keeps listing the former name for a day.
fn is_former_name(member: &Member, local: &LocalNode, roster: &Roster) -> bool {
    if member.status == Status::Alive {
        return false;
    }
    let Some(id) = claimed_id(member) else { return false };
    id == local.record.node_id || roster.verified().any(|peer| peer.record().node_id == id)
}

impl Document {
    /// Reads the last report; `None` if there is none.
    pub fn read(paths: &Paths) -> io::Result<Option<Document>> {
        // The report has an entry for each member, and may be larger than `files::read` accepts.
        let Some(bytes) = files::read_shared(&paths.peers_json())? else { return Ok(None) };
        let document = serde_json::from_str(&String::from_utf8_lossy(&bytes))?;
        Ok(Some(document))
    }

    /// Creates the document from the membership and the decisions of the roster. `ula` is this node's IPv6 address.
    /// [`Document::observe`] adds the state of the tunnels.
    pub fn new(
        local: &LocalNode,
        ula: Option<Ipv6Addr>,
        interface: &str,
        members: &[Member],
        roster: &Roster,
        targets: &[String],
    ) -> Document {
        let record = &local.record;
        let mut gossip = BTreeMap::new();
        for member in members {
            *gossip.entry(member.status.word().to_owned()).or_insert(0) += 1;
        }

        let is_live_other = |member: &Member| member.name != record.name && member.status == Status::Alive;
        let tags: BTreeMap<&str, &Tags> = members.iter().map(|member| (member.name.as_str(), &*member.tags)).collect();
        let tag = |name: &str, key: &str| tags.get(name)?.get(key).cloned();
        let announced = |name: &str, key: &str| record::announced(tags.get(name)?, key);
        let mut peers: Vec<Peer> = roster
            .verified()
            .map(|peer| Peer {
                node_id: Some(peer.record().node_id.to_string()),
                address: Some(peer.record().address),
                ula: Some(peer.ula()),
                endpoint: peer.endpoint(),
                key: Some(peer.record().key.to_string()),
                verified: true,
                k3s: tag(&peer.record().name, k3s_policy::TAG),
                etcd: tag(&peer.record().name, k3s_policy::restore::TAG),
                version: announced(&peer.record().name, record::SOFTWARE_TAG),
                commit: announced(&peer.record().name, record::COMMIT_TAG),
                ..Peer::new(&peer.record().name, peer.status())
            })
            .collect();

        let refused: BTreeMap<&str, _> = roster.refused().collect();
        for member in members.iter().filter(|member| !is_former_name(member, local, roster)) {
            let Some(reason) = refused.get(member.name.as_str()) else { continue };
            peers.push(Peer {
                node_id: claimed_id(member).map(|id| id.to_string()),
                reason: Some(reason.to_string()),
                ..Peer::new(&member.name, member.status)
            });
        }
        peers.sort_by(|a, b| a.name.cmp(&b.name));
        let names = roster.verified().map(|peer| peer.record().name.as_str());
        let tagged = names.filter_map(|name| Some((name, *tags.get(name)?)));

        Document {
            version: VERSION,
            own: Own {
                name: record.name.clone(),
                node_id: record.node_id.to_string(),
                address: record.address,
                ula,
                ipv6: false,
                key: record.key.to_string(),
                interface: interface.to_owned(),
                port: Some(record.port),
                mode: "absent".to_owned(),
                mtu: None,
                public_address: None,
            },
            gossip,
            asking: if members.iter().any(is_live_other) { Vec::new() } else { targets.to_vec() },
            alone_since: None,
            searching: false,
            peers,
            missing: Vec::new(),
            host_firewall_drops: Drops::default(),
            findings: old_peers::finding(tagged).into_iter().collect(),
            reasons: Vec::new(),
            name_conflict: None,
            news: Freshness::default(),
            membership: membership::Status::default(),
            overlap: None,
            kubernetes: None,
            virtual_ip: None,
            system: None,
            upgrade: Vec::new(),
            copy: None,
            firewall: None,
            left: None,
            expelled_by: local.expelled.of(&record.node_id).map(|one| one.by.clone()),
        }
    }

    /// Drops what this node knew of the cluster before it left.
    pub fn show_as_left(&mut self, paths: &Paths) {
        self.left = Some(left::remedy(paths));
        self.gossip.clear();
        self.peers.clear();
        self.missing.clear();
        self.reasons.clear();
        self.findings = Findings::default();
        self.news = Freshness::default();
    }

    /// Adds the state of the device, at the time `now`. Without a device no tunnel is connected.
    pub fn observe(&mut self, mode: &str, link_status: LinkStatus, observed: Option<&Observed>, now: UnixTime) {
        mode.clone_into(&mut self.own.mode);
        self.own.mtu = link_status.mtu;
        self.own.ipv6 = link_status.ipv6;

        let device_peers = observed.into_iter().flat_map(|device| &device.peers);
        let device_peers: BTreeMap<WgKey, &ObservedPeer> = device_peers.map(|peer| (peer.key, peer)).collect();
        for peer in self.peers.iter_mut().filter(|peer| peer.verified) {
            let key: Option<WgKey> = peer.key.as_deref().and_then(|key| key.parse().ok());
            let seen = key.and_then(|key| device_peers.get(&key));
            peer.present = seen.is_some();
            peer.endpoint = seen.and_then(|seen| seen.endpoint).or(peer.endpoint);

            // After the clock was set forward, the device reports too early a time for the last handshake. The agent's
            // document has the corrected time, which is used while it is recent.
            let on_device = seen.and_then(|seen| seen.handshake);
            let is_recent = |at: UnixTime| at <= now && now.since(at) <= SESSION_TIMEOUT;
            let corrected = match (on_device, peer.handshake) {
                (Some(at), Some(known)) if known > at && is_recent(known) => Some(known),
                _ => None,
            };
            // A device in user space forgets the handshake with the session. Then the value from the agent's document
            // stays.
            peer.handshake = corrected.or(on_device).or(peer.handshake);

            let has_traffic = |seen: &ObservedPeer| peer.lost.is_some_and(|lost| has_traffic_since(lost, seen));
            let failed = peer.status == Status::Failed.word() || peer.lost.is_some();
            let is_live = |seen: &ObservedPeer| corrected.is_some() || has_live_session(seen, now);
            peer.connected = match peer.via {
                // For a forwarded path, `Document::paths` has recorded whether the peer answers.
                Some(_) => peer.connected && peer.present && !failed,
                None => {
                    // The session of a failed node stays valid for three minutes, so only new traffic shows that such a
                    // node is alive.
                    let is_working = seen.is_some_and(|seen| is_live(seen) && (!failed || has_traffic(seen)));
                    // A session also stays valid after its path has broken, so an outage overrides it.
                    peer.outage.is_none() && is_working
                }
            };
            (peer.rx, peer.tx) = seen.map_or((0, 0), |seen| (seen.rx, seen.tx));
        }

        // The peers refuse a node that was expelled or whose name is taken, so its silent tunnels are no evidence of a
        // closed port.
        let refusal = if self.expelled_by.is_some() {
            Some("this node was expelled".to_owned())
        } else {
            self.name_conflict.clone()
        };
        let (_, connected) = self.counts();
        let is_refused = refusal.is_some() && connected == 0;
        for peer in &mut self.peers {
            State::of(peer).word().clone_into(&mut peer.state);
            let is_alive_on_device = peer.present && peer.status == Status::Alive.word();
            peer.why = if is_refused && is_alive_on_device {
                refusal.clone()
            } else {
                tunnel_state::why(peer, &self.own, now)
            };
        }
    }

    /// For each member that gossip has lost, adds the state that its tunnel had at that time. `lost` is indexed by
    /// name.
    pub fn lost(&mut self, lost: &BTreeMap<String, Lost>) {
        for peer in &mut self.peers {
            peer.lost = lost.get(&peer.name).copied();
        }
    }

    /// Adds the path to each peer: direct or forwarded. Call this before [`Document::observe`].
    pub fn paths(&mut self, reconciler: &Reconciler) {
        self.own.public_address = reconciler.public_address();
        let mut paths = reconciler.pathfinder().paths();
        for peer in self.peers.iter_mut().filter(|peer| peer.verified) {
            let path = paths.remove(&peer.name).unwrap_or_default();
            peer.via = path.via;
            peer.connected = path.answers;
            peer.nat = path.nat;
            peer.outage = path.outage;
            peer.other_address = path.other_address;
        }
    }

    /// Adds the time at which each member became a peer, by name.
    pub fn since(&mut self, since: &BTreeMap<String, UnixTime>) {
        for peer in self.peers.iter_mut().filter(|peer| peer.verified) {
            peer.since = since.get(&peer.name).copied();
        }
    }

    /// How long this node has been searching its networks for others; `None` if it does not.
    pub fn searched(&self, uptime: Time) -> Option<String> {
        if !self.searching {
            return None;
        }
        self.alone_since.map(|since| format_secs(uptime.since(since).as_secs()))
    }

    /// The number of peers, and of those that are connected.
    pub fn counts(&self) -> (usize, usize) {
        let verified = self.peers.iter().filter(|peer| peer.verified);
        (verified.clone().count(), verified.filter(|peer| peer.connected).count())
    }
}

/// The message for an expelled node: `by` is the node that expelled it. The agent stops first, because it restores a
/// deleted `expelled` at once, and `rm -r` then fails.
pub fn expelled(by: &str) -> String {
    format!(
        "{by} has expelled this node: after 'remove' or 'expel' the others refuse its identity for good; as a new \
         node it may come back: run 'initctl stop node-agent --wait', empty /var/lib/cluster-os, and if it ran k3s, \
         also /var/lib/rancher (with its local volumes) and /etc/rancher; give it the key of 'node-agent invite' on a \
         member, then restart this node"
    )
}
