//! Random stories of a server and two homes on slow uplinks. When a disturbance ends, the traffic must return to its
//! level at rest. `CONGESTION_RUNS` sets the number of stories.

use clusteros_init::base::rng::{Rng, SplitMix64};

use super::network::Nat;
use super::sites::{STEP_MS, Sites};
use crate::number;

/// 512 kbit/s, with a queue of 2 s.
const BYTES_PER_MS: f64 = 64.0;
const QUEUE_MS: f64 = 2_000.0;
const HOME_NODES: usize = 15;
/// The simulated gossip sends no packets, so each uplink gets what real gossip adds at rest.
const GOSSIP_BYTES_PER_MS: usize = HOME_NODES;
const RECOVERY_MS: u64 = 90_000;
const WINDOW_MS: u64 = 30_000;

/// What happens to the first home.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Outage,
    /// Another computer keeps the queue full.
    Upload,
}

/// Lets time pass, while the first home also uploads. Returns the bytes per second that the busier home has tried to
/// send.
fn run(sites: &mut Sites, duration_ms: u64, upload_bytes_per_ms: usize) -> usize {
    sites.network.routers.iter_mut().for_each(|router| router.uplink.offered_bytes = 0);
    for _ in 0..duration_ms / STEP_MS {
        let now_ms = sites.network.now_ms;
        for (router, extra) in sites.network.routers.iter_mut().zip([upload_bytes_per_ms, 0]) {
            // One packet of `STEP_MS` bytes in each step is one byte per millisecond.
            for _ in 0..GOSSIP_BYTES_PER_MS + extra {
                router.uplink.send(now_ms, STEP_MS as usize);
            }
        }
        sites.run(STEP_MS);
    }

    let bytes = sites.network.routers.iter().map(|router| router.uplink.offered_bytes).max().expect("a home");
    bytes * 1000 / duration_ms as usize
}

fn story(seed: u64) -> Result<(), String> {
    let mut sites = Sites::new(seed);
    let mut rng = SplitMix64(seed);
    let nat = [Nat::KeepsPorts, Nat::RandomPorts][rng.below(2)];
    let disturbance = [Disturbance::Outage, Disturbance::Upload][seed as usize % 2];
    let duration_ms = 20_000 + STEP_MS * rng.below(1_400) as u64;

    sites.server(10);
    let _homes = (sites.home::<HOME_NODES>(1, nat), sites.home::<HOME_NODES>(2, Nat::RandomPorts));
    sites.run(90_000);
    for router in &mut sites.network.routers {
        router.uplink.bytes_per_ms = Some(BYTES_PER_MS);
        router.uplink.queue_ms = QUEUE_MS;
    }
    let at_rest = run(&mut sites, WINDOW_MS, 0);

    sites.network.routers[0].uplink.is_down = matches!(disturbance, Disturbance::Outage);
    // The smallest upload and gossip together just fill the uplink.
    let upload_bytes_per_ms = if matches!(disturbance, Disturbance::Upload) { 49 + rng.below(20) } else { 0 };
    run(&mut sites, duration_ms, upload_bytes_per_ms);
    sites.network.routers[0].uplink.is_down = false;

    run(&mut sites, RECOVERY_MS - WINDOW_MS, 0);
    let after = run(&mut sites, WINDOW_MS, 0);
    let unreachable = sites.unreachable().len();
    let text = format!(
        "seed {seed}, {nat:?}, {disturbance:?} of {duration_ms} ms: {at_rest}, then {after} bytes a second; \
         {unreachable} pairs have no path"
    );
    eprintln!("{text}");
    if after <= 2 * at_rest && unreachable == 0 { Ok(()) } else { Err(text) }
}

#[test]
fn after_a_disturbance_the_traffic_returns_to_that_of_rest() {
    let seeds = (crate::seed()..).take(number("CONGESTION_RUNS", 2));
    let failures = Vec::from_iter(seeds.filter_map(|seed| story(seed).err()));
    assert!(failures.is_empty(), "{failures:#?}");
}
