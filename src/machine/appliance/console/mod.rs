//! The page that a machine shows on its screen, on its serial port and in its log, rendered from typed facts.

mod install;
mod layout;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use base::Time;
use base::text::printable;
use layout::{Colour, Line, Section};
pub use layout::{Page, Size};
use render::columns::aligned;
use units::unit::UnitState;
use upkeep::machine_status::InstallProgress;

/// Until this time, a node that is not up and has no error counts as starting.
const STARTUP_END: Time = Time::from_secs(120);

/// Everything that the page shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The host name.
    pub name: String,
    pub version: String,
    /// The time since the boot, in whole seconds.
    pub uptime: Time,
    /// The global addresses of the interfaces that have carrier.
    pub addresses: Vec<Address>,
    /// The buses and ids of the network cards that have no driver.
    pub cards_without_driver: Vec<String>,
    /// The fingerprint of the SSH host key, while SSH is up.
    pub ssh_fingerprint: Option<String>,
    /// Whether Enter gives a login.
    pub has_login: bool,
    /// Whether the owner can log in at all.
    pub access: Access,
    /// Whether k3s has no server to join, and node.yaml does not let this machine create a cluster.
    pub lacks_first_server: bool,
    /// The install that counts down or writes. The page then shows that in place of the health.
    pub install: Option<InstallProgress>,
    /// Whether the node is on a stick that stays out of the cluster until it is installed.
    pub is_new_stick: bool,
    /// Further lines of `node-agent status`, by their label.
    pub details: Vec<(&'static str, String)>,
    /// The lines about this machine's copy and those that it holds. They have ages, so they are no news.
    pub copies: Vec<(&'static str, String)>,
    /// The other members; `None` until the agent has written a report.
    pub peers: Option<Vec<Peer>>,
    /// All units of PID 1.
    pub units: Vec<Unit>,
    /// Whether `node-agent status --check` succeeds.
    pub passes_check: bool,
    /// Problems that do not go away by waiting, each with its remedy.
    pub errors: Vec<String>,
    /// Why the check fails, if the cause is not among `errors`. A node that is still starting has such a cause, too.
    pub pending: Option<String>,
    /// What the node waits for, if it is starting and nothing is wrong. That may last beyond [`STARTUP_END`].
    pub waits_for: Option<String>,
    /// Problems that leave the node healthy.
    pub warnings: Vec<String>,
    /// Explanations that are no problems, by their label.
    pub notes: Vec<(&'static str, String)>,
}

/// How the owner gets a shell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// By SSH, or by a password.
    #[default]
    Open,
    /// There is an SSH key and no password, and the firewall closes the port.
    OnlyMesh,
    /// There is neither an SSH key nor a password.
    NoLogin,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub interface: String,
    pub ip: IpAddr,
    pub prefix: u32,
    /// Whether the interface is that of the mesh.
    pub is_mesh: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: String,
    pub address: Option<Ipv4Addr>,
    /// The version that it announces.
    pub version: Option<String>,
    /// Whether its tunnel is up.
    pub is_connected: bool,
    /// The state of its tunnel, as one word.
    pub state: &'static str,
    /// Why the tunnel is not up.
    pub why: Option<String>,
}

/// A unit of PID 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unit {
    pub name: String,
    pub state: UnitState,
    /// PID 1's reason for that state.
    pub why: Option<String>,
    /// The last line of its log, if it has exited with an error.
    pub last_line: Option<String>,
}

impl Unit {
    /// Whether the unit should be up, and is not.
    fn is_down(&self) -> bool {
        !matches!(self.state, UnitState::Up | UnitState::Done | UnitState::Skipped | UnitState::Off)
    }

    /// Whether the unit stays down until the owner acts.
    fn has_failed(&self) -> bool {
        matches!(self.state, UnitState::Failed | UnitState::Stuck)
    }
}

/// What the first line says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Healthy,
    /// The check succeeds, but there is a warning, or a unit has failed.
    NeedsAttention,
    Starting,
    Unhealthy,
    NotInstalled,
}

impl Facts {
    fn verdict(&self) -> Verdict {
        let has_failed_unit = self.units.iter().any(Unit::has_failed);
        let is_retrying = self.units.iter().any(|unit| unit.state == UnitState::Backoff);

        if self.is_new_stick {
            Verdict::NotInstalled
        } else if self.waits_for.is_some() && !has_failed_unit {
            Verdict::Starting
        } else if self.passes_check {
            let needs_attention = has_failed_unit || is_retrying || !self.warnings.is_empty();
            if needs_attention { Verdict::NeedsAttention } else { Verdict::Healthy }
        } else if self.errors.is_empty() && !has_failed_unit && self.uptime < STARTUP_END {
            Verdict::Starting
        } else {
            Verdict::Unhealthy
        }
    }

    /// The facts without durations and without the transient states of units. The page is written to the log only when
    /// the result of this function changes.
    pub fn news(&self) -> Facts {
        let without_digits = |text: &String| text.replace(|letter: char| letter.is_ascii_digit(), "");
        let without_reason = |peer: &Peer| Peer { why: None, ..peer.clone() };
        let failed = self.units.iter().filter(|unit| unit.has_failed());
        Facts {
            // The uptime is reduced to one of two values that give the same verdict.
            uptime: if self.verdict() == Verdict::Starting { Time::ZERO } else { STARTUP_END },
            peers: self.peers.as_ref().map(|peers| peers.iter().map(without_reason).collect()),
            units: failed.map(|unit| Unit { why: None, ..unit.clone() }).collect(),
            errors: self.errors.iter().map(without_digits).collect(),
            pending: self.pending.as_ref().map(without_digits),
            waits_for: self.waits_for.as_ref().map(without_digits),
            warnings: self.warnings.iter().map(without_digits).collect(),
            notes: Vec::new(),
            copies: Vec::new(),
            install: self.install.clone().map(install::without_percent),
            ..self.clone()
        }
    }

    /// Renders the page. With a `size` it is wrapped and shortened to fit; without one it is complete.
    pub fn page(&self, size: Option<Size>) -> Page {
        if let Some(progress) = &self.install {
            let (words, colour) = install::verdict(progress, self.uptime);
            let title = Line::title(&self.name, &words, &self.version, colour, size);
            return Page::new(title, vec![install::section(progress, size), self.machine(size)], None, size);
        }

        let (words, colour) = match self.verdict() {
            Verdict::Healthy => ("is healthy", Colour::Green),
            Verdict::NeedsAttention => ("is healthy, with warnings", Colour::Yellow),
            Verdict::Starting => ("is starting", Colour::Yellow),
            Verdict::Unhealthy => ("is NOT healthy", Colour::Red),
            Verdict::NotInstalled => ("is not installed", Colour::Yellow),
        };
        let title = Line::title(&self.name, words, &self.version, colour, size);

        let with_table = self.page_with(&title, self.peer_table(size), size);
        if with_table.is_complete() { with_table } else { self.page_with(&title, self.peer_groups(size), size) }
    }

    /// The ordinary page, with one of the two forms of the section `peers`.
    fn page_with(&self, title: &Line, peers: Section, size: Option<Size>) -> Page {
        let sections = if self.is_new_stick {
            vec![self.advice(size), self.machine(size), self.units(size)]
        } else {
            vec![self.machine(size), peers, self.units(size), self.advice(size)]
        };
        let footer = self.has_login.then(|| Line::plain("Press Enter to log in as root."));
        Page::new(title.clone(), sections, footer, size)
    }

    /// The addresses, the login and the details.
    fn machine(&self, size: Option<Size>) -> Section {
        let mut section = Section::new(size, "ip address; node-agent status");

        let has_ipv4 =
            |name: &str| self.addresses.iter().any(|address| address.interface == name && address.ip.is_ipv4());
        // An interface shows its IPv6 addresses only if it has no IPv4 address.
        let mut shown: Vec<&Address> =
            self.addresses.iter().filter(|address| address.ip.is_ipv4() || !has_ipv4(&address.interface)).collect();
        shown.sort_by_key(|address| address.is_mesh);
        for address in shown {
            section.add(&address.interface, Colour::Plain, &format!("{}/{}", address.ip, address.prefix));
        }

        if let Some(fingerprint) = &self.ssh_fingerprint {
            section.add("ssh", Colour::Plain, &format!("as root; host key {fingerprint}"));
        }
        let no_login = match self.access {
            Access::Open => None,
            Access::OnlyMesh => Some("nobody can log in from outside the mesh: firewall.allow of node.yaml lacks 22"),
            Access::NoLogin => Some("nobody can log in: node.yaml has no SSH key and no password"),
        };
        if let Some(text) = no_login {
            section.add("login", Colour::Yellow, text);
        }

        for (label, text) in self.details.iter().chain(&self.copies) {
            section.add(label, Colour::Plain, text);
        }
        if self.lacks_first_server {
            let text = "joins only a cluster that exists; a new one needs expect or bootstrap in node.yaml";
            section.add("k3s", Colour::Yellow, text);
        }

        section
    }

    /// The heading of the section, and the peers. Those that are not connected come first.
    fn peer_heading(&self, size: Option<Size>) -> (Section, Vec<&Peer>) {
        let mut section = Section::new(size, "node-agent peers");
        let mut peers: Vec<&Peer> = self.peers.iter().flatten().collect();
        peers.sort_by_key(|peer| peer.is_connected);
        if self.peers.is_some() {
            let connected = peers.iter().filter(|peer| peer.is_connected).count();
            section.add("peers", Colour::Plain, &format!("{}, {connected} connected", peers.len()));
        }
        (section, peers)
    }

    /// A row for each peer.
    fn peer_table(&self, size: Option<Size>) -> Section {
        let (mut section, peers) = self.peer_heading(size);
        let rows: Vec<[String; 4]> = peers.iter().copied().map(peer_row).collect();
        for (row, peer) in aligned(&rows, "  ").iter().zip(peers) {
            let why = peer.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
            section.add_item(peer_colour(peer.is_connected), &format!("{}{why}", row.trim_end()));
        }
        section
    }

    /// The names of the peers, grouped by state and version, for a cluster whose table does not fit.
    fn peer_groups(&self, size: Option<Size>) -> Section {
        let (mut section, peers) = self.peer_heading(size);
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for peer in peers {
            groups.entry((peer.is_connected, peer.state, peer.version.as_deref())).or_default().push(&peer.name);
        }
        for ((is_connected, state, version), names) in groups {
            let version = version.unwrap_or("version unknown");
            section.add_item(peer_colour(is_connected), &format!("{state}, {version}: {}", names.join(" ")));
        }
        section
    }

    /// The units that are not up. Those that only wait for another unit come last.
    fn units(&self, size: Option<Size>) -> Section {
        let mut section = Section::new(size, "initctl status");
        let mut down: Vec<&Unit> = self.units.iter().filter(|unit| unit.is_down()).collect();
        // The units of a new stick wait for its install, and the advice has the cause of that.
        if self.is_new_stick {
            down.retain(|unit| !matches!(unit.state, UnitState::Waiting | UnitState::Starting));
        }
        down.sort_by_key(|unit| (!unit.has_failed(), unit.state == UnitState::Waiting));
        if !down.is_empty() {
            section.add("units", Colour::Plain, &format!("{} not up; 'initctl status UNIT' says more", down.len()));
        }
        for unit in down {
            let colour = if unit.has_failed() { Colour::Red } else { Colour::Yellow };
            let cause = unit.last_line.as_ref().or(unit.why.as_ref());
            let why = cause.map(|why| format!(": {why}")).unwrap_or_default();
            section.add_item(colour, &format!("{} {}{why}", unit.name, unit.state.word()));
        }
        section
    }

    /// What the owner has to do, the most urgent first.
    fn advice(&self, size: Option<Size>) -> Section {
        let mut section = Section::new(size, "node-agent status");
        section.weight = 2;

        if self.addresses.iter().all(|address| address.is_mesh) {
            let text = match self.cards_without_driver.join(", ") {
                cards if cards.is_empty() => "no address yet: is there a cable, and a DHCP server?".to_owned(),
                cards => format!("no address: this image has no driver for {cards}; use another network card"),
            };
            section.add("network", Colour::Yellow, &text);
        }

        for error in &self.errors {
            section.add("wrong", Colour::Red, error);
        }
        match (&self.waits_for, &self.pending, self.verdict()) {
            (Some(cause), ..) | (None, Some(cause), Verdict::Starting) => section.add("not yet", Colour::Yellow, cause),
            (None, Some(cause), _) => section.add("wrong", Colour::Red, cause),
            (None, None, _) => {}
        }

        for warning in &self.warnings {
            section.add("warning", Colour::Yellow, warning);
        }
        for (label, text) in &self.notes {
            section.add(label, Colour::Plain, text);
        }

        section
    }
}

/// The page of a machine that shuts down.
pub fn shutdown_page(name: &str, size: Size) -> Page {
    Page::new(Line::title(name, "is shutting down", "", Colour::Yellow, Some(size)), Vec::new(), None, Some(size))
}

fn peer_colour(is_connected: bool) -> Colour {
    if is_connected { Colour::Plain } else { Colour::Yellow }
}

/// The cells of a peer's row: name, address, version and state.
fn peer_row(peer: &Peer) -> [String; 4] {
    let address = peer.address.map_or_else(|| "-".to_owned(), |address| address.to_string());
    [printable(&peer.name), address, printable(peer.version.as_deref().unwrap_or("-")), peer.state.to_owned()]
}
