//! Tests the chains that do not continue a machine's own.

use clusteros_init::appliance::config::shared_config::history::{Chain, History, MAX_LINKS, Refusal};
use clusteros_init::appliance::config::shared_config::link::Link;
use clusteros_init::appliance::config::shared_config::peers::Phase;
use clusteros_init::config::inherited;

use super::world::{World, cluster, file, node_yaml, signed};
use super::{handover, having, long, next, offer};

#[test]
fn an_obsolete_version_gives_its_keys_no_power() {
    let (first, removal) = handover();
    let fork = next(&first, 'B', "AB");
    let ended = signed(&first, 'B', &file("AB", "# both"), |it| it.ends = [fork.links[1].digest()].into());
    let mut aged = having(&fork);
    assert_eq!(offer(&mut aged, &long(next(&fork, 'B', "B"), 'B', "B")), Ok(()));
    // The removed key hands over to a new one, so that the last version does not list it.
    let stolen = (0..3).fold(next(&fork, 'A', "AX"), |chain, _| next(&chain, 'X', "X"));
    let office = signed(&Chain::default(), 'B', &file("BZ", ""), |it| it.cluster = "office".to_owned());
    let foreign = next(&office, 'Z', "Z");
    let mut outcomes = Vec::new();
    for (what, mut history, chain) in [
        ("an ended fork", having(&next(&ended, 'B', "B")), &stolen),
        ("an unknown fork", having(&removal), &stolen),
        ("a version before the start of the chain", aged, &stolen),
        ("a version of another cluster", having(&removal), &foreign),
        ("that, on a new machine", History::default(), &foreign),
    ] {
        // A key that counts as removed would keep the owner from signing the next version.
        let is_harmless = match history.accept(chain.clone(), &cluster("home"), &node_yaml("B", "")) {
            Err(Refusal::Concurrent { removed, .. }) => removed.is_empty(),
            result => matches!(result, Err(Refusal::Untrusted { .. })),
        };
        outcomes.extend((!is_harmless).then_some(what));
    }
    assert!(outcomes.is_empty(), "{outcomes:?}");
}

#[test]
fn the_end_of_a_conflict_brings_no_removed_key_back() {
    let (first, removal) = handover();
    let ending =
        |letters| signed(&first, 'B', &file(letters, "# both"), |it| it.ends = [removal.links[1].digest()].into());
    assert!(matches!(offer(&mut having(&removal), &ending("AB")), Err(Refusal::Concurrent { .. })));
    assert_eq!(offer(&mut having(&removal), &ending("BC")), Ok(()));
}

#[test]
fn the_first_version_of_a_new_machine_does_not_replace_that_of_the_cluster() {
    let (mut world, right) = (World::new(6, 2), file("AB", "firewall: {allow: [22]}"));
    world.publish(0, 'A', &right);
    world.converge(&right, 240);
    world.add("B");
    world.run(30);
    assert!(world.machines[2].view.distrust().is_some());
    world.publish(2, 'B', &file("B", ""));
    world.run(200);
    assert_eq!(world.logins(), ["AB", "AB", "B"]);
    assert!(world.machines[0].has("allow") && world.machines[0].view.conflict().is_some());
    world.publish(0, 'B', &right);
    world.run(30);
    world.converge(&right, 240);
    assert!(world.machines.iter().all(|machine| machine.view.findings().is_empty()));
}

/// Asserts that a chain neither replaces the machine's own, nor keeps the owner from signing the next version.
#[track_caller]
fn assert_harmless(history: &History, chain: &Chain) {
    match offer(&mut history.clone(), chain) {
        Err(Refusal::Concurrent { removed, .. }) => assert!(removed.is_disjoint(&history.trusted(b""))),
        result => assert!(result.is_err()),
    }
}

#[test]
fn a_key_of_an_ended_fork_has_no_power_whichever_key_has_ended_it() {
    let first = next(&Chain::default(), 'A', "A");
    let fork = next(&first, 'A', "AZ");
    let ends = next(&fork, 'A', "ABZ").links[1..].iter().map(Link::digest).collect();
    let ended = signed(&next(&first, 'A', "AB"), 'B', &file("AB", ""), |it| it.ends = ends);
    assert_harmless(&having(&ended), &next(&fork, 'Z', "Z"));
}

#[test]
fn a_fork_stays_ended_when_the_version_that_ended_it_is_ended() {
    let mut world = World::new(7, 3);
    world.publish(0, 'A', &file("A", ""));
    world.converge(&file("A", ""), 120);
    (world.machines[1].side, world.machines[2].side) = (1, 2);
    for (at, letters) in ["AB", "AC", "AZ"].into_iter().enumerate() {
        world.publish(at, 'A', &file(letters, ""));
    }
    let fork = world.machines[2].history.chain().clone();
    for at in [1, 0] {
        world.machines[at..].iter_mut().for_each(|machine| machine.side = at as u8);
        world.run(30);
        world.publish(at, 'A', &file("A", "# both"));
        world.run(120);
    }
    assert_eq!(world.logins(), ["A"; 3]);
    for machine in &mut world.machines {
        assert_harmless(&machine.history, &next(&fork, 'Z', "Z"));
        assert_eq!(offer(&mut machine.history, &fork), Err(Refusal::Outdated));
    }
}

/// The removed key adds another on a machine that has missed the removal, and the owner then changes a setting there.
#[test]
fn a_key_that_a_removed_key_has_added_cannot_remove_the_owner() {
    let (first, removal) = handover();
    let edited = next(&next(&first, 'A', "ABX"), 'B', "ABX");
    assert_harmless(&having(&removal), &next(&edited, 'X', "X"));
}

#[test]
fn a_stolen_key_cannot_use_up_the_serials_before_its_removal() {
    let (first, _) = handover();
    let at_serial = |serial: u64| {
        let start = signed(&first, 'A', &file("AB", ""), |it| it.serial = serial - MAX_LINKS as u64 - 2);
        let ends = [first.links[0].digest()].into();
        let mut chain = signed(&long(start, 'A', "AB"), 'A', &file("AB", ""), |it| it.ends = ends);
        chain.links.remove(0);
        chain
    };
    assert_eq!(offer(&mut having(&first), &at_serial(u64::MAX)), Err(Refusal::Invalid));
    // A new machine must take what the others take.
    let highest = at_serial((1 << 32) + 1);
    assert_eq!([having(&first), History::default()].map(|mut it| offer(&mut it, &highest)), [Ok(()), Ok(())]);
}

#[test]
fn a_repair_brings_back_a_key_that_a_thief_has_removed_on_each_machine() {
    let (mut world, (first, _)) = (World::new(8, 2), handover());
    for (at, letters) in ["AX", "AY"].into_iter().enumerate() {
        world.machines[at].history = having(&next(&first, 'A', letters));
        world.machines[at].own = node_yaml("B", "");
        world.machines[at].history.repair(&node_yaml("B", ""));
        world.boot(at);
    }
    world.run(30);
    world.publish(0, 'B', &file("B", ""));
    world.converge(&file("B", ""), 120);
}

#[test]
fn a_change_of_keys_wins_over_a_fork_by_the_former_key() {
    let first = next(&Chain::default(), 'A', "A");
    let replaced = next(&next(&first, 'A', "AB"), 'B', "B");
    assert_eq!(offer(&mut having(&next(&first, 'A', "A")), &replaced), Ok(()));
}

/// The owner has A, and has removed Z. A thief has Z and a node, which a new machine reaches before any other.
#[test]
fn an_invited_machine_takes_no_version_older_than_its_invitation() {
    let old = next(&Chain::default(), 'A', "AZ");
    let newest = next(&old, 'A', "A");
    let stolen = (0..3).fold(old.clone(), |chain, _| next(&chain, 'Z', "Z"));
    let version = having(&newest).invitation_version(&cluster("home"));
    let invited = inherited::invited(&node_yaml("A", ""), b"", version.as_deref()).expect("a file");
    for (own, forged, meanwhile) in [(&node_yaml("A", ""), &old, "AZ"), (&invited, &old, "A"), (&invited, &stolen, "A")]
    {
        let mut world = World::new(9, 3);
        (world.machines[0].history, world.machines[0].side) = (having(&newest), 1);
        world.machines[1].forged = Some((Phase::Idle, forged.clone()));
        world.machines[2].own = own.clone();
        world.boot(2);
        world.run(120);
        assert_eq!(world.logins()[2], meanwhile);
        if *own == invited {
            assert!(world.apply(2, 'A', &file("A", "")).unwrap_err().contains("cluster.yaml of its invitation"));
        }
        world.machines[0].side = 0;
        world.converge(&newest.file, 120);
    }
    // The invitation's version may have lost a conflict since.
    let later = next(&next(&old, 'A', "AB"), 'A', "AB");
    assert_eq!(History::default().accept(later, &cluster("home"), &invited), Ok(()));
}
