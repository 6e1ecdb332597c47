//! The outputs of the main loop: `/etc/hosts`, peers.json, the supervisor's status text and the log.

use std::net::IpAddr;
use std::path::Path;

use log::{Level, info, log, warn};

use super::agent::Agent;
use crate::diagnostics::{REASON_LIFETIME_SECS, Reason, ReasonKind, closed_ports, isolation, nat_advice};
use cluster::{Member, Original, Status};
use findings::{Finding, Kind, Severity, legacy_key};
use mesh::overlap::Overlap;
use node::files::{self, Location};
use node::report::staleness::Freshness;
use node::report::{Document, missing};
use node::wg::{self, Mode};
use node::{Paths, clock, notify, underlay};

/// Minimum interval between probes of the hosts that call this node with another key.
const PROBE_INTERVAL_SECS: u64 = 30;

impl Agent<'_> {
    /// Updates all outputs at the end of an iteration of the event loop.
    pub(super) async fn publish(&mut self, device_failed: bool, new_members: bool) {
        if !device_failed && !std::mem::take(&mut self.outputs.last_message).is_empty() {
            info!("{} is up, and its peers are up to date", self.interface);
        }
        self.outputs.hosts_are_current &= !new_members;
        self.update_hosts(!device_failed);
        self.report(device_failed).await;
    }

    /// Updates the mesh names in `/etc/hosts` while the interface exists (`there`). The command that removes the
    /// interface also removes the names.
    fn update_hosts(&mut self, there: bool) {
        if self.node.config.networking.hosts == Some(false) {
            if !std::mem::replace(&mut self.outputs.hosts_are_current, true) {
                self.outputs.names.clear(self.paths);
            }
        } else if let Some(members) = self.reconciler.members().filter(|_| there) {
            if !std::mem::replace(&mut self.outputs.hosts_are_current, true) {
                self.outputs.names.update(self.paths, self.reconciler.local(), self.reconciler.roster(), members);
            }
        } else {
            self.outputs.hosts_are_current = false;
        }
    }

    /// Writes peers.json, and reports the status to the supervisor.
    async fn report(&mut self, failed: bool) {
        let Some(members) = self.reconciler.members() else {
            return self
                .report_status(if failed { "waiting for wg0 and gossip" } else { "waiting for gossip" }.to_owned());
        };
        let reconciler = &self.reconciler;
        let history = self.reconciler.history();
        let local = reconciler.local();
        let roster = reconciler.roster();
        let targets = reconciler.targets();
        let mut document = Document::new(local, self.node.ula(), self.interface, members, roster, targets);
        document.since(&history.peer_since);
        document.paths(reconciler);
        document.missing = reconciler.sightings().missing().to_vec();
        document.missing.retain(|member| !reconciler.membership().is_ephemeral(&member.node_id));
        document.news = Freshness { heard: history.last_reply, silent: history.silent_since };
        document.overlap.clone_from(&self.outputs.overlap);
        document.findings.extend(self.copied_disk());
        document.membership = reconciler.membership().status();
        document.findings.extend(
            document.membership.problems().iter().map(|it| legacy_key::finding(Severity::Error, Kind::Membership, it)),
        );
        let shared = self.shares_address(members);
        document.alone_since = history.alone_since;
        document.searching = history.alone_since.is_some() && self.node.config.discovery.lan == Some(true);
        let mut reasons = self.reasons.borrow().current(history.alone_since.is_some(), clock::since_boot());
        // Gossip mistakes the packets that are lost during a key change for a closed UDP port.
        let key = document.membership.key;
        if std::mem::replace(&mut self.outputs.key, key).is_some_and(|before| Some(before) != key) {
            self.outputs.key_changed = Some(clock::since_boot());
        }
        if self.outputs.key_changed.is_some_and(|at| clock::since_boot() < at + 2 * REASON_LIFETIME_SECS) {
            reasons.retain(|reason| reason.kind != ReasonKind::Udp);
        }
        // A bootstrap node with an empty disk has no join target to probe, but its old cluster keeps contacting it.
        let callers: Vec<IpAddr> = reasons.iter().filter_map(|reason| reason.host).collect();
        let is_due = self.outputs.probed.is_none_or(|at| clock::since_boot() >= at + PROBE_INTERVAL_SECS);
        if history.alone_since.is_some() && !callers.is_empty() && is_due {
            self.outputs.probed = Some(clock::since_boot());
            callers.iter().for_each(|host| self.membership.resolve(host.to_string()));
        }
        if !callers.is_empty() {
            // Do not report known hosts: a member fetches a missed key by itself, and an expelled node is meant to have
            // another key.
            let mut known = reconciler.membership().known_hosts();
            known.extend(reconciler.pathfinder().translated_addresses());
            known.extend(roster.verified().map(|peer| IpAddr::V4(peer.record().address)));
            reasons.retain(|reason| {
                reason.kind != ReasonKind::Key || reason.host.is_none_or(|host| !known.contains(&host))
            });
        }
        document.lost(&history.lost);
        match shared {
            Some(Ok(message)) => {
                document.findings.push(Finding::from_message(Severity::Error, Kind::Mesh, "address", message))
            }
            Some(Err(text)) => reasons.push(Reason::new(ReasonKind::Address, text)),
            None => {}
        }
        document.name_conflict = reasons.iter().find(|one| one.kind == ReasonKind::Name).map(|one| one.text.clone());
        // A copy of a machine's disk also has its name, so the roster cannot recognise it.
        if document.name_conflict.is_some() && self.paths.appliance_json().exists() {
            document.findings.push(Finding::from_message(Severity::Warning, Kind::Mesh, "name", SAME_NAME_ADVICE));
        }
        let predecessors = reconciler.sightings().predecessors();
        if !predecessors.is_empty() && self.config.get(self.paths).is_some_and(|config| config.is_k3s_enabled()) {
            document.findings.extend(predecessors.iter().map(missing::predecessor));
        }
        let restore = self.outputs.restores.follow(self.paths, &self.config, &document);
        document
            .findings
            .extend(restore.map(|message| Finding::from_message(Severity::Warning, Kind::K3s, "restore", message)));
        let unresolved = self.advertised_name.warning.iter();
        document.findings.extend(
            unresolved.map(|message| Finding::from_message(Severity::Warning, Kind::Mesh, "advertise", message)),
        );
        k3s::lan_address::follow(
            &mut self.outputs.lan,
            self.paths,
            &self.node.config,
            self.node.subnet,
            health::checks::run,
        );
        let link_status = wg::link_status(self.interface, self.node.ula()).await;
        document.observe(Mode::word(self.link.mode()), link_status, reconciler.observed(), clock::now());
        self.path_mtu.follow(&mut document);
        self.host_firewall.report(&mut document);
        nat_advice::correct(&mut reasons, &document, members, local.record.port, clock::now());
        reasons.extend(closed_ports::advice(&self.reasons.borrow(), &document, members));
        reasons.sort();
        let refusal = isolation::refuses_all(roster, members);
        document
            .findings
            .extend(refusal.map(|message| Finding::from_message(Severity::Error, Kind::Mesh, "refusal", message)));
        let own = members.iter().find(|member| member.name == self.node.name).filter(|_| self.link.mode().is_some());
        let declarations = self.reasons.borrow().declarations;
        if let Some(effect) = own.and_then(|own| declarations.trouble(own, clock::since_boot())) {
            let cause = reasons.iter().find(|reason| matches!(reason.kind, ReasonKind::Name | ReasonKind::Address));
            let behind_nat = reasons.iter().find(|reason| reason.kind == ReasonKind::Udp && reason.member.is_none());
            let explained = |reason: &Reason| format!("{}: {}", isolation::DECLARED_FAILED, reason.text);
            match cause.or(behind_nat) {
                None if declarations.may_be_remote(history.lost_all_at, &document.peers) => {
                    document.findings.push(Finding::from_message(
                        Severity::Warning,
                        Kind::Mesh,
                        "gossip",
                        isolation::LOSING_EACH_OTHER,
                    ));
                }
                cause => document.findings.push(Finding::from_message(
                    Severity::Error,
                    Kind::Mesh,
                    "gossip",
                    cause.map_or(effect, explained),
                )),
            }
        }
        document.reasons = reasons.into_iter().map(|reason| reason.text).collect();
        let (peers, connected) = document.counts();
        let path = self.paths.peers_json();
        let text = serde_json::to_string_pretty(&document).unwrap_or_default() + "\n";
        if text != self.outputs.peers_json {
            match files::replace(&path, &text, false, Location::Run) {
                Ok(()) => self.outputs.peers_json = text,
                Err(error) => warn!("unable to write {}: {error}; 'node-agent peers' shows what was", path.display()),
            }
        }
        if failed {
            return self.report_status(format!("waiting for {}", self.interface));
        }
        let status = if history.silent_since.is_some() {
            "waiting for gossip".to_owned()
        } else {
            format!("{peers} peers, {connected} connected")
        };
        if !std::mem::replace(&mut self.outputs.ready, true) {
            self.outputs.status.clone_from(&status);
            return notify::ready(&status);
        }
        self.report_status(status);
    }

    /// Checks whether an address or route of this host overlaps the mesh, and logs a change.
    pub(super) async fn check_overlap(&mut self) {
        let Ok(holdings) = wg::held(self.interface).await else { return };
        let nodes =
            self.reconciler.roster().verified().map(|peer| (peer.record().name.as_str(), peer.record().address));
        let found = Overlap::find(self.node.subnet, &holdings, nodes);
        if found == self.outputs.overlap {
            return;
        }
        match &found {
            Some(clash) => warn!("this host overlaps the mesh: {clash}"),
            None => info!("nothing of this host overlaps the mesh any more"),
        }
        self.outputs.overlap = found;
    }

    /// Checks whether another live node announces the same address and port. `Ok`: this host does not have that
    /// address, so this node is misconfigured. `Err`: the other node is misconfigured, which explains why it fails
    /// repeatedly.
    fn shares_address(&self, members: &[Member]) -> Option<Result<String, String>> {
        let own = members.iter().find(|member| member.name == self.node.name)?;
        let address = |member: &Member| (member.addr.to_canonical(), member.port);
        // Nodes behind different routers may have the same private address.
        let is_behind_nat =
            self.reconciler.public_address().is_some() && underlay::own().contains(&own.addr.to_canonical());
        let same = |member: &&Member| {
            member.name != own.name
                && member.status == Status::Alive
                && address(member) == address(own)
                && !is_behind_nat
        };
        let other = &members.iter().find(same)?.name;
        let at = own.addr.to_canonical();
        if underlay::own().contains(&at) {
            return Some(Err(format!(
                "{other} announces {at}, which is this host's address: correct NODE_ADVERTISE there"
            )));
        }
        Some(Ok(format!(
            "this node announces {at}, which is the address of {other}, so the others do not reach it: set NODE_ADVERTISE to an address of \
             this host, or take it away, then type: initctl restart identity gossip node-agent"
        )))
    }

    /// The error if this node's disk is a copy of another's.
    fn copied_disk(&self) -> Option<Finding> {
        let Original { name, addr } = self.reconciler.roster().original()?;
        let text =
            format!("this node has the identity of {name}, which is up at {addr}: its disk is a copy of that one");
        let remedy = format!("type here: {}", advice(self.paths, &self.node.config.identity.path));
        Some(Finding::error(Kind::Mesh, "copy", text, remedy))
    }

    /// Reports the status to the supervisor, if it has changed.
    fn report_status(&mut self, status: String) {
        if status != self.outputs.status {
            notify::status(&status);
            self.outputs.status = status;
        }
    }

    /// Logs a message, unless it is the same as the last one.
    pub(super) fn log_once(&mut self, level: Level, text: String) {
        if text != self.outputs.last_message {
            log!(level, "{text}");
            self.outputs.last_message = text;
        }
    }
}

/// The warning on both machines that have one name.
pub const SAME_NAME_ADVICE: &str = "two machines have this name; if one is a copy of the other's disk, type on the copy: \
                                    node-agent new-identity; otherwise change discovery.node_name on one";

/// The command line that gives a copy of a disk its own identity. `identity` is the path of identity.json.
pub fn advice(paths: &Paths, identity: &Path) -> String {
    if paths.appliance_json().exists() {
        return "node-agent new-identity".to_owned();
    }
    let identity = paths.resolve(identity);
    format!("mv {0} {0}.copied && initctl restart identity wg0 gossip node-agent", identity.display())
}

/// Stores which jobs have failed, for the next boot. A disk that takes no writes is a finding of its own.
pub(super) fn store_failed_jobs(paths: &Paths) {
    if let Some(status) = node::supervisor::status() {
        drop(node::state::stored::FAILED_JOBS.update(paths, |jobs| jobs.update(&status.units)));
    }
}
