//! A reset leaves either the whole old node, or a new one with nothing of the old.

use clusteros_init::appliance::action::Action;
use clusteros_init::appliance::boot::Outcome;

use crate::machine::{Fault, Machine, Media};
use crate::{STICK, cuts, ensure, used_stick};

/// A machine's disks, and the identity of its node.
fn old_node() -> (Media, String) {
    let (mut stick, identity) = used_stick(1);
    stick.node_yaml = "old".to_owned();
    ([(STICK, stick)].into(), identity)
}

/// Boots, and returns whether the machine is reset. A mixture of the old and the new node is an error.
fn is_reset(media: &Media, old: &str) -> Result<bool, String> {
    let mut machine = Machine::new(media.clone(), 7);
    let outcome = machine.boot(STICK);
    ensure(outcome == Some(Outcome::OnDisk) && machine.problems.is_empty(), || format!("{outcome:?}"))?;
    let stick = &machine.media[STICK];
    let identity = machine.identity.unwrap_or_default();
    match (identity == old, stick.node_yaml.as_str(), stick.files.contains_key("log/init")) {
        (true, "old", true) => Ok(false),
        (false, "new", false) if identity.starts_with("key ") => Ok(true),
        mixture => Err(format!("the machine is partly reset: {mixture:?}")),
    }
}

/// Cuts the power during the command, during the boot after it, and during the next one. Returns the number of states.
fn survives_cuts(fault: &Fault) -> Result<usize, String> {
    let (media, old) = old_node();
    let mut after_command = Media::new();
    let command = |machine: &mut Machine| {
        machine.boot(STICK);
        assert_eq!(machine.reset("new"), Ok(()));
        after_command = machine.media.clone();
    };
    // A cut during the command may leave the old node or the new one, but no mixture.
    for state in cuts(media, 2, fault, command) {
        is_reset(&state, &old)?;
    }

    let boot = |machine: &mut Machine| drop(machine.boot(STICK));
    let mut states = cuts(after_command, 3, fault, boot);
    for state in states.clone() {
        states.extend(cuts(state, 4, fault, boot));
    }

    for state in &states {
        ensure(is_reset(state, &old)?, || "the reset is forgotten".to_owned())?;
        ensure(!state[STICK].freed.contains(&old), || "the free blocks have the private key".to_owned())?;
    }
    Ok(states.len())
}

#[test]
fn a_reset_survives_every_power_cut() {
    let cuts = survives_cuts(&Fault::None).expect("no fault");
    assert!(cuts > 20, "{cuts}");
}

#[test]
fn the_simulation_finds_a_missing_step_of_a_reset() {
    let survived = survives_cuts(&Fault::Skip(|action| *action == Action::Sync));
    assert!(survived.is_err(), "{survived:?}");
    let survived = survives_cuts(&Fault::Skip(|action| *action == Action::OverwriteSecrets));
    assert!(survived.is_err(), "{survived:?}");
}

#[test]
fn no_failed_action_leaves_half_a_reset_or_drops_it_silently() {
    let (media, old) = old_node();
    for index in 0.. {
        let mut machine = Machine::new(media.clone(), 2);
        machine.boot(STICK);
        assert_eq!(machine.reset("new"), Ok(()));

        machine.actions = 0;
        machine.fault = Fault::Fail(index);
        machine.boot(STICK);
        assert!(machine.identity.as_ref().is_none_or(|found| found.starts_with("key ")), "action {index}");

        let is_cancelled = machine.problems.iter().any(|text| text.starts_with("unable to reset"));
        assert_eq!(is_reset(&machine.media, &old), Ok(!is_cancelled), "action {index}");
        // The boot has ended before the planted failure, so every action has failed once.
        if machine.actions <= index {
            assert!(index > 15, "only {index} actions");
            return;
        }
    }
}
