//! The state machine of alerts on one node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::due;
use super::health::MAX_FINDINGS;
use super::journal::{Journal, News, Stored};
use super::message::{Delivery, Health, Message, Standby};
use super::observation::Round;
use super::post::{Outcome, Post};
use super::requests::{self, Failure, Heartbeats, Posts, Running};
use super::spans::Spans;
use super::status::Status;
use super::view::{Presence, Settings, View};
use crate::span::{divided, millis, times};
use crate::summary::Summary;
use base::Time;
use findings::{Finding, Kind};

/// A member is polled up to this many times in one round. The pause between two polls is the interval divided by
/// [`POLLS_PER_INTERVAL`].
const MAX_POLLS: u8 = 3;
const POLLS_PER_INTERVAL: u64 = 8;
/// The nodes take over in the order of their names, so that the polls of the first one stop the others. The gap between
/// two nodes is the interval divided by this.
const TURNS_PER_INTERVAL: u64 = 60;
/// The longest gap between two rounds that a fault is assumed to have outlasted, in intervals.
const MAX_GAP_ROUNDS: u64 = 4;
/// The time after which a post that is still running causes a handover. A post normally ends earlier, unless the node's
/// disk hangs.
const POST_TIMEOUT: Duration = Duration::from_secs(45);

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
    /// Request the summary of a member that has answered no poll: it comes in stages, also if the member is slow.
    /// The answer may get lost.
    AskSummary(String),
    Inspect,
    /// Post to the URL for alerts.
    Post(Post),
    /// Request the heartbeat URL.
    Heartbeat,
    /// Store this for [`Alerts::new`].
    Store(Stored),
}

/// Another node with a URL, which reports this node's absence if the two lose contact.
#[derive(Debug)]
struct Witness {
    name: String,
    /// Whether it was the sender. If all nodes lose their tunnels, the nodes whose witness was the sender stay silent,
    /// and that sender posts.
    was_sender: bool,
}

/// Which node sends the alerts.
#[derive(Debug)]
struct Election {
    sender: Option<String>,
    /// The highest term that this node has heard of. The term grows with each change of the sender.
    term: u64,
    /// What another sender has last said about itself.
    delivery: Delivery,
    /// The last other node with a URL that this node has heard from. It reports this node if the two lose contact.
    witness: Option<Witness>,
}

/// A round that waits for answers.
#[derive(Debug)]
struct Polling {
    began: Time,
    polls: u8,
}

/// The rounds in which the sender polls the members.
#[derive(Debug, Default)]
struct Rounds {
    /// When this node begins a round. Each poll of another sender postpones that.
    due: Time,
    /// When the last round of any sender began.
    last_began: Time,
    polling: Option<Polling>,
    /// The answers since the last round ended, so that a late one counts in the next.
    answers: BTreeMap<String, Health>,
    /// The findings that have come ahead of an answer.
    ahead: BTreeMap<String, Vec<Finding>>,
    /// The other nodes with a URL that have answered since the last round began.
    standbys: BTreeMap<String, Standby>,
}

/// Alerts on one node. After each [`Alerts::handle`], perform the actions of [`Alerts::next_action`], and wake the
/// machine at its [`Alerts::deadline`].
#[derive(Debug)]
pub struct Alerts {
    own: String,
    settings: Settings,
    view: Option<View>,
    journal: Journal,
    spans: Spans,
    election: Election,
    rounds: Rounds,
    /// The nodes that wait for the running inspection; `None` if none runs.
    askers: Option<BTreeSet<String>>,
    posts: Posts,
    heartbeats: Heartbeats,
    actions: VecDeque<Action>,
}

impl Alerts {
    /// The machine of the node with the name `own`. It first listens for a sender.
    pub fn new(now: Time, own: String, settings: Settings, stored: Option<Stored>) -> Alerts {
        Alerts {
            own,
            settings,
            view: None,
            journal: Journal::load(stored),
            spans: Spans::default(),
            election: Election { sender: None, term: 0, delivery: Delivery::Ok, witness: None },
            rounds: Rounds { due: now + times(settings.interval(), 2), last_began: now, ..Rounds::default() },
            askers: None,
            posts: Posts::default(),
            heartbeats: Heartbeats::default(),
            actions: VecDeque::new(),
        }
    }

    /// When the machine needs [`Event::Wake`]; `None` on a node without a URL.
    pub fn deadline(&self) -> Option<Time> {
        let pause = Duration::from_millis(millis(self.settings.interval()).div_ceil(POLLS_PER_INTERVAL));
        let at = match &self.rounds.polling {
            Some(polling) => polling.began + times(pause, polling.polls.into()),
            None => self.rounds.due,
        };
        let has_any_url = self.settings.has_url || self.settings.has_heartbeat;
        if has_any_url && self.view.is_some() { Some(at) } else { None }
    }

    pub fn next_action(&mut self) -> Option<Action> {
        if self.journal.is_unsaved {
            self.journal.is_unsaved = false;
            return Some(Action::Store(self.journal.stored()));
        }
        self.actions.pop_front()
    }

    /// Whether this node sends the alerts.
    pub fn is_sender(&self) -> bool {
        self.election.sender.as_ref() == Some(&self.own)
    }

    /// The state for `node-agent status`.
    pub fn status(&self) -> Status {
        let open =
            self.journal.faults().filter(|(_, entry)| self.settings.has_url && (entry.is_present || entry.is_open()));

        Status {
            sender: self.election.sender.clone(),
            is_failing: !self.is_sender() && matches!(self.election.delivery, Delivery::Failing | Delivery::Paused(_)),
            post_failure: self.posts.failure.as_ref().map(|failure| failure.cause.clone()),
            heartbeat_failure: self.heartbeats.failure.clone(),
            open: open.map(|(subject, entry)| (subject.id_for(&entry.text), entry.text.clone())).collect(),
            muted: self.journal.mutes().map(|mute| mute.key.clone()).collect(),
        }
    }

    pub fn handle(&mut self, now: Time, event: Event) {
        self.posts.forget_old_failure(now, self.settings.interval());
        // A node without a URL has no deadline at which it would notice that the polls have ended.
        if !self.settings.has_url && now > self.rounds.due {
            self.election.sender = None;
        }

        match event {
            Event::Wake => {}
            Event::Settings(settings) => self.configure(now, settings),
            Event::View(view) => self.set_view(now, view),
            Event::Message(from, message) => self.receive(now, from, message),
            Event::Inspected(health) => self.answer(now, &health),
            Event::Summary(from, summary) if self.is_sender() && !self.rounds.answers.contains_key(&from) => {
                self.rounds.answers.insert(from, Health::from(*summary));
            }
            Event::Summary(..) => {}
            Event::Posted(outcome) => self.posted(now, outcome),
            Event::HeartbeatSent(outcome) => self.heartbeats.record(now, outcome),
        }

        let is_due = self.deadline().is_some_and(|deadline| deadline <= now);
        match self.rounds.polling.as_ref().map(|polling| polling.polls) {
            Some(polls) if self.unanswered().next().is_none() || (is_due && polls >= MAX_POLLS) => self.end_round(now),
            Some(_) if is_due => self.poll(now),
            None if is_due => self.begin_round(now),
            _ => {}
        }
    }

    fn configure(&mut self, now: Time, settings: Settings) {
        let old = std::mem::replace(&mut self.settings, settings);
        if old.urls_digest != settings.urls_digest {
            self.posts.failure = None;
            self.posts.paused_until = Time::ZERO;
            self.heartbeats = Heartbeats::default();
        }
        if (old.has_url, old.interval()) != (settings.has_url, settings.interval()) {
            self.listen(now, None);
        }
    }

    fn set_view(&mut self, now: Time, view: Option<View>) {
        // A witness that is gone cannot report this node.
        if let Some(view) = &view
            && let Some(witness) = &self.election.witness
        {
            let presence = view.members.get(&witness.name).map(|member| member.presence);
            if !matches!(presence, Some(Presence::Alive | Presence::Unknown)) {
                self.election.witness = None;
            }
        }

        // While its gossip is silent, this node keeps a view only if no other node would report it.
        let reports_itself = self.settings.has_url && self.election.witness.is_none();
        let is_blind = view.as_ref().is_some_and(|view| view.is_blind);
        let view = if is_blind && !reports_itself { None } else { view };

        // A cluster that this node has just joined may have a sender.
        let was_alone = self.view.as_ref().is_some_and(|old| old.members.len() == 1);
        let has_joined = was_alone && view.as_ref().is_some_and(|new| new.members.len() > 1);
        let old_view = std::mem::replace(&mut self.view, view);
        // A blind view that has just become a full one counts as a new view.
        let is_new_view = old_view.is_none_or(|old| old.is_blind && !self.is_blind());

        let presence = |name: &String| Some(self.view.as_ref()?.members.get(name)?.presence);
        if has_joined || self.view.is_none() {
            self.listen(now, None);
        } else if is_new_view {
            self.rounds.due = self.rounds.due.max(now + self.settings.interval()) + self.takeover_delay();
        } else if self.election.sender.as_ref().is_some_and(|sender| presence(sender) != Some(Presence::Alive)) {
            self.election.sender = None;
            self.rounds.polling = None;
            self.rounds.due = self.rounds.due.min(now + self.takeover_delay());
        }
    }

    fn is_blind(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.is_blind)
    }

    /// Leaves the sending to another node, for as long as its polls arrive.
    fn listen(&mut self, now: Time, sender: Option<String>) {
        self.election.sender = sender;
        self.rounds.polling = None;
        self.posts.reunion_at = None;
        self.posts.owes_flapping = false;
        self.rounds.due = now + self.silence_timeout() + self.takeover_delay();
        self.journal.stop_aging();
        self.rounds.answers.clear();
        self.rounds.ahead.clear();
    }

    /// How long this node waits for a sign of the others: two and a half intervals.
    fn silence_timeout(&self) -> Duration {
        divided(times(self.settings.interval(), 5), 2)
    }

    /// How much later than others this node takes over.
    fn takeover_delay(&self) -> Duration {
        let before = self.view.iter().flat_map(|view| view.names(Presence::Alive)).filter(|name| **name < self.own);
        let turn = (before.count() as u64 + 1).min(TURNS_PER_INTERVAL / 2);
        divided(times(self.settings.interval(), turn), TURNS_PER_INTERVAL)
    }

    fn receive(&mut self, now: Time, from: String, message: Message) {
        match message {
            Message::Poll(term, digest, delivery) => {
                // Of two senders, the one with the higher term wins, and with equal terms the one with the smaller
                // name.
                let other_wins = term > self.election.term || (term == self.election.term && from < self.own);
                let yields = !self.is_sender() || other_wins;
                if yields {
                    self.election.term = self.election.term.max(term);
                    self.election.delivery = delivery;
                    self.rounds.last_began = now;
                    self.listen(now, Some(from.clone()));
                    self.election.witness = Some(Witness { name: from.clone(), was_sender: true });
                    match delivery {
                        Delivery::Ok => {
                            self.posts.paused_until = Time::ZERO;
                            self.heartbeats.failure = None;
                        }
                        Delivery::NeedsHeartbeat => self.send_heartbeat(now),
                        Delivery::Failing => {}
                        Delivery::Paused(seconds) => self.posts.paused_until = now + requests::pause(seconds),
                    }
                } else {
                    // This poll makes the other sender yield before it repeats what this node has posted.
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

                // A former sender stops being the witness. The node that answers is the witness only as a standby.
                self.election.witness.take_if(|witness| witness.was_sender || witness.name == from);
                if let Some(standby) = standby {
                    self.rounds.standbys.insert(from.clone(), standby);
                    self.election.witness = Some(Witness { name: from.clone(), was_sender: false });
                }

                let health = health.with(self.rounds.ahead.remove(&from).unwrap_or_default());
                self.rounds.answers.insert(from, health);
            }
            Message::Findings(findings) if self.is_sender() => {
                let ahead = self.rounds.ahead.entry(from).or_default();
                ahead.extend(findings);
                ahead.truncate(usize::from(MAX_POLLS) * MAX_FINDINGS);
            }
            Message::Mute(id, is_muted) if from == self.own && self.settings.has_url => {
                self.journal.set_muted(&id, is_muted)
            }
            Message::Entries(entries) if self.settings.has_url => {
                self.journal.merge(entries);
                self.spans.update(now, &self.journal);
            }
            // A sender that has restarted counts its terms anew, so its term may be lower than this node's.
            Message::Handover(term) if self.election.sender.as_ref() == Some(&from) => {
                self.election.term = self.election.term.max(term);
                self.rounds.due = now;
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

    fn answer(&mut self, now: Time, health: &Health) {
        let failed_ms_ago = self.posts.failure.as_ref().map(|failure| millis(now.since(failure.at)));
        let is_ready =
            self.posts.is_ready(now, self.settings.interval()) && self.view.is_some() && self.posts.running.is_none();
        let standby = self.settings.has_url.then(|| Standby { digest: self.journal.digest(), is_ready, failed_ms_ago });
        for asker in self.askers.take().unwrap_or_default() {
            if asker != self.own {
                self.actions.push_back(Action::Send(asker, Message::Answer(health.clone(), standby)));
            } else if self.is_sender() {
                self.rounds.answers.insert(asker, health.clone());
            }
        }
    }

    fn begin_round(&mut self, now: Time) {
        self.rounds.due = now + self.settings.interval();
        if !self.settings.has_url {
            self.election.sender = None;
            // No heartbeat is sent while a member is missing. That member may be the one with the URL for alerts, and
            // then only the lack of heartbeats tells the owner.
            if self.view.as_ref().is_some_and(|view| view.count(&[Presence::Left, Presence::Lost]) == 0) {
                self.send_heartbeat(now);
            }
            return;
        }

        if !self.is_sender() {
            self.election.sender = Some(self.own.clone());
            self.election.term = self.election.term.saturating_add(1);
        }

        self.rounds.standbys.clear();
        self.rounds.polling = Some(Polling { began: now, polls: 0 });
        self.poll(now);
    }

    fn unanswered(&self) -> impl Iterator<Item = &String> {
        self.view
            .iter()
            .flat_map(|view| view.names(Presence::Alive))
            .filter(|name| !self.rounds.answers.contains_key(*name))
    }

    /// Polls all living members, or those again that have not answered.
    fn poll(&mut self, now: Time) {
        let Some(polling) = &mut self.rounds.polling else { return };
        polling.polls += 1;
        let polls = polling.polls;

        let poll = self.own_poll(now);
        let living = self.view.iter().flat_map(|view| view.names(Presence::Alive));
        let is_first_poll = polls == 1;
        for name in living.filter(|name| **name != self.own) {
            if !is_first_poll && self.rounds.answers.contains_key(name) {
                continue;
            }
            self.actions.push_back(Action::Send(name.clone(), poll.clone()));
            if polls == MAX_POLLS {
                self.actions.push_back(Action::AskSummary(name.clone()));
            }
        }

        if is_first_poll {
            self.inspect(self.own.clone());
        }
    }

    fn own_poll(&self, now: Time) -> Message {
        let is_waiting = self.posts.owes_flapping || !due::items(&self.journal, self.settings.after).is_empty();
        let delivery = if now < self.posts.paused_until {
            Delivery::Paused(millis(self.posts.paused_until.since(now)).div_ceil(1000))
        } else if is_waiting && self.posts.failure.is_some() {
            Delivery::Failing
        } else if !is_waiting && (!self.settings.has_heartbeat || self.heartbeats.failure.is_some()) {
            Delivery::NeedsHeartbeat
        } else {
            Delivery::Ok
        };
        Message::Poll(self.election.term, self.journal.digest(), delivery)
    }

    fn end_round(&mut self, now: Time) {
        let (Some(Polling { began, .. }), Some(view)) = (self.rounds.polling.take(), &self.view) else { return };
        let after = self.settings.after;
        let answers = std::mem::take(&mut self.rounds.answers);
        let elapsed = began.since(self.rounds.last_began).min(times(self.settings.interval(), MAX_GAP_ROUNDS));
        self.rounds.last_began = began;
        self.rounds.ahead.clear();

        let round = Round { own: &self.own, view, answers: &answers, elapsed, after };
        // No member answers this node. If the former sender is alive, it reports this node. Otherwise the lack of
        // heartbeats tells the owner.
        if round.is_deaf() && self.election.witness.as_ref().is_some_and(|witness| witness.was_sender) {
            return;
        }
        let mut messages = round.record(&mut self.journal);
        self.spans.update(now, &self.journal);

        let lost = view.count(&[Presence::Lost]);
        // If this node has lost at least half of the members, the fault may be its own.
        let is_cut_off = lost >= view.count(&[Presence::Alive]);
        if !is_cut_off && self.posts.reunion_at.is_some_and(|at| now >= at) {
            self.posts.reunion_at = None;
        }
        self.replicate();

        let mut due = due::items(&self.journal, after);
        for item in &mut due {
            item.lasted = self.spans.of(&item.subject);
            if let Some(message) = messages.remove(&item.subject).filter(|message| !message.is_empty()) {
                item.text = message;
            }
        }

        self.posts.owes_flapping = self.posts.failure.is_some()
            && self.rounds.standbys.values().all(|standby| standby.failed_ms_ago.is_some())
            && self.journal.has_untold_flapping();
        if due.is_empty() {
            if !self.posts.owes_flapping && !self.is_blind() {
                self.send_heartbeat(began);
            }
        } else if let Some(Running { since, .. }) = self.posts.running {
            if now >= since + POST_TIMEOUT {
                self.hand_over();
            }
        } else if !self.posts.is_held(now) {
            if !self.posts.is_ready(now, self.settings.interval()) {
                return self.hand_over();
            }

            // When the network of a node returns, its post gets through before its gossip has found the others. So it
            // posts only that it was cut off, and not that the others are missing.
            let reports_missing = due
                .iter()
                .any(|item| item.subject.kind == Kind::Missing && matches!(item.news, News::Fault | News::Flapping));
            let was_offline = is_cut_off && self.posts.failure.is_some();
            let may_be_own_fault = was_offline && self.posts.reunion_at.is_none() && reports_missing;
            let post = if may_be_own_fault { Post::cut_off(&self.own, lost) } else { Post::new(&self.own, due) };
            self.posts.running = Some(Running { since: now, items: post.items.clone() });
            self.actions.push_back(Action::Post(post));
        }
    }

    fn replicate(&mut self) {
        let changes = self.journal.take_changes();
        if changes.is_empty() {
            return;
        }

        for name in self.rounds.standbys.keys() {
            self.actions.push_back(Action::Send(name.clone(), Message::Entries(changes.clone())));
        }
    }

    fn posted(&mut self, now: Time, outcome: Outcome) {
        let Some(Running { items, .. }) = self.posts.running.take() else { return };
        let count = self.posts.failure.take().map_or(1, |failure| failure.count.saturating_add(1));
        match outcome {
            // Only the post that this node was cut off has no items.
            Outcome::Delivered if items.is_empty() => self.posts.reunion_at = Some(now + self.silence_timeout()),
            Outcome::Delivered => {
                for item in &items {
                    self.journal.confirm(item);
                }
                self.replicate();
            }
            Outcome::Failed(cause) => {
                self.posts.failure = Some(Failure { cause, at: now, count });
                self.hand_over();
            }
            // The service usually limits a public address, which the nodes of one site share. So there is no handover,
            // and the other nodes are told to pause too.
            Outcome::Limited(seconds) => {
                self.posts.failure = outcome.cause().map(|cause| Failure { cause, at: now, count });
                self.posts.paused_until = now + requests::pause(seconds.max(1));
                if self.is_sender() {
                    let poll = self.own_poll(now);
                    for name in self.rounds.standbys.keys() {
                        self.actions.push_back(Action::Send(name.clone(), poll.clone()));
                    }
                }
            }
        }
    }

    /// Asks another node to become the sender: of those that are ready, the one whose last failed post is longest ago.
    /// This node stays the sender until the other one polls.
    fn hand_over(&mut self) {
        if !self.is_sender() {
            return;
        }

        let ready = self.rounds.standbys.iter().filter(|(_, standby)| standby.is_ready);
        if let Some((name, _)) = ready.max_by_key(|(_, standby)| standby.failed_ms_ago.unwrap_or(u64::MAX)) {
            self.actions.push_back(Action::Send(name.clone(), Message::Handover(self.election.term)));
        }
    }

    /// Sends a heartbeat, if one is due.
    fn send_heartbeat(&mut self, now: Time) {
        if self.settings.has_heartbeat && self.heartbeats.is_due(now) {
            self.heartbeats.schedule_next(now, self.settings.interval());
            self.actions.push_back(Action::Heartbeat);
        }
    }
}
