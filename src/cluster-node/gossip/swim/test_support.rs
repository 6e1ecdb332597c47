//! A test fixture for [`Swim`]: a node with its time, its random generator and its delegate.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Action, Config, Delegate, Event, Local, Notice, State, Swim, Warning};
use crate::Name;
use crate::wire::message::{Addr, Alive, Dead, Message, Suspect, VSN};
use base::{SplitMix64, Time};

/// The port of all nodes.
pub const PORT: u16 = 7946;

/// A delegate that records its calls.
#[derive(Debug, Default)]
pub struct RecordingDelegate {
    pub notices: Vec<Notice>,
    /// The received user messages.
    pub users: Vec<Vec<u8>>,
    pub merged: Vec<(Vec<u8>, bool)>,
    /// The completed pings: the member, the round-trip time, and the payload of the ack.
    pub trips: Vec<(Name, Duration, Vec<u8>)>,
    pub broadcasts: Vec<Vec<u8>>,
}

impl Delegate for RecordingDelegate {
    fn user_message(&mut self, _: Time, bytes: &[u8]) {
        self.users.push(bytes.to_vec());
    }

    fn broadcasts(&mut self, overhead: usize, max_bytes: usize) -> Vec<Vec<u8>> {
        let mut used = 0;
        let fitting = self.broadcasts.iter().take_while(|bytes| {
            used += overhead + bytes.len();
            used <= max_bytes
        });
        let count = fitting.count();
        self.broadcasts.drain(..count).collect()
    }

    fn pending(&self) -> bool {
        !self.broadcasts.is_empty()
    }

    fn local_state(&mut self, join: bool) -> Vec<u8> {
        vec![2, u8::from(join)]
    }

    fn merge_state(&mut self, _: Time, state: &[u8], join: bool) {
        self.merged.push((state.to_vec(), join));
    }

    fn ack_payload(&mut self) -> Vec<u8> {
        b"coordinate".to_vec()
    }

    fn ping_complete(&mut self, _: Time, node: &Name, rtt: Duration, payload: &[u8]) {
        self.trips.push((node.clone(), rtt, payload.to_vec()));
    }

    fn notice(&mut self, _: Time, notice: &Notice) {
        self.notices.push(notice.clone());
    }
}

/// The node `me` at 10.0.0.1, its time, its random generator and its delegate.
pub struct Fixture {
    pub swim: Swim,
    pub now: Time,
    pub rng: SplitMix64,
    pub delegate: RecordingDelegate,
}

/// The address of a node with a name of one letter: 10.0.0.97 for `a`, and so on.
pub fn address_of(name: &str) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, name.as_bytes()[0]], PORT))
}

/// Creates the message that `name` is alive.
pub fn alive(name: &str, incarnation: u32) -> Alive {
    let addr = Addr(vec![10, 0, 0, name.as_bytes()[0]]);
    Alive { incarnation, node: name.into(), addr, port: PORT, meta: b"tags".to_vec(), vsn: VSN.to_vec() }
}

/// Creates the message that `from` suspects `name`.
pub fn suspect(name: &str, incarnation: u32, from: &str) -> Message {
    Message::Suspect(Suspect { incarnation, node: name.into(), from: from.into() })
}

/// Creates the message of `from` that `name` is dead. If both names are the same, the message means that the node has
/// left.
pub fn dead(name: &str, incarnation: u32, from: &str) -> Message {
    Message::Dead(Dead { incarnation, node: name.into(), from: from.into() })
}

impl Fixture {
    /// Creates a node without other members.
    pub fn new() -> Fixture {
        Fixture::with(Config::default())
    }

    /// Creates a node without other members, with another configuration.
    pub fn with(config: Config) -> Fixture {
        let mut rng = SplitMix64(1);
        let mut delegate = RecordingDelegate::default();
        let addr = Addr(vec![10, 0, 0, 1]);
        let local = Local { name: "me".into(), addr, port: PORT, meta: b"mine".to_vec(), vsn: VSN };
        let swim = Swim::new(config, local, Time::ZERO, &mut rng, &mut delegate);
        Fixture { swim, now: Time::ZERO, rng, delegate }
    }

    /// Creates a node with these members, whose names have one letter each, and with an empty broadcast queue.
    pub fn among(names: &[&str]) -> Fixture {
        let mut fixture = Fixture::new();
        names.iter().for_each(|name| fixture.receive(Message::Alive(alive(name, 1))));
        fixture.reset();
        fixture
    }

    /// Drops all queued broadcasts, recorded calls and pending actions.
    pub fn reset(&mut self) {
        self.swim.queue = super::Queue::default();
        self.delegate = RecordingDelegate::default();
        while self.swim.next().is_some() {}
    }

    pub fn handle(&mut self, event: Event) {
        self.swim.handle(self.now, event, &mut self.rng, &mut self.delegate);
    }

    /// Handles a message from an unknown address.
    pub fn receive(&mut self, message: Message) {
        self.receive_from(SocketAddr::from(([192, 0, 2, 1], 9)), message);
    }

    pub fn receive_from(&mut self, from: SocketAddr, message: Message) {
        self.handle(Event::Message { from, message });
    }

    pub fn deadline(&self) -> Option<Time> {
        self.swim.deadline(&self.delegate)
    }

    pub fn actions(&mut self) -> Vec<Action> {
        std::iter::from_fn(|| self.swim.next()).collect()
    }

    /// Takes the pending actions, and returns the datagrams among them.
    pub fn sent(&mut self) -> Vec<(SocketAddr, Vec<Message>)> {
        let decode =
            |parts: Vec<Vec<u8>>| parts.into_iter().map(|part| Message::decode(&part).expect("it is a message"));
        let sends = self.actions().into_iter().filter_map(|action| match action {
            Action::Send { to, parts, .. } => Some((to, decode(parts).collect())),
            _ => None,
        });
        sends.collect()
    }

    /// Takes the pending actions, and returns the warnings among them.
    pub fn warnings(&mut self) -> Vec<Warning> {
        let warn = |action| if let Action::Warn(warning) = action { Some(warning) } else { None };
        self.actions().into_iter().filter_map(warn).collect()
    }

    /// Lets `span` pass: handles each tick that is due, and returns the actions with their times.
    pub fn pass(&mut self, span: Duration) -> Vec<(Time, Action)> {
        let end = self.now + span;
        let mut all = Vec::new();
        while let Some(at) = self.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.handle(Event::Tick);
            let now = self.now;
            all.extend(self.actions().into_iter().map(|action| (now, action)));
        }
        self.now = end;
        all
    }

    /// The state and incarnation of a member.
    pub fn state(&self, name: &str) -> Option<(State, u32)> {
        self.swim.member(&name.into()).map(|member| (member.state, member.incarnation))
    }

    /// The queued broadcasts, in the order of sending.
    pub fn queued(&self) -> Vec<Message> {
        let all = self.swim.queue.clone().take(0, usize::MAX / 2, 1);
        all.iter().map(|bytes| Message::decode(bytes).expect("it is a message")).collect()
    }

    /// Takes the recorded notices, and returns the kind and the name of each.
    pub fn notices(&mut self) -> Vec<(&'static str, String)> {
        let shown = |notice: Notice| match notice {
            Notice::Joined(member) => ("joined", member.name.to_string()),
            Notice::Left(member) if member.state == State::Left => ("left", member.name.to_string()),
            Notice::Left(member) => ("failed", member.name.to_string()),
            Notice::Updated(member) => ("updated", member.name.to_string()),
            Notice::Conflict { known, .. } => ("conflict", known.name.to_string()),
        };
        std::mem::take(&mut self.delegate.notices).into_iter().map(shown).collect()
    }
}
