//! What happens to the machines in one run. Times are seconds since 1970.

use std::ops::Range;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::units::logs::line::date;
use clusteros_init::upkeep::upgrade::{Architecture, Version};

use crate::chores::Chore;
use crate::owner::Edit;
use crate::release::{BROKEN, Quality};

pub const MINUTE: u64 = 60;
pub const HOUR: u64 = 3600;
pub const DAY: u64 = 86_400;
/// Monday, 2027-01-04.
pub const START: u64 = 1_799_020_800;
/// The size of the largest cluster.
pub const MACHINES: usize = 10;
pub const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];
pub const WINDOW_SECS: u64 = 4 * HOUR;
/// The window in the node.yaml of one machine, and by how much it follows that of cluster.yaml.
pub const LATE_WINDOW: &str = "0 15 * * 0";
const LATE_WINDOW_DELAY_SECS: u64 = 12 * HOUR;
/// The periods of a year.
const WEEKS: u64 = 53;
/// The number of periods at the end that have no new fault: two with a good release, and one with a broken one.
const CALM_PERIODS: u64 = 3;
/// The weeks from one chore to the next.
const CHORE_INTERVAL_WEEKS: u64 = 6;
/// The default of `upgrade.soak`.
const DEFAULT_SOAK_SECS: u64 = 30 * MINUTE;
/// After the calendar's end, one more good release gets this many periods to reach every machine.
pub const LAST_PERIODS: u64 = 2;

/// The number of machines, and how many of them are servers. Without a server none runs k3s.
pub type Shape = (usize, usize);
pub const LARGE: Shape = (MACHINES, 3);
pub const SMALL: [Shape; 5] = [(1, 1), (2, 1), (2, 2), (3, 1), (3, 3)];

const GOOD_EDITS: [Edit; 5] = [Edit::Firewall, Edit::Option, Edit::Patch, Edit::Minor, Edit::Everything];
const WRONG_EDITS: [Edit; 7] = [
    Edit::Unconfirmed,
    Edit::Typo,
    Edit::ClosedSsh,
    Edit::WrongOption,
    Edit::WrongAgentOption,
    Edit::BrokenPatch,
    Edit::SkippedMinor,
];

/// A fault of a machine that keeps running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    CrashingService,
    FailingJob,
    BrokenWorkload,
    /// This defect and the next are of the file system with the node's state. The model still stores that state.
    ReadOnlyDisk,
    NoInodes,
    /// Its disk for apps is nearly full.
    FullDisk,
    /// Its peers read a time that is some minutes behind.
    WrongClock,
    /// Its gossip works, but it has no tunnel.
    BlockedPort,
}

/// A set of machines, with a bit for each.
pub type Machines = u16;

/// The set of the machines with these numbers.
pub fn set_of(numbers: &[usize]) -> Machines {
    numbers.iter().fold(0, |set, at| set | (1 << *at))
}

/// Whether the set `machines` has the machine `at`.
pub fn includes(machines: Machines, at: usize) -> bool {
    machines >> at & 1 == 1
}

/// A fault that ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    Power(Machines),
    /// These machines reach only each other, and perhaps the internet.
    Partition {
        machines: Machines,
        is_online: bool,
    },
    Internet,
}

#[derive(Clone, Copy, Debug)]
pub enum Incident {
    Release(Quality),
    Begins(Outage),
    Ends(Outage),
    Breaks(usize, Defect),
    Repaired(usize, Defect),
    /// The owner restores the data that a release has spoilt.
    Restored(usize),
    /// The owner mutes the full disk of this machine, or ends that.
    Mute(usize, bool),
    /// The disk of this machine fails its SMART check.
    DiskFails(usize),
    DiskDies(usize),
    /// The owner signs another cluster.yaml.
    Edit(Edit),
    Chore(Chore),
}

pub struct Calendar {
    /// The incidents in reverse order of time, so that the next one is popped from the end.
    pub incidents: Vec<(u64, Incident)>,
    pub end: u64,
    pub is_storm: bool,
    pub size: usize,
    /// The numbers of the servers. They are consecutive, and wrap around at `size`.
    pub servers: Vec<usize>,
    /// The agent whose certificate no restart renews, and when that expires.
    pub stuck_certificate: Option<(usize, u64)>,
    /// The agent that is off in each window, from the last weeks on.
    pub sleeper: Option<usize>,
    /// The machine with the [`LATE_WINDOW`].
    pub latecomer: Option<usize>,
    /// Whether each machine has a unit that no other one has, so that each soaks a release in full.
    pub has_different_units: bool,
    /// The owner gives up a failed release's harm at one of this many posts about it.
    pub patience: usize,
    /// The values of `upgrade.window`, `upgrade.wait` and `upgrade.soak`.
    pub window: Option<&'static str>,
    pub wait_secs: u64,
    pub soak_secs: u64,
    /// The length of a period. Each begins with a release, and has one upgrade window at `window_offset`.
    pub period_secs: u64,
    window_offset: u64,
    /// The times of the outages.
    troubled: Vec<Range<u64>>,
    /// The source of all draws: `rng.below` draws a `usize`, and [`Calendar::below`] a `u64`.
    rng: SplitMix64,
}

/// The version of a release at this time.
pub fn version_at(time: u64) -> Version {
    let (year, month, day) = date(time / DAY);
    format!("0.2.0-{year}{month:02}{day:02}.{:02}0000", time % DAY / HOUR).parse().expect("a version")
}

impl Calendar {
    /// A window each Sunday, and no incident.
    pub fn weekly(seed: u64, (size, servers): Shape) -> Calendar {
        // The names decide which machines read the channel, so the seed decides which names the servers have.
        // The remainder of this division chooses the shape of a small year; the quotient is independent of it.
        let first = seed as usize / SMALL.len() % size;
        Calendar {
            incidents: Vec::new(),
            end: START,
            is_storm: false,
            size,
            servers: (first..first + servers).map(|at| at % size).collect(),
            stuck_certificate: None,
            sleeper: None,
            latecomer: None,
            has_different_units: false,
            patience: 1,
            window: Some("0 3 * * 0"),
            wait_secs: 3 * DAY,
            soak_secs: DEFAULT_SOAK_SECS,
            period_secs: 7 * DAY,
            window_offset: 6 * DAY + 3 * HOUR,
            troubled: Vec::new(),
            rng: SplitMix64(seed),
        }
    }

    /// Three windows a day, and no incident.
    pub fn hurried(seed: u64, shape: Shape) -> Calendar {
        Calendar {
            window: Some("0 3,11,19 * * *"),
            wait_secs: HOUR,
            period_secs: 8 * HOUR,
            window_offset: 3 * HOUR,
            ..Calendar::weekly(seed, shape)
        }
    }

    /// Weekly releases and faults, and monthly edits. With three servers a disk dies. In a large cluster that is a
    /// server's disk in half of the years.
    pub fn year(seed: u64, shape: Shape) -> Calendar {
        let mut calendar = Calendar::weekly(seed, shape).with_releases(WEEKS);
        if calendar.size >= 3 {
            // The second server, or else the first agent.
            calendar.latecomer = Some(calendar.after_first_server(1));
        }
        // One machine misses the owner's last edits and three releases, and returns weeks later.
        let absent = Outage::Power(set_of(&[calendar.rng.below(calendar.size)]));
        calendar.add_outage(START + 2 * HOUR, 20 * DAY, absent);
        calendar.incidents.extend([3, 5].map(|hours| (START + hours * HOUR, Incident::Edit(Edit::Option))));
        for period in 1..WEEKS - CALM_PERIODS {
            let times = [calendar.random_window_time(period), START + period * 7 * DAY + calendar.below(7 * DAY)];
            times.into_iter().for_each(|time| calendar.add_random_outage(time, 2 * DAY));

            let time = START + period * 7 * DAY + calendar.below(7 * DAY);
            calendar.add_random_defects(time, 2 * DAY);
        }

        if calendar.servers.len() == 3 {
            let is_server = shape != LARGE || calendar.below(2) == 0;
            let victim = if is_server { calendar.servers[calendar.rng.below(3)] } else { calendar.agent() };
            let fails = START + 30 * DAY + calendar.below(250 * DAY);
            calendar
                .incidents
                .extend([(fails, Incident::DiskFails(victim)), (fails + 9 * DAY, Incident::DiskDies(victim))]);
        }
        let expiry = START + 200 * DAY + calendar.below(150 * 24) * HOUR;
        if shape == LARGE {
            let first_agent = calendar.after_first_server(calendar.servers.len());
            calendar.stuck_certificate = Some((first_agent, expiry));
        }

        for month in 1..11 {
            let time = calendar.next_calm(START + month * 30 * DAY);
            calendar.add_blocked_port(time);

            // Every fifth week from week 3 to week 48, so that the last edits precede the calm periods.
            let time = calendar.random_window_time(3 + 5 * (month - 1));
            calendar.add_edit(time, &WRONG_EDITS);
            calendar.add_edit(time + 2 * DAY, &GOOD_EDITS);
        }
        if calendar.size >= 3 && calendar.servers.len() < calendar.size {
            let last_agent = calendar.after_first_server(calendar.size - 1);
            calendar.add_sleeper(last_agent, WEEKS - CALM_PERIODS..WEEKS + LAST_PERIODS);
        }

        let muted = calendar.next_calm(START + 40 * DAY);
        let unmuted = calendar.next_calm(muted + 30 * DAY);
        calendar.add_full_disk(muted - 3 * DAY..unmuted + 3 * DAY, muted..unmuted);
        calendar.sorted()
    }

    /// Three machines, of which two fit into a window. Every few weeks a service breaks for a cause of its own, or
    /// a release is broken.
    pub fn with_chores(seed: u64) -> Calendar {
        let servers = [1, 3][seed as usize % 2];
        let weekly = Calendar::weekly(seed, (3, servers));
        let mut calendar = Calendar { has_different_units: true, patience: 10, soak_secs: 2 * HOUR, ..weekly };
        let monday = |week: u64| START + week * 7 * DAY;

        let mut releases = vec![Some(Quality::Good); WEEKS as usize];
        let weeks = (3..WEEKS - CHORE_INTERVAL_WEEKS).step_by(CHORE_INTERVAL_WEEKS as usize);
        for (week, kind) in weeks.zip((0..3).cycle()) {
            if kind == 0 {
                let at = calendar.rng.below(calendar.size);
                let breaks = monday(week) + (1 + calendar.below(4)) * DAY;
                calendar.add_defect(breaks..breaks + 21 * DAY, at, Defect::CrashingService);
                calendar.incidents.push((breaks + HOUR, Incident::Chore(Chore::RollBack(at))));
            } else {
                let breaks = calendar.window_start(week) + 20 * MINUTE + calendar.below(HOUR);
                calendar.incidents.push((breaks, Incident::Chore(Chore::DataBreaks { is_repaired_soon: kind == 1 })));
                // The second try needs a window before the next release.
                releases[week as usize + 1] = None;
                releases[week as usize - 1] = Some(BROKEN[calendar.rng.below(BROKEN.len())]);
            }
        }

        let published = (0..).zip(releases).filter_map(|(week, quality)| Some((monday(week), quality?)));
        calendar.incidents.extend(published.map(|(time, quality)| (time, Incident::Release(quality))));
        calendar.incidents.push((START + 20 * MINUTE, Incident::Edit(Edit::Firewall)));
        calendar.end = monday(WEEKS);
        calendar.sorted()
    }

    /// Three releases a day. Faults overlap in each window, and the owner edits cluster.yaml meanwhile.
    pub fn storm(seed: u64, shape: Shape) -> Calendar {
        let mut calendar = Calendar::hurried(seed, shape).with_releases(13);
        calendar.is_storm = true;
        for period in 1..13 - CALM_PERIODS {
            for _ in 0..calendar.below(5) {
                let time = calendar.random_window_time(period);
                calendar.add_random_outage(time, 3 * HOUR);
            }
            let time = calendar.random_window_time(period);
            calendar.add_edit(time, if period % 2 == 0 { &WRONG_EDITS } else { &GOOD_EDITS });

            let time = calendar.random_window_time(period);
            calendar.add_random_defects(time, 90 * MINUTE);
        }

        calendar.add_blocked_port(START + 70 * MINUTE);
        calendar.add_full_disk(START + HOUR..START + 90 * HOUR, START + 150 * MINUTE..START + 89 * HOUR);
        if shape == LARGE {
            let time = calendar.random_window_time(6);
            let victim = calendar.agent();
            calendar.incidents.push((time, Incident::DiskDies(victim)));
        }
        calendar.sorted()
    }

    /// Adds a release for each period, and the first and the last edit.
    fn with_releases(mut self, periods: u64) -> Calendar {
        for period in 0..periods {
            // The last release is broken, and those of the other calm periods are good.
            let is_good = match periods - period {
                1 => false,
                2..=CALM_PERIODS => true,
                _ => self.below(3) > 0,
            };
            let quality = if is_good { Quality::Good } else { BROKEN[self.rng.below(BROKEN.len())] };
            // In two of three periods, the flaw is one that is harder to notice.
            let quality = if period % 3 == 0 { quality } else { quality.insidious() };
            self.incidents.push((START + period * self.period_secs, Incident::Release(quality)));
        }

        self.end = START + periods * self.period_secs;
        self.incidents.push((START + 20 * MINUTE, Incident::Edit(Edit::Firewall)));
        self.incidents.push((self.end - 2 * self.period_secs, Incident::Edit(Edit::Everything)));
        self
    }

    /// Adds one of `edits`. A change of the keys may follow, during the trial of that edit or after it.
    fn add_edit(&mut self, time: u64, edits: &[Edit]) {
        self.incidents.push((time, Incident::Edit(edits[self.rng.below(edits.len())])));
        if self.below(2) == 0 {
            let later = time + 1 + self.below(2 * HOUR);
            self.incidents.push((later, Incident::Edit(Edit::Keys)));
        }
    }

    /// In a cluster of six or more, every fourth machine has the second architecture.
    pub fn architecture(&self, at: usize) -> Architecture {
        let [first, second] = ARCHITECTURES;
        if self.size >= 6 && at % 4 == 3 { second.into() } else { first.into() }
    }

    pub fn everyone(&self) -> Machines {
        (1 << self.size) - 1
    }

    /// When the first window of a period opens.
    pub fn window_start(&self, period: u64) -> u64 {
        START + period * self.period_secs + self.window_offset
    }

    /// Whether the window of the machine `at` is open.
    pub fn is_in_window(&self, at: usize, time: u64) -> bool {
        let offset = self.window_offset + if self.latecomer == Some(at) { LATE_WINDOW_DELAY_SECS } else { 0 };
        (offset..offset + WINDOW_SECS).contains(&((time - START) % self.period_secs))
    }

    /// Whether neither an incident nor a window comes within `secs` after `time`.
    pub fn is_quiet(&self, time: u64, secs: u64) -> bool {
        (time - START) % self.period_secs + secs <= self.window_offset
            && self.incidents.last().is_none_or(|(next, _)| *next > time + secs)
    }

    /// Adds an incident during the run.
    pub fn schedule(&mut self, time: u64, incident: Incident) {
        let position = self.incidents.partition_point(|(other, _)| *other > time);
        self.incidents.insert(position, (time, incident));
    }

    /// The machine that comes `steps` after the first server. The other servers come first, and then the agents.
    fn after_first_server(&self, steps: usize) -> usize {
        (self.servers[0] + steps) % self.size
    }

    /// Like [`Rng::below`], for a `u64`.
    fn below(&mut self, limit: u64) -> u64 {
        self.rng.next() % limit
    }

    /// A random agent whose certificate can be renewed. This skips four machines: the three servers, and the first
    /// agent, whose certificate may be stuck.
    fn agent(&mut self) -> usize {
        (self.servers[0] + 4 + self.rng.below(MACHINES - 4)) % MACHINES
    }

    /// A time at which the rollout of this period probably runs.
    fn random_window_time(&mut self, period: u64) -> u64 {
        self.window_start(period) + self.below(90 * MINUTE)
    }

    fn add_random_outage(&mut self, time: u64, max_secs: u64) {
        let one = set_of(&[self.rng.below(self.size)]);
        // Any set of machines but the empty one and, unless there is only one machine, the full one.
        let subsets = u64::from(self.everyone() - 1).max(1);
        let some = 1 + self.below(subsets) as Machines;
        let outage = match self.below(9) {
            0 | 1 => Outage::Power(one),
            // The first machine is usually the coordinator.
            2 => Outage::Power(set_of(&[0])),
            3 => Outage::Power(some),
            4 => Outage::Power(self.everyone()),
            5 => Outage::Partition { machines: one, is_online: false },
            kind @ (6 | 7) => Outage::Partition { machines: some, is_online: kind == 6 },
            _ => Outage::Internet,
        };
        let limit = [2 * MINUTE, 15 * MINUTE, HOUR, max_secs][self.rng.below(4)];
        let secs = 1 + self.below(limit);
        self.add_outage(time, secs, outage);
    }

    /// Quick crashes of one machine, or a defect with a second one that begins while the first is open.
    fn add_random_defects(&mut self, time: u64, max_secs: u64) {
        use Defect::{BrokenWorkload, CrashingService, FailingJob, NoInodes, ReadOnlyDisk, WrongClock};

        let at = self.rng.below(self.size);
        if self.below(8) == 0 {
            for crash in 0..5 {
                self.add_outage(time + crash * 20 * MINUTE, 1, Outage::Power(set_of(&[at])));
            }
            return;
        }

        // The service of every machine needs a NAS, which is off for a while.
        if self.below(8) == 0 {
            let secs = 1 + self.below(HOUR);
            let start = if self.is_storm { time } else { self.random_window_time((time - START) / self.period_secs) };
            for at in 0..self.size {
                self.add_defect(start..start + secs, at, CrashingService);
            }
            return;
        }

        let limit = [15 * MINUTE, max_secs, max_secs][self.rng.below(3)];
        let secs = 1 + self.below(limit);
        for start in [time, time + self.below(secs)] {
            let defect =
                [CrashingService, FailingJob, BrokenWorkload, ReadOnlyDisk, NoInodes, WrongClock][self.rng.below(6)];
            // Two wrong clocks could outvote a right one.
            self.add_defect(start..start + secs, if defect == WrongClock { self.servers[0] } else { at }, defect);
        }
    }

    /// Finds the first hour from `time` on that is far from every outage and window, and reserves it.
    fn next_calm(&mut self, mut time: u64) -> u64 {
        let is_near = |time: u64, span: &Range<u64>| (span.start - 2 * HOUR..span.end + 5 * HOUR).contains(&time);
        while (time - START) % self.period_secs + 2 * HOUR > self.window_offset
            || self.troubled.iter().any(|span| is_near(time, span))
        {
            time += HOUR;
        }

        self.troubled.push(time..time + HOUR);
        time
    }

    /// Blocks a port at a time without other events, because a trial cannot distinguish it from a broken image. It
    /// takes a third machine to show whose port is blocked.
    fn add_blocked_port(&mut self, time: u64) {
        if self.size < MACHINES {
            return;
        }

        let at = self.rng.below(self.size);
        let secs = 1 + self.below(HOUR);
        self.add_defect(time..time + secs, at, Defect::BlockedPort);
    }

    /// Keeps a machine off during the windows of these periods.
    pub fn add_sleeper(&mut self, at: usize, periods: Range<u64>) {
        self.sleeper = Some(at);
        for period in periods {
            let start = self.window_start(period) - HOUR;
            self.add_outage(start, WINDOW_SECS + 2 * HOUR, Outage::Power(set_of(&[at])));
        }
    }

    fn add_full_disk(&mut self, span: Range<u64>, muted: Range<u64>) {
        // In a large cluster this is the first agent. In a small one the count wraps around.
        let at = self.after_first_server(3);
        self.add_defect(span, at, Defect::FullDisk);
        self.incidents.extend([(muted.start, Incident::Mute(at, true)), (muted.end, Incident::Mute(at, false))]);
    }

    fn add_defect(&mut self, span: Range<u64>, at: usize, defect: Defect) {
        self.incidents.extend([(span.start, Incident::Breaks(at, defect)), (span.end, Incident::Repaired(at, defect))]);
    }

    fn add_outage(&mut self, time: u64, secs: u64, outage: Outage) {
        self.troubled.push(time..time + secs);
        self.incidents.extend([(time, Incident::Begins(outage)), (time + secs, Incident::Ends(outage))]);
    }

    pub fn sorted(mut self) -> Calendar {
        self.incidents.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
        self
    }
}
