//! A machine in its turn: it answers the coordinator, installs the image, drains itself and reboots.

use base::{Time, UnixTime};
use clusteros_init::upkeep::own_units::OwnUnits;
use clusteros_init::upkeep::upgrade::boot_entry::{BOOT_ATTEMPTS, is_retained};
use clusteros_init::upkeep::upgrade::participant::{ImageFacts, Reaction, coordinator};
use clusteros_init::upkeep::upgrade::pod_evidence::Expectation;
use clusteros_init::upkeep::upgrade::rollout::{Phase, RemoteAction, Report, Request};
use clusteros_init::upkeep::upgrade::soak::Soak;
use clusteros_init::upkeep::upgrade::{Baseline, BootEntry, UpgradeStatus, Version};

use crate::audit::Cause;
use crate::machine::{NAMES, index};
use crate::release::Flaw;
use crate::world::{Timer, World};

impl World {
    /// Sends a coordinator's request from `from` to `to`. Returns the answer, or `None` if `to` cannot be reached.
    pub fn ask(&mut self, from: usize, to: usize, run: &str, act: RemoteAction) -> Option<Report> {
        if !self.reaches(from, to) {
            return None;
        }
        if let RemoteAction::Share(_) = act {
            return self.share(from, to);
        }
        let request = Request { run: run.to_owned(), act, is_unattended: true, ignores_window: self.is_attended };
        let now = self.unix_time();
        let (disk, system, agent) = self.machines[to].parts();
        let is_pending = matches!(system.status, UpgradeStatus::Pending(_));
        let is_install = matches!(request.act, RemoteAction::Install { .. });
        let is_outside_window = is_install && system.active.window.as_ref().is_some_and(|window| !window.is_open(now));
        let image = ImageFacts { running: Some(system.version.to_string()), is_pending, is_outside_window };
        let phase = match agent.participant.handle(request, &image) {
            Reaction::Answer(phase) => phase,
            Reaction::Install { version, url } => {
                assert_eq!(url, self.calendar.architecture(to).to_string(), "the file for {}", NAMES[to]);
                disk.runs = agent.participant.runs().to_vec();
                self.begin_install(to, run.to_owned(), version.parse().expect("a version"));
                Phase::Installing
            }
            Reaction::Reboot => {
                self.after(to, Timer::Drain, 5..90);
                Phase::Restarting
            }
        };
        Some(if phase == Phase::Idle { self.report(to) } else { Report { phase, ..Report::default() } })
    }

    fn report(&mut self, at: usize) -> Report {
        let is_unproven = self.unproven(at).is_some();
        let is_server = self.machines[at].is_server;
        let findings = self.findings(at);
        let is_changing = self.is_changing(at);
        let role = self.role(at);
        let units = self.units(at);
        let (disk, system, agent) = self.machines[at].parts();
        let mut report = Report {
            is_busy: agent.participant.is_busy() || is_changing,
            is_coordinator: agent.rollout.is_some(),
            kubernetes: role.map(|_| NAMES[at].to_owned()),
            is_server,
            architecture: self.calendar.architecture(at),
            drains_itself: true,
            ..Report::default()
        };
        report.judge(&findings, is_unproven.then(|| "it has run no pods".to_owned()));
        report.running(&system.version, Some(system.status.clone()));
        if let Some(soak) = &disk.soak {
            report.add_soak(soak, &system.version, system.active.soak, UnixTime::from_secs(self.now));
        }
        if let Some(baseline) = disk.baseline.as_ref().filter(|it| it.version == system.version.to_string()) {
            report.add_tested_units(baseline, &units, &findings);
        }
        report
    }

    /// The expectation about Kubernetes that is still unproven, although the machine's image is marked good.
    pub fn unproven(&self, at: usize) -> Option<&Expectation> {
        let baseline = self.machines[at].disk.baseline.as_ref()?;
        let system = self.machines[at].system();
        let expectation = baseline.kubernetes.as_ref()?;
        if system.trial.is_none() && baseline.version == system.version.to_string() { Some(expectation) } else { None }
    }

    pub fn gather_evidence(&mut self, at: usize) {
        let Some(expectation) = self.unproven(at) else { return };
        let verdict = expectation.assess(Some(&self.observe_pods(at)));
        let (disk, _, agent) = self.machines[at].parts();
        if verdict.proves(&mut agent.evidence, Time::from_secs(self.now)) {
            disk.baseline.as_mut().expect("a baseline").kubernetes = None;
        }
    }

    pub fn begin_install(&mut self, at: usize, run: String, version: Version) {
        self.machines[at].agent_mut().install = Some((run, version));
        self.set(at, Timer::Abandon, None);
        self.after(at, Timer::Install, 30..120);
    }

    /// The coordinator and the version of a machine's last install.
    fn last_install(&mut self, at: usize) -> (usize, Version) {
        let (run, version) = self.machines[at].agent_mut().install.as_ref().expect("an install");
        (index(coordinator(run)), version.clone())
    }

    pub fn installed(&mut self, at: usize) {
        let (source, version) = self.last_install(at);
        if !self.reaches(at, source) {
            if matches!(self.machines[at].system().status, UpgradeStatus::Pending(_)) {
                self.after(at, Timer::Abandon, 600..601);
            }
            return self.refuse(at, "the download has failed");
        }
        if self.shows(at, Flaw::OtherKey) {
            return self.refuse(at, "its signature is not of this system's key");
        }
        let server_program = self.machines[at].is_server.then(|| "k3s".to_owned());
        let kubernetes = Expectation::of(&self.observe_pods(at), Some("pause".to_owned()), server_program);
        self.log(NAMES[at], format_args!("has installed {version}; expects pods: {}", kubernetes.is_some()));
        self.keep_flaw_visible(at, &version);
        let checks = self.run_checks(at, None).passed();
        let own_units = Some(if self.shows(at, Flaw::DroppedUnits) { OwnUnits::default() } else { self.own_units(at) });
        let baseline = Baseline { kubernetes, own_units, ..Baseline::new(version.to_string(), checks, 1) };
        let (disk, system, agent) = self.machines[at].parts();
        let must_soak = !self.is_attended || self.orders_soak;
        disk.soak = if must_soak { Some(Soak::installed(version.clone(), disk.soak.as_ref())) } else { None };
        disk.fallback = None;
        let before = disk.entries.clone();
        disk.entries.retain(|entry| is_retained(&before, &system.version, &entry.version));
        disk.entries.push(BootEntry { version, tries_left: Some(BOOT_ATTEMPTS) });
        disk.baseline = Some(baseline);
        system.status = UpgradeStatus::of(&disk.entries, &system.version, None);
        if source == at {
            return self.after(at, Timer::Drain, 5..90);
        }
        agent.participant.finish(Phase::Installed);
        self.after(at, Timer::Abandon, 600..601);
    }

    pub fn drained(&mut self, at: usize) {
        let had_pods = self.machines[at].disk.baseline.as_ref().is_some_and(|it| it.kubernetes.is_some());
        if had_pods && !self.is_ready(at) {
            return self.refuse(at, "the drain has failed");
        }
        let lacks_baseline = !had_pods && self.role(at).is_some();
        let objection = self.machines[at].disk.ledger.objection(lacks_baseline, self.is_needed_by_etcd(at));
        if !self.is_attended
            && let Some(cause) = objection
        {
            return self.refuse(at, cause);
        }

        let (_, version) = self.last_install(at);
        self.audit_window(at);
        self.reboot(at, Cause::Upgrade);
        self.machines[at].is_restarting = self.flaw_of(at, &version).is_none();
    }

    fn refuse(&mut self, at: usize, cause: &str) {
        let (source, _) = self.last_install(at);
        if source == at {
            self.discard_image(at);
            return self.end_turn(at, Err(cause.into()));
        }
        self.machines[at].agent_mut().participant.finish(Phase::Refused(cause.to_owned()));
    }

    pub fn abandon_image(&mut self, at: usize) {
        let (.., agent) = self.machines[at].parts();
        let Some((run, _)) = &agent.install else { return };
        if agent.participant.abandon(run) {
            self.discard_image(at);
        }
    }

    pub fn discard_image(&mut self, at: usize) {
        self.log(NAMES[at], "discards its new image");
        let (disk, system, _) = self.machines[at].parts();
        disk.entries.retain(|entry| entry.version <= system.version);
        system.status = UpgradeStatus::Good;
    }
}
