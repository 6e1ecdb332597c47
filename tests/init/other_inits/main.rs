//! Runs the same probes against clusteros-init and three other inits, each as a real PID 1, and prints a table of the
//! results. Only the results of clusteros-init can fail the test. Also runs the cases of the other inits' test suites.
//! `UNDER_TEST=ours|tini|dumb-init|catatonit` selects one init; without it, all are tested.

mod catatonit;
mod dumb_init;
mod peer;
mod probe;
mod suite;
mod tini;

use kit::need;
use peer::{PEERS, Peer};
use probe::PROBES;
use suite::Suite;

/// Whether `UNDER_TEST` selects `name`. Options after a space are ignored.
fn is_selected(name: &str) -> bool {
    let asked = std::env::var("UNDER_TEST").unwrap_or_default();
    asked.is_empty() || name.split(' ').next() == Some(asked.as_str())
}

/// The selected inits that are installed.
fn chosen() -> Vec<&'static Peer> {
    PEERS.iter().filter(|peer| is_selected(peer.name) && peer.path().is_some()).collect()
}

/// In every case of another init's suite, clusteros-init gives the same output as that init.
#[test]
fn each_suite_is_answered_as_its_init_does() {
    need!(kit::no_namespaces());
    let suites = [&tini::SUITE, &dumb_init::SUITE, &catatonit::SUITE];
    need!(suites.iter().any(|suite| is_selected(suite.name)), "UNDER_TEST names no other init");

    let answers: Vec<(String, Vec<String>)> = std::thread::scope(|scope| {
        let run = |suite: &'static Suite| scope.spawn(|| suite.run());
        let threads: Vec<_> = suites.into_iter().filter(|suite| is_selected(suite.name)).map(run).collect();
        threads.into_iter().map(|answers| answers.join().expect("the answers to a suite")).collect()
    });

    answers.iter().for_each(|(summary, _)| eprintln!("{summary}"));
    let wrong: Vec<_> = answers.into_iter().flat_map(|(_, wrong)| wrong).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_peers_are_installed() {
    let missing: Vec<_> = PEERS.iter().filter(|peer| peer.path().is_none()).map(|peer| peer.name).collect();
    need!(missing.is_empty(), format!("not installed: {}", missing.join(", ")));
}

#[test]
fn every_probe_of_every_peer() {
    need!(kit::no_namespaces());
    need!(probe::no_strace());
    let peers = chosen();
    assert!(!peers.is_empty(), "UNDER_TEST names no init that is installed");

    let columns: Vec<Vec<String>> = std::thread::scope(|scope| {
        let run = |peer: &Peer| PROBES.iter().map(|probe| (probe.run)(peer)).collect();
        let threads: Vec<_> = peers.iter().map(|peer| scope.spawn(move || run(peer))).collect();
        threads.into_iter().map(|column| column.join().expect("the probes of a peer")).collect()
    });

    let names: Vec<_> = peers.iter().map(|peer| peer.name).collect();
    let mut table = format!("| probe | {} |\n|---{}|\n", names.join(" | "), "|---".repeat(names.len()));
    for (at, probe) in PROBES.iter().enumerate() {
        let answers: Vec<_> = columns.iter().map(|column| column[at].as_str()).collect();
        table.push_str(&format!("| {} | {} |\n", probe.name, answers.join(" | ")));
    }
    eprintln!("\n{table}");

    for (peer, column) in peers.iter().zip(&columns).filter(|(peer, _)| peer.name == "ours") {
        for (probe, answer) in PROBES.iter().zip(column) {
            assert_eq!(answer, probe.ours, "{}: {}", peer.name, probe.name);
        }
    }
}
