//! Random stories of two servers and three homes. `NAT_RUNS` sets their number, and `NAT_FIRST` the seed of the first.

use clusteros_init::rng::{Rng, SplitMix64};

use super::network::Nat;
use super::sites::{Fault, Sites};
use crate::number;

/// The stories are fixed, because with lost messages no time limit holds for every seed.
const FIRST_SEED: usize = 1101;

/// What is wrong at the end of a story.
#[derive(Debug, PartialEq, Eq)]
enum Violation {
    NoPath,
    NoGossip,
    ForwardedOnOneLan,
}

fn run(seed: usize, fault: Option<Fault>) -> Result<(), (Violation, String)> {
    let (mut sites, mut rng) = (Sites::new(seed as u64), SplitMix64(seed as u64));
    sites.fault = fault;
    let mut kind = || [Nat::KeepsPorts, Nat::RandomPorts][rng.below(2)];
    let servers = [sites.server(10), sites.server(11)];
    let homes = [sites.home::<2>(1, kind())[0], sites.home::<2>(2, kind())[0], sites.home::<1>(3, kind())[0]];
    let mut story = Vec::new();
    for number in 100..109 {
        sites.loss = 0.3 * rng.fraction();
        let (kind, node, other) = (rng.below(7), rng.below(sites.nodes.len()), rng.below(sites.nodes.len()));
        story.push((kind, node, other));
        match kind {
            0 => sites.renumber(homes[node % 3], number),
            1 => sites.restart_agent(node),
            2 => sites.reboot(node),
            3 => sites.add_card(node, number, true),
            4 => [node, other].into_iter().for_each(|node| sites.add_card(node, number, false)),
            5 if !servers.contains(&node) => sites.move_beside(node, homes[other % 3], number),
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
    let failures: Vec<_> = seeds.filter_map(|seed| run(seed, None).err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn the_stories_find_the_faults_of_nodes_with_several_addresses() {
    for (fault, violation) in
        [(Fault::DetoursOnlyForNat, Violation::NoGossip), (Fault::OneAddress, Violation::ForwardedOnOneLan)]
    {
        let finds = |seed: &usize| run(*seed, Some(fault)).is_err_and(|(found, _)| found == violation);
        let seed = (FIRST_SEED..).take(20).find(finds).unwrap_or_else(|| panic!("no story finds {fault:?}"));
        assert_eq!(run(seed, None), Ok(()));
    }
}
