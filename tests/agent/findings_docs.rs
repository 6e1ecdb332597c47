//! Generates the tables of k3s's findings, and fails if their page is out of date.

use clusteros_init::cluster::k3s::catalog::{self, TOPICS};
use clusteros_init::config::{NodeYaml, joined};

use crate::generated::assert_generated;
use crate::page::examples;

const PAGE: &str = include_str!("../../src/docs/reference/k3s-findings.md");

#[test]
fn the_page_is_current() {
    let mut tables = String::new();
    for (topic, findings) in TOPICS {
        tables += &format!("\n## {topic}\n\n| finding | level | requirement | repair |\n|---|---|---|---|\n");
        for (name, need, requirement, repair) in *findings {
            assert_eq!(catalog::validate(name), Ok(()));
            tables += &format!("| `{name}` | {} | {requirement} | {repair} |\n", format!("{need:?}").to_lowercase());
        }
    }
    assert_generated("k3s-findings", "src/cluster-node/k3s-policy/requirements/catalog.rs", &tables);
}

#[test]
fn the_examples_ignore_findings_that_exist() {
    assert!(examples(PAGE).next().is_some());
    for example in examples(PAGE) {
        let file = NodeYaml::parse(example.as_bytes());
        assert_eq!(joined(&[file.mistakes, file.warnings].concat()), "", "{example}");
    }
}
