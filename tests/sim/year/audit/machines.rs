//! The faults and the crashes of each machine.
//!
//! The sets of machines in [`Network`] and [`Truth`], such as `links`, `sides`, `reaching` and `witnesses`, are bit
//! masks: `1 << at` is the machine `at`, and 0 is the empty set.

use clusteros_init::cluster::alerts::journal::{Item, News, Subject};
use clusteros_init::findings::Kind;

use super::fault::{Debt, Fault, Last, Truth};
use super::{MAX_AGE_SECS, MAX_DELAY_SECS, Network, select};
use crate::calendar::{DAY, Defect, HOUR, MINUTE};
use crate::machine::{NAMES, index};
use crate::release::Flaw;
use crate::workloads::App;
use crate::world::World;

/// A machine lists its last crashes for a day.
const LISTED_CRASHES: usize = 5;
/// A crash waits for the machines that are still off, and then for room in a post.
const MAX_CRASH_DELAY_SECS: u64 = 20 * MINUTE;

/// What can be wrong with a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Matter {
    Missing,
    BlockedPort,
    NotReady,
    Smart,
    Certificate,
    ClusterYaml,
    Delay,
    K3sBinary,
    K3sUnit,
    Soak,
    Harm,
    Ssh,
    Service,
    Job,
    DroppedUnits,
    ReadOnlyDisk,
    NoInodes,
    FewInodes,
    FullDisk,
    Clock,
    Workload,
}

/// For each [`Matter`]: the kind under which the owner hears of it, and a part of its key.
static MATTERS: [(Matter, Kind, &str); Matter::Workload as usize + 1] = [
    (Matter::Missing, Kind::Missing, ""),
    (Matter::BlockedPort, Kind::Unhealthy, ""),
    (Matter::NotReady, Kind::K3s, ""),
    (Matter::Smart, Kind::Smart, ""),
    (Matter::Certificate, Kind::Certificates, "leaf"),
    (Matter::ClusterYaml, Kind::Rollback, "cluster.yaml"),
    (Matter::Delay, Kind::SharedConfig, "blocked"),
    (Matter::K3sBinary, Kind::K3sBinary, ""),
    (Matter::K3sUnit, Kind::Unit, "k3s"),
    (Matter::Soak, Kind::Upgrade, "soak"),
    (Matter::Harm, Kind::Upgrade, "harm"),
    (Matter::Ssh, Kind::Unit, "ssh"),
    (Matter::Service, Kind::Unit, "web"),
    (Matter::Job, Kind::Job, "backup"),
    (Matter::DroppedUnits, Kind::Config, "units.d"),
    (Matter::NoInodes, Kind::Storage, "inodes"),
    (Matter::ReadOnlyDisk, Kind::Storage, "/var"),
    (Matter::FewInodes, Kind::DiskFull, "inodes"),
    (Matter::FullDisk, Kind::DiskFull, "/data"),
    (Matter::Clock, Kind::Clock, "offset"),
    (Matter::Workload, Kind::Workload, "app-"),
];

struct Crash {
    /// The time of the boot after the crash, which is the key of its finding.
    next_boot: u64,
    is_told: bool,
    post: Debt,
}

/// What the audit knows of one machine.
#[derive(Default)]
pub struct Record {
    faults: [Fault; Matter::Workload as usize + 1],
    /// When it was last unreachable for another machine.
    pub away: Last,
    /// When it was last without the internet.
    pub offline: Last,
    /// Since when the owner has muted its full disk.
    muted_since: Option<u64>,
    /// Whether its agent has ended without a shutdown, and has not started since.
    pub has_crashed: bool,
    crashes: Vec<Crash>,
    /// The times of the planned restarts of its k3s.
    pub restarts: Vec<u64>,
}

impl Record {
    /// Whether the machine has had this fault since `time`.
    pub fn had(&self, matter: Matter, time: u64) -> bool {
        self.faults[matter as usize].present.was_true_since(time)
    }

    /// Whether it has been unable to do its job since `time`.
    pub fn was_unhealthy(&self, time: u64) -> bool {
        let errors = [Matter::Missing, Matter::NotReady, Matter::ReadOnlyDisk, Matter::NoInodes, Matter::K3sBinary];
        errors.into_iter().any(|matter| self.had(matter, time))
    }

    /// Whether it has run since `time`.
    pub fn was_back(&self, time: u64) -> bool {
        self.faults[Matter::Missing as usize].absent.was_true_since(time)
    }

    /// A mute ends the fault without a post, and it is new again afterwards.
    pub fn set_muted(&mut self, since: Option<u64>) {
        self.muted_since = since;
        self.faults[Matter::FullDisk as usize] = Fault::default();
    }

    pub fn agent_started(&mut self, booted: u64) {
        if self.has_crashed {
            self.has_crashed = false;
            self.crashes.push(Crash { next_boot: booted, is_told: false, post: Debt::default() });
        }
    }
}

impl World {
    /// Records the faults of a machine, and checks that no post about it is overdue.
    pub(super) fn audit_machine(&mut self, at: usize, network: &Network) {
        let now = self.now;
        let name = NAMES[at];
        for (matter, ..) in &MATTERS {
            let truth = self.truth(at, *matter, network);
            if let Err(news) = self.audit.machines[at].faults[*matter as usize].check(truth, network, now) {
                panic!("{name}: the {news:?} of {matter:?} is not reported");
            }
        }

        let is_offline = !self.is_online(at);
        let record = &mut self.audit.machines[at];
        record.offline.record(is_offline, now);
        record.away.record(self.machines[at].agent.is_none() || network.sides[at] != network.all, now);

        let can_post = network.reaching[at] != 0 && !network.has_changed;
        for crash in record.crashes.iter_mut().rev().take(LISTED_CRASHES).filter(|it| now < it.next_boot + DAY) {
            let delay = crash.post.age(can_post && !crash.is_told, now);
            assert!(delay <= MAX_CRASH_DELAY_SECS, "{name}: its crash is not reported");
        }
    }

    /// Like [`World::audit_machine`], for the fault that agents have no server.
    pub(super) fn audit_servers(&mut self, network: &Network) {
        let lacking = self.all().filter(|at| self.lacks_api(*at));
        let witnesses = lacking.map(|at| network.reaching[at]).reduce(|all, more| all | more);
        let truth = Truth {
            is_present: witnesses.is_some(),
            may_report_end: network.ready != 0,
            witnesses: if network.has_changed { 0 } else { witnesses.unwrap_or(0) },
            end_witnesses: network.reaching_api,
            is_excusable: true,
            max_recovery_delay_secs: HOUR,
        };
        let result = self.audit.servers.check(truth, network, self.now);
        result.unwrap_or_else(|news| panic!("the {news:?} of the servers is not reported"));
    }

    /// Whether the machine `at` has the fault `matter` now, and which machines must report that.
    fn truth(&self, at: usize, matter: Matter, network: &Network) -> Truth {
        let now = self.now;
        let machine = &self.machines[at];
        let reaching = network.reaching[at];
        let system = machine.system.as_ref();
        let is_parted = network.links[at] != network.all;
        let has_units = !self.shows(at, Flaw::DroppedUnits);

        // The usual case: every sender that reaches the machine must report the fault.
        let plain = |is_present: bool| Truth {
            is_present,
            may_report_end: !is_present,
            // A sender that loses a machine for a moment counts the time of its faults anew.
            witnesses: if network.has_changed { 0 } else { reaching },
            end_witnesses: if is_parted { 0 } else { reaching },
            is_excusable: self.calendar.is_storm,
            max_recovery_delay_secs: HOUR,
        };
        let defect = |defect| plain(self.has(at, defect));
        // These states are also those of a change that goes well, so they need no post.
        let possible = |is_present| Truth { may_report_end: true, witnesses: 0, ..plain(is_present) };

        match matter {
            Matter::Missing => Truth {
                // A machine is back for its own side of a partition, which may have reported that.
                may_report_end: system.is_some() || (machine.is_restarting && !is_parted),
                is_excusable: self.calendar.is_storm || is_parted,
                witnesses: network.senders & if system.is_some() { !network.links[at] } else { network.all },
                ..plain(is_parted || (system.is_none() && !machine.is_restarting))
            },
            Matter::BlockedPort if system.is_some() => {
                Truth { witnesses: network.senders, ..defect(Defect::BlockedPort) }
            }
            Matter::BlockedPort => plain(false),
            Matter::NotReady => {
                // The agents without a server share one line.
                let witnesses = if self.lacks_api(at) { 0 } else { reaching };
                // The other side of a new partition may still post the end of the last such fault.
                let is_excusable = self.calendar.is_storm || is_parted;
                Truth { witnesses, is_excusable, ..plain(self.is_out_of_service(at)) }
            }
            Matter::Smart => Truth { witnesses: reaching, ..plain(machine.disk.is_failing) },
            Matter::Certificate => plain(now + 14 * DAY >= self.certificate_expiry(at)),
            Matter::ClusterYaml | Matter::Delay => possible(self.is_behind(at)),
            Matter::K3sBinary => {
                possible(system.is_some_and(|it| {
                    it.active.values.build != self.build(at) || it.must_uncordon || self.is_behind(at)
                }))
            }
            Matter::K3sUnit => plain(self.is_k3s_crashing(at)),
            Matter::Soak => possible(machine.flaw.is_some() || self.may_have_failed(at)),
            Matter::Harm => Truth { may_report_end: !self.is_service_stopped(at), ..possible(self.may_be_harmed(at)) },
            Matter::Ssh => plain(matches!(machine.flaw, Some(Flaw::FailedSsh | Flaw::CrashingSsh))),
            Matter::Service => plain(self.is_service_crashing(at) && has_units && !self.shows(at, Flaw::DisabledUnit)),
            Matter::Job => plain(self.has(at, Defect::FailingJob) && has_units),
            Matter::DroppedUnits => plain(!has_units),
            Matter::ReadOnlyDisk => defect(Defect::ReadOnlyDisk),
            Matter::NoInodes => defect(Defect::NoInodes),
            // The line about the lack of inodes covers this one.
            Matter::FewInodes => Truth { witnesses: 0, ..defect(Defect::NoInodes) },
            Matter::FullDisk if self.audit.machines[at].muted_since.is_some() => {
                Truth { witnesses: 0, ..defect(Defect::FullDisk) }
            }
            Matter::FullDisk => defect(Defect::FullDisk),
            // A machine that reaches no other one cannot notice that its clock is wrong.
            Matter::Clock if network.sides[at] & network.running == 1 << at => {
                Truth { may_report_end: true, witnesses: 0, ..defect(Defect::WrongClock) }
            }
            Matter::Clock => defect(Defect::WrongClock),
            Matter::Workload => {
                let witnesses = if network.has_changed { 0 } else { network.reaching_api };
                let is_excusable = self.calendar.is_storm || is_parted;
                Truth { witnesses, end_witnesses: witnesses, is_excusable, ..plain(self.app(at) != App::Runs) }
            }
        }
    }

    /// Records a line of a post about a machine. Returns whether it is true, or `None` if it is about something else.
    pub(super) fn audit_machine_line(&mut self, sender: usize, item: &Item) -> Option<bool> {
        let Item { news, subject: Subject { kind, key, .. }, node, .. } = item;
        if *kind == Kind::Rollback && key == "stopped" {
            return Some(self.audit_stop_line(*news, index(node)));
        }
        if *kind == Kind::Crash {
            let mut crashes = self.audit.machines[index(node)].crashes.iter_mut();
            let Some(crash) = crashes.rfind(|it| it.next_boot.to_string() == *key) else { return Some(false) };
            crash.is_told = true;
            return Some(true);
        }

        let &(matter, ..) = MATTERS.iter().find(|(_, known, part)| known == kind && key.contains(part))?;
        let name: &str = if matter == Matter::Workload { key.split_once("app-")?.1 } else { node };
        let at = index(name);
        let now = self.now;
        let apart = select(self.all(), |other| !self.reaches(sender, other));
        let max_age_secs = if matter == Matter::Workload { MAX_DELAY_SECS } else { MAX_AGE_SECS };
        let recently = now - max_age_secs;

        // A sender that cannot poll reports the last state that it saw.
        let record = &mut self.audit.machines[at];
        let is_shared = matter == Matter::NotReady && item.subject.node.is_empty();
        let is_unseen = match matter {
            _ if is_shared => self.audit.without_api[sender].was_true_since(recently),
            Matter::Missing => false,
            Matter::Workload => self.audit.without_api[sender].was_true_since(recently),
            _ => record.away.was_true_since(recently),
        };
        let is_muted = matter == Matter::FullDisk && record.muted_since.is_some_and(|it| now > it + MAX_DELAY_SECS);
        // One planned restart is no fault, but a trial with its rollback has up to four.
        let third_last_restart = record.restarts.iter().nth_back(2);
        let keeps_restarting =
            matter == Matter::NotReady && third_last_restart.is_some_and(|time| *time > now - 30 * MINUTE);
        let fault = if is_shared { &mut self.audit.servers } else { &mut record.faults[matter as usize] };
        let is_true = match news {
            News::Fault => fault.present.was_true_since(recently),
            News::Flapping => fault.present.was_true_since(now - 15 * MINUTE) || keeps_restarting,
            News::Recovery => fault.absent.was_true_since(if is_unseen { fault.told_at } else { recently }),
            News::Reminder => fault.present.was_true_since(recently) || is_unseen,
            News::Event => false,
        };

        self.audit.max_delay_secs = self.audit.max_delay_secs.max(fault.post.age(true, now));
        fault.tell(*news, sender, apart, now);
        Some(is_true && !is_muted)
    }
}
