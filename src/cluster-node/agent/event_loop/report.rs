//! Builds the content of peers.json, with the findings about the mesh. The functions here change nothing. `outputs.rs`
//! calls them in order, and performs the actions between them.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use super::agent::Agent;
use crate::diagnostics::{REASON_LIFETIME, Reason, ReasonKind, closed_ports, isolation, nat_advice};
use cluster::membership::Standing;
use cluster::{Member, Original, Status};
use findings::advice::RESTART;
use findings::connection::severity_of_isolation;
use findings::{Finding, Kind, Severity};
use network::report::staleness::Freshness;
use network::report::{Document, missing};
use node::{Paths, clock, sockets, underlay};

/// For this long after a key change, gossip's reports of a closed UDP port are ignored.
const KEY_CHANGE_GRACE: Duration = REASON_LIFETIME.saturating_mul(2);

/// A report whose reasons are not final yet.
pub(super) struct Draft {
    pub document: Document,
    pub reasons: Vec<Reason>,
}

/// Another live node announces the same address and port as this one.
enum SharedAddress {
    /// This host does not have the address, so this node is misconfigured.
    OwnMistake(String),
    /// The other node is misconfigured, which explains why it fails repeatedly.
    PeerMistake(String),
}

impl Agent<'_> {
    /// What the reconciler and gossip know; `None` until gossip has sent the members.
    pub(super) fn draft_report(&self) -> Option<Draft> {
        let reconciler = &self.reconciler;
        let members = reconciler.members()?;
        let history = reconciler.history();
        let is_alone = history.alone_since.is_some();
        // The last member still tries its targets, but expects no answer.
        let expects_others = !reconciler.membership().is_last_member();
        let targets = if expects_others { reconciler.targets() } else { &[] };

        let local = reconciler.local();
        let roster = reconciler.roster();
        let mut document = Document::new(local, self.node.ula(), self.interface, members, roster, targets);
        document.since(&history.peer_since);
        document.paths(reconciler);
        document.lost(&history.lost);
        document.missing = reconciler.sightings().missing().to_vec();
        document.missing.retain(|member| !reconciler.membership().is_ephemeral(&member.node_id));
        document.news = Freshness { heard: history.last_reply, silent: history.silent_since, is_agent_stopped: false };
        document.overlap.clone_from(&self.outputs.overlap);
        document.membership = reconciler.membership().status();
        document.alone_since = history.alone_since;
        document.searching = is_alone && self.node.config.discovery.lan == Some(true);

        document.findings.extend(self.copied_disk());
        document.findings.extend(document.membership.problems());

        let reasons = self.reasons.borrow().current(is_alone && expects_others, clock::uptime());
        Some(Draft { document, reasons })
    }

    pub(super) fn drop_misleading_reasons(&self, reasons: &mut Vec<Reason>) {
        // Gossip mistakes the packets that are lost during a key change for a closed UDP port.
        if self.outputs.key_changed.is_some_and(|at| clock::uptime() < at + KEY_CHANGE_GRACE) {
            reasons.retain(|reason| reason.kind != ReasonKind::Udp);
        }

        // Do not report known hosts: a member fetches a missed key by itself, and an expelled node is meant to have
        // another key.
        if reasons.iter().any(|reason| reason.host.is_some()) {
            let mut known = self.reconciler.membership().known_hosts();
            known.extend(self.reconciler.pathfinder().translated_addresses());
            known.extend(self.reconciler.roster().verified().map(|peer| IpAddr::V4(peer.record().address)));
            let is_about_known_host = |reason: &Reason| reason.host.is_some_and(|host| known.contains(&host));
            let is_expected = |reason: &Reason| reason.kind == ReasonKind::Key && is_about_known_host(reason);
            reasons.retain(|reason| !is_expected(reason));
        }
    }

    /// Adds the findings about other nodes that have, or had, the address or the name of a member.
    pub(super) fn diagnose_conflicts(&self, Draft { document, reasons }: &mut Draft) {
        match self.shared_address() {
            Some(SharedAddress::OwnMistake(message)) => {
                document.findings.push(Finding::from_message(Severity::Error, Kind::Mesh, "address", message));
            }
            Some(SharedAddress::PeerMistake(text)) => reasons.push(Reason::new(ReasonKind::Address, text)),
            None => {}
        }

        document.name_conflict = reasons.iter().find(|one| one.kind == ReasonKind::Name).map(|one| one.text.clone());
        // A copy of a machine's disk also has the machine's name, so the roster cannot recognise it as a copy. It shows
        // only as a conflict of names.
        if document.name_conflict.is_some() && self.host.is_machine() {
            document.findings.push(Finding::from_message(Severity::Warning, Kind::Mesh, "name", SAME_NAME_ADVICE));
        }

        // Warns of the absent members that have this node's name, which are usually earlier installations on this
        // machine. An ephemeral one is forgotten automatically, and so matters only with k3s, which accepts one node
        // per name.
        let has_k3s = || self.host.config_or_warn().is_some_and(|config| config.is_k3s_enabled());
        let predecessors = self.reconciler.sightings().predecessors().iter();
        let lasting = predecessors.filter(|id| !self.reconciler.membership().is_ephemeral(id) || has_k3s());
        document.findings.extend(lasting.map(missing::predecessor));
    }

    /// The finding about settings that a restart of the agent alone has not applied. A machine restarts the other units
    /// itself.
    pub(super) fn waiting_settings(&self) -> Option<Finding> {
        if self.host.is_machine() {
            return None;
        }

        let own = self.own_member()?;
        let discovery = &self.node.config.discovery;
        let is_literal = discovery.advertised_name().is_none();
        let address = match discovery.advertised_address() {
            Some(address) if is_literal && !self.node.subnet.contains(address) => Some(address),
            _ => None,
        };
        let is_bound = || sockets::on_port(own.port).contains(&discovery.bind_addr);

        // Each setting, and whether the running node still differs from it.
        let settings = [
            ("key", self.node.has_waiting_key()),
            ("name", discovery.node_name.as_ref().is_some_and(|name| *name != self.node.name)),
            ("gossip port", discovery.bind_port != own.port),
            ("bind address", !discovery.bind_addr.is_unspecified() && !is_bound()),
            ("advertised address", address.is_some_and(|it| it.to_canonical() != own.addr.to_canonical())),
        ];
        let waiting: Vec<&str> = settings.into_iter().filter(|(_, waits)| *waits).map(|(name, _)| name).collect();
        if waiting.is_empty() {
            return None;
        }

        let text = format!("these changes of node.yaml are not applied yet: {}", waiting.join(", "));
        let remedy = format!("run '{}'", self.paths.supervisor().restart_command());
        Some(Finding::note(Kind::Mesh, "restart", text, remedy))
    }

    /// The warning if the advertised name has no address.
    pub(super) fn unresolved_name(&self) -> Option<Finding> {
        let message = self.advertised_name.warning.as_ref()?;
        Some(Finding::from_message(Severity::Warning, Kind::Mesh, "advertise", message))
    }

    /// Corrects the reasons by the state of the tunnels, and adds the findings of a node that is isolated. The draft
    /// must have the state of the tunnels already.
    pub(super) fn finish_report(&self, Draft { mut document, mut reasons }: Draft) -> Document {
        let members = self.members();
        nat_advice::correct(&mut reasons, &document, members, self.reconciler.local().record.port, clock::unix_time());
        reasons.extend(closed_ports::advice(&self.reasons.borrow(), &document, members));
        reasons.sort();
        drop_effects(&mut reasons, &document.membership.standing);

        if let Some(message) = isolation::refuses_all(self.reconciler.roster(), members) {
            let living = members.iter().filter(|it| it.status == Status::Alive && it.name != self.node.name).count();
            let severity = severity_of_isolation(self.node.config.discovery.bootstrap == Some(true), living);
            document.findings.push(Finding::from_message(severity, Kind::Mesh, "refusal", message));
        }
        let declared_failed = self.declared_failed(&document, &reasons);
        document.findings.extend(declared_failed);

        document.reasons = reasons.into_iter().map(|reason| reason.text).collect();
        document
    }

    fn members(&self) -> &[Member] {
        self.reconciler.members().unwrap_or_default()
    }

    /// This node, as gossip shows it.
    fn own_member(&self) -> Option<&Member> {
        self.members().iter().find(|member| member.name == self.node.name)
    }

    /// The finding if the other nodes keep declaring this one failed. It names the cause, if `reasons` has one.
    fn declared_failed(&self, document: &Document, reasons: &[Reason]) -> Option<Finding> {
        let own = self.own_member()?;
        // If the interface is missing, another finding reports that as the cause.
        self.link.mode()?;

        let declarations = self.reasons.borrow().declarations;
        let effect = declarations.trouble(own, clock::uptime())?;

        let conflict = reasons.iter().find(|reason| matches!(reason.kind, ReasonKind::Name | ReasonKind::Address));
        let nat_reason = reasons.iter().find(|reason| reason.kind == ReasonKind::Udp && reason.member.is_none());
        let cause = conflict.or(nat_reason);

        let lost_all_at = self.reconciler.history().lost_all_at;
        if cause.is_none() && declarations.may_be_remote(lost_all_at, &document.peers) {
            return Some(Finding::from_message(Severity::Warning, Kind::Mesh, "gossip", isolation::LOSING_EACH_OTHER));
        }
        let message = match cause {
            Some(reason) => format!("{}: {}", isolation::DECLARED_FAILED, reason.text),
            None => effect,
        };
        Some(Finding::from_message(Severity::Error, Kind::Mesh, "gossip", message))
    }

    fn shared_address(&self) -> Option<SharedAddress> {
        let own = self.own_member()?;
        let at = own.addr.to_canonical();
        let mut living = self.members().iter().filter(|it| it.name != own.name && it.status == Status::Alive);
        let other = &living.find(|it| it.addr.to_canonical() == at && it.port == own.port)?.name;

        if !underlay::own().contains(&at) {
            return Some(SharedAddress::OwnMistake(format!(
                "this node announces {at}, which is the address of {other}, so the others do not reach it: set \
                 NODE_ADVERTISE to an address of this host, or take it away, {RESTART}"
            )));
        }
        // Nodes behind different routers may have the same private address.
        if self.reconciler.public_address().is_some() {
            return None;
        }
        Some(SharedAddress::PeerMistake(format!(
            "{other} announces {at}, which is this host's address: correct NODE_ADVERTISE there"
        )))
    }

    /// The error if this node's disk is a copy of another's.
    fn copied_disk(&self) -> Option<Finding> {
        let Original { name, addr } = self.reconciler.roster().original()?;
        let is_proven = self.outputs.copy_proven_at.is_some_and(|at| clock::uptime() >= at);
        if !is_proven {
            let text = format!("gossip still shows {name} with this node's identity");
            let remedy = "if this node had that name, this ends within a minute";
            return Some(Finding::error(Kind::Mesh, "former-name", text, remedy).waiting());
        }

        let text =
            format!("this node has the identity of {name}, which is up at {addr}: its disk is a copy of that one");
        let remedy = format!("type here: {}", advice(self.paths, &self.node.config.identity.path));
        Some(Finding::error(Kind::Mesh, "copy", text, remedy))
    }
}

/// Drops the reasons that follow from a known cause.
fn drop_effects(reasons: &mut Vec<Reason>, standing: &Standing) {
    if *standing != Standing::Member {
        reasons.clear();
    }
    if reasons.iter().any(|reason| reason.kind == ReasonKind::Key) {
        reasons.retain(|reason| reason.kind != ReasonKind::Rejected);
    }
}

/// The warning on both machines that have one name.
const SAME_NAME_ADVICE: &str = "two machines have this name; if one is a copy of the other's disk, type on the copy: \
                                node-agent new-identity; otherwise change discovery.node_name on one";

/// The command line that gives a copy of a disk its own identity. `identity` is the path of identity.json.
pub fn advice(paths: &Paths, identity: &Path) -> String {
    if paths.is_machine() {
        return "node-agent new-identity".to_owned();
    }
    let identity = paths.resolve(identity);
    format!("mv {0} {0}.copied && {1}", identity.display(), paths.supervisor().restart_command())
}
