//! What happens to the machines in one run. Times are seconds since 1970.

use clusteros_init::logs::line::date;
use clusteros_init::rng::{Rng, SplitMix64};
use clusteros_init::upgrade::Version;

pub const MINUTE: u64 = 60;
pub const HOUR: u64 = 3600;
pub const DAY: u64 = 86_400;
/// Monday, 2027-01-04.
pub const START: u64 = 1_799_020_800;
pub const MACHINES: usize = 10;
pub const WINDOW_SECS: u64 = 4 * HOUR;
/// The last periods have no new fault: one with a good release, and one with a broken one.
const CALM_PERIODS: u64 = 2;

/// What an image does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quality {
    Good,
    /// Its kernel panics before any unit starts.
    Panics,
    /// Its unit `ssh` fails.
    BreaksSsh,
    /// Its k3s does not start.
    BreaksK3s,
    /// Its node is Ready, and starts no pod.
    BreaksPods,
}

/// A set of machines, with a bit for each.
pub type Machines = u16;
pub const ALL: Machines = (1 << MACHINES) - 1;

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
    /// The disk of this machine fails its SMART check.
    DiskFails(usize),
    DiskDies(usize),
    /// The owner signs another cluster.yaml.
    Edit,
}

pub struct Calendar {
    /// The next incident is the last.
    pub incidents: Vec<(u64, Incident)>,
    pub end: u64,
    pub is_storm: bool,
    pub servers: [usize; 3],
    /// The agent whose certificate no restart renews, and when that expires.
    pub stuck_certificate: (usize, u64),
    /// The values of `upgrade.window` and `upgrade.wait`.
    pub window: &'static str,
    pub wait_secs: u64,
    /// Each period begins with a release, and has one window at this offset.
    period_secs: u64,
    window_offset: u64,
    rng: SplitMix64,
}

/// The version of a release at this time.
pub fn version_at(time: u64) -> Version {
    let (year, month, day) = date(time / DAY);
    format!("0.2.0-{year}{month:02}{day:02}.{:02}0000", time % DAY / HOUR).parse().expect("a version")
}

impl Calendar {
    /// Weekly releases and faults. In about half of the years the disk that dies is a server's.
    pub fn year(seed: u64) -> Calendar {
        let mut calendar = Calendar::new(seed, 53, 7 * DAY, ("0 3 * * 0", 6 * DAY + 3 * HOUR), 3 * DAY);
        // One machine misses the owner's last edits, and returns weeks later.
        let absent = Outage::Power(1 << calendar.rng.below(MACHINES));
        calendar.add_outage(START + 2 * HOUR, 20 * DAY, absent);
        calendar.incidents.extend([3, 5].map(|hours| (START + hours * HOUR, Incident::Edit)));
        for period in 1..53 - CALM_PERIODS {
            let times = [calendar.in_window(period), START + period * 7 * DAY + calendar.below(7 * DAY)];
            times.into_iter().for_each(|time| calendar.add_random_outage(time, 2 * DAY));
        }
        let victim = if calendar.below(2) == 0 { calendar.servers[calendar.rng.below(3)] } else { calendar.agent() };
        let fails = START + 30 * DAY + calendar.below(250 * DAY);
        calendar
            .incidents
            .extend([(fails, Incident::DiskFails(victim)), (fails + 9 * DAY, Incident::DiskDies(victim))]);
        calendar.stuck_certificate.1 = START + 200 * DAY + calendar.below(150 * DAY);
        calendar.sorted()
    }

    /// Three releases a day. Faults overlap in each window, and the owner edits cluster.yaml meanwhile.
    pub fn storm(seed: u64) -> Calendar {
        let mut calendar = Calendar::new(seed, 12, 8 * HOUR, ("0 3,11,19 * * *", 3 * HOUR), HOUR);
        calendar.is_storm = true;
        for period in 1..12 - CALM_PERIODS {
            for _ in 0..calendar.below(5) {
                let time = calendar.in_window(period);
                calendar.add_random_outage(time, 3 * HOUR);
            }
            let time = calendar.in_window(period);
            calendar.incidents.push((time, Incident::Edit));
        }
        let (time, victim) = (calendar.in_window(6), calendar.agent());
        calendar.incidents.push((time, Incident::DiskDies(victim)));
        calendar.sorted()
    }

    fn new(seed: u64, periods: u64, period_secs: u64, window: (&'static str, u64), wait_secs: u64) -> Calendar {
        let mut rng = SplitMix64(seed);
        let mut incidents = vec![(START + 20 * MINUTE, Incident::Edit)];
        for period in 0..periods {
            let is_good = match periods - period {
                1 => false,
                2 => true,
                _ => rng.below(4) > 0,
            };
            let broken = [Quality::Panics, Quality::BreaksSsh, Quality::BreaksK3s, Quality::BreaksPods][rng.below(4)];
            let quality = if is_good { Quality::Good } else { broken };
            incidents.push((START + period * period_secs, Incident::Release(quality)));
        }
        // The names decide which machines read the channel, so the servers have other ones in each run.
        let first = rng.below(MACHINES);
        Calendar {
            incidents,
            end: START + periods * period_secs,
            is_storm: false,
            servers: [0, 1, 2].map(|at| (first + at) % MACHINES),
            stuck_certificate: ((first + 3) % MACHINES, START + 365 * DAY),
            window: window.0,
            wait_secs,
            period_secs,
            window_offset: window.1,
            rng,
        }
    }

    pub fn is_in_window(&self, time: u64) -> bool {
        (self.window_offset..self.window_offset + WINDOW_SECS).contains(&((time - START) % self.period_secs))
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.rng.next() % limit
    }

    /// An agent whose certificate can be renewed.
    fn agent(&mut self) -> usize {
        (self.servers[0] + 4 + self.rng.below(MACHINES - 4)) % MACHINES
    }

    /// A time at which the rollout of this period probably runs.
    fn in_window(&mut self, period: u64) -> u64 {
        START + period * self.period_secs + self.window_offset + self.below(90 * MINUTE)
    }

    fn add_random_outage(&mut self, time: u64, max_secs: u64) {
        let (one, some) = (1 << self.rng.below(MACHINES), 1 + self.below(u64::from(ALL) - 1) as Machines);
        let outage = match self.below(9) {
            0 | 1 => Outage::Power(one),
            // The first machine is usually the coordinator.
            2 => Outage::Power(1),
            3 => Outage::Power(some),
            4 => Outage::Power(ALL),
            5 => Outage::Partition { machines: one, is_online: false },
            kind @ (6 | 7) => Outage::Partition { machines: some, is_online: kind == 6 },
            _ => Outage::Internet,
        };
        let limit = [2 * MINUTE, 15 * MINUTE, HOUR, max_secs][self.rng.below(4)];
        let secs = 1 + self.below(limit);
        self.add_outage(time, secs, outage);
    }

    fn add_outage(&mut self, time: u64, secs: u64, outage: Outage) {
        self.incidents.extend([(time, Incident::Begins(outage)), (time + secs, Incident::Ends(outage))]);
    }

    fn sorted(mut self) -> Calendar {
        self.incidents.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
        self
    }
}
