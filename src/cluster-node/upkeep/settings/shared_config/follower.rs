//! The state machine with which a machine learns the versions of cluster.yaml, and tries each in its turn.
//!
//! The caller calls [`Follower::step`], stores the history and then the state, publishes [`Follower::report`], performs
//! the returned [`Step`], and passes on its result. The unit `node-yaml` rolls a trial back at its deadline, so this
//! state machine is needed only to keep a version.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::history::{Chain, Cluster, History, Refusal};
use super::link::{Digest, Key, Link};
pub use super::peers::Facts;
use super::peers::{Contact, Peer, Phase, Report};
use super::turn::Turn;
use super::view::{Rival, View};
use super::wait::Need;
use crate::checks::Check;
use crate::lease::{Obstacle, Reason};
use crate::settings::change::State;
use crate::settings::checked_trial::Examination;
use base::Time;

/// At rest a machine polls one peer in this interval. It also polls a peer that appears, or that names a new version.
const REST_INTERVAL: Duration = Duration::from_secs(300);
/// The first delay after a poll without an answer.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The interval at which a peer is polled that is not idle, or whose chain did not arrive.
const WATCH_INTERVAL: Duration = Duration::from_secs(30);
/// A living peer that has been silent for this long is reported.
const REPORTED_SILENCE: Duration = Duration::from_secs(120);

/// What the caller does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Poll these peers, and call [`Follower::polled`] for each.
    Poll(Vec<String>),
    /// Fetch the chain of this peer, and call [`Follower::fetched`].
    Fetch(String),
    /// Take the maintenance lease, and call [`Follower::leased`].
    TakeLease(Reason),
    /// Release the lease, for both `Reason::Settings` and `Reason::K3sSettings`.
    ReleaseLease,
    /// Run all checks or these, and call [`Follower::examined`].
    Examine(Option<BTreeSet<Check>>),
    /// Wait until this time, or until the facts, the history or the state change, or a peer polls.
    Wait(Time),
}

/// The state of this machine against which the peers' chains were validated.
struct Basis {
    head: Option<Link>,
    cluster: Cluster,
    trusted: BTreeSet<Key>,
}

/// The state of one run of the agent. All that must last is in the [`History`] and the [`State`].
#[derive(Default)]
pub struct Follower {
    contacts: BTreeMap<String, Contact>,
    basis: Option<Basis>,
    report: Report,
    /// When the last poll began.
    polled: Option<Time>,
    /// Whether the results of a poll have yet to be used.
    has_reports: bool,
    /// The peers whose chains are to be fetched. The next one is at the end.
    to_fetch: Vec<String>,
    fetched: Option<(String, Chain)>,
    turn: Turn,
}

impl Follower {
    /// The answer to a poll, as of the last step.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Records the answer to a poll; `None` if there was none.
    pub fn polled(&mut self, now: Time, peer: &str, report: Option<Report>) {
        // Each peer gets this interval, so that the machine polls about one peer in each `REST_INTERVAL`.
        let rest = REST_INTERVAL.saturating_mul(self.contacts.len().try_into().unwrap_or(u32::MAX));
        let Some(contact) = self.contacts.get_mut(peer) else { return };
        let Some(report) = report.filter(|report| report.head.as_ref().is_none_or(Link::is_well_formed)) else {
            contact.silent_since.get_or_insert(now);
            let since = *contact.unanswered_since.get_or_insert(now);
            // The delay grows with the time for which the peer has not answered.
            contact.due = now + now.since(since).clamp(RETRY_DELAY, rest);
            return;
        };

        if contact.head() != report.head.as_ref() {
            contact.refusal = None;
            contact.is_judged = false;
        }

        contact.due = now + if report.phase == Phase::Idle { rest } else { WATCH_INTERVAL };
        let was_busy = contact.report.as_ref().is_some_and(|old| old.phase == Phase::Busy);
        let is_busy = report.phase == Phase::Busy;
        // The time starts again when the peer enters or leaves the phase `Busy`.
        contact.busy_since = match report.phase {
            Phase::Idle => None,
            _ if is_busy == was_busy => contact.busy_since.or(Some(now)),
            _ => Some(now),
        };

        contact.report = Some(report);
        contact.silent_since = None;
        contact.unanswered_since = None;
    }

    /// Records the answer to a fetch; `None` if there was none.
    pub fn fetched(&mut self, now: Time, peer: &str, chain: Option<Chain>) {
        let Some(contact) = self.contacts.get_mut(peer) else { return };
        match chain.filter(|chain| chain.links.last() == contact.head()) {
            Some(chain) => self.fetched = Some((peer.to_owned(), chain)),
            None => contact.due = contact.due.min(now + WATCH_INTERVAL),
        }
    }

    /// Records that a peer has polled, and has named this version. A request can be replayed, so it is only a hint.
    pub fn was_polled(&mut self, peer: &str, head: Option<Digest>) {
        if let Some(contact) = self.contacts.get_mut(peer)
            && (!contact.has_answered() || contact.head().map(Link::digest) != head)
        {
            contact.due = Time::ZERO;
        }
    }

    /// Records whether the lease was granted.
    pub fn leased(&mut self, result: Result<(), Obstacle>) {
        self.turn.answers.lease = Some(result);
    }

    /// Records what works on this machine.
    pub fn examined(&mut self, examination: Examination) {
        self.turn.answers.examination = Some(examination);
    }

    pub fn step(&mut self, facts: &Facts, history: &mut History, state: &mut State) -> Step {
        // A process may have died between storing the history and the state.
        if history.layer().is_some_and(|layer| Some(&layer.file) != state.shared().map(|layer| &layer.file)) {
            state.stored_shared(history.layer().cloned());
        }

        self.update_contacts(facts);
        self.update_basis(facts, history, state);
        if let Some((peer, chain)) = self.fetched.take() {
            let refusal = history.accept(chain, facts.cluster, state.confirmed()).err();
            if let Some(contact) = self.contacts.get_mut(&peer) {
                contact.refusal = refusal;
                contact.is_judged = true;
            }
            self.update_basis(facts, history, state);
        }

        state.follow_keys(history);
        let reports = self.contacts.values().filter_map(|contact| contact.report.as_ref());
        for stop in reports.filter_map(|report| report.stop.as_ref()) {
            history.record_stop(stop);
        }

        let step = match self.next_fetch(history) {
            Some(peer) => Step::Fetch(peer),
            None => match self.turn.advance(facts, &self.contacts, history, state) {
                // A peer that has never answered is polled only when it is due. It may be an older node, whose poll
                // ends only by a timeout.
                Need::Poll => self.poll(facts, |contact| contact.due <= facts.now || contact.report.is_some()),
                Need::Lease(reason) => Step::TakeLease(reason),
                Need::Examination(only) => Step::Examine(only),
                Need::Release => Step::ReleaseLease,
                Need::Pause(until) => self.poll_or_wait(facts, until),
            },
        };

        let head = history.head_in(facts.cluster).cloned();
        let stop = if head.is_some() { history.stop().cloned() } else { None };
        let phase = self.turn.phase(state);
        let rank = Some(self.turn.rank(facts, history));
        self.report = Report { head, phase, rank, stop, is_pending: history.pending().is_some() };
        step
    }

    fn update_contacts(&mut self, facts: &Facts) {
        self.contacts.retain(|id, _| facts.peers.contains_key(id));
        for (id, peer) in facts.peers {
            if !self.contacts.contains_key(id) {
                self.contacts.insert(id.clone(), Contact::default());
            }
            if !peer.is_alive
                && let Some(contact) = self.contacts.get_mut(id)
            {
                contact.due = Time::ZERO;
                contact.unanswered_since = None;
                contact.silent_since.get_or_insert(facts.now);
            }
        }
    }

    /// If the [`Basis`] has changed, validates the peers' chains again, and polls all peers, which tells them of a new
    /// version.
    fn update_basis(&mut self, facts: &Facts, history: &History, state: &State) {
        let head = history.head();
        let trusted = history.trusted(state.confirmed());
        if let Some(old) = &self.basis
            && old.head.as_ref() == head
            && old.cluster == *facts.cluster
            && old.trusted == trusted
        {
            return;
        }

        self.basis = Some(Basis { head: head.cloned(), cluster: facts.cluster.clone(), trusted });
        for contact in self.contacts.values_mut() {
            if contact.refusal.is_some() && contact.head().is_none_or(|it| history.has_passed(it)) {
                contact.refusal = None;
            }
            contact.is_judged = false;
            contact.due = Time::ZERO;
        }
    }

    /// The next peer whose chain may be new. Each is asked only once after a poll, so that no peer can block the
    /// others.
    fn next_fetch(&mut self, history: &History) -> Option<String> {
        let is_new = |contact: &Contact| has_unjudged_version(contact, history);
        if self.has_reports {
            self.has_reports = false;

            // The newest version by a trusted key comes first: an older one may still list a key that was removed.
            let new = self.contacts.iter().filter(|(_, contact)| is_new(contact));
            let mut ranked: Vec<_> = new.map(|(id, contact)| (self.trusted_serial(contact), Reverse(id))).collect();
            ranked.sort();
            self.to_fetch = ranked.into_iter().map(|(_, id)| id.0.clone()).collect();
        }

        while let Some(id) = self.to_fetch.pop() {
            if self.contacts.get(&id).is_some_and(is_new) {
                return Some(id);
            }
        }
        None
    }

    /// The serial of the peer's newest version, if a trusted key has signed it.
    fn trusted_serial(&self, contact: &Contact) -> Option<u64> {
        let head = contact.head()?;
        let is_trusted = self.basis.as_ref()?.trusted.contains(&head.signer);
        if is_trusted && head.is_authentic() { Some(head.statement.serial) } else { None }
    }

    fn living<'a>(&'a self, facts: &'a Facts) -> impl Iterator<Item = (&'a String, &'a Contact)> {
        self.contacts.iter().filter(|(id, _)| facts.peers.get(*id).is_some_and(|peer| peer.is_alive))
    }

    fn poll(&mut self, facts: &Facts, is_wanted: impl Fn(&Contact) -> bool) -> Step {
        self.polled = Some(facts.now);
        self.has_reports = true;
        Step::Poll(self.living(facts).filter(|(_, contact)| is_wanted(contact)).map(|(id, _)| id.clone()).collect())
    }

    fn poll_or_wait(&mut self, facts: &Facts, until: Option<Time>) -> Step {
        // At most one poll in a second, even if a peer names a new version in each request.
        let earliest = self.polled.map_or(Time::ZERO, |at| at + Duration::from_secs(1));
        let next_poll = self.living(facts).map(|(_, contact)| contact.due.max(earliest)).min();
        match (next_poll, until) {
            (Some(due), _) if due <= facts.now => self.poll(facts, |contact| contact.due <= facts.now),
            (Some(due), Some(until)) => Step::Wait(due.min(until)),
            (Some(time), None) | (None, Some(time)) => Step::Wait(time),
            (None, None) => Step::Wait(facts.now + REST_INTERVAL),
        }
    }

    /// What the owner should know, as of the last step.
    pub fn view(&self, facts: &Facts, history: &History, state: &State) -> View {
        let known = || self.contacts.iter().filter_map(|(id, contact)| Some((facts.peers.get(id)?, contact)));

        let silent = known()
            .filter(|(peer, contact)| history.head().is_some() && peer.is_alive && is_silent(contact, facts.now));

        let undecided = known().filter(|(peer, contact)| may_still_fail(peer, contact, history));

        View {
            undecided: undecided.map(|(peer, _)| peer.name.clone()).collect(),
            pending: history.pending().map(|link| (link.name(), self.turn.obstacle(link, facts, history, state))),
            rivals: known().filter_map(|(peer, contact)| rival(peer, contact)).collect(),
            silent: silent.map(|(peer, _)| peer.name.clone()).collect(),
            has_moved: history.has_moved(facts.cluster),
            is_repaired: history.is_repaired(),
        }
    }
}

/// Whether the peer has reported a version that this machine has neither judged nor passed.
fn has_unjudged_version(contact: &Contact, history: &History) -> bool {
    contact.has_answered() && !contact.is_judged && contact.head().is_some_and(|head| !history.has_passed(head))
}

/// Whether the peer has never answered, although it has been polled for [`REPORTED_SILENCE`].
fn is_silent(contact: &Contact, now: Time) -> bool {
    let has_lasted = contact.unanswered_since.is_some_and(|since| now >= since + REPORTED_SILENCE);
    let is_due_at_once = contact.due <= Time::ZERO;
    contact.report.is_none() && !is_due_at_once && has_lasted
}

/// The version of `peer` that this machine has refused, unless it is merely outdated.
fn rival(peer: &Peer, contact: &Contact) -> Option<Rival> {
    let refusal = contact.refusal.clone().filter(|refusal| *refusal != Refusal::Outdated)?;
    Some(Rival { node: peer.name.clone(), version: contact.head()?.name(), refusal })
}

/// Whether `peer` may yet report a failure of the newest version.
fn may_still_fail(peer: &Peer, contact: &Contact, history: &History) -> bool {
    let Some(report) = &contact.report else { return false };
    // A peer that has fallen silent in its turn may come back with a failure.
    let takes_turns = report.rank.is_some() && (peer.is_alive || report.phase == Phase::Busy);
    takes_turns && (report.is_pending || report.head.as_ref() != history.head())
}
