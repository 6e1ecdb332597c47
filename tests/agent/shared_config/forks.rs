//! Tests the chains that do not continue a machine's own.

use clusteros_init::appliance::config::shared::history::{Chain, History, Refusal};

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
    assert!(world.machines.iter().all(|machine| machine.view.warnings().is_empty()));
}
