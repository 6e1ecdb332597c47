//! The state machine of alerts on one node. Every time is in milliseconds since that node's boot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::due;
use super::health::MAX_FINDINGS;
use super::journal::{Item, Journal, News, Stored};
use super::message::{Delivery, Health, Message, Standby};
use super::observation::Round;
use super::post::{Outcome, Post};
use super::status::Status;
use super::view::{Presence, Settings, View};
use crate::summary::Summary;
use findings::{Finding, Kind};

/// How often a member is polled in one round, and the pause between those polls as a part of the interval.
const MAX_POLLS: u8 = 3;
const POLLS_PER_INTERVAL: u64 = 8;
/// The nodes take over in the order of their names, this part of the interval apart, so that the first stops the rest.
const TURNS_PER_INTERVAL: u64 = 60;
/// In intervals: the longest backoff, the pause between heartbeats, how long a failure is shown, and the longest gap
/// between two rounds that a fault is assumed to have outlasted.
const MAX_BACKOFF_ROUNDS: u64 = 4;
const HEARTBEAT_ROUNDS: u64 = 5;
const FAILURE_ROUNDS: u64 = 60;
const MAX_GAP_ROUNDS: u64 = 4;
/// The longest pause that a service can ask for. The limits of ntfy.sh last a day.
const MAX_PAUSE_SECS: u64 = 86_400;
/// A post ends earlier by itself, unless the node's disk hangs.
const POST_TIMEOUT_MS: u64 = 45_000;

/// What happens to a node.
#[derive(Clone, Debug)]
pub enum Event {
    /// The deadline has come.
    Wake,
    /// The configuration has changed.
    Settings(Settings),
    /// The cluster has changed; see [`View::of`].
    View(Option<View>),
    /// The member with this name has sent a message.
    Message(String, Message),
    /// The answer to [`Action::Inspect`].
    Inspected(Health),
    /// The answer to [`Action::AskSummary`].
    Summary(String, Box<Summary>),
    /// The answer to [`Action::Post`].
    Posted(Outcome),
    /// The answer to [`Action::Heartbeat`].
    HeartbeatSent(Outcome),
}

/// What a node has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a message to the member with this name. It may get lost.
    Send(String, Message),
    /// Request the summary of a member that may be too old for polls. The answer may get lost.
    AskSummary(String),
    /// Check the health of this node.
    Inspect,
    /// Post to the URL for alerts.
    Post(Post),
    /// Request the heartbeat URL.
    Heartbeat,
    /// Store this for [`Alerts::new`].
    Store(Stored),
}

/// The last of several failed requests.
#[derive(Debug)]
struct Failure {
    cause: String,
    at: u64,
    count: u32,
}

/// Another node with a URL.
#[derive(Debug)]
struct Witness {
    name: String,
    /// Whether it was the sender. Of nodes that all lose their tunnels, one still posts.
    was_sender: bool,
}

/// A round that waits for answers.
#[derive(Debug)]
struct Polling {
    began: u64,
    polls: u8,
}

/// Alerts on one node. After each [`Alerts::handle`], perform the actions of [`Alerts::next_action`], and wake the
/// machine at its [`Alerts::deadline`].
#[derive(Debug)]
pub struct Alerts {
    own: String,
    settings: Settings,
    view: Option<View>,
    journal: Journal,
    actions: VecDeque<Action>,
    /// The sender, and the highest term that this node has heard of.
    sender: Option<String>,
    term: u64,
    /// What another sender has last said about itself.
    delivery: Delivery,
    /// When this node begins a round. Each poll of another sender postpones that.
    round_at: u64,
    /// When the last round of any sender began.
    last_round: u64,
    polling: Option<Polling>,
    /// The answers since the last round ended, so that a late one counts in the next.
    answers: BTreeMap<String, Health>,
    /// The findings that have come ahead of an answer.
    ahead: BTreeMap<String, Vec<Finding>>,
    /// Another node with a URL, by what this one has last heard. It reports this one if that loses touch.
    witness: Option<Witness>,
    /// The other nodes with a URL that have answered since the last round began.
    standbys: BTreeMap<String, Standby>,
    /// The members whose version answers only a request for its summary.
    older: BTreeSet<String>,
    /// The nodes that wait for the running inspection; `None` if none runs.
    askers: Option<BTreeSet<String>>,
    /// When the running post began, and its items.
    posting: Option<(u64, Vec<Item>)>,
    /// Until when gossip may find the members again, after this node has posted that it was cut off.
    reunion_at: Option<u64>,
    /// Whether no node was able to post a flapping fault. That is due only while it is present.
    owes_flapping: bool,
    post_failure: Option<Failure>,
    /// Until when the service wants no post from any node.
    paused_until: u64,
    heartbeat_at: u64,
    heartbeat_failure: Option<String>,
}

impl Alerts {
    /// The machine of the node with the name `own`. It first listens for a sender.
    pub fn new(now: u64, own: String, settings: Settings, stored: Option<Stored>) -> Alerts {
        Alerts {
            own,
            settings,
            view: None,
            journal: Journal::load(stored),
            actions: VecDeque::new(),
            sender: None,
            term: 0,
            delivery: Delivery::Ok,
            round_at: now + 2 * settings.interval_ms(),
            last_round: now,
            polling: None,
            answers: BTreeMap::new(),
            ahead: BTreeMap::new(),
            witness: None,
            standbys: BTreeMap::new(),
            older: BTreeSet::new(),
            askers: None,
            posting: None,
            reunion_at: None,
            owes_flapping: false,
            post_failure: None,
            paused_until: 0,
            heartbeat_at: 0,
            heartbeat_failure: None,
        }
    }

    /// When the machine needs [`Event::Wake`]; `None` on a node without a URL.
    pub fn deadline(&self) -> Option<u64> {
        let pause = self.settings.interval_ms().div_ceil(POLLS_PER_INTERVAL);
        let at =
            self.polling.as_ref().map_or(self.round_at, |polling| polling.began + u64::from(polling.polls) * pause);
        ((self.settings.has_url || self.settings.has_heartbeat) && self.view.is_some()).then_some(at)
    }

    /// The next thing to do.
    pub fn next_action(&mut self) -> Option<Action> {
        let must_store = std::mem::take(&mut self.journal.is_unsaved);
        if must_store { Some(Action::Store(self.journal.stored())) } else { self.actions.pop_front() }
    }

    /// Whether this node sends the alerts.
    pub fn is_sender(&self) -> bool {
        self.sender.as_ref() == Some(&self.own)
    }

    /// The state for `node-agent status`.
    pub fn status(&self) -> Status {
        let mute = self.view.iter().flat_map(|view| view.names(Presence::Mute));
        let open =
            self.journal.faults().filter(|(_, entry)| self.settings.has_url && (entry.is_present || entry.is_open()));
        Status {
            sender: self.sender.clone(),
            is_failing: !self.is_sender() && matches!(self.delivery, Delivery::Failing | Delivery::Paused(_)),
            post_failure: self.post_failure.as_ref().map(|failure| failure.cause.clone()),
            heartbeat_failure: self.heartbeat_failure.clone(),
            older: mute.chain(&self.older).filter(|_| self.is_sender()).cloned().collect(),
            open: open.map(|(subject, entry)| (subject.id(), entry.text.clone())).collect(),
            muted: self.journal.mutes().map(|mute| mute.key.clone()).collect(),
        }
    }

    /// Handles an event.
    pub fn handle(&mut self, now: u64, event: Event) {
        let shown_ms = FAILURE_ROUNDS * self.settings.interval_ms();
        self.post_failure.take_if(|failure| now > (failure.at + shown_ms).max(self.paused_until));
        // A node without a URL has no deadline at which it would notice that the polls have ended.
        self.sender.take_if(|_| !self.settings.has_url && now > self.round_at);
        match event {
            Event::Wake => {}
            Event::Settings(settings) => self.configure(now, settings),
            Event::View(view) => self.set_view(now, view),
            Event::Message(from, message) => self.receive(now, from, message),
            Event::Inspected(health) => self.answer(now, &health),
            Event::Summary(from, summary) if self.is_sender() && !self.answers.contains_key(&from) => {
                // Every version that answers polls has `config`, so such a node is only slow.
                self.older.extend(summary.config.is_none().then(|| from.clone()));
                self.answers.insert(from, Health::from(*summary));
            }
            Event::Summary(..) => {}
            Event::Posted(outcome) => self.posted(now, outcome),
            Event::HeartbeatSent(Outcome::Delivered) => self.heartbeat_failure = None,
            Event::HeartbeatSent(Outcome::Failed(cause)) => self.heartbeat_failure = Some(cause),
            Event::HeartbeatSent(Outcome::Limited(seconds)) => {
                self.heartbeat_at = self.heartbeat_at.max(now + seconds.min(MAX_PAUSE_SECS) * 1000);
            }
        }
        let is_due = self.deadline().is_some_and(|deadline| deadline <= now);
        match self.polling.as_ref().map(|polling| polling.polls) {
            Some(polls) if self.unanswered().next().is_none() || is_due && polls >= MAX_POLLS => self.end_round(now),
            Some(_) if is_due => self.poll(now),
            None if is_due => self.begin_round(now),
            _ => {}
        }
    }

    fn configure(&mut self, now: u64, settings: Settings) {
        let old = std::mem::replace(&mut self.settings, settings);
        if old.urls_digest != settings.urls_digest {
            self.post_failure = None;
            self.heartbeat_failure = None;
            self.paused_until = 0;
            self.heartbeat_at = 0;
        }
        if (old.has_url, old.interval_ms()) != (settings.has_url, settings.interval_ms()) {
            self.listen(now, None);
        }
    }

    fn set_view(&mut self, now: u64, view: Option<View>) {
        let presence = |name: &String| Some(view.as_ref()?.members.get(name)?.presence);
        self.witness
            .take_if(|it| view.is_some() && !matches!(presence(&it.name), Some(Presence::Alive | Presence::Unknown)));
        let view = view.filter(|view| !view.is_blind || self.settings.has_url && self.witness.is_none());

        let count = |view: &Option<View>| view.as_ref().map(|view| view.members.len());
        // A cluster that this node has just joined may have a sender.
        let has_joined = count(&self.view) == Some(1) && count(&view) > Some(1);
        let had_view = std::mem::replace(&mut self.view, view).is_some_and(|old| !old.is_blind || self.is_blind());
        let presence = |name: &String| Some(self.view.as_ref()?.members.get(name)?.presence);
        if has_joined || self.view.is_none() {
            self.listen(now, None);
        } else if !had_view {
            self.round_at = self.round_at.max(now + self.settings.interval_ms()) + self.turn_ms();
        } else if self.sender.as_ref().is_some_and(|sender| presence(sender) != Some(Presence::Alive)) {
            (self.sender, self.polling, self.round_at) = (None, None, self.round_at.min(now + self.turn_ms()));
        }
    }

    fn is_blind(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.is_blind)
    }

    /// Leaves the sending to another node, for as long as its polls arrive.
    fn listen(&mut self, now: u64, sender: Option<String>) {
        self.sender = sender;
        self.polling = None;
        self.reunion_at = None;
        self.owes_flapping = false;
        self.round_at = now + self.settings.interval_ms() * 5 / 2 + self.turn_ms();
        self.journal.stop_aging();
        self.answers.clear();
        self.ahead.clear();
    }

    /// How much later than others this node takes over.
    fn turn_ms(&self) -> u64 {
        let before = self.view.iter().flat_map(|view| view.names(Presence::Alive)).filter(|name| **name < self.own);
        (before.count() as u64 + 1).min(TURNS_PER_INTERVAL / 2) * self.settings.interval_ms() / TURNS_PER_INTERVAL
    }

    fn receive(&mut self, now: u64, from: String, message: Message) {
        match message {
            Message::Poll(term, digest, delivery) => {
                if !self.is_sender() || (term, &self.own) > (self.term, &from) {
                    self.term = self.term.max(term);
                    self.delivery = delivery;
                    self.last_round = now;
                    self.listen(now, Some(from.clone()));
                    self.witness = Some(Witness { name: from.clone(), was_sender: true });
                    match delivery {
                        Delivery::Ok => {
                            self.paused_until = 0;
                            self.heartbeat_failure = None;
                        }
                        Delivery::NeedsHeartbeat => self.beat(now),
                        Delivery::Failing => {}
                        Delivery::Paused(seconds) => self.paused_until = now + seconds.min(MAX_PAUSE_SECS) * 1000,
                    }
                } else {
                    // The other sender yields before it posts what this one has posted.
                    let poll = self.own_poll(now);
                    self.actions.push_back(Action::Send(from.clone(), poll));
                }
                if self.settings.has_url && digest != self.journal.digest() {
                    self.actions.push_back(Action::Send(from.clone(), Message::Entries(self.journal.all())));
                }
                self.inspect(from);
            }
            Message::Answer(health, standby) if self.is_sender() => {
                if standby.is_some_and(|standby| standby.digest != self.journal.digest()) {
                    self.actions.push_back(Action::Send(from.clone(), Message::Entries(self.journal.all())));
                }
                self.standbys.extend(standby.map(|standby| (from.clone(), standby)));
                self.witness.take_if(|witness| witness.was_sender || witness.name == from);
                if standby.is_some() {
                    self.witness = Some(Witness { name: from.clone(), was_sender: false });
                }

                self.older.remove(&from);
                let health = health.with(self.ahead.remove(&from).unwrap_or_default());
                self.answers.insert(from, health);
            }
            Message::Findings(findings) if self.is_sender() => {
                let ahead = self.ahead.entry(from).or_default();
                ahead.extend(findings);
                ahead.truncate(usize::from(MAX_POLLS) * MAX_FINDINGS);
            }
            Message::Mute(id, is_muted) if from == self.own && self.settings.has_url => {
                self.journal.set_muted(&id, is_muted)
            }
            Message::Entries(entries) if self.settings.has_url => self.journal.merge(entries),
            // A sender that has restarted counts its terms anew, so its term may be lower than this node's.
            Message::Handover(term) if self.sender.as_ref() == Some(&from) => {
                self.term = self.term.max(term);
                self.round_at = now;
            }
            Message::Answer(..)
            | Message::Findings(_)
            | Message::Mute(..)
            | Message::Entries(_)
            | Message::Handover(_) => {}
        }
    }

    fn inspect(&mut self, asker: String) {
        if self.askers.is_none() {
            self.actions.push_back(Action::Inspect);
        }
        self.askers.get_or_insert_default().insert(asker);
    }

    fn answer(&mut self, now: u64, health: &Health) {
        let failed_ms_ago = self.post_failure.as_ref().map(|failure| now.saturating_sub(failure.at));
        let is_ready = self.is_ready(now) && self.view.is_some() && self.posting.is_none();
        let standby = self.settings.has_url.then(|| Standby { digest: self.journal.digest(), is_ready, failed_ms_ago });
        for asker in self.askers.take().unwrap_or_default() {
            if asker != self.own {
                self.actions.push_back(Action::Send(asker, Message::Answer(health.clone(), standby)));
            } else if self.is_sender() {
                self.answers.insert(asker, health.clone());
            }
        }
    }

    fn begin_round(&mut self, now: u64) {
        self.round_at = now + self.settings.interval_ms();
        if !self.settings.has_url {
            self.sender = None;
            // The missing member may be the one with the URL, and then only silence tells the owner.
            if self.view.as_ref().is_some_and(|view| view.count(&[Presence::Left, Presence::Lost]) == 0) {
                self.beat(now);
            }
            return;
        }
        if !self.is_sender() {
            self.sender = Some(self.own.clone());
            self.term = self.term.saturating_add(1);
        }
        self.standbys.clear();
        self.polling = Some(Polling { began: now, polls: 0 });
        self.poll(now);
    }

    fn unanswered(&self) -> impl Iterator<Item = &String> {
        self.view.iter().flat_map(|view| view.names(Presence::Alive)).filter(|name| !self.answers.contains_key(*name))
    }

    /// Polls all living members, or those again that have not answered.
    fn poll(&mut self, now: u64) {
        let Some(polling) = &mut self.polling else { return };
        polling.polls += 1;
        let polls = polling.polls;
        let poll = self.own_poll(now);
        let living = self.view.iter().flat_map(|view| view.names(Presence::Alive));
        for name in living.filter(|name| **name != self.own && (polls == 1 || !self.answers.contains_key(*name))) {
            self.actions.push_back(Action::Send(name.clone(), poll.clone()));
            if polls == MAX_POLLS || self.older.contains(name) && polls > 1 {
                self.actions.push_back(Action::AskSummary(name.clone()));
            }
        }
        if polls == 1 {
            self.inspect(self.own.clone());
        }
    }

    fn own_poll(&self, now: u64) -> Message {
        let is_waiting = self.owes_flapping || !due::items(&self.journal, self.settings.after_ms).is_empty();
        let delivery = if now < self.paused_until {
            Delivery::Paused((self.paused_until - now).div_ceil(1000))
        } else if is_waiting && self.post_failure.is_some() {
            Delivery::Failing
        } else if !is_waiting && (!self.settings.has_heartbeat || self.heartbeat_failure.is_some()) {
            Delivery::NeedsHeartbeat
        } else {
            Delivery::Ok
        };
        Message::Poll(self.term, self.journal.digest(), delivery)
    }

    fn end_round(&mut self, now: u64) {
        let (Some(Polling { began, .. }), Some(view)) = (self.polling.take(), &self.view) else { return };
        let after_ms = self.settings.after_ms;
        let answers = std::mem::take(&mut self.answers);
        let gap = began.saturating_sub(std::mem::replace(&mut self.last_round, began));
        let elapsed_ms = gap.min(MAX_GAP_ROUNDS * self.settings.interval_ms());
        self.older.retain(|name| answers.contains_key(name));
        self.ahead.clear();

        let round = Round { own: &self.own, view, answers: &answers, elapsed_ms, after_ms };
        // The former sender lives, and reports this node. If it does not, the end of the heartbeat tells the owner.
        if round.is_deaf() && self.witness.as_ref().is_some_and(|witness| witness.was_sender) {
            return;
        }
        let mut messages = round.record(&mut self.journal);

        let lost = view.count(&[Presence::Lost]);
        let is_cut_off = lost >= view.count(&[Presence::Alive, Presence::Mute]);
        self.reunion_at.take_if(|at| now >= *at && !is_cut_off);
        self.replicate();

        let mut due = due::items(&self.journal, after_ms);
        for item in &mut due {
            if let Some(message) = messages.remove(&item.subject).filter(|message| !message.is_empty()) {
                item.text = message;
            }
        }

        self.owes_flapping = self.post_failure.is_some()
            && self.standbys.values().all(|standby| standby.failed_ms_ago.is_some())
            && self.journal.has_untold_flapping();
        if due.is_empty() {
            if !self.owes_flapping && !self.is_blind() {
                self.beat(began);
            }
        } else if let Some((since, _)) = self.posting {
            if now >= since + POST_TIMEOUT_MS {
                self.hand_over();
            }
        } else if now >= self.paused_until.max(self.reunion_at.unwrap_or_default()) {
            if !self.is_ready(now) {
                return self.hand_over();
            }
            // When the network of a node returns, its post gets through before its gossip has found the others.
            let is_doubtful = is_cut_off
                && self.post_failure.is_some()
                && self.reunion_at.is_none()
                && due.iter().any(|item| {
                    item.subject.kind == Kind::Missing && matches!(item.news, News::Fault | News::Flapping)
                });
            let post = if is_doubtful { Post::cut_off(&self.own, lost) } else { Post::new(&self.own, due) };
            self.posting = Some((now, post.items.clone()));
            self.actions.push_back(Action::Post(post));
        }
    }

    fn replicate(&mut self) {
        let changes = self.journal.take_changes();
        for name in self.standbys.keys().filter(|_| !changes.is_empty()) {
            self.actions.push_back(Action::Send(name.clone(), Message::Entries(changes.clone())));
        }
    }

    /// Whether the backoff after this node's last failed post is over.
    fn is_ready(&self, now: u64) -> bool {
        self.post_failure.as_ref().is_none_or(|Failure { at, count, .. }| {
            let interval = self.settings.interval_ms();
            // Rounds are one interval apart, so half of one keeps a retry from just missing its round.
            now + interval / 2 >= at + 2_u64.saturating_pow(count - 1).min(MAX_BACKOFF_ROUNDS) * interval
        })
    }

    fn posted(&mut self, now: u64, outcome: Outcome) {
        let Some((_, items)) = self.posting.take() else { return };
        let count = self.post_failure.take().map_or(1, |failure| failure.count.saturating_add(1));
        match outcome {
            Outcome::Delivered if items.is_empty() => self.reunion_at = Some(now + self.settings.interval_ms() * 5 / 2),
            Outcome::Delivered => {
                items.iter().for_each(|item| self.journal.confirm(item));
                self.replicate();
            }
            Outcome::Failed(cause) => {
                self.post_failure = Some(Failure { cause, at: now, count });
                self.hand_over();
            }
            // The limit is usually that of the house's address, so another node must not try.
            Outcome::Limited(seconds) => {
                self.post_failure = outcome.cause().map(|cause| Failure { cause, at: now, count });
                self.paused_until = now + seconds.clamp(1, MAX_PAUSE_SECS) * 1000;
                let poll = self.own_poll(now);
                let names = self.standbys.keys().filter(|_| self.sender.as_ref() == Some(&self.own));
                self.actions.extend(names.map(|name| Action::Send(name.clone(), poll.clone())));
            }
        }
    }

    /// Asks the node whose posts have not failed for the longest time. This node stays the sender until that one polls.
    fn hand_over(&mut self) {
        let ready = self.standbys.iter().filter(|(_, standby)| standby.is_ready && self.is_sender());
        if let Some((name, _)) = ready.max_by_key(|(_, standby)| standby.failed_ms_ago.unwrap_or(u64::MAX)) {
            self.actions.push_back(Action::Send(name.clone(), Message::Handover(self.term)));
        }
    }

    fn beat(&mut self, now: u64) {
        if self.settings.has_heartbeat && now >= self.heartbeat_at {
            let interval = self.settings.interval_ms();
            self.heartbeat_at = now + HEARTBEAT_ROUNDS * interval - interval / 2;
            self.actions.push_back(Action::Heartbeat);
        }
    }
}
