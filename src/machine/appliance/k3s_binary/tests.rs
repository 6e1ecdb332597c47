//! The state machine on a simulated machine.

use std::net::Ipv4Addr;

use super::{ARCHITECTURE, Action, Facts, Fault, Keeper, Origin, Service, program, select_at_boot};
use config::k3s_binary::{Binary, Checksum, K3sBinary, Source};
use findings::Severity;

const OLD: Checksum = Checksum([1; 32]);
const NEW: Checksum = Checksum([2; 32]);
const PEER: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 2);
const FROM_PEER: Action = Action::Fetch(Origin::Peer(PEER));
const FROM_SOURCE: Action = Action::Fetch(Origin::Source);
const SWITCH: [Action; 5] =
    [Action::Drain, Action::Select(NEW), Action::Restart, Action::Uncordon, Action::Remove(OLD)];

fn named(sha256: Checksum) -> K3sBinary {
    K3sBinary::Any(Binary { source: Source::Url("https://me:secret@host/k3s".into()), sha256 })
}

fn fresh() -> Facts {
    Facts { has_tools: true, is_confirmed: true, ..Facts::default() }
}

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

/// Performs one action. Returns false after the last.
fn perform(keeper: &mut Keeper, facts: &mut Facts, action: Action, fault: Option<Fault>) -> bool {
    facts.must_uncordon |= action == Action::Drain;
    match action {
        _ if fault.is_some() => {}
        Action::Remove(binary) => assert!(facts.selected != Some(binary) && facts.stored.remove(&binary)),
        Action::Fetch(_) => assert!(facts.stored.insert(keeper.wanted().unwrap().sha256) && facts.stored.len() <= 2),
        Action::Drain => {}
        Action::Select(binary) => {
            assert!(facts.stored.contains(&binary));
            (facts.selected, facts.has_program, facts.must_restart) = (Some(binary), true, true);
        }
        Action::Restart => (facts.must_restart, facts.service) = (false, Service::Up),
        Action::Uncordon => facts.must_uncordon = false,
        Action::Wait(seconds) => facts.now += seconds,
        Action::Exit => return false,
    }
    keeper.record(action, fault.map_or(Ok(()), Err), facts.now);
    true
}

/// Runs for `seconds`, and returns the actions but the waits.
fn run(keeper: &mut Keeper, facts: &mut Facts, seconds: u64, fault: impl Fn(Action) -> Option<Fault>) -> Vec<Action> {
    let (end, mut actions) = (facts.now + seconds, Vec::new());
    while facts.now < end {
        let action = keeper.next(facts);
        let is_wait = matches!(action, Action::Wait(_));
        actions.extend(Some(action).filter(|_| !is_wait));
        assert!(actions.len() < 1000, "it does not wait: {action:?}");
        if !perform(keeper, facts, action, fault(action).filter(|_| !is_wait)) {
            break;
        }
    }
    actions
}

fn error_of(keeper: &Keeper, facts: &Facts) -> String {
    let problem = keeper.problem(facts).unwrap();
    assert!(problem.severity == Severity::Error && !problem.to_string().contains("secret"), "{problem:?}");
    problem.to_string()
}

#[test]
fn peers_precede_a_url_and_follow_a_file() {
    let (mut keeper, mut facts) = (Keeper::new(named(NEW)), fresh());
    assert_eq!(run(&mut keeper, &mut facts, 10, |_| None), []);
    assert!(error_of(&keeper, &facts).starts_with("k3s is being fetched"));
    facts.peers.push(PEER);
    assert_eq!(run(&mut keeper, &mut facts, 9999, |_| None), [FROM_PEER, Action::Select(NEW), Action::Restart]);
    assert_eq!(keeper.problem(&facts), None);
    assert_eq!(run(&mut Keeper::new(named(NEW)), &mut fresh(), 20, |_| None)[0], FROM_SOURCE);

    let file = K3sBinary::Any(Binary { source: Source::File("/data/k3s".into()), sha256: NEW });
    for (named, order) in [(named(NEW), [FROM_PEER, FROM_SOURCE]), (file, [FROM_SOURCE, FROM_PEER])] {
        let mut facts = Facts { peers: vec![PEER], ..fresh() };
        assert_eq!(run(&mut Keeper::new(named), &mut facts, 1, |_| Some(unavailable())), order);
    }
}

#[test]
fn a_successor_completes_a_switch_from_every_step() {
    for steps in 0..=6 {
        let (mut keeper, mut facts) = (Keeper::new(named(NEW)), Facts { peers: vec![PEER], ..running() });
        for expected in [FROM_PEER].iter().chain(&SWITCH).take(steps) {
            assert_eq!(keeper.next(&facts), *expected);
            perform(&mut keeper, &mut facts, *expected, None);
        }
        // The owner keeps the new line, or returns to the old one.
        for binary in [NEW, OLD] {
            let mut facts = facts.clone();
            run(&mut Keeper::new(named(binary)), &mut facts, 100, |_| None);
            let (stored, selected) = ([binary].into(), Some(binary));
            assert_eq!(facts, Facts { now: facts.now, stored, selected, peers: vec![PEER], ..running() });
        }
        // After a power cut the boot selects a whole binary.
        let at_boot = select_at_boot(&named(NEW), &facts.stored, facts.selected, false);
        assert_eq!(at_boot, Some(if steps == 0 { OLD } else { NEW }));
    }
}

#[test]
fn a_failed_fetch_is_named_and_leaves_the_old_binary_running() {
    for (fault, text, attempts) in [
        (unavailable(), "unable to fetch k3s from https://me@host/k3s: no route", 10..=30),
        (Fault::WrongContent(OLD), "its SHA-256 is 0101", 1..=1),
        (Fault::Unusable("it is for mips".into()), "it is for mips; name a k3s for ", 1..=1),
        (Fault::Unwritable("/var is full".into()), "unable to install k3s: /var is full", 50..=60),
    ] {
        let (mut keeper, mut facts) = (Keeper::new(named(NEW)), running());
        let actions = run(&mut keeper, &mut facts, 3500, |_| Some(fault.clone()));
        assert!(
            actions.iter().all(|action| *action == FROM_SOURCE) && attempts.contains(&actions.len()),
            "{actions:?}"
        );
        assert!(error_of(&keeper, &facts).contains(text), "{}", error_of(&keeper, &facts));
        assert_eq!(facts, Facts { now: facts.now, ..running() });
        facts.peers.push(PEER);
        run(&mut keeper, &mut facts, 100, |_| None);
        assert_eq!(keeper.problem(&facts).is_none(), !matches!(fault, Fault::Unusable(_)));
    }
}

#[test]
fn a_switch_waits_for_the_confirmation_and_the_drain() {
    let (mut keeper, mut facts) = (Keeper::new(named(NEW)), Facts { is_confirmed: false, ..running() });
    assert_eq!(run(&mut keeper, &mut facts, 100, |_| None), [FROM_SOURCE]);
    assert!(keeper.problem(&facts).unwrap().to_string().contains("config confirm"));
    facts.is_confirmed = true;
    let refused = run(&mut keeper, &mut facts, 500, |action| (action == Action::Drain).then(unavailable));
    assert_eq!(refused, [Action::Drain, Action::Uncordon]);
    assert!(error_of(&keeper, &facts).starts_with("unable to drain"));
    assert_eq!(run(&mut keeper, &mut facts, 500, |_| None), SWITCH);
    assert_eq!(keeper.problem(&facts), None);
}

#[test]
fn a_k3s_that_never_starts_is_replaced_without_a_drain() {
    let mut facts = Facts { stored: [OLD, NEW].into(), service: Service::Starting, ..running() };
    assert_eq!(run(&mut Keeper::new(named(OLD)), &mut facts, 999, |_| None), []);
    let mut keeper = Keeper::new(named(NEW));
    assert_eq!(run(&mut keeper, &mut facts, 100, |_| None), []);
    assert_eq!(run(&mut keeper, &mut facts, 100, |_| None)[..2], [Action::Select(NEW), Action::Restart]);
}

#[test]
fn without_the_key_the_image_has_precedence_and_a_lost_k3s_is_an_error() {
    let unnamed = || Keeper::new(K3sBinary::Unnamed);
    assert_eq!(select_at_boot(&K3sBinary::Unnamed, &[OLD].into(), Some(OLD), true), None);
    assert_eq!(select_at_boot(&K3sBinary::Unnamed, &[OLD].into(), Some(OLD), false), Some(OLD));
    assert_eq!(select_at_boot(&named(NEW), &[OLD].into(), Some(OLD), true), Some(OLD));
    let mut of_image = Facts { selected: None, ..running() };
    assert_eq!(run(&mut unnamed(), &mut of_image, 10, |_| None), [Action::Remove(OLD), Action::Exit]);
    assert_eq!(unnamed().problem(&of_image), None);
    assert_eq!(run(&mut unnamed(), &mut running(), 999, |_| None), []);
    assert_eq!([fresh(), running()].map(|facts| unnamed().problem(&facts).unwrap().severity), [Severity::Warning; 2]);
    assert!(error_of(&unnamed(), &Facts { has_run: true, ..fresh() }).contains("names no k3s"));
    assert!(error_of(&Keeper::new(K3sBinary::PerArchitecture(Vec::new())), &running()).contains(ARCHITECTURE));
    assert!(error_of(&Keeper::new(named(NEW)), &Facts::default()).contains("lacks the tools"));
}

#[test]
fn a_program_of_another_architecture_is_named() {
    let [amd64, arm64] = [62, 183].map(|machine| [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat());
    assert_eq!([program::obstacle(&amd64, "amd64"), program::obstacle(b"#!/bin/sh", "arm64")], [None, None]);
    assert_eq!(program::obstacle(&arm64, "amd64").unwrap(), "it is for arm64, and this machine is amd64");
    assert!([&b""[..], b"<html>", b"\x7fELF"].iter().all(|start| program::obstacle(start, "amd64").is_some()));
}
