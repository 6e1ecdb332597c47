//! Limits the words of each guide. A guide ends when its task is done: its rules belong to `src/docs/reference`.

use crate::assert_no_findings;
use crate::source::{Finding, Source, files, finding};

const GUIDES: &str = "src/docs/guide";

/// The limit of a guide that [`MAX_WORDS`] does not name.
const DEFAULT_MAX_WORDS: usize = 800;

/// The limit of each guide, as `wc -w` counts.
const MAX_WORDS: &[(&str, usize)] = &[
    ("apps", 1050),
    ("backup", 800),
    ("channel", 550),
    ("containers", 750),
    ("credentials", 1050),
    ("debian", 650),
    ("etcd", 600),
    ("firewall", 750),
    ("go-back", 950),
    ("guests", 1300),
    ("install", 350),
    ("k3s", 750),
    ("keys", 600),
    ("lab", 500),
    ("leave-it-alone", 600),
    ("machine", 750),
    ("mesh", 800),
    ("network-and-disks", 700),
    ("nodes", 1000),
    ("one-command", 350),
    ("recovery", 1400),
    ("services", 550),
    ("settings", 900),
    ("shutdown", 500),
    ("status", 450),
    ("supervisord", 550),
    ("theft", 950),
    ("three-pcs", 950),
    ("upgrade", 1200),
    ("virtual-machines", 350),
];

fn too_long(page: &Source) -> Option<Finding> {
    let named = MAX_WORDS.iter().find(|(name, _)| page.path == format!("{GUIDES}/{name}.md"));
    let limit = named.map_or(DEFAULT_MAX_WORDS, |(_, limit)| *limit);
    let words = page.text.split_whitespace().count();

    (words > limit).then(|| finding(page, 1, &format!("has {words} words, and may have {limit}")))
}

#[test]
fn no_guide_exceeds_its_limit() {
    let guides = files(GUIDES);
    assert!(guides.len() > 20, "{} guides", guides.len());
    assert_no_findings(&guides.iter().filter_map(too_long).collect::<Vec<_>>());
}

#[test]
fn planted_long_guides_are_found() {
    let is_too_long = |name: &str, words: usize| {
        too_long(&Source::planted(&format!("{GUIDES}/{name}.md"), &"word\n".repeat(words))).is_some()
    };

    for (name, limit) in MAX_WORDS.iter().chain(&[("new", DEFAULT_MAX_WORDS)]) {
        assert!(!is_too_long(name, *limit), "{name}");
        assert!(is_too_long(name, limit + 1), "{name}");
    }
}
