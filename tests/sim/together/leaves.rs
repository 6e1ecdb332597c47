//! Ephemeral nodes join two permanent ones and leave again, eight at a time, as in `tests/node/mesh/ephemeral_cost.rs`.

use std::time::Duration;

use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::gossip::node::Event;
use clusteros_init::gossip::serf::Status;
use clusteros_init::units::unit::Time;

use crate::{number, seed};
use kit::gossip_world::{World, address};

/// `node-agent leave` waits this long.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
const PERMANENT_NODES: usize = 2;
const PARALLEL_NODES: usize = 8;
/// About the size of a signed record.
const RECORD_BYTES: usize = 400;

/// The stage of an ephemeral node. `name` is the number in its name.
#[derive(Clone, Copy)]
enum Visit {
    Joining { name: usize },
    Leaving { since: Time },
}

fn start(world: &mut World, at: usize, name: usize, rng: &mut SplitMix64) {
    let record = String::from_iter((0..RECORD_BYTES).map(|_| char::from(b'a' + rng.below(26) as u8)));
    world.restart(at, |setup| {
        setup.serf.name = format!("visitor{name}").as_str().into();
        setup.serf.tags = [("eph", "1"), ("record", &record)].map(|(name, value)| (name.into(), value.into())).into();
        setup.seeds = vec![address(0).ip().to_string()];
    });
}

fn is_member(world: &World, name: usize) -> bool {
    world.hosts[..PERMANENT_NODES].iter().flat_map(|host| &host.node).all(|node| {
        let member = node.serf().member(&format!("visitor{name}").as_str().into());
        member.is_some_and(|member| member.status == Status::Alive)
    })
}

#[test]
fn no_leave_times_out_while_others_come_and_go() {
    let seed = seed();
    let mut world = World::new(seed);
    let mut rng = SplitMix64(seed);
    for _ in 0..PERMANENT_NODES {
        world.start(|setup| setup.seeds = vec![address(0).ip().to_string()]);
    }

    let mut visits = Vec::new();
    for name in 0..PARALLEL_NODES {
        let at = world.start(|_| {});
        start(&mut world, at, name, &mut rng);
        visits.push((at, Visit::Joining { name }));
    }

    let mut leaves = Vec::new();
    while leaves.len() < number("EPHEMERAL_NODES", 300) {
        world.run(Duration::from_millis(50));
        for (at, visit) in &mut visits {
            match *visit {
                Visit::Joining { name } if is_member(&world, name) => {
                    world.handle(*at, Event::Leave);
                    *visit = Visit::Leaving { since: world.now };
                }
                Visit::Leaving { since } if world.hosts[*at].exit.is_some() => {
                    let name = PARALLEL_NODES + leaves.len();
                    leaves.push(world.now.since(since));
                    start(&mut world, *at, name, &mut rng);
                    *visit = Visit::Joining { name };
                }
                Visit::Joining { .. } | Visit::Leaving { .. } => {}
            }
        }
    }

    leaves.sort();
    let late = leaves.iter().filter(|took| **took >= LEAVE_TIMEOUT).count();
    eprintln!("a leave takes {:?}, and at most {:?}", leaves[leaves.len() / 2], leaves[leaves.len() - 1]);
    assert_eq!(late, 0, "of {} leaves", leaves.len());
}
