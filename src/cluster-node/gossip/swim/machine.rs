//! The state machine of memberlist's protocol: its configuration, its state, its events and its deadlines.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::broadcast::Queue;
use super::congestion::Congestion;
use super::dead_notice::DeadNotices;
use super::delegate::Delegate;
use super::event::{Action, Event, Notice, Warning};
use super::evidence::Evidence;
use super::leave::LeaveState;
use super::member::{Member, Record, State};
use super::member_table::{ME, MemberTable};
use super::origins::{Challenges, Origins};
use super::probe::Probe;
use super::probe::awareness::Awareness;
use super::probe::ping::Relays;
use super::probe::refused_connections::RefusedConnections;
use super::profile::{LAN, Profile};
use super::relocation::Relocation;
use super::transitions::Suspicions;
use super::version::Versions;
use crate::wire::message::{Addr, Message};
use crate::{Detours, Name};
use base::Time;
use base::rng::Rng;

/// Maximum number of pending warnings; further ones are dropped.
pub(super) const MAX_PENDING_WARNINGS: usize = 16;

/// The configuration of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The timing of the protocol.
    pub profile: Profile,
    /// Whether datagrams are encrypted, which reduces their payload.
    pub encrypted: bool,
    /// Maximum number of members.
    pub members: usize,
    /// How long a member that has left is remembered, unless the table is full. While any node remembers the leave, a
    /// restarted member must learn of it: otherwise its alive messages are ignored for their lower incarnation.
    pub tombstone: Duration,
    /// Whether nodes whose names are not host names are ignored.
    pub validate_names: bool,
}

impl Default for Config {
    fn default() -> Config {
        let tombstone = Duration::from_secs(24 * 3600);
        Config { profile: LAN, encrypted: false, members: 10_000, tombstone, validate_names: false }
    }
}

/// What this node announces about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// Its name, unique in the cluster.
    pub name: Name,
    /// The address that other members use.
    pub addr: Addr,
    /// The port that other members use.
    pub port: u16,
    /// The metadata of the delegate.
    pub meta: Vec<u8>,
    /// [`crate::wire::message::VSN`], possibly with other versions of the delegate.
    pub vsn: Versions,
}

/// The current time, the random generator and the delegate, which every step needs.
pub(super) struct Context<'a> {
    pub now: Time,
    pub rng: &'a mut dyn Rng,
    pub delegate: &'a mut dyn Delegate,
}

/// memberlist's failure detection.
///
/// Call [`Swim::handle`] for each event and [`Swim::merge`] for each received state, and then [`Swim::next`] until it
/// returns `None`. Call [`Swim::handle`] with [`Event::Tick`] at [`Swim::deadline`] at the latest.
#[derive(Debug)]
pub struct Swim {
    pub(super) config: Config,
    pub(super) table: MemberTable,
    pub(super) awareness: Awareness,
    pub(super) congestion: Congestion,
    pub(super) queue: Queue,
    pub(super) suspicions: Suspicions,
    pub(super) probe: Option<Probe>,
    pub(super) refusals: RefusedConnections,
    pub(super) dead_notices: DeadNotices,
    pub(super) relays: Relays,
    pub(super) leave_state: LeaveState,
    pub(super) relocation: Relocation,
    pub(super) detours: Detours,
    pub(super) origins: Origins,
    pub(super) challenges: Challenges,
    pub(crate) evidence: Evidence,
    pub(super) probe_at: Time,
    pub(super) gossip_at: Time,
    pub(super) push_pull_at: Time,
    /// Counts the periodic push/pulls that were due since a member last changed.
    pub(super) quiet_rounds: usize,
    actions: VecDeque<Action>,
    pending_warnings: usize,
}

impl Swim {
    /// Creates a node that knows no other member. The delegate is notified that this node has joined.
    pub fn new(config: Config, local: Local, now: Time, rng: &mut dyn Rng, delegate: &mut dyn Delegate) -> Swim {
        let Local { name, addr, port, meta, vsn } = local;
        let record = Arc::new(Record { name, addr, port, meta, vsn });
        let me = Member { record, incarnation: 1, state: State::Alive, since: now };

        let profile = config.profile;
        // The timers start at random offsets, so that nodes that start together do not send together.
        let mut stagger = |interval: Duration| now + interval.mul_f64(rng.fraction());
        let mut swim = Swim {
            table: MemberTable::new(me.clone(), config.members),
            awareness: Awareness::new(profile.awareness_limit),
            congestion: Congestion::default(),
            queue: Queue::default(),
            suspicions: Suspicions::default(),
            probe: None,
            refusals: RefusedConnections::default(),
            dead_notices: DeadNotices::new(now),
            relays: Relays::default(),
            leave_state: LeaveState::No,
            relocation: Relocation::default(),
            detours: Detours::default(),
            origins: Origins::new(),
            challenges: Challenges::new(),
            evidence: Evidence::default(),
            probe_at: stagger(profile.probe_interval),
            gossip_at: stagger(profile.gossip_interval),
            quiet_rounds: 0,
            push_pull_at: stagger(profile.push_pull_interval) + profile.push_pull_interval,
            actions: VecDeque::new(),
            pending_warnings: 0,
            config,
        };

        swim.announce();
        delegate.notice(now, &Notice::Joined(me));
        swim
    }

    /// Handles an event. Messages for the delegate go to the delegate.
    pub fn handle(&mut self, now: Time, event: Event, rng: &mut dyn Rng, delegate: &mut dyn Delegate) {
        let cx = &mut Context { now, rng, delegate };
        match event {
            Event::Tick => self.tick(cx),
            Event::Message { from, message } => self.message(cx, from, message),
            Event::StreamPinged { probe, outcome } => self.handle_stream_ping(now, probe, outcome),
            Event::PortUnreachable { to } => self.port_unreachable(cx, to),
            Event::UpdateMeta(meta) => self.update(cx, meta),
            Event::Relocate { to, within } => self.relocate(cx, to, within),
            Event::Leave { within } => self.leave(cx, within),
        }
        self.advance_relocation(cx);
        self.advance_leave(now);
    }

    /// The next action to perform. Call it until it returns `None`.
    #[expect(clippy::should_implement_trait, reason = "unlike an iterator, it yields more after `None`")]
    pub fn next(&mut self) -> Option<Action> {
        let action = self.actions.pop_front();
        if let Some(Action::Warn(_)) = action {
            self.pending_warnings = self.pending_warnings.saturating_sub(1);
        }
        action
    }

    /// When to call [`Swim::handle`] with [`Event::Tick`] at the latest; `None` if only another event changes anything.
    /// The time may have passed already.
    pub fn deadline(&self, delegate: &dyn Delegate) -> Option<Time> {
        let has_peers = self.table.len_without_left() > 1;
        let has_broadcasts = !self.queue.is_empty() || delegate.pending();
        let probe = match &self.probe {
            Some(running) => Some(running.deadline()),
            None => has_peers.then_some(self.probe_at),
        };
        let gossip = (has_peers && has_broadcasts).then_some(self.gossip_at);
        let push_pull = (self.table.present_others() > 0).then_some(self.push_pull_at);

        let deadlines = [
            probe,
            gossip,
            push_pull,
            self.suspicions.deadline(),
            self.relays.deadline(),
            self.dead_notices.deadline(),
            self.leave_state.deadline(),
            self.relocation.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Adds members as alive, without broadcasts or notices. Simulations use this to set up large clusters.
    pub fn recall(&mut self, records: &[Arc<Record>], now: Time, rng: &mut dyn Rng) {
        self.table.reserve(records.len());
        for record in records.iter().cloned() {
            self.table.insert(Member { record, incarnation: 1, state: State::Alive, since: now }, rng);
        }
        self.push_pull_at =
            now + self.config.profile.push_pull_every(self.table.len_without_left()).mul_f64(rng.fraction());
        self.queue = Queue::default();
    }

    /// All members, with this node and those that are gone but still remembered.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.table.iter()
    }

    pub fn set_detours(&mut self, detours: Detours) {
        self.origins.retain(|name, _| detours.0.contains_key(name));
        self.challenges.retain(|name, _| detours.0.contains_key(name));
        self.detours = detours;
    }

    /// Where packets for a member are sent; `None` if its address is invalid.
    pub(super) fn route(&self, member: &Record) -> Option<SocketAddr> {
        member.socket().map(|advertised| self.detours.route(&member.name, advertised))
    }

    /// Where packets for the node `name` at `address` are sent. The detour of the member `name` applies only if the
    /// member has that address. Otherwise the node is a different one with the same name.
    pub(super) fn route_to(&self, name: Option<&Name>, address: SocketAddr) -> SocketAddr {
        match name.and_then(|name| self.member(name)) {
            Some(member) if member.socket() == Some(address) => self.detours.route(&member.name, address),
            _ => address,
        }
    }

    pub fn member(&self, name: &Name) -> Option<&Member> {
        self.table.get(self.table.find(name)?)
    }

    /// This node, as other members see it.
    pub fn me(&self) -> Option<&Member> {
        self.table.get(ME)
    }

    /// Number of other members that are alive or suspected.
    pub fn present_others(&self) -> usize {
        self.table.present_others()
    }

    /// This node's health score; 0 is healthy.
    pub fn health_score(&self) -> u32 {
        self.awareness.score()
    }

    /// Handles a message. The sender of an outdated accusation gets the current record of the accused member.
    fn message(&mut self, cx: &mut Context, from: SocketAddr, message: Message) {
        match message {
            Message::Ping(ping) => self.handle_ping(cx, from, ping),
            Message::IndirectPing(ping) => self.handle_indirect_ping(cx, from, ping),
            Message::Ack(ack) => self.handle_ack(cx, &ack),
            Message::Nack(nack) => self.handle_nack(cx.now, nack),
            Message::Suspect(suspect) => {
                self.correct_accuser(cx, from, &suspect.from, &suspect.node, suspect.incarnation);
                self.handle_suspect(cx, suspect);
            }
            Message::Alive(alive) => self.alive(cx, alive),
            Message::Dead(dead) => {
                self.correct_accuser(cx, from, &dead.from, &dead.node, dead.incarnation);
                self.handle_dead(cx, dead);
            }
            Message::User(bytes) if bytes.is_empty() => {}
            Message::User(bytes) => cx.delegate.user_message(cx.now, &bytes),
        }
    }

    /// Performs all work that is due.
    fn tick(&mut self, cx: &mut Context) {
        self.end_suspicions(cx);
        self.end_relays(cx);
        self.advance_probe(cx);
        self.send_dead_notices(cx);

        let profile = self.config.profile;
        if self.probe_at <= cx.now && self.probe.is_none() {
            self.probe_at = next_tick(self.probe_at, profile.probe_interval, cx.now);
            self.start_probe(cx);
        }

        if self.gossip_at <= cx.now {
            self.gossip_at = next_tick(self.gossip_at, profile.gossip_interval, cx.now);
            self.gossip(cx);
        }

        if self.push_pull_at <= cx.now {
            self.push_pull_at = cx.now + profile.push_pull_every(self.table.len_without_left());
            if !self.skips_push_pull(cx.now, cx.rng) {
                self.push_pull(cx);
            }
        }
    }

    /// Skips the ticks that were due while there were no other members.
    pub(super) fn resume(&mut self, now: Time) {
        let profile = self.config.profile;
        self.probe_at = next_tick(self.probe_at, profile.probe_interval, now);
        self.gossip_at = next_tick(self.gossip_at, profile.gossip_interval, now);
        self.push_pull_at = next_tick(self.push_pull_at, profile.push_pull_interval, now);
    }

    pub(super) fn my_name(&self) -> Name {
        self.me().map(|me| me.name.clone()).unwrap_or_default()
    }

    /// Queues an action for the caller.
    pub(super) fn act(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    /// Queues a warning for the caller, unless [`MAX_PENDING_WARNINGS`] are pending.
    pub(super) fn warn(&mut self, warning: Warning) {
        if self.pending_warnings < MAX_PENDING_WARNINGS {
            self.pending_warnings += 1;
            self.actions.push_back(Action::Warn(warning));
        }
    }
}

/// The first of `at`, `at` + `interval`, ... that is after `now`.
fn next_tick(at: Time, interval: Duration, now: Time) -> Time {
    if at > now {
        return at;
    }
    let interval = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX).max(1);
    let steps = (now.nanos() - at.nanos()) / interval + 1;
    Time::from_nanos(at.nanos().saturating_add(steps.saturating_mul(interval)))
}
