//! Generates the tables of k3s's findings, and fails if a page of findings is out of date.

use clusteros_init::config::{NodeYaml, joined};
use clusteros_init::findings::Kind;
use clusteros_init::k3s_policy::catalog::{self, TOPICS};

use crate::page::examples;
use kit::generated::assert_generated;

const PAGE: &str = include_str!("../../../src/docs/reference/k3s-findings.md");

#[test]
fn the_page_is_current() {
    let mut tables = String::new();
    for (topic, findings) in TOPICS {
        tables += &format!("\n## {topic}\n\n| name | level | requirement | repair |\n|---|---|---|---|\n");
        for (name, need, requirement, repair) in *findings {
            assert_eq!(catalog::validate(name), Ok(()));
            tables += &format!("| `{name}` | {} | {requirement} | {repair} |\n", format!("{need:?}").to_lowercase());
        }
    }
    assert_generated("agent", "k3s-findings", "src/cluster-node/k3s-policy/requirements/catalog.rs", &tables);
}

#[test]
fn the_examples_of_k3s_ignore_name_only_known_findings() {
    assert!(examples(PAGE).next().is_some());
    for example in examples(PAGE) {
        let file = NodeYaml::parse(example.as_bytes());
        assert_eq!(joined(&[file.mistakes, file.warnings].concat()), "", "{example}");
    }
}

/// A job of `tests/jobs.txt` lists kinds of findings in its line `finds`. `tests/run.sh` fails the job if its tests
/// have not seen each of them.
#[test]
fn every_kind_has_a_row_in_the_manual_and_a_job_that_must_see_it() {
    let page = include_str!("../../../src/docs/reference/findings.md");
    let lists = include_str!("../../jobs.txt").lines().filter_map(|line| line.trim().strip_prefix("finds "));
    let found = Vec::from_iter(lists.flat_map(str::split_whitespace));

    for kind in Kind::ALL.iter().map(Kind::word) {
        assert!(page.contains(&format!("\n| `{kind}` |")), "findings.md lacks {kind}");
        assert!(found.contains(&kind), "no job of tests/jobs.txt finds {kind}; cause that fault in a test");
    }
}
