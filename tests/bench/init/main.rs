//! Compares inits: each runs as a real PID 1 in its own namespaces. They take turns, so that other load on the machine
//! affects all of them. `tests/bench/run` builds the programs and starts this one.
//!
//! A value counts only if the init has done the measured task: services started, signals received, orphans reaped.
//!
//! With `BENCH_TABLES=FILE`, this program measures nothing, and prints the tables of any benchmark's file of samples.

mod cpus;
mod figures;
#[path = "../noise.rs"]
mod noise;
mod peers;
#[path = "../report.rs"]
mod report;
mod rig;
mod size;
#[path = "../gate/tracer.rs"]
mod tracer;
#[path = "../verdict.rs"]
mod verdict;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use figures::{FIGURES, Figure, Sample};
use noise::Noise;
use peers::{ALL, Paths, Peer};
use report::{Report, Series};

/// `BENCH_ROUNDS` does not reduce the rounds of a figure below this number.
const MIN_ROUNDS: usize = 5;
/// An init that has spent this time on a figure skips the rounds after [`MIN_ROUNDS`].
const TIME_BUDGET: Duration = Duration::from_secs(20);
/// The delay between inits that run at the same time, so that their timed events do not coincide.
const STAGGER: Duration = Duration::from_millis(130);

fn main() -> ExitCode {
    let report = match ["BENCH_TABLES", "BENCH_BIN"].map(std::env::var_os) {
        [Some(file), _] => read(Path::new(&file)),
        [None, Some(bin)] => measure(bin.into()),
        [None, None] => {
            log("skipped: bench-init: it is called by tests/bench/run");
            return ExitCode::SUCCESS;
        }
    };
    match verdict::self_test().and(report) {
        Ok(report) => {
            let _ = write!(std::io::stdout(), "{}", report.markdown());
            ExitCode::SUCCESS
        }
        Err(error) => {
            log(&format!("bench: error: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Reads a file of samples.
fn read(file: &Path) -> Result<Report, String> {
    let unable = |why: String| format!("unable to read {}: {why}", file.display());
    let mut report = Report::default();
    for line in std::fs::read_to_string(file).map_err(|error| unable(error.to_string()))?.lines() {
        report.add(serde_json::from_str(line).map_err(|error| unable(error.to_string()))?);
    }
    Ok(report)
}

/// The figures and inits that `selection` names. Our init is always included. If `selection` names no figure, all
/// figures are selected, and likewise for the inits.
fn select(selection: &str) -> Result<(Vec<&'static Figure>, Vec<Peer>), String> {
    let mut figures = Vec::new();
    let mut inits = Vec::new();
    for word in selection.split_whitespace() {
        let figure = FIGURES.iter().find(|figure| figure.name == word);
        let init = ALL.into_iter().find(|peer| peer.name() == word);
        figures.extend(figure);
        inits.extend(init);
        if figure.is_none() && init.is_none() {
            let names = FIGURES.iter().map(|figure| figure.name).chain(ALL.iter().map(|peer| peer.name()));
            let names = names.collect::<Vec<_>>().join(" ");
            return Err(format!("unable to measure {word}: it is neither a figure nor an init; there are {names}"));
        }
    }
    if figures.is_empty() {
        figures.extend(FIGURES);
    }
    let is_selected = |peer: &Peer| *peer == Peer::Ours || inits.is_empty() || inits.contains(peer);
    Ok((figures, ALL.into_iter().filter(is_selected).collect()))
}

/// Measures the selected figures, and writes all samples to the file `BENCH_JSON` after each one.
fn measure(bin: PathBuf) -> Result<Report, String> {
    let var = |name: &str| std::env::var(name).map_err(|_| format!("{name} is not set; use tests/bench/run"));
    let paths = Paths { bin, ours: var("BENCH_OURS")?.into(), dir: var("BENCH_DIR")?.into() };
    let out = var("BENCH_JSON")?;
    let (figures, inits) = select(&var("BENCH_WORDS")?)?;
    let (inits, missing): (Vec<Peer>, Vec<Peer>) = inits.into_iter().partition(|peer| peer.is_installed(&paths));
    missing.iter().for_each(|peer| log(&format!("skipped: {}: it is not installed", peer.name())));
    let scale = var("BENCH_ROUNDS").ok().and_then(|scale| scale.parse::<f64>().ok()).unwrap_or(1.0);

    let mut report = Report::default();
    for figure in figures {
        // `BENCH_ROUNDS` scales the number of rounds, but does not reduce it below `MIN_ROUNDS`.
        let scaled_rounds = (figure.rounds as f64 * scale).round() as usize;
        let fewest_rounds = figure.rounds.min(MIN_ROUNDS);
        let rounds = scaled_rounds.max(fewest_rounds);
        let began = Instant::now();
        let (samples, noise) = run_rounds(figure, rounds, &paths, &inits);
        let [others, stolen] = noise.map(|fraction| fraction * 100.0);
        let name = figure.name;
        let seconds = began.elapsed().as_secs();
        log(&format!("{name}: {rounds} rounds in {seconds} s; other load {others:.1} %, steal time {stolen:.1} %"));

        for (peer, Sample { table, row, value }) in samples {
            let (failures, rounded_values) = match value {
                Some(value) => (0, vec![(value * 1e4).round() / 1e4]),
                None => (1, Vec::new()),
            };
            report.add(Series {
                table: table.to_owned(),
                row,
                program: peer.name().to_owned(),
                role: peer.role(),
                counted: figure.counted,
                noise: Some(noise),
                failures,
                samples: rounded_values,
            });
        }
        std::fs::write(&out, report.json_lines()).map_err(|error| format!("unable to write {out}: {error}"))?;
    }
    Ok(report)
}

/// Measures one figure. Returns the samples, and the load of the machine meanwhile.
fn run_rounds(figure: &Figure, rounds: usize, paths: &Paths, inits: &[Peer]) -> (Vec<(Peer, Sample)>, [f64; 2]) {
    let run = |peer: Peer| {
        let paths = Paths { dir: paths.dir.join(peer.name()), ..paths.clone() };
        paths.clear();
        let began = Instant::now();
        (peer, (figure.measure)(&paths, peer), began.elapsed())
    };
    let run_all = |order: &[Peer]| -> Vec<_> {
        if !figure.concurrent {
            return order.iter().copied().map(run).collect();
        }
        std::thread::scope(|scope| {
            let spawn = |&peer: &Peer| {
                let thread = scope.spawn(move || run(peer));
                std::thread::park_timeout(STAGGER);
                thread
            };
            let threads: Vec<_> = order.iter().map(spawn).collect();
            threads.into_iter().map(|thread| thread.join().expect("a measurement")).collect()
        })
    };

    // `OursLooping` differs from `Ours` only in how it reaps orphans.
    let applies = |peer: &Peer| *peer != Peer::OursLooping || ["orphans", "calls"].contains(&figure.name);
    let mut order: Vec<Peer> = inits.iter().copied().filter(applies).collect();
    let mut samples = Vec::new();
    let mut noise = Noise::default();
    let mut spent = [Duration::ZERO; ALL.len()];
    // The noise is sampled before each round: for one second in all, and at least 100 ms each time.
    let pause = Duration::from_millis(100).max(Duration::from_secs(1).div_f64(rounds as f64));

    for round in 1..=rounds {
        noise.sample(pause);
        for (peer, new, took) in noise.during(|| run_all(&order)) {
            spent[peer as usize] += took;
            // An init without samples does not support this figure, and skips the remaining rounds.
            if new.is_empty() {
                order.retain(|other| *other != peer);
            }
            samples.extend(new.into_iter().map(|sample| (peer, sample)));
        }
        // During the first `MIN_ROUNDS`, an init is dropped only if it has timed out in every round.
        let budget = if round < MIN_ROUNDS { rig::TIMEOUT.mul_f64(round as f64) } else { TIME_BUDGET };
        order.retain(|peer| spent[*peer as usize] < budget);
        // Another init goes first in the next round.
        if !order.is_empty() {
            order.rotate_left(1);
        }
    }

    noise.sample(pause);
    (samples, noise.fractions())
}

/// Prints a line of progress.
fn log(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}
