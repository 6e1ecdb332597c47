//! The state machine of everything that Serf adds to memberlist.
//!
//! It gets members and messages as memberlist's [`Delegate`](crate::swim::Delegate) and requests from the node, and
//! returns [`Output`]s. The caller passes the current time with each call, and a seed for random numbers at creation.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use super::coalesce::Coalescer;
use super::config::{Config, MAX_RECENT_EVENT_BYTES, MAX_RECENT_QUERIES};
use super::coordinate::{Coordinate, Vivaldi};
use super::lamport::Clock;
use super::member::{Member, MemberEntry, Members, Status};
use super::membership::intent::Intents;
use super::membership::leave::Leave;
use super::membership::maintenance::Maintenance;
use super::query::SentQuery;
use super::query::received::ReceivedQuery;
use super::queues::Queues;
use super::ring::Ring;
use super::snapshot::{SnapshotState, SnapshotWriter};
use super::warning::WarningKind;
use super::{Event, MemberEventKind, Output, Refusal};
use crate::rate_limit::RateLimiter;
use crate::wire::message::{Addr, VSN};
use crate::wire::tags::{self, Tags};
use crate::{Detours, Level, Name};
use base::Time;
use base::rng::{Rng, SplitMix64, shuffle};

/// Statistics for `serf info`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SerfStats {
    /// Number of members of any status.
    pub members: usize,
    /// Number of failed members.
    pub failed: usize,
    /// Number of members that have left.
    pub left: usize,
    /// The Lamport clock of members.
    pub member_time: u64,
    /// The Lamport clock of user events.
    pub event_time: u64,
    /// The Lamport clock of queries.
    pub query_time: u64,
    /// Number of queued intents.
    pub intent_queue: usize,
    /// Number of queued user events.
    pub event_queue: usize,
    pub query_queue: usize,
    pub coordinate_resets: u64,
}

#[derive(Debug)]
pub struct Serf {
    pub(super) config: Config,
    /// A fast generator: the choice of relays, query ids and coordinates need no cryptographic randomness.
    pub(super) rng: SplitMix64,
    pub(super) clock: Clock,
    pub(super) event_clock: Clock,
    pub(super) query_clock: Clock,
    pub(super) members: Members,
    pub(super) detours: Detours,
    pub(super) intents: Intents,
    /// Members that were still leaving at a force-leave with `prune`, and when to erase them.
    pub(super) prunes: BTreeMap<Name, Time>,
    /// Recent user events: names and payloads.
    pub(super) events: Ring<(Name, Vec<u8>)>,
    /// The ids of recent queries.
    pub(super) queries: Ring<u32>,
    /// Whether the next join skips user events from before it.
    pub(super) ignore_old: bool,
    /// Whether a push/pull with another node has been merged.
    pub(super) has_merged_state: bool,
    /// Pending queries of this node, by Lamport time.
    pub(super) sent_queries: BTreeMap<u64, SentQuery>,
    /// Received queries that this node may still respond to, by key.
    pub(super) received_queries: BTreeMap<u64, ReceivedQuery>,
    pub(super) next_key: u64,
    pub(super) queues: Queues,
    pub(super) vivaldi: Vivaldi,
    pub(super) snapshot: Option<SnapshotWriter>,
    pub(super) coalescer: Option<Coalescer>,
    pub(super) leave: Leave,
    /// Members of the snapshot that are still to be joined; the join of the first is in progress.
    pub(super) rejoin: VecDeque<(Name, SocketAddr)>,
    pub(super) maintenance: Maintenance,
    pub(super) warnings: RateLimiter<WarningKind>,
    pub(super) out: VecDeque<Output>,
}

impl Serf {
    /// Creates a node that knows no other member. `past` comes from its snapshot; empty without one.
    pub fn new(config: Config, past: SnapshotState, now: Time, rng: &mut dyn Rng) -> Result<Serf, Refusal> {
        encode_tags(config.protocol, &config.tags)?;

        let mut rejoin: Vec<_> = past.alive.iter().map(|(name, address)| (name.clone(), *address)).collect();
        rejoin.retain(|(name, _)| *name != config.name);
        shuffle(rng, &mut rejoin);

        let clock = Clock::after(past.clock);
        let event_clock = Clock::after(past.event_clock);
        let query_clock = Clock::after(past.query_clock);

        let mut events = Ring::new(MAX_RECENT_EVENT_BYTES);
        let mut queries = Ring::new(MAX_RECENT_QUERIES);
        events.ignore_before(past.event_clock.saturating_add(1));
        queries.ignore_before(past.query_clock.saturating_add(1));

        let mut serf = Serf {
            rng: SplitMix64(rng.next()),
            clock,
            event_clock,
            query_clock,
            members: Members::new(config.members),
            detours: Detours::default(),
            intents: Intents::new(config.members),
            prunes: BTreeMap::new(),
            events,
            queries,
            ignore_old: false,
            has_merged_state: false,
            sent_queries: BTreeMap::new(),
            received_queries: BTreeMap::new(),
            next_key: 1,
            queues: Queues::new(config.retransmit),
            vivaldi: Vivaldi::default(),
            snapshot: config.snapshot.then(|| SnapshotWriter::new(past, config.rejoin)),
            coalescer: config.coalesce.then(Coalescer::default),
            leave: Leave::No,
            rejoin: rejoin.into(),
            maintenance: Maintenance::new(now),
            warnings: RateLimiter::default(),
            out: VecDeque::new(),
            config,
        };

        serf.try_rejoin();
        Ok(serf)
    }

    /// This node's metadata for memberlist: its encoded tags.
    pub fn meta(&self) -> Vec<u8> {
        encode_tags(self.config.protocol, &self.config.tags).unwrap_or_default()
    }

    /// This node's versions for memberlist: minimum, maximum and current of memberlist's protocol, then of Serf's.
    pub fn versions(&self) -> [u8; 6] {
        let [min, max, current, delegate_min, delegate_max, _] = VSN;
        [min, max, current, delegate_min, delegate_max, self.config.protocol]
    }

    /// Checks that the encoded tags are short enough for other members to accept them.
    pub fn check_tags(&self, tags: &Tags) -> Result<(), Refusal> {
        encode_tags(self.config.protocol, tags).map(drop)
    }

    /// Replaces this node's tags.
    pub fn set_tags(&mut self, tags: Tags) -> Result<(), Refusal> {
        let meta = encode_tags(self.config.protocol, &tags)?;
        self.config.tags = tags;
        self.out.push_back(Output::Meta(meta));
        Ok(())
    }

    /// Changes this node's address. Later queries carry the new address, and name conflict resolution compares the
    /// responses with it.
    pub fn relocate(&mut self, to: Addr) {
        self.config.addr = to.clone();
        self.out.push_back(Output::Relocate(to));
    }

    pub fn tags(&self) -> &Tags {
        &self.config.tags
    }

    /// Drops the queries that are queued for broadcast.
    pub fn drop_queued_queries(&mut self) {
        self.queues.queries.prune(0);
    }

    /// Sets whether the next join skips user events from before it.
    pub fn ignore_old(&mut self, ignore: bool) {
        self.ignore_old = ignore;
    }

    /// The next action for the node; call it until it returns `None`.
    #[expect(clippy::should_implement_trait, reason = "unlike an iterator, it yields more after `None`")]
    pub fn next(&mut self) -> Option<Output> {
        if let Some(snapshot) = &mut self.snapshot {
            self.out.extend(snapshot.take().into_iter().map(Output::Snapshot));
        }
        self.out.pop_front()
    }

    /// Performs everything that is due.
    pub fn tick(&mut self, now: Time) {
        self.expire_queries(now);
        self.run_maintenance(now);
        self.advance_leave(now);
        if let Some(coalescer) = &mut self.coalescer {
            self.out.extend(coalescer.due(now).into_iter().map(Output::Event));
        }
        self.record_clock(now);
    }

    /// When to call [`Serf::tick`] at the latest; `None` if nothing is pending.
    pub fn deadline(&self) -> Option<Time> {
        let coalesced = self.coalescer.as_ref().and_then(Coalescer::deadline);
        let snapshot_write = self.snapshot.as_ref().and_then(SnapshotWriter::deadline);
        let query_timeout = self.sent_queries.values().map(|sent| sent.until).min();
        [coalesced, snapshot_write, query_timeout, self.maintenance_deadline(), self.leave.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().map(|(_, entry)| &entry.member)
    }

    pub fn member(&self, name: &Name) -> Option<&Member> {
        self.members.get(name).map(|entry| &entry.member)
    }

    pub fn set_detours(&mut self, detours: Detours) {
        self.detours = detours;
    }

    /// Where packets for the node `name` at `address` are sent. The detour of the member `name` applies only if the
    /// member has that address. Otherwise the node is a different one with the same name.
    pub(super) fn route(&self, name: &Name, address: SocketAddr) -> SocketAddr {
        let is_member = self.member(name).is_some_and(|member| member.socket() == Some(address));
        if is_member { self.detours.route(name, address) } else { address }
    }

    /// The network coordinate of a member, or of this node.
    pub fn coordinate(&self, name: &Name) -> Option<Coordinate> {
        if *name == self.config.name {
            return self.config.coordinates.then(|| *self.vivaldi.coordinate());
        }
        self.members.get(name).and_then(|entry| entry.coordinate)
    }

    /// Statistics for `serf info`.
    pub fn stats(&self) -> SerfStats {
        SerfStats {
            members: self.members.len(),
            failed: self.members.of(Status::Failed),
            left: self.members.of(Status::Left),
            member_time: self.clock.time(),
            event_time: self.event_clock.time(),
            query_time: self.query_clock.time(),
            intent_queue: self.queues.intents.len(),
            event_queue: self.queues.events.len(),
            query_queue: self.queues.queries.len(),
            coordinate_resets: self.vivaldi.resets(),
        }
    }

    /// Passes the member Lamport clock to the snapshot writer.
    pub(super) fn record_clock(&mut self, now: Time) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.record_clock_if_due(now, self.clock.time());
            snapshot.clock_advanced(now, self.clock.time());
        }
    }

    pub(super) fn log(&mut self, level: Level, text: String) {
        self.out.push_back(Output::Log { level, text });
    }

    /// Logs a warning about another node. Each kind is logged at most once a minute.
    pub(super) fn warn(&mut self, now: Time, kind: WarningKind, text: impl FnOnce() -> String) {
        if let Some(more) = self.warnings.count(now, kind) {
            self.log(kind.level(), text() + &more);
        }
    }

    /// Reports an event to handlers and clients, possibly after a delay.
    pub(super) fn emit(&mut self, now: Time, event: Event) {
        let passed = match &mut self.coalescer {
            Some(coalescer) => coalescer.delay(now, event),
            None => Some(event),
        };
        self.out.extend(passed.map(Output::Event));
    }

    /// Reports a change of a member to the log, the snapshot, handlers and clients.
    pub(super) fn emit_member_event(&mut self, now: Time, kind: MemberEventKind, forced: bool, entry: &MemberEntry) {
        let member = &entry.member;
        let forced = if forced { " (forced)" } else { "" };
        let text = match kind {
            MemberEventKind::Join | MemberEventKind::Leave | MemberEventKind::Failed => {
                format!("serf: {}{forced}: {} {}", kind.log_name(), member.name, member.shown_ip())
            }
            MemberEventKind::Update | MemberEventKind::Reap => {
                format!("serf: {}{forced}: {}", kind.log_name(), member.name)
            }
        };
        // Nodes change their tags often, so updates are logged only at the debug level.
        self.log(if kind == MemberEventKind::Update { Level::Debug } else { Level::Info }, text);

        if let Some(snapshot) = &mut self.snapshot {
            match (kind, member.socket()) {
                (MemberEventKind::Join, Some(address)) => snapshot.alive(&member.name, address, self.clock.time()),
                (MemberEventKind::Leave | MemberEventKind::Failed, _) => {
                    snapshot.not_alive(&member.name, self.clock.time())
                }
                (MemberEventKind::Join, None) | (MemberEventKind::Update | MemberEventKind::Reap, _) => {}
            }
        }

        self.emit(now, Event::Members { kind, members: vec![member.clone()] });
    }
}

/// Encodes tags as memberlist's metadata. Before protocol 3, that is the value of the tag `role` alone.
fn encode_tags(protocol: u8, tags: &Tags) -> Result<Vec<u8>, Refusal> {
    let meta = if protocol < 3 { tags::encode_role(tags) } else { tags::encode(tags) };
    if meta.len() > tags::MAX_TAGS_BYTES { Err(Refusal::Tags(tags::MAX_TAGS_BYTES)) } else { Ok(meta) }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{Config, Output, Serf, SnapshotState};
    use crate::Name;
    use crate::serf::{Event, Refusal};
    use crate::swim::{Delegate, Member, Notice, Record, State};
    use crate::wire::message::{Addr, VSN};
    use crate::wire::serf::SerfMessage;
    use crate::wire::tags::{self, Tags};
    use base::Time;
    use base::rng::SplitMix64;

    /// This many milliseconds after the start.
    pub fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    /// Builds tags from pairs.
    pub fn tags(pairs: &[(&str, &str)]) -> Tags {
        pairs.iter().map(|(tag, value)| (Name::from(*tag), Name::from(*value))).collect()
    }

    /// A member from memberlist; the last byte of its address is `host`.
    pub fn known(name: &str, host: u8) -> Member {
        let record = Record {
            name: name.into(),
            addr: Addr(vec![10, 0, 0, host]),
            port: 7946,
            meta: tags::encode(&tags(&[("role", "web")])),
            vsn: VSN,
        };
        Member { record: Arc::new(record), incarnation: 1, state: State::Alive, since: Time::ZERO }
    }

    /// The configuration of the node `me`, without coalescing.
    pub fn config() -> Config {
        Config { coalesce: false, ..Config::new("me".into(), Addr(vec![10, 0, 0, 1]), 7946) }
    }

    /// The node `me` with these other members; the outputs for them are already removed.
    pub fn serf_with(config: Config, others: &[&str]) -> Serf {
        let mut serf =
            Serf::new(config, SnapshotState::default(), Time::ZERO, &mut SplitMix64(1)).expect("a configuration");
        serf.notice(Time::ZERO, &Notice::Joined(known("me", 1)));
        for (name, host) in others.iter().zip(2..) {
            serf.notice(Time::ZERO, &Notice::Joined(known(name, host)));
        }
        drain(&mut serf);
        serf
    }

    /// The node `me` with these other members, in the usual configuration.
    pub fn serf(others: &[&str]) -> Serf {
        serf_with(config(), others)
    }

    /// The outputs of the node, without its log lines.
    pub fn drain(serf: &mut Serf) -> Vec<Output> {
        let all = std::iter::from_fn(|| serf.next());
        all.filter(|output| !matches!(output, Output::Log { .. })).collect()
    }

    /// The log lines of the node.
    pub fn lines(serf: &mut Serf) -> Vec<String> {
        let all = std::iter::from_fn(|| serf.next());
        let line = |output| if let Output::Log { text, .. } = output { Some(text) } else { None };
        all.filter_map(line).collect()
    }

    /// The events among the node's outputs, each as a short text.
    pub fn events(serf: &mut Serf) -> Vec<String> {
        let word = |output| match output {
            Output::Event(Event::Members { kind, members }) => {
                let names: Vec<_> = members.iter().map(|member| member.name.to_string()).collect();
                Some(format!("{} {}", kind.as_str(), names.join(",")))
            }
            Output::Event(Event::User { ltime, name, .. }) => Some(format!("user {name} {ltime}")),
            Output::Event(Event::Query { ltime, name, .. }) => Some(format!("query {name} {ltime}")),
            _ => None,
        };
        drain(serf).into_iter().filter_map(word).collect()
    }

    /// Passes the node a message from another one.
    pub fn receive(serf: &mut Serf, now: Time, message: SerfMessage) {
        serf.user_message(now, &message.encode());
    }

    /// The queued broadcasts of the node, each once.
    pub fn queued(serf: &mut Serf) -> Vec<SerfMessage> {
        let queues = [&mut serf.queues.intents, &mut serf.queues.queries, &mut serf.queues.events];
        let bytes: Vec<Vec<u8>> = queues.into_iter().flat_map(|queue| queue.take(0, usize::MAX, 1)).collect();
        bytes.iter().map(|bytes| SerfMessage::decode(bytes).expect("a message")).collect()
    }

    #[test]
    fn tags_have_at_most_512_bytes() {
        let mut serf = serf(&[]);
        // The encoding adds the magic byte, the head of the map, the key `role`, and the head of the value.
        let value = "x".repeat(512 - 1 - 1 - 5 - 3);
        let fits = tags(&[("role", &value)]);

        assert_eq!(serf.set_tags(fits.clone()), Ok(()));
        let [Output::Meta(meta)] = &drain(&mut serf)[..] else { panic!("no meta") };
        assert_eq!(meta.len(), 512);
        assert_eq!(tags::decode(meta), fits.clone());
        assert_eq!(serf.tags(), &fits);

        assert_eq!(serf.set_tags(tags(&[("role", &format!("{value}x"))])), Err(Refusal::Tags(512)));
        assert_eq!(drain(&mut serf), []);
        assert_eq!(serf.tags(), &fits);
        assert_eq!(serf.meta().len(), 512);

        let config = Config { tags: tags(&[("role", &"x".repeat(600))]), ..config() };
        assert_eq!(
            Serf::new(config, SnapshotState::default(), at(0), &mut SplitMix64(1)).err(),
            Some(Refusal::Tags(512))
        );
    }

    #[test]
    fn protocol_2_has_only_the_tag_role() {
        let config = Config { protocol: 2, tags: tags(&[("role", "db"), ("dc", "east")]), ..config() };
        let serf = serf_with(config, &[]);
        assert_eq!(serf.meta(), b"db".to_vec());
        assert_eq!(serf.versions(), [1, 5, 2, 2, 5, 2]);
    }

    #[test]
    fn an_idle_node_has_no_deadline() {
        let mut serf = serf(&["a", "b"]);
        serf.tick(at(0));
        assert_eq!(serf.deadline(), None);
    }
}
