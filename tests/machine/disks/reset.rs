//! A reset leaves either the whole old node, or a new one with nothing of the old.

use clusteros_init::appliance::action::{Action, Blocks};
use clusteros_init::appliance::boot::Outcome;
use clusteros_init::appliance::facts::Marker;
use clusteros_init::appliance::reset::Mode;

use crate::machine::{Fault, Machine, Media};
use crate::{STICK, cuts, ensure, used_stick};

/// The content of a secret file that was replaced long ago.
const EARLIER: &str = "an earlier cluster.yaml";
const WITHOUT_KEY: &str = "discovery: {lan: true}";

/// The node.yaml that the command orders.
fn new_node_yaml(mode: Mode) -> String {
    if mode == Mode::Rejoin {
        format!("cluster: {{auth_key: {}}}", kit::node_yaml::KEY)
    } else {
        WITHOUT_KEY.to_owned()
    }
}

/// A machine's disks, and the identity of its node.
fn old_node() -> (Media, String) {
    let (mut stick, identity) = used_stick(1);
    stick.node_yaml = "old".to_owned();
    stick.freed.insert(EARLIER.to_owned());
    ([(STICK, stick)].into(), identity)
}

/// Boots, and returns whether the machine is reset. A mixture of the old and the new node is an error.
fn is_reset(media: &Media, old: &str, mode: Mode) -> Result<bool, String> {
    let mut machine = Machine::new(media.clone(), 7);
    let outcome = machine.boot(STICK);
    ensure(outcome == Some(Outcome::OnDisk) && machine.problems.is_empty(), || format!("{outcome:?}"))?;
    let stick = &machine.media[STICK];
    let identity = machine.identity.unwrap_or_default();
    match (identity == old, stick.node_yaml.as_str(), stick.files.contains_key("log/init")) {
        (true, "old", true) => Ok(false),
        (false, new, false) if new == new_node_yaml(mode) && identity.starts_with("key ") => Ok(true),
        mixture => Err(format!("the machine is partly reset: {mixture:?}")),
    }
}

/// Cuts the power during the command, during the boot after it, and during the next one. Returns the number of states.
fn survives_cuts(mode: Mode, fault: &Fault) -> Result<usize, String> {
    let (media, old) = old_node();
    let mut after_command = Media::new();
    let command = |machine: &mut Machine| {
        machine.boot(STICK);
        assert_eq!(machine.reset(&new_node_yaml(mode), mode), Ok(()));
        after_command = machine.media.clone();
    };
    // A cut during the command may leave the old node or the new one, but no mixture.
    for state in cuts(media, 2, fault, command) {
        is_reset(&state, &old, mode)?;
    }

    let boot = |machine: &mut Machine| drop(machine.boot(STICK));
    let mut states = cuts(after_command, 3, fault, boot);
    for state in states.clone() {
        states.extend(cuts(state, 4, fault, boot));
    }

    for state in &states {
        ensure(is_reset(state, &old, mode)?, || "the reset is forgotten".to_owned())?;
        ensure(!state[STICK].freed.contains(&old), || "the free blocks have the private key".to_owned())?;

        let mut machine = Machine::new(state.clone(), 7);
        machine.boot(STICK);
        let has_earlier = machine.media[STICK].freed.contains(EARLIER);
        ensure(mode == Mode::Rejoin || !has_earlier, || "the free blocks have an earlier secret".to_owned())?;
    }
    Ok(states.len())
}

#[test]
fn a_reset_survives_every_power_cut() {
    for mode in [Mode::Rejoin, Mode::Leave, Mode::Erase] {
        let cuts = survives_cuts(mode, &Fault::None).expect("no fault");
        assert!(cuts > 20, "{mode:?}: {cuts}");
    }
}

#[test]
fn the_simulation_finds_a_missing_step_of_a_reset() {
    let survived = survives_cuts(Mode::Rejoin, &Fault::Skip(|action| *action == Action::Sync));
    assert!(survived.is_err(), "{survived:?}");
    let survived = survives_cuts(Mode::Rejoin, &Fault::Skip(|action| *action == Action::OverwriteSecrets));
    assert!(survived.is_err(), "{survived:?}");
    let survived = survives_cuts(Mode::Leave, &Fault::Skip(|action| matches!(action, Action::Overwrite(..))));
    assert!(survived.is_err(), "{survived:?}");
}

#[test]
fn only_an_erase_writes_every_block_and_a_failure_of_it_is_reported() {
    for mode in [Mode::Rejoin, Mode::Leave, Mode::Erase] {
        let (mut media, _) = old_node();
        // An earlier order was cut short.
        media.get_mut(STICK).expect("a disk").files.insert(Marker::Erase.file_name().to_owned(), String::new());
        let mut machine = Machine::new(media, 2);
        machine.boot(STICK);
        assert_eq!(machine.reset(&new_node_yaml(mode), mode), Ok(()));

        machine.fault = Fault::FailAll(|action| matches!(action, Action::Overwrite(_, Blocks::All)));
        assert_eq!(machine.boot(STICK), Some(Outcome::OnDisk));

        let has_failed = machine.problems.iter().any(|text| text.contains("could not overwrite all of"));
        assert_eq!(has_failed, mode == Mode::Erase, "{mode:?}: {:?}", machine.problems);
    }
}

#[test]
fn no_failed_action_leaves_half_a_reset_or_drops_it_silently() {
    let mode = Mode::Leave;
    let (media, old) = old_node();
    for index in 0.. {
        let mut machine = Machine::new(media.clone(), 2);
        machine.boot(STICK);
        assert_eq!(machine.reset(&new_node_yaml(mode), mode), Ok(()));

        machine.actions = 0;
        machine.fault = Fault::Fail(index);
        machine.boot(STICK);
        assert!(machine.identity.as_ref().is_none_or(|found| found.starts_with("key ")), "action {index}");

        let is_cancelled = machine.problems.iter().any(|text| text.starts_with("unable to reset"));
        assert_eq!(is_reset(&machine.media, &old, mode), Ok(!is_cancelled), "action {index}");
        // The boot has ended before the planted failure, so every action has failed once.
        if machine.actions <= index {
            assert!(index > 15, "only {index} actions");
            return;
        }
    }
}
