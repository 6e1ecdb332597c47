//! Runs the schedulers of a cluster through seeded months of releases, power cuts, partitions and deaths. The machines
//! are a model: a turn takes them through an install, a reboot and a trial.

use std::collections::{BTreeMap, BTreeSet};

use super::{KEEPERS, Now, PollError, Scheduler, Settings, Step};
use crate::Version;
use crate::channel::Listing;
use crate::ledger::Ledger;
use crate::manifest::Claim;
use crate::rollout::{MemberState, Report};
use crate::turn::Survey;
use crate::window::Window;
use base::rng::{Rng, SplitMix64};
use units::jobs::Schedule;

const MINUTE: u64 = 60;
const HOUR: u64 = 3600;
const DAY: u64 = 86_400;
/// Monday, 2027-01-04.
const START: u64 = 1_799_020_800;

/// What an image does.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Quality {
    Good,
    /// Its trial fails.
    RollsBack,
    /// It is marked good, and no pod runs.
    BreaksPods,
    /// The machine never returns.
    Kills,
}

#[derive(Clone, Default)]
struct Machine {
    version: u32,
    is_server: bool,
    off_until: u64,
    /// The side of a partition.
    side: bool,
    has_wrong_clock: bool,
    is_removed: bool,
    /// Its image is too old to count the members of etcd.
    cannot_count: bool,
    /// Kubernetes is broken until the machine gets another image.
    is_down: bool,
    /// When its turn began, and the version.
    turn: Option<(u64, u32)>,
    ledger: Ledger,
    scheduler: Scheduler,
}

struct World {
    now: u64,
    settings: Settings,
    machines: Vec<Machine>,
    /// When each version was published; the index is the version.
    releases: Vec<(u64, Quality)>,
    is_channel_down: bool,
    may_stop_etcd: bool,
    /// The version that the channel offers in place of the latest.
    replayed: Option<u32>,
    /// The time, the machine and the version of each turn.
    turns: Vec<(u64, usize, u32)>,
    notices: BTreeSet<String>,
}

fn name(index: usize) -> String {
    format!("pc{index}")
}

fn version(number: u32) -> Version {
    number.to_string().parse().unwrap()
}

/// Every fourth machine has the other architecture.
fn architecture(index: usize) -> &'static str {
    if index % 4 == 3 { "aarch64" } else { "x86_64" }
}

impl World {
    fn new(servers: usize, agents: usize) -> World {
        let window = Some(Window { schedule: Schedule::parse("0 3 * * 0").unwrap(), length_secs: 4 * HOUR });
        World {
            now: START,
            settings: Settings { channel: "http://channel".to_owned(), window, wait_secs: 3 * DAY },
            machines: (0..servers + agents)
                .map(|at| Machine { is_server: at < servers, ..Machine::default() })
                .collect(),
            releases: vec![(START, Quality::Good)],
            is_channel_down: false,
            may_stop_etcd: false,
            replayed: None,
            turns: Vec::new(),
            notices: BTreeSet::new(),
        }
    }

    fn publish(&mut self, quality: Quality) {
        self.releases.push((self.now, quality));
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.machines[to].off_until <= self.now && self.machines[to].side == self.machines[from].side
    }

    fn report(&self, index: usize) -> Report {
        let machine = &self.machines[index];
        let servers = || (0..self.machines.len()).filter(|at| self.machines[*at].is_server);
        let (up, voters) = (servers().filter(|at| self.reaches(index, *at)).count(), servers().count());
        let is_unproven = self.releases[machine.version as usize].1 == Quality::BreaksPods;
        let is_kubernetes_down = machine.is_down || is_unproven || voters > 0 && up * 2 <= voters;
        Report {
            version: Some(machine.turn.map_or(machine.version, |(_, new)| new).to_string()),
            architecture: architecture(index).into(),
            on_trial: machine.turn.is_some(),
            problem: is_kubernetes_down.then(|| "no pods".to_owned()),
            is_kubernetes_down,
            is_unproven,
            kubernetes: (voters > 0).then(|| name(index)),
            is_server: machine.is_server,
            is_needed_by_etcd: (!machine.cannot_count).then_some(voters > 1 && up == voters / 2 + 1),
            drains_itself: true,
            ledger: Some(machine.ledger.clone()),
            ..Report::default()
        }
    }

    /// Sends the ledger of `from` to all that it reaches, and returns their answers.
    fn share(&mut self, from: usize) -> BTreeMap<String, Report> {
        let ledger = self.machines[from].ledger.clone();
        let reached: Vec<usize> = (0..self.machines.len()).filter(|to| self.reaches(from, *to)).collect();
        reached.iter().for_each(|to| self.machines[*to].ledger.merge(&ledger));
        reached.into_iter().map(|to| (name(to), self.report(to))).collect()
    }

    fn poll(&mut self, index: usize, now: Now, scheduler: &mut Scheduler) {
        let rank = (0..index).filter(|other| self.reaches(index, *other)).take(KEEPERS).count();
        if !scheduler.ranked(now.unix, &self.settings, rank) {
            return;
        }
        self.share(index);
        let reports = (0..self.machines.len()).filter(|at| self.reaches(index, *at)).map(|at| self.report(at));
        let reports: Vec<Report> = reports.collect();
        let ledger = &mut self.machines[index].ledger;
        scheduler.learn(reports.iter(), ledger);
        let version = version(self.replayed.unwrap_or(self.releases.len() as u32 - 1));
        let listing =
            |it: &str| Listing { claim: Claim { architecture: it.into(), version: version.clone() }, file: it.into() };
        let wanted = scheduler.wanted(vec![listing("x86_64"), listing("aarch64")], ledger);
        let files = match self.is_channel_down {
            true => Err(PollError::Unavailable("no answer".to_owned())),
            false => Ok(wanted.into_iter().map(|listing| listing.claim).collect()),
        };
        scheduler.polled(now, &self.settings, ledger, files);
    }

    fn survey(&mut self, index: usize, now: Now, scheduler: &mut Scheduler) {
        let state = |at| match self.reaches(index, at) {
            true => MemberState::Report(Box::new(self.report(at))),
            false => MemberState::Away("failed"),
        };
        let members = (0..self.machines.len()).filter(|at| !self.machines[*at].is_removed);
        let members: Vec<_> = members.map(|at| (name(at), state(at))).collect();
        let survey = Survey { own: &name(index), members: &members, can_drain: false };
        let turn = scheduler.surveyed(now, &self.settings, survey, &mut self.machines[index].ledger);
        let answers = self.share(index);
        let Some(turn) = turn.filter(|turn| turn.is_granted(&answers)) else { return };
        let target = (0..self.machines.len()).find(|at| name(*at) == turn.attempt.node).unwrap();
        self.begin(target, turn.attempt.version.to_string().parse().unwrap());
    }

    /// Checks what must hold for every turn.
    fn begin(&mut self, target: usize, new: u32) {
        let (now, (published, quality), report) = (self.now, self.releases[new as usize], self.report(target));
        assert!(self.settings.window.as_ref().unwrap().start(now) <= now, "a turn outside of the window");
        assert!(now >= published + self.settings.wait_secs, "{new} has not waited");
        assert!(new > self.machines[target].version, "no upgrade");
        assert!(self.machines.iter().all(|it| it.turn.is_none() || it.off_until > now + HOUR), "two turns at once");
        let is_spare = !report.is_server || report.is_needed_by_etcd == Some(false);
        assert!(is_spare || self.may_stop_etcd, "etcd loses its quorum");
        assert!(quality == Quality::Good || self.turns.iter().all(|turn| turn.2 != new), "{new} spreads");
        self.turns.push((now, target, new));
        let machine = &mut self.machines[target];
        machine.turn = Some((now, new));
        machine.off_until = if quality == Quality::Kills { u64::MAX } else { now + 2 * MINUTE };
    }

    /// Ends the trial of a machine that has been up for long enough.
    fn follow_trial(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let Some((_, new)) = machine.turn else { return };
        let fails = self.releases[new as usize].1 == Quality::RollsBack;
        if self.now >= machine.off_until + if fails { 35 * MINUTE } else { 3 * MINUTE } {
            machine.turn = None;
            match fails {
                true => machine.ledger.bar(version(new)),
                false => (machine.version, machine.is_down) = (new, false),
            }
        }
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + seconds;
        while self.now < end {
            let mut next = end;
            for index in 0..self.machines.len() {
                if self.machines[index].off_until > self.now {
                    next = next.min(self.machines[index].off_until);
                    continue;
                }
                self.follow_trial(index);
                let now = Now { unix: self.now, is_trusted: !self.machines[index].has_wrong_clock };
                let mut scheduler = std::mem::take(&mut self.machines[index].scheduler);
                let step = scheduler.step(self.now, &self.settings, &self.machines[index].ledger);
                match step {
                    Step::Poll => self.poll(index, now, &mut scheduler),
                    Step::Survey => self.survey(index, now, &mut scheduler),
                    Step::Sleep(_) => {}
                }
                let machine = &mut self.machines[index];
                next = next.min(match step {
                    Step::Sleep(until) if machine.turn.is_none() => until,
                    _ => self.now + MINUTE,
                });
                let notices = scheduler.findings(self.now, &self.settings, &machine.ledger);
                self.notices.extend(notices.into_iter().map(|notice| notice.key));
                assert!(scheduler.files().count() <= 8);
                machine.scheduler = scheduler;
            }
            self.now = next;
        }
    }

    fn versions(&self) -> Vec<u32> {
        self.machines.iter().map(|machine| machine.version).collect()
    }

    fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices).into_iter().collect()
    }

    /// Publishes a release, and runs for a week.
    fn week(&mut self, quality: Quality) {
        self.publish(quality);
        self.run(7 * DAY);
    }
}

#[test]
fn an_agent_of_each_architecture_is_first_and_the_result_is_the_only_notice() {
    let mut world = World::new(3, 3);
    world.week(Quality::Good);
    assert_eq!(Vec::from_iter(world.turns.iter().map(|turn| turn.1))[..2], [3, 4]);
    assert_eq!(world.turns.last().unwrap().1, 5);
    assert_eq!((world.versions(), world.take_notices()), (vec![1; 6], vec!["done 1 6 0".to_owned()]));
    for (servers, agents) in [(1, 0), (0, 1), (0, 3), (3, 0), (1, 1)] {
        let mut world = World::new(servers, agents);
        world.week(Quality::Good);
        assert_eq!(world.versions(), vec![1; servers + agents]);
        assert_eq!(world.take_notices(), [format!("done 1 {} 0", servers + agents)]);
    }
}

#[test]
fn a_broken_release_reaches_one_machine_once_and_a_later_one_is_tried() {
    for (quality, notice) in
        [(Quality::RollsBack, "stopped 1"), (Quality::BreaksPods, "blocked"), (Quality::Kills, "blocked")]
    {
        let mut world = World::new(3, 3);
        world.week(quality);
        world.run(21 * DAY);
        assert_eq!((world.turns.len(), world.take_notices()), (1, vec![notice.to_owned()]), "{quality:?}");
        world.week(Quality::Good);
        assert_eq!(world.versions(), [2, 2, 2, if quality == Quality::Kills { 0 } else { 2 }, 2, 2]);
    }
}

#[test]
fn a_release_that_has_killed_a_machine_stays_barred_after_its_removal() {
    let mut world = World::new(3, 3);
    world.week(Quality::Kills);
    world.machines[world.turns[0].1].is_removed = true;
    world.run(14 * DAY);
    assert_eq!(world.turns.len(), 1);
    world.week(Quality::Good);
    assert_eq!(world.versions(), [2, 2, 2, 0, 2, 2]);
}

#[test]
fn two_servers_that_cannot_count_etcd_are_left_out() {
    let mut world = World::new(2, 1);
    world.machines.iter_mut().for_each(|machine| machine.cannot_count = true);
    world.week(Quality::Good);
    assert_eq!(world.versions(), [0, 0, 1]);
}

#[test]
fn a_channel_that_alternates_old_releases_is_reported() {
    let mut world = World::new(0, 1);
    world.publish(Quality::Good);
    for day in 1..=62 {
        world.replayed = Some(day % 2);
        world.run(DAY);
    }
    assert_eq!(world.take_notices(), ["stale"]);
}

#[test]
fn releases_that_come_faster_than_the_wait_are_installed() {
    let mut world = World::new(1, 2);
    for _ in 0..28 {
        world.publish(Quality::Good);
        world.run(DAY);
    }
    assert!(world.turns.len() >= 4 * 3 && world.versions().iter().all(|version| *version >= 21));
}

#[test]
fn a_dead_server_stops_only_the_other_servers_and_a_machine_that_was_off_catches_up() {
    let mut world = World::new(3, 3);
    world.machines[0].off_until = START + 10 * DAY;
    world.week(Quality::Good);
    assert_eq!(world.versions(), [0, 0, 0, 1, 1, 1]);
    assert_eq!(world.take_notices(), ["blocked", "done 1 3 2"]);
    world.machines[5].off_until = START + 15 * DAY;
    world.run(7 * DAY);
    assert_eq!(world.versions(), [1; 6]);
    // The latest release is rolled back, so the machine gets the one before it.
    world.machines[5].off_until = START + 29 * DAY;
    world.week(Quality::Good);
    world.week(Quality::RollsBack);
    world.run(7 * DAY);
    assert_eq!(world.versions(), [2; 6]);
}

#[test]
fn servers_without_a_spare_one_are_upgraded_after_30_days() {
    let mut world = World::new(3, 2);
    world.machines[2].off_until = START + 60 * DAY;
    (0..5).for_each(|_| world.week(Quality::Good));
    assert_eq!(world.versions(), [0, 0, 0, 5, 5]);
    world.may_stop_etcd = true;
    world.week(Quality::Good);
    assert_eq!(world.versions(), [6, 6, 0, 6, 6]);
    // The server returns, and its next failure gets the whole time again.
    world.run(28 * DAY);
    (world.may_stop_etcd, world.machines[2].off_until) = (false, u64::MAX);
    world.week(Quality::Good);
    assert_eq!(world.versions(), [6, 6, 6, 7, 7]);
}

#[test]
fn a_majority_that_misses_its_servers_takes_no_untested_release() {
    let mut world = World::new(3, 4);
    world.machines[..2].iter_mut().for_each(|machine| machine.side = true);
    world.week(Quality::BreaksPods);
    assert_eq!((world.turns.len(), world.take_notices()), (0, vec!["blocked".to_owned()]));
}

#[test]
fn a_rollout_has_its_result_after_a_power_cut_of_days() {
    for (quality, result) in [(Quality::Good, "done 1 1 4"), (Quality::RollsBack, "stopped 1")] {
        let mut world = World::new(3, 2);
        world.publish(quality);
        world.run(6 * DAY + 3 * HOUR + 2 * MINUTE);
        world.machines.iter_mut().for_each(|machine| machine.off_until = START + 8 * DAY);
        world.run(3 * DAY);
        assert_eq!(world.take_notices(), [result]);
    }
}

#[test]
fn a_broken_kubernetes_and_the_survivor_of_two_take_a_fix() {
    let mut world = World::new(3, 1);
    world.machines.iter_mut().for_each(|machine| machine.is_down = true);
    world.week(Quality::Good);
    assert_eq!(world.versions(), [1; 4]);
    for dead in [0, 1] {
        let mut world = World::new(0, 2);
        world.machines[dead].off_until = u64::MAX;
        world.publish(Quality::Good);
        world.run(56 * DAY);
        assert_eq!(world.versions()[1 - dead], 1);
    }
}

#[test]
fn what_keeps_an_upgrade_from_happening_is_reported() {
    let after_a_week = |change: fn(&mut World)| {
        let mut world = World::new(1, 2);
        change(&mut world);
        world.week(Quality::Good);
        assert_eq!(world.turns, []);
        world.take_notices()
    };
    assert_eq!(after_a_week(|world| world.settings.window = None), ["available 1"]);
    assert_eq!(after_a_week(|world| world.is_channel_down = true), ["channel"]);
    assert_eq!(after_a_week(|world| world.machines.iter_mut().for_each(|it| it.has_wrong_clock = true)), ["clock"]);
    assert_eq!(
        after_a_week(|world| world.machines[1..].iter_mut().for_each(|it| it.off_until = u64::MAX)),
        ["blocked"]
    );
    let mut world = World::new(0, 1);
    world.run(59 * DAY);
    assert!(world.notices.is_empty());
    world.run(2 * DAY);
    assert_eq!(world.take_notices(), ["stale"]);
}

#[test]
fn seeded_months_end_with_the_last_good_version() {
    for seed in 0..12 {
        eprintln!("seed {seed}");
        let (mut rng, mut world) = (SplitMix64(seed), World::new(3, 4));
        let dead = 3 + rng.below(4);
        for week in 0..12 {
            world.publish([Quality::Good, Quality::Good, Quality::RollsBack][rng.below(3)]);
            // The faults strike in the window.
            world.run(6 * DAY + 3 * HOUR);
            for _ in 0..6 {
                world.run(rng.below(20) as u64 * MINUTE);
                let (victim, until) = (rng.below(7), world.now + rng.below(90) as u64 * MINUTE);
                let cut = |machine: &mut Machine| machine.off_until = machine.off_until.max(until);
                match rng.below(8) {
                    0 => world.machines.iter_mut().for_each(cut),
                    1 | 2 => cut(&mut world.machines[victim]),
                    3 => world.machines.iter_mut().for_each(|machine| machine.side = rng.below(3) == 0),
                    4 if week > 3 => world.machines[dead].off_until = u64::MAX,
                    _ => {}
                }
            }
            world.run(START + (week + 1) * 7 * DAY - world.now);
            world.machines.iter_mut().for_each(|machine| machine.side = false);
        }
        world.week(Quality::Good);
        world.week(Quality::RollsBack);
        let mut living = world.machines.iter().filter(|machine| machine.off_until != u64::MAX);
        assert!(living.all(|machine| machine.version == 13), "{:?}", world.versions());
    }
}
