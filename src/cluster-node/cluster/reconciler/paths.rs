//! Connects the [`Pathfinder`] to the device, to gossip and to the membership. It runs between the steps of a turn, and
//! asks for a turn only if a path has changed.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use super::{Action, Host, Notice, Probe, Reconciler};
use crate::pathfinder::{Output, Pathfinder};
use base::Time;
use mesh::other_addresses;

impl Reconciler {
    pub fn pathfinder(&self) -> &Pathfinder {
        &self.pathfinder
    }

    /// The address at which peers see this node, if it is behind NAT.
    pub fn public_address(&self) -> Option<IpAddr> {
        self.pathfinder.public_address(&self.host.addresses)
    }

    /// When the caller passes [`super::Event::PathTimer`] at the latest.
    pub fn path_deadline(&self) -> Option<Time> {
        if self.device.is_open { self.pathfinder.deadline() } else { None }
    }

    pub(super) fn set_host(&mut self, host: Host) {
        let has_new_address = host.lans.iter().any(|address| !self.host.lans.contains(address));
        self.host = host;
        if has_new_address {
            self.pathfinder.host_moved(self.now.boot());
        }
    }

    /// Announces a change of the host's other addresses. The announcement waits while a change of the host's main
    /// address is pending, because gossip would spread the old address again together with the tags.
    pub(super) fn announce_other_addresses(&mut self) {
        let mut tags = self.tags.clone();
        tags.remove(other_addresses::TAG);
        other_addresses::add(&mut tags, &self.other_addresses());
        if tags != self.tags && self.roaming.due(self.now).is_none() {
            self.announce();
        }
    }

    /// The addresses of this host that its record lacks. A node that is bound to one address announces no other.
    pub(super) fn other_addresses(&self) -> Vec<IpAddr> {
        if self.discovery.is_bound {
            return Vec::new();
        }

        self.host
            .lans
            .iter()
            .copied()
            .filter(|address| !self.own.subnet.contains(*address))
            .filter(|address| !self.own.endpoints.contains(&(*address, self.own.port).into()))
            .collect()
    }

    /// Applies an output of the pathfinder, or queues the action for it.
    pub(super) fn apply_path_output(&mut self, output: Output) {
        match output {
            Output::Send(to, message) => self.actions.push_back(Action::SendPathMessage(to, message)),
            Output::ReadDevice if self.device.is_open => self.actions.push_back(Action::ReadDevice),
            Output::ReadDevice => {}
            Output::Redirect(key, relay) => {
                self.device.peering.redirect(key, relay);
                self.pending.turn = true;
            }
            Output::Reset(key, endpoint) => {
                self.device.peering.reset(key, endpoint);
                self.pending.turn = true;
            }
            Output::Probe(key, endpoints) => {
                if let Some(peer) = self.roster.verified().find(|peer| peer.record().key == key) {
                    let probe = Probe { key, psk: peer.peer(0).psk, endpoints };
                    self.actions.push_back(Action::Probe(vec![probe]));
                }
            }
            Output::Forward => self.actions.push_back(Action::Forward),
            Output::Detours(detours) => {
                self.membership.set_detours(detours.values().copied().collect());
                let by_name: BTreeMap<String, Ipv4Addr> =
                    detours.into_iter().map(|(name, (_, address))| (name, address)).collect();
                self.actions.push_back(Action::Detour(by_name));
            }
            Output::Rejoin(address) if self.gossip_connected => {
                self.actions.push_back(Action::Seek(address.to_string()));
            }
            Output::Rejoin(_) => {}
            Output::ResolveJoinTargets => {
                let targets = [&self.discovery.join[..], &self.joins.joined].concat();
                if !targets.is_empty() {
                    self.actions.push_back(Action::ResolveJoinTargets(targets));
                }
            }
            Output::Changed(peer, via) => self.log(Notice::Path { peer, via }),
            Output::Report => {
                if self.pathfinder.is_cut_off() {
                    self.membership.ask_peers();
                    self.pending.membership = true;
                }
                self.pending.turn = true;
            }
        }
    }
}
