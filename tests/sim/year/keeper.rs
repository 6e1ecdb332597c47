//! Performs the steps of the scheduler and of the coordinator, as `node-agent upgrade --channel` does. A *keeper* is a
//! machine that reads the channel.

use std::collections::BTreeMap;
use std::time::Duration;

use clusteros_init::upkeep::lease::{Reason, Urgency};
use clusteros_init::upkeep::upgrade::channel::Listing;
use clusteros_init::upkeep::upgrade::coordinator::{Action, Coordinator};
use clusteros_init::upkeep::upgrade::manifest::Claim;
use clusteros_init::upkeep::upgrade::rollout::{MemberState, RemoteAction, Report};
use clusteros_init::upkeep::upgrade::scheduler::{KEEPERS, Now, PollError, Settings, Step};
use clusteros_init::upkeep::upgrade::turn::{Survey, Turn};

use crate::calendar::{ARCHITECTURES, MINUTE};
use crate::machine::{NAMES, Rollout, index};
use crate::world::{Timer, World};

impl World {
    /// The agent's task for upgrades. It polls each minute; here it skips the polls that would find nothing to do.
    pub fn follow_channel(&mut self, at: usize) {
        if self.machines[at].disk.has_untold_rollback {
            // The machine itself always answers, so a single answer means that no other machine has heard.
            let has_told_another = self.share_with_all(at).len() != 1;
            self.machines[at].disk.has_untold_rollback = !has_told_another;
        }
        self.end_needless_soak(at);
        self.gather_evidence(at);
        let must_tell_others = self.machines[at].disk.has_untold_rollback && self.calendar.size > 1;
        if must_tell_others || self.unproven(at).is_some() {
            self.after(at, Timer::Channel, MINUTE..MINUTE + 1);
        }
        loop {
            let now = self.unix_time();
            let (disk, _, agent) = self.machines[at].parts();
            agent.answer = None;
            if agent.rollout.is_some() {
                return;
            }
            let Some(settings) = agent.channel.clone() else { return };

            match disk.scheduler.step(now, &settings, &disk.ledger) {
                Step::Poll => self.poll_channel(at, &settings),
                Step::Survey => self.survey(at, &settings),
                Step::Sleep(until) => {
                    let pause = until.secs() - self.now;
                    return self.after(at, Timer::Channel, pause..pause + MINUTE);
                }
            }
        }
    }

    /// A clock is set once it has a time server, or has run for ten minutes.
    fn clock(&self, at: usize) -> Now {
        let is_set = self.is_online(at) || self.now >= self.machines[at].system().booted + 10 * MINUTE;
        Now {
            unix: self.unix_time(),
            is_set: is_set && !self.machines[at].script.doubts_clock,
            is_outvoted: self.clocks(at).is_own_wrong(),
        }
    }

    /// Makes `to` merge the ledger of `from`. Returns its report, or `None` if it cannot be reached.
    pub fn share(&mut self, from: usize, to: usize) -> Option<Report> {
        if !self.reaches(from, to) {
            return None;
        }

        let offered = self.machines[from].disk.ledger.clone();
        let is_busy = self.is_changing(to);
        let (disk, system, agent) = self.machines[to].parts();
        let before = disk.ledger.clone();
        disk.ledger.merge(&offered);
        let ledger = Some(disk.ledger.clone());
        let version = Some(system.version.to_string());
        let has_channel = agent.channel.is_some();
        let architecture = self.calendar.architecture(to);
        let window = system.active.window.clone();
        let report = Report { ledger, version, architecture, has_channel, window, is_busy, ..Report::default() };
        if disk.ledger != before {
            self.after(to, Timer::Channel, 1..2);
        }
        Some(report)
    }

    pub fn share_with_all(&mut self, from: usize) -> BTreeMap<String, Report> {
        self.all().filter_map(|to| Some((NAMES[to].to_owned(), self.share(from, to)?))).collect()
    }

    fn poll_channel(&mut self, at: usize, settings: &Settings) {
        let keepers = (0..at).filter_map(|to| self.share(at, to)).filter(|report| report.has_channel);
        let rank = keepers.take(KEEPERS).count();
        let now = self.unix_time();
        let is_keeper = self.machines[at].disk.scheduler.ranked(now, settings, rank);
        let reports = self.share_with_all(at);
        let disk = &mut self.machines[at].disk;
        disk.scheduler.learn(reports.iter(), &mut disk.ledger);
        if !is_keeper {
            return;
        }

        let now = self.clock(at);
        let reads_channel = self.reads_channel(at);
        let version = match &self.machines[at].script.offered {
            Some(offered) => offered.clone(),
            None => self.releases.keys().next_back().expect("a release").clone(),
        };
        let listing = |name: &str| Listing {
            claim: Claim { architecture: name.into(), version: version.clone() },
            file: name.into(),
        };
        let disk = &mut self.machines[at].disk;
        let wanted = if reads_channel {
            disk.scheduler.wanted(ARCHITECTURES.map(listing).to_vec(), &disk.ledger)
        } else {
            Err(PollError::Unavailable("no route".to_owned()))
        };
        let claims = wanted.map(|listings| listings.into_iter().map(|it| it.claim).collect());
        disk.scheduler.polled(now, &disk.ledger, claims);
    }

    pub fn member_states(&mut self, at: usize, run: &str) -> Vec<(String, MemberState)> {
        let members = Vec::from_iter(self.all().filter(|to| !self.machines[*to].script.is_removed));
        let mut state = |to| match self.ask(at, to, run, RemoteAction::Report) {
            Some(report) => MemberState::Report(Box::new(report)),
            None if self.sees(at, to) => MemberState::Silent,
            None => MemberState::Away("failed"),
        };
        members.into_iter().map(|to| (NAMES[to].to_owned(), state(to))).collect()
    }

    fn survey(&mut self, at: usize, settings: &Settings) {
        let run = format!("{} {}", NAMES[at], self.now);
        let mut members = self.member_states(at, &run);
        for (name, state) in &mut members {
            let MemberState::Report(report) = state else { continue };
            let can_count = report.is_server && !self.machines[index(name)].script.cannot_count_etcd;
            report.is_needed_by_etcd = can_count.then(|| self.is_needed_by_etcd(index(name)));
            let answer = self.share(at, index(name)).unwrap_or_default();
            report.ledger = answer.ledger;
            report.window = answer.window;
        }

        let survey = Survey { own: NAMES[at], members: &members };
        let now = self.clock(at);
        let disk = &mut self.machines[at].disk;
        let before = disk.ledger.clone();
        let turn = disk.scheduler.surveyed(now, settings, survey, &mut disk.ledger);
        if disk.ledger == before {
            return;
        }
        let answers = self.share_with_all(at);
        let Some(turn) = turn.filter(|turn| turn.is_granted(&answers)) else { return };
        if self.take_lease(at, Reason::Image, Urgency::Routine).is_err() {
            return;
        }

        self.audit_turn(at, &turn.attempt);
        self.begin_turn(at, run, turn);
    }

    pub fn begin_turn(&mut self, at: usize, run: String, turn: Turn) {
        let (versions, urls) =
            turn.files.iter().map(|it| (it.version.to_string(), it.architecture.to_string())).unzip();
        let (coordinator, action) =
            Coordinator::start(turn.plan.clone(), versions, urls, turn.excused.clone(), Duration::from_secs(self.now));
        self.machines[at].agent_mut().rollout = Some(Rollout { run, turn, coordinator, action });
        self.after(at, Timer::Rollout, 1..3);
    }

    pub fn coordinate(&mut self, at: usize) {
        let rollout = self.machines[at].agent_mut().rollout.as_ref().expect("a rollout");
        let run = rollout.run.clone();
        let version = rollout.turn.attempt.version.clone();
        let answer = match rollout.action.clone() {
            Action::Ask(name, request) => self.ask(at, index(&name), &run, request),
            Action::Poll(name) => self.ask(at, index(&name), &run, RemoteAction::Report),
            Action::UpgradeSelf(_) => return self.begin_install(at, run, version),
            Action::End(result) => {
                let cause = rollout.coordinator.cause().cloned().unwrap_or_else(|| "".into());
                return self.end_turn(at, result.map_err(|_| cause));
            }
        };
        let rollout = self.machines[at].agent_mut().rollout.as_mut().expect("a rollout");
        rollout.action = rollout.coordinator.handle(Duration::from_secs(self.now), answer);
        self.after(at, Timer::Rollout, 2..5);
    }

    pub fn end_turn(&mut self, at: usize, result: base::Result<()>) {
        self.log(NAMES[at], format_args!("ends a turn: {result:?}"));
        self.has_turn_failed = result.is_err();
        let (disk, _, agent) = self.machines[at].parts();
        disk.scheduler.turn_ended(&agent.rollout.take().expect("a rollout").turn, result);
        self.release_lease(at, Reason::Image);
        self.follow_channel(at);
    }
}
