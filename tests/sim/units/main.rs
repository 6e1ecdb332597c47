//! Runs the state machine of PID 1 through random lifetimes of a node, on a fake kernel.
//!
//! `SIM_LIVES` sets their number (100,000 by default), and `SIM_FIRST` the first seed. `SIM_SEED` replays one of them
//! and prints a trace. tests/sim/properties and tests/sim/fuzz share these modules.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use kit::random_source::RandomSource;

#[test]
fn every_lifetime_keeps_the_invariants() {
    if let Some(seed) = number("SIM_SEED") {
        if let Err(broken) = kit::unit_sim::lifetime::simulate(seed, true) {
            panic!("seed {seed}: {broken}");
        }
        return;
    }
    run_many("lifetimes", 1, simulate_seed);
}

/// A state machine that is resumed during a lifetime must behave like one that was never interrupted.
#[test]
fn a_renewed_machine_goes_on_as_if_nothing_had_been() {
    run_many("renewed lifetimes", 20, |seed| {
        kit::unit_sim::lifetime::simulate_with_resumes(seed)
            .unwrap_or_else(|broken| panic!("renewed lifetime of seed {seed}: {broken}"))
    });
}

/// Random events, in any order and at any time, must not break the state machine.
#[test]
fn no_event_at_no_time_breaks_the_machine() {
    run_many("soups", 10, |seed| {
        kit::unit_sim::random_events::run_random_events(RandomSource::new(seed))
            .unwrap_or_else(|broken| panic!("random events of seed {seed}: {broken}"));
        0
    });
}

/// Runs `run_seed` for `SIM_LIVES / divisor` seeds, on all CPUs. `run_seed` returns the number of its steps.
fn run_many(what: &str, divisor: u64, run_seed: impl Fn(u64) -> u64 + Sync) {
    let lives = number("SIM_LIVES").unwrap_or(100_000) / divisor;
    let first = number("SIM_FIRST").unwrap_or_else(|| u64::from(std::process::id()) << 32);
    eprintln!("{lives} {what} from seed {first}");
    let next = AtomicU64::new(0);
    let steps = AtomicU64::new(0);
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= lives {
                        break;
                    }
                    steps.fetch_add(run_seed(first + at), Ordering::Relaxed);
                }
            });
        }
    });
    eprintln!("{lives} {what}: {} steps, {:.1} s", steps.into_inner(), began.elapsed().as_secs_f64());
}

/// Runs the lifetime of this seed, and returns the number of its steps.
fn simulate_seed(seed: u64) -> u64 {
    match std::panic::catch_unwind(|| kit::unit_sim::lifetime::simulate(seed, false)) {
        Ok(Ok(steps)) => steps,
        Ok(Err(broken)) => panic!("seed {seed}: {broken}; replay it with SIM_SEED={seed}"),
        Err(_) => panic!("seed {seed}: the machine panicked; replay it with SIM_SEED={seed}"),
    }
}

/// The environment variable `name` as a number.
fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
