//! Tests when a machine begins the trial of a version of cluster.yaml, given the results of its checks and the reports
//! of its only peer. The machine always gets the lease that it asks for.

use std::collections::BTreeMap;
use std::time::Duration;

use super::versions::{PASSWORD, cluster, file, letters, node_yaml, sign, signed};
use base::Time;
use clusteros_init::findings::{Finding, Kind};
use clusteros_init::upkeep::checks::{Check, Results};
use clusteros_init::upkeep::k3s_binary::Switch;
use clusteros_init::upkeep::settings::change::State;
use clusteros_init::upkeep::settings::checked_trial::Examination;
use clusteros_init::upkeep::settings::shared_config::authoring::{Draft, confirm, outlook};
use clusteros_init::upkeep::settings::shared_config::follower::{Facts, Follower, Step};
use clusteros_init::upkeep::settings::shared_config::history::{Chain, History};
use clusteros_init::upkeep::settings::shared_config::peers::{Peer, Phase, Rank, Report};
use clusteros_init::upkeep::settings::shared_config::view::{Obstacle, View};

const FIREWALL: &str = "firewall: {allow: [22, 8080]}";
const K3S_OPTION: &str = "k3s: {agent: {snapshotter: tpyo}}";

struct Machine {
    now: Time,
    follower: Follower,
    history: History,
    state: State,
    failing: Vec<Check>,
    /// The peer's answer to a poll.
    answer: Option<Report>,
    view: View,
    has_lease: bool,
}

/// The results of a round of checks, in which those in `failing` fail.
fn examination(failing: &[Check]) -> Examination {
    let passed = [Check::Peer, Check::PodTraffic].map(|check| (check, Ok(())));
    let failed = failing.iter().map(|check| (check.clone(), Err(Finding::error(Kind::Mesh, "silent", "silent", ""))));
    Examination {
        results: Results(passed.into_iter().chain(failed).collect()),
        k3s_failure: None,
        switch: Switch::Done,
    }
}

/// Whether the settings in effect contain `text`.
fn has(state: &State, text: &str) -> bool {
    String::from_utf8_lossy(state.effective()).contains(text)
}

impl Machine {
    /// A machine that has been up for a day, and on which a version with [`FIREWALL`] is pending.
    fn new() -> Machine {
        Machine::with_pending(FIREWALL)
    }

    fn with_pending(settings: &str) -> Machine {
        let history = super::history_with(&signed(&Chain::default(), 'A', &file("A", settings), |_| {}));
        let state = State::booted_from(&node_yaml("A", ""), &history);
        let answer = Some(Report { head: history.head().cloned(), rank: Some(Rank::Other), ..Report::default() });
        Machine {
            now: Time::from_secs(86_400),
            follower: Follower::default(),
            history,
            state,
            failing: Vec::new(),
            answer,
            view: View::default(),
            has_lease: false,
        }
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
            Step::Examine(_) => self.follower.examined(examination(&self.failing)),
            Step::Wait(_) => self.now += Duration::from_secs(5),
            Step::ReleaseLease => self.has_lease = false,
            Step::Fetch(_) => {}
        }
        self.view = self.follower.view(&facts, &self.history, &self.state);

        self.state.next(self.now);
        self.state.activated(Some(self.now.secs()));
    }

    fn run(&mut self, secs: u64) {
        let end = self.now + Duration::from_secs(secs);
        while self.now < end {
            self.step();
        }
    }

    fn draft(&self, file: &str) -> Draft {
        Draft::new(file.as_bytes(), &self.history, &self.state, &self.view, &cluster("home")).expect("a draft")
    }

    fn warning(&self, file: &str) -> String {
        self.draft(file).warning(&self.history, &self.view).unwrap_or_default()
    }

    /// Signs and confirms a version.
    fn publish(&mut self, file: &str) {
        let draft = self.draft(file);
        let home = cluster("home");
        let link = sign(draft.statement.clone(), 'A');
        draft
            .submit(link, &mut self.history, &mut self.state, &home, self.now + Duration::from_secs(120))
            .expect("a trial");
        confirm(&mut self.history, &mut self.state, &home).expect("a version");
    }

    fn begins_trial_within(&mut self, secs: u64) -> bool {
        let end = self.now + Duration::from_secs(secs);
        while self.now < end && self.state.shared_trial().is_none() {
            self.step();
        }
        self.state.shared_trial().is_some()
    }

    /// Runs a trial in which these checks begin to fail, up to its rollback.
    #[track_caller]
    fn fail_trial(&mut self, failing: &[Check]) {
        assert!(self.begins_trial_within(60));
        self.failing = failing.to_vec();
        while self.state.shared_trial().is_some() {
            self.step();
        }
    }
}

#[test]
fn a_machine_whose_own_firewall_closes_ssh_keeps_the_shared_password() {
    for (port, keeps_it) in [(80, true), (22, false)] {
        let first = signed(&Chain::default(), 'A', &file("A", PASSWORD), |_| {});
        let mut machine = Machine::with_pending(PASSWORD);
        machine.state =
            State::booted_from(&node_yaml("A", &format!("firewall: {{allow: [{port}]}}")), &machine.history);
        machine.run(600);
        assert!(has(&machine.state, "password_hash"));

        let second = signed(&first, 'A', &file("AB", ""), |_| {});
        machine.history.accept(second, &cluster("home"), machine.state.confirmed()).expect("a newer version");
        machine.run(600);

        assert_eq!(has(&machine.state, "password_hash"), keeps_it);
        assert_eq!(letters(machine.state.effective()), "AB");
        let is_reported = machine.view.findings().iter().any(|it| it.text.contains("port 22 is closed"));
        assert_eq!(is_reported, keeps_it);
    }
}

#[test]
fn damage_that_outlasts_the_rollback_does_not_pass_the_next_trial() {
    let mut machine = Machine::new();
    machine.fail_trial(&[Check::Peer, Check::PodTraffic]);
    assert!(!machine.begins_trial_within(1800));

    // A missing peer does not hold up the trial, because the peer may be off for good.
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
    second.answer.as_mut().expect("a report").phase = Phase::Idle;
    assert!(second.begins_trial_within(60));
}

#[test]
fn a_lost_poll_does_not_hide_the_verdict_of_a_peer() {
    let mut machine = Machine::new();
    machine.answer.as_mut().expect("a report").phase = Phase::Busy;
    assert!(!machine.begins_trial_within(60));

    machine.answer = None;
    assert!(!machine.begins_trial_within(300));
    assert!(machine.begins_trial_within(400));
}

#[test]
fn a_machine_that_boots_with_a_pending_version_awaits_its_peers_and_checks() {
    let booted = || Machine { now: Time::from_secs(10), ..Machine::new() };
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
    assert!(!machine.begins_trial_within(60));
    assert!(machine.history.stop().is_some());

    let Machine { mut history, mut state, now, .. } = machine;
    let home = cluster("home");
    let has_only_the_key = |state: &State| letters(state.effective()) == "AB" && !has(state, "8080");
    let draft =
        Draft::new(file("AB", FIREWALL).as_bytes(), &history, &state, &View::default(), &home).expect("a draft");
    draft
        .submit(sign(draft.statement.clone(), 'A'), &mut history, &mut state, &home, now + Duration::from_secs(120))
        .expect("a trial");
    assert!(has_only_the_key(&state));

    confirm(&mut history, &mut state, &home).expect("a version");
    assert!(has_only_the_key(&state));
}

#[test]
fn a_failed_password_stays_stopped_and_the_commands_say_so() {
    let mut machine = Machine::with_pending(PASSWORD);
    machine.fail_trial(&[Check::Peer]);
    machine.failing.clear();
    machine.run(60);
    assert_eq!(machine.warning(&file("A", "")), "");
    kit::assert_contains(machine.warning(&file("AB", PASSWORD)), "it stays stopped");

    machine.publish(&file("AB", PASSWORD));
    kit::assert_contains(outlook(&machine.history), "stays stopped: version 1 (login.password_hash) has failed on a");
    assert!(!machine.begins_trial_within(600));
    assert!(!has(&machine.state, "password_hash"));
}

#[test]
fn an_edit_gets_a_warning_until_every_machine_has_passed_its_trial() {
    let mut machine = Machine::new();
    assert!(machine.begins_trial_within(60));
    assert!(matches!(machine.view.pending, Some((_, Obstacle::Trial))), "{:?}", machine.view.pending);
    for again in [file("A", FIREWALL), file("A", &format!("{FIREWALL}\n{K3S_OPTION}"))] {
        let warning = machine.warning(&again);
        assert!(warning.contains("no result from this machine yet"), "{warning}");
        assert!(warning.contains("a second time"), "{warning}");
    }

    machine.answer = Some(machine.follower.report().clone());
    machine.run(400);
    kit::assert_contains(
        machine.warning(&file("AB", FIREWALL)),
        "no result from b yet; if it fails, only the SSH keys",
    );

    machine.answer = Some(machine.follower.report().clone());
    machine.run(60);
    assert_eq!(machine.warning(&file("AB", FIREWALL)), "");
}

#[test]
fn a_confirmed_firewall_stays_while_an_option_of_k3s_waits() {
    let mut machine = Machine::with_pending("");
    machine.run(10);
    machine.publish(&file("AB", &format!("{FIREWALL}\n{K3S_OPTION}")));

    let stored = History::parse(&serde_json::to_vec(&machine.history).expect("JSON")).expect("valid versions");
    for state in [&machine.state, &State::booted_from(&node_yaml("A", ""), &stored)] {
        assert!(has(state, "8080"));
        assert!(!has(state, "tpyo"));
        assert_eq!(letters(state.effective()), "AB");
    }

    machine.run(60);
    assert!(has(&machine.state, "tpyo"));
    assert_eq!(machine.history.pending(), None);
}

#[test]
fn the_trial_of_a_node_yaml_goes_on_after_a_reboot() {
    let former = node_yaml("A", "");
    let edited = node_yaml("A", K3S_OPTION);
    let mut state = State::booted(&edited);
    state.begin_checked_trial(Time::from_secs(86_400), &former, &examination(&[]));
    assert!(state.problems().iter().any(|it| it.text.contains("node.yaml is on trial")));

    let by_hand = node_yaml("AB", K3S_OPTION);
    // The columns: node.yaml at the boot, the check that fails, and node.yaml after the trial.
    for (stored, failing, kept) in [
        (&edited, Check::PodTraffic, &former),
        (&edited, Check::Peer, &edited),
        (&by_hand, Check::PodTraffic, &by_hand),
    ] {
        let mut machine =
            Machine { now: Time::from_secs(10), history: History::default(), answer: None, ..Machine::new() };
        machine.failing = vec![failing];
        machine.state = State::booted(stored);
        machine.state.resume(Time::from_secs(10), state.unproven().expect("a record"));

        machine.run(600);
        assert_eq!(machine.state.confirmed(), kept.as_slice());
        assert!(machine.state.unproven().is_none());
    }
}

#[test]
fn a_failed_trial_also_rolls_back_a_second_edit_unless_it_changes_a_login() {
    let former = node_yaml("A", "");
    let with_key = node_yaml("AB", K3S_OPTION);
    let with_alerts = node_yaml("A", &format!("{K3S_OPTION}\nalerts: {{after: 9m}}"));

    // The columns: the second edit, and node.yaml after the failed trial.
    for (second, kept) in [(&with_alerts, &former), (&with_key, &with_key)] {
        let mut machine = Machine { history: History::default(), answer: None, ..Machine::new() };
        machine.failing = vec![Check::PodTraffic];
        machine.state = State::booted(&node_yaml("A", K3S_OPTION));
        machine.state.begin_checked_trial(machine.now, &former, &examination(&[]));
        machine.state.stored(second);

        machine.run(600);
        assert_eq!(machine.state.confirmed(), kept.as_slice());
    }
}

#[test]
fn a_restarted_agent_keeps_the_lease_until_a_network_trial_ends() {
    let mut machine = Machine { has_lease: true, ..Machine::with_pending("") };
    machine
        .state
        .begin_trial(&node_yaml("A", "networking: {listen_port: 51821}"), machine.now + Duration::from_secs(120));
    machine.run(110);
    assert!(machine.has_lease);
    machine.run(30);
    assert!(!machine.has_lease);
}

#[test]
fn a_draft_lists_a_key_as_overridden_only_if_node_yaml_has_another_value() {
    let mut machine = Machine::with_pending("");
    // The columns: the settings of node.yaml, and the key of cluster.yaml that they override.
    for (own, overridden) in [("", ""), (FIREWALL, ""), ("firewall: {allow: [22, 80]}", "firewall.allow")] {
        machine.state = State::booted(&node_yaml("AB", own));
        assert_eq!(machine.draft(&file("AB", FIREWALL)).overridden.concat(), overridden);
    }
}
