//! The state machine on a simulated machine.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::Keeper;
use crate::checks::{Check, Results};
use crate::k3s_binary::{ARCHITECTURE, Action, Facts, Fault, Origin, Service, Switch, program, select_at_boot};
use config::k3s_binary::{Binary, Checksum, K3sBinary, Source};
use findings::{Finding, Kind, Severity};

const OLD: Checksum = Checksum([1; 32]);
const NEW: Checksum = Checksum([2; 32]);
const PEER: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 2);
const FROM_PEER: Action = Action::Fetch(Origin::Peer(PEER));
const FROM_SOURCE: Action = Action::Fetch(Origin::Source);
/// `CRASHING` is a k3s that exits at its start. `DEAF` is one whose pods get no traffic.
const CRASHING: Checksum = Checksum([3; 32]);
const DEAF: Checksum = Checksum([4; 32]);
/// The actions of a successful switch from `OLD` to `NEW`.
const SWITCH: [Action; 11] = [
    Action::Judge(NEW),
    Action::TakeLease,
    Action::NoteChecks,
    Action::Drain,
    Action::TakeLease,
    Action::StoreTrial,
    Action::Select(NEW),
    Action::Restart,
    Action::Uncordon,
    Action::StoreTrial,
    Action::Remove(OLD),
];

fn named(sha256: Checksum) -> K3sBinary {
    K3sBinary::Any(Binary { source: Source::Url("https://me:secret@host/k3s".into()), sha256 })
}

/// A machine that has never had a k3s.
fn fresh() -> Facts {
    Facts { has_tools: true, is_confirmed: true, ..Facts::default() }
}

/// A machine on which `OLD` is up.
fn running() -> Facts {
    Facts {
        stored: [OLD].into(),
        selected: Some(OLD),
        has_program: true,
        has_run: true,
        service: Service::Up,
        ..fresh()
    }
}

fn unavailable() -> Fault {
    Fault::Unavailable("no route".into())
}

/// The results of the checks. The check of the channel always fails, as an old fault that must not fail a trial.
fn checks(facts: &Facts) -> Results {
    let failed = |text: &str| Finding::error(Kind::K3s, text.replace(' ', "-"), text, "");
    let traffic = if facts.selected == Some(DEAF) { Err(failed("no pod answers")) } else { Ok(()) };
    Results([(Check::PodTraffic, traffic), (Check::Channel, Err(failed("no channel")))].into())
}

fn service(facts: &Facts) -> Service {
    if facts.selected == Some(CRASHING) { Service::Starting } else { Service::Up }
}

/// The state machine after a restart of the unit, with a node.yaml that names `binary`.
fn successor(keeper: &Keeper, binary: Checksum) -> Keeper {
    Keeper::resume(named(binary), keeper.stored_trial.clone())
}

fn has_failed(keeper: &Keeper, facts: &Facts, cause: &str) -> bool {
    matches!(keeper.switch(facts), Switch::Failed(text) if text.contains(cause))
}

/// Performs one action. Returns false after the last.
fn perform(keeper: &mut Keeper, facts: &mut Facts, action: Action, fault: Option<Fault>) -> bool {
    facts.must_uncordon |= action == Action::Drain;
    match action {
        _ if fault.is_some() => {}
        Action::Remove(binary) => {
            assert_ne!(facts.selected, Some(binary));
            assert!(facts.stored.remove(&binary), "{binary} is not stored");
        }
        Action::Fetch(_) => {
            assert!(facts.stored.insert(keeper.wanted().unwrap().sha256), "it is stored already");
            assert!(facts.stored.len() <= 2, "{:?}", facts.stored);
        }
        Action::Drain => assert!(keeper.holds_lease),
        Action::ReleaseLease => assert!(!keeper.is_trying(facts)),
        Action::Judge(_) | Action::TakeLease | Action::StoreTrial => {}
        Action::NoteChecks => keeper.noted(&checks(facts)),
        Action::RepeatChecks => keeper.checked(&checks(facts), facts.elapsed),
        Action::GoBack(previous) => {
            assert!(previous.is_none_or(|binary| facts.stored.contains(&binary)), "{previous:?}");
            facts.selected = previous;
            facts.must_restart = true;
        }
        Action::Select(binary) => {
            assert!(facts.stored.contains(&binary), "{binary:?}");
            facts.selected = Some(binary);
            facts.has_program = true;
            facts.must_restart = true;
        }
        Action::Restart => {
            facts.must_restart = false;
            facts.service = service(facts);
        }
        Action::Uncordon => facts.must_uncordon = false,
        Action::Wait(pause) => {
            facts.elapsed += pause;
            if facts.selected == Some(CRASHING) {
                facts.starts += 1;
            }
        }
        Action::Exit => return false,
    }

    facts.keeps_restarting = facts.selected == Some(CRASHING) && !facts.must_restart;
    let result = match fault {
        Some(fault) => Err(fault),
        None => Ok(()),
    };
    keeper.record(action, result, facts.elapsed);
    true
}

/// Runs for `seconds`, and returns the actions, except those that only wait, check or release. `fault` makes an action
/// fail.
fn run(keeper: &mut Keeper, facts: &mut Facts, seconds: u64, fault: impl Fn(Action) -> Option<Fault>) -> Vec<Action> {
    let end = facts.elapsed + Duration::from_secs(seconds);
    let mut actions = Vec::new();
    while facts.elapsed < end {
        let action = keeper.next(facts);
        let is_wait = matches!(action, Action::Wait(_) | Action::RepeatChecks | Action::ReleaseLease);
        if !is_wait {
            actions.push(action);
        }
        assert!(actions.len() < 1000, "it does not wait: {action:?}");

        let injected = if is_wait { None } else { fault(action) };
        if !perform(keeper, facts, action, injected) {
            break;
        }
    }
    actions
}

/// The text of the keeper's problem, which must be an error, and must not show the password of the URL.
fn error_of(keeper: &Keeper, facts: &Facts) -> String {
    let problem = keeper.problem(facts).unwrap();
    assert_eq!(problem.severity, Severity::Error, "{problem:?}");
    assert!(!problem.to_string().contains("secret"), "{problem:?}");
    problem.to_string()
}

#[test]
fn peers_are_asked_before_a_url_and_after_a_local_file() {
    let mut keeper = Keeper::new(named(NEW));
    let mut facts = fresh();
    assert_eq!(run(&mut keeper, &mut facts, 10, |_| None), []);
    let message = error_of(&keeper, &facts);
    assert!(message.starts_with("k3s is being fetched"), "{message}");
    assert!(keeper.problem(&facts).unwrap().is_waiting);

    facts.peers.push(PEER);
    assert_eq!(
        run(&mut keeper, &mut facts, 9999, |_| None),
        [FROM_PEER, Action::Judge(NEW), Action::Select(NEW), Action::Restart]
    );
    assert_eq!(keeper.problem(&facts), None);
    assert_eq!(run(&mut Keeper::new(named(NEW)), &mut fresh(), 20, |_| None)[0], FROM_SOURCE);

    let file = K3sBinary::Any(Binary { source: Source::File("/data/k3s".into()), sha256: NEW });
    for (named, order) in [(named(NEW), [FROM_PEER, FROM_SOURCE]), (file, [FROM_SOURCE, FROM_PEER])] {
        let mut facts = Facts { peers: vec![PEER], ..fresh() };
        assert_eq!(run(&mut Keeper::new(named), &mut facts, 1, |_| Some(unavailable())), order);
    }
}

#[test]
fn a_power_cut_at_any_step_loses_neither_the_trial_nor_the_way_back() {
    let cases = [NEW, CRASHING, DEAF].into_iter().flat_map(|new| (0..250).map(move |steps| (new, steps)));
    for (new, steps) in cases {
        let mut keeper = Keeper::new(named(new));
        let mut facts = Facts { peers: vec![PEER], ..running() };
        // The cut comes after this many steps.
        for _ in 0..steps {
            let action = keeper.next(&facts);
            if new != NEW {
                assert_ne!(keeper.switch(&facts), Switch::Done);
            }
            perform(&mut keeper, &mut facts, action, None);
        }

        // After the cut, node.yaml names the new binary or the old one again. Either only the unit restarts, or the
        // machine boots.
        for (binary, is_boot) in [(new, false), (new, true), (OLD, false), (OLD, true)] {
            let mut keeper = successor(&keeper, binary);
            let mut facts = Facts { elapsed: Duration::ZERO, ..facts.clone() };
            if is_boot {
                facts.selected = select_at_boot(&named(binary), &facts.stored, facts.selected, false);
                facts.must_restart = false;
                facts.must_uncordon = false;
                facts.service = service(&facts);
            }
            run(&mut keeper, &mut facts, 999, |_| None);

            let is_good = [NEW, OLD].contains(&binary);
            assert_eq!(facts.selected, Some(if is_good { binary } else { OLD }));
            assert_eq!(facts.service, Service::Up);
            if is_good {
                assert_eq!(keeper.switch(&facts), Switch::Done);
            } else {
                assert!(has_failed(&keeper, &facts, "is back"), "{:?}", keeper.switch(&facts));
            }
            assert!(!facts.must_uncordon, "after {steps} steps");
            assert!(!keeper.holds_lease, "after {steps} steps");
        }
    }
}

#[test]
fn a_failed_binary_is_tried_again_only_after_another_was_wanted() {
    // The binary, the seconds until its trial has failed, and the cause.
    for (bad, seconds, cause) in [(CRASHING, 100, "keeps restarting"), (DEAF, 520, "no pod answers")] {
        let mut keeper = Keeper::new(named(bad));
        let mut facts = running();
        run(&mut keeper, &mut facts, seconds, |_| None);

        keeper = successor(&keeper, bad);
        assert_eq!(run(&mut keeper, &mut facts, 9999, |_| None), []);
        assert!(has_failed(&keeper, &facts, cause));

        keeper = successor(&keeper, OLD);
        run(&mut keeper, &mut facts, 1, |_| None);
        let actions = run(&mut successor(&keeper, bad), &mut facts, 1, |_| None);
        assert!(actions.contains(&Action::Select(bad)), "{actions:?}");
    }
}

#[test]
fn a_full_disk_prevents_a_trial_but_not_the_way_back() {
    let full = |action| (action == Action::StoreTrial).then(|| Fault::Unwritable("full".into()));
    let mut keeper = Keeper::new(named(CRASHING));
    let mut facts = running();

    let actions = run(&mut keeper, &mut facts, 600, full);
    assert!(!actions.contains(&Action::Select(CRASHING)), "{actions:?}");
    let actions = run(&mut keeper, &mut facts, 30, |_| None);
    assert!(actions.contains(&Action::Select(CRASHING)), "{actions:?}");
    let actions = run(&mut keeper, &mut facts, 100, full);
    assert!(actions.contains(&Action::GoBack(Some(OLD))), "{actions:?}");
}

#[test]
fn a_failed_k3s_stays_selected_while_its_rollback_is_refused() {
    let judge = |action| {
        matches!(action, Action::GoBack(_) | Action::Judge(OLD))
            .then(|| Fault::Refused(k3s_policy::transition::Refusal { key: "restore", message: "restore".into() }))
    };
    let mut keeper = Keeper::new(named(CRASHING));
    let mut facts = running();

    for binary in [CRASHING, OLD, CRASHING, OLD] {
        keeper = successor(&keeper, binary);
        run(&mut keeper, &mut facts, 999, judge);

        assert!(has_failed(&keeper, &facts, "restore"), "{:?}", keeper.switch(&facts));
        let error = error_of(&keeper, &facts);
        assert!(error.contains("restore"), "{error}");
        assert_eq!(facts.selected, Some(CRASHING));
        assert!(facts.stored.contains(&OLD), "{:?}", facts.stored);
        assert!(!keeper.holds_lease);
    }

    facts.service = Service::Down;
    run(&mut keeper, &mut facts, 30, |_| None);
    assert_eq!(facts.selected, Some(OLD));
    assert_eq!(keeper.problem(&facts), None);
}

#[test]
fn the_servers_and_the_lease_postpone_a_switch() {
    for step in [Action::Judge(NEW), Action::TakeLease] {
        let mut keeper = Keeper::new(named(NEW));
        let mut facts = running();
        let actions = run(&mut keeper, &mut facts, 999, |action| (action == step).then(unavailable));

        assert!(!actions.contains(&Action::Drain), "{actions:?}");
        let switch = keeper.switch(&facts);
        assert!(matches!(switch, Switch::Postponed(_)), "{switch:?}");
        assert_eq!(run(&mut keeper, &mut facts, 99, |_| None), SWITCH);
    }
}

#[test]
fn a_failed_fetch_is_named_and_leaves_the_old_binary_running() {
    // The fault, the text of the finding, and the number of attempts in 3500 s.
    for (fault, text, attempts) in [
        (unavailable(), "unable to fetch k3s from https://me@host/k3s: no route", 10..=30),
        (Fault::WrongContent(OLD), "its SHA-256 is 0101", 1..=1),
        (Fault::Unusable("it is for mips".into()), "it is for mips; name a k3s for ", 1..=1),
        (Fault::Unwritable("/var is full".into()), "unable to install k3s: /var is full", 50..=60),
    ] {
        let mut keeper = Keeper::new(named(NEW));
        let mut facts = running();
        let actions = run(&mut keeper, &mut facts, 3500, |_| Some(fault.clone()));

        assert!(actions.iter().all(|action| *action == FROM_SOURCE), "{actions:?}");
        assert!(attempts.contains(&actions.len()), "{actions:?}");
        assert!(error_of(&keeper, &facts).contains(text), "{}", error_of(&keeper, &facts));
        assert_eq!(facts, Facts { elapsed: facts.elapsed, ..running() });

        facts.peers.push(PEER);
        run(&mut keeper, &mut facts, 100, |_| None);
        let can_peer_help = !matches!(fault, Fault::Unusable(_));
        assert_eq!(keeper.problem(&facts).is_none(), can_peer_help);
    }
}

#[test]
fn a_switch_waits_for_the_confirmation_and_the_drain() {
    let mut keeper = Keeper::new(named(NEW));
    let mut facts = Facts { is_confirmed: false, ..running() };
    assert_eq!(run(&mut keeper, &mut facts, 100, |_| None), [FROM_SOURCE]);
    let message = keeper.problem(&facts).unwrap().to_string();
    assert!(message.contains("config confirm"), "{message}");

    facts.is_confirmed = true;
    let refused = run(&mut keeper, &mut facts, 500, |action| (action == Action::Drain).then(unavailable));
    // The steps up to the drain, which is then undone.
    assert_eq!(refused, [&SWITCH[..4], &[Action::Uncordon]].concat());
    let message = error_of(&keeper, &facts);
    assert!(message.starts_with("unable to drain"), "{message}");

    assert_eq!(run(&mut keeper, &mut facts, 500, |_| None), SWITCH);
    assert_eq!(keeper.problem(&facts), None);
}

#[test]
fn a_k3s_that_never_starts_is_replaced_without_a_drain() {
    let mut facts = Facts { stored: [OLD, NEW].into(), service: Service::Starting, ..running() };
    assert_eq!(run(&mut Keeper::new(named(OLD)), &mut facts, 999, |_| None), []);
    let mut keeper = Keeper::new(named(NEW));
    assert_eq!(run(&mut keeper, &mut facts, 100, |_| None).last(), Some(&Action::Judge(NEW)));
    // The trial is stored, the binary is selected, and k3s restarts.
    assert_eq!(run(&mut keeper, &mut facts, 100, |_| None)[..3], SWITCH[5..8]);

    // The old k3s may only be slow to start, so the machine still goes back to it if the new one crashes.
    let mut facts = Facts { service: Service::Starting, ..running() };
    let actions = run(&mut Keeper::new(named(CRASHING)), &mut facts, 300, |_| None);
    assert!(actions.contains(&Action::GoBack(Some(OLD))), "{actions:?}");
}

#[test]
fn without_a_named_binary_the_k3s_of_the_image_wins_and_a_missing_one_is_an_error() {
    let unnamed = || Keeper::new(K3sBinary::Unnamed);
    assert_eq!(select_at_boot(&K3sBinary::Unnamed, &[OLD].into(), Some(OLD), true), None);
    assert_eq!(select_at_boot(&K3sBinary::Unnamed, &[OLD].into(), Some(OLD), false), Some(OLD));
    assert_eq!(select_at_boot(&named(NEW), &[OLD].into(), Some(OLD), true), Some(OLD));

    let mut of_image = Facts { selected: None, ..running() };
    // The spare binary is removed after a day.
    assert_eq!(run(&mut unnamed(), &mut of_image, 80_000, |_| None), []);
    assert_eq!(run(&mut unnamed(), &mut of_image, 9999, |_| None), [Action::Remove(OLD), Action::Exit]);
    assert_eq!(unnamed().problem(&of_image), None);

    assert_eq!(run(&mut unnamed(), &mut running(), 999, |_| None), []);
    assert_eq!([fresh(), running()].map(|facts| unnamed().problem(&facts).unwrap().severity), [Severity::Warning; 2]);

    let message = error_of(&unnamed(), &Facts { has_run: true, ..fresh() });
    assert!(message.contains("names no k3s"), "{message}");
    let message = error_of(&Keeper::new(K3sBinary::PerArchitecture(Vec::new())), &running());
    assert!(message.contains(ARCHITECTURE), "{message}");
    let message = error_of(&Keeper::new(named(NEW)), &Facts::default());
    assert!(message.contains("lacks the tools"), "{message}");
}

#[test]
fn a_program_of_another_architecture_is_named() {
    // ELF headers with `EM_X86_64` and `EM_AARCH64` as `e_machine`.
    let [amd64, arm64] = [62, 183].map(|machine| [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat());
    assert_eq!([program::obstacle(&amd64, "amd64"), program::obstacle(b"#!/bin/sh", "arm64")], [None, None]);
    assert_eq!(program::obstacle(&arm64, "amd64").unwrap(), "it is for arm64, and this machine is amd64");
    assert!([&b""[..], b"<html>", b"\x7fELF"].iter().all(|start| program::obstacle(start, "amd64").is_some()));
}
