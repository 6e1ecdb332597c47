//! Compares `gossipd` with `serf agent`: both run the same scenario in turn. Prints a Markdown table of medians.
//!
//! `tests/bench/gossip/run.sh` starts it. `GOSSIPD` is the program, `BENCH_ROUNDS` the number of rounds (5),
//! `BENCH_REST` the seconds for which a cluster is idle (30), and `BENCH_NODES` the cluster sizes (`5 20`). The samples
//! are written to the file `BENCH_JSON`.

mod client;
#[path = "../noise.rs"]
mod noise;
#[path = "../report.rs"]
mod report;
mod trial;
mod usage;
#[path = "../verdict.rs"]
mod verdict;

use kit::need;
use std::path::PathBuf;
use std::time::Duration;

use noise::Noise;
use report::{Report, Role, Series};
use trial::{Outcome, Program, trial};

/// A row of the table: its label with the unit, whether it is a size rather than a time, and the function that extracts
/// its value from a trial.
type Row = (&'static str, bool, fn(&Outcome) -> f64);

const ROWS: &[Row] = &[
    ("join until all list all, ms", false, |outcome| millis(outcome.converged)),
    ("KILL until all show `failed`, s", false, |outcome| outcome.failed.as_secs_f64()),
    ("leave until all show `left`, ms", false, |outcome| millis(outcome.left)),
    ("RSS, KiB", true, |outcome| outcome.memory.resident as f64),
    ("private dirty memory, KiB", true, |outcome| outcome.memory.private_dirty as f64),
    ("idle: CPU time, ms per second", false, |outcome| outcome.cpu_time),
    ("idle: bytes per node and second", false, |outcome| outcome.bytes),
];

#[test]
fn ours_beside_serf() {
    need!(skip_reason());
    let var = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let rounds: usize = var("BENCH_ROUNDS", "5").parse().expect("BENCH_ROUNDS is a number");
    let idle_time = Duration::from_secs(var("BENCH_REST", "30").parse().expect("BENCH_REST is a number"));
    let sizes = var("BENCH_NODES", "5 20");
    let ours = std::env::var_os("GOSSIPD").map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_gossipd")), PathBuf::from);
    let serf = find_program("serf").expect("serf is installed");
    let programs = [
        (Role::Peer, Program { name: "serf", command: vec![serf, "agent".into()] }),
        (Role::Ours, Program { name: "gossipd", command: vec![ours] }),
    ];

    let directory = kit::directory("bench-gossip");
    verdict::self_test().expect("verdicts follow the rule");
    let mut report = Report::default();

    for nodes in sizes.split_whitespace().map(|nodes| nodes.parse().expect("BENCH_NODES is a list of numbers")) {
        let mut noise = Noise::default();
        for round in 0..rounds {
            // The programs alternate in going first.
            let order = if round % 2 == 0 { [0, 1] } else { [1, 0] };
            noise.sample(Duration::from_secs(1));
            for (role, program) in order.map(|at| &programs[at]) {
                let outcome = noise.during(|| trial(program, nodes, idle_time, &directory));
                for &(row, counted, value) in ROWS {
                    report.add(Series {
                        table: format!("{nodes} nodes"),
                        row: row.to_owned(),
                        program: program.name.to_owned(),
                        role: *role,
                        counted,
                        noise: Some(noise.fractions()),
                        failures: 0,
                        samples: vec![(value(&outcome) * 1000.0).round() / 1000.0],
                    });
                }
            }
            if let Some(path) = std::env::var_os("BENCH_JSON") {
                std::fs::write(path, report.json_lines()).expect("BENCH_JSON is writable");
            }
        }
    }

    eprintln!("{}", report.markdown());
    std::fs::remove_dir_all(directory).expect("our own directory");
}

fn millis(span: Duration) -> f64 {
    span.as_secs_f64() * 1000.0
}

/// The path of `program` in `PATH`.
fn find_program(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|path| path.is_file())
}

/// Why this host cannot run the comparison; `None` if it can.
fn skip_reason() -> Option<&'static str> {
    if find_program("serf").is_none() {
        Some("no serf(1)")
    } else if kit::network::no_network().is_some() {
        Some("no network namespace")
    } else {
        None
    }
}
