//! Checks that a node's programs are built with one version of each crate, wherever the libraries allow it.

use std::collections::{BTreeMap, BTreeSet};

use super::package::cargo_tree;

/// The crates that gotatun, or the netlink crates, want in an older version than another library does.
const IN_TWO_VERSIONS: &[&str] = &[
    // ureq
    "base64",
    // ssh-key
    "block-buffer",
    "cipher",
    "cpufeatures",
    "crypto-common",
    "curve25519-dalek",
    "digest",
    "hmac",
    "inout",
    "rand_core",
    // tun-rs
    "getrandom",
    // serde and clap
    "syn",
];

/// The crates that have several versions in the output of `cargo tree --prefix none`.
fn in_several_versions(tree: &str) -> BTreeSet<&str> {
    let mut versions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in tree.lines() {
        let mut words = line.split(' ');
        if let (Some(name), Some(version)) = (words.next(), words.next()) {
            versions.entry(name).or_default().insert(version);
        }
    }

    versions.retain(|_, found| found.len() > 1);
    versions.into_keys().collect()
}

#[test]
fn only_the_listed_crates_have_two_versions() {
    let tree = cargo_tree(&["--no-default-features", "--features", "ctl,userspace"]);

    assert_eq!(in_several_versions(&tree), BTreeSet::from_iter(IN_TWO_VERSIONS.iter().copied()));
}
