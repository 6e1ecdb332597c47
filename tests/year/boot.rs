//! The boot loader, the start of the units, and the trial of a new image.

use std::time::Duration;

use clusteros_init::appliance::config::change::State;
use clusteros_init::appliance::config::shared_config::follower::Follower;
use clusteros_init::appliance::config::shared_config::view::View;
use clusteros_init::cluster::alerts::machine::Alerts;
use clusteros_init::cluster::alerts::view::Presence;
use clusteros_init::cluster::k3s::renewal::Renewal;
use clusteros_init::upgrade::UpgradeStatus;
use clusteros_init::upgrade::participant::Participant;
use clusteros_init::upgrade::pod_evidence::Streak;
use clusteros_init::upgrade::trial::{Boot, BootFacts, DEFAULT_TRIAL_TIMEOUT, Health, TrialAction};

use crate::calendar::Quality;
use crate::configuration::{node_yaml, settings};
use crate::machine::{Agent, Machine, NAMES, System};
use crate::world::{Timer, World};

impl World {
    pub fn boot(&mut self, at: usize) {
        let bootable = self.machines[at].disk.entries.iter_mut().filter(|entry| entry.tries_left != Some(0));
        let entry = bootable.max_by_key(|entry| entry.version.clone()).expect("an image");
        entry.tries_left = entry.tries_left.map(|tries| tries - 1);
        let is_trial = entry.tries_left.is_some();
        let (version, quality) = (entry.version.clone(), self.releases[&entry.version].0);
        self.log(NAMES[at], format_args!("boots {version}, {quality:?}"));
        if is_trial {
            self.audit_trial(at, &version);
        }
        if quality == Quality::Panics {
            return self.after(at, Timer::Boot, 30..120);
        }
        let disk = &mut self.machines[at].disk;
        let (entries, baseline) = (disk.entries.clone(), disk.baseline.clone());
        let facts =
            BootFacts { running: version.clone(), entries, baseline, is_in_memory: false, has_loader_seen: true };
        let (status, trial) = match facts.classify(DEFAULT_TRIAL_TIMEOUT) {
            Boot::Ordinary(status) => (status, None),
            Boot::Trial(mut trial) => {
                trial.include_kubernetes();
                (UpgradeStatus::OnTrial, Some(trial))
            }
            Boot::Uncounted => unreachable!("the disk can be written"),
        };
        if let UpgradeStatus::RolledBack(failed, _) = &status {
            let failed = failed.parse().expect("a version");
            disk.has_untold_rollback |= !disk.ledger.bars(&failed);
            self.audit.upgrades.rollbacks.entry((at, failed.clone())).or_default();
            disk.ledger.bar(failed);
        }
        self.machines[at].system = Some(System {
            booted: self.now,
            version,
            quality,
            status,
            trial,
            config: State::booted_with(node_yaml().as_bytes(), disk.history.layer().cloned()),
            config_view: View::default(),
            is_k3s_started: false,
            members: std::array::from_fn(|other| if other == at { Presence::Alive } else { Presence::Lost }),
        });
        self.after(at, Timer::AgentStart, 1..5);
        self.after(at, Timer::K3sStart, 20..90);
        self.after(at, Timer::Trial, 1..2);
        self.spread_news(2..15);
    }

    pub fn start_agent(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.disk.boots.start(&machine.system().boot(self.now), self.now, "");
        self.audit.machines[at].agent_started(machine.system().booted);

        let (alerts, channel) = settings(machine.system().config.effective());
        let uptime_ms = (self.now - machine.system().booted) * 1000;
        machine.agent = Some(Agent {
            alerts: Alerts::new(uptime_ms, NAMES[at].to_owned(), alerts, machine.disk.journal.clone()),
            answer: None,
            look: None,
            smart_checked: None,
            follower: Follower::default(),
            channel,
            rollout: None,
            participant: Participant::new(machine.disk.runs.clone()),
            install: None,
            streak: Streak::default(),
            renewal: Renewal::default(),
        });
        self.show_members(at);
        self.follow_config(at);
        self.after(at, Timer::Channel, 60..61);
        self.after(at, Timer::Renewal, 60..120);
    }

    pub fn poll_trial(&mut self, at: usize) {
        let (units, kubernetes) = (self.units(at), Some(self.observe_pods(at)));
        let health =
            Health { findings: self.findings(at), units, kubernetes, cards: 1, has_address: true, ..Health::default() };
        let Machine { disk, system: Some(system), .. } = &mut self.machines[at] else { return };
        let Some(trial) = &mut system.trial else { return };
        for action in trial.poll(Duration::from_secs(self.now - system.booted), &health) {
            match action {
                TrialAction::StoreBaseline(baseline) => disk.baseline = Some(baseline),
                TrialAction::MarkGood { .. } => {
                    let own = disk.entries.iter_mut().find(|entry| entry.version == system.version);
                    own.expect("its entry").tries_left = None;
                    (system.status, system.trial) = (UpgradeStatus::Good, None);
                    self.log(NAMES[at], "marks its image good");
                    self.after(at, Timer::Channel, 1..60);
                    return self.after(at, Timer::Follower, 1..60);
                }
                TrialAction::Reboot(problem) => {
                    assert_ne!(system.quality, Quality::Good, "a good image fails its trial: {problem}");
                    self.log(NAMES[at], format_args!("fails its trial: {problem}"));
                    return self.halt(at, true);
                }
            }
        }
        self.after(at, Timer::Trial, 5..7);
    }
}
