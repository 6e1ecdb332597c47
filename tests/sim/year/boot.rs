//! The boot loader, the start of the units, and the trial of a new image.

use std::time::Duration;

use base::UnixTime;
use clusteros_init::cluster::alerts::machine::Alerts;
use clusteros_init::cluster::alerts::view::Presence;
use clusteros_init::upkeep::judge::Judge;
use clusteros_init::upkeep::lease::Register;
use clusteros_init::upkeep::settings::change::State;
use clusteros_init::upkeep::settings::shared_config::follower::Follower;
use clusteros_init::upkeep::settings::shared_config::history::History;
use clusteros_init::upkeep::settings::shared_config::view::View;
use clusteros_init::upkeep::upgrade::harm::Streaks;
use clusteros_init::upkeep::upgrade::participant::Participant;
use clusteros_init::upkeep::upgrade::pod_evidence::Expectation;
use clusteros_init::upkeep::upgrade::soak::Faults;
use clusteros_init::upkeep::upgrade::trial::{Boot, BootFacts, DEFAULT_TRIAL_TIMEOUT, Health, TrialAction};
use clusteros_init::upkeep::upgrade::{BootEntry, UpgradeStatus, Version};

use crate::audit::Cause;
use crate::binary;
use crate::configuration::Active;
use crate::kubernetes::Process;
use crate::machine::{Agent, Machine, NAMES, System};
use crate::release::Flaw;
use crate::world::{Timer, World};
use base::Time;

impl World {
    /// The boot loader: starts the newest image that has a try left. The fallback is added if there is none.
    pub fn boot(&mut self, at: usize) {
        let disk = &mut self.machines[at].disk;
        if disk.entries.iter().all(|entry| entry.tries_left == Some(0))
            && let Some(version) = disk.fallback.clone()
        {
            disk.entries.push(BootEntry { version, tries_left: None });
        }
        let bootable = disk.entries.iter_mut().filter(|entry| entry.tries_left != Some(0));
        let entry = bootable.max_by_key(|entry| entry.version.clone()).expect("an image");
        entry.tries_left = entry.tries_left.map(|tries| tries - 1);

        let version = entry.version.clone();
        let is_trial = entry.tries_left.is_some();
        let flaw = self.flaw_of(at, &version);
        self.log(NAMES[at], format_args!("boots {version}, with the flaw {flaw:?}"));
        self.audit_boot(at, &version, is_trial);
        self.machines[at].image = Some(version.clone());

        if let Some((Flaw::Panic, _)) = flaw {
            return self.after(at, Timer::Boot, 30..120);
        }
        self.start_system(at, version);
        self.set(at, Timer::Flaw, flaw.map(|(_, secs)| self.now + secs));
    }

    fn start_system(&mut self, at: usize, version: Version) {
        let disk = &mut self.machines[at].disk;
        let entries = disk.entries.clone();
        let mut baseline = disk.baseline.clone();
        if let (Some(harm), Some(baseline)) = (&disk.harm, &mut baseline)
            && baseline.is_of_upgrade()
        {
            harm.expect_kubernetes(&version, baseline, || Some(Expectation::default()));
        }
        let facts =
            BootFacts { running: version.clone(), entries, baseline, is_in_memory: false, has_loader_seen: true };
        let (status, trial) = match facts.classify(DEFAULT_TRIAL_TIMEOUT) {
            Boot::Ordinary(status) => (status, None),
            Boot::Trial(mut trial) => {
                trial.include_kubernetes();
                if let Some(harm) = trial.inherit(&version, disk.harm.clone()) {
                    disk.harm = Some(harm);
                }
                (UpgradeStatus::OnTrial, Some(trial))
            }
            Boot::Uncounted => unreachable!("the disk can be written"),
        };

        if let (UpgradeStatus::RolledBack(..), Some(soak)) = (&status, &mut disk.soak)
            && soak.version > version
        {
            soak.rolled_back(UnixTime::from_secs(self.now));
        }
        // An image that the owner has installed gets no second try.
        let barred = match &status {
            UpgradeStatus::RolledBack(failed, _) if disk.soak.is_none() => failed.parse().ok(),
            _ => None,
        };

        disk.history = History::parse(&serde_json::to_vec(&disk.history).expect("JSON")).expect("a valid history");
        let config = State::booted_from(&disk.node_yaml, &disk.history);
        let active = Active::of(config.effective());
        disk.k3s.select_at_boot(&active);
        self.machines[at].system = Some(System {
            booted: self.now,
            version,
            faults: Faults::default(),
            streaks: Streaks::default(),
            register: Register::default(),
            status,
            trial,
            config,
            config_view: View::default(),
            k3s: Process::Starting,
            binary: binary::Unit::new(self.now, &active, &disk.k3s),
            active,
            must_restart: None,
            must_uncordon: false,
            is_service_stopped: false,
            members: std::array::from_fn(|other| if other == at { Presence::Alive } else { Presence::Lost }),
        });

        self.bar_if_final(at);
        if let Some(version) = barred {
            self.bar(at, version);
        }
        self.after(at, Timer::Soak, 30..31);
        self.after(at, Timer::Binary, 1..5);
        self.after(at, Timer::AgentStart, 1..5);
        self.after(at, Timer::K3sStart, 20..90);
        self.after(at, Timer::Trial, 1..2);
        self.spread_news(2..15);
    }

    pub fn start_agent(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.disk.boots.start(&machine.system().boot(self.now), base::UnixTime::from_secs(self.now), "");
        self.audit.machines[at].agent_started(machine.system().booted);

        let channel = machine.system().active.channel.clone();
        let alerts = machine.script.settings.unwrap_or(machine.system().active.alerts);
        let uptime = Time::from_secs(self.now - machine.system().booted);
        machine.agent = Some(Agent {
            alerts: Alerts::new(uptime, NAMES[at].to_owned(), alerts, machine.disk.journal.clone()),
            answer: None,
            look: None,
            smart_checked: None,
            follower: Follower::default(),
            named: Default::default(),
            channel,
            rollout: None,
            participant: Participant::new(machine.disk.runs.clone()),
            install: None,
            evidence: Judge::until(Time::MAX),
            is_first: false,
        });
        if matches!(machine.system().status, UpgradeStatus::Pending(_)) {
            self.discard_image(at);
        }

        self.show_members(at);
        self.after(at, Timer::Channel, 60..61);
        self.after(at, Timer::Renewal, 60..120);
        self.follow_config(at);
    }

    pub fn poll_trial(&mut self, at: usize) {
        let expected = self.machines[at].system().trial.as_ref().map(|trial| trial.checks());
        let checks = self.run_checks(at, expected.as_ref());
        let mut health = Health { checks, kubernetes: Some(self.observe_pods(at)) };
        let units = self.units(at);
        let Machine { disk, system: Some(system), .. } = &mut self.machines[at] else { return };
        let Some(trial) = &mut system.trial else { return };
        trial.add_vanished(&mut health.checks, &units);
        for action in trial.poll(Duration::from_secs(self.now - system.booted), &health) {
            match action {
                TrialAction::StoreBaseline(baseline) => disk.baseline = Some(*baseline),
                TrialAction::MarkGood => {
                    let own = disk.entries.iter_mut().find(|entry| entry.version == system.version);
                    own.expect("its entry").tries_left = None;
                    system.status = UpgradeStatus::Good;
                    if trial.baseline().is_of_upgrade() {
                        disk.harm = None;
                    }
                    system.trial = None;
                    self.log(NAMES[at], "marks its image good");
                    self.after(at, Timer::Soak, 2..3);
                    self.after(at, Timer::Channel, 3..60);
                    return self.after(at, Timer::Follower, 1..60);
                }
                TrialAction::Reboot(problem) => {
                    let failed = Vec::from_iter(trial.baseline().failed.clone());
                    self.record_harm(at, failed);
                    self.log(NAMES[at], format_args!("fails its trial: {problem}"));
                    return self.reboot(at, Cause::FailedBoot);
                }
            }
        }
        self.after(at, Timer::Trial, 5..7);
    }
}
