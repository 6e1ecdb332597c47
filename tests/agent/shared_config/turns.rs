//! Tests when one machine begins a trial, given what its checks and its only peer say. It always gets the lease.

use std::collections::BTreeMap;

use super::versions::{cluster, file, letters, node_yaml, sign, signed};
use clusteros_init::appliance::config::change::State;
use clusteros_init::appliance::config::probation::Examination;
use clusteros_init::appliance::config::shared_config::authoring::{Draft, confirm};
use clusteros_init::appliance::config::shared_config::follower::{Facts, Follower, Step};
use clusteros_init::appliance::config::shared_config::history::{Chain, History};
use clusteros_init::appliance::config::shared_config::peers::{Peer, Phase, Rank, Report};
use clusteros_init::appliance::config::shared_config::view::View;
use clusteros_init::appliance::k3s_binary::Switch;
use clusteros_init::findings::{Finding, Kind};
use clusteros_init::upgrade::checks::{Check, Results};

const FIREWALL: &str = "firewall: {allow: [22, 8080]}";

struct Machine {
    now: u64,
    follower: Follower,
    history: History,
    state: State,
    failing: Vec<Check>,
    /// The peer's answer to a poll.
    answer: Option<Report>,
}

impl Machine {
    /// It has been up for a day, and [`FIREWALL`] is pending.
    fn new() -> Machine {
        let history = super::having(&signed(&Chain::default(), 'A', &file("A", FIREWALL), |_| {}));
        let state = State::booted_from(&node_yaml("A", ""), &history);
        let answer = Some(Report { head: history.head().cloned(), rank: Some(Rank::Other), ..Report::default() });
        Machine { now: 86_400, follower: Follower::default(), history, state, failing: Vec::new(), answer }
    }

    fn step(&mut self) {
        let facts = Facts {
            now: self.now,
            name: "a",
            cluster: &cluster("home"),
            peers: &BTreeMap::from([("b".to_owned(), Peer { name: "b".to_owned(), is_alive: true })]),
            may_roll_back: false,
            k3s: None,
            judge_k3s: &|_| Ok(()),
        };
        match self.follower.step(&facts, &mut self.history, &mut self.state) {
            Step::Poll(peers) => peers.iter().for_each(|it| self.follower.polled(self.now, it, self.answer.clone())),
            Step::TakeLease(_) => self.follower.leased(Ok(())),
            Step::Examine(_) => {
                let passed = [Check::Peer, Check::PodTraffic].map(|check| (check, Ok(())));
                let failed =
                    self.failing.iter().map(|check| (check.clone(), Err(Finding::error(Kind::Mesh, "silent"))));
                let results = Results(passed.into_iter().chain(failed).collect());
                self.follower.examined(Examination { results, k3s_failure: None, switch: Switch::Done });
            }
            Step::Wait(_) => self.now += 5,
            Step::Fetch(_) | Step::ReleaseLease => {}
        }

        self.state.next(self.now);
        self.state.activated(Some(self.now));
    }

    fn begins_trial_within(&mut self, secs: u64) -> bool {
        let end = self.now + secs;
        while self.now < end && self.state.shared_trial().is_none() {
            self.step();
        }
        self.state.shared_trial().is_some()
    }

    /// Runs a trial in which these checks begin to fail, up to its rollback.
    fn fail_trial(&mut self, failing: &[Check]) {
        assert!(self.begins_trial_within(60));
        self.failing = failing.to_vec();
        while self.state.shared_trial().is_some() {
            self.step();
        }
    }
}

#[test]
fn damage_that_outlasts_the_rollback_does_not_pass_the_next_trial() {
    let mut machine = Machine::new();
    machine.fail_trial(&[Check::Peer, Check::PodTraffic]);
    assert!(!machine.begins_trial_within(1800));

    // The peer may be off for good.
    machine.failing = vec![Check::Peer];
    assert!(machine.begins_trial_within(400));
}

#[test]
fn a_trial_without_a_verdict_is_repeated_by_the_same_machine() {
    let mut first = Machine::new();
    first.fail_trial(&[Check::Peer]);
    assert!(!first.begins_trial_within(240));

    let mut second = Machine { answer: Some(first.follower.report().clone()), ..Machine::new() };
    assert!(!second.begins_trial_within(1800));
    second.answer.iter_mut().for_each(|report| report.phase = Phase::Idle);
    assert!(second.begins_trial_within(60));
}

#[test]
fn a_lost_poll_does_not_hide_the_verdict_of_a_peer() {
    let mut machine = Machine::new();
    machine.answer.iter_mut().for_each(|report| report.phase = Phase::Busy);
    assert!(!machine.begins_trial_within(60));

    machine.answer = None;
    assert!(!machine.begins_trial_within(300));
    assert!(machine.begins_trial_within(400));
}

#[test]
fn a_machine_that_boots_with_a_pending_version_awaits_its_peers_and_checks() {
    let booted = || Machine { now: 10, ..Machine::new() };
    assert!(booted().begins_trial_within(20));

    for mut machine in [Machine { answer: None, ..booted() }, Machine { failing: vec![Check::PodTraffic], ..booted() }]
    {
        assert!(!machine.begins_trial_within(150));
        assert!(machine.begins_trial_within(60));
    }
}

#[test]
fn the_trial_of_a_new_key_does_not_bring_a_stopped_firewall_back() {
    let mut machine = Machine::new();
    machine.fail_trial(&[Check::Peer]);
    machine.failing.clear();
    assert!(!machine.begins_trial_within(60) && machine.history.stop().is_some());

    let (Machine { mut history, mut state, now, .. }, home) = (machine, cluster("home"));
    let has_only_the_key = |state: &State| {
        letters(state.effective()) == "AB" && !String::from_utf8_lossy(state.effective()).contains("8080")
    };
    let draft =
        Draft::new(file("AB", FIREWALL).as_bytes(), &history, &state, &View::default(), &home).expect("a draft");
    draft.submit(sign(draft.statement.clone(), 'A'), &mut history, &mut state, &home, now + 120).expect("a trial");
    assert!(has_only_the_key(&state));

    confirm(&mut history, &mut state, &home).expect("a version");
    assert!(has_only_the_key(&state));
}
