//! Simulates clusters with memberlist's rules, without Serf.
//!
//! - `SWIM_SEED` replays a run.
//! - `SWIM_NODES="20 10000"` simulates clusters of these sizes instead of 10, 100 and 1,000, with every scene.
//! - `SWIM_SCENES="joins,killed"` runs only the scenes whose names contain one of these words.
//! - `SWIM_FIGURES=tests/sim/swim` writes `figures.tsv` there, and prints the table for `tests/bench/README.md`.
//!
//! Above 1,000 nodes, the scenes that take hours are left out, unless `SWIM_SCENES` selects them. Memory grows with the
//! square of the number of nodes: one scene with 10,000 takes 7 GB, or 13 GB with 20 % loss.

mod figures;
mod scenes;
mod uplinks;
mod world;

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use figures::Figures;
use scenes::{FalseFailures, IdleTraffic};

const HOUR: Duration = Duration::from_secs(3600);
/// Up to this cluster size, every scene runs by default.
const MAX_DEFAULT_NODES: usize = 100;
/// Up to this cluster size, every scene runs if `SWIM_NODES` selects the size.
const MAX_FULL_RUN_NODES: usize = 1000;

#[test]
fn clusters_of_all_sizes_do_as_memberlist_does() {
    let seed = seed();
    let began = Instant::now();
    let given = std::env::var("SWIM_NODES").ok();
    let only = std::env::var("SWIM_SCENES").unwrap_or_default();
    let sizes = given.as_deref().unwrap_or("1000 100 10").split_whitespace();
    let sizes: Vec<usize> = sizes.map(|size| size.parse().expect("SWIM_NODES is a list of numbers")).collect();

    let mut scenes: Vec<(usize, usize, &Scene)> = Vec::new();
    for (order, nodes) in sizes.iter().copied().enumerate() {
        let max_nodes = if given.is_some() { MAX_FULL_RUN_NODES } else { MAX_DEFAULT_NODES };
        let runs_slow_scenes = !only.is_empty() || nodes <= max_nodes;
        let chosen = SCENES.iter().filter(|scene| runs_slow_scenes || !scene.slow);
        let chosen = chosen.filter(|scene| only.split(',').any(|part| scene.name.contains(part)));
        scenes.extend(chosen.map(|scene| (order, nodes, scene)));
    }

    let next = AtomicUsize::new(0);
    let rows = Mutex::new(Vec::new());
    let figures = Mutex::new(load_figures());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    // Large clusters run one at a time, because of their memory.
    let threads = if sizes.iter().any(|nodes| *nodes > MAX_FULL_RUN_NODES) { 1 } else { threads };

    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((order, nodes, scene)) = scenes.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let began = Instant::now();
                    let SceneResult { text, figures: new } = (scene.play)(seed, *nodes);
                    let row =
                        format!("{nodes:>6}  {:<26} {text:<46} {:>5.1} s", scene.name, began.elapsed().as_secs_f64());

                    if given.is_some() {
                        eprintln!("{row}");
                    }
                    rows.lock().expect("no scene failed").push((*order, scene.name, row));
                    let mut figures = figures.lock().expect("no scene failed");
                    new.into_iter().for_each(|(name, value)| figures.set(*nodes, &name, value));
                    save_figures(&figures);
                }
            });
        }
    });

    let mut rows = rows.into_inner().expect("no scene failed");
    let position = |name: &str| SCENES.iter().position(|scene| scene.name == name);
    rows.sort_by_key(|(order, name, _)| (std::cmp::Reverse(*order), position(name)));
    eprintln!(" nodes  {:<26} {:<46} {:>7}", "scene", "what came of it", "took");
    rows.iter().for_each(|(_, _, row)| eprintln!("{row}"));
    eprintln!("{} scenes from seed {seed}, {:.1} s", rows.len(), began.elapsed().as_secs_f64());
    if std::env::var_os("SWIM_FIGURES").is_some() {
        eprintln!("\n{}", figures.into_inner().expect("no scene failed").table());
    }
}

#[test]
fn only_a_large_cluster_at_rest_exchanges_its_state_less_often() {
    // Each row: the cluster's size, and the allowed ratio of the traffic at rest to that after a join.
    for (nodes, shares) in [(10, 0.8..1.2), (30, 0.2..0.3)] {
        let [busy, resting] = scenes::streams_after_a_join(1, nodes);
        assert!(shares.contains(&(resting / busy)), "{nodes} nodes: {busy} and {resting} bytes a second");
    }
}

#[test]
fn homes_on_slow_uplinks_calm_down_after_an_outage() {
    for seed in 1..=5 {
        let ratio = scenes::outage_on_slow_uplinks(seed, 31);
        assert!(ratio <= 2.0, "seed {seed}: {ratio:.1} times the traffic at rest");
    }
}

#[test]
fn a_hang_does_not_delay_the_report_of_a_later_failure() {
    for (nodes, hang_seconds) in [(3, 4), (3, 10), (4, 7), (5, 12), (10, 8)] {
        for seed in 1..=20 {
            let took = scenes::fail_after_a_hang(seed, nodes, Duration::from_secs(hang_seconds));
            assert!(took < Duration::from_secs(10), "seed {seed}, {nodes} nodes, a hang of {hang_seconds} s: {took:?}");
        }
    }
}

#[test]
fn the_documented_table_is_that_of_the_stored_figures() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let figures = Figures::read(&root.join("tests/sim/swim/figures.tsv"));
    assert!(!figures.sizes().is_empty(), "no figure is stored");
    let page = std::fs::read_to_string(root.join("tests/bench/README.md")).expect("the page of figures");
    assert!(page.contains(&figures.table()), "tests/bench/README.md lacks this table:\n{}", figures.table());
}

/// The figures of earlier runs, if this run adds to them.
fn load_figures() -> Figures {
    figures_directory().map(|directory| Figures::read(&Path::new(&directory).join("figures.tsv"))).unwrap_or_default()
}

/// Writes `figures.tsv`, if `SWIM_FIGURES` is set.
fn save_figures(figures: &Figures) {
    let Some(directory) = figures_directory() else { return };
    std::fs::write(Path::new(&directory).join("figures.tsv"), figures.text()).expect("a writable directory");
}

/// The directory for the results; `None` if they are not to be written.
fn figures_directory() -> Option<String> {
    std::env::var("SWIM_FIGURES").ok()
}

/// The result of a scene: a text and its figures.
struct SceneResult {
    text: String,
    figures: Vec<(String, f64)>,
}

impl SceneResult {
    fn new(text: String, figures: &[(&str, f64)]) -> SceneResult {
        SceneResult { text, figures: figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect() }
    }

    /// A result with one duration, stored as the figure `name`. The duration replaces `{}` in `text`.
    fn span(text: &str, name: &str, span: Duration) -> SceneResult {
        SceneResult::new(text.replace("{}", &secs(span)), &[(name, span.as_secs_f64())])
    }
}

struct Scene {
    name: &'static str,
    /// Whether it is too slow to run at every size by default.
    slow: bool,
    /// Runs the scene with a seed and a number of nodes.
    play: fn(u64, usize) -> SceneResult,
}

const SCENES: &[Scene] = &[
    Scene {
        name: "all join at once",
        slow: true,
        play: |seed, nodes| SceneResult::span("all know all after {}", "gather", scenes::gather(seed, nodes)),
    },
    Scene {
        name: "one joins",
        slow: false,
        play: |seed, nodes| {
            let [median, ..] = repeat_runs(seed, nodes, |seed| scenes::arrive(seed, nodes));
            SceneResult::span("all know it after {}", "join", median)
        },
    },
    Scene {
        name: "nothing happens",
        slow: false,
        play: |seed, nodes| {
            let IdleTraffic { datagrams, bytes, stream_bytes } = scenes::rest(seed, nodes);
            let text = format!("{datagrams:.2} datagrams, {bytes:.0} + {stream_bytes:.0} bytes a node a second");
            SceneResult::new(text, &[("datagrams", datagrams), ("bytes", bytes), ("stream bytes", stream_bytes)])
        },
    },
    Scene { name: "one is killed", slow: false, play: |seed, nodes| killed(seed, nodes, false) },
    Scene { name: "one is cut off for ever", slow: false, play: |seed, nodes| killed(seed, nodes, true) },
    Scene {
        name: "one leaves",
        slow: false,
        play: |seed, nodes| {
            let [known, departed] = scenes::leave(seed, nodes);
            let text = format!("all know after {}, it may go after {}", secs(known), secs(departed));
            SceneResult::new(text, &[("leave", known.as_secs_f64())])
        },
    },
    Scene {
        name: "one is back at once",
        slow: false,
        play: |seed, nodes| {
            let known = scenes::come_back(seed, nodes, Duration::from_secs(1));
            SceneResult::span("its new tags are known after {}", "back", known)
        },
    },
    Scene {
        name: "one is back when dead",
        slow: false,
        play: |seed, nodes| {
            let known = scenes::come_back(seed, nodes, Duration::from_secs(25));
            SceneResult::span("its new tags are known after {}", "back when dead", known)
        },
    },
    Scene {
        name: "one leaves and is back",
        slow: true,
        play: |seed, nodes| {
            let text = format!("all know it again after {}", secs(scenes::reboot(seed, nodes)));
            SceneResult::new(text, &[])
        },
    },
    Scene { name: "0 % is lost", slow: true, play: |seed, nodes| false_failures(seed, nodes, 0, span(nodes)) },
    Scene { name: "5 % is lost", slow: false, play: |seed, nodes| false_failures(seed, nodes, 5, span(nodes)) },
    Scene { name: "20 % is lost", slow: false, play: |seed, nodes| false_failures(seed, nodes, 20, lossy_span(nodes)) },
    Scene { name: "one is back, 5 % is lost", slow: true, play: |seed, nodes| recovery_under_loss(seed, nodes, 5) },
    Scene { name: "one is back, 20 % is lost", slow: true, play: |seed, nodes| recovery_under_loss(seed, nodes, 20) },
    Scene {
        name: "cut in two for an hour",
        slow: true,
        play: |seed, nodes| SceneResult::span("all know all {} after that", "heal", scenes::split(seed, nodes, HOUR)),
    },
];

/// The simulated time. It is chosen so that the computation takes seconds.
fn span(nodes: usize) -> Duration {
    if nodes <= MAX_DEFAULT_NODES { Duration::from_secs(600) } else { Duration::from_secs(60) }
}

/// The simulated time with 20 % packet loss, which takes more computation. In the largest cluster no false suspicion
/// times out within 20 s, so that cluster runs for 40 s.
fn lossy_span(nodes: usize) -> Duration {
    if nodes <= MAX_DEFAULT_NODES {
        span(nodes)
    } else if nodes <= MAX_FULL_RUN_NODES {
        Duration::from_secs(20)
    } else {
        Duration::from_secs(40)
    }
}

/// Runs a scene several times, since one run means little in a small cluster. Returns the median, the
/// smallest and the largest time.
fn repeat_runs(seed: u64, nodes: usize, scene: impl Fn(u64) -> Duration) -> [Duration; 3] {
    let runs = (1000 / nodes).clamp(1, 50) as u64;
    let mut all: Vec<_> = (0..runs).map(|number| scene(seed.wrapping_add(number))).collect();
    all.sort();
    [all[all.len() / 2], all[0], all[all.len() - 1]]
}

/// Kills a node, and with `host` also its host. Measures the time until all nodes have detected it.
fn killed(seed: u64, nodes: usize, host: bool) -> SceneResult {
    let all = repeat_runs(seed, nodes, |seed| {
        let [_, until_all_know] = scenes::kill(seed, nodes, host);
        until_all_know
    });
    let [median, least, most] = all.map(secs);
    let [median_secs, least_secs, most_secs] = all.map(|span| span.as_secs_f64());
    let text = format!("all know after {least} to {most}, mostly {median}");
    let what = if host { "silence" } else { "kill" };
    let figures =
        [(what.to_owned(), median_secs), (format!("{what} least"), least_secs), (format!("{what} most"), most_secs)];
    SceneResult { text, figures: figures.into() }
}

/// Packets are lost: measures how many members are wrongly considered dead, and for how long.
fn false_failures(seed: u64, nodes: usize, percent: u32, span: Duration) -> SceneResult {
    let runs = if nodes <= MAX_DEFAULT_NODES { run_count(nodes, 20) } else { run_count(nodes, 5) };
    let all: Vec<_> = (0..runs)
        .map(|number| {
            scenes::lose(
                seed.wrapping_add(number),
                nodes,
                f64::from(percent) / 100.0,
                span,
                nodes <= MAX_FULL_RUN_NODES,
            )
        })
        .collect();

    let mut spans: Vec<_> = all.iter().flat_map(|FalseFailures { spans, .. }| spans.iter().copied()).collect();
    spans.sort();
    let settled = all.iter().map(|FalseFailures { settled, .. }| *settled).max().unwrap_or_default();
    let incidents = || all.iter().map(|FalseFailures { incidents, .. }| *incidents);
    let wrong = incidents().sum::<usize>();
    let most = incidents().max().unwrap_or_default();
    let median = spans.get(spans.len() / 2).copied().unwrap_or_default();
    let longest = spans.last().copied().unwrap_or_default();

    let text = match wrong {
        0 => "no member is believed dead".to_owned(),
        _ => format!("{wrong} believed dead by {}, for {}, {} at most", spans.len(), secs(median), secs(longest)),
    };

    let mut figures = vec![
        ("wrong", wrong as f64),
        ("wrong most", most as f64),
        ("runs", runs as f64),
        ("median", median.as_secs_f64()),
        ("longest", longest.as_secs_f64()),
        ("span", span.as_secs_f64()),
    ];
    if nodes > MAX_FULL_RUN_NODES {
        figures.push(("settled", settled.as_secs_f64()));
    }
    let figures = figures.into_iter().map(|(name, value)| (format!("{name}, {percent} % lost"), value));
    SceneResult { text, figures: figures.collect() }
}

/// A member returns while packets are lost: measures how long the others still consider it dead.
fn recovery_under_loss(seed: u64, nodes: usize, percent: u32) -> SceneResult {
    let runs = (run_count(nodes, 2000) / nodes as u64).clamp(1, 200);
    let mut spans: Vec<_> = (0..runs)
        .flat_map(|number| scenes::recover_under_loss(seed.wrapping_add(number), nodes, f64::from(percent) / 100.0))
        .collect();
    spans.sort();
    let per_mille = |rank: usize| spans[(spans.len() * rank / 1000).min(spans.len() - 1)];
    let [median, late, longest] = [500, 990, 1000].map(per_mille);
    let text = format!("back after {}, 99 % {}, at most {}", secs(median), secs(late), secs(longest));
    let figures = [("doubt", median), ("doubt 99 %", late), ("doubt longest", longest)];
    let figures = figures.map(|(name, span)| (format!("{name}, {percent} % lost"), span.as_secs_f64()));
    SceneResult { text, figures: figures.into() }
}

/// The number of runs: `runs` if `SWIM_NODES` is set and the cluster is small enough, one otherwise.
fn run_count(nodes: usize, runs: u64) -> u64 {
    if std::env::var_os("SWIM_NODES").is_some() && nodes <= MAX_FULL_RUN_NODES { runs } else { 1 }
}

fn secs(span: Duration) -> String {
    format!("{:.2} s", span.as_secs_f64())
}

/// The seed in `SWIM_SEED`, or a new one.
fn seed() -> u64 {
    let given = std::env::var("SWIM_SEED").ok().and_then(|text| text.parse().ok());
    let seed = given.unwrap_or_else(|| u64::from(std::process::id()) << 32);
    eprintln!("seed {seed}; replay it with SWIM_SEED={seed}");
    seed
}
