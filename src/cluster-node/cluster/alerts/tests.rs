//! Runs the machines of a cluster in simulated time. Each node has a clock of its own, and gossip lags.

mod mishaps;
mod overlaps;
mod owner;

use std::collections::{BTreeMap, VecDeque};

use super::journal::{MAX_ENTRIES, News, Stored};
use super::machine::{Action, Alerts, Event};
use super::message::Health;
use super::post::Outcome;
use super::view::{Member, Presence, Settings, View};
use crate::summary::{SharedConfig, Summary};
use base::rng::{Rng, SplitMix64};
use findings::{Finding, Kind};

const MINUTE: u64 = 60_000;
const GOSSIP_LAG: u64 = 20_000;
const SETTINGS: Settings = Settings { has_url: true, has_heartbeat: true, after_ms: 5 * MINUTE, urls_digest: 0 };

struct Node {
    machine: Option<Alerts>,
    settings: Settings,
    stored: Option<Stored>,
    booted: u64,
    /// How the others see it while it is off, and while it is on.
    absence: Presence,
    presence: Presence,
    side: u8,
    health: Health,
    outcome: Outcome,
    is_member: bool,
    is_ephemeral: bool,
    ignores_polls: bool,
    /// Whether it ignores polls although its version knows them.
    is_slow: bool,
    is_blind: bool,
    has_tunnels: bool,
    /// Whether its posts never end.
    hangs: bool,
    writes: usize,
}

struct House {
    now: u64,
    rng: SplitMix64,
    loss_percent: usize,
    nodes: Vec<Node>,
    guests: BTreeMap<String, String>,
    /// What the owner has read: when, what, about which node, and from which.
    told: Vec<(u64, News, Kind, usize, usize)>,
    posts: usize,
    attempts: Vec<u64>,
    heartbeats: Vec<u64>,
    messages: usize,
    /// Whether the service refuses all posts, while heartbeats work.
    is_revoked: bool,
}

fn name(number: usize) -> String {
    format!("pc{number}")
}

fn number(name: &str) -> usize {
    name.trim_start_matches("pc").parse().unwrap()
}

impl House {
    /// A cluster that has run for a while.
    fn new(count: usize, seed: u64) -> House {
        let (nodes, told, attempts, heartbeats) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let (rng, guests) = (SplitMix64(seed), BTreeMap::from([("old".to_owned(), name(99))]));
        let mut house = House {
            now: 0,
            rng,
            loss_percent: 0,
            nodes,
            guests,
            told,
            posts: 0,
            attempts,
            heartbeats,
            messages: 0,
            is_revoked: false,
        };
        (0..count).for_each(|_| house.add());
        house.run(10 * MINUTE);
        house
    }

    fn add(&mut self) {
        self.nodes.push(Node {
            machine: None,
            settings: SETTINGS,
            stored: None,
            booted: 0,
            absence: Presence::Lost,
            presence: Presence::Alive,
            side: 0,
            health: Health::default(),
            outcome: Outcome::Delivered,
            is_member: true,
            is_ephemeral: false,
            ignores_polls: false,
            is_slow: false,
            is_blind: false,
            has_tunnels: true,
            hangs: false,
            writes: 0,
        });
        self.on(self.nodes.len() - 1);
    }

    fn on(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        (node.booted, node.machine) = (self.now, Some(Alerts::new(0, name(at), node.settings, node.stored.clone())));
    }

    fn off(&mut self, at: usize, absence: Presence) {
        (self.nodes[at].machine, self.nodes[at].absence) = (None, absence);
    }

    fn configure(&mut self, at: usize, settings: Settings) {
        self.nodes[at].settings = settings;
        self.deliver(at, Event::Settings(settings));
    }

    fn senders(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].machine.as_ref().is_some_and(Alerts::is_sender)).collect()
    }

    fn sender(&self) -> usize {
        let [sender] = self.senders()[..] else { panic!("senders: {:?}", self.senders()) };
        sender
    }

    /// A node that is not the sender.
    fn other(&self) -> usize {
        (self.sender() + 1) % self.nodes.len()
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[to].machine.is_some() && self.nodes[from].side == self.nodes[to].side
    }

    fn has_tunnel(&self, from: usize, to: usize) -> bool {
        self.reaches(from, to) && self.nodes[from].has_tunnels && self.nodes[to].has_tunnels
    }

    fn run(&mut self, span: u64) {
        let end = self.now + span;
        self.advance(self.now + span.min(GOSSIP_LAG));
        for at in 0..self.nodes.len() {
            let members = self.nodes.iter().enumerate().filter(|(_, node)| node.is_member).map(|(other, node)| {
                let presence = if self.reaches(at, other) { node.presence } else { node.absence };
                let presence = if self.nodes[at].is_blind && other != at { Presence::Unknown } else { presence };
                (name(other), Member { id: name(other), presence, is_ephemeral: node.is_ephemeral })
            });
            let view =
                View { members: members.collect(), guests: self.guests.clone(), is_blind: self.nodes[at].is_blind };
            self.deliver(at, Event::View(self.nodes[at].is_member.then_some(view)));
        }
        self.advance(end);
    }

    fn advance(&mut self, end: u64) {
        let deadline = |(at, node): (usize, &Node)| Some((node.machine.as_ref()?.deadline()? + node.booted, at));
        while let Some((time, at)) = self.nodes.iter().enumerate().filter_map(deadline).min().filter(|it| it.0 <= end) {
            self.now = self.now.max(time);
            self.deliver(at, Event::Wake);
        }
        self.now = end;
    }

    fn deliver(&mut self, at: usize, event: Event) {
        let mut events = VecDeque::from([(at, event)]);
        while let Some((at, event)) = events.pop_front() {
            let node = &mut self.nodes[at];
            let Some(machine) = &mut node.machine else { continue };
            machine.handle(self.now - node.booted, event);
            for action in std::iter::from_fn(|| machine.next_action()).collect::<Vec<_>>() {
                events.extend(self.perform(at, action));
            }
        }
    }

    fn perform(&mut self, at: usize, action: Action) -> Option<(usize, Event)> {
        let outcome = self.nodes[at].outcome.clone();
        match action {
            Action::Send(to, message) => {
                let to = number(&to);
                self.messages += 1;
                let arrives = self.has_tunnel(at, to) && self.rng.below(100) >= self.loss_percent;
                (arrives && !self.nodes[to].ignores_polls).then(|| (to, Event::Message(name(at), message)))
            }
            Action::AskSummary(to) => {
                let Health { problem, findings, .. } = self.nodes[number(&to)].health.clone();
                let config = self.nodes[number(&to)].is_slow.then(SharedConfig::default);
                let summary =
                    Summary { healthy: Some(problem.is_none()), problem, findings, config, ..Summary::default() };
                self.has_tunnel(at, number(&to)).then_some((at, Event::Summary(to, Box::new(summary))))
            }
            Action::Inspect => Some((at, Event::Inspected(self.nodes[at].health.clone()))),
            Action::Post(_) if self.nodes[at].hangs => None,
            Action::Post(_) if self.is_revoked => Some((at, Event::Posted(failed()))),
            Action::Post(post) => {
                self.attempts.push(self.now);
                if outcome == Outcome::Delivered {
                    assert!(post.text.ends_with(&format!("(sent by {})", name(at))));
                    self.posts += 1;
                    let told =
                        post.items.iter().map(|it| (self.now, it.news, it.subject.kind.clone(), number(&it.node), at));
                    self.told.extend(told);
                }
                Some((at, Event::Posted(outcome)))
            }
            Action::Heartbeat => {
                self.heartbeats.extend((outcome == Outcome::Delivered).then_some(self.now));
                Some((at, Event::HeartbeatSent(outcome)))
            }
            Action::Store(stored) => {
                self.nodes[at].stored = Some(stored);
                self.nodes[at].writes += 1;
                None
            }
        }
    }

    /// What the owner has read since the last call.
    fn news(&mut self) -> Vec<(News, Kind, usize)> {
        self.told.drain(..).map(|(_, news, kind, node, _)| (news, kind, node)).collect()
    }

    fn set_outcome(&mut self, outcome: &Outcome) {
        self.nodes.iter_mut().for_each(|node| node.outcome = outcome.clone());
    }
}

fn failed() -> Outcome {
    Outcome::Failed("no route".to_owned())
}

fn full_disk() -> Finding {
    Finding::warning(Kind::DiskFull, "full").with_key("/var")
}

#[test]
fn a_cluster_at_rest_sends_one_poll_a_minute_and_heartbeats() {
    let mut house = House::new(10, 0);
    (house.messages, house.heartbeats) = (0, Vec::new());
    house.run(60 * MINUTE);
    assert_eq!((house.posts, house.messages, house.heartbeats.len()), (0, 60 * 9 * 2, 12));
}

#[test]
fn a_fault_and_its_end_are_told_once_whenever_the_sender_dies() {
    for seconds in (0..900).step_by(20) {
        let mut house = House::new(5, seconds);
        let (sender, faulty, began) = (house.sender(), house.other(), house.now);
        house.nodes[faulty].health.findings = vec![full_disk(), Finding::event(Kind::Rollback, "2", "back")];
        house.run(seconds * 1000);
        house.off(sender, Presence::Lost);
        house.run(10 * MINUTE);
        assert!(house.told.iter().all(|told| told.3 == sender || told.0 <= began + 10 * MINUTE), "{seconds}");
        let mut news = house.news();
        news.sort();
        let faults = [(News::Fault, Kind::Missing, sender), (News::Fault, Kind::DiskFull, faulty)];
        assert_eq!(news, [faults[0].clone(), faults[1].clone(), (News::Event, Kind::Rollback, faulty)], "{seconds}");

        house.nodes[faulty].health.findings.remove(0);
        house.on(sender);
        house.run(seconds * 1000);
        let second = house.sender();
        house.off(second, Presence::Left);
        house.run(2 * MINUTE);
        house.on(second);
        house.run(60 * MINUTE);
        let mut news = house.news();
        news.sort();
        assert_eq!(news, faults.map(|(_, kind, node)| (News::Recovery, kind, node)), "{seconds}");
    }
}

#[test]
fn the_only_node_with_a_url_may_reboot_during_a_fault() {
    for seconds in (0..400).step_by(10) {
        let mut house = House::new(3, 0);
        [1, 2].into_iter().for_each(|at| house.configure(at, Settings { has_url: false, ..SETTINGS }));
        house.off(2, Presence::Left);
        house.run(seconds * 1000);
        house.off(0, Presence::Left);
        house.run(MINUTE);
        house.on(0);
        house.run(9 * MINUTE - seconds * 1000);
        assert_eq!(house.news(), [(News::Fault, Kind::Missing, 2)], "{seconds}");
    }
}

#[test]
fn rollouts_and_power_cuts_send_nothing() {
    for seed in 0..10 {
        let mut house = House::new(8, seed);
        house.loss_percent = 5;
        for at in 0..8 {
            house.off(at, Presence::Left);
            let span = house.rng.below(200_000) as u64;
            house.run(30_000 + span);
            house.on(at);
            house.nodes.iter_mut().for_each(|node| node.health.problem = Some("no API".to_owned()));
            house.run(MINUTE);
            house.nodes.iter_mut().for_each(|node| node.health.problem = None);
            house.run(2 * MINUTE);
        }
        (0..8).for_each(|at| house.off(at, Presence::Lost));
        house.run(600 * MINUTE);
        for at in 0..8 {
            house.on((at + seed as usize) % 8);
            house.run(50_000);
        }
        house.run(60 * MINUTE);
        assert_eq!((house.news(), house.senders().len()), (vec![], 1), "{seed}");
    }
}

#[test]
fn removed_ephemeral_and_older_nodes_are_no_faults() {
    let mut house = House::new(6, 0);
    house.nodes[1].is_member = false;
    house.nodes[2].is_ephemeral = true;
    house.off(2, Presence::Lost);
    for at in [3, 4] {
        house.configure(at, Settings { has_url: false, has_heartbeat: false, ..SETTINGS });
        house.nodes[at].ignores_polls = true;
    }
    house.nodes[3].presence = Presence::Mute;
    house.run(60 * MINUTE);
    assert_eq!(house.news(), []);
    assert_eq!(house.nodes[0].machine.as_ref().unwrap().status().older, ["pc3", "pc4"]);

    house.nodes[4].health.problem = Some("ill".to_owned());
    house.off(5, Presence::Left);
    house.run(10 * MINUTE);
    assert_eq!(house.news(), [(News::Fault, Kind::Missing, 5), (News::Fault, Kind::Unhealthy, 4)]);
    house.nodes[5].is_member = false;
    house.run(60 * MINUTE);
    assert_eq!(house.news(), []);
}

#[test]
fn a_flapping_node_causes_one_message() {
    for seed in 0..30 {
        let mut house = House::new(4, seed);
        let (at, longest_minutes) = (seed as usize % 4, if seed % 2 == 0 { 2 } else { 8 });
        for _ in 0..30 {
            house.off(at, Presence::Lost);
            let spans = [longest_minutes, 3].map(|limit| (1 + house.rng.below(limit) as u64) * MINUTE);
            house.run(spans[0]);
            house.on(at);
            house.run(spans[1]);
        }
        let news = house.news();
        assert!(matches!(news[..], [(News::Fault | News::Flapping, Kind::Missing, _)]), "{seed}: {news:?}");
        house.run(40 * MINUTE);
        assert_eq!(house.news(), [(News::Recovery, Kind::Missing, at)], "{seed}");
    }
}

#[test]
fn both_halves_of_a_partition_send_and_every_fault_gets_its_recovery() {
    for is_online in [true, false] {
        let mut house = House::new(4, 0);
        for node in &mut house.nodes[2..] {
            (node.side, node.outcome) = (1, if is_online { Outcome::Delivered } else { failed() });
        }
        house.run(10 * MINUTE);
        assert!(house.told.iter().all(|(_, _, _, node, sender)| (*node < 2) != (*sender < 2)));
        let mut faults = house.news();
        faults.sort();
        assert_eq!((faults.len(), house.posts), if is_online { (4, 2) } else { (2, 1) });
        house.nodes.iter_mut().for_each(|node| node.side = 0);
        house.run(MINUTE);
        house.set_outcome(&Outcome::Delivered);
        house.run(60 * MINUTE);
        let recoveries: Vec<_> = faults.into_iter().map(|(_, kind, node)| (News::Recovery, kind, node)).collect();
        assert_eq!((house.news(), house.senders().len()), (recoveries, 1));
    }
}

#[test]
fn the_one_node_that_is_able_to_post_takes_over() {
    for able in 0..9 {
        let mut house = House::new(10, 0);
        house.set_outcome(&failed());
        house.nodes[able].outcome = Outcome::Delivered;
        house.heartbeats.clear();
        house.run(12 * MINUTE);
        assert!(!house.heartbeats.is_empty());
        house.off(9, Presence::Lost);
        house.run(10 * MINUTE);
        assert_eq!((house.news(), house.sender()), (vec![(News::Fault, Kind::Missing, 9)], able));
        assert_eq!(house.nodes[0].machine.as_ref().unwrap().status().post_failure.is_some(), able != 0);
    }
}

#[test]
fn failed_posts_are_retried_with_backoff_and_stop_the_heartbeat() {
    let mut house = House::new(3, 0);
    house.set_outcome(&failed());
    house.nodes[1].health.findings = vec![Finding::event(Kind::Upgrade, "2", "done")];
    house.run(2 * MINUTE);
    house.nodes[1].health.findings.clear();
    let asked =
        |house: &House| house.nodes.iter().flat_map(|node| &node.machine).map(Alerts::status).collect::<Vec<_>>();
    house.run(120 * MINUTE);
    assert!((30..=3 * 40).contains(&house.attempts.len()), "{}", house.attempts.len());
    assert!(asked(&house).iter().all(|status| status.findings()[0].text.contains("fail: no route")));
    // A heartbeat would have failed like the posts.
    assert!(asked(&house).iter().all(|status| status.heartbeat_failure.is_none()));
    house.set_outcome(&Outcome::Delivered);
    house.heartbeats.clear();
    house.run(6 * MINUTE);
    assert_eq!((house.news(), house.heartbeats.is_empty()), (vec![(News::Event, Kind::Upgrade, 1)], false));
    house.run(61 * MINUTE);
    assert!(asked(&house).iter().all(|status| status.findings().is_empty()));
}

#[test]
fn the_next_sender_keeps_the_pause_that_the_service_has_asked_for() {
    let mut house = House::new(3, 0);
    house.set_outcome(&Outcome::Limited(1800));
    house.guests.insert("new".to_owned(), name(98));
    house.run(90_000);
    house.set_outcome(&Outcome::Delivered);
    house.off(house.sender(), Presence::Lost);
    house.run(40 * MINUTE);
    assert!(matches!(house.attempts[..], [first, second] if second >= first + 30 * MINUTE), "{:?}", house.attempts);
    assert_eq!(house.news(), [(News::Fault, Kind::Missing, 0), (News::Event, Kind::NewGuest, 98)]);
}

#[test]
fn only_later_members_are_new_and_the_journal_stays_bounded() {
    let mut house = House::new(3, 0);
    house.add();
    house.run(10 * MINUTE);
    assert_eq!(house.news(), [(News::Event, Kind::NewMember, 3)]);
    let lasting = Finding::event(Kind::Rollback, "for ever", "x");
    for batch in 0..25 {
        let events = (0..50).map(|key| Finding::event(Kind::Upgrade, format!("{batch} {key}"), "x"));
        house.nodes[1].health.findings = events.chain([lasting.clone()]).collect();
        house.run(MINUTE);
    }
    house.off(house.sender(), Presence::Left);
    house.run(4 * MINUTE);
    assert_eq!(house.news().len(), 25 * 50 + 1);
    let stored = serde_json::to_value(&house.nodes[2].stored).unwrap();
    assert_eq!(stored["entries"].as_array().unwrap().len(), MAX_ENTRIES);
}

#[test]
fn random_faults_are_told_in_time_and_nothing_else_is() {
    for seed in 0..25 {
        let mut house = House::new(6, seed);
        house.loss_percent = 3;
        house.nodes[seed as usize % 6].outcome = failed();
        for _ in 0..8 {
            let (victim, is_dead) = (house.rng.below(6), house.rng.below(2) == 0);
            let kind = if is_dead { Kind::Missing } else { Kind::Unhealthy };
            let [reboot_at, reboot_for] = [400_000, 150_000].map(|limit| house.rng.below(limit) as u64);
            house.nodes[victim].health.problem = Some("ill".to_owned());
            if is_dead {
                house.off(victim, Presence::Lost);
            }
            house.run(reboot_at);
            let rebooted = house.senders().into_iter().find(|sender| *sender != victim);
            rebooted.into_iter().for_each(|at| house.off(at, Presence::Lost));
            house.run(reboot_for);
            rebooted.into_iter().for_each(|at| house.on(at));
            house.run(10 * MINUTE - reboot_at - reboot_for);
            let mut news = house.news();
            // A sender that dies just after its post may not have told another node.
            news.dedup();
            assert_eq!(news, [(News::Fault, kind.clone(), victim)], "seed {seed}");
            house.nodes[victim].health.problem = None;
            if is_dead {
                house.on(victim);
            }
            house.run(50 * MINUTE);
            assert_eq!(house.news(), [(News::Recovery, kind, victim)], "seed {seed}");
        }
    }
}
