//! Random stories of two servers and three homes. `NAT_RUNS` sets their number, and `NAT_FIRST` the seed of the first.

use clusteros_init::base::rng::{Rng, SplitMix64};

use super::network::Nat;
use super::sites::{Fault, Sites};
use crate::number;

/// The seeds are fixed, because with lost messages no time limit holds for every seed. In the third story with only
/// [`FAILURES`], a rebooted node at first reaches both servers through its neighbour.
const FIRST_SEED: usize = 1101;

/// The number of kinds of events in a story: only failures (kinds 0 to 3), or also second interfaces and moves.
const FAILURES: usize = 4;
const ALL_EVENTS: usize = 7;

/// What is wrong at the end of a story.
#[derive(Debug, PartialEq, Eq)]
enum Violation {
    NoPath,
    NoGossip,
    ForwardedOnOneLan,
}

/// Runs a story of six random events, of the first `kinds` kinds.
fn run(seed: usize, kinds: usize, fault: Option<Fault>) -> Result<(), (Violation, String)> {
    let mut sites = Sites::new(seed as u64);
    let mut rng = SplitMix64(seed as u64);
    sites.fault = fault;
    let mut random_nat = || [Nat::KeepsPorts, Nat::RandomPorts][rng.below(2)];
    let servers = [sites.server(10), sites.server(11)];
    let homes =
        [sites.home::<2>(1, random_nat())[0], sites.home::<2>(2, random_nat())[0], sites.home::<1>(3, random_nat())[0]];

    let mut story = Vec::new();
    // `number` is a part of the address that an event assigns, so it differs for each event.
    for number in 100..106 {
        sites.loss = 0.3 * rng.fraction();
        let kind = rng.below(kinds);
        let node = rng.below(sites.nodes.len());
        let other = if kind < FAILURES { node } else { rng.below(sites.nodes.len()) };
        story.push((kind, node, other));
        match kind {
            0 => sites.renumber(homes[node % 3], number),
            1 => sites.restart_agent(node),
            2 => sites.reboot(node),
            4 => [node, other].into_iter().for_each(|node| sites.add_card(node, number)),
            5 if !servers.contains(&node) => sites.move_beside(node, homes[other % 3], number),
            6 => sites.add_card_with_gossip(node, number),
            _ => {
                sites.power_off(node);
                sites.run(rng.below(30_000) as u64);
                sites.reboot(node);
            }
        }
        sites.run(rng.below(20_000) as u64);
    }

    sites.loss = 0.0;
    sites.run(60_000);
    let checks = [
        (Violation::NoPath, sites.unreachable()),
        (Violation::NoGossip, sites.without_gossip()),
        (Violation::ForwardedOnOneLan, sites.forwarded_neighbours()),
    ];
    let Some((violation, pairs)) = checks.into_iter().find(|(_, pairs)| !pairs.is_empty()) else { return Ok(()) };
    let both_ends = pairs.iter().flat_map(|&(one, other)| [(one, other), (other, one)]);
    let paths: Vec<_> = both_ends.map(|(from, to)| (sites.next_hop(from, to), sites.path(from, to))).collect();
    Err((violation, format!("NAT_FIRST={seed}: {pairs:?} after {story:?}: {paths:?}")))
}

#[test]
fn after_any_failures_every_pair_has_a_path() {
    let seeds = (number("NAT_FIRST", FIRST_SEED)..).take(number("NAT_RUNS", 3));
    let failures: Vec<_> = seeds
        .flat_map(|seed| [FAILURES, ALL_EVENTS].map(|kinds| run(seed, kinds, None)))
        .filter_map(Result::err)
        .collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn the_stories_find_the_faults_of_nodes_with_several_addresses() {
    // The test above runs the same stories without the faults.
    let found = |seed, fault| run(seed, ALL_EVENTS, Some(fault)).map_err(|(violation, _)| violation);
    assert_eq!(found(FIRST_SEED, Fault::DetoursOnlyForNat), Err(Violation::NoGossip));
    assert_eq!(found(FIRST_SEED + 2, Fault::OneAddress), Err(Violation::ForwardedOnOneLan));
}
