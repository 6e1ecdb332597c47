//! Collects the facts of the page: from the status document, the agent's report, PID 1's status and the kernel.

use std::net::IpAddr;
use std::path::Path;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;

use super::{cards, has_login};
use crate::new_stick;
use crate::settings::AUTHORIZED_KEYS;
use appliance::console::{Access, Address, Facts, Peer, Unit};
use config::{Config, NodeYaml, Platform};
use findings::{Finding, Findings, Kind};
use health::{Depth, Survey};
use k3s_policy::Role;
use network::report::tunnel_state::State;
use network::report::{self, Document};
use node::files::{FileStamp, stamp};
use node::machine::{appliance_status, image};
use node::state::{config_file, copies};
use node::{Host, Paths, clock, supervisor};
use units::control::UnitStatus;
use units::unit::UnitState;

/// The prefixes of the interfaces that k3s creates for its pods.
const POD_INTERFACES: [&str; 4] = ["cni", "flannel", "kube-", "veth"];

/// The unit that performs `install:` of node.yaml.
const INSTALL_UNIT: &str = "self-install";

/// The inputs of the page that are cheap to read, and so can be polled. The other inputs need requests to gossip,
/// WireGuard and k3s.
#[derive(PartialEq, Eq)]
pub struct Inputs {
    addresses: Vec<Address>,
    units: Vec<Unit>,
    findings: Findings,
    has_login: bool,
    /// The stamps of the status files, by which a change of their contents is noticed.
    documents: [Option<FileStamp>; 3],
}

impl Inputs {
    pub fn read(paths: &Paths) -> Inputs {
        let units = supervisor::units().into_iter().map(console_unit);
        Inputs {
            addresses: getifaddrs().into_iter().flatten().filter_map(address).collect(),
            units: units.collect(),
            findings: health::local(paths, None),
            has_login: has_login(),
            documents: [paths.appliance_json(), paths.peers_json(), paths.firewall_json()].map(|path| stamp(&path)),
        }
    }

    /// Whether an install waits, counts down or writes.
    pub fn is_installing(&self) -> bool {
        self.is_starting(INSTALL_UNIT)
    }

    fn is_starting(&self, name: &str) -> bool {
        self.units.iter().any(|unit| unit.name == name && unit.state == UnitState::Starting)
    }

    /// Adds the state of the node, as `node-agent status --check` sees it.
    pub fn facts(&self, paths: &Paths) -> Facts {
        let has_ssh = self.units.iter().any(|unit| unit.name == "ssh" && unit.state == UnitState::Up);
        let version = image::version(paths);
        // The state of a good image is only its version, which is not shown twice.
        let system = image::state(paths).filter(|system| *system != version);
        let status = appliance_status::read(paths).unwrap_or_default();
        let file = config_file::read_or_warn(paths).unwrap_or_default();
        let mut facts = Facts {
            name: host_name(),
            version,
            uptime: clock::uptime(),
            addresses: self.addresses.clone(),
            ssh_fingerprint: if has_ssh { status.ssh_fingerprint } else { None },
            cards_without_driver: cards::without_driver(),
            has_login: self.has_login,
            access: self.access(&file),
            lacks_first_server: only_joins(&file.config) && !paths.k3s_address().exists(),
            // A stopped unit leaves its last step in the document, so the step counts only while the unit runs.
            install: if self.is_installing() { status.install } else { None },
            is_new_stick: self.is_starting(new_stick::UNIT),
            details: system.map(|system| ("system", system)).into_iter().collect(),
            units: self.units.clone(),
            ..Facts::default()
        };

        // The health checks are skipped during an install: they may take seconds, and the countdown is drawn each
        // second.
        if facts.install.is_some() {
            return facts;
        }

        let now = clock::unix_time();
        facts.copies.extend(copies::line(paths, &file.config).map(|line| ("copy", line)));
        facts.copies.extend(copies::held(paths).iter().map(|held| ("holds", held.described(now))));

        let survey = Survey::take(&Host::new(paths), Depth::Check);
        add_findings(&mut facts, &survey);
        match &survey.report {
            Ok(document) => add_report(&mut facts, document),
            Err(_) => facts.details.extend(network::firewall::Status::present(paths).map(|it| ("firewall", it.text()))),
        }
        facts
    }

    fn access(&self, file: &NodeYaml) -> Access {
        // A unit of the owner may provide the keys.
        let has_keys = Path::new(AUTHORIZED_KEYS).exists();
        match (self.has_login, has_keys) {
            (false, false) => Access::NoLogin,
            (false, true) if file.firewall.closes_ssh() => Access::OnlyMesh,
            _ => Access::Open,
        }
    }
}

/// Whether k3s is enabled, and node.yaml names neither a role nor a way to create a cluster.
fn only_joins(config: &Config) -> bool {
    let may_create_cluster = config.discovery.bootstrap == Some(true) || config.discovery.expect.is_some();
    config.is_k3s_enabled() && config.roles.enabled.is_empty() && !may_create_cluster
}

fn add_findings(facts: &mut Facts, survey: &Survey) {
    let Survey { findings, report, .. } = survey;

    facts.passes_check = findings.problem().is_none();
    facts.errors =
        findings.errors().filter(|error| !may_be_transient(error, report.is_ok())).map(Finding::to_string).collect();
    // Until the agent has written a report, the units say what is missing.
    facts.pending = if facts.errors.is_empty() && report.is_ok() { findings.problem() } else { None };
    facts.waits_for = survey.waits_for();
    facts.warnings = findings.warnings().map(Finding::to_string).collect();
}

/// Whether the error may end by itself. A node that is starting lacks its report, its peers and its k3s for a while.
fn may_be_transient(error: &Finding, has_report: bool) -> bool {
    let is_usual_at_start = match error.kind {
        Kind::Agent | Kind::Tunnel | Kind::K3s => true,
        Kind::Mesh => ["alone", "interface", "stale"].contains(&error.key.as_str()),
        Kind::InvalidConfig => !has_report,
        _ => false,
    };
    error.is_waiting || is_usual_at_start
}

fn add_report(facts: &mut Facts, document: &Document) {
    facts.details.extend(document.firewall.as_ref().map(|firewall| ("firewall", firewall.text())));
    facts.details.extend(document.kubernetes.as_ref().map(|condition| ("kubernetes", condition.text())));
    let notes = network::connection::notes(document, facts.uptime).into_iter();
    facts.notes.extend(notes.map(|(label, text)| (label, Platform::Machine.advice(&text))));

    for address in &mut facts.addresses {
        address.is_mesh = address.interface == document.own.interface;
    }

    let has_server = document.peers.iter().any(|peer| peer.k3s.as_deref() == Some(Role::Server.word()));
    if has_server {
        facts.lacks_first_server = false;
    }
    facts.peers = Some(document.peers.iter().map(console_peer).collect());
}

fn console_unit(unit: UnitStatus) -> Unit {
    let has_exited = matches!(unit.state, UnitState::Failed | UnitState::Backoff) && unit.last_exit.is_some();
    let last_line = if has_exited { supervisor::last_log_lines(&unit.name).pop() } else { None };
    Unit { name: unit.name, state: unit.state, why: unit.why, last_line }
}

fn console_peer(peer: &report::Peer) -> Peer {
    Peer {
        name: peer.name.clone(),
        address: peer.address,
        version: peer.version.clone(),
        is_connected: peer.connected,
        state: State::of(peer).word(),
        why: peer.why.clone(),
    }
}

pub fn host_name() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

/// The address of an entry, if other hosts can reach the machine at it.
fn address(entry: InterfaceAddress) -> Option<Address> {
    let address = entry.address?;
    let mask = entry.netmask?;
    let (ip, prefix) = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
        (Some(v4), _) => (IpAddr::from(v4.ip()), mask.as_sockaddr_in()?.ip().to_bits().count_ones()),
        (_, Some(v6)) if !v6.ip().is_unicast_link_local() => {
            (IpAddr::from(v6.ip()), mask.as_sockaddr_in6()?.ip().to_bits().count_ones())
        }
        _ => return None,
    };
    let interface = entry.interface_name;
    let has_carrier = entry.flags.contains(InterfaceFlags::IFF_RUNNING);
    let is_internal = entry.flags.contains(InterfaceFlags::IFF_LOOPBACK)
        || interface == node::underlay::VIRTUAL_IP_LABEL
        || POD_INTERFACES.iter().any(|prefix| interface.starts_with(prefix));
    (has_carrier && !is_internal).then(|| Address { is_mesh: interface == "wg0", interface, ip, prefix })
}
