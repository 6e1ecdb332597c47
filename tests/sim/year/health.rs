//! What a machine can read about itself. The programs' own functions turn that into findings.

use std::collections::BTreeSet;

use base::UnixTime;
use clusteros_init::cluster::alerts::message::Health;
use clusteros_init::cluster::alerts::smart::CHECK_INTERVAL_SECS;
use clusteros_init::cluster::clocks::{Comparison, Reading, Source};
use clusteros_init::findings::connection::Connection;
use clusteros_init::findings::file_system::{FileSystem, STATE_DIRECTORY};
use clusteros_init::findings::{Finding, Findings, Kind, Severity, message_key, unit};
use clusteros_init::units::control::status::{HistoryEntry, UnitStatus};
use clusteros_init::units::logs::line::stamp;
use clusteros_init::units::unit::Reason;
use clusteros_init::units::unit::UnitState::{self, Backoff, Done, Failed, Off, Starting, Up, Waiting};
use clusteros_init::upkeep::checks::{Check, Results};
use clusteros_init::upkeep::own_units::OwnUnits;
use clusteros_init::upkeep::settings::checked_trial::Examination;
use clusteros_init::upkeep::unit_checks;
use clusteros_init::upkeep::upgrade::harm::Harm;
use clusteros_init::upkeep::upgrade::image_findings;

use crate::calendar::{DAY, Defect, HOUR, MINUTE, START};
use crate::machine::NAMES;
use crate::release::Flaw;
use crate::world::World;

/// A service that crashes runs for this long, and is restarted at once. So it is up at every poll.
pub const RUN_SECS: u64 = 3;
/// After an event the facts change by themselves for at most this long, and otherwise only at a full hour.
const SETTLING_SECS: u64 = 5 * MINUTE;

fn unit_status(name: &str, history: impl IntoIterator<Item = (UnitState, u64)>) -> UnitStatus {
    let entry = |(state, secs): (_, u64)| HistoryEntry { at: secs * 1000, state, pid: None, why: None };
    let history: Vec<HistoryEntry> = history.into_iter().map(entry).collect();
    let state = history.last().expect("a state").state;
    UnitStatus { name: name.to_owned(), state, history, ..UnitStatus::default() }
}

impl World {
    /// The name of the unit that only the machine `at` has.
    fn special_unit(&self, at: usize) -> Option<String> {
        self.calendar.has_different_units.then(|| format!("app{at}"))
    }

    /// The owner's `units.d`.
    pub fn own_units(&self, at: usize) -> OwnUnits {
        let names = self.special_unit(at).into_iter().chain(["web".to_owned()]);
        OwnUnits::parse(names.map(|name| format!("unit.{name}.exec = ['{name}']")))
    }

    /// The list that the alerts, the trial and a rollout read.
    pub fn findings(&self, at: usize) -> Findings {
        let now = self.now;
        let machine = &self.machines[at];
        let disk = &machine.disk;
        let system = machine.system();
        let channel = machine.agent.iter().flat_map(|agent| &agent.channel);

        let mut all = self.errors(at).to_vec();
        all.extend(disk.smart.findings());
        all.extend(
            disk.boots.findings(&system.boot(now), UnixTime::from_secs(now), |at| stamp(at.millis()).to_string()),
        );
        all.extend(system.config_view.findings());
        all.extend(image_findings::findings(&system.version, Some(&system.status), 0, UnixTime::from_secs(now)));
        all.extend(channel.flat_map(|settings| disk.scheduler.findings(settings, &disk.ledger)));
        all.extend(self.units(at).iter().filter_map(|it| unit::finding(it, UnixTime::from_secs(now))));
        all.extend(disk.certificates.findings(UnixTime::from_secs(now), disk.renewal.is_some()));
        all.extend(self.connection(at).findings());
        if self.role(at).is_some() {
            all.extend(self.condition(at).finding());
        }
        all.extend(system.binary.problem.clone());
        if let Some(soak) = &disk.soak {
            let soak = if disk.ledger.bars(&soak.version) { soak.clone().barred() } else { soak.clone() };
            all.extend(soak.finding(NAMES[at], &system.version, None, UnixTime::from_secs(now)));
        }
        all.extend(disk.harm.as_ref().and_then(Harm::finding));
        all.extend(self.clocks(at).finding());
        if let Some(agent) = &machine.agent
            && let Some(look) = &agent.look
        {
            all.extend(look.findings.clone());
        }
        all.into_iter().collect()
    }

    /// The findings that can fail [`Check::NoErrorBut`]. The whole list would be too slow for each poll of a trial.
    fn errors(&self, at: usize) -> Findings {
        let mut all = Vec::from_iter(self.file_systems(at).iter().flat_map(FileSystem::findings));
        if self.shows(at, Flaw::DroppedUnits) {
            all.push(Finding::error(Kind::Config, "units.d", "units.d is left out", "correct it"));
        }
        all.into_iter().collect()
    }

    /// Runs all checks of a trial, or `only` these.
    pub fn run_checks(&self, at: usize, only: Option<&BTreeSet<Check>>) -> Results {
        let units = self.units(at);
        let findings = units.iter().filter_map(|it| unit::finding(it, UnixTime::from_secs(self.now))).collect();
        let mut results = unit_checks::results(&units, &findings, &self.machines[at].own_units);

        let probes = [
            (Check::Login, self.runs_ssh(at)),
            (Check::Peer, self.has_peer(at)),
            (Check::Channel, self.reads_channel(at)),
            (Check::Signature, !self.shows(at, Flaw::OtherKey)),
            (Check::Kubernetes, self.is_ready(at)),
            (Check::PodTraffic, self.is_ready(at) && !self.shows(at, Flaw::PodTraffic)),
        ];
        for (check, works) in probes {
            let result = if works {
                Ok(())
            } else {
                Err(message_key::finding(Severity::Error, Kind::Unhealthy, format!("{check:?} fails")))
            };
            results.0.insert(check, result);
        }

        results.0.retain(|check, _| only.is_none_or(|only| only.contains(check)));
        results.add_errors(only, || self.errors(at));
        results
    }

    pub fn examine(&self, at: usize, only: Option<&BTreeSet<Check>>) -> Examination {
        Examination {
            results: self.run_checks(at, only),
            k3s_failure: unit::finding(&self.k3s_unit(at), UnixTime::from_secs(self.now)).map(|finding| finding.text),
            switch: self.machines[at].system().binary.switch.clone(),
        }
    }

    pub fn runs_ssh(&self, at: usize) -> bool {
        !matches!(self.machines[at].flaw, Some(Flaw::FailedSsh | Flaw::CrashingSsh | Flaw::Logins))
    }

    pub fn has_peer(&self, at: usize) -> bool {
        self.others(at).any(|to| self.machines[to].system.is_some() && self.sees(at, to) && self.has_tunnel(at, to))
    }

    pub fn reads_channel(&self, at: usize) -> bool {
        self.is_online(at) && !self.shows(at, Flaw::Channel)
    }

    pub fn is_service_crashing(&self, at: usize) -> bool {
        let is_broken = self.has(at, Defect::CrashingService)
            || self.shows(at, Flaw::Service)
            || self.machines[at].disk.spoilt_by.is_some();
        is_broken && !self.is_service_stopped(at)
    }

    pub fn is_service_stopped(&self, at: usize) -> bool {
        self.machines[at].system.as_ref().is_some_and(|system| system.is_service_stopped)
    }

    /// The answer to a poll. A year has five million polls, so an answer is reused for as long as its facts stay.
    pub fn inspect(&mut self, at: usize) -> Health {
        if let Some(health) = &self.machines[at].script.health {
            return health.clone();
        }

        let is_current = |taken: u64| taken >= self.changed + SETTLING_SECS && taken / HOUR == self.now / HOUR;
        let known = self.machines[at].agent.as_ref().and_then(|agent| agent.answer.as_ref());
        if let Some((_, health)) = known.filter(|(taken, _)| is_current(*taken)) {
            return health.clone();
        }

        let inspected = self.look_at_workloads(at);
        let health = Health::new(&self.findings(at), Some(inspected));
        self.machines[at].agent_mut().answer = Some((self.now, health.clone()));
        self.run_smartctl(at);
        health
    }

    /// Runs the SMART check if it is due. It runs beside the inspection, so only the next inspection gets its result.
    fn run_smartctl(&mut self, at: usize) {
        let (disk, _, agent) = self.machines[at].parts();
        if agent.smart_checked.is_none_or(|checked| self.now >= checked + CHECK_INTERVAL_SECS) {
            let output = format!(r#"{{"smart_status": {{"passed": {}}}}}"#, !disk.is_failing);
            disk.smart = disk.smart.after([("/dev/sda".to_owned(), output)]);
            agent.smart_checked = Some(self.now);
            agent.answer = None;
        }
    }

    /// The status of PID 1. The owner's units are the service `web` and the job `backup`.
    pub fn units(&self, at: usize) -> Vec<UnitStatus> {
        let machine = &self.machines[at];
        let booted = machine.system().booted;
        let agent = unit_status("node-agent", [(if machine.agent.is_some() { Up } else { Starting }, booted)]);
        let ssh = match machine.flaw {
            Some(Flaw::FailedSsh) => unit_status("ssh", [(Starting, booted), (Failed, booted)]),
            flaw => self.service(at, "ssh", flaw == Some(Flaw::CrashingSsh)),
        };

        // The job runs for the first half of each minute.
        let began = self.now - self.now % MINUTE;
        let end = if self.has(at, Defect::FailingJob) { Failed } else { Done };
        let runs = [began - MINUTE, began].into_iter().flat_map(|start| [(Starting, start), (end, start + 30)]);
        let backup = unit_status("backup", runs.filter(|(_, time)| *time <= self.now));
        let backup = UnitStatus { schedule: Some("* * * * *".to_owned()), ..backup };

        // Each month's images have another name for this unit.
        let (_, published) = self.releases[&machine.system().version];
        let month = (published - START) / (30 * DAY);
        let helper = unit_status(&format!("helper-{month}"), [(Up, booted)]);

        let mut units = vec![agent, ssh, helper, self.k3s_unit(at)];
        if self.shows(at, Flaw::DisabledUnit) {
            let storage = UnitStatus { reason: Some(Reason::Disabled), ..unit_status("storage", [(Off, booted)]) };
            let web = UnitStatus { needs: vec![storage.name.clone()], ..unit_status("web", [(Waiting, booted)]) };
            units.extend([storage, web, backup]);
        } else if self.is_service_stopped(at) {
            units.extend([UnitStatus { reason: Some(Reason::Idle), ..unit_status("web", [(Off, booted)]) }, backup]);
        } else if !self.shows(at, Flaw::DroppedUnits) {
            units.extend([self.service(at, "web", self.is_service_crashing(at)), backup]);
        }
        if let Some(name) = self.special_unit(at)
            && !self.shows(at, Flaw::DroppedUnits)
        {
            units.push(unit_status(&name, [(Up, booted)]));
        }
        units
    }

    fn k3s_unit(&self, at: usize) -> UnitStatus {
        let unit = self.service(at, "k3s", self.is_k3s_crashing(at));
        UnitStatus { state: if self.is_k3s_up(at) { Up } else { Starting }, ..unit }
    }

    fn service(&self, at: usize, name: &str, crashes: bool) -> UnitStatus {
        let booted = self.machines[at].system().booted;
        let restarts = if crashes { (self.now - booted) / RUN_SECS } else { 0 };
        // The history has the last three runs, without the backoff before the first of them.
        let starts = (restarts.saturating_sub(2)..=restarts).map(|run| booted + run * RUN_SECS);
        let history = starts.flat_map(|time| [(Backoff, time), (Starting, time), (Up, time)]).skip(1);
        UnitStatus { restarts: restarts as u32, ..unit_status(name, history) }
    }

    fn file_systems(&self, at: usize) -> [FileSystem; 2] {
        let empty = FileSystem { total_bytes: 100 << 30, total_inodes: 1 << 20, ..FileSystem::default() };
        let state = FileSystem {
            point: STATE_DIRECTORY.to_owned(),
            is_essential: true,
            is_read_only: self.has(at, Defect::ReadOnlyDisk),
            used_inodes: if self.has(at, Defect::NoInodes) { 1 << 20 } else { 1 << 19 },
            ..empty
        };
        let used_gib = if self.has(at, Defect::FullDisk) { 90 + self.now / HOUR % 10 } else { 80 };
        [state, FileSystem { point: "/data".to_owned(), used_bytes: used_gib << 30, ..empty }]
    }

    fn connection(&self, at: usize) -> Connection {
        let mut connection = Connection { is_bootstrap: at == 0, ..Connection::default() };
        for peer in self.others(at) {
            let name = NAMES[peer].to_owned();
            if !self.sees(at, peer) {
                connection.asking.push(format!("192.0.2.{peer}"));
                connection.missing.push(name);
                continue;
            }

            // A tunnel counts as up for about as long as gossip needs to miss a peer.
            if self.is_blocked(at, peer) {
                connection.cut_off.push((name.clone(), "no handshake".to_owned()));
            } else {
                connection.connected += 1;
            }
            connection.alive.push(name);
        }
        connection
    }

    pub fn clocks(&self, at: usize) -> Comparison {
        let reading = |of: usize| {
            let lag = if self.has(of, Defect::WrongClock) { 3 * MINUTE } else { of as u64 };
            Reading { unix_ms: (self.now - lag) * 1000, source: Source::Server, is_established: true }
        };
        let peers = self.all().filter(|peer| *peer != at && self.reaches(at, *peer));
        Comparison { own: reading(at), peers: peers.map(|peer| (NAMES[peer].to_owned(), reading(peer))).collect() }
    }
}
