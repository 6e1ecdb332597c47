//! Decides how a machine gets the k3s that node.yaml names: where it fetches it, when it switches to it, and which
//! stored binaries it removes. `node-agent k3s --fetch` performs the actions.
//!
//! A binary is stored under its checksum, and only once it is whole and verified. The steps of a switch are drain,
//! select, restart and uncordon. The last two are facts that outlive the process, so a successor completes them.

pub mod program;
pub mod supply;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use config::k3s_binary::{Binary, Checksum, K3sBinary, KEY, Source};
use findings::{Finding, Kind};

/// The architecture of this program, as node.yaml names it.
pub const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// How long a node without a peer waits for one before it asks a web server.
const PEER_TIMEOUT_SECS: u64 = 15;
/// The first delay after a round of failed fetches, which doubles up to the second value.
const RETRY_SECS: (u64, u64) = (5, 300);
/// The delay before a source with the wrong content is read again. A captive portal may have answered.
const WRONG_CONTENT_RETRY_SECS: u64 = 3600;
/// The delay after a failed drain, which may have evicted some pods.
const DRAIN_RETRY_SECS: u64 = 600;
/// How long a switch waits for a starting k3s. One that never comes up cannot drain, and may be why it is replaced.
const START_TIMEOUT_SECS: u64 = 120;
/// The interval between two looks at the facts while work remains, and at rest.
const POLL_SECS: u64 = 3;
const IDLE_SECS: u64 = 60;

/// The state of the unit `k3s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// It is skipped, stopped or failed.
    #[default]
    Down,
    /// It starts, or waits to.
    Starting,
    /// It is ready.
    Up,
}

/// The state of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Seconds since the [`Keeper`] was made.
    pub now: u64,
    /// The binaries on the data partition.
    pub stored: BTreeSet<Checksum>,
    /// The stored binary that is the program `k3s`.
    pub selected: Option<Checksum>,
    /// Whether there is a program `k3s`: a selected one, or that of the image.
    pub has_program: bool,
    /// Whether the image has the tools that k3s needs.
    pub has_tools: bool,
    /// Whether k3s has ever run on this machine.
    pub has_run: bool,
    /// The state of the unit `k3s`.
    pub service: Service,
    /// Whether the wanted binary is also that of the stored node.yaml, so that no rollback takes it back.
    pub is_confirmed: bool,
    /// Whether k3s has yet to restart after an [`Action::Select`].
    pub must_restart: bool,
    /// Whether an [`Action::Drain`] has yet to be undone.
    pub must_uncordon: bool,
    /// The mesh addresses of the connected peers.
    pub peers: Vec<Ipv4Addr>,
}

/// Where a binary is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The peer with this mesh address.
    Peer(Ipv4Addr),
    /// The source in node.yaml.
    Source,
}

/// The next step. [`Keeper::record`] takes its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delete a stored binary.
    Remove(Checksum),
    /// Read, verify and store the wanted binary.
    Fetch(Origin),
    /// Set [`Facts::must_uncordon`], and drain the node.
    Drain,
    /// Set [`Facts::must_restart`], and make this binary the program `k3s`.
    Select(Checksum),
    /// Restart k3s, or start it if it was skipped, and clear [`Facts::must_restart`].
    Restart,
    /// Uncordon the node, and clear [`Facts::must_uncordon`].
    Uncordon,
    /// Sleep for these seconds.
    Wait(u64),
    /// There is nothing to fetch or to serve.
    Exit,
}

/// Why an action has failed. Each text has a cause and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The origin cannot be read, or another step has failed.
    Unavailable(String),
    /// The content has this other checksum.
    WrongContent(Checksum),
    /// The data partition does not take the binary.
    Unwritable(String),
    /// The content has the right checksum, and is no k3s for this machine.
    Unusable(String),
}

/// The stored binary that a boot selects; `None` leaves the k3s of the image, if any. `last` was selected before.
pub fn select_at_boot(
    named: &K3sBinary,
    stored: &BTreeSet<Checksum>,
    last: Option<Checksum>,
    has_image_k3s: bool,
) -> Option<Checksum> {
    let wanted = named.of(ARCHITECTURE).map(|binary| binary.sha256);
    let last = last.filter(|_| *named != K3sBinary::Unnamed || !has_image_k3s);
    wanted.into_iter().chain(last).find(|binary| stored.contains(binary))
}

/// The state machine for one node.yaml.
pub struct Keeper {
    named: K3sBinary,
    /// The origins that have failed in this round.
    tried: BTreeSet<Origin>,
    /// When the next round of fetches begins; `None` until this one has asked every origin.
    next_round: Option<u64>,
    round_delay: u64,
    /// No action but a wait happens before this time.
    paused_until: u64,
    /// The earliest time at which the source is read.
    source_after: u64,
    /// The earliest time at which a drain begins.
    drain_after: u64,
    /// Since when a switch has waited for k3s to start.
    waiting_since: Option<u64>,
    is_drained: bool,
    is_unusable: bool,
    /// The action that has last failed, and the text of its problem.
    failure: Option<(Action, String)>,
}

impl Keeper {
    /// A state machine that converges on the binary that node.yaml names.
    pub fn new(named: K3sBinary) -> Keeper {
        Keeper {
            named,
            tried: BTreeSet::new(),
            next_round: None,
            round_delay: RETRY_SECS.0,
            paused_until: 0,
            source_after: 0,
            drain_after: 0,
            waiting_since: None,
            is_drained: false,
            is_unusable: false,
            failure: None,
        }
    }

    /// The binary for this machine.
    pub fn wanted(&self) -> Option<&Binary> {
        self.named.of(ARCHITECTURE)
    }

    /// Decides the next step.
    pub fn next(&mut self, facts: &Facts) -> Action {
        if facts.now < self.paused_until {
            return Action::Wait(self.paused_until - facts.now);
        }
        if facts.must_restart {
            return Action::Restart;
        }
        let wanted = self.wanted().map(|binary| binary.sha256).filter(|_| facts.has_tools);
        let pending = wanted.filter(|wanted| facts.selected != Some(*wanted));
        let ready = pending.filter(|wanted| facts.stored.contains(wanted));
        if let Some(action) = ready.filter(|_| facts.is_confirmed).and_then(|binary| self.switch(binary, facts)) {
            return action;
        }
        if facts.must_uncordon && facts.service == Service::Up {
            return Action::Uncordon;
        }
        // The predecessor stays until the selected binary is up, so that the owner can return to it without a network.
        // It gives way to a third binary, which needs the space.
        let spare = facts.stored.iter().find(|binary| ![wanted, facts.selected].contains(&Some(**binary)));
        if let Some(spare) = spare.filter(|_| pending != ready || facts.service == Service::Up) {
            return Action::Remove(*spare);
        }
        if pending != ready && !self.is_unusable {
            return self.origin(facts).map_or(Action::Wait(POLL_SECS), Action::Fetch);
        }
        match ready.is_some() || facts.must_uncordon || spare.is_some() && facts.service == Service::Starting {
            true => Action::Wait(POLL_SECS),
            false if facts.stored.is_empty() => Action::Exit,
            false => Action::Wait(IDLE_SECS),
        }
    }

    /// The next step of the switch to a stored binary; `None` if it has to wait.
    fn switch(&mut self, binary: Checksum, facts: &Facts) -> Option<Action> {
        if self.is_drained || !facts.has_program {
            return Some(Action::Select(binary));
        }
        if facts.service != Service::Starting {
            self.waiting_since = None;
        }
        match facts.service {
            Service::Up => (facts.now >= self.drain_after).then_some(Action::Drain),
            Service::Down => Some(Action::Select(binary)),
            Service::Starting => {
                let since = *self.waiting_since.get_or_insert(facts.now);
                (facts.now >= since + START_TIMEOUT_SECS).then_some(Action::Select(binary))
            }
        }
    }

    /// The origin to ask now. Peers precede a web server, and follow a local file.
    fn origin(&mut self, facts: &Facts) -> Option<Origin> {
        if self.next_round.is_some_and(|begin| facts.now >= begin) {
            (self.tried, self.next_round) = (BTreeSet::new(), None);
        }
        let is_url = matches!(self.wanted()?.source, Source::Url(_));
        let peer = facts.peers.iter().map(|peer| Origin::Peer(*peer)).find(|peer| !self.tried.contains(peer));
        let source = Some(Origin::Source).filter(|it| !self.tried.contains(it) && facts.now >= self.source_after);
        if is_url && facts.peers.is_empty() && facts.now < PEER_TIMEOUT_SECS {
            return None;
        }
        let origin = if is_url { peer.or(source) } else { source.or(peer) };
        if origin.is_none() && self.next_round.is_none() {
            self.next_round = Some(facts.now + self.round_delay);
            self.round_delay = (self.round_delay * 2).min(RETRY_SECS.1);
        }
        origin
    }

    /// Takes the result of an action, which has ended at the time `now`.
    pub fn record(&mut self, action: Action, result: Result<(), Fault>, now: u64) {
        let source = self.wanted().map(|binary| binary.source.to_string()).unwrap_or_default();
        if let Action::Fetch(origin) = action {
            self.tried.insert(origin);
        }
        let fault = match (action, result) {
            (Action::Wait(_) | Action::Exit, _) => return,
            // These steps only tidy up, so the failure of another one stays.
            (Action::Uncordon | Action::Remove(_), Ok(())) => {
                self.failure.take_if(|(failed, _)| *failed == action);
                return;
            }
            (_, Ok(())) => {
                (self.is_drained, self.failure) = (action == Action::Drain, None);
                return;
            }
            (_, Err(fault)) => fault,
        };
        let text = match (action, fault) {
            // Most peers lack the binary, and the source is asked in the same round.
            (Action::Fetch(Origin::Peer(_)), Fault::Unavailable(_) | Fault::WrongContent(_)) => return,
            (Action::Fetch(_), Fault::Unavailable(cause)) => format!("unable to fetch k3s from {source}: {cause}"),
            (_, Fault::WrongContent(found)) => {
                self.source_after = now + WRONG_CONTENT_RETRY_SECS;
                format!(
                    "unable to use k3s from {source}: its SHA-256 is {found}, not that in node.yaml; correct {KEY}, or \
                     replace the file and run 'initctl restart k3s-binary'"
                )
            }
            (_, Fault::Unusable(cause)) => {
                self.is_unusable = true;
                format!("unable to use k3s from {source}: {cause}; name a k3s for {ARCHITECTURE} in {KEY}")
            }
            (Action::Drain, Fault::Unavailable(cause)) => {
                self.drain_after = now + DRAIN_RETRY_SECS;
                format!(
                    "unable to drain this node for the new k3s: {cause}; the old one keeps running. Correct that and run \
                     'initctl restart k3s-binary', or reboot"
                )
            }
            (_, Fault::Unwritable(cause) | Fault::Unavailable(cause)) => {
                self.paused_until = now + IDLE_SECS;
                self.tried.clear();
                format!("unable to install k3s: {cause}")
            }
        };
        self.failure = Some((action, text));
    }

    /// The problem that the status shows. Without a program `k3s` a machine is unhealthy, which stops a rollout.
    pub fn problem(&self, facts: &Facts) -> Option<Finding> {
        let error = |text: String| Some(Finding::error(Kind::K3sBinary, text));
        let warning = |text: String| Some(Finding::warning(Kind::K3sBinary, text));
        let progress =
            |text: String| if facts.has_program { Some(Finding::note(Kind::K3sBinary, text)) } else { error(text) };
        let unnamed = || format!("node.yaml names no k3s for {ARCHITECTURE}; add {KEY} with 'node-agent config edit'");
        if let Some((_, failure)) = &self.failure {
            return error(failure.clone());
        }
        match (self.wanted(), self.named == K3sBinary::Unnamed) {
            (None, true) if facts.has_program && facts.selected.is_none() => None,
            _ if !facts.has_tools => {
                let text = "this image lacks the tools for k3s; upgrade to a release, or to a build with --k3s-tools";
                if facts.has_run || self.wanted().is_some() { error(text.into()) } else { warning(text.into()) }
            }
            (None, true) if facts.has_program || !facts.has_run => warning(unnamed()),
            (None, _) => error(unnamed()),
            (Some(wanted), _) if facts.selected == Some(wanted.sha256) => None,
            (Some(wanted), _) if !facts.stored.contains(&wanted.sha256) => {
                progress(format!("k3s is being fetched from a peer, or from {}", wanted.source))
            }
            (Some(_), _) if !facts.is_confirmed => progress("the new k3s waits for 'node-agent config confirm'".into()),
            (Some(_), _) => progress("the new k3s is verified, and starts after the drain of this node".into()),
        }
    }
}
