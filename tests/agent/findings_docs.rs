//! Tests that the reference of k3s's findings has exactly the names that `NODE_K3S_IGNORE` accepts, with their levels.

use std::fs;

use clusteros_init::cluster::k3s::plan::NAMES;
use clusteros_init::config::{NodeYaml, joined};

use crate::page::{assert_same, examples, rows};

const PAGE: &str = include_str!("../../src/docs/reference/k3s-findings.md");

#[test]
fn the_page_has_every_finding() {
    assert_same(rows(PAGE, "finding", "").iter().map(|row| row[0].trim_matches('`')), NAMES.iter().copied());
}

/// The levels are read from the sources, because the checks return them only for the facts of a whole host.
#[test]
fn the_page_has_the_level_of_every_finding() {
    let directory = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/cluster/k3s/requirements"));
    let read = |entry: std::io::Result<fs::DirEntry>| fs::read_to_string(entry.expect("an entry").path());
    let sources: Vec<String> = directory.expect("the checks").map(|entry| read(entry).expect("a source")).collect();
    let mut known = Vec::new();
    for source in &sources {
        for (at, _) in source.match_indices("Check(") {
            let (before, rest) = source.split_at(at);
            let arguments: Vec<&str> = rest.split(')').next().expect("arguments").split(", ").collect();
            let [_, name, level] = arguments[..] else { continue };
            // A level that depends on the host is chosen just before the check.
            let levels = if level == "need" { before.rsplit("let need =").next().expect("a choice") } else { level };
            for level in levels.split("Need::").skip(1).filter_map(|rest| rest.split(' ').next()) {
                known.push((name.trim_matches('"'), level.to_lowercase()));
            }
        }
    }
    let listed = rows(PAGE, "finding", "").into_iter().flat_map(|row| {
        let (name, levels) = (row[0].trim_matches('`'), row[1].split("; "));
        levels.filter_map(|level| level.split(' ').next()).map(move |level| (name, level.to_owned()))
    });
    assert_same(listed, known);
}

#[test]
fn the_examples_ignore_findings_that_exist() {
    assert!(examples(PAGE).next().is_some());
    for example in examples(PAGE) {
        let file = NodeYaml::parse(example.as_bytes());
        assert_eq!(joined(&file.mistakes), "", "{example}");
        assert!(file.config.k3s.ignore.iter().all(|name| NAMES.contains(&name.as_str())), "{example}");
    }
}
