//! Fixed scenarios for the modules without I/O. `tests/bench/gate` counts their instructions under callgrind.
//!
//!   bench-modules                   prints the names of the scenarios, each with its number of repetitions
//!   bench-modules SCENARIO COUNT    prepares the scenario, runs it COUNT times, and prints the number of allocations
//!
//! The cost of a scenario is the difference between two runs with different counts. So the preparation and the start of
//! the program are not included.

#[path = "../../init/steady/counting.rs"]
mod counting;
mod packets;
mod peers;
mod units;

use std::io::Write;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use counting::{COUNTED, Counting};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The repeatable part of a scenario.
pub type Step = Box<dyn FnMut()>;

/// A scenario: its name, its number of repetitions, and the function that prepares it.
type Scenario = (&'static str, u32, fn() -> Step);

const SCENARIOS: &[Scenario] = &[
    ("table-100", 4, || units::table(100)),
    ("table-1000", 1, || units::table(1000)),
    ("turn-10", 200, || units::turn(10)),
    ("turn-100", 200, || units::turn(100)),
    ("turn-1000", 200, || units::turn(1000)),
    ("turn-10000", 200, || units::turn(10_000)),
    ("restart-10", 200, || units::restart(10)),
    ("restart-100", 200, || units::restart(100)),
    ("restart-1000", 100, || units::restart(1000)),
    ("snapshot-10", 200, || units::snapshot(10)),
    ("snapshot-100", 100, || units::snapshot(100)),
    ("snapshot-1000", 20, || units::snapshot(1000)),
    ("diff-10000", 2, || peers::diff_of(10_000)),
    ("packet", 200, packets::plain),
    ("packet-sealed", 200, packets::sealed),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut out = std::io::stdout();
    let [name, count] = arguments.as_slice() else {
        let names = SCENARIOS.iter().map(|(name, count, _)| format!("{name} {count}\n"));
        return exit_code(out.write_all(names.collect::<String>().as_bytes()));
    };
    let (Some((.., prepare)), Ok(count)) = (SCENARIOS.iter().find(|(known, ..)| known == name), count.parse::<u32>())
    else {
        return ExitCode::from(64);
    };
    let mut step = prepare();
    // The first counter is the number of allocations.
    let before = COUNTED[0].load(Ordering::Relaxed);
    (0..count).for_each(|_| step());
    exit_code(writeln!(out, "{}", COUNTED[0].load(Ordering::Relaxed) - before))
}

/// The exit code after the output was written.
fn exit_code(written: std::io::Result<()>) -> ExitCode {
    if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
