//! Measures `keys rotate` and `expel` on real nodes, from the start of the command to its end. The result is a Markdown
//! table. A normal test run only checks that it works.
//!
//! `BENCH_NODES`: the number of nodes that are never expelled (default 2, at most 50). `BENCH_ROUNDS`: the number of
//! rounds (default 1); each expels one extra node.

use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::namespaces::no_wireguard;
use kit::need;

fn env_number(name: &str, default: u8) -> u8 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a small number"))
}

#[test]
fn a_change_of_the_key() {
    need!(no_wireguard());

    let nodes = env_number("BENCH_NODES", 2);
    let rounds = env_number("BENCH_ROUNDS", 1);
    let cluster = Cluster::new(nodes + rounds);
    let mut times: [Vec<Duration>; 2] = Default::default();

    // Each round expels the node with the highest number.
    for last in (nodes + 1..=nodes + rounds).rev() {
        // Each command, with the number of nodes that remain after it.
        let commands = [(vec!["keys", "rotate"], last), (vec!["expel", cluster.name(last)], last - 1)];
        for ((command, remaining), times) in commands.iter().zip(&mut times) {
            let before = cluster.keyring(1);
            let started = Instant::now();
            // The nodes that are never expelled take turns at running the commands.
            cluster.run(1 + last % nodes, command);
            times.push(started.elapsed());

            // The command has ended, so every node has the new key on its disk.
            let key = cluster.keyring(1);
            assert_ne!(key, before);
            for number in 1..=*remaining {
                assert_eq!(cluster.keyring(number), key, "node {number}");
            }
        }
    }

    eprintln!("\n| {nodes} nodes, s | median | least | most |\n|---|---|---|---|");
    for (name, mut times) in ["`keys rotate`", "`expel`"].into_iter().zip(times) {
        times.sort_unstable();
        let [median, least, most] = [times.len() / 2, 0, times.len() - 1].map(|index| times[index].as_secs_f64());
        eprintln!("| {name} | {median:.1} | {least:.1} | {most:.1} |");
    }
}
