//! Checks which crates the programs are linked with.

use std::collections::BTreeSet;
use std::process::Command;

use super::source::{Finding, repo};

/// The crates that PID 1 and `logd` may be linked with, including build scripts' crates.
const LINKED: &[&str] = &[
    "bitflags",
    "cfg-if",
    "clusteros-base",
    "clusteros-init",
    "clusteros-logd",
    "clusteros-pid1",
    "clusteros-sys",
    "clusteros-units",
    "env_filter",
    "env_logger",
    "errno",
    "libc",
    "log",
    "memoffset",
    "nix",
    "serde",
    "serde_core",
    "serde_spanned",
    "signal-hook",
    "signal-hook-registry",
    "toml",
    "toml_datetime",
    "toml_parser",
    "winnow",
];
/// The dependencies of `serde_derive`, which run only in the compiler.
const AT_BUILD_TIME: &[&str] = &["proc-macro2", "quote", "serde_derive", "syn", "unicode-ident"];

/// The crates in the output of `cargo tree --prefix none` that are on neither list.
fn unlisted_crates(tree: &str) -> Vec<Finding> {
    let names = tree.lines().filter_map(|line| line.split_whitespace().next());
    let known = |name: &&str| LINKED.contains(name) || AT_BUILD_TIME.contains(name);
    let strange: BTreeSet<_> = names.filter(|name| !known(name)).collect();
    strange.into_iter().map(|name| Finding(format!("{name}: not in PID 1"))).collect()
}

/// The output of `cargo tree` with these further options: the linked crates, one a line.
#[track_caller]
pub fn cargo_tree(options: &[&str]) -> String {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["tree", "--offline", "--locked", "-p", "clusteros-init", "-e", "normal", "--prefix", "none"])
        .args(options)
        .current_dir(repo())
        .output()
        .expect("cargo runs");
    let text = String::from_utf8_lossy_owned(output.stdout);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("nix v"), "{}", String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
fn pid_1_is_linked_with_little() {
    super::assert_no_findings(&unlisted_crates(&cargo_tree(&["--no-default-features"])));
}

#[test]
fn gossipd_is_not_linked_with_clap() {
    kit::assert_lacks(cargo_tree(&["--no-default-features", "--features", "gossip"]), "clap");
}

/// Otherwise the tests compile that crate again, and all that depend on it.
#[test]
fn no_dev_dependency_adds_a_feature_to_a_crate_of_the_programs() {
    let crates = |edges| {
        let tree = cargo_tree(&["--format", "{p} [{f}]", "-e", edges]);
        BTreeSet::from_iter(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()))
    };
    let changed = Vec::from_iter(&crates("normal") - &crates("dev"));
    assert!(changed.is_empty(), "the tests add a feature to {changed:?}; enable it always, in Cargo.toml");
}

#[test]
fn planted_breaches_are_found() {
    assert_eq!(
        unlisted_crates("nix v0.31.3\nserde_derive v1.0.0 (proc-macro)\nclusteros-init v0.1.0 (/somewhere)\n"),
        []
    );
    for name in ["tokio", "serde_json", "rtnetlink"] {
        assert_eq!(unlisted_crates(&format!("nix v0.31.3\n{name} v1.0.0\n")).len(), 1);
    }
}
