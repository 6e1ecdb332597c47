//! Tests chains of signed versions that fork from the chain which a machine has. A letter names an SSH key.
//!
//! A version ends a fork by listing the fork's versions in `ends`, which supersedes them.

use clusteros_init::upkeep::settings::shared_config::history::{Chain, History, MAX_LINKS, Refusal};
use clusteros_init::upkeep::settings::shared_config::link::Link;

use super::versions::{cluster, file, node_yaml, signed};
use super::{grown_to_limit, handover, history_with, next, offer};

#[test]
fn an_obsolete_version_gives_its_keys_no_power() {
    let (first, removal) = handover();
    let fork = next(&first, 'B', "AB");
    let ended = signed(&first, 'B', &file("AB", "# both"), |it| it.ends = [fork.links[1].digest()].into());

    // On this machine, B has removed A, and has then signed so many versions that the chain has lost those with A.
    let mut past_chain_start = history_with(&fork);
    let without_a = next(&fork, 'B', "B");
    let full_chain = grown_to_limit(without_a, 'B', "B");
    assert_eq!(offer(&mut past_chain_start, &full_chain), Ok(()));

    // The removed key A adds the new key X. X then signs three versions that no longer list A.
    let mut stolen = next(&fork, 'A', "AX");
    for _ in 0..3 {
        stolen = next(&stolen, 'X', "X");
    }

    let office = signed(&Chain::default(), 'B', &file("BZ", ""), |it| it.cluster = "office".to_owned());
    let foreign = next(&office, 'Z', "Z");
    let mut harmful = Vec::new();

    // The columns: the case, the history of the machine, and the chain that it is offered.
    for (what, mut history, chain) in [
        ("an ended fork", history_with(&next(&ended, 'B', "B")), &stolen),
        ("an unknown fork", history_with(&removal), &stolen),
        ("a version before the start of the chain", past_chain_start, &stolen),
        ("a version of another cluster", history_with(&removal), &foreign),
        ("that, on a new machine", History::default(), &foreign),
    ] {
        // The chain must be refused, and must not make any key count as removed: the owner could not sign the next
        // version with such a key.
        let is_harmless = match history.accept(chain.clone(), &cluster("home"), &node_yaml("B", "")) {
            Err(Refusal::Concurrent { removed, .. }) => removed.is_empty(),
            result => matches!(result, Err(Refusal::Untrusted { .. })),
        };
        if !is_harmless {
            harmful.push(what);
        }
    }

    assert!(harmful.is_empty(), "{harmful:?}");
}

#[test]
fn the_end_of_a_conflict_brings_no_removed_key_back() {
    let (first, removal) = handover();
    let ending =
        |letters| signed(&first, 'B', &file(letters, "# both"), |it| it.ends = [removal.links[1].digest()].into());
    let offered = offer(&mut history_with(&removal), &ending("AB"));
    assert!(matches!(offered, Err(Refusal::Concurrent { .. })), "{offered:?}");
    assert_eq!(offer(&mut history_with(&removal), &ending("BC")), Ok(()));
}

/// Asserts that `chain` is refused, and that it marks no trusted key as removed. The owner could not sign the next
/// version with such a key.
#[track_caller]
fn assert_harmless(history: &History, chain: &Chain) {
    match offer(&mut history.clone(), chain) {
        Err(Refusal::Concurrent { removed, .. }) => assert!(removed.is_disjoint(&history.trusted(b""))),
        result => assert_ne!(result, Ok(())),
    }
}

#[test]
fn a_key_of_an_ended_fork_has_no_power_whichever_key_has_ended_it() {
    let first = next(&Chain::default(), 'A', "A");
    let fork = next(&first, 'A', "AZ");
    let longer_fork = next(&fork, 'A', "ABZ");

    // On the other branch, A adds B, and B ends both versions of the fork.
    let with_b = next(&first, 'A', "AB");
    let fork_versions = longer_fork.links[1..].iter().map(Link::digest).collect();
    let ended = signed(&with_b, 'B', &file("AB", ""), |it| it.ends = fork_versions);

    let signed_by_z = next(&fork, 'Z', "Z");
    assert_harmless(&history_with(&ended), &signed_by_z);
}

/// On a machine that has missed the removal of A, A adds the key X. The owner then changes a setting there, with B.
#[test]
fn a_key_that_a_removed_key_has_added_cannot_remove_the_owner() {
    let (first, removal) = handover();
    let with_x = next(&first, 'A', "ABX");
    let edited = next(&with_x, 'B', "ABX");
    assert_harmless(&history_with(&removal), &next(&edited, 'X', "X"));
}

#[test]
fn a_stolen_key_cannot_use_up_the_serials_before_its_removal() {
    let (first, _) = handover();
    // A chain of full length that A has signed, and whose last version has this serial.
    let at_serial = |serial: u64| {
        // `grown_to_limit` adds MAX_LINKS + 1 versions, and one more follows below.
        let start = signed(&first, 'A', &file("AB", ""), |it| it.serial = serial - MAX_LINKS as u64 - 2);
        let ends = [first.links[0].digest()].into();
        let full_chain = grown_to_limit(start, 'A', "AB");
        let mut chain = signed(&full_chain, 'A', &file("AB", ""), |it| it.ends = ends);
        chain.links.remove(0);
        chain
    };

    assert_eq!(offer(&mut history_with(&first), &at_serial(u64::MAX)), Err(Refusal::Invalid));

    // A new machine must accept the same highest serial as the other machines.
    let highest = at_serial((1 << 32) + 1);
    assert_eq!(offer(&mut history_with(&first), &highest), Ok(()));
    assert_eq!(offer(&mut History::default(), &highest), Ok(()));
}

#[test]
fn a_change_of_keys_wins_over_a_fork_by_the_former_key() {
    let first = next(&Chain::default(), 'A', "A");
    let fork = next(&first, 'A', "A");
    let with_b = next(&first, 'A', "AB");
    let replaced = next(&with_b, 'B', "B");

    assert_eq!(offer(&mut history_with(&fork), &replaced), Ok(()));
}
