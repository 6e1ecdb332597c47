//! The state machine with which a machine learns the versions of cluster.yaml, and tries each in its turn.
//!
//! The caller calls [`Follower::step`], stores the history and then the state, publishes [`Follower::report`], performs
//! the returned [`Step`], and passes on its result. The unit `node-yaml` rolls a trial back, so a trial needs this
//! machine only to be kept. Times are seconds since boot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::history::{Chain, Cluster, History, Refusal};
use super::link::{Digest, Key, Link};
use super::peers::{Contact, Peer, Phase, Report, TURN_TIMEOUT_SECS};
use super::view::{Obstacle, Rival, View};
use crate::config::change::{CONFIRM_TIMEOUT_SECONDS, Proof, SharedTrial, State};
use crate::config::difference::{Difference, Effect};
use config::joined;
use config::shared_config::Layer;

/// At rest a machine polls one peer in this interval. It also polls a peer that appears, or that names a new version.
const REST_INTERVAL_SECS: u64 = 300;
/// The interval of the polls while a machine waits for its turn, or tries a version.
const ACTIVE_INTERVAL_SECS: u64 = 3;
/// The interval at which a peer is polled that is not idle, or whose chain did not arrive.
const WATCH_INTERVAL_SECS: u64 = 30;
/// A living peer that has been silent for this long is reported.
const REPORTED_SILENCE_SECS: u64 = 120;
/// The time after an activation in which answers may still be those of the old firewall, or of the old k3s.
const SETTLE_SECS: u64 = 10;
/// The time that k3s gets to be ready again.
pub const K3S_TIMEOUT_SECS: u64 = 480;
/// The delay after the first failed trial. Each further one makes it four times as long, up to the limit.
const RETRY_DELAY_SECS: u64 = 120;
const MAX_RETRY_DELAY_SECS: u64 = 86_400;
/// After this time a machine waits for no peer, however many claim a turn or an upgrade.
const MAX_WAIT_SECS: u64 = 6 * 3600;

/// What the machine is like now.
pub struct Facts<'a> {
    /// The time.
    pub now: u64,
    /// Its node id.
    pub id: &'a str,
    /// Its cluster.
    pub cluster: &'a Cluster,
    /// The other members, by their ids.
    pub peers: &'a BTreeMap<String, Peer>,
    /// Whether its image is on trial.
    pub may_roll_back: bool,
    /// Whether any machine has its turn in an upgrade.
    pub is_upgrade_running: bool,
    /// Asks whether its k3s is up and ready; `None` if it runs none.
    pub is_k3s_ready: Option<&'a dyn Fn() -> bool>,
}

/// What the caller does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Poll these peers, and call [`Follower::polled`] for each.
    Poll(Vec<String>),
    /// Fetch the chain of this peer, and call [`Follower::fetched`].
    Fetch(String),
    /// Wait until this time, or until the facts, the history or the state change, or a peer polls.
    Wait(u64),
}

/// What the pending version changes on this machine.
struct Plan {
    version: Digest,
    /// The node.yaml for which it was made.
    own: Vec<u8>,
    difference: Result<Difference, String>,
}

/// The state of one run of the agent. All that must last is in the [`History`] and the [`State`].
#[derive(Default)]
pub struct Follower {
    contacts: BTreeMap<String, Contact>,
    /// The newest version, the cluster and the trusted keys by which the chains of the peers were judged.
    basis: Option<(Option<Link>, Cluster, BTreeSet<Key>)>,
    report: Report,
    /// When the last poll began, and the last poll of all peers.
    polled: Option<u64>,
    surveyed: Option<u64>,
    /// Whether the results of a poll have yet to be used, and those of a poll of all peers.
    has_reports: bool,
    has_survey: bool,
    /// The peers whose chains are to be fetched, the first one last.
    to_fetch: Vec<String>,
    fetched: Option<(String, Chain)>,
    plan: Option<Plan>,
    is_claiming: bool,
    /// Since when this machine has waited for its turn, and when it last counted that against its peers.
    waiting: Option<(u64, u64)>,
    /// When an upgrade first held up the pending version.
    held_since: Option<u64>,
    /// Since when the units have had the wanted file.
    converged_since: Option<u64>,
    /// When the last failed trial was noticed.
    failed: Option<u64>,
    /// The restart after which k3s was seen ready.
    k3s_recovered: Option<u64>,
}

impl Follower {
    /// The answer to a poll, as of the last step.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Records the answer to a poll; `None` if there was none.
    pub fn polled(&mut self, now: u64, peer: &str, report: Option<Report>) {
        let rest = REST_INTERVAL_SECS * self.contacts.len() as u64;
        let Some(contact) = self.contacts.get_mut(peer) else { return };
        let Some(report) = report.filter(|report| report.head.as_ref().is_none_or(Link::is_well_formed)) else {
            contact.silent_since.get_or_insert(now);
            let since = *contact.unanswered_since.get_or_insert(now);
            contact.due = now + now.saturating_sub(since).clamp(ACTIVE_INTERVAL_SECS, rest);
            return;
        };
        if contact.head() != report.head.as_ref() {
            (contact.refusal, contact.is_judged) = (None, false);
        }
        contact.due = now + if report.phase == Phase::Idle { rest } else { WATCH_INTERVAL_SECS };
        let was_busy = contact.report.as_ref().is_some_and(|old| old.phase == Phase::Busy);
        let since = contact.busy_since.filter(|_| was_busy == (report.phase == Phase::Busy));
        contact.busy_since = (report.phase != Phase::Idle).then(|| since.unwrap_or(now));
        (contact.report, contact.silent_since) = (Some(report), None);
        contact.unanswered_since = None;
    }

    /// Records the answer to a fetch; `None` if there was none.
    pub fn fetched(&mut self, now: u64, peer: &str, chain: Option<Chain>) {
        let Some(contact) = self.contacts.get_mut(peer) else { return };
        match chain.filter(|chain| chain.links.last() == contact.head()) {
            Some(chain) => self.fetched = Some((peer.to_owned(), chain)),
            None => contact.due = contact.due.min(now + WATCH_INTERVAL_SECS),
        }
    }

    /// Records that a peer has polled, and has named this version. A request can be replayed, so it is only a hint.
    pub fn was_polled(&mut self, peer: &str, head: Option<Digest>) {
        if let Some(contact) = self.contacts.get_mut(peer)
            && (!contact.has_answered() || contact.head().map(Link::digest) != head)
        {
            contact.due = 0;
        }
    }

    /// Whether the next step may call [`Facts::is_k3s_ready`].
    pub fn may_ask_k3s(&self, state: &State, now: u64) -> bool {
        let restarted =
            state.k3s_restarted().filter(|at| self.k3s_recovered != Some(*at) && now < at + K3S_TIMEOUT_SECS);
        self.is_claiming || restarted.is_some() && state.is_converged()
    }

    /// Decides what to do next.
    pub fn step(&mut self, facts: &Facts, history: &mut History, state: &mut State) -> Step {
        // A process may have died between storing the history and the state.
        if history.layer().map(|layer| &layer.file) != state.shared().map(|layer| &layer.file) {
            state.stored_shared(history.layer().cloned());
        }
        self.follow_members(facts);
        self.follow_basis(facts, history, state);
        if let Some((peer, chain)) = self.fetched.take() {
            let refusal = history.accept(chain, facts.cluster, state.confirmed()).err();
            self.contacts.entry(peer).and_modify(|contact| (contact.refusal, contact.is_judged) = (refusal, true));
            self.follow_basis(facts, history, state);
        }
        let fetch = self.next_fetch(history);
        let was_claiming = self.is_claiming;
        let retry = if fetch.is_none() { self.advance(facts, history, state) } else { None };
        let is_busy = state.deadline().is_some() || !state.is_converged() || self.is_k3s_restarting(facts, state);
        let phase = match self.waiting {
            _ if is_busy => Phase::Busy,
            Some(_) if self.is_claiming => Phase::Claiming,
            Some(_) => Phase::Waiting,
            None => Phase::Idle,
        };
        self.report = Report { head: history.head().filter(|_| !history.has_moved(facts.cluster)).cloned(), phase };
        if let Some(peer) = fetch {
            return Step::Fetch(peer);
        }
        let witnesses = state.shared_trial().and_then(|trial| match &trial.proof {
            Proof::Health { witnesses, .. } => Some(witnesses),
            Proof::Owner => None,
        });
        let wake = if is_busy { Some(facts.now + ACTIVE_INTERVAL_SECS) } else { retry };
        self.next_poll(facts, witnesses, self.is_claiming && !was_claiming, wake)
    }

    fn follow_members(&mut self, facts: &Facts) {
        self.contacts.retain(|id, _| facts.peers.contains_key(id));
        let awaits_peers = self.waiting.is_some_and(|(since, _)| facts.now < since + MAX_WAIT_SECS);
        for (id, peer) in facts.peers {
            if !self.contacts.contains_key(id) {
                // The last poll of all peers has not included this one.
                self.has_survey &= !(awaits_peers && peer.is_alive);
                self.contacts.insert(id.clone(), Contact::default());
            }
            if let Some(contact) = self.contacts.get_mut(id).filter(|_| !peer.is_alive) {
                contact.due = 0;
                contact.unanswered_since = None;
                contact.silent_since.get_or_insert(facts.now);
            }
        }
    }

    /// Judges the peers anew when this machine's own grounds have changed, and tells them of a new version.
    fn follow_basis(&mut self, facts: &Facts, history: &History, state: &State) {
        let (head, trusted) = (history.head(), history.trusted(state.confirmed()));
        if self.basis.as_ref().is_some_and(|old| (old.0.as_ref(), &old.1, &old.2) == (head, facts.cluster, &trusted)) {
            return;
        }
        self.basis = Some((head.cloned(), facts.cluster.clone(), trusted));
        for contact in self.contacts.values_mut() {
            contact.refusal =
                contact.refusal.take().filter(|_| contact.head().is_some_and(|it| !history.has_passed(it)));
            (contact.is_judged, contact.due) = (false, 0);
        }
        (self.is_claiming, self.waiting, self.failed, self.has_survey) = (false, None, None, false);
        self.held_since = None;
    }

    /// The next peer whose chain may be new. Each is asked once after a poll, so none can hold up the others.
    fn next_fetch(&mut self, history: &History) -> Option<String> {
        let is_new = |it: &Contact| {
            it.has_answered() && !it.is_judged && it.head().is_some_and(|head| !history.has_passed(head))
        };
        if std::mem::take(&mut self.has_reports) {
            // The newest version by a trusted key comes first: an older one may still list a key that was removed.
            let is_trusted = |head: &Link| self.basis.as_ref().is_some_and(|(.., keys)| keys.contains(&head.signer));
            let rank = |head: &Link| (is_trusted(head) && head.is_authentic()).then_some(head.statement.serial);
            let new = self.contacts.iter().filter(|(_, contact)| is_new(contact));
            let mut ranked: Vec<_> = new.map(|(id, contact)| (contact.head().and_then(rank), Reverse(id))).collect();
            ranked.sort();
            self.to_fetch = ranked.into_iter().map(|(_, id)| id.0.clone()).collect();
        }
        std::iter::from_fn(|| self.to_fetch.pop()).find(|id| self.contacts.get(id).is_some_and(is_new))
    }

    /// A poll of an older node ends only by a timeout. So a trial polls only its `witnesses`, and a poll of all peers
    /// leaves out those that have never answered, until they are due.
    fn next_poll(
        &mut self,
        facts: &Facts,
        witnesses: Option<&BTreeSet<String>>,
        is_urgent: bool,
        wake: Option<u64>,
    ) -> Step {
        let (now, needs_all) = (facts.now, self.waiting.is_some() || witnesses.is_some());
        let is_wanted = |id: &String| witnesses.is_none_or(|witnesses| witnesses.contains(id));
        let living = || {
            self.contacts
                .iter()
                .filter(|(id, _)| is_wanted(id) && facts.peers.get(*id).is_some_and(|peer| peer.is_alive))
        };
        let survey = needs_all.then(|| self.surveyed.filter(|_| !is_urgent).map_or(0, |at| at + ACTIVE_INTERVAL_SECS));
        // A peer that names a new version in each request causes one poll in a second.
        let single =
            living().map(|(_, contact)| contact.due).min().map(|due| due.max(self.polled.map_or(0, |at| at + 1)));
        let is_survey = survey.is_some_and(|due| due <= now);
        if !is_survey && single.is_none_or(|due| due > now) {
            return Step::Wait([survey, single, wake].into_iter().flatten().min().unwrap_or(now + REST_INTERVAL_SECS));
        }
        let peers = living()
            .filter(|(_, contact)| contact.due <= now || is_survey && (contact.report.is_some() || witnesses.is_some()))
            .map(|(id, _)| id.clone())
            .collect();
        (self.polled, self.has_reports, self.has_survey) = (Some(now), true, is_survey);
        self.surveyed = if is_survey { Some(now) } else { self.surveyed };
        Step::Poll(peers)
    }

    /// Moves the pending version on. Returns the time of the next attempt after a failed trial, or in an upgrade.
    fn advance(&mut self, facts: &Facts, history: &mut History, state: &mut State) -> Option<u64> {
        let has_survey = std::mem::take(&mut self.has_survey);
        self.converged_since = state.is_converged().then(|| self.converged_since.unwrap_or(facts.now));
        let (is_claiming, waiting) = (std::mem::take(&mut self.is_claiming), self.waiting.take());
        if state.deadline().is_some() {
            self.keep_if_proved(facts, history, state, has_survey);
            return None;
        }
        let link = history.pending().filter(|_| !facts.may_roll_back && state.is_converged())?.clone();
        let layer = Layer::new(&history.chain().file);
        let difference = self.plan(&link, &layer, state).as_ref().ok()?;
        let restarts_k3s = difference.restarts_k3s() && facts.is_k3s_ready.is_some();
        let loads_firewall = difference.effects.contains(&Effect::Agent);
        if !difference.can_cut_off && !restarts_k3s {
            history.keep(link, layer.clone());
            state.stored_shared(Some(layer));
            return None;
        }
        if let Some(earlier) = history.attempts().checked_sub(1) {
            let delay = RETRY_DELAY_SECS.saturating_mul(4_u64.saturating_pow(earlier)).min(MAX_RETRY_DELAY_SECS);
            let retry = *self.failed.get_or_insert(facts.now) + delay;
            if facts.now < retry {
                return Some(retry);
            }
        }
        // A restart of k3s could take the quorum from etcd, and one of the agent would end an install.
        let is_held = facts.is_upgrade_running && (restarts_k3s || loads_firewall);
        if is_held && facts.now < *self.held_since.get_or_insert(facts.now) + MAX_WAIT_SECS {
            return Some(facts.now + WATCH_INTERVAL_SECS);
        }
        if waiting.is_none() {
            self.contacts.values_mut().for_each(|contact| contact.blocked_secs = 0);
        }
        (self.is_claiming, self.waiting) = (is_claiming, waiting.or(Some((facts.now, facts.now))));
        if !has_survey || self.is_k3s_restarting(facts, state) || !self.has_turn(facts) {
            return None;
        }
        let witnesses = if loads_firewall { self.witnesses(facts).cloned().collect() } else { BTreeSet::new() };
        // A machine that was off gets the version before its k3s is ready. A new one may need the version for that.
        let is_starting = facts.now < K3S_TIMEOUT_SECS && history.in_force().is_some();
        let needs_k3s = restarts_k3s && (is_starting || facts.is_k3s_ready.is_some_and(|is_ready| is_ready()));
        let deadline = facts.now + if needs_k3s { K3S_TIMEOUT_SECS } else { CONFIRM_TIMEOUT_SECONDS };
        history.count_attempt();
        self.held_since = None;
        state.begin_shared_trial(SharedTrial { link, layer, proof: Proof::Health { witnesses, needs_k3s } }, deadline);
        (self.is_claiming, self.waiting, self.failed, self.converged_since) = (false, None, None, None);
        None
    }

    fn plan(&mut self, link: &Link, layer: &Layer, state: &State) -> &Result<Difference, String> {
        let (version, own) = (link.digest(), state.confirmed());
        self.plan.take_if(|plan| plan.version != version || plan.own != own);
        let plan = self.plan.get_or_insert_with(|| {
            let difference = layer.below(own).map(|merged| Difference::between(state.effective(), &merged));
            Plan { version, own: own.to_vec(), difference: difference.map_err(|mistakes| joined(&mistakes)) }
        });
        &plan.difference
    }

    /// Takes one step of the mutual exclusion, after a poll of all peers.
    fn has_turn(&mut self, facts: &Facts) -> bool {
        let (since, counted) = self.waiting.unwrap_or((facts.now, facts.now));
        self.waiting = Some((since, facts.now));
        let (mut is_contested, mut must_yield) = (false, false);
        for (id, contact) in self.contacts.iter_mut().filter(|_| facts.now < since + MAX_WAIT_SECS) {
            let phase = contact.assumed_phase(facts.now, facts.peers.get(id).is_some_and(|peer| peer.is_alive));
            if matches!(phase, Phase::Claiming | Phase::Busy) {
                contact.blocked_secs += facts.now.saturating_sub(counted);
                is_contested = true;
                must_yield |= phase == Phase::Busy || id.as_str() < facts.id;
            }
        }
        std::mem::replace(&mut self.is_claiming, !must_yield) && !is_contested
    }

    /// The peers that have answered the last poll, and whose tunnel is up.
    fn witnesses<'a>(&'a self, facts: &'a Facts) -> impl Iterator<Item = &'a String> {
        let is_connected = |id: &String| facts.peers.get(id).is_some_and(|peer| peer.is_connected);
        self.contacts.iter().filter(move |(id, it)| it.has_answered() && is_connected(id)).map(|(id, _)| id)
    }

    fn keep_if_proved(&mut self, facts: &Facts, history: &mut History, state: &mut State, has_survey: bool) {
        let Some(SharedTrial { link, layer, proof: Proof::Health { witnesses, needs_k3s } }) =
            state.shared_trial().cloned()
        else {
            return;
        };
        let settled = self.converged_since.map(|since| since + SETTLE_SECS);
        let is_fresh = has_survey && settled.is_some_and(|settled| self.surveyed >= Some(settled));
        // One witness is enough, so a peer cannot force a rollback by its silence.
        let has_peers = witnesses.is_empty() || is_fresh && self.witnesses(facts).any(|id| witnesses.contains(id));
        let is_in_time = state.deadline().is_some_and(|deadline| facts.now < deadline);
        if state.is_applied() && is_in_time && has_peers && (!needs_k3s || self.has_k3s_recovered(facts, state)) {
            history.keep(link, layer.clone());
            state.stored_shared(Some(layer));
            self.plan = None;
        }
    }

    fn has_k3s_recovered(&mut self, facts: &Facts, state: &State) -> bool {
        !self.is_k3s_restarting(facts, state) && self.k3s_recovered == state.k3s_restarted()
    }

    /// Whether k3s has yet to be ready after a change, or after its rollback. The machine keeps its turn until then.
    fn is_k3s_restarting(&mut self, facts: &Facts, state: &State) -> bool {
        let (Some(is_ready), Some(restarted)) = (facts.is_k3s_ready, state.k3s_restarted()) else { return false };
        if self.k3s_recovered == Some(restarted) || facts.now >= restarted + K3S_TIMEOUT_SECS {
            return false;
        }
        let settled =
            self.converged_since.filter(|_| state.is_converged()).map(|since| since.max(restarted) + SETTLE_SECS);
        if settled.is_some_and(|settled| facts.now >= settled) && is_ready() {
            self.k3s_recovered = Some(restarted);
        }
        self.k3s_recovered != Some(restarted)
    }

    /// What the owner should know, as of the last step.
    pub fn view(&self, facts: &Facts, history: &History, state: &State) -> View {
        let known = || self.contacts.iter().filter_map(|(id, contact)| Some((facts.peers.get(id)?, contact)));
        let has_lasted = |since: Option<u64>, secs: u64| since.is_some_and(|since| facts.now >= since + secs);
        let obstacle = match self.plan.as_ref().map(|plan| &plan.difference) {
            _ if facts.may_roll_back && history.attempts() == 0 => Obstacle::TrialBoot,
            Some(Err(mistakes)) => Obstacle::Mistakes(mistakes.clone()),
            _ if history.attempts() > u32::from(state.shared_trial().is_some()) => Obstacle::RolledBack,
            _ if facts.is_upgrade_running && self.held_since.is_some() => Obstacle::Upgrade,
            _ => Obstacle::Turn,
        };
        let rival = |(peer, contact): (&Peer, &Contact)| {
            let refusal = contact.refusal.clone().filter(|refusal| *refusal != Refusal::Outdated)?;
            Some(Rival { node: peer.name.clone(), version: contact.head()?.name(), refusal })
        };
        // A peer that has waited at the last poll may have begun since, and its agent is silent while it restarts.
        let is_busy = |it: &Contact| it.busy_since.is_some() && !has_lasted(it.busy_since, TURN_TIMEOUT_SECS);
        let is_silent =
            |it: &Contact| it.report.is_none() && it.due > 0 && has_lasted(it.unanswered_since, REPORTED_SILENCE_SECS);
        let silent = known().filter(|(peer, contact)| history.head().is_some() && peer.is_alive && is_silent(contact));
        View {
            pending: history.pending().map(|link| (link.name(), obstacle)),
            rivals: known().filter_map(rival).collect(),
            busy: known().find(|(_, contact)| is_busy(contact)).map(|(peer, _)| peer.name.clone()),
            silent: silent.map(|(peer, _)| peer.name.clone()).collect(),
            has_moved: history.has_moved(facts.cluster),
            is_repaired: history.is_repaired(),
        }
    }
}
